"""The rate limits of one worker: their counts in shared memory, their metrics, and the log of clients over a limit.

`balancer/routing/rate_limits/shared_counts.py` has the rule and the layout of the memory. All counts are in that
memory, so they survive a reload unless the limit itself changes.
"""

import asyncio
from collections.abc import Iterable
from typing import Final
from weakref import WeakValueDictionary

from balancer.clock import monotonic
from balancer.config.model.rate_limits import RateLimit
from balancer.proxy.gates.shared_use import SharedUse
from balancer.routing.rate_limits.client_tags import AddressTags, identity_of, tag_of
from balancer.routing.rate_limits.in_flight import InFlight
from balancer.routing.rate_limits.shared_counts import CELL, SECOND, cells_for, number_of, opened, plan_of, take
from balancer.telemetry import events, metrics
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Registry

log = get_logger()

ALONE: Final = 10_000  # the number of clients that a worker can count without shared memory
LINES_PER_MINUTE: Final = 20  # per worker, which is at most 8 MB a day
WAITING_MAX: Final = 10_000  # at most this many requests per worker wait for a rate limit; each needs about 20 KB
_LONGEST: Final = 2**61  # nanoseconds, which is 73 years: a longer burst has no practical limit


class Meter:
    """A rate limit in this worker.

    `cells` and `plan` are arguments of `take`. `tags` has the tags of clients, by address. The other
    attributes are counters.
    """

    __slots__ = (
        "__weakref__",
        "_identity",
        "cells",
        "delayed",
        "interval",
        "limit",
        "observed",
        "passed",
        "patience",
        "plan",
        "refused",
        "shared_use",
        "tags",
    )

    def __init__(self, limit: RateLimit, cells: memoryview, registry: Registry) -> None:
        self.limit = limit
        self.cells = opened(cells)
        self.patience = round(limit.wait * SECOND)  # nanoseconds
        self.plan = b""
        self.interval = 0  # the part of the limit that a request uses, in nanoseconds
        self.shared_use: SharedUse | None = None  # set if the limit is shared with other balancers
        self.tags = AddressTags(limit)
        self._identity = identity_of(limit)
        self.count_in(registry)

    def count_in(self, registry: Registry) -> None:
        """Use the counters of the registry.

        The registry drops these counters when the limit is removed from the configuration.
        """
        self.passed, self.delayed, self.refused, self.observed = (
            registry.cells(metrics.RATE_LIMITED, self.limit.name, result)
            for result in ("passed", "delayed", "refused", "observed")
        )

    def use_tables(self, tables: tuple[int, int, Iterable[int]]) -> None:
        """Add up the counts in these tables from now on. `tables` is the argument of `plan_of`."""
        limit = self.limit
        interval = self.interval = max(round(limit.period * SECOND / limit.count), 1)
        depth = min((limit.burst - 1) * interval, _LONGEST)
        self.plan = plan_of(tables, interval=interval, depth=depth, patience=self.patience)

    def tag_of_text(self, text: bytes) -> bytes:
        """Return the tag of the requests with this text. Requests with an empty text are not counted."""
        return tag_of(self._identity, text) if text else b""


class PerClient:
    """A limit of new connections for each client of a listener. `meter` is set when the first client comes."""

    __slots__ = ("limit", "meter")

    def __init__(self, limit: RateLimit) -> None:
        self.limit = limit
        self.meter: Meter | None = None

    def begin(self, limits: RateLimits) -> Meter:
        self.meter = limits.meter(self.limit)
        return self.meter


