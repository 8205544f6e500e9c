"""Bounds the waiters that one client has in the queue of a name. Further ones wait in the process, in order.

Each waiter in the cluster renews a lease while all before it take their turns, so that work grows with the square of
their number. A waiter in the process costs the cluster nothing. Writers, readers and each limit of a semaphore have a
line of their own, so a crowd of readers does not hold up a writer.

Invariant: a line has waiting tickets only while at least WAITERS_MAX are admitted. Holders have no ticket.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from balancer.client.background import Background
from balancer.client.calls import Calls
from balancer.client.errors import ClosedError
from balancer.client.kv import RANGE
from balancer.client.loop_local import LoopLocal
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import KeyValue, RangeResponse

WAITERS_MAX = 8
"""Enough that a handover finds the next waiter in the queue, and few enough for a slow cluster."""

_JOINING_MAX = 32  # while the lock has room, as for readers, a line widens to this many requests at a time
_ORDER_WAIT = 0.5  # seconds; without a bound, the timeouts of all admitted waiters would add up in an outage


class _Position(NamedTuple):
    token: int
    ahead: KeyValue


class Line:
    """The waiters of one kind for one name. A ticket is an event that is set when its waiter may join the queue."""

    def __init__(self, limit: float) -> None:
        self._limit = limit
        self._width = WAITERS_MAX
        self._joining: dict[asyncio.Event, asyncio.Event] = {}  # admitted tickets, with an event for their join's end
        self._admitted: set[asyncio.Event] = set()
        self._waiting: OrderedDict[asyncio.Event, None] = OrderedDict()
        self._blocked: dict[asyncio.Event, _Position] = {}  # the admitted ones that wait for a holder
        self._on_blocked: dict[asyncio.Event, Callable[[KeyValue], None]] = {}

    @property
    def is_empty(self) -> bool:
        return not self._admitted

    def add(self, ticket: asyncio.Event) -> None:
        self._waiting[ticket] = None
        self._admit()

    def remove(self, ticket: asyncio.Event) -> None:
        self._waiting.pop(ticket, None)
        self._admitted.discard(ticket)
        self.end_join(ticket)
        self.unblock(ticket)
        self._admit()

    async def wait(self, ticket: asyncio.Event, on_blocked: Callable[[KeyValue], None]) -> None:
        """Wait for admission. `on_blocked` gets a key of the queue once the lock is known to have no room."""
        self._on_blocked[ticket] = on_blocked
        try:
            self._report_blocked()
            await ticket.wait()
        finally:
            self._on_blocked.pop(ticket, None)

    async def begin_join(self, ticket: asyncio.Event) -> None:
        """Let earlier tickets join first, because concurrent requests arrive in any order."""
        may_have_room = self._limit > 1 and not self._blocked  # then the order does not matter
        if may_have_room or ticket not in self._joining:
            return
        position = list(self._joining).index(ticket)
        earlier_joins = list(self._joining.values())[:position]
        if not earlier_joins:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_ORDER_WAIT):
                for ended in earlier_joins:
                    await ended.wait()

    def end_join(self, ticket: asyncio.Event) -> None:
        if ended := self._joining.pop(ticket, None):
            ended.set()

    def block(self, ticket: asyncio.Event, token: int, ahead: KeyValue) -> None:
        self._width = WAITERS_MAX
        self._blocked[ticket] = _Position(token, ahead)
        self._report_blocked()

    def unblock(self, ticket: asyncio.Event) -> None:
        self._blocked.pop(ticket, None)

    def widen(self) -> None:
        """Call this after each acquisition. It has an effect only while nobody waits for a holder."""
        if self._limit > 1 and not self._blocked:
            self._width = min(self._width + 1, _JOINING_MAX)

    def is_first(self, token: int) -> bool:
        return all(token <= position.token for position in self._blocked.values())

    def _admit(self) -> None:
        while self._waiting and len(self._admitted) < self._width:
            ticket, _ = self._waiting.popitem(last=False)
            self._admitted.add(ticket)
            self._joining[ticket] = asyncio.Event()
            ticket.set()

    def _report_blocked(self) -> None:
        while self._blocked and self._on_blocked:
            _, on_blocked = self._on_blocked.popitem()
            last = next(reversed(self._blocked.values()))
            on_blocked(last.ahead)


class Admission:
    """The lines of one client."""

    def __init__(self, calls: Calls, background: Background) -> None:
        self._calls = calls
        self._background = background
        self._lines: LoopLocal[dict[tuple[bytes, float], Line]] = LoopLocal(dict)
        self._probes: LoopLocal[dict[tuple[RangeRequest, float | None], asyncio.Task[RangeResponse]]] = LoopLocal(dict)

    @contextmanager
    def line_up(self, name: bytes, limit: float, ticket: asyncio.Event) -> Iterator[Line]:
        lines = self._lines.get()
        line = lines.setdefault((name, limit), Line(limit))
        line.add(ticket)
        try:
            yield line
        finally:
            line.remove(ticket)
            if line.is_empty:
                del lines[name, limit]

    async def probe(self, request: RangeRequest, timeout: float | None = None) -> RangeResponse:
        """Make a read that concurrent callers share. So its answer can be slightly older than the call."""
        probes = self._probes.get()
        key = (request, timeout)
        probe = probes.get(key)
        if probe is None:
            read = self._calls.read(RANGE, request, RangeResponse, timeout=timeout, hedged=True)
            probe = probes[key] = self._background.task(read, f"probe {request.key!r}")
            probe.add_done_callback(lambda _: probes.pop(key))
        await asyncio.wait([probe])
        if probe.cancelled():
            raise ClosedError
        return probe.result()
