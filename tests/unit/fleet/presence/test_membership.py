"""The problems of the cluster appear after a short time, and end with their cause."""

import asyncio
from typing import Any

import pytest
from structlog.testing import capture_logs

from balancer.cluster.tolerance import Tolerance
from balancer.fleet.member.messages import MemberReport
from balancer.fleet.presence.membership import ELECTION, RESTART, Membership
from balancer.fleet.presence.nodes import Nodes
from tests.unit.fleet.virtual_store import Store, run, until


def report(*, leader: int = 1, members: tuple[str, ...] = ("n1",), **state: Any) -> MemberReport:
    return MemberReport(False, bool(leader), 1, 1, 1, (0, 0, 0), 0.0, leader=leader, members=members, **state)


def test_a_state_reported_by_the_member_becomes_a_problem_only_if_it_lasts() -> None:
    async def scenario(store: Store) -> None:
        link = store.link("n1")
        nodes = Nodes(link)
        membership = Membership(link, nodes)
        running = asyncio.gather(nodes.run(), membership.run())

        async def after(seconds: float, state: MemberReport | None) -> list[str]:
            for _ in range(round(seconds)):
                if link.member is not None and state is not None:
                    link.member.reported(state)
                await asyncio.sleep(1)
            return [f"{each.kind}: {each.text}" for each in membership.problems()]

        assert await after(RESTART + 2, report()) == []
        lonely = report(leader=0, members=("n1", "n2"), unreached={"n2": "refused", "stranger": "refused"})
        assert await after(ELECTION - 1, lonely) == []
        assert await after(3, lonely) == [
            "no_majority: no majority of its 2 members, so there is no leader: it cannot reach n2"
        ]
        assert (await after(2, report(members=("n1", "n2"))))[0].startswith("member_lost: it has lost n2")
        assert await after(2, report(members=("n1", "n2"), spares=("n2",))) == []
        assert (await after(2, report(full=True)))[0].startswith("store_full")
        for sizes, cause, remedy in (((2**28, 9), "keys", "kv del"), ((9, 2**28), "ZooKeeper nodes", "deleteall")):
            assert f"locks: {cause} take 256.0 MiB" in (await after(2, report(full=True, sizes=sizes)))[0]
            assert remedy in membership.problems()[0].remedy
        assert (await after(2 * RESTART, None))[0].startswith("cut_off: the member of this balancer does not serve")
        assert await after(2, report()) == []
        assert (await after(2, report(slow_sync=1.5)))[0].startswith("disk_slow")
        assert await after(2, report(foreign=("10.0.0.1:7001",))) == [
            "other_cluster: members of another cluster run at 10.0.0.1:7001, and this member refuses them"
        ]
        forgotten = report(tolerance=Tolerance(failures=0, members=3, learners=("n3",)))
        assert await after(RESTART - 1, forgotten) == []
        assert await after(3, forgotten) == [
            "tolerance_low: no machine may fail, although 3 members should tolerate 1: n3 has no vote"
        ]
        assert membership.problems()[0].remedy == "Run `balancer cluster members promote n3`."
        running.cancel()
        await asyncio.wait([running])

    with capture_logs() as lines:
        run(scenario)
    events = [line["event"] for line in lines if line["event"].startswith("cluster.")]
    assert events == ["cluster.majority_lost", "cluster.majority_returned", "cluster.tolerance_low"]


@pytest.mark.parametrize(("election", "errors"), [(RESTART - 2, []), (RESTART + 2, ["cluster.majority_lost"])])
def test_a_starting_member_logs_no_error_for_its_wait_and_its_first_election(election, errors) -> None:
    async def scenario(store: Store) -> None:
        link = store.link("n1")
        link.member.report = None
        running = asyncio.create_task(Membership(link, Nodes(link)).run())
        await asyncio.sleep(2 * RESTART + 0.5)
        for _ in range(round(election)):
            link.member.reported(report(leader=0, members=("n1", "n2")))
            await asyncio.sleep(1)
        running.cancel()
        await asyncio.wait([running])

    with capture_logs() as lines:
        run(scenario)
    assert [line["event"] for line in lines if line["log_level"] == "error"] == errors


def test_an_etcd_that_does_not_answer_is_a_problem_until_it_answers() -> None:
    async def scenario(store: Store) -> None:
        link = store.link("n1", embedded=False)
        nodes = Nodes(link)
        membership = Membership(link, nodes)
        running = asyncio.gather(nodes.run(), membership.run())
        await asyncio.sleep(2 * RESTART)
        assert (membership.problems(), membership.obstacle) == ([], "")
        link.wire.cut()
        await asyncio.sleep(2 * RESTART)
        assert [each.text for each in membership.problems()] == ["this balancer cannot reach any member of the etcd"]
        link.wire.mend()
        await until(lambda: not membership.problems())
        running.cancel()
        await asyncio.wait([running])

    run(scenario)
