"""The virtual clock. It makes planned calls in the order of their times, and no time passes during a call.

Invariant: `now` never decreases. Calls for the same time are made in the order in which they were planned.
"""

import math
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any, Protocol


class Timeline:
    """The planned calls. `now` is in seconds and begins at 0."""

    __slots__ = ("_calls", "_planned", "now")

    def __init__(self) -> None:
        self.now = 0.0
        self._calls: list[tuple[float, int, Callable[[Any], object], Any]] = []
        self._planned = 0

    def at[T](self, when: float, call: Callable[[T], object], argument: T) -> None:
        """Plan `call(argument)`. `when` must not be in the past. O(log calls)."""
        self._planned += 1
        heappush(self._calls, (when, self._planned, call, argument))

    def run_until(self, end: float) -> None:
        """Make all calls up to the time `end`, and set the clock to this time."""
        calls = self._calls
        while calls and calls[0][0] <= end:
            self.now, _, call, argument = heappop(calls)
            call(argument)
        self.now = end

    def run_while(self, condition: Callable[[], bool]) -> None:
        """Make calls as long as `condition` is true and calls are planned."""
        while self._calls and condition():
            self.run_until(self._calls[0][0])


class Ticker:
    """Calls `step` at the multiples of `every` seconds, until `step` returns False. `wake` starts the calls again. So
    hours without traffic in a log take no simulation time.
    """

    __slots__ = ("_every", "_step", "_timeline", "awake")

    def __init__(self, timeline: Timeline, every: float, step: Callable[[float], bool]) -> None:
        self._timeline = timeline
        self._every = every
        self._step = step
        self.awake = False

    def wake(self) -> None:
        if not self.awake:
            self.awake = True
            self._plan(math.floor(self._timeline.now / self._every) + 1)

    def _plan(self, number: int) -> None:
        self._timeline.at(max(number * self._every, self._timeline.now), self._tick, number)

    def _tick(self, number: int) -> None:
        if self._step(self._timeline.now):
            self._plan(number + 1)
        else:
            self.awake = False


class Expiring(Protocol):
    """Something with a time limit. `over` means that it has ended in time."""

    over: bool

    def expire(self) -> None:
        """Called when the time is up."""


class Timeouts[E: Expiring]:
    """Time limits of the same length. They expire in the order in which they began, so one timer is enough for all."""

    __slots__ = ("_is_planned", "_running", "_seconds", "_timeline")

    def __init__(self, timeline: Timeline, seconds: float) -> None:
        """`seconds` may be math.inf."""
        self._timeline = timeline
        self._seconds = seconds
        self._running: deque[tuple[float, E]] = deque()
        self._is_planned = False

    def start(self, limited: E) -> None:
        running = self._running
        while running and running[0][1].over:
            running.popleft()
        running.append((self._timeline.now + self._seconds, limited))
        if not self._is_planned and self._seconds < math.inf:
            self._is_planned = True
            self._timeline.at(running[0][0], self._expire, None)

    def running(self) -> list[E]:
        return [limited for _end, limited in self._running if not limited.over]

    def _expire(self, _: None) -> None:
        running = self._running
        while running and (running[0][1].over or running[0][0] <= self._timeline.now):
            _end, limited = running.popleft()
            if not limited.over:
                limited.expire()
        self._is_planned = bool(running)
        if running:
            self._timeline.at(running[0][0], self._expire, None)
