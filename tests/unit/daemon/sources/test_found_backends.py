"""What any source can rely on. test_discovery.py has the batches, retries and reports."""

import asyncio
from collections.abc import Collection

from balancer.admin.changes import ReloadResult
from balancer.config.model import Backend, BackendsFrom, Config, Pool
from balancer.config.model.pools import REGISTERED_MAX
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.telemetry.aggregate import Aggregate

FILE = Config(listeners=(), routes=(), pools=(Pool(name="p", backends_from=BackendsFrom(prefix="/")),))


def test_a_list_is_bounded_and_has_each_name_once() -> None:
    found, backends = FoundBackends(Aggregate()), [Backend(name=str(number)) for number in range(REGISTERED_MAX + 1)]
    found.replace("p", [backends[0], *backends])
    assert found.extend(FILE).pools[0].backends == tuple(backends[:-1])


def test_a_list_that_arrives_while_its_pool_is_added_is_applied_afterwards() -> None:
    async def story() -> None:
        found = FoundBackends(Aggregate())
        updates: asyncio.Queue[Collection[str]] = asyncio.Queue()

        async def update(pools: Collection[str]) -> ReloadResult:
            updates.put_nowait(pools)
            return ReloadResult(True, 2)

        running = asyncio.create_task(found.run(update))
        found.replace("p", [Backend(name="a")])
        planned = found.extend(FILE)
        found.replace("p", [])
        await asyncio.sleep(0)
        found.configure(planned, ())
        assert await asyncio.wait_for(updates.get(), 30) == {"p"}
        running.cancel()

    asyncio.run(story())
