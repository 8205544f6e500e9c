"""An operator's changes, for this balancer and for the whole cluster: which apply, also after reloads, and which are
refused.
"""

import asyncio
from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random
from typing import Any, cast

import pytest
from msgspec.structs import replace

from balancer.admin.authors import Author
from balancer.admin.changes import LiveWeight, OutOfReachError, RefusedChangeError, ReloadResult, UnknownBackendError
from balancer.config import model
from balancer.daemon.admin.operator import Operator
from balancer.daemon.admin.removed_backends import RemovedBackends
from balancer.daemon.handover.upgrade import UpgradeFailedError
from balancer.daemon.health.standings import Standings
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_live_changes import AppliedLiveChanges, Backends
from balancer.daemon.saved_state.history import History
from balancer.daemon.workers.messages import BackendStates
from balancer.telemetry.aggregate import Aggregate
from tests.support.daemons.admin_address import backend, file_of
from tests.support.daemons.saved_files import loaded


def file_with(**weights: int) -> model.Config:
    """Return a configuration with these backends in the pool `api`. Each backend has its own address."""
    backends = tuple(backend(name, weight=weight, port=ord(name)) for name, weight in weights.items())
    return file_of(model.Pool(name="api", strategy_is_default=True, backends=backends))


class Everywhere:
    """The settings for the whole cluster, which a test makes with `say`. If `fault` is set, `change` raises it."""

    def __init__(self) -> None:
        self.said: dict[tuple[str, str], tuple[int | None, bool]] = {}
        self.keeping: set[tuple[str, str]] = set()
        self.fault: Exception | None = None
        self._changed: Callable[[str, str], None] | None = None

    def on_change(self, changed: Callable[[str, str], None]) -> None:
        self._changed = changed

    def configure(self) -> None:
        assert self._changed is not None
        for pool, name in self.said:
            self._changed(pool, name)

    def say(self, name: str, weight: int | None = None, drained: bool = False) -> None:
        assert self._changed is not None
        self.said.pop(("api", name), None)
        if weight is not None or drained:
            self.said["api", name] = weight, drained
        self._changed("api", name)

    def weight(self, pool: str, name: str) -> int | None:
        return self.said.get((pool, name), (None, False))[0]

    def drained(self, pool: str, name: str) -> bool:
        return self.said.get((pool, name), (None, False))[1]

    def keeps_sessions(self, pool: str, name: str) -> bool:
        return (pool, name) in self.keeping

    def origin_of(self, pool: str, name: str) -> str:
        return "said at `lb2`" if (pool, name) in self.said else ""

    def words(self, backends: Backends) -> Iterable[str]:
        return [f"{name} of {len(backends['api'])}" for _, name in self.said]

    async def change(
        self,
        pool: str,
        name: str,
        *,
        weight: LiveWeight | None,
        drained: bool | None,
        keep_sessions: bool = False,
        author: object = None,
    ) -> None:
        if self.fault is not None:
            raise self.fault
        self.keeping = {(pool, name)} if keep_sessions else set()
        before = self.said.get((pool, name), (None, False))
        new = before[0] if weight is None else None if weight == "file" else weight
        self.say(name, new, before[1] if drained is None else drained)


