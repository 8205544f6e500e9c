"""Combines the waiting requests of all workers into one queue for each pool. Decisions only, no I/O.

For each priority level, each worker publishes the rank of its first request on a board in shared memory. So every
worker can find out which request starts next (has the next "turn"). Normally, the highest level goes first. But every
tenth turn goes to the level that has waited longest for a turn, so no level starves.

A request may be unable to use the backends that are free, for example because its session is elsewhere. Its worker then
does not publish this request. Instead, the worker publishes a number that identifies these free backends (the
`vacancy`). When the set of free backends changes, this worker must check its requests again before another worker takes
a backend.

Invariant: a board counts only if its worker has renewed it in the last AWAY seconds.
"""

import math
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from balancer.balancing.queue.order import LATE, Ticket
from balancer.config.model.routes import PRIORITY_MAX

if TYPE_CHECKING:
    from balancer.balancing.backend import BackendState
    from balancer.balancing.queue.tables import Cells, QueueTables

# A stopped, blocked or killed worker can delay other workers for at most this many seconds. A worker that is merely
# busy renews its boards several times in this period.
AWAY: Final = 0.04
SPARE_TURN: Final = 10  # every tenth turn ignores priorities
NO_WORKER: Final = -1

# The cells of a board.
_WAITING: Final = 0  # the number of waiting requests
_RENEWED: Final = 1  # the time of the last `publish`
_LEVELS: Final = 2  # one bit for each priority level with waiting requests
_DECLINED: Final = 3  # the hash of the free backends that some requests could not use, or 0
_DURATION: Final = 4  # the usual duration of an attempt in seconds
_TURNS: Final = 5  # the number of requests that have started from the queue
_TURN_AT: Final = 6  # the time when a request last started from the queue
_MODEST_AT: Final = 7  # the last time when a client with no other request had to wait
_LEVEL_COUNT: Final = PRIORITY_MAX - LATE + 1
_RANK: Final = 8  # for each level: the rank of the first request
_SINCE: Final = _RANK + _LEVEL_COUNT  # for each level: the arrival of the first request
_LEVEL_TURN_AT: Final = _SINCE + _LEVEL_COUNT  # for each level: the time of its last turn

type Place = tuple[
    float, ...
]  # three numbers; compiled code cannot read a constant of the type tuple[float, float, float]
"""The sort key of a request in the queue. The request with the lowest value starts next."""
FRONT: Final[Place] = (-math.inf, 0.0, 0.0)
END: Final[Place] = (math.inf, math.inf, math.inf)


def vacancy_of(free: Sequence[BackendState]) -> float:
    """Return a hash of these free backends. The hash is above 0, and is the same in all workers."""
    return float(hash(tuple(sorted([backend.slot for backend in free]))) % 2**52 + 1)


class QueueBoard:
    """The boards of all workers for one pool. Unless a method says otherwise, it costs O(workers)."""

    __slots__ = ("_all", "_others", "_own", "_workers", "tables")

    def __init__(self, tables: QueueTables, slot: int) -> None:
        self.tables = tables
        self._workers = list(tables.others)
        self._own = tables.board(tables.own, slot)
        self._others = [tables.board(worker, slot) for worker in self._workers]
        self._all = [self._own, *self._others]

    # What this worker writes.

    def publish(self, firsts: Iterable[Ticket[Any]], waiting: int, declined: float, now: float) -> None:
        """Publish the first requests of this worker. If some requests were skipped because they cannot use the free
        backends, `declined` is the hash of these backends (`vacancy_of`). Otherwise `declined` is 0.
        """
        own, levels = self._own, 0
        for ticket in sorted(firsts, key=_rank):
            index = ticket.level - LATE
            if not levels >> index & 1:
                levels |= 1 << index
                own[_RANK + index], own[_SINCE + index] = ticket.rank, ticket.since
        own[_LEVELS], own[_DECLINED], own[_RENEWED], own[_WAITING] = float(levels), declined, now, float(waiting)

    def note_turn(self, level: int, now: float) -> None:
        own = self._own
        own[_TURN_AT] = own[_LEVEL_TURN_AT + level - LATE] = now
        own[_TURNS] += 1

    def note_duration(self, seconds: float) -> None:
        self._own[_DURATION] = seconds

    def note_modest(self, now: float) -> None:
        self._own[_MODEST_AT] = now

    # What all workers have written.

    def waiting_elsewhere(self, now: float) -> int:
        """Return the number of requests that wait in other workers."""
        count = 0
        for board in self._others:
            if board[_WAITING] and _counts(board, now):
                count += int(board[_WAITING])
        return count

    def turns(self) -> int:
        return int(sum([board[_TURNS] for board in self._all]))

    def last_turn(self) -> float:
        return self._latest(_TURN_AT)

    def last_modest(self) -> float:
        return self._latest(_MODEST_AT)

    def duration_elsewhere(self, now: float) -> float:
        """Return the usual duration of an attempt in the other workers that have waiting requests, or 0."""
        return max([board[_DURATION] for board in self._others if _counts(board, now)], default=0.0)

    def place(self, level: int, rank: float, since: float, turns: int) -> Place:
        """Return the sort key of a request. `turns` is the number of requests that have started from the queue."""
        if level == LATE:
            return math.inf, rank, since
        if turns % SPARE_TURN == SPARE_TURN - 1:
            return self._latest(_LEVEL_TURN_AT + level - LATE), rank, since
        return float(-level), rank, since

    def rival(self, vacancy: float, turns: int, now: float) -> tuple[int, Place]:
        """Among the other workers, find the first request that may use the free backends, whose hash is `vacancy`.
        Return the worker and the sort key of this request. Return NO_WORKER and END if there is no such request.
        O(workers * levels).
        """
        found, best = NO_WORKER, END
        for worker, board in zip(self._workers, self._others, strict=True):
            if not _counts(board, now):
                continue
            if board[_DECLINED] not in (0.0, vacancy):
                return worker, FRONT
            levels = int(board[_LEVELS])
            while levels:
                index = levels.bit_length() - 1
                levels -= 1 << index
                place = self.place(index + LATE, board[_RANK + index], board[_SINCE + index], turns)
                if place < best:
                    found, best = worker, place
        return found, best

    def _latest(self, cell: int) -> float:
        return max([board[cell] for board in self._all])


def _counts(board: Cells, now: float) -> bool:
    return board[_WAITING] > 0 and now - board[_RENEWED] < AWAY


def _rank(ticket: Ticket[Any]) -> tuple[float, float]:
    return ticket.rank, ticket.since
