"""A simulated worker: the state that a worker of the daemon has for one pool, and its `Reports` to the supervisor.

The state consists of the daemon's own classes.
"""

from collections.abc import Iterable, Sequence
from random import Random
from typing import TYPE_CHECKING

from balancer.balancing.backend import Address, BackendState, LoadTable
from balancer.balancing.failover import PoolPolicy
from balancer.balancing.hedge_delay import HedgeDelay
from balancer.balancing.pool import PoolState, times_of
from balancer.balancing.pool_watch import BACKENDS_PER_LOOK, EVERY, PoolWatch
from balancer.balancing.strategies.strategy import Strategy
from balancer.config import model
from balancer.diagnosis.simulation.timeline import Ticker
from balancer.health.retry_budget import RetryBudget
from balancer.health.standing import Standing
from balancer.proxy.upstream.backend_counters import BackendCounters
from balancer.proxy.upstream.outcome_reports import ANSWERS_EVERY, SHARED_MAX
from balancer.telemetry.registry import Registry

if TYPE_CHECKING:
    from balancer.diagnosis.simulation.engine import Machine


class Worker:
    """`loads` and `tokens` are this worker's view of the requests in flight and of the retry budget. Call `looks.wake`
    when an attempt begins.
    """

    def __init__(self, machine: Machine, strategy: Strategy, loads: LoadTable, tokens: LoadTable, rng: Random) -> None:
        pool, timeline = machine.pool, machine.timeline
        self.machine = machine
        self.rng = rng
        self.times = times_of(strategy)
        self.state = PoolState(pool.name, strategy, _backends(pool), loads)
        self.state.set_sticky(pool.sticky is not None)
        self.state.set_ordered_backups(pool.ordered_backups)
        share, reserve = (None, 0.0) if pool.retry is None else (pool.retry.budget, pool.retry.budget_min)
        self.budget = RetryBudget(tokens, 0, share=share, reserve=reserve / (len(tokens.others) + 1), now=0.0)
        self.policy = PoolPolicy(pool, self.state)
        self.state.limiter.configure(pool, machine.new_tables(), self.state.backends, 0.0)
        self._attach_queue()
        self._watch = PoolWatch(self.state, pool)
        self._look_every = EVERY * max(1.0, len(pool.backends) / BACKENDS_PER_LOOK)
        self.looks = Ticker(timeline, self._look_every, self._look)
        self._reports = Ticker(timeline, ANSWERS_EVERY, self._each_second)
        self._unreported: dict[BackendState, None] = {}  # the backends with attempts since the last report
        self._shared: dict[int, int] = {}  # by slot: the failures that were passed on to other workers in this second
        self._hedge_delays: dict[str, HedgeDelay] = {}

    def hedge_delay(self, route: str) -> HedgeDelay:
        if route not in self._hedge_delays:
            hedge = self.machine.pool.hedge
            self._hedge_delays[route] = HedgeDelay(None if hedge == "on" else hedge)
        return self._hedge_delays[route]

    def _attach_queue(self) -> None:
        machine = self.machine
        self.policy.attach(self.budget, machine.queue if machine.pool.can_be_full or self.state.is_limited else None)

    def _look(self, now: float) -> bool:
        machine, limiter = self.machine, self.state.limiter
        if self._watch.look(now, self._look_every, machine.queue.longest_wait(now), waits=machine.queue.is_busy(now)):
            self._attach_queue()
            machine.queue.wake()
        if limiter.leads and limiter.overload is not None:
            machine.note_overload(limiter.overload, self._look_every)
        return not self._watch.is_idle

    # Messages of the supervisor.

    def apply(self, standings: Sequence[Standing], *, down: bool) -> None:
        self.state.set_down(down, self.machine.timeline.now)
        changed = [self.state.backends[standing.slot].apply(standing) for standing in standings]
        if any(changed):
            self.state.rebuild()
            self.machine.queue.wake()
        unhealthy = {self.state.backends[standing.slot] for standing in standings if standing.needs_rescue}
        for attempt in self.machine.head_timeouts.running() if unhealthy else ():
            if attempt.backend in unhealthy:
                attempt.exchange.rescue(attempt)

    def offer_trial(self, standing: Standing) -> None:
        self.state.offer_trial(self.state.backends[standing.slot], self.machine.timeline.now, standing.trial_patience)

    def withdraw_trial(self, slot: int) -> None:
        self.state.withdraw_trial(self.state.backends[slot])

    # Reports to the supervisor.

    def used(self, backend: BackendState) -> None:
        """Note that an attempt at `backend` has ended."""
        self._unreported[backend] = None
        self._reports.wake()

    def _each_second(self, now: float) -> bool:
        self.budget.tick(now)
        self._shared = {}
        unreported, self._unreported = self._unreported, {}
        self.succeeded(unreported)
        return bool(unreported)

    def succeeded(self, backends: Iterable[BackendState]) -> None:
        self.machine.supervisor.succeeded(backends)

    def failed(self, backend: BackendState, reason: str) -> None:
        self.machine.supervisor.failed(backend, reason)

    def answered(self, backend: BackendState) -> None:
        self.machine.supervisor.answered(backend)

    def failing(self, backend: BackendState, url: int) -> None:
        count = self._shared[backend.slot] = self._shared.get(backend.slot, 0) + 1
        for other in self.machine.supervisor.workers if count <= SHARED_MAX else ():
            if other is not self:
                other.state.recent_failures.add(other.state.backends[backend.slot], self.machine.timeline.now)


def _backends(pool: model.Pool) -> list[BackendState]:
    registry = Registry()
    backends = []
    for slot, entry in enumerate(pool.backends):
        backend = BackendState(
            pool=pool.name,
            name=entry.name,
            address=Address("", slot),
            slot=slot,
            weight=entry.weight,
            max_connections=entry.max_connections,
        )
        backend.counters = BackendCounters(registry, pool.name, entry.name)
        backends.append(backend)
    return backends