class Balancer:
    """An operator with real standings and live settings; `put_to_use` does what a reload does."""

    def __init__(self, folder: Path, file: model.Config, *, alone: bool = False) -> None:
        self.told: list[BackendStates] = []
        self.states = Standings(
            send=lambda worker, message: self.told.append(message),
            workers=lambda: [0],
            counted=Aggregate(),
            rng=Random(1),
            now=lambda: 0.0,
        )
        self.everywhere = Everywhere()
        self.starting = asyncio.Event()  # set while a successor starts, which lasts until `started` is set
        self.started = asyncio.Event()
        self.live = AppliedLiveChanges(
            loaded(folder / "live-changes.json"), self.states, everywhere=None if alone else self.everywhere
        )
        self.operator = Operator(
            self.live,
            self.states,
            cast("Reloader", self),
            RemovedBackends(lambda _: 0),
            history=History(loaded(folder / "history.json")),
            upgrade=self.upgrade,
            end_tunnels=lambda _: None,
            reopen_logs=lambda: None,
        )
        self._slots: dict[tuple[str, str], int] = {}
        self.put_to_use(file, starting=True)

    async def upgrade(self) -> str:
        self.starting.set()
        await self.started.wait()
        raise UpgradeFailedError("it has no teeth")

    async def compare(self) -> ReloadResult:
        return await self.reload(dry_run=True)

    async def reload(self, **_options: object) -> ReloadResult:
        return ReloadResult(True, 1)

    def pool(self, name: str) -> model.Pool | None:
        return next((pool for pool in self.file.pools if pool.name == name), None)

    def is_shared(self, pool: str) -> bool:
        return pool in self.file.shared_pools

    def put_to_use(self, file: model.Config, *, discard: bool = False, starting: bool = False) -> None:
        """Use `file` as a reload does when every worker is ready."""
        plan = self.live.plan(file, discard=discard)
        self.live.configure(plan.config)
        self._use(plan.config, starting=starting)
        self.file = file
        self.live.use(plan)

    def _use(self, config: model.Config, *, starting: bool = False) -> None:
        addresses = [
            model.ResolvedBackend(
                pool=pool.name,
                name=one.name,
                host=one.host,
                address=(one.host, one.port, ""),
                slot=self._slots.setdefault((pool.name, one.name), len(self._slots)),
            )
            for pool in config.pools
            for one in pool.backends
        ]
        self.states.configure(config, addresses, starting=starting)
        if self.live.everywhere is not None:
            self.everywhere.configure()

    def change(self, name: str = "a", *, everywhere: bool = False, **change: Any) -> list[str]:
        asked: dict[str, Any] = {"weight": None, "drained": None, **change}
        return asyncio.run(self.operator.change("api", name, everywhere=everywhere, **asked)).notes

    def in_use(self, name: str = "a") -> int:
        """Return the weight that workers use. It is 0 while the backend is drained."""
        return self.states.weight("api", name)


@pytest.fixture
def balancer(tmp_path: Path) -> Balancer:
    return Balancer(tmp_path, file_with(a=3, b=1))


def test_a_local_weight_applies_again_when_the_shared_weight_ends(balancer: Balancer) -> None:
    balancer.change(weight=7)
    balancer.everywhere.say("a", weight=5)
    assert balancer.in_use() == 5
    balancer.everywhere.say("a", weight=5, drained=True)
    assert balancer.in_use() == 0
    balancer.everywhere.say("a")
    assert balancer.in_use() == 7
    balancer.everywhere.say("z", weight=5)
    assert balancer.in_use("b") == 1


@pytest.mark.parametrize(
    ("entry", "lives", "asked", "everywhere"),
    [
        (backend("a", host="10.0.0.7"), "in the file", None, False),
        (backend("a", host="10.0.0.7"), "shared", None, True),
        (backend("a", host="10.0.0.7"), "deployed", None, True),
        (backend("a", host="10.0.0.7"), "shared", False, False),
        (backend("a", host="127.0.0.2"), "shared", None, False),
        (backend("a", host="::1"), "deployed", None, False),
        (backend("a", host="localhost"), "shared", None, False),
        (model.Backend(name="a", path="/run/a.sock"), "shared", None, False),
        (backend("a", host="127.0.0.2"), "in the file", True, True),
    ],
)
def test_a_command_acts_where_its_backend_lives(
    tmp_path: Path, entry: model.Backend, lives: str, asked: bool | None, everywhere: bool
) -> None:
    file = file_of(model.Pool(name="api", backends=(entry,)))
    balancer = Balancer(tmp_path, replace(file, shared_pools=frozenset({"api"})) if lives == "shared" else file)
    balancer.operator.has_cluster_deployment = lambda pool: lives == "deployed"
    author = Author("alice@n1", "disk full")
    change = balancer.operator.change("api", "a", weight=None, drained=True, everywhere=asked, author=author)
    assert asyncio.run(change).everywhere == balancer.everywhere.drained("api", "a") == everywhere
    local = [(each.by, each.what, each.message) for each in balancer.operator.history.merged_with([])]
    assert local == ([] if everywhere else [("alice@n1", "drain api a", "disk full")])


def test_an_undrain_mentions_a_slow_start_that_still_lasts(balancer: Balancer) -> None:
    balancer.put_to_use(
        file_of(model.Pool(name="api", slow_start=30.0, backends=file_with(a=3, b=1, c=1).pools[0].backends))
    )
    assert balancer.change("c", drained=True) == []
    assert balancer.change("c", drained=False) == ["it gets only 10% of its share now (slow start, or slow answers)"]


