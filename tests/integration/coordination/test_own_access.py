"""The balancer's own functions use private connections to its member, even if other clients need a log-in."""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import uvloop

from balancer.client import Coordination
from balancer.client.errors import NotReachedError, RefusedError
from balancer.client.kv import put
from balancer.cluster.store.requests import RangeRequest
from balancer.config.model import Bind, EmbeddedCluster, Log
from balancer.daemon.member_process.member_process import MemberProcess
from balancer.fleet.compaction import Bounds, Compaction
from balancer.fleet.link import MEMBER
from balancer.telemetry.aggregate import Aggregate
from tests.support.cluster.admin_token import ADMIN_TOKEN
from tests.support.cluster.engines import chosen_engine
from tests.support.cluster.three_balancers import PATIENCE, members_below
from tests.support.daemons.pausing import pause, resume
from tests.support.etcd.etcd_users import enable_users
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


@asynccontextmanager
async def running_member(folder: Path) -> AsyncIterator[MemberProcess]:
    """Run the only member of a cluster, as the supervisor does."""
    peer, client = (Bind(host="127.0.0.1", port=port) for port in free_ports(2))
    members = {"n1": f"127.0.0.1:{peer.port}"}
    cluster = EmbeddedCluster(
        name="n1", members=members, client=client, peer=peer, data_dir=str(folder / "data"), engine=chosen_engine()
    )
    member = MemberProcess(cluster, Log(), Aggregate())
    member.set_admin(ADMIN_TOKEN, "")
    running = asyncio.ensure_future(member.run())
    try:
        async with asyncio.timeout(PATIENCE):
            yield member
    finally:
        await member.stop()
        member.close()
        await running


def run(scenario: Callable[[MemberProcess], Awaitable[None]], folder: Path) -> None:
    async def running() -> None:
        async with running_member(folder) as member:
            await scenario(member)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:  # as in the supervisor
        runner.run(running())


@pytest.mark.ci
def test_a_balancer_reconnects_to_its_member_after_the_member_died_or_hung(tmp_path: Path) -> None:
    async def scenario(member: MemberProcess) -> None:
        async with Coordination(MEMBER, connect=member.connections.open, timeout=PATIENCE) as client:
            await client.put("a", "1")  # sent before the member serves
            async with client.watch("a") as watch, client.lock("l") as grant:
                assert grant.held
                (pid,) = members_below(os.getpid())
                os.kill(pid, signal.SIGKILL)
                await client.put("a", "2")
                assert (await anext(watch)).kv.value == b"2"
            (pid,) = members_below(os.getpid())
            pause(pid)
            async with Coordination(MEMBER, connect=member.connections.open, timeout=0.3) as impatient:
                with pytest.raises(NotReachedError, match=f"no complete answer from {MEMBER}"):
                    await impatient.get("a")
            resume(pid)
            found = await client.get("a")
            assert found is not None
            assert found.value == b"2"

    run(scenario, tmp_path)


def test_the_internal_user_of_a_balancer_can_change_only_the_balancer_keys(tmp_path: Path) -> None:
    """This restriction begins when users are enabled. Locks and watches from before that stay valid."""

    async def scenario(member: MemberProcess) -> None:
        async with Coordination(MEMBER, connect=member.connections.open, timeout=PATIENCE) as client:
            member.connections.allow_reading(["/services/"])
            async with (
                client.watch("/balancer/", prefix=True) as watch,
                client.lock("/balancer/lock", ttl=PATIENCE) as grant,
            ):
                await client.put("/services/a", "1")
                await asyncio.to_thread(enable_users, member.url, {})
                await client.put("/balancer/a", "1")
                while (await anext(watch)).kv.key != b"/balancer/a":
                    pass
                assert (await client.txn([grant.guard])).succeeded
                assert (await client.get_prefix("/services/")).kvs
                async with client.watch("/services/", prefix=True):
                    pass
                for call in (
                    client.put("/services/a", "2"),
                    client.delete("/services/a"),
                    client.get("/service"),
                    client.get_prefix("/"),
                    client.txn([], then=[put("/balancer/a", "2"), put("/balancer", "2")]),
                    client.add_member([], learner=True),
                ):
                    with pytest.raises(RefusedError, match="permission denied"):
                        await call
                await compacts(client)

    run(scenario, tmp_path)


async def compacts(client: Coordination) -> None:
    """Check that the duty of compaction works."""
    async with client.election("/balancer/duties/compaction").campaign("n1", ttl=PATIENCE) as leadership:
        work = asyncio.ensure_future(Compaction(client, Bounds(interval=0.05, look=0.01)).work(leadership.guard))
        revision = (await client.put("/balancer/a", "3")).header.revision
        with pytest.raises(RefusedError, match="compacted"):
            while not work.done():
                await client.range(RangeRequest(b"/balancer/a", revision=revision))
                await client.put("/balancer/a", "4")
        work.cancel()
