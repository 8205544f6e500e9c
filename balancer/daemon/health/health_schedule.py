"""Decides when each backend is probed, and how many probes run at the same time.

Invariant: each configured slot (address of a backend) either waits in the heap for its next probe, or has a running
probe. So a slot is never probed twice at the same time.

In each turn of the event loop, only a few probes start, in the order in which they are due. So even the first probes of
10,000 backends do not block the loop. When the loop is busy, the probes wait.
"""

import asyncio
import heapq
import math
from collections.abc import Callable, Coroutine, Iterable, Mapping
from functools import partial
from itertools import count
from random import Random
from typing import Any, Final, NamedTuple

from balancer.clock import monotonic
from balancer.config.model import HealthCheck
from balancer.health.checks import HealthTracker
from balancer.health.quick_checks import QuickChecks
from balancer.transport.probes.probe import ProbeResult, Target, Tls, probe

AT_ONCE: Final = 1000
"""The maximum number of probes that run at the same time. Each probe needs a file descriptor. If a backend hangs, its
probe occupies the descriptor until the timeout. With the default timeout of 2 s and interval of 5 s, 3,500 backends can
hang before other probes are delayed.
"""
SLICE: Final = 16
"""The number of probes that start in one turn of the event loop. Starting them takes one or two milliseconds."""
BUSY: Final = 0.008
"""If a turn of the event loop takes longer than this number of seconds, only one probe starts in the next turn, so that
the running probes can continue.
"""
TICK: Final = 0.005
"""Probes that are due within this number of seconds start together, because each wake-up of this task costs time."""
EARLY: Final = 0.02
"""With more than SLICE slots, a probe may start early by this share of its interval, together with others. That is far
less than the jitter. Probes cost much less in a batch than one by one.
"""

type Probe = Callable[[Target, HealthCheck, Tls | None], Coroutine[Any, Any, ProbeResult]]


class Check(NamedTuple):
    """The data for probing one slot. `tls` has the TLS context, and the name that the certificate must have."""

    slot: int
    target: Target
    health_check: HealthCheck
    tls: Tls | None
    tracker: HealthTracker

    @property
    def server(self) -> tuple[object, ...]:
        return self.target.address, self.health_check.port


class _Entry:
    """A configured slot. `due` is the time of its next probe, or of the probe that is running."""

    __slots__ = ("check", "due", "task")

    def __init__(self, check: Check, due: float) -> None:
        self.check = check
        self.due = due
        self.task: asyncio.Task[ProbeResult] | None = None


