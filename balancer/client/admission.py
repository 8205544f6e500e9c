"""Bounds the waiters that one client has in the queue of a name. Further ones wait in the process, in order.

Each waiter in the cluster renews a lease while all before it take their turns, so that work grows with the square of
their number. A waiter in the process costs the cluster nothing. Writers, readers and each limit of a semaphore have a
line of their own, so a crowd of readers does not hold up a writer.

Invariant: a line has waiting tickets only while at least WAITERS_MAX are admitted. Holders have no ticket.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from balancer.client.background import Background
from balancer.client.calls import Calls
from balancer.client.errors import ClosedError, CoordinationError
from balancer.client.kv import RANGE
from balancer.client.loop_local import LoopLocal
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import KeyValue, RangeResponse

WAITERS_MAX = 8
"""Enough that a handover finds the next waiter in the queue, and few enough for a slow cluster."""

_JOINING_MAX = 32  # while the lock has room, as for readers, a line widens to this many requests at a time
_ORDER_WAIT = 0.5  # seconds; without a bound, the timeouts of all admitted waiters would add up in an outage
_ASK_EVERY = 0.01  # seconds; a few commits

type ReadKey = Callable[[], Awaitable[RangeResponse]]


class _Join:
    """The step in which an admitted waiter creates its key."""

    def __init__(self) -> None:
        self.ended = asyncio.Event()
        self._read_key: ReadKey | None = None
        self._ask_at = 0.0

    def expect_late_answer(self, read_key: ReadKey) -> None:
        """A member may keep the answer until the waiter's turn. Later waiters then look for the key themselves."""
        self._read_key = read_key
        self._ask_at = asyncio.get_running_loop().time() + _ASK_EVERY

    async def wait(self) -> None:
        while self._read_key is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(self._ask_at):
                    await self.ended.wait()
                return
            with suppress(CoordinationError):  # the join reports it, too
                if (await self._read_key()).kvs:
                    self.ended.set()
            self._ask_at = asyncio.get_running_loop().time() + _ASK_EVERY
        await self.ended.wait()


class _Position(NamedTuple):
    token: int
    ahead: KeyValue


class Line:
    """The waiters of one kind for one name. A ticket is an event that is set when its waiter may join the queue."""

    def __init__(self, limit: float) -> None:
        self._limit = limit
        self._width = WAITERS_MAX
        self._joining: dict[asyncio.Event, _Join] = {}  # by admitted ticket
        self._admitted: set[asyncio.Event] = set()
        self._waiting: OrderedDict[asyncio.Event, None] = OrderedDict()
        self._blocked: dict[asyncio.Event, _Position] = {}  # the admitted ones that wait for a holder
        self._on_blocked: dict[asyncio.Event, Callable[[KeyValue], None]] = {}

    @property
    def is_empty(self) -> bool:
        return not self._admitted

    @property
    def is_single(self) -> bool:
        """Whether the line has only one waiter. Several share a watch, which wakes their process only once."""
        return len(self._admitted) == 1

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
                for join in earlier_joins:
                    await join.wait()

    def expect_late_answer(self, ticket: asyncio.Event, read_key: ReadKey) -> None:
        if join := self._joining.get(ticket):
            join.expect_late_answer(read_key)

    def end_join(self, ticket: asyncio.Event) -> None:
        if join := self._joining.pop(ticket, None):
            join.ended.set()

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
            self._joining[ticket] = _Join()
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
