"""Linearizable reads. Reads that arrive at about the same time share one round of heartbeats (thesis 6.4).

Invariant: a read starts only when two conditions are met. A majority has confirmed a round that began after the read
arrived, and the state machine has applied all entries up to the index of this round that can affect the read. If a
round is lost or refused, another round with another number follows.
"""

from collections import deque
from collections.abc import Callable
from math import inf

from balancer.cluster.member.proposals import timed_out
from balancer.cluster.store.errors import CoordinationError

type ReadCallback = Callable[[CoordinationError | None], None]
"""Gets None when the read may run, or an error if the read has failed."""

AGAIN = 0.5
"""Seconds after which an unanswered round is replaced by a new round, because its messages may be lost."""


class _Waiter:
    __slots__ = ("callback", "deadline", "is_unaffected")

    def __init__(self, callback: ReadCallback, deadline: float, is_unaffected: Callable[[], bool] | None) -> None:
        self.is_unaffected = is_unaffected
        self.callback = callback
        self.deadline = deadline


class ReadRounds:
    """The reads that wait. `begin()` starts a round and returns its number, or 0 if there is no known leader."""

    def __init__(self, begin: Callable[[], int]) -> None:
        self._begin = begin
        self._arrived: list[_Waiter] = []  # reads that arrived after the last round began
        self._rounds: dict[int, tuple[list[_Waiter], float]] = {}  # the reads of each round, and its start time
        # Confirmed rounds whose index is not applied yet, ordered by index.
        self._confirmed: deque[tuple[int, list[_Waiter]]] = deque()
        self._due_at = inf  # the earliest deadline or repetition since no read waited

    def __len__(self) -> int:
        return sum(map(len, self._groups()))

    @property
    def is_idle(self) -> bool:
        return not (self._arrived or self._rounds or self._confirmed)

    @property
    def due_at(self) -> float:
        """The time before which `tick` and `pump` have nothing to do. It may be too early. O(1)."""
        if self._arrived:
            return -inf
        return self._due_at if self._rounds or self._confirmed else inf

    def join(self, callback: ReadCallback, deadline: float, is_unaffected: Callable[[], bool] | None = None) -> None:
        """`is_unaffected` says whether the read has the same result before and after the entries that wait."""
        self._due_at = deadline if self.is_idle else min(self._due_at, deadline)
        self._arrived.append(_Waiter(callback, deadline, is_unaffected))

    def pump(self, now: float) -> None:
        """Start a round for the reads that have arrived. Call this once per iteration of the event loop."""
        if self._arrived:
            number = self._begin()
            if number:
                self._rounds[number] = (self._arrived, now)
                self._due_at = min(self._due_at, now + AGAIN)
                self._arrived = []

    def confirmed(self, number: int, index: int) -> None:
        """Record that the engine confirmed round `number`. Its reads start once `index` is applied."""
        waiters, _ = self._rounds.pop(number, ([], 0.0))
        affected = []
        for waiter in waiters:
            if waiter.is_unaffected is not None and waiter.is_unaffected():
                waiter.callback(None)
            else:
                affected.append(waiter)
        if affected:
            self._confirmed.append((index, affected))

    def refused(self, number: int) -> None:
        """Move the reads of round `number` to the next round, because the engine refused round `number`."""
        waiters, _ = self._rounds.pop(number, ([], 0.0))
        self._arrived = waiters + self._arrived

    def applied(self, index: int) -> None:
        """Record that the entry `index` is applied. Start the reads that wait for this index or a lower one."""
        if not self._confirmed:
            return
        due = [entry for entry in self._confirmed if entry[0] <= index]
        if due:
            self._confirmed = deque(entry for entry in self._confirmed if entry[0] > index)
            for _, waiters in due:
                for waiter in waiters:
                    waiter.callback(None)

    def leader_changed(self) -> None:
        """Repeat the rounds in progress, because their leader was replaced."""
        for number in list(self._rounds):
            self.refused(number)

    def tick(self, now: float) -> None:
        """Repeat rounds that are unanswered for too long, and end reads whose deadline has passed. O(waiting reads)."""
        if self.is_idle:
            return
        for number in [each for each, (_, since) in self._rounds.items() if now - since >= AGAIN]:
            self.refused(number)
        late: list[_Waiter] = []
        for group in self._groups():
            if any(waiter.deadline <= now for waiter in group):
                late += [waiter for waiter in group if waiter.deadline <= now]
                group[:] = [waiter for waiter in group if waiter.deadline > now]
        for waiter in late:
            waiter.callback(timed_out())

    def close(self, why: CoordinationError) -> None:
        """End all waiting reads with the reason `why`, because the member stops."""
        waiters = [waiter for group in self._groups() for waiter in group]
        self._arrived, self._rounds, self._confirmed = [], {}, deque()
        for waiter in waiters:
            waiter.callback(why)

    def _groups(self) -> list[list[_Waiter]]:
        groups = [self._arrived, *(waiters for waiters, _ in self._rounds.values())]
        return groups + [waiters for _, waiters in self._confirmed]
