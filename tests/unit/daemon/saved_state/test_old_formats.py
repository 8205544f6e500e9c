"""The saved decisions of released versions open whole, and stay so after today's version has saved them."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from balancer.config.model import Backend, BackendsFrom, Config, Pool
from balancer.daemon.privileges.runtime_dir import LIVE_CHANGES, SHARED_CHANGES
from balancer.daemon.saved_state import old_formats
from balancer.daemon.saved_state.saved_decisions import VERSION
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.decisions.shared_values import key_of
from tests.released.interfaces import FOLDER
from tests.support.daemons.admin_address import backend, file_of
from tests.unit.fleet.deciding_balancer import Balancer
from tests.unit.fleet.virtual_store import Store, run

DECISIONS = FOLDER / "4a5e11b" / "decisions"


def server(name: str, weight: int = 1) -> Backend:
    return backend(name, weight=weight, host=f"{name}.example", port=80)


FILE = file_of(
    Pool(name="web", backends=(server("a", 3), *map(server, "bcde"))),
    Pool(name="done", backends=(server("blue"),)),
    Pool(name="busy", backends=(server("old"),)),
    Pool(name="found", backends=(server("w"),), backends_from=BackendsFrom(prefix="/found/")),
)


def saved_in(folder: Path, content: bytes) -> Path:
    (folder / "n1").mkdir(0o700)
    (folder / "n1" / LIVE_CHANGES).write_bytes(content)
    return folder / "n1"


async def started_twice(folder: Path, file: Config, store: Store | None = None) -> Balancer:
    first = Balancer(store, "n1", folder, file)
    assert json.loads((first.folder / LIVE_CHANGES).read_bytes())["version"] == VERSION
    second = Balancer(store, "n1", folder, file)
    assert second.live.changes == first.live.changes
    return second


@pytest.mark.parametrize("version", [1, 2])
def test_each_kind_of_local_decision_is_kept(tmp_path: Path, version: int) -> None:
    """For this content, the two versions differ only in their number."""
    saved_in(tmp_path, (DECISIONS / LIVE_CHANGES).read_bytes().replace(b'"version":1', b'"version":%d' % version))
    live = asyncio.run(started_twice(tmp_path, FILE)).live
    assert live.words() == [
        "pool busy: a deployment of new is at 10 %",
        "pool done: backend green: added, green.example:80, weight 1",
        "pool done: backend blue: replaced by a deployment",
        "pool web: backend x: added, x.example:80, weight 2",
        "pool web: backend a: live weight 7 instead of 3",
        "pool web: backend a: drained",
        "pool web: backend b: drained, but sessions stay",
        "pool web: backend c: 10.0.0.3:80 drained",
        "pool web: backend d: drained",
        "pool web: backend x: live weight 0 instead of 2",
        "pool done: backend green: live weight 5 instead of 1",
        "pool found: backend w: drained",
        "pool found: backend gone: drained, if it returns before 2100-01-01T00:00:00.000Z",
    ]
    assert [each.name for each in live.changes.decisions if each.has_moved] == ["d"]
    assert [each.name for each in live.changes.decisions if each.is_written] == ["w"]
    assert [(each.entry.name, each.weight) for each in live.changes.deployed["done"].former_changes] == [("blue", 4)]


@pytest.mark.parametrize("state", sorted(FOLDER.glob("*/state.json")), ids=lambda path: path.parent.name)
def test_a_deployment_with_a_drain_and_a_weight_is_kept(tmp_path: Path, state: Path) -> None:
    files = json.loads(state.read_text())["files"]
    saved_in(tmp_path, next(text for name, text in files.items() if name.endswith(LIVE_CHANGES)).encode())
    file = file_of(Pool(name="web", backends=(backend("127.0.0.1:23531", port=23531),)))
    balancer = asyncio.run(started_twice(tmp_path, file))
    in_use = {entry.port: balancer.in_use(name) for name, entry in balancer.live.backends()["web"].items()}
    assert in_use == {23532: 0, 23533: 7}


def test_the_copy_of_the_clusters_decisions_joins_the_record_and_changes_no_traffic(tmp_path: Path) -> None:
    """The cluster's weight counted before a local one, and sessions stayed only if both drains said so."""

    async def scenario(store: Store) -> None:
        shutil.copy(DECISIONS / SHARED_CHANGES, saved_in(tmp_path, (DECISIONS / LIVE_CHANGES).read_bytes()))
        balancer = await started_twice(tmp_path, FILE, store)
        live = balancer.live.changes
        assert [balancer.says(name) for name in "abe"] == [(9, True), (None, True), (2, True)]
        assert [live.in_effect["web", name].keep_sessions for name in "abe"] == [False, False, True]
        assert "/balancer/changes/other/10.0.0.7%3A80" in map(key_of, live.of_cluster.values())
        assert (live.cluster, balancer.changes.drain_of("web", "e")) == (7, "lb2 2026-11-21T12:00:00.123Z")
        assert not (balancer.folder / SHARED_CHANGES).exists()

    run(scenario)


@pytest.mark.parametrize(
    "saved",
    [
        b"",
        b"{",
        b"[]",
        b'{"version": 2, "changes": []}',
        b'{"version": 1}',
        b'{"version": 1, "changes": [{"pool": 1}]}',
        pytest.param(b'{"version": 1, "a": %s' % (b"[" * 100_000), id="deep"),
    ],
)
def test_a_damaged_copy_of_the_clusters_decisions_is_refused(saved: bytes) -> None:
    with pytest.raises(UnreadableJsonError):
        old_formats.with_copy_of_cluster(DecisionRecord(), saved)
