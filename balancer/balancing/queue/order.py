"""The order of the requests that wait for one pool in one worker. Decisions only, no I/O.

Requests with the same priority form a group, and the requests of one client in a group form a line. The request with
the lowest rank is the first of its group. The rank of a request is the time of its arrival. But if a client was just
served, its requests rank as if they had arrived later. So clients with many requests alternate, and clients with few
requests overtake them.

`board` compares the first requests of all groups and workers.

Invariant: each ticket is in exactly one line, each line is in the order of arrival, and no line or group is empty.
"""

import heapq
import math
from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Hashable
from itertools import islice
from operator import attrgetter
from typing import Final

from balancer.config.model.routes import PRIORITY_MAX

LATE: Final = -PRIORITY_MAX - 1  # the level of requests whose clients will probably give up before the response
ANY_CLIENT: Final = 0  # the client of all requests in a pool without `fair_by`
# In a full queue, 1/20 of the capacity is protected for each priority level. There are only 20 levels, so when one more
# request arrives, some level always exceeds its share.
KEPT_PART: Final = 20
# The search for the longest line reads only this many lines. It reads the oldest lines first, because long lines are
# usually old.
LINES_READ: Final = 256

_number: Final = attrgetter("number")
_since: Final = attrgetter("since")


class Ticket[T: Hashable]:
    """A waiting request.

    - `lane` separates requests that wait for different backends, so that they do not block each other.
    - `level` is the `priority`, or LATE.
    - `held_for` is a time that it may wait even if the timeout of the queue is shorter.
    - `rank` is up to date only in the tickets that `QueueOrder.firsts` has just returned.
    """

    __slots__ = ("client", "held_for", "lane", "level", "number", "priority", "rank", "request", "since")

    def __init__(
        self,
        request: T,
        since: float,
        *,
        priority: int = 0,
        client: int = ANY_CLIENT,
        lane: Hashable = None,
        held_for: float = 0.0,
    ) -> None:
        self.request = request
        self.since = self.rank = since
        self.priority = self.level = priority
        self.client = client
        self.lane = lane
        self.held_for = held_for
        self.number = 0

    def expires_at(self, timeout: float) -> float:
        return self.since + max(timeout, self.held_for)

    @property
    def group(self) -> tuple[Hashable, int]:
        return self.lane, self.level


class _Group[T: Hashable]:
    """The lines of one lane and level, by client.

    The heap has an entry for each line. The rank in an entry can be too low, because the client was served in the
    meantime, perhaps in another worker. `first` corrects such entries when they reach the top.
    """

    __slots__ = ("_heap", "count", "lines")

    def __init__(self) -> None:
        self.lines: dict[int, list[Ticket[T]]] = {}
        self.count = 0
        self._heap: list[tuple[float, int, int]] = []  # the rank and number of a first ticket, and its client

    def add(self, ticket: Ticket[T]) -> None:
        line = self.lines.setdefault(ticket.client, [])
        insort(line, ticket, key=_number)
        self.count += 1
        if line[0] is ticket:
            heapq.heappush(self._heap, (ticket.since, ticket.number, ticket.client))
        if len(self._heap) > 2 * len(self.lines):  # most entries belong to requests that have left
            self._heap = sorted((each[0].since, each[0].number, client) for client, each in self.lines.items())

    def remove(self, ticket: Ticket[T]) -> None:
        line = self.lines[ticket.client]
        del line[bisect_left(line, ticket.number, key=_number)]
        self.count -= 1
        if not line:
            del self.lines[ticket.client]

    def first(self, due: Callable[[int], float]) -> Ticket[T]:
        heap = self._heap
        while True:
            client = heap[0][2]
            line = self.lines.get(client)
            if line is None:
                heapq.heappop(heap)
                continue
            ticket = line[0]
            ticket.rank = ticket.since if client == ANY_CLIENT else max(ticket.since, due(client))
            entry = ticket.rank, ticket.number, client
            if entry <= heap[0]:
                return ticket
            heapq.heapreplace(heap, entry)


