"""Runs the `PoolWatch` of each pool with requests many times per second, and logs what it finds.

Invariant: a pool sleeps only while a look would change nothing. Its next request wakes it.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.balancing.pool_watch import BACKENDS_PER_LOOK, EVERY, PoolWatch
from balancer.clock import monotonic
from balancer.health.silence import Silence
from balancer.proxy.upstream.hang_reports import HangReports
from balancer.proxy.upstream.overload_reports import OverloadReports
from balancer.telemetry import events, metrics
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.repetition import repeat

if TYPE_CHECKING:
    from balancer.config import model
    from balancer.proxy.upstream.pool_plan import PoolPlan

log = get_logger()

LOG_EVERY = 10.0  # seconds between two equal events about the same backend
NAMES_LOGGED = 10


@dataclass(slots=True)
class _Pool:
    plan: PoolPlan
    watch: PoolWatch
    looked_at: float = -math.inf
    suspension_logged_at: float = -math.inf
    held: set[BackendState] = field(default_factory=set)
    logged_at: dict[BackendState, float] = field(default_factory=dict)  # that it fell silent
    hangs: HangReports = field(default_factory=HangReports)
    settings: model.Pool | None = None
    backends: Sequence[BackendState] = ()

    def configure(self, settings: model.Pool) -> None:
        recent = monotonic() - LOG_EVERY
        self.logged_at = {key: time for key, time in self.logged_at.items() if time > recent}
        self.watch.configure(settings)
        # Other settings may be the operator's answer to a false report. A true hang is found again.
        is_same = self.settings is not None and settings.outlier_detection == self.settings.outlier_detection
        self.hangs.keep_only(self.plan.state.backends if is_same else ())


class SilenceWatch:
    """`limit_changed` is called when the limit of an overloaded pool has begun or ended. `limits_elsewhere(now)` says
    whether another worker has such a limit for any pool. `touched` gets the name of each pool that wakes.
    """

    def __init__(
        self,
        registry: Registry,
        limit_changed: Callable[[PoolPlan], None],
        limits_elsewhere: Callable[[float], bool],
        touched: dict[str, None],
    ) -> None:
        self._registry = registry
        self._overloads = OverloadReports(registry)
        self._limit_changed = limit_changed
        self._limits_elsewhere = limits_elsewhere
        self._touched = touched
        self._pools: dict[str, _Pool] = {}
        self._adaptive: dict[str, PoolState] = {}  # the pools that must follow a limit of another worker
        self._follows_limits = False
        self._awake: deque[_Pool] = deque()  # in the order of their next looks
        self._backends = 0  # in `_awake`
        self._has_work = asyncio.Event()

    def rebind(self, pools: Sequence[model.Pool], plans: Mapping[str, PoolPlan]) -> None:
        """Watch the pools of a new generation."""
        before = {pool.plan.state: pool for pool in self._pools.values()}
        self._pools, self._adaptive = {}, {}
        for settings in pools:
            plan = plans[settings.name]
            pool = before.get(plan.state)
            if pool is None:
                pool = _Pool(plan, PoolWatch(plan.state, settings))
                if not self._overloads.follows(plan.name):
                    plan.state.sleep(self._wake)
            pool.plan = plan
            self._pools[plan.name] = pool
        self._overloads.keep_only(self._pools)
        self._awake = deque(pool for pool in self._pools.values() if pool.plan.state.is_awake)
        self.update_pools(pools)

    def update_pools(self, pools: Iterable[model.Pool]) -> None:
        """These pools may have other backends."""
        for settings in pools:
            pool = self._pools[settings.name]
            if (settings, pool.plan.state.backends) != (pool.settings, pool.backends):
                pool.configure(settings)
                self._touched[settings.name] = None  # the next reports visit all its series
            pool.settings, pool.backends = settings, pool.plan.state.backends
            if settings.finds_limit:
                self._adaptive[settings.name] = pool.plan.state
        self._backends = sum(len(pool.plan.state.backends) for pool in self._awake)
        self._follows_limits = False
        self._has_work.set()

    def _wake(self, state: PoolState) -> None:
        pool = self._pools.get(state.name)
        if pool is None or pool.plan.state is not state:  # a reload has removed it
            return
        pool.watch.resume(monotonic())
        self._awake.append(pool)
        self._backends += len(state.backends)
        self._touched[state.name] = None
        self._has_work.set()

    async def run(self) -> None:
        while True:
            pause = EVERY
            if not self._awake and not self._adaptive:
                looked_at = monotonic()
                self._has_work.clear()
                await self._has_work.wait()
                pause -= (monotonic() - looked_at) % EVERY  # a pause delays no look
            await repeat(self._look_now, after=pause)

    def _look_now(self) -> float | None:
        """Return the seconds until the next look, or None if all pools sleep."""
        looked = self.look(monotonic())
        if not self._awake and not self._adaptive:
            return None
        return EVERY * max(1.0, looked / BACKENDS_PER_LOOK)

    def look(self, now: float) -> int:
        """Check the next pools. Return the number of backends checked. O(BACKENDS_PER_LOOK + backends of one pool)."""
        if self._adaptive:
            self._follow_limits(now)
        looked = 0
        for _ in range(len(self._awake)):
            pool = self._awake.popleft()
            state = pool.plan.state
            self._look_at(pool, now)
            if pool.watch.may_sleep(now) and not self._is_needed(pool.plan):
                state.sleep(self._wake)
                self._backends -= len(state.backends)
            else:
                self._awake.append(pool)
            looked += len(state.backends)
            if looked >= BACKENDS_PER_LOOK:
                break
        return looked

    def _follow_limits(self, now: float) -> None:
        """A limit must already apply to the first request that this worker gets."""
        followed = self._follows_limits
        self._follows_limits = self._limits_elsewhere(now)
        if self._follows_limits and not followed:
            for state in self._adaptive.values():
                state.wake()

    def _is_needed(self, plan: PoolPlan) -> bool:
        if plan.queue is not None and len(plan.queue):
            return True
        return self._overloads.follows(plan.name) or (self._follows_limits and plan.name in self._adaptive)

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
