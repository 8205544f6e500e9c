"""A change of backends touches only their pool, and leaves the same state as a full reload."""

import asyncio
import gc
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Any

import pytest

from balancer.admin.changes import ReloadResult
from balancer.balancing.backend import BackendState
from balancer.config import convert
from balancer.config.excerpt import loading
from balancer.config.model import Backend, BackendsFrom, Pool
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_decisions import Edit
from balancer.daemon.workers import retiring_slots, shared_memory, shared_memory_slots, two_phase_commit
from balancer.daemon.workers.worker_main import Worker
from balancer.fleet.decisions import descriptions
from balancer.proxy.server import ProxyServer
from balancer.telemetry.registry import BACKEND_FAMILIES
from tests.support.running.tiers import others_in_full, scaled
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon, virtual_daemon

TIDY = 4.0  # seconds in which workers and supervisor let go of an idle backend


@pytest.fixture(autouse=True)
def _every_pool_has_a_source(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(convert, "_backends_from", lambda *_: BackendsFrom(prefix="/"))


def pod(number: int, **settings: Any) -> Backend:
    return Backend(name=f"pod{number}", host=f"10.1.0.{number}", port=80, **settings)


def find(virtual: VirtualDaemon, **pools: Sequence[Backend]) -> None:
    for pool, backends in pools.items():
        virtual.components.sources.found.replace(pool, backends)
    virtual.advance(0.05)


def servers(virtual: VirtualDaemon) -> list[ProxyServer]:
    return [virtual.processes.workers[slot].server for slot in virtual.components.workers.slots]


def served_by(virtual: VirtualDaemon, *fields: str) -> set[str]:
    assert {virtual.ask("/", *fields).status for _ in range(4)} == {200}
    return {line["backend"] for line in virtual.log()[-4:]}


def with_metrics(virtual: VirtualDaemon) -> set[tuple[str, ...]]:
    counted = virtual.components.view.counted
    return {one.labels[:2] for family in BACKEND_FAMILIES for series in counted.series(family) for one in series}


# ---- the same state as after a full reload

POOLS = """
workers: %d
dns: {refresh: 1s, grace: 1s}
pools:
  app: {backends: [one.test:80], sticky: cookie, respect_retry_after: 10s}
  checked: {backends: [one.test:81, two.test:81], health_check: {path: /, interval: 500ms, timeout: 400ms}}
  adaptive: {backends: [10.0.0.1:80], strategy: adaptive}
"""
NAMES = ("app", "checked", "adaptive")


async def _by_full_reload(self: Reloader, pools: Sequence[Pool], edit: Edit | None = None) -> ReloadResult:
    if edit is not None:
        self._gatherer.decisions.changes = edit(self._gatherer.decisions.changes, self._as_read)
    return await self._reapply(self.generation.files)


def _change_at_random(virtual: VirtualDaemon, rng: Random, added: set[tuple[str, str]]) -> None:
    kind = rng.choice(["found"] * 4 + ["name", "added", "added", "live", "live", "workers"])
    pool = rng.choice(NAMES)
    path = f"/api/v1/pools/{pool}/backends"
    if kind == "found":
        kinds: list[dict[str, Any]] = [{}, {}, {"terminating": True}, {"backup": True}, {"max_connections": 5}]
        pods = [pod(number, **rng.choice(kinds)) for number in rng.sample(range(1, 5), rng.randrange(5))]
        find(virtual, **dict.fromkeys((pool, rng.choice(NAMES)), pods))
    elif kind == "name":
        addresses = [f"10.2.0.{number}" for number in rng.sample(range(1, 4), rng.randint(1, 2))]
        virtual.names[rng.choice(["one.test", "two.test", "three.test"])] = addresses
        virtual.advance(TIDY)
    elif kind == "added":
        name = rng.choice(["two", "three"])
        if (pool, name) in added:
            virtual.admin(f"{path}/{name}", "DELETE")
        else:
            virtual.admin(path, "POST", {"name": name, "address": f"{name}.test:82"})
        added ^= {(pool, name)}
    elif kind == "live":
        name = rng.choice(list(virtual.components.decisions.backends()[pool]))
        virtual.admin(f"{path}/{name}", "PATCH", rng.choice([{"weight": 3}, {"state": "drain"}]))
    else:
        virtual.reload(POOLS % min(virtual.components.config.workers + 1, 2))


def _state_of_worker(server: ProxyServer) -> Iterator[object]:
    yield server.snapshot.config.pools, sorted(server.snapshot.backends), sorted(server.retired.backends())
    yield sorted(server.registry._of_backend), len(server.live._standings), sorted(server.live._budgets)
    for plan in server.snapshot.pools.values():
        state = plan.state
        yield state.down, plan.queue is None, sorted((one.name, one.address) for one in state.eligible)
        for one in state.backends:
            yield one.name, one.address, one.max_connections, one._standing(), one.connections.retired


def _state(virtual: VirtualDaemon) -> dict[str, object]:
    """Slots and generations may differ between two runs, so the result has none."""
    parts = virtual.components
    generation = parts.reloader.generation
    slots = {(one.pool, one.name, one.address): one.slot for one in generation.backends}
    assert len(set(slots.values())) == len(slots)
    for server in servers(virtual):
        assert {tuple(key): one.slot for key, one in server.snapshot.backends.items()} == slots
    places = {slot: place for place, slot in slots.items()}
    shown = ("name", "addresses", "state", "source", "weight", "drained", "terminating")
    statuses = virtual.run(parts.view.pools())
    return {
        "pools": generation.config.pools,
        "slots": sorted(parts.plane.slots._backends.names()),
        "checks": sorted(places[slot] for slot in parts.health._schedule._entries),
        "names": (sorted(parts.sources.name_refresh._schedule._names), sorted(parts.sources.dead_names._of_name)),
        "saved": sorted(descriptions.words(parts.decisions._read(()), {})),
        "successor": [(one.pool, one.name, one.address, one.healthy) for one in parts.standings.known_backends()],
        "status": [[getattr(one, key) for key in shown] for pool in statuses for one in pool.backends],
        "view": (parts.view.remark(), dict(parts.view._addresses), sorted(parts.view._first_slots.values())),
        "metrics": with_metrics(virtual),
        "workers": [list(_state_of_worker(server)) for server in servers(virtual)],
    }


def _states(folder: Path, seed: int) -> Iterator[dict[str, object]]:
    folder.mkdir()
    rng = Random(seed)
    added: set[tuple[str, str]] = set()
    with virtual_daemon(folder, seed) as virtual:
        virtual.names["one.test"] = ["10.2.0.1"]
        virtual.backend("10.1.0.4:80").connects = "refuse"
        virtual.start(POOLS % 1)
        for _ in range(10):
            for _ in range(rng.randint(1, 5)):
                _change_at_random(virtual, rng, added)
            virtual.advance(TIDY)
            yield _state(virtual)


@pytest.mark.parametrize("seed", others_in_full(range(scaled(6))))
def test_random_changes_leave_the_state_of_full_reloads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(retiring_slots, "COUNTS_STAY", 0.0)
    monkeypatch.setattr(descriptions, "time_text", lambda _: "")  # the two runs have different dates
    by_pools = list(_states(tmp_path / "pools", seed))
    monkeypatch.setattr(Reloader, "_change_pools", _by_full_reload)
    for found, expected in zip(by_pools, list(_states(tmp_path / "full", seed)), strict=True):
        for key, value in expected.items():
            assert found[key] == value, key


# ---- reloads that change only backends

EDITED = """
workers: 2
dns: {refresh: off}
routes:
  - {name: checked, match: {path: /checked}, pool: checked}
  - {name: named, match: {path: /named}, pool: named}
  - {name: all, pool: app}
pools:
  app: {backends: [%s]}
  checked: {backends: [%s], health_check: {path: /, interval: 500ms, timeout: 400ms}}
  named: {backends: [one.test:80]}
"""


def _random_backends(rng: Random) -> str:
    forms = ["10.1.0.%d:80", "{address: '10.1.0.%d:80', weight: 2}", "{address: '10.1.0.%d:80', name: NAME}"]
    numbers = rng.sample(range(1, 5), rng.randint(1, 3))
    return ", ".join((rng.choice(forms) % number).replace("NAME", f"b{place}") for place, number in enumerate(numbers))


def _states_after_edits(folder: Path, seed: int) -> Iterator[dict[str, object]]:
    folder.mkdir()
    rng = Random(seed)
    backends = ["10.1.0.1:80", "10.1.0.1:80"]
    with virtual_daemon(folder, seed) as virtual:
        virtual.names["one.test"] = ["10.2.0.1"]
        virtual.backend("10.1.0.4:80").connects = "refuse"
        virtual.start(EDITED % tuple(backends))
        for _ in range(12):
            if rng.random() < 0.3:
                name = rng.choice(list(virtual.components.decisions.backends()["app"]))
                virtual.admin(f"/api/v1/pools/app/backends/{name}", "PATCH", {"weight": 3})
            if rng.random() < 0.3:
                virtual.names["one.test"] = [f"10.2.0.{rng.randrange(1, 4)}"]
            backends[rng.randrange(2)] = _random_backends(rng)
            virtual.write(EDITED % tuple(backends))
            result = virtual.run(virtual.components.reloader.reload())
            virtual.advance(TIDY)
            yield _state(virtual) | {"result": (result.ok, result.changes, result.problems)}


@pytest.fixture
def builds(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Treats a small site like a large one. Has the kinds of the messages that workers have prepared."""
    kinds: list[str] = []
    build = Worker._build

    async def noted(self: Worker, message: Any) -> object:
        kinds.append(type(message).__name__)
        return await build(self, message)

    monkeypatch.setattr(Worker, "_build", noted)
    monkeypatch.setattr("balancer.daemon.reloading.plan.FEW", 1.0)
    monkeypatch.setattr(loading, "PARTS_MIN", 0)
    return kinds


@pytest.mark.parametrize("seed", others_in_full(range(scaled(6))))
def test_reloads_of_few_pools_leave_the_state_of_whole_generations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, builds: list[str], seed: int
) -> None:
    monkeypatch.setattr(retiring_slots, "COUNTS_STAY", 0.0)
    monkeypatch.setattr(descriptions, "time_text", lambda _: "")
    by_pools = list(_states_after_edits(tmp_path / "pools", seed))
    assert "PreparePools" in builds
    monkeypatch.setattr("balancer.daemon.reloading.plan.FEW", 0.0)
    for found, expected in zip(by_pools, list(_states_after_edits(tmp_path / "whole", seed)), strict=True):
        for key, value in expected.items():
            assert found[key] == value, key


def test_a_reload_of_few_pools_waits_for_every_worker_and_can_be_refused(
    virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch, builds: list[str]
) -> None:
    build = Worker._build

    async def refuse_late(self: Worker, message: Any) -> object:
        if self._start.worker == 1:
            await asyncio.sleep(2 * two_phase_commit.LAG_MAX)
            raise ValueError("no")
        return await build(self, message)

    virtual.names["one.test"] = ["10.2.0.1"]
    virtual.start(EDITED % ("10.1.0.1:80", "10.1.0.1:80"))
    edited = EDITED % ("10.1.0.2:80", "10.1.0.1:80")
    with monkeypatch.context() as patch:
        patch.setattr(Worker, "_build", refuse_late)
        virtual.write(edited)
        assert virtual.run(virtual.components.reloader.reload()).problems == ["no"]
    assert (builds[-1], served_by(virtual)) == ("PreparePools", {"10.1.0.1:80"})
    virtual.reload(edited)
    assert (builds[-1], served_by(virtual)) == ("PreparePools", {"10.1.0.2:80"})


# ---- costs


def _steps_of_a_change(folder: Path, pools: int) -> int:
    steps = 0

    def count(*_: object) -> Any:
        nonlocal steps
        steps += 1
        return count

    folder.mkdir()
    with virtual_daemon(folder) as virtual:
        names = ["app", *(f"p{number}" for number in range(pools))]
        virtual.names.update({f"{name}.test": ["10.0.0.1"] for name in names})
        virtual.start("pools:\n" + "".join(f"  {name}: {{backends: [{name}.test:80]}}\n" for name in names))
        find(virtual, app=[pod(1)])
        virtual.components.sources.found.replace("app", [pod(2)])
        tracer = sys.gettrace()
        gc.collect(1)  # otherwise, finalizers of other tests could run here
        sys.settrace(count)
        try:
            virtual.loop.settle()
        finally:
            sys.settrace(tracer)
        assert "pod2" in served_by(virtual)
    return steps


def test_a_change_runs_no_code_for_other_pools(tmp_path: Path) -> None:
    assert _steps_of_a_change(tmp_path / "few", 2) + 200 > _steps_of_a_change(tmp_path / "many", 200)


TWO_POOLS = """
workers: 2
routes: [{name: slow, match: {path: /slow}, pool: other}, {name: all, pool: app}]
pools:
  app: {strategy: weighted, sticky: cookie, queue_timeout: 30s, backends: [{address: "10.0.0.1:80", weight: 0}]}
  other: {backends: [10.0.0.2:80], timeouts: {first_byte: 1h}}
"""


def test_endless_changes_reuse_slots_and_memory_beside_an_endless_request(
    virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared_memory, "BACKEND_COLUMNS_MIN", 24)
    monkeypatch.setattr(shared_memory_slots, "REGISTERED_MAX", 0)
    monkeypatch.setattr(retiring_slots, "COUNTS_MAX", 0)
    virtual.backend("10.0.0.2:80").reply = Reply(after=3000.0)
    virtual.start(TWO_POOLS)
    endless = virtual.begin("/slow")
    virtual.reload(TWO_POOLS.replace("name: slow", "name: renamed"))
    for number in range(100, 160):
        find(virtual, app=[pod(number)])
        assert served_by(virtual) == {f"pod{number}"}
        virtual.advance(0.2)
    virtual.advance(2 * TIDY)
    find(virtual, app=[pod(159, weight=2)])  # the table of cookies drops expired placeholders at its next change
    assert served_by(virtual) == {"pod159"}
    assert not endless.done
    assert {name for _, name in with_metrics(virtual) if name.startswith("pod")} == {"pod159"}
    assert len(virtual.components.plane.slots._backends.names()) == 3
    gone = {f"pod{number}" for number in range(100, 150)}
    assert not [one.name for one in gc.get_objects() if type(one) is BackendState and one.name in gone]


# ---- all or nothing


def test_lists_that_arrive_together_are_one_generation(virtual: VirtualDaemon) -> None:
    virtual.start(TWO_POOLS)
    find(virtual, app=[pod(1)], other=[pod(2)])
    assert [len(line["changes"]) for line in virtual.events("config.reloaded")] == [2]


def test_no_worker_changes_while_one_refuses(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    build = Worker._build

    async def refuse(self: Worker, message: Any) -> object:
        if self._start.worker == 1:
            raise ValueError("no")
        return await build(self, message)

    virtual.start(TWO_POOLS)
    find(virtual, app=[pod(1)])
    with monkeypatch.context() as patch:
        patch.setattr(Worker, "_build", refuse)
        find(virtual, app=[pod(2)])
        assert served_by(virtual) == {"pod1"}
    virtual.advance(1.0)
    assert served_by(virtual) == {"pod2"}


@pytest.fixture
def _late_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    for owner in (two_phase_commit, two_phase_commit.PoolCommits):

        async def late(*arguments: Any, commit: Any = owner.commit) -> None:
            await asyncio.sleep(1.0)
            await commit(*arguments)

        monkeypatch.setattr(owner, "commit", late)


@pytest.mark.usefixtures("_late_commits")
@pytest.mark.parametrize("way", [Reloader._change_pools, _by_full_reload])
@pytest.mark.parametrize("setting", [{"terminating": True}, {"weight": 0}], ids=str)
def test_a_backend_serves_until_the_workers_have_its_successor(
    virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch, way: object, setting: dict[str, Any]
) -> None:
    monkeypatch.setattr(Reloader, "_change_pools", way)
    virtual.start(TWO_POOLS)
    find(virtual, app=[pod(1)])
    virtual.advance(TIDY)
    find(virtual, app=[pod(1, **setting), pod(2)])
    assert served_by(virtual) == {"pod1"}
    virtual.advance(1.0)
    assert served_by(virtual) == {"pod2"}


def test_a_queued_request_gets_the_backup_when_the_last_primary_leaves(virtual: VirtualDaemon) -> None:
    virtual.start(TWO_POOLS)
    find(virtual, app=[pod(1, max_connections=1), pod(2, max_connections=1, backup=True)])
    virtual.backend("10.1.0.1:80").reply = Reply(after=TIDY)
    running, queued = virtual.begin(), virtual.begin()
    virtual.advance(0.1)
    assert not queued.done
    find(virtual, app=[pod(2, max_connections=1, backup=True)])
    assert (queued.wait().status, running.done) == (200, False)


def test_in_an_upgrade_the_new_workers_get_changes_before_they_accept(virtual: VirtualDaemon) -> None:
    virtual.start(TWO_POOLS, has_predecessor=True)
    find(virtual, app=[pod(1)])
    find(virtual, app=[pod(1, terminating=True), pod(2)])
    for server in servers(virtual):
        assert [one.name for one in server.snapshot.pools["app"].state.eligible] == ["pod2"]
    virtual.components.workers.let_accept()
    virtual.advance(0.05)
    assert served_by(virtual) == {"pod2"}


# ---- backends that leave


def session(virtual: VirtualDaemon) -> str:
    return "Cookie: " + virtual.ask().field("set-cookie").partition(";")[0]


def test_a_removed_backend_keeps_its_slot_and_metrics_until_its_request_ends(virtual: VirtualDaemon) -> None:
    virtual.start(TWO_POOLS)
    virtual.backend("10.1.0.1:80").reply = Reply(after=2 * TIDY)
    find(virtual, app=[pod(1)])
    call = virtual.begin()
    find(virtual, app=[pod(2)])
    virtual.advance(TIDY)
    assert virtual.components.operator.removed.slots("app", "pod1")
    assert ("app", "pod1") in with_metrics(virtual)
    assert call.wait().status == 200
    virtual.advance(TIDY + retiring_slots.COUNTS_STAY)
    assert ("app", "pod1") not in with_metrics(virtual)


def test_a_queued_request_does_not_return_to_the_removed_backend_of_its_session(virtual: VirtualDaemon) -> None:
    virtual.start(TWO_POOLS)
    find(virtual, app=[pod(1, max_connections=1)])
    cookie = session(virtual)
    find(virtual, app=[pod(1, max_connections=1), pod(2, max_connections=1)])
    virtual.backend("10.1.0.1:80").reply = virtual.backend("10.1.0.2:80").reply = Reply(after=TIDY)
    running = [virtual.begin(worker=0), virtual.begin(worker=0)]
    queued = virtual.begin("/", cookie, worker=1)
    find(virtual, app=[pod(2, max_connections=1)])
    assert [call.wait().status for call in (*running, queued)] == [200] * 3
    assert virtual.log()[-1]["backend"] == "pod2"


def test_a_terminating_backend_keeps_its_sessions_and_serves_others_only_alone(virtual: VirtualDaemon) -> None:
    virtual.start(TWO_POOLS)
    find(virtual, app=[pod(1)])
    cookie, before = session(virtual), set(servers(virtual)[0].snapshot.backends.values())
    find(virtual, app=[pod(1, terminating=True), pod(2)])
    assert before < set(servers(virtual)[0].snapshot.backends.values())
    assert (served_by(virtual), served_by(virtual, cookie)) == ({"pod2"}, {"pod1"})
    assert [one.terminating for one in virtual.run(virtual.components.view.pools())[0].backends] == [False, True, False]
    find(virtual, app=[pod(1, terminating=True)])
    assert served_by(virtual) == {"pod1"}


@pytest.mark.parametrize("fault", ["refuses", "fails"])
def test_a_terminating_backend_is_a_reserve(virtual: VirtualDaemon, fault: str) -> None:
    virtual.start(TWO_POOLS)
    virtual.backend("10.1.0.2:80").connects = "refuse" if fault == "refuses" else "accept"
    virtual.backend("10.1.0.2:80").reply = Reply(503)
    find(virtual, app=[pod(1, terminating=True), pod(2)])
    assert {call.wait().status for call in virtual.traffic(5, 4)} == {200}
    assert virtual.events("backend.ejected", backend="pod2")


def test_a_terminating_backend_keeps_the_clients_of_its_addresses(virtual: VirtualDaemon) -> None:
    def homes() -> list[str]:
        assert {virtual.ask(source=f"198.51.100.{number}").status for number in range(12)} == {200}
        return [line["backend"] for line in virtual.log()[-12:]]

    virtual.start(TWO_POOLS.replace("strategy: weighted, sticky: cookie", "sticky: address"))
    find(virtual, app=[pod(1), pod(2)])
    before = homes()
    find(virtual, app=[pod(1, terminating=True), pod(2)])
    assert (homes(), set(before)) == (before, {"pod1", "pod2"})
    virtual.backend("10.1.0.1:80").crash()
    assert set(homes()) == {"pod2"}


def test_terminating_backends_that_fail_their_checks_cause_no_panic(virtual: VirtualDaemon) -> None:
    virtual.start("pools: {app: {backends: [10.0.0.1:80], health_check: {path: /, interval: 1s, timeout: 1s}}}")
    find(virtual, app=[pod(1), pod(2)])
    virtual.advance(TIDY)
    find(virtual, app=[pod(1, terminating=True), pod(2, terminating=True)])
    for backend in virtual.backends()[1:]:
        backend.check_reply = Reply(503)
    virtual.advance(2 * TIDY)
    assert served_by(virtual) == {"10.0.0.1:80"}


def test_a_drain_holds_when_its_backend_begins_to_terminate(virtual: VirtualDaemon) -> None:
    virtual.start(TWO_POOLS)
    find(virtual, app=[pod(1)])
    virtual.admin("/api/v1/pools/app/backends/pod1", "PATCH", {"state": "drain"})
    find(virtual, app=[pod(1, terminating=True)])
    assert virtual.ask().status == 503
