"""Decisions about failing backends. No I/O. docs/concepts/failing-backends.md links each default rule to its code.

- `standing` has the states of a backend's health.
- `checks` judges health checks, and `quick_checks` limits the early ones.
- `kept_sessions` finds out when all sticky sessions at a drained backend have ended.
- `outliers`, `failure_rate` and `latency_outliers` judge real traffic, and `ejection` decides for how long a backend
  gets no traffic. `trials` lets workers test it.
- `silence` notices a backend that hangs, and `session_grace` decides when a failing one loses its sessions.
  `backlogs` keeps them at one that is only overloaded.
- `comparison` is the test that these rules pass before they move traffic.
- `eligibility` and `pool_standings` combine all rules: panic, roles, backups, drains and weights.
- `headroom` finds out whether the other backends can carry the traffic that these rules move to them.
- `retry` and `retry_budget` decide which requests are sent again, and how often. `outage` lets them wait out a restart.
- `recent_failures` lists the backends that have just failed, so that retries can avoid them, and the broken URLs.
"""
