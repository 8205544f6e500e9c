# The balancer as it is measured. @NAME@ is filled in by loadtest/harness/proxies.py; GUARDS is empty but for `get64_guarded`.
workers: @WORKERS@                       # 1, because every proxy has one core; loadtest/proxy/workers.py also measures 2
runtime_dir: @RUNTIME@
log: {access: @ACCESS@}                  # off, or a file
admin: {bind: "127.0.0.1:0"}             # metrics are on, as always
shutdown_delay: 0s                       # no other balancer is in front, so the load test need not wait
via: bench # the peers write a Via, too
listeners:
  plain:
    bind: "127.0.0.1:0"
    limits: {max_requests_per_connection: 1000000000}   # no proxy closes a client's connection by count
    routes: [all]
    timeouts: {keepalive_idle: 600s}                     # nor by time
  secure:
    bind: "127.0.0.1:0"
    tls: {certificates: [{cert: "@CERT@", key: "@KEY@"}], min_version: "1.3"}
    limits: {max_requests_per_connection: 1000000000}
    routes: [all]
    timeouts: {keepalive_idle: 600s}
  http2:                                                 # HTTP/2 without TLS; `secure` speaks it by default
    bind: "127.0.0.1:0"
    http2: true
    limits: {max_requests_per_connection: 1000000000}
    routes: [all]
    timeouts: {keepalive_idle: 600s}
  grpc:
    bind: "127.0.0.1:0"
    http2: true
    limits: {max_requests_per_connection: 1000000000}
    routes: [calls]
    timeouts: {keepalive_idle: 600s}
routes: [{name: all, pool: origin}, {name: calls, pool: calls}]
pools:
  calls:
    protocol: http2
    backends: ["127.0.0.1:@GRPC1@", "127.0.0.1:@GRPC2@", "127.0.0.1:@GRPC3@"]
    keepalive: {idle: 600s, max_idle: 1024, max_requests: 1000000000}
    @SHARE@                              # empty but for the mode `shared`
  origin:
    strategy: @STRATEGY@                 # round_robin, as the others
    backends: ["127.0.0.1:@PORT1@", "127.0.0.1:@PORT2@", "127.0.0.1:@PORT3@"]
    keepalive: {idle: 600s, max_idle: 1024, max_requests: 1000000000}   # as nginx's `keepalive 1024`
    @GUARDS@
