"""Bounds the waiters that one client has in the queue of a name. Further ones wait in the process, in order.

Each waiter in the cluster renews a lease while all before it take their turns, so that work grows with the square of
their number. A waiter in the process costs the cluster nothing.

Invariant: a line has waiting tickets only while WAITERS_MAX are admitted. Holders have no ticket.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager

from balancer.client.background import Background
from balancer.client.calls import Calls
from balancer.client.errors import ClosedError
from balancer.client.kv import RANGE, get
from balancer.client.loop_local import LoopLocal
from balancer.cluster.store.responses import RangeResponse

WAITERS_MAX = 32
"""Enough that a handover finds the next waiter in the queue, and few enough for a slow cluster."""


class _Line:
    """The tickets for one name."""

    def __init__(self) -> None:
        self.admitted: set[asyncio.Event] = set()
        self.waiting: OrderedDict[asyncio.Event, None] = OrderedDict()
        self.probe: asyncio.Task[RangeResponse] | None = None

    def admit_next(self) -> None:
        if self.waiting and len(self.admitted) < WAITERS_MAX:
            ticket, _ = self.waiting.popitem(last=False)
            self.admitted.add(ticket)
            ticket.set()


class Admission:
    """The lines of one client."""

    def __init__(self, calls: Calls, background: Background) -> None:
        self._calls = calls
        self._background = background
        self._lines: LoopLocal[dict[bytes, _Line]] = LoopLocal(dict)

    @contextmanager
    def ticket(self, name: bytes) -> Iterator[asyncio.Event]:
        """Yield an event that is set when the caller may join the queue."""
        lines = self._lines.get()
        line = lines.setdefault(name, _Line())
        ticket = asyncio.Event()
        line.waiting[ticket] = None
        line.admit_next()
        try:
            yield ticket
        finally:
            line.waiting.pop(ticket, None)
            line.admitted.discard(ticket)
            line.admit_next()
            if not line.admitted:
                del lines[name]

    async def probe(self, name: bytes) -> None:
        """Raise the errors of a read unless the cluster answers. Callers have a ticket, and share one request."""
        line = self._lines.get()[name]
        probe = line.probe
        if probe is None or probe.done():
            read = self._calls.read(RANGE, get(name + b"/"), RangeResponse, hedged=True)
            probe = line.probe = self._background.task(read, f"probe {name!r}")
        await asyncio.wait([probe])
        if probe.cancelled():
            raise ClosedError
        probe.result()
