"""The shared memory: tables of numbers that all workers can read, and the rules for writing to them.

Invariant: each cell has one writer. A row belongs to a worker slot. Only the worker of the slot writes to this row. If
the worker has died, the supervisor may write to the row. The table ACCEPTING is an exception: only the supervisor
writes to that table. So is KINDS: all processes write its first row, and never depend on a cell's last value.

A column belongs to a listener or to a backend slot. Cells are aligned int64, so a reader never sees a partly written
number. Each row begins on a cache line of its own, so that workers do not slow each other down.
"""

import os
from collections.abc import Callable, Hashable, Iterable, Mapping, MutableSequence, Sequence
from enum import IntEnum
from itertools import compress, count
from threading import Lock
from typing import cast

from balancer.balancing.backend import LoadTable
from balancer.daemon.workers import limit_memory, queue_memory
from balancer.errors import BalancerError
from balancer.transport.ipc import memfd

CELL = 8
_LINE = 64  # bytes of a cache line
# Column 0 counts all client connections. Each other column counts the connections of one listener.
CONNECTION_COLUMNS = 256
ROWS_MIN = 16  # reserve room for at least this many workers, because a reload cannot enlarge the memory
BACKEND_COLUMNS_MIN = 1024  # reserve room for at least this many backends, because a reload cannot enlarge the memory


class Area(IntEnum):
    """The tables, in their order in the memory."""

    CONNECTIONS = 0
    IN_FLIGHT = 1
    RETRY_TOKENS = 2
    ACCEPTING = 3  # 1 if the worker of this row accepts connections; only the supervisor writes it
    GIVEN = 4  # how many connections the row's worker has passed to the column's worker
    TAKEN = 5  # how many connections the row's worker has received from the column's worker
    OLDEST = 6  # the oldest generation that the worker still uses; 0 if it does not use any generation yet
    STREAMS = 7  # the part of IN_FLIGHT that `LoadTable.streams` describes
    ABANDONED = 8
    BUFFERED = 9  # the bytes of `buffer_space` that the worker uses
    KINDS = 10  # the cells of `KindCell`


_lock = Lock()  # used only by `publish`, which the main thread of a worker calls
_lock.acquire()


def publish() -> None:
    """Make the writes of this process visible to all other processes, before it does any further read.

    This is a full memory barrier. Processors may delay a write until after later reads. Releasing a lock and acquiring
    it again prevents that, because CPython does both with atomic operations (sem_post and sem_trywait, or the
    compare-and-exchange of PyMutex):

    - x86: both are locked instructions, and no read or write moves past them.
    - ARM: the release ends with a store-release, and the acquisition begins with a load-acquire. The processor keeps
      this order: earlier writes, store-release, load-acquire, later reads.
    """
    _lock.release()
    _lock.acquire()


_KEPT = (Area.GIVEN, Area.TAKEN)
_SINGLE = (Area.ACCEPTING, Area.OLDEST, Area.BUFFERED)


