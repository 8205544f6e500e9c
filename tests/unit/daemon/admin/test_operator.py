"""An operator's changes, for this balancer and for the whole cluster: which apply, also after reloads, and which are
refused.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from balancer.admin.authors import Author
from balancer.admin.changes import LiveWeight, NewBackend, OutOfReachError, RefusedChangeError, UnknownBackendError
from balancer.config import model
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.deployed import Deployed
from balancer.fleet.decisions.record import Position
from tests.support.daemons.admin_address import backend, file_of
from tests.support.running.virtual_loop import run_virtually
from tests.unit.fleet.deciding_balancer import FILE, Balancer, balancers, file_with
from tests.unit.fleet.virtual_store import Store, run, until


def in_cluster(folder: Path, scenario: Callable[[Balancer], Awaitable[None]], file: model.Config = FILE) -> None:
    async def with_balancer(store: Store) -> None:
        async with balancers(store, folder, "n1", file=file) as (only,):
            await scenario(only)

    run(with_balancer)


@pytest.fixture
def alone(tmp_path: Path) -> Balancer:
    return Balancer(None, "n1", tmp_path)


def change(balancer: Balancer, name: str = "a", **asked: Any) -> list[str]:
    return run_virtually(balancer.change(name, **asked)).notes


# ---- the cluster's decisions and local ones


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
    async def scenario(balancer: Balancer) -> None:
        if lives == "deployed":
            deployed = Deployed(backends=(entry,), file=())
            stored = Decision(
                kind="deployment", pool="web", name="", deployed=deployed, id="1", is_shared=True, signature="s"
            )
            balancer.live.take([stored], 0, Position(), {})
        outcome = await balancer.change(drained=True, everywhere=asked, author=Author("alice@n1", "disk full"))
        assert outcome.everywhere == everywhere
        assert balancer.live.values.drained_by("web", "a") == ("cluster" if everywhere else "balancer",)
        local = [(each.by, each.what, each.message) for each in balancer.operator.history.merged_with([])]
        assert local == ([] if everywhere else [("alice@n1", "drain web a", "disk full")])

    file = file_of(model.Pool(name="web", backends=(entry,)))
    in_cluster(tmp_path, scenario, replace(file, shared_pools=frozenset({"web"})) if lives == "shared" else file)


def test_the_last_weight_wins_in_either_scope(tmp_path: Path) -> None:
    async def scenario(balancer: Balancer) -> None:
        steps: list[tuple[LiveWeight, bool, int, str | None]] = [
            (7, False, 7, "balancer"),
            (5, True, 5, "cluster"),
            (0, False, 0, "balancer"),
            (5, True, 5, "cluster"),
            ("file", False, 3, None),
            (3, True, 3, "cluster"),
            (7, False, 7, "balancer"),
            ("file", True, 3, None),
        ]
        for weight, everywhere, in_use, by in steps:
            await balancer.change(weight=weight, everywhere=everywhere)
            assert (balancer.in_use(), balancer.live.values.weight_by("web", "a")) == (in_use, by)
        assert balancer.live.words() == []

    in_cluster(tmp_path, scenario)


def test_the_last_drain_or_undrain_wins_in_either_scope(tmp_path: Path) -> None:
    async def scenario(balancer: Balancer) -> None:
        for drained, everywhere, by in [
            (True, False, ("balancer",)),
            (False, True, ()),
            (True, False, ("balancer",)),
            (True, True, ("cluster",)),
            (False, False, ()),
            (True, True, ("cluster",)),
            (True, False, ("balancer", "cluster")),
            (False, True, ()),
        ]:
            await balancer.change(drained=drained, everywhere=everywhere)
            assert (balancer.in_use(), balancer.live.values.drained_by("web", "a")) == (0 if drained else 3, by)

    in_cluster(tmp_path, scenario)


@pytest.mark.parametrize("weight", [0, 5, 7, "file"])
def test_a_weight_needs_a_scope_while_the_cluster_has_one(tmp_path: Path, weight: LiveWeight) -> None:
    async def scenario(balancer: Balancer) -> None:
        await balancer.weigh(5)
        with pytest.raises(
            RefusedChangeError, match=r"weight 5 .*in the whole cluster, set by `n1`.*--cluster.*--local"
        ):
            await balancer.change(weight=weight)
        assert (balancer.in_use(), len(balancer.live.changes)) == (5, 1)
        await balancer.change("b", weight=9)
        assert balancer.in_use("b") == 9

    in_cluster(tmp_path, scenario)


def test_an_undrain_needs_a_scope_during_a_shared_drain(tmp_path: Path) -> None:
    async def scenario(balancer: Balancer) -> None:
        await balancer.drain()
        with pytest.raises(RefusedChangeError, match=r"drained in the whole cluster.*--cluster.*--local"):
            await balancer.change(drained=False, weight=9)
        assert balancer.says() == (None, True)
        await balancer.change(drained=True, weight=9)
        await balancer.drain(False)
        assert balancer.in_use() == 9

    in_cluster(tmp_path, scenario)


def test_decisions_about_an_absent_backend_can_be_ended_but_not_begun(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with (
            balancers(store, tmp_path, "n1") as (balancer,),
            balancers(store, tmp_path, "n2", file=file_with(z=1)) as (other,),
        ):
            with pytest.raises(UnknownBackendError, match="there are: `a`, `b`"):
                await balancer.drain(name="z")
            await other.change("z", weight=4, drained=True, everywhere=True)
            await until(balancer.live.words)
            await balancer.drain(False, "z")
            await until(lambda: other.says("z") == (4, False))
            await balancer.weigh("file", "z")
            await until(lambda: other.says("z") == (None, False))
            assert balancer.live.words() == other.live.words() == []

    run(scenario)


def test_a_balancer_without_other_balancers_refuses_shared_changes(alone: Balancer) -> None:
    with pytest.raises(RefusedChangeError, match="has no `coordination`"):
        change(alone, drained=True, everywhere=True)
    assert (alone.in_use(), len(alone.live.changes)) == (3, 0)
    change(alone, drained=True)
    assert alone.in_use() == 0
    assert asyncio.run(alone.operator.differs()) == ["pool web: backend a: drained"]


def test_a_shared_change_without_an_answer_changes_nothing_locally(tmp_path: Path) -> None:
    async def scenario(balancer: Balancer) -> None:
        balancer.link.wire.snap()
        with pytest.raises(OutOfReachError):
            await balancer.drain()
        assert balancer.in_use() == 3
        await balancer.change(drained=True)
        assert balancer.in_use() == 0

    in_cluster(tmp_path, scenario)


def test_a_new_weight_in_the_file_ends_only_the_local_weight(tmp_path: Path) -> None:
    async def scenario(balancer: Balancer) -> None:
        await balancer.change("a", weight=7, drained=True)
        await balancer.change("b", drained=True)
        await balancer.weigh(5, "b")
        balancer.load(file_with(a=4, b=2))
        assert (balancer.in_use("a"), balancer.in_use("b")) == (0, 0)
        await balancer.change("a", drained=False)
        await balancer.change("b", drained=False)
        assert (balancer.in_use("a"), balancer.in_use("b")) == (4, 5)
        await balancer.weigh("file", "b")
        assert balancer.in_use("b") == 2

    in_cluster(tmp_path, scenario)


def test_the_clusters_weight_applies_again_when_the_file_ends_a_local_one(tmp_path: Path) -> None:
    async def scenario(balancer: Balancer) -> None:
        await balancer.weigh(5)
        await balancer.change(weight=7, everywhere=False)
        balancer.load(file_with(a=4))
        assert (balancer.in_use(), balancer.says()) == (5, (5, False))

    in_cluster(tmp_path, scenario)


def test_discarding_ends_local_changes_and_keeps_shared_changes(tmp_path: Path) -> None:
    async def scenario(balancer: Balancer) -> None:
        await balancer.weigh(5)
        await balancer.drain(name="b")
        await balancer.change("a", weight=7, drained=True, everywhere=False)
        await balancer.change("b", weight=7, drained=False, everywhere=False)
        plan = balancer.load(FILE, discard=True)
        assert (balancer.says("a"), balancer.says("b")) == ((5, False), (None, True))
        assert (balancer.in_use("a"), balancer.in_use("b")) == (5, 0)
        assert len(plan.ended) == 4

    in_cluster(tmp_path, scenario)


def test_a_shared_change_applies_to_a_new_backend_before_its_first_request(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        file = file_with(a=3, d=1, e=1)
        async with (
            balancers(store, tmp_path, "n1") as (balancer,),
            balancers(store, tmp_path, "n2", file=file) as (other,),
        ):
            await other.drain(name="d")
            await other.weigh(9, "e")
            await until(lambda: len(balancer.live.changes) == 2)
            balancer.load(file)
            held = {standing.slot: standing for message in balancer.told for standing in message.changes}
            assert (held[balancer.slots["web", "d"]].eligible, held[balancer.slots["web", "e"]].weight) == (False, 9)

    run(scenario)


def test_a_shared_change_waits_until_the_standings_have_its_pool(tmp_path: Path) -> None:
    async def scenario(balancer: Balancer) -> None:
        plan = balancer.live.plan(file_of(*FILE.pools, model.Pool(name="new", backends=(backend("n"),))))
        balancer.live.configure(plan.config)
        await balancer.changes.decide([Decision(kind="drain", pool="new", name="n")], Author("ann", ""))
        balancer.use(plan)
        assert balancer.standings.weight("new", "n") == 0

    in_cluster(tmp_path, scenario)


def test_the_list_of_differences_includes_shared_changes(tmp_path: Path) -> None:
    async def scenario(balancer: Balancer) -> None:
        await balancer.change("a", weight=7)
        await balancer.weigh(5, "b")
        local, shared = await balancer.operator.differs()
        assert local == "pool web: backend a: live weight 7 instead of 3"
        assert shared.startswith("pool web: backend b: weight 5 instead of 1 in the whole cluster, set by `n1` (")

    in_cluster(tmp_path, scenario)


# ---- at one balancer


def test_weight_and_drain_change_independently(alone: Balancer) -> None:
    for asked, wanted in (
        ({"weight": 7}, (7, False)),
        ({"drained": True}, (7, True)),
        ({"weight": 0}, (0, True)),
        ({"weight": "file"}, (None, True)),
        ({"weight": 9, "drained": False}, (9, False)),
        ({"weight": 3}, (None, False)),
    ):
        change(alone, **asked)
        assert (alone.says(), alone.says("b")) == (wanted, (None, False))
    assert not alone.live.changes, "the weight of the file is no change"


@pytest.mark.parametrize(
    ("pool", "name", "code", "told"),
    [("wep", "a", "unknown_pool", "`web`"), ("web", "z", "unknown_backend", "`a`, `b`, `c`")],
)
def test_the_error_for_an_unknown_name_lists_the_known_names(
    alone: Balancer, pool: str, name: str, code: str, told: str
) -> None:
    for command in (alone.operator.change(pool, name, weight=1, drained=None), alone.operator.delete(pool, name)):
        with pytest.raises(UnknownBackendError, match=f"there are: {told}$") as refused:
            asyncio.run(command)
        assert refused.value.code == code


def test_the_error_for_an_unknown_name_lists_only_a_few_of_many_names() -> None:
    assert str(UnknownBackendError("web", "x", (f"n{number}" for number in range(2000)))).endswith(
        "`n4` and 1,995 more"
    )


def test_deleting_an_added_backend_also_deletes_its_live_changes(alone: Balancer) -> None:
    asyncio.run(alone.operator.add("web", NewBackend(address="127.0.0.1:9", name="d")))
    change(alone, "d", weight=5, drained=True)
    assert alone.says("d") == (5, True)
    asyncio.run(alone.operator.delete("web", "d"))
    assert not alone.live.changes
    assert list(alone.live.backends()["web"]) == ["a", "b", "c"]


def test_a_backend_of_the_file_is_not_deleted(alone: Balancer) -> None:
    with pytest.raises(RefusedChangeError, match="drain it"):
        asyncio.run(alone.operator.delete("web", "a"))


def test_of_two_simultaneous_backends_with_one_name_only_one_is_added(alone: Balancer) -> None:
    update_pools = alone.update_pools

    async def slowly(*names: Any, **options: Any) -> object:
        await asyncio.sleep(1)
        return await update_pools(*names, **options)

    async def scenario() -> None:
        adding = (alone.operator.add("web", NewBackend(address=f"127.0.0.1:{port}", name="d")) for port in (8, 9))
        _, second = await asyncio.gather(*adding, return_exceptions=True)
        assert isinstance(second, RefusedChangeError)
        assert alone.live.entry("web", "d").port == 8

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(alone, "update_pools", slowly)
        run_virtually(scenario())


def test_an_undrain_mentions_a_slow_start_that_still_lasts(alone: Balancer) -> None:
    alone.load(file_of(model.Pool(name="web", slow_start=30.0, backends=file_with(a=3, d=1).pools[0].backends)))
    assert change(alone, "d", drained=True) == []
    assert change(alone, "d", drained=False) == ["it gets only 10% of its share now (slow start, or slow answers)"]


def test_changes_are_refused_during_an_upgrade(alone: Balancer) -> None:
    async def scenario() -> None:
        upgrading = asyncio.ensure_future(alone.operator.upgrade())
        await alone.starting.wait()
        for command in (
            alone.change(weight=7),
            alone.operator.reload(dry_run=False, discard_live=False),
            alone.operator.upgrade(),
        ):
            with pytest.raises(RefusedChangeError, match="an upgrade is under way"):
                await command
        assert (await alone.operator.reload(dry_run=True, discard_live=False)).ok
        alone.started.set()
        with pytest.raises(RefusedChangeError, match="it has no teeth"):
            await upgrading
        await alone.change(weight=7)

    asyncio.run(scenario())
    assert alone.in_use() == 7


def test_a_weight_that_is_set_during_a_reload_applies_after_the_reload(alone: Balancer) -> None:
    plan = alone.live.plan(file_with(a=3, b=2))
    change(alone, "a", weight=7)
    change(alone, "b", weight=9)
    alone.use(plan)
    assert (alone.in_use("a"), alone.in_use("b")) == (7, 2), "the entry of b has changed, which ends its weight"
    assert alone.live.words() == ["pool web: backend a: live weight 7 instead of 3"]
