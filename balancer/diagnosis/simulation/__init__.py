"""`balancer simulate`: runs requests through the daemon's balancing code, on a virtual clock.

The input:
- `input_file` opens a file. `described_load` reads a `load` by its `load_schema`, and `access_log` reads a log.
  `proxy_logs` reads the logs of nginx, HAProxy, Caddy and Traefik.
- `described_scenario` and `logged_scenario` convert both into a `scenario`: requests, and servers with `slots`.
  `capacity` estimates from a log how many requests a backend works on at once.

The simulated balancer:
- `engine` runs a scenario on a `timeline`, and returns the `result` of its `clients` and their `logins`.
- `exchange`, `pool_queue`, `worker` and `supervisor` replace the parts of the daemon that use sockets and the real
  clock. They call the daemon's decision code: `balancer.balancing` and `balancer.health`.

`comparison` runs one simulation for each strategy, with the changes in `what_if`.
"""
