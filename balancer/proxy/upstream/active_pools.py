"""The pools whose counts the periodic reports of a worker must visit.

A request wakes its pool and marks its route. Only pools that are awake are watched, and only marked routes reported.

Invariant: a pool is active while it has work, and until the second `turn` after it was touched. The worker reports
between two turns, so one whole report follows the last change of each count.
"""

from collections.abc import Mapping

from balancer.balancing.pool import PoolState
from balancer.proxy.upstream.pool_plan import PoolPlan


class ActivePools:
    """Add the name of a pool to `touched` when the pool wakes, or when a count changes without a request."""

    def __init__(self) -> None:
        self.touched: dict[str, None] = {}
        self._earlier: dict[str, None] = {}

    def names(self) -> list[str]:
        """Some of these pools may have been removed."""
        return list(self._earlier | self.touched)

    def turn(self, plans: Mapping[str, PoolPlan]) -> None:
        self._earlier = self.touched.copy()
        self.touched.clear()
        for name in self._earlier:
            if name in plans and _has_work(plans[name].state):
                self.touched[name] = None


def _has_work(state: PoolState) -> bool:
    own = state.loads.own
    return state.is_awake or any(own[each.slot] or each.connections.may_transfer() for each in state.backends)
