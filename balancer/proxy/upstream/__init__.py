"""Attempts to get a response from a backend, and the connections to backends.

- `attempt` makes the attempts of an exchange, one after the other. `picking` and `retrying` ask
  `balancing.failover` where each one goes, and carry out the answer.
- `replay` limits the part of a request that is kept for a retry.
- `journal` has the notes about the waits and attempts of an unusual or traced exchange.
- `judging` decides what the end of an attempt shows about its backend.
- `stopwatch` reports the response time of an attempt to the strategy `adaptive`.
- `buffering_attempt` first collects the body of the request in a `body_buffer`, and then makes the attempts.
- `wait_queue` has the exchanges that wait because all backends are full. `queue_keys` reads their priorities and
  clients. `rests` pauses the traffic to backends that have answered with Retry-After.
- `affinity` and `session_cookies` send the requests of one client to the same backend.
- `connections` keeps the idle connections to a backend. `requested_names` finds an idle connection that fits the host
  of a request, and `stale_connections` decides whether a lost connection is a failure.
- `upstream` is one HTTP connection. `fastcgi_upstream` and `tcp_upstream` are connections for other protocols.
- `login_connections` keeps the connections of clients that log in with NTLM or Negotiate.
- `outcome_reports` informs the supervisor about failures, and `silence_watch` notices backends that stop answering.
- `former_roles` ends the requests at a backend that has lost its role, for example as the primary of a database.
- `pool_plan` has the settings of a pool.
"""
