"""Chooses the pools and backends that the survey of problems must examine.

Invariant: `problems.find` has the same result for these as for all. It compares a suspect with the other backends of
its pool, so the choice includes those that it compares with.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from balancer.admin.problems.current import SLOW_REQUESTS, may_stand_out
from balancer.admin.problems.kinds import Problem
from balancer.admin.status import failures_of
from balancer.admin.traffic import Traffic
from balancer.config.model import Pool
from balancer.daemon.health.standings import Standings
from balancer.telemetry.metrics import CODES

_PER_TURN = 500  # after this many backends with traffic (about 4 ms), other tasks can run


class Suspects:
    """The choice of one survey. `own` are the problems that do not follow from the state of pools."""

    def __init__(self, standings: Standings, own: Collection[Problem]) -> None:
        self._standings = standings
        self._pools = {problem.pool for problem in own if problem.pool}
        self._standing_out: set[str] = set()  # the pools in which a backend may be slow, or may reject requests
        # These have the names of backends, by pool.
        self._blamed: defaultdict[str, set[str]] = defaultdict(set)
        self._busy: defaultdict[str, set[str]] = defaultdict(set)
        for problem in own:
            if problem.pool and problem.backend:
                self._blamed[problem.pool].add(problem.backend)

    def read_traffic(self, traffic: Traffic) -> Iterator[None]:
        """O(backends with traffic in the last minute). Yields often, so that the event loop can run."""
        failing = traffic.failed_attempts.active()
        for pool, name in failing:
            self._blamed[pool].add(name)
        for place, (pool, name) in enumerate(traffic.attempts.active(), start=1):
            if cells := traffic.attempts.of(pool, name):
                if failures_of(cells, None):
                    self._blamed[pool].add(name)
                if sum(cells[: len(CODES)]) >= SLOW_REQUESTS:
                    self._busy[pool].add(name)
                if may_stand_out(cells):
                    self._standing_out.add(pool)
            if place % _PER_TURN == 0:
                yield

    def among(self, pools: Iterable[Pool], unresolved: Iterable[str]) -> tuple[Pool, ...]:
        """Return the suspect pools, each with only the backends to examine."""
        names = self._pools.union(self._standing_out, self._standings.troubled_pools(), unresolved)
        return tuple(self._narrowed(pool) for pool in pools if pool.name in names) if names else ()

    def _narrowed(self, pool: Pool) -> Pool:
        skipped = self._standings.untroubled_backends(pool.name) - self._blamed[pool.name]
        if pool.name in self._standing_out or self._standings.has_slow_backend(pool.name):
            skipped -= self._busy[pool.name]
        # One working backend shows that the pool as a whole does not fail.
        working = next((backend.name for backend in pool.backends if backend.name in skipped), None)
        if working is None:
            return pool
        skipped.remove(working)
        return replace(pool, backends=tuple(backend for backend in pool.backends if backend.name not in skipped))
