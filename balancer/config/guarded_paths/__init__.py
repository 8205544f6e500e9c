"""What a guard protects: a path at a pool. It is worked out from a `Config`, at load time.

A guard here is an access rule that admits only some visitors: authentication, an IP allowlist, a function, or
`match.client` before a refusal. Rate limits and denylists are none.

- `probes` makes example requests from conditions, and tests conditions with them. `pattern_examples` does the first
  for regular expressions.
- `entrances` routes these requests with the help of `route_index`, and lists the guards.
- `rewrites` follows a path from the client to the pool, and back.
- `servers` tells which pools are the same.
- `leaks` finds the open routes that deliver a guarded path, and closes those paths.
- `protections` gives workers the headers to remove (`identity_headers`), and the responses to mark as private.
"""
