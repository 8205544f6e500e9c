"""The functions of a balancer that use its cluster."""

import asyncio
from pathlib import Path

import pytest

from balancer.admin.tokens import Tokens
from balancer.cluster.store.requests import RangeRequest
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.fleet.decisions.shared_values import CHANGES
from balancer.fleet.parts import ClusterParts
from balancer.fleet.saved.history import History
from balancer.telemetry.aggregate import Aggregate
from tests.support.daemons.saved_files import loaded
from tests.unit.fleet.deciding_balancer import Balancer
from tests.unit.fleet.virtual_store import Store, VirtualLink, run, until


def parts_of(link: VirtualLink, folder: Path) -> ClusterParts:
    history = History(loaded(folder / "history"))
    return ClusterParts(link, Aggregate(), folder, FoundBackends(Aggregate()), history=history)


def test_a_change_that_meets_an_internal_error_is_applied_later(tmp_path: Path) -> None:
    errors: list[str] = []

    async def fail_once() -> Tokens:
        if not errors:
            raise ZeroDivisionError
        return Tokens(None)

    async def scenario(store: Store) -> None:
        balancer = Balancer(store, "n1", tmp_path)
        parts = parts_of(store.link("n1"), tmp_path)
        parts.changes.connect(balancer.live, balancer.update_pools, fail_once)
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context["failed_task"]))
        running = asyncio.create_task(parts.run())
        await until(lambda: parts.nodes.lease is not None)
        lease = parts.nodes.lease
        await store.client()[0].put(f"{CHANGES}web/a", b'{"version": 1, "drained": true}')
        await until(lambda: balancer.in_use() == 0)
        assert errors == ["cluster changes"]
        assert parts.nodes.lease is lease
        running.cancel()
        await asyncio.wait([running])
        await parts.close()

    run(scenario)


@pytest.mark.parametrize("wanted", [True, False])
def test_automatic_compaction_can_be_switched_off(tmp_path: Path, wanted: bool) -> None:
    async def scenario(store: Store) -> None:
        balancer = Balancer(store, "n1", tmp_path)
        parts = parts_of(store.link("n1", auto_compaction=wanted), tmp_path)
        parts.changes.connect(balancer.live, balancer.update_pools, balancer.tokens)
        running = asyncio.create_task(parts.run())
        client = store.client()[0]
        await asyncio.sleep(10)
        assert bool((await client.range(RangeRequest(b"/balancer/duties/", b"/balancer/duties0"))).kvs) == wanted
        running.cancel()
        await asyncio.wait([running])
        await parts.close()

    run(scenario)
