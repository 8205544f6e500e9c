"""Counts the requests in flight of each client, for limits with `concurrent`. All workers count together.

A worker keeps its own counts in a dictionary, and publishes them in its table of `shared_counts`: `used` of an entry is
the count, and `start` is the epoch of the table. If a full table drops an entry, only the other workers miss it.

Invariant: the requests of a dead worker do not count. The supervisor then begins a new epoch in its table.
"""

from collections.abc import Iterable
from typing import Final

from balancer.routing.rate_limits.shared_counts import BUCKET, PLACES, SECOND, find_entry, read_entry, write_entry

_EPOCH_TAG: Final = -1  # marks the first entry of a table if it holds the epoch; the tags of clients are positive
_FOR_EVER: Final = 2**63 - 1
_RESERVED: Final = 3600  # seconds for which an unchanged entry keeps its place; nobody frees those of a dead worker


def begin_epoch(table: memoryview) -> None:
    """Invalidate the counts of a worker that has ended. Only the first bucket of its table is needed."""
    write_entry(table, 0, 0, (_epoch(table, 0) + 1, 0, _FOR_EVER))
    table[0] = _EPOCH_TAG


def _epoch(cells: memoryview, table: int) -> int:
    return cells[table + PLACES] if cells[table] == _EPOCH_TAG else 0


class InFlight:
    """One worker's view of the counts. `cells` has tables of `size` cells, and the worker writes to number `own`."""

    __slots__ = ("_cells", "_counts", "_own", "_size")

    def __init__(self, cells: memoryview, size: int, own: int) -> None:
        self._cells = cells
        self._size = size
        self._own = own
        self._counts: dict[int, int] = {}

    def total(self, tag: int, others: Iterable[int]) -> int:
        """Return a client's requests in this worker and in those with the tables `others`."""
        return self._counts.get(tag, 0) + sum(self._published(tag, table) for table in others)

    def add(self, tag: int, change: int, now: float) -> None:
        count = self._counts.pop(tag, 0) + change
        if count:
            self._counts[tag] = count
        self._publish(tag, count, int((now + _RESERVED) * SECOND) if count else 0)

    def _bucket(self, tag: int, table: int) -> int:
        return table * self._size + tag * BUCKET % self._size

    def _published(self, tag: int, table: int) -> int:
        cells = self._cells
        bucket = self._bucket(tag, table)
        place = find_entry(cells, bucket, tag)
        if place < 0:
            return 0
        epoch, count = read_entry(cells, bucket, place)
        is_reassigned = cells[bucket + place] != tag
        return 0 if is_reassigned or epoch != _epoch(cells, table * self._size) else count

    def _publish(self, tag: int, count: int, until: int) -> None:
        cells = self._cells
        bucket = self._bucket(tag, self._own)
        place = find_entry(cells, bucket, tag)
        if place < 0:
            ends = cells[bucket + 3 * PLACES : bucket + BUCKET].tolist()
            soonest = min(ends)
            if soonest >= until:
                return
            place = ends.index(soonest)
            cells[bucket + place] = 0
        write_entry(cells, bucket, place, (_epoch(cells, self._own * self._size), count, until))
        cells[bucket + place] = tag