class SharedMemory:
    """The tables of the shared memory. Each table has `rows` rows, one for each worker slot.

    The supervisor creates the memory with `create`, and child processes attach to it with the same sizes. Tables and
    columns that are never used need no physical memory.
    """

    def __init__(self, fd: int, *, rows: int, backend_columns: int) -> None:
        self.fd = fd
        self.limits = -1  # the descriptor of the memory for rate limits; only `create` sets it
        self.queues = -1  # the descriptor of the memory for queues; only `create` sets it
        self.rows = rows
        self.backend_columns = backend_columns
        self._cells = memoryview(memfd.attach(fd)).cast("q")
        self._starts: dict[Area, int] = {}
        self._strides: dict[Area, int] = {}
        at = 0
        for area in Area:
            self._starts[area] = at
            self._strides[area] = _stride(area, rows, backend_columns)
            at += self._strides[area] * rows
        if at > len(self._cells):
            raise ValueError(f"the shared memory has {len(self._cells)} cells, but {at} are needed")
        self._all_rows = {area: [self.row(area, row) for row in range(rows)] for area in self._starts}

    @classmethod
    def create(cls, *, rows: int, backends: int, clients: int = 1) -> SharedMemory:
        """Create memory for `rows` workers.

        The tables of backends get twice as many columns as `backends`, but at least 1024. For rate limits, each worker
        can count about `clients` clients.
        """
        columns = max(BACKEND_COLUMNS_MIN, 2 * backends)
        size = sum(_stride(area, rows, columns) for area in Area) * rows * CELL
        memory = cls(memfd.create("balancer", size), rows=rows, backend_columns=columns)
        memory.limits = limit_memory.create(rows, clients)
        memory.queues = queue_memory.create(rows, columns)
        return memory

    def row(self, area: Area, row: int) -> memoryview:
        if not 0 <= row < self.rows:
            raise IndexError(f"row {row} of {self.rows}")
        start = self._starts[area] + row * self._strides[area]
        return self._cells[start : start + self._columns(area)]

    def table(
        self,
        area: Area,
        own: int,
        rows: Iterable[int] | None = None,
        *,
        streams: LoadTable | None = None,
        abandoned: LoadTable | None = None,
    ) -> LoadTable:
        """Return one worker's view of the table `area`. The worker writes to the row `own`, and reads `rows` (None
        means all rows).
        """
        return LoadTable(self.writable(area, own), self.others(area, own, rows), publish, streams, abandoned)

    def others(self, area: Area, own: int, rows: Iterable[int] | None = None) -> list[memoryview]:
        """Return `rows` of the table `area` (None = all), but without the row `own`."""
        return [self._all_rows[area][row] for row in (range(self.rows) if rows is None else rows) if row != own]

    def writable(self, area: Area, row: int) -> MutableSequence[int]:
        """Return a row for writing. It is a memoryview of int64, which has all methods of a MutableSequence."""
        return cast("MutableSequence[int]", self.row(area, row))

    def kinds(self) -> MutableSequence[int]:
        return self.writable(Area.KINDS, 0)

    def every_row(self, area: Area) -> list[MutableSequence[int]]:
        return [self.writable(area, row) for row in range(self.rows)]

    def total(self, area: Area, column: int) -> int:
        """Return the sum of a column over all rows. O(rows)."""
        return sum([row[column] for row in self._all_rows[area]])

    def used_columns(self, area: Area, end: int) -> set[int]:
        """Return the columns below `end` in which any row is not 0. This is much faster than `total` for each."""
        empty = bytes(end * CELL)
        rows = (row[:end] for row in self._all_rows[area])
        return {column for row in rows if row.tobytes() != empty for column in compress(count(), row)}

    def clear_row(self, row: int) -> None:
        """Set the row of a dead worker to 0, except for the counters that the next worker takes over.

        Call this only when the worker has ended and was reaped, so that no other process writes to the row.
        """
        for area in Area:
            if area in _KEPT or area is Area.KINDS:
                continue
            cells = self.row(area, row)
            cells[:] = memoryview(bytes(len(cells) * CELL)).cast("q")
        if self.limits >= 0:
            limit_memory.forget_in_flight(self.limits, self.rows, row)

    def close(self) -> None:
        """Close the descriptors. The memory stays mapped until the process ends."""
        os.close(self.fd)
        for fd in (self.limits, self.queues):
            if fd >= 0:
                os.close(fd)
        self.limits = -1

    def _columns(self, area: Area) -> int:
        return _columns(area, self.rows, self.backend_columns)


def _columns(area: Area, rows: int, backend_columns: int) -> int:
    if area is Area.CONNECTIONS:
        return CONNECTION_COLUMNS
    if area in _SINGLE:
        return 1
    return rows if area in _KEPT else backend_columns


