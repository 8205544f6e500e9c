"""Extra health checks for a pool in an outage: it has no working backend, so each second until a return costs requests.

The backends that are out of use are checked in rounds. The first round begins at once, and the pauses grow with the
outage until the regular checks are as frequent. The rounds go on for a moment after the outage, or the first backend
to return would carry the whole load.

Invariant: rounds begin at least PAUSE_MIN apart, however often outages begin and end.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable

PAUSE_MIN = 0.25  # seconds between two rounds; requests wait only a few seconds for a restart
PAUSE_SHARE = 1 / 120  # of the outage so far: 1 s after two minutes, 5 s after ten
RECOVERY = 5.0  # seconds for which the rounds outlast the outage
CHECKS_PER_TICK = 20  # for all pools together; 200 per second are the regular checks of 1,000 backends


class UrgentChecks:
    """The rounds of one pool. `candidates()` returns the slots for a new round."""

    __slots__ = ("_candidates", "_changed_at", "_round", "_round_at", "in_outage")

    def __init__(self, candidates: Callable[[], Iterable[int]]) -> None:
        self._candidates = candidates
        self._round: deque[int] = deque()
        self._round_at = -math.inf
        self._changed_at = -math.inf
        self.in_outage = False

    def update(self, now: float, *, in_outage: bool) -> None:
        if in_outage != self.in_outage:
            self.in_outage = in_outage
            self._changed_at = now

    def are_on(self, now: float, interval: float) -> bool:
        """`interval` is that of the regular checks."""
        is_recent = self.in_outage or now < self._changed_at + RECOVERY
        return is_recent and self._pause(now) < interval

    def take(self, now: float, limit: int) -> list[int]:
        """Return at most `limit` slots to check now."""
        if not self._round and now >= self._round_at + self._pause(now):
            self._round.extend(self._candidates())
            self._round_at = now
        return [self._round.popleft() for _ in range(min(limit, len(self._round)))]

    def _pause(self, now: float) -> float:
        return max(PAUSE_MIN, PAUSE_SHARE * (now - self._changed_at))
