"""The access logs of other proxies, as input of `balancer simulate`.

- `nginx`, `haproxy`, `caddy` and `traefik` each convert one line into a `proxy_line`.
- `reading` recognises the product, and reads all lines.
- `pools` chooses the requests of one pool, and gives their backends the names of the configuration.

Invariant: whatever is assumed or left out has a note in the result.
"""