def test_a_local_drain_continues_when_the_shared_drain_ends(balancer: Balancer) -> None:
    balancer.change(drained=True)
    balancer.everywhere.say("a", drained=True)
    assert balancer.change(drained=False, everywhere=True) == [
        "here it stays drained: that was begun at this balancer alone, and ends with --local"
    ]
    assert balancer.in_use() == 0
    assert balancer.change(drained=False) == []
    assert balancer.in_use() == 3


def test_the_end_of_a_shared_weight_reports_the_local_weight(balancer: Balancer) -> None:
    balancer.change(weight=7)
    assert balancer.change(weight=5, everywhere=True) == []
    assert balancer.change(weight="file", everywhere=True) == [
        "here it has weight 7, which was set at this balancer alone"
    ]
    assert balancer.in_use() == 7


@pytest.mark.parametrize("weight", [0, 5, 7, "file"])
def test_a_local_weight_is_refused_while_there_is_a_shared_weight(balancer: Balancer, weight: LiveWeight) -> None:
    balancer.everywhere.say("a", weight=5)
    with pytest.raises(RefusedChangeError, match=r"weight 5 in the whole cluster, said at `lb2`.*--cluster"):
        balancer.change(weight=weight)
    assert (balancer.in_use(), len(balancer.live.changes)) == (5, 0)
    balancer.change("b", weight=9)
    assert balancer.in_use("b") == 9


def test_a_local_undrain_is_refused_during_a_shared_drain(balancer: Balancer) -> None:
    balancer.change(drained=True)
    balancer.everywhere.say("a", drained=True)
    with pytest.raises(RefusedChangeError, match=r"drained in the whole cluster.*undrain POOL BACKEND --cluster"):
        balancer.change(drained=False)
    assert balancer.live.changes.drained("api", "a")
    with pytest.raises(RefusedChangeError):
        balancer.change(drained=False, weight=9)
    assert balancer.live.changes.weight("api", "a") is None
    balancer.change(drained=True, weight=9)
    balancer.everywhere.say("a")
    balancer.change(drained=False)
    assert balancer.in_use() == 9


def test_shared_changes_of_an_unknown_backend_can_only_be_removed(balancer: Balancer) -> None:
    for change in ({"drained": True}, {"weight": 2}, {"drained": False}, {"weight": "file"}):
        with pytest.raises(UnknownBackendError, match="there are: `a`, `b`"):
            balancer.change("z", everywhere=True, **change)
    balancer.everywhere.say("z", weight=4, drained=True)
    for change in ({"drained": True}, {"weight": 2}, {"weight": 2, "drained": False}):
        with pytest.raises(UnknownBackendError):
            balancer.change("z", everywhere=True, **change)
    balancer.change("z", everywhere=True, drained=False)
    balancer.change("z", everywhere=True, weight="file")
    assert not balancer.everywhere.said
    with pytest.raises(UnknownBackendError, match="no pool `web`; there are: `api`"):
        asyncio.run(balancer.operator.change("web", "a", weight=1, drained=None, everywhere=True))


def test_a_balancer_without_other_balancers_refuses_shared_changes(tmp_path: Path) -> None:
    alone = Balancer(tmp_path, file_with(a=3), alone=True)
    with pytest.raises(RefusedChangeError, match="has no `coordination`"):
        alone.change(drained=True, everywhere=True)
    assert (alone.in_use(), len(alone.live.changes)) == (3, 0)
    alone.change(drained=True)
    assert alone.in_use() == 0
    assert asyncio.run(alone.operator.differs()) == ["pool api: backend a: drained"]


def test_a_shared_change_without_an_answer_changes_nothing_locally(balancer: Balancer) -> None:
    balancer.everywhere.fault = OutOfReachError("nobody answers")
    with pytest.raises(OutOfReachError):
        balancer.change(drained=True, everywhere=True)
    assert balancer.in_use() == 3
    balancer.change(drained=True)
    assert balancer.in_use() == 0


def test_a_new_weight_in_the_file_ends_only_the_local_weight(balancer: Balancer) -> None:
    balancer.change("a", weight=7, drained=True)
    balancer.change("b", drained=True)
    balancer.everywhere.say("b", weight=5)
    balancer.put_to_use(file_with(a=4, b=1))
    assert (balancer.in_use("a"), balancer.in_use("b")) == (0, 0)
    balancer.put_to_use(file_with(a=4, b=2))
    balancer.change("a", drained=False)
    balancer.change("b", drained=False)
    assert (balancer.in_use("a"), balancer.in_use("b")) == (4, 5)
    balancer.everywhere.say("b")
    assert balancer.in_use("b") == 2


