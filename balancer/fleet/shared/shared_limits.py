"""Rate limits that all balancers of a cluster count together (`share: cluster`).

Each balancer writes a report to the cluster, at most once in PUBLISH_EVERY seconds. The report says how much of each
limit the clients have used since the previous report.

`used` maps the tag of each client to its use of the limit. The use is measured in nanoseconds, as in
`balancer/routing/rate_limits/shared_counts.py`. Every balancer adds these numbers to a table in its shared memory. Its
workers read this table like the tables of other workers. So the workers decide about a request without waiting for the
cluster.

The reports of other balancers arrive with a delay. During this delay, each balancer may admit as many requests as the
limit allows. But all these requests are counted afterwards, and the clients then have to wait longer. So a client
cannot exceed the limit for long.

While the cluster does not answer, each balancer counts alone.
"""

import asyncio
from collections.abc import AsyncGenerator, Mapping
from typing import Final

from balancer.clock import monotonic
from balancer.cluster.store.responses import Event
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import LIMITS
from balancer.fleet.values import Use
from balancer.proxy.gates.shared_use import largest
from balancer.routing.rate_limits.shared_counts import opened, plan_of, tag_with, take

PUBLISH_EVERY: Final = 0.25  # seconds between two writes; four per second are a small load for a cluster
ENTRIES_MAX: Final = 500  # the maximum number of clients in a value, which then has at most 20 KB
PENDING_MAX: Final = 10_000  # the maximum number of clients whose usage still waits to be written to the cluster
USED_MAX: Final = 24 * 3600 * 10**9
"""One report adds at most this many nanoseconds to the usage of a client.

This is the longest period of a limit. A wrong report cannot block a client for longer.
"""
# As the argument `patience`, this value turns the limit off. The usage at other balancers must always be counted.
_ANY: Final = 2**62


class SharedLimits:
    """`cells` is the memory of all `tables`. The last table gets the use at other balancers."""

    def __init__(self, keys: KeySpace, cells: memoryview, tables: int) -> None:
        self._keys = keys
        self._cells = cells
        self._tables = tables
        self._pending: dict[int, int] = {}
        self._wake = asyncio.Event()
        self._number = 0
        self._uses = keys.mirror(LIMITS, "rate limits", LIMITS.decode)  # the last value of each balancer

    def used(self, use: Mapping[int, int]) -> None:
        """Add the report of a worker. `use` maps the tag of each client to its usage of the limit, in nanoseconds."""
        for tag, nanoseconds in use.items():
            self._pending[tag] = self._pending.get(tag, 0) + nanoseconds
        if len(self._pending) > PENDING_MAX:
            self._pending = largest(self._pending, PENDING_MAX // 2)
        self._wake.set()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keys.keep_publishing("rate limits", LIMITS, self._reports))
            # Reports that are already in the cluster are too old to count. So `_apply` gets only those that come later.
            part = "rate limits of others"
            await self._keys.link.keep_following(part, LIMITS.prefix, read=self._uses.read, apply=self._apply)

    async def _reports(self) -> AsyncGenerator[Use]:
        # Drop the usage that was collected while the cluster did not answer. It is too old for the other balancers.
        self._pending.clear()
        while True:
            await self._wake.wait()
            if use := largest(self._pending, ENTRIES_MAX):
                self._number += 1
                yield Use(self._number, {str(tag): self._pending.pop(tag) for tag in [*use]})
            if not self._pending:
                self._wake.clear()
            await asyncio.sleep(PUBLISH_EVERY)

    def _apply(self, event: Event) -> None:
        name = LIMITS.name_of(event.kv)
        before = self._uses.values.get(name)
        self._uses.apply(event)
        use = self._uses.values.get(name)
        if use is None or name == self._keys.name or (before is not None and before.number == use.number):
            return
        now = monotonic()
        for text, nanoseconds in list(use.used.items())[:ENTRIES_MAX]:
            if text.isdecimal() and 0 < int(text) < 2**63:
                self._add(int(text), min(max(nanoseconds, 0), USED_MAX), now)

    def _add(self, number: int, nanoseconds: int, now: float) -> None:
        if not nanoseconds:
            return
        own = self._tables - 1
        plan = plan_of((len(self._cells) // self._tables, own, range(own)), interval=nanoseconds, patience=_ANY)
        take(opened(self._cells), plan, tag_with(number), now)
