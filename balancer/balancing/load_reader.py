"""Reads the numbers of requests in flight for many backends at once. This is several times faster than one by one.

Invariant: a LoadReader always uses the current rows of its LoadTable. The rows of other workers are replaced when a
worker starts or ends, which can be long after the strategies were built.
"""

from collections.abc import Callable, Sequence
from functools import partial

from balancer.balancing.backend import LoadTable

# The counts of one row: the bytes of int64 numbers, or a list if the row is not a memoryview.
type Reading = bytes | list[int]


class LoadReader:
    """Reads the counts of some backends. `own` reads the row of this worker."""

    __slots__ = ("_loads", "_others", "_rows", "_slots", "own")

    def __init__(self, loads: LoadTable, slots: Sequence[int]) -> None:
        """`slots` are the columns of the backends. They must be sorted."""
        self.own = _reader(loads.own, slots)
        self._loads = loads
        self._slots = slots
        self._rows: Sequence[Sequence[int]] = ()
        self._others: list[Callable[[], Reading]] = []

    def others(self) -> list[Reading]:
        """Return the counts of all other workers, one reading for each row."""
        rows = self._loads.others
        if rows is not self._rows:
            self._rows = rows
            self._others = [_reader(row, self._slots) for row in rows]
        return [read() for read in self._others]


def _reader(row: Sequence[int], slots: Sequence[int]) -> Callable[[], Reading]:
    """Return a function that reads the counts of `slots`, if possible as bytes, which is four times as fast."""
    if slots and isinstance(row, memoryview) and slots[-1] - slots[0] == len(slots) - 1:
        return row[slots[0] : slots[-1] + 1].tobytes
    return partial(_read_list, row, slots)


def _read_list(row: Sequence[int], slots: Sequence[int]) -> Reading:
    return [row[slot] for slot in slots]


def counts(reading: Reading) -> list[int]:
    return memoryview(reading).cast("q").tolist() if isinstance(reading, bytes) else reading
