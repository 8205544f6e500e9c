"""Log of changes, with one entry for each revision. Watches read it. Compaction removes its oldest entries."""

from collections.abc import Sequence

from balancer.cluster.store.large_changes import LargeChanges
from balancer.cluster.store.responses import KeyValue

type Changes = tuple[KeyValue, ...] | LargeChanges
"""The changes of one revision, in order. A deletion is a KeyValue with version 0."""

FIRST = 2
"""The first revision that changes something. An empty store is at revision 1."""


_TRIM = 1024


class RevisionLog:
    """A list with exactly one entry for each revision from `first` to `last`."""

    __slots__ = ("_entries", "_first", "_gone")

    def __init__(self, first: int = FIRST) -> None:
        self._entries: list[Changes] = []
        self._gone = 0  # number of removed entries that still take up space at the front of the list
        self._first = first

    @property
    def first(self) -> int:
        """The oldest revision in the log, or `last` + 1 if the log is empty."""
        return self._first

    @property
    def last(self) -> int:
        """The newest revision in the log, or `first` - 1 if the log is empty."""
        return self._first + len(self._entries) - self._gone - 1

    def append(self, changes: Changes) -> None:
        self._entries.append(changes)

    def at(self, revision: int) -> Changes:
        """Return the changes of one revision that is in the log. O(1)."""
        return self._entries[revision - self._first + self._gone]

    def between(self, first: int, end: int) -> Sequence[Changes]:
        """Return the changes of the revisions with `first` <= revision < `end`. O(result)."""
        offset = self._gone - self._first
        return self._entries[max(first, self._first) + offset : max(end, self._first) + offset]

    def take_first(self) -> Changes:
        """Remove and return the oldest entry. O(1) amortised."""
        changes = self._entries[self._gone]
        self._entries[self._gone] = ()
        self._gone += 1
        self._first += 1
        if self._gone >= _TRIM and self._gone * 2 >= len(self._entries):
            del self._entries[: self._gone]
            self._gone = 0
        return changes
