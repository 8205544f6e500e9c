# The balancer in front of UDP backends. @NAME@ is filled in by loadtest/proxy/udp.py.
workers: 1                                # every proxy has one core
runtime_dir: @RUNTIME@
log: {access: off}                        # as in nginx's `stream`
admin: {bind: "127.0.0.1:0"}
shutdown_delay: 0s
listeners:
  session: {bind: "127.0.0.1:0", udp: {pool: app, mode: session}}
  query: {bind: "127.0.0.1:0", udp: {pool: app, mode: query}}
  datagram: {bind: "127.0.0.1:0", udp: {pool: app, mode: datagram}}
pools:
  app:
    strategy: round_robin                 # as nginx
    backends: ["127.0.0.1:@PORT1@", "127.0.0.1:@PORT2@", "127.0.0.1:@PORT3@"]
