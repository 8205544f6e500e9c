"""Supervisors up to 0.5.0 may import this path after their package was replaced. Remove it with release 1.0.0."""

from balancer.daemon.sources.containers.known_containers import KnownContainers  # noqa: F401
