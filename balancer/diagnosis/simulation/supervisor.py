"""The simulated supervisor. It passes the reports of the workers to `PoolStandings`, and its decisions to the workers.

It takes the place of `balancer.daemon.health.standings`. Its messages take no time.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import TYPE_CHECKING

import msgspec

from balancer.balancing.backend import BackendState
from balancer.config import model
from balancer.diagnosis.simulation.scenario import CHECK, Server
from balancer.diagnosis.simulation.timeline import Ticker, Timeline
from balancer.errors import FIRST_BYTE_TIMEOUT, Outcome
from balancer.health.pool_standings import PoolStandings
from balancer.health.trials import Trials

if TYPE_CHECKING:
    from balancer.diagnosis.simulation.worker import Worker

TICK = 0.1  # seconds between two ticks of the standings, as in the daemon


class _Check:
    """One health check. Only its first result counts."""

    request = CHECK
    luck = 0.5

    def __init__(self, result: Callable[[Outcome, int], None]) -> None:
        self._result: Callable[[Outcome, int], None] | None = result

    def reply(self, outcome: Outcome, status: int) -> None:
        result, self._result = self._result, None
        if result is not None:
            result(outcome, status)

    def expire(self) -> None:
        self.reply(FIRST_BYTE_TIMEOUT, 0)


class Supervisor:
    """The slot of a backend is its position in the pool. Add all workers to `workers`, and then call `publish`."""

    __slots__ = (
        "_check",
        "_check_rngs",
        "_due",
        "_rng",
        "_servers",
        "_standings",
        "_ticker",
        "_timeline",
        "_trackers",
        "_trials",
        "workers",
    )

    def __init__(self, pool: model.Pool, checked: Sequence[Server], timeline: Timeline, rng: Random) -> None:
        """`checked` has the servers by slot, or is empty if they cannot answer health checks."""
        self._servers = checked
        self._check = pool.health_check if checked else None
        self.workers: list[Worker] = []
        self._timeline = timeline
        self._rng = rng
        self._ticker = Ticker(timeline, TICK, self._tick)
        self._trials = Trials(lambda: range(len(self.workers)), rng)
        self._standings = PoolStandings(pool.name, rng)
        resolved = [
            model.ResolvedBackend(pool=pool.name, name=backend.name, host="", address=("", slot, ""), slot=slot)
            for slot, backend in enumerate(pool.backends)
        ]
        self._standings.configure(msgspec.structs.replace(pool, health_check=self._check), resolved, 0.0, starting=True)
        self._trackers = self._standings.trackers()
        self._check_rngs = {
            slot: Random(rng.random()) for slot in self._trackers
        }  # so other settings do not move checks
        self._due: dict[int, float] = {}  # by slot: the time of the next check, unless one is running
        for slot in self._trackers:
            self._plan_check(slot, 0.0)

    def succeeded(self, backends: Iterable[BackendState]) -> None:
        """Report the successes of one worker at these backends since its last report."""
        now = self._timeline.now
        for backend in backends:
            count, times = backend.counters.take_successes()
            if count:
                self._standings.succeeded(backend.slot, count, times, now)
        self._reported()

    def failed(self, backend: BackendState, reason: str) -> None:
        now = self._timeline.now
        self._standings.failed(backend.slot, reason, backend.counters.take_successes()[0], now)
        for slot in self._standings.take_urgent_checks(backend.slot, now):
            if slot in self._due:
                self._plan_check(slot, now)
        self._reported()

    def answered(self, backend: BackendState) -> None:
        """Report that an ejected backend has answered a request well."""
        self._standings.answered(backend.slot, self._timeline.now)
        self._reported()

    def _plan_check(self, slot: int, due: float) -> None:
        self._due[slot] = due
        self._timeline.at(due, partial(self._begin_check, slot), due)

    def _begin_check(self, slot: int, due: float) -> None:
        if self._due.get(slot) != due:  # the check was brought forward
            return
        del self._due[slot]
        assert self._check is not None
        check = _Check(partial(self._checked, slot))
        self._servers[slot].receive(check)
        self._timeline.at(self._timeline.now + self._check.timeout, _Check.expire, check)

    def _checked(self, slot: int, outcome: Outcome, status: int) -> None:
        now, unanswered = self._timeline.now, outcome is FIRST_BYTE_TIMEOUT
        passed = 200 <= status < 400
        is_idle = unanswered and not any(worker.state.loads.own[slot] for worker in self.workers)
        events = self._standings.checked(slot, passed, outcome.reason, now, unanswered=unanswered, is_idle=is_idle)
        if events or not passed or self._standings.has_changes:
            self._reported()
        tracker = self._trackers[slot]
        delay = tracker.next_delay(self._check_rngs[slot], quick=tracker.wants_quick_check(responded=status > 0))
        self._plan_check(slot, now + delay)

    def _reported(self) -> None:
        self._ticker.wake()
        # Publish in a later call. As in the daemon, the worker first finishes its current step.
        self._timeline.at(self._timeline.now, Supervisor.publish, self)

    def _tick(self, now: float) -> bool:
        self._standings.tick(now)
        self.publish()
        return self._standings.awake(now)

    def publish(self) -> None:
        """Pass the changed standings to all workers, and each trial to one of them."""
        now, standings, trials = self._timeline.now, self._standings, self._trials
        for slot in sorted(standings.trials | trials.slots):
            trials.require(slot, standings.trial_kind(slot), now)
        trials.tick(now)
        for number, slots in trials.take_news().items():
            own = trials.slots_of(number)
            for slot in sorted(slots):
                if slot in own:
                    self.workers[number].offer_trial(standings.standing(slot))
                else:
                    self.workers[number].withdraw_trial(slot)
        changes = self._standings.take_changes()
        for worker in self.workers if changes else ():
            worker.apply(changes, down=self._standings.down)
