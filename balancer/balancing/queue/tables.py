"""The layout of the shared memory for the queues, the limits of overloaded pools, and the backoffs of backends after
Retry-After. No I/O.

Each worker has one row of float64 cells, with these parts:

- For each client, the time when its last request started from the queue. Clients are hashed into a fixed number of
  cells.
- For each backend slot, the end of its backoff.
- For each backend slot, a board (`board`). A pool uses the board of its first backend. The last cells are
  for the window of the backend itself.
- For each backend slot, a board for the limit (`overload.board`), which is used in the same way.
- For each backend slot, the places under the limit, as an int64.
- The time when the worker last took part in any limit.

Invariant: only the worker of a row writes to it. The row of a dead worker needs no cleanup. Its times for clients and
backoffs stay valid, and its boards and places are ignored because they are no longer renewed.
"""

import math
from collections.abc import Callable, Iterable, MutableSequence, Sequence
from hashlib import blake2b
from typing import Final, cast
from zlib import crc32

from balancer.balancing.backend import BackendState

CELL: Final = 8
SEED_BYTES: Final = 64  # the memory begins with the secret for the hashes of clients
# Clients that hash to the same cell count as one client. With this many cells, collisions are rare, and a row needs at
# most 512 KiB.
CLIENT_CELLS: Final = 65536
BOARD_CELLS: Final = 72
WINDOW_CELLS: Final = 4  # the last ones of BOARD_CELLS
LIMIT_CELLS: Final = 13
_BACKOFF_CELLS: Final = 2  # the end of the backoff, and a hash of the backend (a reload can reassign the slot)
_BACKOFF_COUNT: Final = 0  # the cell that counts the worker's backoffs; clients never hash to this cell

type Cells = MutableSequence[float]


def size_of(rows: int, columns: int) -> int:
    """Return the bytes for `rows` workers and `columns` backend slots. Unused parts need no physical memory."""
    return SEED_BYTES + rows * (CLIENT_CELLS + columns * (_BACKOFF_CELLS + BOARD_CELLS + LIMIT_CELLS + 1) + 1) * CELL


def _ring_no_worker(worker: int) -> None:
    """Do nothing, because there is no other worker."""


def _mark(backend: BackendState) -> float:
    return float(crc32(f"{backend.pool} {backend.name} {backend.address}".encode("utf-8", "backslashreplace")))


class QueueTables:
    """The tables as the worker `own` sees them. `others` are the workers whose rows it reads. `ring(worker)` wakes
    another worker, so that it reads the tables at once.
    """

    __slots__ = ("_boards_at", "_limits_at", "_places_at", "_rows", "_seed", "others", "own", "ring")

    def __init__(self, memory: memoryview, *, rows: int, columns: int, own: int) -> None:
        """`memory` has `size_of(rows, columns)` bytes."""
        self._seed = bytes(memory[:SEED_BYTES])
        cells = memory[SEED_BYTES:].cast("d")
        length = len(cells) // rows
        self._rows = [cast("Cells", cells[row * length : (row + 1) * length]) for row in range(rows)]
        self._boards_at = CLIENT_CELLS + columns * _BACKOFF_CELLS
        self._limits_at = self._boards_at + columns * BOARD_CELLS
        self._places_at = self._limits_at + columns * LIMIT_CELLS
        self.own = own
        self.others: Sequence[int] = ()
        self.ring: Callable[[int], None] = _ring_no_worker

    def use(self, workers: Iterable[int]) -> None:
        """Read the rows of these workers from now on. Boards must be created again afterwards."""
        self.others = [worker for worker in workers if worker != self.own]

    def board(self, worker: int, slot: int) -> Cells:
        start = self._boards_at + slot * BOARD_CELLS
        return self._rows[worker][start : start + BOARD_CELLS - WINDOW_CELLS]

    # Limits of overloaded pools.

    def limit_board(self, worker: int, slot: int) -> Cells:
        start = self._limits_at + slot * LIMIT_CELLS
        return self._rows[worker][start : start + LIMIT_CELLS]

    def window(self, worker: int, slot: int) -> Cells:
        end = self._boards_at + (slot + 1) * BOARD_CELLS
        return self._rows[worker][end - WINDOW_CELLS : end]

    def places(self, worker: int) -> MutableSequence[int]:
        cells = cast("memoryview", self._rows[worker])[self._places_at : -1]
        return cast("MutableSequence[int]", cells.cast("B").cast("q"))

    def note_limit(self, now: float) -> None:
        self._rows[self.own][-1] = now

    def last_limit(self) -> float:
        """Return when another worker last took part in the limit of any pool, or -inf. O(workers)."""
        return max([self._rows[worker][-1] for worker in self.others], default=0.0) or -math.inf

    # Clients.

    def client(self, pool: str, key: bytes) -> int:
        """Return the cell of the client that has this `key` in a pool. The hash has a secret, so a client cannot choose
        the cell of another client.
        """
        digest = blake2b(pool.encode("utf-8") + b"\0" + key, key=self._seed, digest_size=8).digest()
        return 1 + int.from_bytes(digest, "big") % (CLIENT_CELLS - 1)

    def last_turn(self, client: int) -> float:
        """Return when any worker last started a queued request of the client, or 0. O(workers)."""
        rows = self._rows
        latest = rows[self.own][client]
        for worker in self.others:
            latest = max(latest, rows[worker][client])
        return latest

    def note_turn(self, client: int, now: float) -> None:
        self._rows[self.own][client] = now

    # Backoffs. All rows are read, because a backoff stays valid after its worker has ended.

    def backoff_count(self) -> float:
        """Return a number that changes whenever a worker records a backoff. O(rows)."""
        return sum([row[_BACKOFF_COUNT] for row in self._rows])

    def backoff_end(self, backend: BackendState) -> float:
        """Return the time when the latest backoff of a backend ends, or 0. O(rows)."""
        cell, mark = CLIENT_CELLS + backend.slot * _BACKOFF_CELLS, _mark(backend)
        return max([row[cell] for row in self._rows if row[cell + 1] == mark], default=0.0)

    def note_backoff(self, backend: BackendState, end: float) -> None:
        row, cell = self._rows[self.own], CLIENT_CELLS + backend.slot * _BACKOFF_CELLS
        row[cell] = end
        row[cell + 1] = _mark(backend)
        row[_BACKOFF_COUNT] += 1
