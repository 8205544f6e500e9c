# The balancer with its defaults, but for the limits by number of requests: connections that are made anew during a load
# would count. @NAME@ is filled in by loadtest/proxy/instructions/counted_worker.py.
workers: 1                               # the one that is counted
runtime_dir: @RUNTIME@
admin: {bind: "127.0.0.1:0"}
@LIMITS@
@TRACING@
listeners:
  plain:
    bind: "127.0.0.1:@PLAIN@"
    limits: {max_requests_per_connection: 1000000000}
  secure:
    bind: "127.0.0.1:@SECURE@"
    tls: {certificates: [{cert: "@CERT@", key: "@KEY@"}]}
    limits: {max_requests_per_connection: 1000000000}
  limited:
    bind: "127.0.0.1:@LIMITED@"
    limits: {max_requests_per_connection: 1000000000}
    @USELIMITS@
  @HTTP2LISTENER@
routes: [{name: all, pool: origin}]
pools:
  origin:
    backends: ["127.0.0.1:@PORT1@", "127.0.0.1:@PORT2@", "127.0.0.1:@PORT3@"]
    keepalive: {max_requests: 1000000000}
