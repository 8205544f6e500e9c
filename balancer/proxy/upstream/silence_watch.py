"""Runs the `PoolWatch` of each pool many times per second, and logs what it finds."""

import asyncio
import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from balancer.balancing.backend import BackendState
from balancer.balancing.pool_watch import BACKENDS_PER_LOOK, EVERY, PoolWatch
from balancer.clock import monotonic
from balancer.health.silence import Silence
from balancer.proxy.upstream.hang_reports import HangReports
from balancer.proxy.upstream.overload_reports import OverloadReports
from balancer.telemetry import events, metrics
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Registry

if TYPE_CHECKING:
    from balancer.config import model
    from balancer.proxy.upstream.pool_plan import PoolPlan

log = get_logger()

LOG_EVERY = 10.0  # seconds between two equal events about the same backend
NAMES_LOGGED = 10


@dataclass(slots=True)
class _Pool:
    plan: "PoolPlan"
    watch: PoolWatch
    looked_at: float = -math.inf
    suspension_logged_at: float = -math.inf
    held: set[BackendState] = field(default_factory=set)
    logged_at: dict[BackendState, float] = field(default_factory=dict)  # that it fell silent
    hangs: HangReports = field(default_factory=HangReports)
    detection: "model.OutlierDetection | None" = None

    def configure(self, settings: "model.Pool") -> None:
        recent = monotonic() - LOG_EVERY
        self.logged_at = {key: time for key, time in self.logged_at.items() if time > recent}
        self.watch.configure(settings)
        # Other settings may be the operator's answer to a false report. A true hang is found again.
        self.hangs.keep_only(self.plan.state.backends if settings.outlier_detection == self.detection else ())
        self.detection = settings.outlier_detection


class SilenceWatch:
    """`limit_changed` is called when the limit of an overloaded pool has begun or ended."""

    def __init__(self, registry: Registry, limit_changed: "Callable[[PoolPlan], None]" = lambda _: None) -> None:
        self._registry = registry
        self._overloads = OverloadReports(registry)
        self._limit_changed = limit_changed
        self._pools: list[_Pool] = []
        self._next = 0
        self._by_name: dict[str, _Pool] = {}
        self._backends = 0

    def rebind(self, pools: "Iterable[model.Pool]", plans: "Mapping[str, PoolPlan]") -> None:
        """Watch the pools of a new generation."""
        before = {pool.plan.state: pool for pool in self._pools}
        self._pools, self._next = [], 0
        for settings in pools:
            plan = plans[settings.name]
            pool = before.get(plan.state) or _Pool(plan, PoolWatch(plan.state, settings))
            pool.plan = plan
            pool.configure(settings)
            self._pools.append(pool)
        self._by_name = {pool.plan.name: pool for pool in self._pools}
        self._overloads.keep_only(set(self._by_name))
        self._backends = sum(len(pool.plan.state.backends) for pool in self._pools)

    def update_pools(self, pools: "Iterable[model.Pool]", backends: int) -> None:
        """These pools have other backends. `backends` is the number in all pools."""
        for settings in pools:
            self._by_name[settings.name].configure(settings)
        self._backends = backends

    async def run(self) -> None:
        looked = 0
        while True:
            await asyncio.sleep(EVERY * max(1.0, looked / BACKENDS_PER_LOOK))
            looked = self.look(monotonic())

    def look(self, now: float) -> int:
        """Check the next pools. Return the number of backends checked. O(BACKENDS_PER_LOOK + backends of one pool)."""
        looked = 0
        for _ in range(len(self._pools)):
            pool = self._pools[self._next]
            self._next = (self._next + 1) % len(self._pools)
            self._look_at(pool, now)
            looked += len(pool.plan.state.backends)
            if looked >= BACKENDS_PER_LOOK:
                break
        return looked

    def _look_at(self, pool: _Pool, now: float) -> None:
        longest = EVERY * (1 + self._backends // BACKENDS_PER_LOOK)  # between two looks at the same pool
        elapsed = min(now - pool.looked_at, longest)
        pool.looked_at = now
        queue, was_limited = pool.plan.queue, pool.plan.state.is_limited
        if queue is None:
            changed = pool.watch.look(now, elapsed)
        else:
            changed = pool.watch.look(now, elapsed, queue.longest_wait(now), waits=was_limited and queue.is_busy(now))
        if pool.plan.state.is_limited != was_limited:
            self._limit_changed(pool.plan)
        self._overloads.look(pool.plan, now)
        for backend, silence in pool.watch.suspects.items():
            if backend.silent and backend not in pool.held:
                self._registry.cells(metrics.BACKEND_SILENCES, backend.pool, backend.name)[0] += 1
                if now >= pool.logged_at.get(backend, -math.inf) + LOG_EVERY:
                    pool.logged_at[backend] = now
                    _log_silent(backend, silence)
        pool.hangs.look(pool.plan.state, pool.watch, now)
        if cancelled := pool.plan.state.waiters.take_cancelled_polls():
            self._registry.cells(metrics.CANCELLED_POLLS, pool.plan.name)[0] += cancelled
        if pool.plan.state.overloaded and now >= pool.suspension_logged_at + LOG_EVERY:
            _log_suspension(pool, now)
        if changed:
            pool.held = {backend for backend in pool.watch.suspects if backend.silent}
            if queue is not None and len(queue):
                queue.wake(now)


def _log_suspension(pool: _Pool, now: float) -> None:
    names = [each.name for each in pool.plan.state.eligible if each.overflow or each.silent or each.share < 1.0]
    if names:
        pool.suspension_logged_at = now
        log.warning(events.PROTECTIONS_SUSPENDED, pool=pool.plan.name, backends=", ".join(names[:NAMES_LOGGED]))


def _log_silent(backend: BackendState, silence: Silence) -> None:
    log.warning(
        events.BACKEND_SILENT,
        pool=backend.pool,
        backend=backend.name,
        address=str(backend.address),
        waiting=silence.evidence.waiting,
        silent_ms=round(silence.seconds * 1000),
    )
