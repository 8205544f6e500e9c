"""Supervisors up to 0.5.0 may import this path after their package was replaced. Remove it with release 1.0.0."""

import sys

# Use the modules that such a supervisor has loaded, because ours may not fit the rest of its code.
for name in ("known_name", "service"):
    sys.modules[f"balancer.daemon.sources.names.{name}"] = sys.modules[f"balancer.daemon.names.{name}"]

from balancer.daemon.sources.names.dns_queries import look_up_host, look_up_service  # noqa: E402, F401
