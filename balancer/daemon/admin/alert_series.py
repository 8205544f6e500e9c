"""The series that alerts need before any trouble: counters of failures at 0, and which pools matter to visitors.

`rate` in Prometheus cannot see the first value of a series. So a counter that began with its first failure would hide
the first burst after each start. Only a scrape creates these series, so they cost the workers nothing.
"""

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from balancer.admin.problems.failing_requests import NO_POOL
from balancer.admin.status import needed_pools
from balancer.config.model import Config, Listener, Route
from balancer.config.model.tokens import all_logins
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate

_PER_TURN = 300  # after this many routes or pools (about 2 ms), other tasks can run


class AlertSeries:
    def __init__(self, counted: Aggregate) -> None:
        self._counted = counted
        self._changed: set[tuple[str, ...]] | None = None
        self._config: Config | None = None
        self._resting: Collection[str | None] = ()

    def update(self, config: Config, resting: Collection[str | None] = ()) -> Iterator[None]:
        """Yields often, so that the event loop can run. O(what has changed)."""
        if self._changed is None:
            self._changed = self._counted.follow(metrics.REQUESTS)
        for place in range(1, len(self._changed) + 1):
            self._begin_counters(self._changed.pop())
            if place % _PER_TURN == 0:
                yield
        if config is self._config and resting == self._resting:
            return
        used = _used_pools(config).difference(resting)
        for place, pool in enumerate(config.pools, start=1):
            self._counted.set(metrics.POOL_IN_USE, (pool.name,), float(pool.name in used))
            if place % _PER_TURN == 0:
                yield
        if self._config is not None:
            for name in {pool.name for pool in self._config.pools} - {pool.name for pool in config.pools}:
                self._counted.remove(metrics.POOL_IN_USE, (name,))
        self._config, self._resting = config, resting

    def _begin_counters(self, labels: tuple[str, ...]) -> None:
        counted = self._counted
        _, route, pool = labels
        is_shown = pool != NO_POOL or any(counted.values(metrics.REQUESTS, labels))
        if is_shown and counted.find(metrics.REQUESTS, labels) is not None:
            counted.begin(metrics.FAILED_REQUESTS, labels)
            for cause in (metrics.ERROR, metrics.GAVE_UP):
                counted.begin(metrics.UNSERVED_REQUESTS, (route, pool, cause))


def resting_pools(config: Config, in_maintenance: Collection[str]) -> Collection[str | None]:
    """Return the pools that only these routes use. Their backends may be stopped on purpose."""
    if not in_maintenance:
        return ()
    others = tuple(route for route in config.routes if route.name not in in_maintenance)
    return _used_pools(config) - _used_pools(replace(config, routes=others)) - {None}


def _used_pools(config: Config) -> set[str | None]:
    used = needed_pools(config, despite_fallback=True)
    used.update(pool for route in config.routes if route.python for pool in route.python.pools)
    guarded: tuple[Listener | Route, ...] = (*config.listeners, *config.routes)
    for each in guarded:
        used.update(each.forward_auth.pools if each.forward_auth else ())
    used.update(login.provider.pool for login in all_logins(guarded))
    return used
