"""Pushes to scripted balancers, on a virtual clock."""

import asyncio

import pytest

from balancer.admin.shared_config import Push, PushRequest
from balancer.daemon.cluster.report import Report
from balancer.daemon.shared_config.orders import Order, Verdict
from balancer.daemon.shared_config.rollout import Balancers, Rollout
from tests.unit.daemon.cluster.virtual_store import Store, run

TOKEN = "0123456789abcdef" * 2


class Cluster:
    """`verdicts` has the answer of each running balancer. With None, the balancer stops when it is asked."""

    def __init__(self, store: Store, **verdicts: Verdict | None) -> None:
        self.client, _ = store.client()
        self.verdicts = verdicts
        self.known = set(verdicts)
        self.unreached: list[str] = []

    async def _ask(self, name: str, _order: Order) -> Verdict | None:
        await asyncio.sleep(1)
        return self.verdicts[name] or self.verdicts.pop(name)

    async def push(self, text: str = "routes: []\n", **options) -> Push:
        balancers = Balancers(
            running=self.verdicts.keys,
            reports=lambda: dict.fromkeys(self.verdicts, Report(release="1.0")),
            missing=lambda: asyncio.sleep(0, sorted(self.known - self.verdicts.keys())),
            unreached=lambda: asyncio.sleep(0, self.unreached),
            ask=self._ask,
        )
        rollout = Rollout(Push(id="1"), PushRequest(name="site", text=text, **options), self.client, balancers, None)
        await rollout.run(TOKEN)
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