class RateLimits:
    """All rate limits of a worker. Until `share` is called, the worker counts alone."""

    __slots__ = (
        "_cells",
        "_elsewhere",
        "_in_flight",
        "_lines",
        "_meters",
        "_others",
        "_own",
        "_registry",
        "_size",
        "shared_use",
        "waiting",
    )

    def __init__(self, registry: Registry) -> None:
        self.waiting = 0
        self.shared_use = SharedUse()
        self._registry = registry
        self._meters: WeakValueDictionary[RateLimit, Meter] = WeakValueDictionary()
        self._lines = LineLimit(LINES_PER_MINUTE)
        self._cells: memoryview | None = None
        self._in_flight: InFlight | None = None
        self._size = cells_for(ALONE)
        self._own = 0
        self._others: tuple[int, ...] = ()
        self._elsewhere: tuple[int, ...] = ()

    def share(self, cells: memoryview, tables: int, own: int) -> None:
        """Count together with other workers. `cells` has all `tables`, and `own` is this worker's table. The last table
        counts the requests at other balancers.
        """
        self._cells = cells
        self._size = len(cells) // tables
        self._own = own
        self._elsewhere = (tables - 1,)

    def use_tables(self, tables: Iterable[int]) -> None:
        """Add up the counts in these tables from now on. Without shared memory, there is only this worker's table."""
        if self._elsewhere:
            self._others = tuple(table for table in tables if table != self._own)
        for meter in self._meters.values():
            meter.use_tables(self._tables_for(meter.limit))

    def _tables_for(self, limit: RateLimit) -> tuple[int, int, Iterable[int]]:
        return self._size, self._own, (*self._others, *(self._elsewhere if limit.shared else ()))

    def meter(self, limit: RateLimit) -> Meter:
        """Return the meter of a limit. All users of the same limit get the same meter."""
        meter = self._meters.get(limit)
        if meter is None:
            if self._cells is None:
                self._cells = memoryview(bytearray(self._size * CELL)).cast("q")
            meter = self._meters[limit] = Meter(limit, self._cells, self._registry)
            meter.shared_use = self.shared_use if limit.shared else None
            meter.use_tables(self._tables_for(limit))
        else:
            meter.count_in(self._registry)
        return meter

    def try_take_place(self, tag: bytes, most: int) -> bool:
        """Count a request as in flight, unless its client already has `most`. `tag` comes from a meter."""
        if self._in_flight is None:
            assert self._cells is not None
            self._in_flight = InFlight(self._cells, self._size, self._own)
        client = number_of(tag)
        if self._in_flight.total(client, self._others) >= most:
            return False
        self._in_flight.add(client, 1, monotonic())
        return True

    def free_places(self, tags: Iterable[bytes]) -> None:
        assert self._in_flight is not None
        for tag in tags:
            self._in_flight.add(number_of(tag), -1, monotonic())

    def exceeded(self, meter: Meter, listener: str, client: str, proxied: bool = False) -> bool:
        """Count and log that a client is over a limit. Return True if the client must be refused."""
        observe = meter.limit.observe
        (meter.observed if observe else meter.refused)[0] += 1
        unlogged = self._lines.admit((meter.limit.name, client), monotonic())
        if unlogged is not None:
            log.info(
                events.RATE_LIMIT_EXCEEDED,
                listener=listener,
                client=client or "unix",
                rate_limit=meter.limit.name,
                result="observed" if observe else "refused",
                unlogged=unlogged,
                proxied=proxied,
            )
        return not observe

    async def wait(self, seconds: float) -> None:
        """Let a request wait. The request counts towards the limit, even if it is cancelled during the wait."""
        self.waiting += 1
        try:
            await asyncio.sleep(seconds)
        finally:
            self.waiting -= 1

    def admits(self, limits: Iterable[PerClient], listener: str, client: str, now: float) -> bool:
        """Count a new connection of `client` for these limits. Return False if the connection must be refused."""
        for each in limits:
            meter = each.meter or each.begin(self)
            tag = meter.tags.of(client)
            if not tag or not take(meter.cells, meter.plan, tag, now):
                meter.passed[0] += 1
                if tag and meter.shared_use is not None:
                    meter.shared_use.add(tag, meter.interval)
            elif self.exceeded(meter, listener, client):
                return False
        return True
