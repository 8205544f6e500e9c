"""Counts the attempts that wait for a response under the limit, for each backend and over all workers.

These are not the counts of `max_connections`: an attempt gives its place back when its response begins, so downloads
and streams occupy none. A place is checked before it is taken, so two workers may take the same one. That is harmless,
because the limit is only an estimate.
"""

from collections.abc import Iterable

from balancer.balancing.backend import BackendState, LoadTable


class Places:
    """`table` has the counts by backend slot. A holder is any object that stands for an attempt."""

    __slots__ = ("_held", "table")

    def __init__(self, table: LoadTable) -> None:
        self.table = table
        self._held: dict[object, tuple[int, float]] = {}  # by holder: the slot and the time, oldest first

    def take(self, holder: object, slot: int, now: float) -> None:
        self._held[holder] = slot, now
        self.table.own[slot] += 1

    def give_back(self, holder: object) -> bool:
        """Return whether `holder` had a place."""
        held = self._held.pop(holder, None)
        if held is not None:
            self.table.own[held[0]] -= 1
        return held is not None

    def expire(self, before: float) -> None:
        """Free the places that were taken before this time. O(expired places)."""
        while self._held:
            holder, (_, since) = next(iter(self._held.items()))
            if since >= before:
                return
            self.give_back(holder)

    def recount(self, backends: Iterable[BackendState]) -> None:
        """Remove what a crashed worker has left in this worker's row. O(backends + places)."""
        counts = dict.fromkeys([backend.slot for backend in backends], 0)
        for slot, _ in self._held.values():
            counts[slot] = counts.get(slot, 0) + 1
        for slot, count in counts.items():
            self.table.own[slot] = count
