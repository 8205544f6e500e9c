"""The requests, tunnels and sticky sessions that each balancer of a cluster still has at drained backends.

`drain --cluster --wait` waits until this work has ended. Each balancer writes how much work it has at backends that are
drained in the whole cluster:

    /balancer/drained/NAME  {"version": 1, "backends": [{"pool": "web", "name": "a", "drain": "...", "work": 3}]}

Invariant: once a balancer has written the entry for a drain, it sends no new requests to that backend. Until a balancer
has written the entry, its work counts as unknown.

During an upgrade, a balancer has no key below /balancer/nodes/ for a moment, but its workers still have requests. So
the old supervisor writes a value without entries, which marks its work as unknown. This value stays until the new
supervisor replaces it.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from typing import Final

import msgspec

from balancer.cluster.store.errors import CoordinationError
from balancer.config.renames import Place
from balancer.disk.saved_json import decode
from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.link import CLOSE_WITHIN, ClusterLink, Reached
from balancer.fleet.presence.nodes import NODES_MAX, Nodes
from balancer.fleet.shared.cluster_decisions import ClusterDecisions
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

PREFIX: Final = "/balancer/drained/"
VERSION: Final = 1
# Seconds between two counts of this balancer's work. Changes are written to the cluster.
LOOK_EVERY: Final = 0.5
SETTLED: Final = 1.0
"""After a drain, a balancer waits this many seconds before it reports its work at the backend.

By then, its workers have stopped sending new requests to the backend: they notice a drain after about 0.1 s.
"""
ENTRIES_MAX: Final = 1000
"""The maximum number of entries in a report, which then has about 100 KB. Only the newest drains are reported."""
SUCCESSOR_WITHIN: Final = 60.0
"""After an upgrade, other balancers wait at most this many seconds for our first report. It usually comes in 2 s."""


class _Work(msgspec.Struct, frozen=True):
    pool: str
    name: str
    drain: str
    work: int


class _Value(msgspec.Struct, frozen=True):
    backends: tuple[_Work, ...]
    version: int = VERSION


class DrainedWork:
    """Reports our work at drained backends, and reads the reports of other balancers. Call `connect` before `run`."""

    def __init__(self, link: ClusterLink, nodes: Nodes, changes: ClusterDecisions) -> None:
        self._link = link
        self._nodes = nodes
        self._changes = changes
        self._work_at: Callable[[str, str], int] = lambda pool, name: 0
        self._since: dict[tuple[Place, str], float] = {}  # when this balancer first noticed each drain
        self._reports = KeyMirror(PREFIX, "drained backends", str, _report_of, most=NODES_MAX)
        self._writing = asyncio.Lock()
        self._replaced = False

    def connect(self, work_at: Callable[[str, str], int]) -> None:
        """Set the function that counts the requests, tunnels and kept sessions at the backend (pool, name)."""
        self._work_at = work_at

    def elsewhere(self, pool: str, name: str) -> dict[str, int | None]:
        """Return the work that each other running balancer has at the backend. The value is None if its work is
        unknown.

        Returns {} if the backend is not drained in the whole cluster.
        """
        drain = self._changes.drain_of(pool, name)
        if drain is None:
            return {}
        others = sorted({*self._nodes.live, *self._reports.values} - {self._link.name})
        return {each: self._reports.values.get(each, {}).get((pool, name, drain)) for each in others}

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep("drained backends", self._publish))
            others = self._reports
            part = "drained backends of others"
            tasks.create_task(self._link.keep_following(part, PREFIX, read=others.read, apply=others.apply))

    async def announce_successor(self) -> None:
        """Notify the other balancers that our work is unknown until the next supervisor reports.

        Call this before `run` ends.
        """
        self._replaced = True
        self._nodes.expect_successor()
        try:
            async with asyncio.timeout(CLOSE_WITHIN), self._writing:
                lease = await self._link.client.lease(SUCCESSOR_WITHIN).start()
                lease.retire()  # the lease is neither renewed nor revoked, so it ends after its TTL
                await self._link.client.put(self._key, msgspec.json.encode(_Value(())), lease=lease.id)
        except (CoordinationError, TimeoutError) as error:
            log.warning(events.SUCCESSOR_NOT_ANNOUNCED, error=str(error) or "the cluster did not answer in time")

    async def _publish(self, reached: Reached) -> None:
        await self._link.client.get(self._key)
        reached()
        written: object = None
        while True:
            lease = self._nodes.lease
            value = _Value(tuple(self._own()))
            async with self._writing:
                if lease is not None and written != (lease.id, value) and not self._replaced:
                    await self._link.client.put(self._key, msgspec.json.encode(value), lease=lease)
                    written = lease.id, value
            await sleep_about(LOOK_EVERY)

    def _own(self) -> Collection[_Work]:
        now = asyncio.get_running_loop().time()
        drains = self._changes.drains
        self._since = {each: self._since.get(each, now) for each in drains.items()}
        settled = [each for each, since in self._since.items() if now - since >= SETTLED]
        newest = sorted(settled, key=lambda each: self._since[each], reverse=True)[:ENTRIES_MAX]
        return [_Work(pool, name, drain, self._work_at(pool, name)) for (pool, name), drain in sorted(newest)]

    @property
    def _key(self) -> str:
        return f"{PREFIX}{self._link.name}"


def _report_of(_name: str, value: bytes) -> Mapping[tuple[str, str, str], int]:
    """Parse the report of a balancer, and return its counts of work by pool, backend and drain."""
    return {(each.pool, each.name, each.drain): each.work for each in decode(value, _Value, VERSION).backends}
