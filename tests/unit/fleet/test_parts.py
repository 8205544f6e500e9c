"""The functions of a balancer that use its cluster."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from balancer.admin.cache import Purge
from balancer.fleet.decisions.shared_values import CHANGES
from balancer.fleet.host import Host
from tests.unit.fleet.plain_host import PlainHost
from tests.unit.fleet.virtual_store import Store, run, until


@asynccontextmanager
async def running(*hosts: PlainHost) -> AsyncIterator[None]:
    tasks = [asyncio.create_task(each.fleet.run()) for each in hosts]
    await until(lambda: all(each.fleet.nodes.lease and len(each.fleet.nodes.live) == len(hosts) for each in hosts))
    yield
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    for each in hosts:
        await each.fleet.close()


def test_the_fleet_needs_no_more_of_a_balancer_than_its_host(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        first, second = (PlainHost(store.link(name), tmp_path) for name in ("n1", "n2"))
        async with running(first, second):
            assert (await first.fleet.orders.send("n2", "web", "look")).status == 200
            purged = await first.fleet.purges.purge(Purge(url="http://a.test/"), lambda *_: asyncio.sleep(0, 3))
            assert (purged.entries, purged.confirmed) == (3, ["n1", "n2"])
            assert (second.orders, second.purged) == ([("web", "look")], ["http://a.test/"])
        assert len([name for name in vars(Host) if not name.startswith("_")]) <= 12

    run(scenario)


def test_a_change_that_meets_an_internal_error_is_applied_later(tmp_path: Path) -> None:
    errors: list[str] = []

    async def scenario(store: Store) -> None:
        host = PlainHost(store.link("n1"), tmp_path)
        take = host.balancer.live.take
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context["failed_task"]))
        async with running(host):
            host.balancer.live.take = lambda *arguments: take(*arguments) if errors else 1 / 0
            lease = host.fleet.nodes.lease
            await store.client()[0].put(f"{CHANGES}web/a", b'{"version": 1, "drained": true}')
            await until(lambda: host.balancer.in_use() == 0)
            assert errors == ["cluster changes"]
            assert host.fleet.nodes.lease is lease

    run(scenario)


@pytest.mark.parametrize("wanted", [True, False])
def test_automatic_compaction_can_be_switched_off(tmp_path: Path, wanted: bool) -> None:
    async def scenario(store: Store) -> None:
        async with running(PlainHost(store.link("n1", auto_compaction=wanted), tmp_path)):
            await asyncio.sleep(10)
            assert bool((await store.client()[0].get_prefix("/balancer/duties/")).kvs) == wanted

    run(scenario)
