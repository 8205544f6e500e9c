"""Counts the attempts that wait for a response under the limit, for each backend and over all workers.

These are not the counts of `max_connections`: an attempt gives its place back when its response begins, so downloads
and streams occupy none. Neither does a slow upload, until it is complete. A place is checked before it is taken, so two
workers may take the same one. That is harmless, because the limit is only an estimate.
"""

from collections.abc import Iterable

from balancer.balancing.backend import BackendState, LoadTable


class Places:
    """`table` has the counts by backend slot. A holder is any object that stands for an attempt."""

    __slots__ = ("_held", "_overdue", "_slow_uploads", "_uploads", "table")

    def __init__(self, table: LoadTable) -> None:
        self.table = table
        self._held: dict[object, tuple[int, float]] = {}  # by holder: the slot and the time, oldest first
        self._overdue: dict[object, int] = {}  # those whose place has expired, with its slot; their results count
        self._uploads: dict[object, float] = {}  # the holders that still send, with their start, oldest first
        self._slow_uploads: dict[object, int] = {}  # those that have lost their place for now, with its slot

    def take(self, holder: object, slot: int, now: float) -> None:
        self._held[holder] = slot, now
        self.table.own[slot] += 1

    def slot_of(self, holder: object) -> int | None:
        """Return where `holder` has a place, or had one until it expired."""
        held = self._held.get(holder)
        return self._overdue.get(holder) if held is None else held[0]

    def give_back(self, holder: object) -> bool:
        """Return whether `holder` has a place, or had one until it expired."""
        if holder in self._overdue:
            del self._overdue[holder]
            return True
        held = self._held.pop(holder, None)
        if held is not None:
            self.table.own[held[0]] -= 1
        self._uploads.pop(holder, None)
        self._slow_uploads.pop(holder, None)
        return held is not None

    def upload_began(self, holder: object, now: float) -> None:
        if holder in self._held:
            self._uploads[holder] = now

    def upload_ended(self, holder: object, now: float) -> None:
        """The backend's work begins, so a slow upload takes its place again, even above the limit."""
        self._uploads.pop(holder, None)
        slot = self._slow_uploads.pop(holder, None)
        if slot is not None:
            self.take(holder, slot, now)

    def suspend_uploads(self, before: float) -> None:
        """Free the places of the uploads that began before this time. O(these uploads)."""
        while self._uploads:
            holder, since = next(iter(self._uploads.items()))
            if since >= before:
                return
            slot = self._held[holder][0]
            self.give_back(holder)
            self._slow_uploads[holder] = slot

    def expire(self, before: float) -> None:
        """Free the places that were taken before this time. O(expired places)."""
        while self._held:
            holder, (slot, since) = next(iter(self._held.items()))
            if since >= before:
                return
            self.give_back(holder)
            self._overdue[holder] = slot

    def recount(self, backends: Iterable[BackendState]) -> None:
        """Remove what a crashed worker has left in this worker's row. O(backends + places)."""
        counts = dict.fromkeys([backend.slot for backend in backends], 0)
        for slot, _ in self._held.values():
            counts[slot] = counts.get(slot, 0) + 1
        for slot, count in counts.items():
            self.table.own[slot] = count