class QueueOrder[T: Hashable]:
    """`tickets` has all waiting requests in the order of their arrival. `due(client)` returns the lowest rank that the
    requests of a client can have now. Adding and removing a request costs O(log n).
    """

    __slots__ = ("_added", "_by_time_held", "_groups", "_late", "due", "tickets")

    def __init__(self, due: Callable[[int], float]) -> None:
        self.tickets: dict[T, Ticket[T]] = {}
        self.due = due
        self._groups: dict[tuple[Hashable, int], _Group[T]] = {}
        self._late: dict[Ticket[T], None] = {}  # in the order in which they became late
        self._by_time_held: dict[float, dict[Ticket[T], None]] = {}  # each in the order of arrival
        self._added = 0

    def rank_by(self, due: Callable[[int], float]) -> None:
        self.due = due

    def add(self, ticket: Ticket[T]) -> None:
        self._added += 1
        ticket.number = self._added
        self.tickets[ticket.request] = ticket
        self._by_time_held.setdefault(ticket.held_for, {})[ticket] = None
        self._file(ticket)

    def remove(self, request: T) -> Ticket[T] | None:
        """Remove a request. Return its ticket, or None if the request does not wait."""
        ticket = self.tickets.pop(request, None)
        if ticket is not None:
            self._unfile(ticket)
            alike = self._by_time_held[ticket.held_for]
            del alike[ticket]
            if not alike:
                del self._by_time_held[ticket.held_for]
        return ticket

    def next_to_expire(self, timeout: float) -> Ticket[T]:
        """The queue must not be empty. O(different values of `held_for`)."""
        earliest = next(iter(self.tickets.values()))
        for alike in self._by_time_held.values():
            oldest = next(iter(alike))
            if oldest.expires_at(timeout) < earliest.expires_at(timeout):
                earliest = oldest
        return earliest

    def longest_wait(self, now: float) -> float:
        return now - next(iter(self.tickets.values())).since if self.tickets else 0.0

    def has_lane(self, lane: Hashable) -> bool:
        """Whether a request waits in `lane`. O(groups)."""
        return any(each is lane for each, _ in self._groups)

    def line_length(self, ticket: Ticket[T]) -> int:
        """Return the number of requests in the line to which `ticket` belongs."""
        group = self._groups.get(ticket.group)
        return 0 if group is None else len(group.lines.get(ticket.client, ()))

    def firsts(self, late: tuple[float, float], stale_before: float = -math.inf) -> list[Ticket[T]]:
        """Return the first ticket of each group. O(groups).

        Requests that arrived between the two times in `late` have the level LATE. The interval moves with time, and a
        request gets its priority back when it falls out of the interval. Late requests that arrived before
        `stale_before` go last, newest first, because the oldest ones are the least likely to be answered in time.
        """
        earliest, latest = late
        while self._late and not earliest < (ticket := next(iter(self._late))).since < latest:
            self._move(ticket, ticket.priority)
        if earliest < latest:
            for group in [group for (_, level), group in self._groups.items() if level != LATE]:
                while group.count and earliest < (ticket := group.first(self.due)).since < latest:
                    self._move(ticket, LATE)
        return [self._first_of(group, stale_before) for group in self._groups.values()]

    def _first_of(self, group: _Group[T], stale_before: float) -> Ticket[T]:
        oldest = group.first(self.due)
        if oldest.level != LATE or oldest.since >= stale_before:
            return oldest
        line = group.lines[oldest.client]
        stale = bisect_left(line, stale_before, key=_since)
        ticket = line[min(stale, len(line) - 1)]
        ticket.rank = max(ticket.since, oldest.rank)
        return ticket

    def displaced_by(self, new: Ticket[T]) -> Ticket[T] | None:
        """Return the ticket that must leave a full queue to make room for `new`, or None if `new` must be refused.

        The ticket comes from the lowest level that exceeds its part of the queue (KEPT_PART). It is the newest ticket
        in the longest line of that level.
        """
        counts = Counter({new.level: 1})
        for (_, level), group in self._groups.items():
            counts[level] += group.count
        kept = max(len(self.tickets) // KEPT_PART, 1)
        losing = min((level for level, count in counts.items() if count > kept), default=None)
        groups = [group for (_, level), group in self._groups.items() if level == losing]
        if not groups:
            return None
        longest = max((max(islice(group.lines.values(), LINES_READ), key=len) for group in groups), key=len)
        if losing == new.level and (longest[0].client == new.client or len(longest) <= self.line_length(new) + 1):
            return None
        return longest[-1]

    def _move(self, ticket: Ticket[T], level: int) -> None:
        self._unfile(ticket)
        ticket.level = level
        self._file(ticket)

    def _file(self, ticket: Ticket[T]) -> None:
        group = self._groups.get(ticket.group)
        if group is None:
            group = self._groups[ticket.group] = _Group()
        group.add(ticket)
        if ticket.level == LATE:
            self._late[ticket] = None

    def _unfile(self, ticket: Ticket[T]) -> None:
        group = self._groups[ticket.group]
        group.remove(ticket)
        if not group.count:
            del self._groups[ticket.group]
        self._late.pop(ticket, None)
