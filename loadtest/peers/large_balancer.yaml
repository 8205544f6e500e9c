# The large site: a host and a pool for each application.
workers: 1
runtime_dir: "@FOLDER@/run"
shutdown_delay: 0s
admin: {bind: "127.0.0.1:@ADMIN@"}
log: {access: off}
listeners:
  web: {bind: "127.0.0.1:@WEB@"}
routes:
@ROUTES@
pools:
@POOLS@
