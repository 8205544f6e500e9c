"""The clock of a replica. An idle member sleeps through the ticks in which nothing is due, and counts them later.

So an idle leader wakes to send its heartbeats, and an idle follower only to answer them.

Invariant: the time by which the timer is late counts as no tick. So a pause of this process causes no election.
"""

import asyncio
from collections.abc import Callable

from balancer.clock import monotonic
from balancer.cluster.member.adaptive_tick import AdaptiveTick
from balancer.cluster.member.replica import Replica


class Ticker:
    """Calls `tick(now)` for each tick that may have work. `tick` must tick and pump the replica.

    Call `catch_up` before each input of the engine, and `reschedule` after each pump.
    """

    def __init__(self, replica: Replica, pace: AdaptiveTick, tick: Callable[[float], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._replica = replica
        self._pace = pace
        self._tick = tick
        self._due = monotonic() + pace.seconds  # the time of the first tick that is not counted yet
        self._skipping = 0  # how many ticks come before that of the timer
        self._timer = self._loop.call_later(pace.seconds, self._wake)
        self._stopped = False

    def stop(self) -> None:
        self._stopped = True
        self._skipping = 0
        self._timer.cancel()

    def catch_up(self, now: float) -> None:
        """Count the ticks that have passed, so that a timeout which the next input starts has its whole length."""
        if self._skipping and now >= self._due:
            passed = int((now - self._due) / self._pace.seconds) + 1
            self._count(min(passed, self._skipping))

    def reschedule(self) -> None:
        """Move the end of the sleep. Only a tick begins a sleep, so a busy member sets no timer for each request."""
        if self._skipping and (quiet := self._quiet_ticks()) != self._skipping:
            self._timer.cancel()
            self._sleep(quiet, monotonic())

    def _wake(self) -> None:
        now = monotonic()
        if self._skipping:
            self._count(self._skipping)
        self._pace.ticked(late=now - self._due)
        self._tick(now)
        if not self._stopped:
            self._due = now + self._pace.seconds
            self._sleep(self._quiet_ticks(), now)

    def _count(self, ticks: int) -> None:
        self._skipping -= ticks
        self._due += ticks * self._pace.seconds
        self._pace.skipped(ticks)
        node = self._replica.node
        for _ in range(ticks):
            node.tick()

    def _quiet_ticks(self) -> int:
        if self._pace.is_measuring:
            return 0
        return self._replica.quiet_ticks(self._due, self._pace.seconds)

    def _sleep(self, ticks: int, now: float) -> None:
        self._skipping = ticks
        self._timer = self._loop.call_later(self._due + ticks * self._pace.seconds - now, self._wake)
