# The listener `secure` of bench_balancer.yaml, with HTTP/3. @NAME@ is filled in by loadtest/proxy/http3.py.
workers: 1
runtime_dir: @RUNTIME@
log: {access: off}
admin: {bind: "127.0.0.1:0"}
shutdown_delay: 0s
via: bench
listeners:
  secure:
    bind: "127.0.0.1:0"
    tls: {certificates: [{cert: "@CERT@", key: "@KEY@"}]}
    http3: on
    limits: {max_requests_per_connection: 1000000000}
routes: [{name: all, pool: origin}]
pools:
  origin:
    strategy: round_robin
    backends: ["127.0.0.1:@PORT1@", "127.0.0.1:@PORT2@", "127.0.0.1:@PORT3@"]
    keepalive: {idle: 600s, max_idle: 1024, max_requests: 1000000000}
