"""What the workers tell each other about the limit of one pool, in shared memory.

The worker that raised the alarm *leads*: it sets the limit and publishes the `Decision`. All workers count their
attempts. If several lead, a limit for everyone beats one for a single client, and then the lowest worker wins.

Invariant: a worker takes part only if it has renewed its board in the last AWAY seconds. So the limit ends with its
leader, and the places of a dead worker are free.
"""

from typing import Final, NamedTuple

from balancer.balancing.backend import LoadTable
from balancer.balancing.overload.controller import Counts
from balancer.balancing.overload.waste import EVERYONE
from balancer.balancing.overload.window import OPEN, Results
from balancer.balancing.queue.tables import QueueTables

AWAY: Final = 2.0  # workers with thousands of backends look only once per second
PAUSE_MIN: Final = 10.0  # seconds without a limit after a useless one; this doubles while limits stay useless
PAUSE_MAX: Final = 320.0
WINDOWS: Final = -1  # in place of a client: the limit is for everyone, and each backend has its own

_RENEWED: Final = 0
_ARRIVED: Final = 1  # the four cells of `Counts`
_ANSWERED: Final = 2
_WASTED: Final = 3
_SECONDS: Final = 4
_LIMIT: Final = 5  # the five cells of `Decision`; the limit is 0 unless the worker leads
_CLIENT: Final = 6
_PAUSED_UNTIL: Final = 10
_PAUSE: Final = 11
_KNOWN_RATE: Final = 12
# The cells of a backend: the three of `Results`, and the size of its window if the worker leads.
_BACKEND_ANSWERED: Final = 0
_BACKEND_WASTED: Final = 1
_BACKEND_SECONDS: Final = 2
_WINDOW: Final = 3


class Decision(NamedTuple):
    """`client` is the only client under the limit, or EVERYONE. For the other fields, see `Controller`.

    With WINDOWS, `limit` is for the whole pool, and `patience` is the response time of its slowest backend. The rates
    are 0 unless requests are held back.
    """

    limit: float
    client: float
    patience: float
    served: float
    offered: float


class LimitBoard:
    """The boards of all workers. Reading costs O(workers)."""

    __slots__ = ("_all", "_own", "_present", "key", "tables")

    def __init__(self, tables: QueueTables, slot: int) -> None:
        self.tables = tables
        self.key = slot, tuple(tables.others)
        self._own = tables.limit_board(tables.own, slot)
        self._all = {worker: tables.limit_board(worker, slot) for worker in sorted([tables.own, *tables.others])}
        self._present: list[int] = []

    # What this worker writes.

    def arrived(self) -> None:
        self._own[_ARRIVED] += 1

    def ended(self, slot: int, seconds: float, *, is_wasted: bool) -> None:
        own = self._own
        own[_WASTED if is_wasted else _ANSWERED] += 1
        own[_SECONDS] += seconds
        of_backend = self.tables.window(self.tables.own, slot)
        of_backend[_BACKEND_SECONDS] += seconds
        of_backend[_BACKEND_WASTED if is_wasted else _BACKEND_ANSWERED] += 1

    def set_window(self, slot: int, size: int) -> None:
        self.tables.window(self.tables.own, slot)[_WINDOW] = float(size)

    def renew(self, decision: Decision | None, now: float) -> None:
        """Take part in the limit, with a `decision` as its leader."""
        own = self._own
        if decision is None:
            own[_LIMIT] = 0.0
        else:
            own[_CLIENT], own[_CLIENT + 1], own[_CLIENT + 2], own[_CLIENT + 3] = decision[1:]
            own[_LIMIT] = decision.limit
        own[_RENEWED] = now
        self.tables.note_limit(now)

    def share_rate(self, rate: float) -> None:
        """Tell the leader how many responses per second this worker has got from one backend before the waste."""
        self._own[_KNOWN_RATE] = rate

    def leave(self) -> None:
        self._own[_LIMIT] = self._own[_RENEWED] = self._own[_KNOWN_RATE] = 0.0

    def pause(self, now: float) -> None:
        """Keep all workers from beginning the limit that this worker has led."""
        until, pause = max([(board[_PAUSED_UNTIL], board[_PAUSE]) for board in self._all.values()])
        pause = min(2 * pause, PAUSE_MAX) if pause and now < until + PAUSE_MAX else PAUSE_MIN
        self._own[_PAUSED_UNTIL], self._own[_PAUSE] = now + pause, pause

    # What all workers have written.

    def is_paused(self, client: int, now: float) -> bool:
        return any(now < board[_PAUSED_UNTIL] and board[_CLIENT] in (EVERYONE, client) for board in self._all.values())

    def leader(self, now: float) -> tuple[int, Decision] | None:
        found = [
            (board[_CLIENT] != EVERYONE, worker, Decision(*board[_LIMIT:_PAUSED_UNTIL]))
            for worker, board in self._all.items()
            if board[_LIMIT] and now < board[_RENEWED] + AWAY
        ]
        found = [each for each in found if each[2].limit]  # the leader may have left between the two reads
        return min(found)[1:] if found else None

    def counts(self) -> Counts:
        return Counts(*map(sum, zip(*[board[_ARRIVED:_LIMIT] for board in self._all.values()], strict=True)))

    def results(self, slot: int) -> Results:
        rows = [self.tables.window(worker, slot)[:_WINDOW] for worker in self._all]
        return Results(*map(sum, zip(*rows, strict=True)))

    def window(self, leader: int, slot: int) -> int:
        """O(1). The leader may not know a new backend yet."""
        return int(self.tables.window(leader, slot)[_WINDOW]) or OPEN

    def known_rate(self) -> float:
        return sum([board[_KNOWN_RATE] for board in self._all.values()])

    def new_table(self) -> LoadTable:
        """Return a table of places that has only this worker. See `update`."""
        self._present = []
        return LoadTable(self.tables.places(self.tables.own))

    def update(self, table: LoadTable, now: float) -> None:
        """Let `table` count the places of the workers that take part."""
        tables = self.tables
        present = [each for each, board in self._all.items() if each != tables.own and now < board[_RENEWED] + AWAY]
        if present != self._present or len(table.others) != len(present):
            self._present = present
            table.others = [tables.places(worker) for worker in present]