def _stride(area: Area, rows: int, backend_columns: int) -> int:
    per_line = _LINE // CELL
    return -(-_columns(area, rows, backend_columns) // per_line) * per_line


Identity = tuple[str, str, tuple[str, int, str]]  # pool, backend name, address


class SlotsExhaustedError(BalancerError):
    """The configurations in use have more backends or listeners than the shared memory has columns."""


class _Held[K: Hashable]:
    """A name with its number. `users` is the number of generations that contain this name."""

    __slots__ = ("name", "number", "users")

    def __init__(self, name: K, number: int) -> None:
        self.name = name
        self.number = number
        self.users = 0


class Allocator[K: Hashable]:
    """Assigns each name a number below `capacity`. Two names of a generation never have the same number. No I/O.

    A name keeps its number as long as any generation contains the name. After that, the number becomes free as soon as
    the caller reports that it is no longer busy.
    """

    def __init__(self, capacity: int, what: str = "backends") -> None:
        self.capacity = capacity
        self._what = what
        self._held: dict[K, _Held[K]] = {}
        self._leaving: dict[int, _Held[K]] = {}  # the names that no generation contains any more, by their numbers
        self._generations: dict[int, dict[_Held[K], None]] = {}
        self._free: list[int] = []
        self._next = 0

    def take(self, generation: int, names: Iterable[K], renamed: Mapping[K, K] | None = None) -> list[int]:
        """Return the numbers for the names of a generation, in the same order.

        `renamed` leads from old names to the new names that continue with their numbers. Call `rename` with it when it
        is certain that the generation will be used.

        If there are not enough free numbers, this raises SlotsExhaustedError, and no name gets a number.
        """
        if generation in self._generations:
            raise ValueError(f"generation {generation} already has its slots")
        former = {now: was for was, now in (renamed or {}).items()}
        wanted = [former.get(name, name) for name in names]
        new = dict.fromkeys(name for name in wanted if name not in self._held)
        if len(new) > self.left:
            raise SlotsExhaustedError(
                f"{len(new)} new {self._what}, but only {self.left} of {self.capacity} slots are free;"
                " `balancer upgrade` applies the file with more slots, and drops no connection"
            )
        for name in new:
            self._held[name] = _Held(name, self._free.pop() if self._free else self._claim())
        known = [self._held[name] for name in wanted]
        distinct = self._generations[generation] = dict.fromkeys(known)
        for held in distinct:
            held.users += 1
            if held.users == 1:
                self._leaving.pop(held.number, None)
        return [held.number for held in known]

    def inherit(self, generation: int, former: int, replaced: Iterable[K]) -> None:
        """Move the names of `former` to `generation`, except for `replaced`. These must include all names that both
        have. O(replaced + names of `generation`).
        """
        kept = self._generations.pop(former)
        for held in {self._held[name] for name in replaced}:
            del kept[held]
            self._let_go(held)
        kept |= self._generations[generation]
        self._generations[generation] = kept

    def _let_go(self, held: _Held[K]) -> None:
        held.users -= 1
        if not held.users:
            self._leaving[held.number] = held

    def rename(self, renamed: Mapping[K, K]) -> None:
        """Let the numbers of the old names belong to the new names from now on."""
        for name, held in [(now, self._held.pop(was)) for was, now in renamed.items()]:
            held.name = name
            self._held[name] = held

    @property
    def left(self) -> int:
        """The number of new names that can still get a number."""
        return self.capacity - self._next + len(self._free)

    def new(self, names: Iterable[K]) -> int:
        """Return how many of `names` have no number yet."""
        return sum(name not in self._held for name in names)

    def release(self, generation: int, busy: Callable[[int], bool] = lambda _: False) -> list[int]:
        """Forget `generation`, because it is not used any more. Returns the numbers that became free.

        A number becomes free if no other generation needs it and `busy(number)` is false. O(names of the
        generation).
        """
        for held in self._generations.pop(generation):
            self._let_go(held)
        return self.sweep(busy)

    def sweep(self, busy: Callable[[int], bool]) -> list[int]:
        """Free the numbers whose names are in no generation any more. Skip a number while `busy(number)` is true.

        Returns the numbers that became free. O(numbers to check).
        """
        gone = [held for number, held in self._leaving.items() if not busy(number)]
        freed = [held.number for held in gone]
        for held in gone:
            del self._leaving[held.number]
            if self._held.get(held.name) is held:  # a rename may have given the name another number
                del self._held[held.name]
        self._free.extend(freed)
        return freed

    def living(self) -> Sequence[int]:
        """Return the generations that have taken numbers with `take`, and were not released yet."""
        return list(self._generations)

    def names(self) -> Sequence[K]:
        """Return all names that have a number."""
        return list(self._held)

    def settled(self) -> bool:
        """Whether no clean-up is pending: all old generations are released, and their unused numbers are free again."""
        return len(self._generations) < 2 and not self._leaving

    def _claim(self) -> int:
        self._next += 1
        return self._next - 1


SlotAllocator = Allocator[Identity]
"""Assigns a column of the backend tables to each address of a backend."""
