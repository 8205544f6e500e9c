"""Rate limits that all balancers of a cluster count together (`share: cluster`).

Each balancer writes a report to the cluster, at most once in PUBLISH_EVERY seconds. The report says how much of each
limit the clients have used since the previous report:

    /balancer/limits/NAME  {"version": 1, "number": 17, "used": {"5577006791947779410": 100000000}}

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
from collections.abc import Mapping
from typing import Final

import msgspec

from balancer.clock import monotonic
from balancer.cluster.store.responses import Event
from balancer.daemon.workers import limit_memory
from balancer.daemon.workers.shared_memory import SharedMemory
from balancer.daemon.workers.worker_slots import Workers
from balancer.disk.saved_json import decode
from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.presence.nodes import NODES_MAX, Nodes
from balancer.proxy.gates.shared_use import largest
from balancer.routing.rate_limits.shared_counts import opened, plan_of, tag_with, take

PREFIX: Final = "/balancer/limits/"
VERSION: Final = 1
PUBLISH_EVERY: Final = 0.25  # seconds between two writes; four per second are a small load for a cluster
ENTRIES_MAX: Final = 500  # the maximum number of clients in a value, which then has at most 20 KB
PENDING_MAX: Final = 10_000  # the maximum number of clients whose usage still waits to be written to the cluster
USED_MAX: Final = 24 * 3600 * 10**9
"""One report adds at most this many nanoseconds to the usage of a client.

This is the longest period of a limit. A wrong report cannot block a client for longer.
"""
# As the argument `patience`, this value turns the limit off. The usage at other balancers must always be counted.
_ANY: Final = 2**62


class Use(msgspec.Struct, frozen=True):
    """The value of a balancer's key. `number` is different in each value that the balancer writes."""

    number: int
    used: dict[str, int]
    version: int = VERSION


class SharedLimits:
    """Reports how much of the rate limits our clients use, and reads the reports of other balancers.

    Call `connect` before `run`.
    """

    def __init__(self, link: ClusterLink, nodes: Nodes) -> None:
        self._link = link
        self._nodes = nodes
        self._cells: memoryview | None = None
        self._tables = 0
        self._pending: dict[int, int] = {}
        self._wake = asyncio.Event()
        self._number = 0
        self._uses = KeyMirror(PREFIX, "rate limits", str, _use_of, most=NODES_MAX)  # the last value of each balancer

    def connect(self, memory: SharedMemory, workers: Workers) -> None:
        """Connect the shared memory and the workers. The usage at other balancers is stored in the last rate limit
        table of `memory`. `workers` report the usage at this balancer.
        """
        self._cells, self._tables = limit_memory.attach(memory.limits, memory.rows)
        workers.limit_use = self.used

    def used(self, use: Mapping[int, int]) -> None:
        """Add the report of a worker. `use` maps the tag of each client to its usage of the limit, in nanoseconds."""
        for tag, nanoseconds in use.items():
            self._pending[tag] = self._pending.get(tag, 0) + nanoseconds
        if len(self._pending) > PENDING_MAX:
            self._pending = largest(self._pending, PENDING_MAX // 2)
        self._wake.set()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep("rate limits", self._publish))
            # Reports that are already in the cluster are too old to count. So `_apply` gets only reports that come
            # later.
            part = "rate limits of others"
            tasks.create_task(self._link.keep_following(part, PREFIX, read=self._uses.read, apply=self._apply))

    # ---- our own key

    async def _publish(self, reached: Reached) -> None:
        # Drop the usage that was collected while the cluster did not answer. It is too old for the other balancers.
        self._pending.clear()
        await self._link.client.get(self._key)
        reached()
        while True:
            await self._wake.wait()
            use = largest(self._pending, ENTRIES_MAX)
            for tag in use:
                del self._pending[tag]
            lease = self._nodes.lease
            if lease is not None and use:
                self._number += 1
                value = Use(self._number, {str(tag): nanoseconds for tag, nanoseconds in use.items()})
                await self._link.client.put(self._key, msgspec.json.encode(value), lease=lease)
            if not self._pending:
                self._wake.clear()
            await asyncio.sleep(PUBLISH_EVERY)

    @property
    def _key(self) -> str:
        return f"{PREFIX}{self._link.name}"

    # ---- the keys of the others

    def _apply(self, event: Event) -> None:
        name = event.kv.key.decode("utf-8", "replace").removeprefix(PREFIX)
        before = self._uses.values.get(name)
        self._uses.apply(event)
        use = self._uses.values.get(name)
        if use is None or name == self._link.name or (before is not None and before.number == use.number):
            return
        now = monotonic()
        for text, nanoseconds in list(use.used.items())[:ENTRIES_MAX]:
            if text.isdecimal() and 0 < int(text) < 2**63:
                self._add(int(text), min(max(nanoseconds, 0), USED_MAX), now)

    def _add(self, number: int, nanoseconds: int, now: float) -> None:
        if self._cells is None or not nanoseconds:
            return
        own = self._tables - 1
        plan = plan_of((len(self._cells) // self._tables, own, range(own)), interval=nanoseconds, patience=_ANY)
        take(opened(self._cells), plan, tag_with(number), now)


def _use_of(_name: str, value: bytes) -> Use:
    return decode(value, Use, VERSION)
