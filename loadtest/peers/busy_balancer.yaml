# The balancer in front of overloaded gunicorns. @NAME@ is filled in by loadtest/resilience/busy_site/run.py.
runtime_dir: @FOLDER@/runtime
workers: @WORKERS@
log: {access: off}
admin: {bind: "127.0.0.1:0"}
shutdown_delay: 0s
shutdown_grace: 100ms
listeners: {web: {bind: "127.0.0.1:@PORT@", pool: web}}
pools: {web: {backends: [@BACKENDS@], health_check: /health}}
