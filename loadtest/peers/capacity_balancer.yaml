# The balancer in front of backends with a limited capacity. @NAME@ is filled in by loadtest/resilience/capacity/proxies.py.
runtime_dir: @FOLDER@/runtime
log: {access: off}
admin: {bind: "127.0.0.1:0"}
shutdown_delay: 0s
shutdown_grace: 100ms                     # the load is over; some requests still hang
listeners: {web: {bind: "127.0.0.1:@PORT@"}}
routes: [@ROUTE@]
pools: @POOLS@                            # all keys have their defaults, unless the row sets them
