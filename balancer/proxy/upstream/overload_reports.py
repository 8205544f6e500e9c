"""Reports the limit of an overloaded pool in the metrics and the log."""

from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.telemetry.registry import Registry


class OverloadReports:
    def __init__(self, registry: Registry) -> None:
        self._registry = registry

    def look(self, plan: PoolPlan, now: float) -> None:
        """Called for each pool, many times per second."""
