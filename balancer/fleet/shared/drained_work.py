"""The requests, tunnels and sticky sessions that each balancer of a cluster still has at drained backends.

`drain --cluster --wait` waits until this work has ended. Each balancer writes how much work it has at backends that are
drained in the whole cluster.

Invariant: once a balancer has written the entry for a drain, it sends no new requests to that backend. Until a balancer
has written the entry, its work counts as unknown.

During an upgrade, a balancer is missing among the nodes for a moment, but its workers still have requests. So
the old supervisor writes a value without entries, which marks its work as unknown. This value stays until the new
supervisor replaces it.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection, Mapping
from typing import Final

from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import KeyValue
from balancer.config.renames import Place
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import DRAINED
from balancer.fleet.link import CLOSE_WITHIN
from balancer.fleet.shared.cluster_decisions import ClusterDecisions
from balancer.fleet.values import Drained, Work
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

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


class DrainedWork:
    """`work_at(pool, name)` counts the requests, tunnels and kept sessions at a backend of this balancer."""

    def __init__(self, keys: KeySpace, changes: ClusterDecisions, work_at: Callable[[str, str], int]) -> None:
        self._keys = keys
        self._changes = changes
        self._work_at = work_at
        self._since: dict[tuple[Place, str], float] = {}  # when this balancer first noticed each drain
        self._reports = keys.mirror(DRAINED, "drained backends of others", _work_in)

    def elsewhere(self, pool: str, name: str) -> dict[str, int | None]:
        """Return the work that each other running balancer has at the backend. The value is None if its work is
        unknown.

        Returns {} if the backend is not drained in the whole cluster.
        """
        drain = self._changes.drain_of(pool, name)
        if drain is None:
            return {}
        others = sorted({*self._keys.nodes.live, *self._reports.values} - {self._keys.name})
        return {each: self._reports.values.get(each, {}).get((pool, name, drain)) for each in others}

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keys.keep_publishing("drained backends", DRAINED, self._changed_work))
            tasks.create_task(self._reports.run())

    async def announce_successor(self) -> None:
        """Notify the other balancers that our work is unknown until the next supervisor reports.

        Call this before `run` ends.
        """
        self._keys.nodes.expect_successor()
        try:
            async with asyncio.timeout(CLOSE_WITHIN):
                await self._keys.hand_over(DRAINED, Drained(()), SUCCESSOR_WITHIN)
        except (CoordinationError, TimeoutError) as error:
            log.warning(events.SUCCESSOR_NOT_ANNOUNCED, error=str(error) or "the cluster did not answer in time")

    async def _changed_work(self) -> AsyncGenerator[Drained]:
        while True:
            if (value := Drained(tuple(self._own()))) != self._keys.published(DRAINED):
                yield value
            await sleep_about(LOOK_EVERY)

    def _own(self) -> Collection[Work]:
        now = asyncio.get_running_loop().time()
        drains = self._changes.drains
        self._since = {each: self._since.get(each, now) for each in drains.items()}
        settled = [each for each, since in self._since.items() if now - since >= SETTLED]
        newest = sorted(settled, key=lambda each: self._since[each], reverse=True)[:ENTRIES_MAX]
        return [Work(pool, name, drain, self._work_at(pool, name)) for (pool, name), drain in sorted(newest)]


def _work_in(stored: KeyValue) -> Mapping[tuple[str, str, str], int]:
    return {(each.pool, each.name, each.drain): each.work for each in DRAINED.decode(stored).backends}
