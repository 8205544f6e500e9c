# The balancer in front of uneven backends. @NAME@ is filled in by loadtest/balancing/uneven/configurations.py.
workers: @WORKERS@
runtime_dir: @RUNTIME@
log: {access: off}
admin: {bind: "127.0.0.1:0"}
shutdown_delay: 0s
listeners:
  web:
    bind: "127.0.0.1:@PORT@"
    limits: {max_requests_per_connection: 1000000000}   # no proxy closes a client's connection by count or by time
    timeouts: {keepalive_idle: 600s}
routes: @ROUTES@
pools:
  web:                                                  # all other keys have their defaults
    strategy: @STRATEGY@
    backends: @SERVERS@
    @MORE@
