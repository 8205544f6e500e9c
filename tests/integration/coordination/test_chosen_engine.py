"""`pytest --engine` reaches every kind of member that tests start, and a real cluster works with Paxos.

The tests read the logs on the disks, because each engine writes its own kind of records.
"""

import asyncio
import sys
from pathlib import Path

import pytest

from balancer.client import Coordination
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.wal_replay import replay
from balancer.cluster.storage.wal_segment import read_segments
from tests.integration.coordination.real_members import running_members
from tests.support.cluster.coordination_own import Own
from tests.support.cluster.engines import VARIABLE
from tests.support.cluster.three_balancers import PATIENCE, configuration, put
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.etcd.etcd_member import MemberEtcd
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


def engines_in(data: Path) -> set[str]:
    """Return the engines whose records are in this data directory. Its member must have ended."""
    log = replay(read_segments(OsDisk(str(data))))[0]
    return {engine for engine, records in (("raft", log.entries), ("paxos", log.slots)) if records}


async def leader_of(client: Coordination) -> str:
    """Wait until a member leads, and return its URL."""
    while True:
        for server in await client.status():
            if server.status is not None and server.status.leader == server.status.header.member_id:
                return server.url
        await asyncio.sleep(0.02)


async def test_a_lock_outlives_the_leader_of_a_cluster_with_paxos(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(VARIABLE, "paxos")
    with Own(tmp_path, members=3) as own:
        async with asyncio.timeout(2 * PATIENCE), Coordination(own.urls, timeout=PATIENCE) as client:
            async with client.lock("job", ttl=2 * PATIENCE) as first:
                await client.put("key", "before")
                own.kill(own.urls.index(await leader_of(client)))
                assert (await client.get("key")).value == b"before"
                assert await client.get(first.key) is not None
            async with client.lock("job", ttl=2 * PATIENCE) as second:
                assert second.token > first.token
    assert [engines_in(tmp_path / f"n{number}") for number in range(3)] == [{"paxos"}] * 3


@pytest.fixture
def engine(request: pytest.FixtureRequest) -> str:
    """The engine that the command line of pytest names."""
    return str(request.config.getoption("engine"))


@pytest.mark.ci
@pytest.mark.both_engines
def test_the_engine_option_reaches_the_member_of_a_daemon(engine: str, tmp_path: Path) -> None:
    peer, client = free_ports(2)
    with Daemon(configuration("n1", {"n1": peer}, client, tmp_path / "data"), tmp_path) as daemon:
        assert wait_until(lambda: put(client), PATIENCE), daemon.stderr
        assert daemon.stop() == 0
    assert engines_in(tmp_path / "data") == {engine}


@pytest.mark.ci
@pytest.mark.both_engines
def test_the_engine_option_reaches_a_member_in_a_child_process(engine: str, tmp_path: Path) -> None:
    with Own(tmp_path) as own:
        assert wait_until(lambda: put(int(own.urls[0].rpartition(":")[2])), PATIENCE)
    assert engines_in(tmp_path / "n0") == {engine}


@pytest.mark.ci
@pytest.mark.both_engines
async def test_the_engine_option_reaches_a_member_in_the_process_of_the_test(engine: str, tmp_path: Path) -> None:
    async with MemberEtcd(tmp_path) as member, Coordination(member.url, timeout=PATIENCE) as client:
        await client.put("key", "value")
    assert engines_in(tmp_path / "member") == {engine}


@pytest.mark.ci
@pytest.mark.both_engines
async def test_fault_injection_tests_start_their_members_with_the_chosen_engine(engine: str, tmp_path: Path) -> None:
    async with running_members(tmp_path, ["n1"]) as members:
        await members.serve()
        await members["n1"].kill()
        assert engines_in(members["n1"].data) == {engine}
