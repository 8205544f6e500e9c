"""The functions of a balancer that use its cluster end together, and traffic continues."""

import asyncio
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from balancer.cluster.store.requests import RangeRequest
from balancer.daemon.cluster.live_change_keys import Change, key_of
from balancer.daemon.cluster.parts import ClusterParts
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.telemetry import events
from balancer.telemetry.aggregate import Aggregate
from tests.support.daemons.saved_files import loaded
from tests.unit.daemon.cluster.virtual_store import Store, run, until


def _fault(_pool: str, _name: str) -> None:
    raise ZeroDivisionError


def test_an_internal_error_ends_only_the_cluster_features_of_the_daemon(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        parts = ClusterParts(
            store.link("n1"), Aggregate(), tmp_path, FoundBackends(Aggregate()), changes=loaded(tmp_path / "changes")
        )
        parts.changes.on_change(_fault)
        running = asyncio.create_task(parts.run())
        await until(lambda: parts.nodes.lease is not None)
        with capture_logs() as logged:
            await store.client()[0].put(key_of("web", "a"), Change(drained=True).to_bytes())
            await asyncio.wait([running])
        assert running.exception() is None
        assert [line["event"] for line in logged if line["log_level"] == "error"] == [events.CLUSTER_LEFT]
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
        )
        running = asyncio.create_task(parts.run())
        client = store.client()[0]
        await asyncio.sleep(10)
        assert bool((await client.range(RangeRequest(b"/balancer/duties/", b"/balancer/duties0"))).kvs) == wanted
        running.cancel()
        await asyncio.wait([running])
        await parts.close()

    run(scenario)
