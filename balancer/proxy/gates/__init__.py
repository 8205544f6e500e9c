"""Gates: the checks that a request must pass before the action of its route begins.

- `route_gates` lists the gates of a route in their order, and `gate` has what they share, such as `AccessRule`.
- `network_gate`, `password_gate`, `forward_auth_gate` and `rate_limit_gate` are the gates.
- `identity_gate` follows them, and removes forged identity headers.
- `preparations` has those that refuse nothing: for `upgrades`, and for `sticky.header`.
- `password_checks` and `password_hashes` check passwords in a thread.
- `rate_limits` has the counts and the metrics of limits. `balancer/routing/rate_limits/` has the rule of limits.

`try_pass_gates` in `exchange/route_entry.py` sends requests through their gates.
"""
