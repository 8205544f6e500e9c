"""Log in memory: the entries after the last compaction, without gaps.

Raft keeps all its entries here, and Paxos only the chosen ones.

Invariant: entries up to the commit index never change. Callers of `truncate_from` must ensure this, because the log
does not know the commit index.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from operator import attrgetter
from zlib import crc32

from balancer.cluster.engine.limits import ENTRY_OVERHEAD, Limits
from balancer.cluster.engine.log_entry import Entry, EntryKind, SnapshotMark
from balancer.cluster.engine.refusals import SafetyBrokenError

UNKNOWN = -1
"""`term_at` returns this if the entry was compacted or does not exist. No message has this term."""

_CHECKED_BYTES = 512
_MEMBERSHIP = EntryKind.MEMBERSHIP
_term_of = attrgetter("term")


class Log:
    """The entries from `base_index` + 1 to `last_index`.

    A snapshot has replaced all entries up to `base_index`. `base_term` is the term of the last of them. `given` is the
    index of the last entry that the driver received for writing. `membership_indexes` are the indexes of the MEMBERSHIP
    entries.
    """

    __slots__ = ("_ends", "_entries", "base_index", "base_term", "given", "last_index", "membership_indexes")

    def __init__(self, base_index: int, base_term: int, entries: Sequence[Entry] = ()) -> None:
        self.base_index = base_index
        self.base_term = base_term
        self.last_index = base_index
        self.given = base_index
        self.membership_indexes: list[int] = []
        self._entries: list[Entry] = []
        self._ends: list[int] = [0]  # _ends[k]: size of all entries before _entries[k]
        if entries:
            self.append(entries)
            self.given = self.last_index

    @property
    def first_index(self) -> int:
        """The index of the oldest entry in the log, or `last_index` + 1 if the log is empty."""
        return self.base_index + 1

    @property
    def last_term(self) -> int:
        """The term of the last entry, even if that entry was compacted."""
        return self._entries[-1].term if self._entries else self.base_term

    def term_at(self, index: int) -> int:
        """Return the term of the entry at `index`, or UNKNOWN."""
        position = index - self.base_index
        if position > 0:
            return self._entries[position - 1].term if index <= self.last_index else UNKNOWN
        return self.base_term if position == 0 else UNKNOWN

    def contradicts(self, commit: int, index: int, term: int) -> bool:
        """Whether a log with an entry of `term` at `index` differs from the entries up to `commit`."""
        if not 0 < index <= commit:
            return False
        known = self.term_at(index)
        return term > self.base_term if known == UNKNOWN else term != known  # terms never decrease

    def checksum_at(self, index: int) -> int:
        """Return a checksum of the start of the entry at `index`, or 0 if the log lacks that entry."""
        return 1 + crc32(self.entry(index).data[:_CHECKED_BYTES]) if self.base_index < index <= self.last_index else 0

    def entry(self, index: int) -> Entry:
        return self._entries[index - self.base_index - 1]

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries that follow the last one without a gap. O(entries)."""
        ends = self._ends
        end = ends[-1]
        for entry in entries:
            end += ENTRY_OVERHEAD + len(entry.data)
            ends.append(end)
            if entry.kind is _MEMBERSHIP:
                self.membership_indexes.append(entry.index)
        self._entries.extend(entries)
        self.last_index += len(entries)

    def truncate_from(self, index: int) -> None:
        """Drop the entry at `index` and all entries after it. O(dropped entries)."""
        position = index - self.base_index - 1
        del self._entries[position:]
        del self._ends[position + 1 :]
        self.last_index = index - 1
        self.given = min(self.given, self.last_index)
        while self.membership_indexes and self.membership_indexes[-1] >= index:
            self.membership_indexes.pop()

    def compact(self, index: int) -> None:
        """Drop the entries up to `index`. A snapshot must contain these entries. O(kept entries)."""
        if index <= self.base_index:
            return
        position = index - self.base_index
        self.base_term = self._entries[position - 1].term
        self.base_index = index
        del self._entries[:position]
        del self._ends[:position]
        self.membership_indexes = [at for at in self.membership_indexes if at > index]

    def compact_for(self, mark: SnapshotMark, applied: int, limits: Limits) -> None:
        """Drop the entries that the snapshot `mark` contains. Keep the newest of them, as many as `limits` allow."""
        if mark.index > applied or self.term_at(mark.index) != mark.term:
            raise SafetyBrokenError(f"the snapshot's last entry ({mark.index}, {mark.term}) is not applied here")
        self.compact(self.index_within(mark.index, limits.kept_entries_max, limits.kept_bytes_max))

    def replace(self, index: int, term: int) -> None:
        """Drop the whole log, because a snapshot replaces it. `index` and `term` identify the snapshot's last entry."""
        self.base_index = self.last_index = self.given = index
        self.base_term = term
        self.membership_indexes = []
        self._entries = []
        self._ends = [0]

    def take(self, first: int, last: int, bytes_max: int) -> tuple[Entry, ...]:
        """Return the entries from `first` to `last`, as many as fit into `bytes_max` but at least one. O(result)."""
        start, stop = first - self.base_index - 1, last - self.base_index
        if self._ends[stop] - self._ends[start] > bytes_max:
            fitting = bisect_right(self._ends, self._ends[start] + bytes_max, start, stop + 1) - 1
            stop = max(fitting, start + 1)
        return tuple(self._entries[start:stop])

    def unwritten(self) -> tuple[Entry, ...]:
        """Return the entries that the driver has not received for writing yet, and mark them as received."""
        if self.given == self.last_index:
            return ()
        entries = tuple(self._entries[self.given - self.base_index :])
        self.given = self.last_index
        return entries

    def bytes_of(self, first: int, last: int) -> int:
        """Return the size of the entries from `first` to `last`. Entries that were dropped count as 0 bytes."""
        start = max(0, first - self.base_index - 1)
        stop = max(start, last - self.base_index)
        return self._ends[stop] - self._ends[start]

    def index_within(self, last: int, count_max: int, bytes_max: int) -> int:
        """Return the index after which entries are kept. The kept entries end at `last` and fit into both limits."""
        stop = last - self.base_index
        fitting = bisect_left(self._ends, self._ends[stop] - bytes_max, 0, stop)
        return self.base_index + max(0, stop - count_max, fitting)

    def last_not_after(self, index: int, term: int) -> tuple[int, int]:
        """Return (index, term) of the newest entry up to `index` whose term is at most `term`. O(log n).

        Suppose that another log has an entry with `term` at `index`. Then the result is the last entry that both logs
        can have in common. The returned term is 0 if the entry was compacted and its term is no longer known.
        """
        index = min(index, self.last_index)
        if index < self.base_index:
            return max(index, 0), 0
        position = bisect_right(self._entries, term, 0, index - self.base_index, key=_term_of)
        if position:
            return self.base_index + position, self._entries[position - 1].term
        if self.base_term <= term:
            return self.base_index, self.base_term
        return max(self.base_index - 1, 0), 0

    def up_to_date(self, last_index: int, last_term: int) -> bool:
        """Whether a log with this last entry is at least as up to date as this log (Raft section 5.4.1)."""
        own = self.last_term
        return last_term > own or (last_term == own and last_index >= self.last_index)
