"""The functions of a balancer that use its cluster."""

import asyncio
from pathlib import Path

import pytest

from balancer.cluster.store.requests import RangeRequest
from balancer.daemon.cluster.live_change_keys import Change, key_of
from balancer.daemon.cluster.parts import ClusterParts
from balancer.daemon.saved_state.history import History
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.telemetry.aggregate import Aggregate
from tests.support.daemons.saved_files import loaded
from tests.unit.daemon.cluster.virtual_store import Store, run, until


def test_a_change_that_meets_an_internal_error_is_applied_later(tmp_path: Path) -> None:
    errors, applied = [], []

    def fail_once(pool: str, name: str) -> None:
        if not errors:
            raise ZeroDivisionError
        applied.append((pool, name))

    async def scenario(store: Store) -> None:
        parts = ClusterParts(
            store.link("n1"),
            Aggregate(),
            tmp_path,
            FoundBackends(Aggregate()),
            changes=loaded(tmp_path / "changes"),
            history=History(loaded(tmp_path / "history")),
        )
        parts.changes.on_change(fail_once)
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context["failed_task"]))
        running = asyncio.create_task(parts.run())
        await until(lambda: parts.nodes.lease is not None)
        lease = parts.nodes.lease
        await store.client()[0].put(key_of("web", "a"), Change(drained=True).to_bytes())
        await until(lambda: applied == [("web", "a")])
        assert errors == ["cluster changes"]
        assert parts.nodes.lease is lease
        running.cancel()
        await asyncio.wait([running])
        await parts.close()

    run(scenario)


@pytest.mark.parametrize("wanted", [True, False])
def test_automatic_compaction_can_be_switched_off(tmp_path: Path, wanted: bool) -> None:
    async def scenario(store: Store) -> None:
        parts = ClusterParts(
            store.link("n1", auto_compaction=wanted),
            Aggregate(),
            tmp_path,
            FoundBackends(Aggregate()),
            changes=loaded(tmp_path / "changes"),
            history=History(loaded(tmp_path / "history")),
        )
        running = asyncio.create_task(parts.run())
        client = store.client()[0]
        await asyncio.sleep(10)
        assert bool((await client.range(RangeRequest(b"/balancer/duties/", b"/balancer/duties0"))).kvs) == wanted
        running.cancel()
        await asyncio.wait([running])
        await parts.close()

    run(scenario)