class HealthSchedule:
    """Probes every configured slot repeatedly.

    `result(slot, passed, evidence, unanswered, seconds)` gets each result. Then the slot's tracker decides how long
    to wait until the next probe. If this machine could not probe, for example because it has no free file descriptors,
    `unable(slot, evidence)` is called instead of `result`. `now()` returns the time. It must run as fast as the event
    loop's clock. If `ends(slot)` is true when a probe is due, the slot is dropped. `found_gunicorn` gets each
    check whose response names gunicorn.
    """

    def __init__(
        self,
        *,
        result: Callable[[int, bool, str, bool, float], None],
        unable: Callable[[int, str], None],
        rng: Random,
        now: Callable[[], float] = monotonic,
        probe: Probe = probe,
        at_once: int = AT_ONCE,
        ends: Callable[[int], bool] = lambda slot: False,
        found_gunicorn: Callable[[Check], None] = lambda check: None,
    ) -> None:
        self._found_gunicorn = found_gunicorn
        self._ends = ends
        self._result = result
        self._unable = unable
        self._rng = rng
        self._now = now
        self._probe = probe
        self._at_once = at_once
        self._entries: dict[int, _Entry] = {}
        self._heap: list[tuple[float, int, _Entry]] = []
        self._numbers = count()  # keeps the order of probes that are due at the same time
        self._running: dict[int, _Entry] = {}
        self._quick = QuickChecks()
        self._slice = SLICE
        self._waker: asyncio.Future[None] | None = None
        self._wakes_at = math.inf

    def configure(self, checks: Mapping[int, Check]) -> None:
        """Probe only the slots in `checks` from now on. O(n).

        A slot is probed immediately if it is new, or if its target, check, server name or tracker has changed. All
        other slots keep the time of their next probe. Running probes of removed or changed slots are cancelled, and
        their results are ignored.
        """
        self.update(checks, list(self._entries))

    def update(self, checks: Mapping[int, Check], replaced: Iterable[int]) -> None:
        """Like `configure`, but slots outside `replaced` stay as they are."""
        now, entries = self._now(), self._entries
        for slot in replaced:
            entry = entries.get(slot)
            if entry is not None and not (slot in checks and _is_same(entry.check, checks[slot])):
                del entries[slot]
                self._quick.end(entry.check.server, slot)
                if entry.task is not None:
                    entry.task.cancel()
        for slot, check in checks.items():
            if slot in entries:
                entries[slot].check = check
                continue
            entries[slot] = _Entry(check, now)
            if slot not in self._running:
                heapq.heappush(self._heap, (now, next(self._numbers), entries[slot]))
        self._compact()
        self._wake()

    def probe_now(self, slots: Iterable[int]) -> None:
        """Bring the next probe of these slots forward. Slots that are unknown or being probed are skipped."""
        now = self._now()
        for slot in slots:
            entry = self._entries.get(slot)
            if entry is not None and slot not in self._running and entry.due > now:
                self._entries[slot] = _Entry(entry.check, now)
                heapq.heappush(self._heap, (now, next(self._numbers), self._entries[slot]))
                self._wake()
        self._compact()

    def _compact(self) -> None:
        entries = self._entries
        if len(self._heap) > 2 * len(entries):  # otherwise, replaced entries leave the heap when they are due
            self._heap = [each for each in self._heap if entries.get(each[2].check.slot) is each[2]]
            heapq.heapify(self._heap)

    async def run(self) -> None:
        """Probe until cancelled. Then cancel the running probes and wait until they have ended."""
        loop = asyncio.get_running_loop()
        try:
            while True:
                began = self._now()
                if self._start_due(loop):
                    await asyncio.sleep(0)
                    self._slice = SLICE if self._now() - began < BUSY else 1
                else:
                    await self._pause(loop)
        finally:
            tasks = [entry.task for entry in self._running.values() if entry.task is not None]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _start_due(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Start some of the probes that are due.

        Returns False if no more probes may start in this turn of the event loop.
        """
        now = self._now()
        heap, running = self._heap, self._running
        for _ in range(self._slice):
            if not heap or not self._is_due(heap[0][2], now) or len(running) >= self._at_once:
                return False
            entry = heapq.heappop(heap)[2]
            check = entry.check
            if self._entries.get(check.slot) is not entry:
                continue
            if self._ends(check.slot):
                del self._entries[check.slot]
                self._quick.end(check.server, check.slot)
                continue
            entry.task = loop.create_task(self._probe(check.target, check.health_check, check.tls))
            running[check.slot] = entry
            entry.task.add_done_callback(partial(self._ended, entry))
        return True

    def _is_due(self, entry: _Entry, now: float) -> bool:
        check = entry.check
        may_be_early = len(self._entries) > SLICE and check.tracker.is_steady
        return entry.due <= now + (EARLY * check.health_check.interval if may_be_early else 0.0)

    async def _pause(self, loop: asyncio.AbstractEventLoop) -> None:
        """Wait until the next probe is due, but at least one TICK. A call of `_wake` ends the wait early."""
        now = self._now()
        delay = max(TICK, self._heap[0][0] - now) if self._heap else math.inf
        self._wakes_at = now + delay
        self._waker = loop.create_future()
        timer = loop.call_later(delay, self._wake) if self._heap else None
        try:
            await self._waker
        finally:
            self._waker = None
            if timer is not None:
                timer.cancel()

    def _wake(self) -> None:
        if self._waker is not None and not self._waker.done():
            self._waker.set_result(None)

    def _ended(self, entry: _Entry, task: asyncio.Task[ProbeResult]) -> None:
        slot = entry.check.slot
        entry.task = None
        quick = False
        try:
            if not task.cancelled() and self._entries.get(slot) is entry:
                done = task.result()
                if done.is_gunicorn:
                    self._found_gunicorn(entry.check)
                if done.ours:
                    self._unable(slot, done.evidence)
                else:
                    self._result(slot, done.passed, done.evidence, done.unanswered, done.seconds)
                    quick = self._plan_quick_check(entry.check, done)
        finally:
            del self._running[slot]
            current = self._entries.get(slot)
            if current is not None:
                if current is entry:
                    entry.due = self._now() + entry.check.tracker.next_delay(self._rng, quick=quick)
                heapq.heappush(self._heap, (current.due, next(self._numbers), current))
                if current.due + TICK < self._wakes_at:
                    self._wake()

    def _plan_quick_check(self, check: Check, result: ProbeResult) -> bool:
        """Return whether the next check of this slot is a quick one."""
        if check.tracker.wants_quick_check(responded=result.passed or result.responded):
            return self._quick.join(check.server, check.slot)
        self.probe_now(self._quick.end(check.server, check.slot))
        return False


def _is_same(old: Check, new: Check) -> bool:
    """Whether a slot keeps the time of its next probe. A new TLS context is ignored, because each reload creates new
    contexts.
    """
    return (
        old.tracker is new.tracker
        and old.target == new.target
        and (old.health_check is new.health_check or old.health_check == new.health_check)
        and (old.tls is None) == (new.tls is None)
        and (old.tls is None or new.tls is None or old.tls[1] == new.tls[1])
    )
