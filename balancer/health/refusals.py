"""Remembers which backends of a pool refuse connections, and limits the early health checks that follow. No I/O.

In a rolling restart, the last usable backend can stop while the previous one is back, but still counts as unhealthy.
"""

from collections.abc import Set
from math import inf

from balancer.health.outage import LONG

CHECK_EVERY = 1.0  # seconds, so that a request sees several checks while it waits for a restart


class Refusals:
    def __init__(self) -> None:
        self._since: dict[int, float] = {}  # by slot
        self._checked_at = -inf

    @property
    def slots(self) -> Set[int]:
        return self._since.keys()

    def keep(self, slots: Set[int]) -> None:
        self._since = {slot: time for slot, time in self._since.items() if slot in slots}

    def refused(self, slot: int, now: float) -> None:
        self._since.setdefault(slot, now)

    def accepted(self, slot: int) -> None:
        self._since.pop(slot, None)

    def allows_checks(self, slot: int, now: float) -> bool:
        """A long outage is no restart, and further checks could use up the rate limit of the application."""
        return self._checked_at + CHECK_EVERY <= now < self._since.get(slot, -inf) + LONG

    def note_checks(self, now: float) -> None:
        self._checked_at = now
