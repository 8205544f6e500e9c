"""Rate limits of a whole cluster: each balancer also counts the use at the others, and works without the cluster."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import msgspec
from structlog.testing import capture_logs

from balancer.clock import monotonic
from balancer.daemon.workers import limit_memory
from balancer.daemon.workers.shared_memory import SharedMemory
from balancer.fleet.keys import LIMITS
from balancer.fleet.shared.shared_limits import ENTRIES_MAX, PENDING_MAX, USED_MAX, SharedLimits, Use
from balancer.routing.rate_limits.shared_counts import SECOND, opened, plan_of, tag_with, take
from balancer.telemetry import events
from tests.unit.fleet.virtual_store import Store, run, until

HOUR = 3600 * SECOND
SOON = 1.0  # seconds


class Balancer:
    """One balancer, with the shared memory for one worker."""

    def __init__(self, store: Store, name: str) -> None:
        keys = store.keys(name)
        self.link, self.nodes = keys.link, keys.nodes
        memory = SharedMemory.create(rows=1, backends=1, clients=10_000)
        self.cells, self.tables = limit_memory.attach(memory.limits, 1)
        self.limits = SharedLimits(keys, self.cells, self.tables)

    def seen(self, tag: int) -> int:
        """Return the level of the client's bucket for the worker of this balancer, in whole seconds."""
        plan = plan_of((len(self.cells) // self.tables, 0, [1]), interval=1, patience=-1)
        return round((take(opened(self.cells), plan, tag_with(tag), monotonic()) + 1) / SECOND)


@asynccontextmanager
async def balancers(store: Store, *names: str) -> AsyncIterator[list[Balancer]]:
    made = [Balancer(store, name) for name in names]
    tasks = [asyncio.create_task(part.run()) for each in made for part in (each.nodes, each.limits)]
    try:
        await until(lambda: all(each.nodes.lease is not None for each in made))
        await asyncio.sleep(SOON)
        yield made
    finally:
        for each in made:
            each.link.wire.mend()
        for task in tasks:
            task.cancel()
        for task in tasks:
            with suppress(asyncio.CancelledError):
                await task


def test_the_requests_of_a_client_count_at_all_balancers() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2", "n3") as (one, two, three):
            one.limits.used({7: 100 * SECOND})
            two.limits.used({7: 200 * SECOND, 8: 50 * SECOND})
            await asyncio.sleep(SOON)
            assert [each.seen(7) for each in (one, two, three)] == [200, 100, 300]
            assert [each.seen(8) for each in (one, two, three)] == [50, 0, 50]
            one.limits.used({7: 100 * SECOND})
            await asyncio.sleep(SOON)
            assert [each.seen(7) for each in (one, two, three)] == [200, 200, 400]

    run(scenario)


def test_a_balancer_without_the_cluster_counts_alone() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2") as (one, two):
            one.link.wire.snap()
            one.limits.used({7: 100 * SECOND})
            await asyncio.sleep(30)
            assert two.seen(7) == 0
            one.link.wire.mend()
            await until(lambda: one.nodes.lease is not None)
            await asyncio.sleep(5)
            one.limits.used({8: 100 * SECOND})
            await asyncio.sleep(SOON)
            assert two.seen(8) == 100

    run(scenario)


def test_the_clients_with_the_highest_use_are_reported_first() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2") as (one, two):
            before = len(one.link.wire.requests)
            one.limits.used({tag: (10 + tag) * SECOND for tag in range(1, 2 * ENTRIES_MAX + 1)})
            await until(lambda: two.seen(2 * ENTRIES_MAX) > 0)
            assert two.seen(1) == 0
            await until(lambda: two.seen(1) > 0)
            assert len(one.link.wire.requests) - before < 10
            one.limits.used(dict.fromkeys(range(1, 3 * PENDING_MAX), SECOND))
            assert len(one.limits._pending) <= PENDING_MAX

    run(scenario)


def test_invalid_values_are_ignored() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1") as (one,):
            client, _ = store.client()
            with capture_logs() as logged:
                for value in (
                    "{",
                    '{"number": 1}',
                    '{"number": 1, "used": {}, "version": 2}',
                    '{"number": "a", "used": {}}',
                ):
                    await client.put(f"{LIMITS.prefix}x", value)
                used = {"": 1, "a": 1, "0": 1, "-3": 1, "5": -1, "9" * 40: 1, "\u0663": 1, "7": 10 * USED_MAX}
                await client.put(f"{LIMITS.prefix}n9", msgspec.json.encode(Use(1, used)))
                await asyncio.sleep(SOON)
            assert [line["key"] for line in logged if line["event"] == events.KEY_IGNORED] == [f"{LIMITS.prefix}x"]
            assert one.seen(7) == 24 * 3600
            assert one.seen(3) == one.seen(5) == 0

    run(scenario)
