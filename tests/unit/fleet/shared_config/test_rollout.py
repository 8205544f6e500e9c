"""Pushes to scripted balancers, on a virtual clock."""

import asyncio

import pytest

from balancer.admin.authors import Author
from balancer.admin.shared_config import KEPT, Base, Conflict, Push, PushRequest, base_in, with_base
from balancer.admin.tokens import Tokens
from balancer.fleet.keys import HISTORY, PUSH, VERSIONS
from balancer.fleet.presence.report import Report
from balancer.fleet.protection import Keyring
from balancer.fleet.shared_config.orders import Order, Verdict, shortened
from balancer.fleet.shared_config.rollout import Balancers, Rollout
from balancer.fleet.shared_config.stored_versions import StoredVersions
from tests.unit.fleet.virtual_store import Store, run

TOKEN = "0123456789abcdef" * 2


class Cluster:
    """`verdicts` has the answer of each running balancer. With None, the balancer stops when it is asked."""

    def __init__(self, store: Store, **verdicts: Verdict | None) -> None:
        self.stored = StoredVersions(store.keys("n1"), Keyring(Tokens(TOKEN)))
        self.client = self.stored.client
        self.verdicts = verdicts
        self.known = set(verdicts)
        self.unreached: list[str] = []

    async def _ask(self, name: str, _order: Order) -> Verdict | None:
        await asyncio.sleep(1)
        return self.verdicts[name] or self.verdicts.pop(name)

    async def push(self, text: str = "routes: []\n", base: Base | None = None, **options) -> Push:
        balancers = Balancers(
            running=self.verdicts.keys,
            reports=lambda: dict.fromkeys(self.verdicts, Report(release="1.0")),
            missing=lambda: asyncio.sleep(0, sorted(self.known - self.verdicts.keys())),
            unreached=lambda: asyncio.sleep(0, self.unreached),
            ask=self._ask,
        )
        request = PushRequest(name="site", text=text, **options)
        rollout = Rollout(request, self.stored, balancers, author=Author("alice@n1", "a ban"), base=base, known=None)
        await rollout.run()
        return rollout.push


@pytest.mark.parametrize("after", [0.5, 10], ids=["during the dry runs", "after them"])
def test_a_balancer_that_returns_is_asked_too(after: float) -> None:
    async def scenario(store: Store) -> None:
        cluster = Cluster(store, n1=Verdict())
        cluster.unreached = ["n2"]
        asyncio.get_running_loop().call_later(after, cluster.verdicts.update, {"n2": Verdict(problems=["no file"])})
        assert (await cluster.push()).summary == "refused by n2; nothing was changed"

    run(scenario)


def test_only_force_leaves_out_a_balancer_that_runs_outside_the_cluster() -> None:
    async def scenario(store: Store) -> None:
        cluster = Cluster(store, n1=Verdict())
        cluster.unreached = ["n2"]
        assert "running, but not reached through the cluster: n2" in (await cluster.push()).summary
        assert (await cluster.push(force=True)).result == "done"

    run(scenario)


@pytest.mark.parametrize(("includes", "result"), [(False, "refused"), (True, "done")])
def test_a_push_without_one_balancer_needs_the_check_of_another(includes: bool, result: str) -> None:
    async def scenario(store: Store) -> None:
        push = await Cluster(store, n1=Verdict(includes=includes), n2=None).push()
        assert (push.result, push.stored is None) == (result, not includes)
        assert any(line.startswith("n2: is not running") for line in push.lines)

    run(scenario)


def base_of(push: Push) -> Base | None:
    return base_in(with_base("", "site", push.stored), "site")


def test_a_stale_base_is_refused_unless_nothing_would_be_undone() -> None:
    async def scenario(store: Store) -> None:
        cluster = Cluster(store, n1=Verdict())
        first = base_of(await cluster.push("one", Base(7)))  # an empty cluster has nothing to lose
        await cluster.push("two", first)
        for base in (first, Base(1)):
            stale = await cluster.push("three", base, force=True)
            assert (stale.result, stale.conflict) == ("refused", Conflict(base=1, current=2))
            assert stale.lines[0].startswith("version 2 was pushed by alice@n1")
        assert (await cluster.push("three", Base(2, "0" * 12))).conflict == Conflict(base=0, current=2)
        assert "is unchanged" in (await cluster.push("two", first)).summary
        await cluster.push("one", Base(2), restores=1)
        assert (await cluster.push("four", first)).stored.number == 4
        for number in range(KEPT):
            await cluster.push(str(number))
        assert (await cluster.push("late", first)).conflict == Conflict(base=0, current=4 + KEPT)

    run(scenario)


def test_a_push_that_was_overtaken_stores_nothing() -> None:
    async def scenario(store: Store) -> None:
        cluster = Cluster(store, n1=Verdict())
        first = base_of(await cluster.push("one"))
        slow = Cluster(store, n1=Verdict(), n2=Verdict(), n3=Verdict())
        overtaken = asyncio.create_task(slow.push("slow", first))
        await asyncio.sleep(0.5)
        await cluster.client.delete(PUSH.prefix)
        assert (await cluster.push("quick", first)).stored.number == 2
        assert ((await overtaken).result, overtaken.result().stored) == ("rolled_back", None)

    run(scenario)


def test_a_new_version_and_its_entry_in_the_history_have_one_revision() -> None:
    async def scenario(store: Store) -> None:
        cluster = Cluster(store, n1=Verdict())
        await cluster.push()
        version = await cluster.client.get(VERSIONS.prefix + "site")
        await cluster.push()
        (entry,) = (await cluster.client.get_prefix(HISTORY.prefix)).kvs
        assert entry.mod_revision == version.mod_revision
        assert b"config push site: version 1" in entry.value

    run(scenario)


def test_a_long_refusal_arrives_whole() -> None:
    async def scenario(store: Store) -> None:
        problems = [f"{'x' * 1200}\n  was: old{number}" for number in range(30)]
        push = await Cluster(store, n1=Verdict(problems=shortened(problems, len(problems)))).push()
        assert push.lines[-2:] == ["n1: " + "x" * 1200, "n1:   was: old29"]
        assert shortened(["x" * 10**6, "y"]) == ["x" * 40_000, "and 1 more"]

    run(scenario)