def test_discarding_ends_local_changes_and_keeps_shared_changes(balancer: Balancer) -> None:
    balancer.change("a", weight=7, drained=True)
    balancer.change("b", weight=7, drained=True)
    balancer.everywhere.say("a", weight=5)
    balancer.everywhere.say("b", drained=True)
    balancer.put_to_use(balancer.file, discard=True)
    assert (balancer.in_use("a"), balancer.in_use("b")) == (5, 0)
    balancer.everywhere.say("a")
    balancer.everywhere.say("b")
    assert (balancer.in_use("a"), balancer.in_use("b")) == (3, 1)


def test_a_shared_change_applies_to_a_new_backend_before_its_first_request(balancer: Balancer) -> None:
    balancer.everywhere.say("c", drained=True)
    balancer.everywhere.say("d", weight=9)
    balancer.told.clear()
    balancer.put_to_use(file_with(a=3, b=1, c=1, d=1))
    assert (balancer.in_use("c"), balancer.in_use("d")) == (0, 9)
    held = {standing.slot: standing for message in balancer.told for standing in message.changes}
    drained = held[balancer._slots["api", "c"]]
    assert (drained.eligible, held[balancer._slots["api", "d"]].weight) == (False, 9)


def test_saved_local_and_shared_changes_apply_from_the_start(tmp_path: Path) -> None:
    before = Balancer(tmp_path, file_with(a=3, b=1, c=1))
    before.change("a", weight=7)
    before.change("b", weight=7)

    class SaysAlready(Everywhere):
        def __init__(self) -> None:
            super().__init__()
            self.said = {("api", "b"): (5, False), ("api", "c"): (None, True)}

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(f"{__name__}.Everywhere", SaysAlready)
        after = Balancer(tmp_path, file_with(a=3, b=1, c=1))
    assert [after.in_use(name) for name in "abc"] == [7, 5, 0]


def test_the_list_of_differences_includes_shared_changes(balancer: Balancer) -> None:
    balancer.change("a", weight=7)
    balancer.everywhere.say("b", weight=5)
    assert asyncio.run(balancer.operator.differs()) == [
        "pool api: backend a: live weight 7 instead of 3",
        "b of 2",
    ]
    values = balancer.operator.values
    assert (values.weight("api", "b"), values.weight_by("api", "b"), values.weight_by("api", "a")) == (
        5,
        "cluster",
        "balancer",
    )


def test_shared_changes_for_a_pool_wait_until_the_pool_is_in_use(balancer: Balancer) -> None:
    """The live changes already have the new configuration, but the standings do not have it yet."""
    config = file_of(*balancer.file.pools, model.Pool(name="new", backends=(backend("n"),)))
    balancer.live.configure(config)
    balancer.everywhere.said["new", "n"] = None, True
    balancer.everywhere.configure()
    balancer._use(config)
    assert balancer.states.weight("new", "n") == 0


def test_changes_are_refused_during_an_upgrade(balancer: Balancer) -> None:
    async def run() -> None:
        upgrading = asyncio.ensure_future(balancer.operator.upgrade())
        await balancer.starting.wait()
        for change in (
            balancer.operator.change("api", "a", weight=7, drained=None),
            balancer.operator.reload(dry_run=False, discard_live=False),
            balancer.operator.upgrade(),
        ):
            with pytest.raises(RefusedChangeError, match="an upgrade is under way"):
                await change
        assert (await balancer.operator.reload(dry_run=True, discard_live=False)).ok
        balancer.started.set()
        with pytest.raises(RefusedChangeError, match="it has no teeth"):
            await upgrading
        await balancer.operator.change("api", "a", weight=7, drained=None)

    asyncio.run(run())
    assert balancer.in_use() == 7


def test_a_weight_that_is_set_during_a_reload_applies_after_the_reload(balancer: Balancer) -> None:
    plan = balancer.live.plan(file_with(a=3, b=2))
    balancer.change("a", weight=7)
    balancer.change("b", weight=9)
    balancer.live.configure(plan.config)
    balancer._use(plan.config)
    balancer.live.use(plan)
    assert (balancer.in_use("a"), balancer.in_use("b")) == (7, 2), "the entry of b has changed, which ends its weight"
    assert list(balancer.live.changes.in_effect) == [("api", "a")]
