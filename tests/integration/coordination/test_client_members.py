"""Three real members: they publish their addresses for clients, clients learn these, and leaders are removed.

One test deletes many keys in one revision.
"""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from balancer.client import Coordination
from balancer.client.errors import NotReachedError
from balancer.client.kv import exists, put
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.large_deletions import LARGE
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import EventType
from tests.support.cluster.admin_token import ADMIN_TOKEN
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_fake import FakeGateway, ok
from tests.support.cluster.coordination_own import START_SECONDS, Own
from tests.support.cluster.engines import terms_per_election
from tests.support.network.ports import free_ports
from tests.support.running.polling import run_in_time

LONG_ELECTION = 3.0
"""An election timeout in seconds. It is so long that a busy machine causes no elections."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Own]:
    with Own(tmp_path_factory.mktemp("members"), members=3) as running:
        yield running


async def told(url: str) -> dict[str, list[str]]:
    """Return the client addresses of all members by name, as the member at `url` reports them."""
    async with Coordination([url]) as client:
        return {member.name: list(member.clientURLs) for member in await client.members()}


async def all_tell(cluster: Own) -> None:
    wanted = {f"n{number}": [url] for number, url in enumerate(cluster.urls)}
    for url in cluster.urls:
        while await told(url) != wanted:
            await asyncio.sleep(0.05)


async def leader_of(client: Coordination) -> int:
    """Return the id of the leader."""
    while True:
        for server in await client.status():
            if server.status is not None and server.status.leader == server.status.header.member_id:
                return server.status.leader
        await asyncio.sleep(0.02)


async def term_of(client: Coordination) -> int:
    """Return the newest term. Each election begins a new term."""
    return max(server.status.raftTerm for server in await client.status() if server.status is not None)


def members_command(url: str, *arguments: str) -> str:
    line = [sys.executable, "-m", "balancer", "cluster", "--endpoints", url, "members", *arguments]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.ci
def test_many_keys_are_deleted_by_their_prefix_and_by_their_lease(cluster: Own) -> None:
    """For every client, the deletion is one revision, even while the members still work on it."""
    keys = [b"many/%05d" % number for number in range(LARGE + 300)]

    async def fill(client: Coordination, lease: int) -> None:
        for start in range(0, len(keys), 100):
            await client.txn([], then=[put(key, b"value", lease=lease) for key in keys[start : start + 100]])

    async def scenario(urls: list[str]) -> None:
        async with Coordination(urls[:1]) as client, Coordination(urls[1:2]) as other:
            async with other.watch("many/", prefix=True) as watch:
                for by_lease in (False, True):
                    async with client.lease(60) as lease:
                        await fill(client, lease.id if by_lease else 0)
                        for key in keys:
                            assert (await anext(watch)).kv.key == key
                        before = await client.put("other", "value")
                        if not by_lease:
                            assert (await client.delete_prefix("many/")).deleted == len(keys)
                    assert not (await other.get_prefix("many/")).kvs
                    events = [await anext(watch) for _ in keys]
                    assert [event.kv.key for event in events] == keys
                    assert {event.type for event in events} == {EventType.DELETE}
                    assert {event.kv.mod_revision for event in events} == {before.header.revision + 1}
                past = await client.get_prefix("many/", revision=before.header.revision)
                assert [kv.key for kv in past.kvs] == keys

    run_in_time(lambda: scenario(cluster.urls))


@pytest.mark.ci
def test_every_member_knows_the_client_addresses_of_all_members_after_a_change(cluster: Own) -> None:
    async def scenario() -> None:
        await all_tell(cluster)
        shown = await asyncio.to_thread(members_command, cluster.urls[1])
        assert all(url in shown for url in cluster.urls), shown
        await asyncio.to_thread(cluster.kill, 2)
        cluster.urls[2] = f"http://127.0.0.1:{free_ports(1)[0]}"
        await asyncio.to_thread(cluster.restart, 2)
        await all_tell(cluster)

    run_in_time(scenario)


@pytest.mark.ci
def test_a_client_learns_all_addresses_and_survives_the_loss_of_its_first_member(cluster: Own) -> None:
    async def scenario() -> None:
        await all_tell(cluster)
        async with Coordination([cluster.urls[0]]) as client, Coordination([cluster.urls[0]], timeout=1.0) as without:
            await client.put("a", "1")
            await client.sync()
            asked = [server.url for server in client._endpoints.servers]
            assert (asked[0], sorted(asked)) == (cluster.urls[0], sorted(cluster.urls))
            await asyncio.to_thread(cluster.kill, 0)
            found = await client.get("a")
            assert found is not None
            await client.put("a", "2")
            with pytest.raises(NotReachedError):
                await without.get("a")
            await asyncio.to_thread(cluster.restart, 0)

    run_in_time(scenario)


@pytest.mark.ci
def test_a_member_without_a_majority_answers_only_serializable_reads(cluster: Own) -> None:
    stale, fresh = RangeRequest(b"s", serializable=True), RangeRequest(b"s")

    async def scenario() -> None:
        async with Coordination([cluster.urls[0]], timeout=START_SECONDS) as client:
            await client.put("s", "1")
            await client.get("s")  # after this read, the member has the key
        cluster.pause(1)
        cluster.pause(2)
        try:
            async with Coordination([cluster.urls[0]], timeout=1.0) as client:
                answer = await client.txn([exists("s")], then=[stale], otherwise=[stale])
                found = answer.responses[0].response_range
                assert found is not None
                assert [kv.value for kv in found.kvs] == [b"1"]
                for then in ([fresh], [stale, fresh], []):
                    with pytest.raises(CoordinationError):
                        await client.txn([exists("s")], then=then)
        finally:
            cluster.resume(1)
            cluster.resume(2)

    run_in_time(scenario)


def test_clients_learn_only_reachable_members_of_their_own_cluster() -> None:
    """By default, an etcd publishes `http://localhost:2379`, where a member of another cluster may listen."""

    async def scenario() -> None:
        async with FakeGateway() as given, FakeGateway() as other, FakeGateway() as foreign:
            urls = [given.url, foreign.url, other.url, "http://127.0.0.1:1", "https://a:1", "unix:/x"]
            members = [{"ID": str(number), "clientURLs": [url]} for number, url in enumerate(urls)]
            given.on("/v3/cluster/member/list", ok(header={"cluster_id": "7"}, members=members))
            other.on("/v3/maintenance/status", ok(header={"cluster_id": "7"}))
            foreign.on("/v3/maintenance/status", ok(header={"cluster_id": "8"}))
            async with Coordination([given.url]) as client:
                await client.sync()
                assert [server.url for server in client._endpoints.servers] == [given.url, other.url]

    run_in_time(scenario)


@pytest.mark.ci
def test_a_command_keeps_its_lock_when_its_only_configured_member_dies(cluster: Own) -> None:
    async def scenario() -> None:
        await all_tell(cluster)
        line = ["lock", "l", "--ttl", "4", "--grace", "0.5", "--", "sh", "-c", "echo on; cat"]
        command = await asyncio.create_subprocess_exec(
            *[sys.executable, "-m", "balancer", "cluster", "--endpoints", cluster.urls[0], *line],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        try:
            assert command.stdout is not None
            assert await command.stdout.readline() == b"on\n"
            await asyncio.sleep(0.5)  # the command learns the addresses of the other members
            await asyncio.to_thread(cluster.kill, 0)
            await asyncio.sleep(6)
            async with Coordination(cluster.urls[1:]) as client:
                assert (await client.get_prefix("l/")).count == 1
            await command.communicate(b"")
            assert command.returncode == 0
        finally:
            if command.returncode is None:
                command.kill()
            await asyncio.to_thread(cluster.restart, 0)

    run_in_time(scenario)


def test_the_addresses_of_an_etcd_are_learned_as_well(tmp_path: Path) -> None:
    with Etcd(tmp_path, members=3) as etcd:

        async def scenario() -> None:
            async with Coordination([etcd.urls[1]]) as client:
                await client.sync()
                assert sorted(server.url for server in client._endpoints.servers) == sorted(etcd.urls)

        run_in_time(scenario)


async def remove_leader(urls: list[str], *, at_itself: bool) -> list[str]:
    """Remove the leader while a client writes at the other members. Returns the addresses of these members."""
    async with Coordination(urls) as everybody:
        leader = await leader_of(everybody)
        members = await everybody.members()
    (gone,) = (member for member in members if leader == member.ID)
    left = {member.ID: member.clientURLs[0] for member in members if member is not gone}
    at = gone.clientURLs[0] if at_itself else next(iter(left.values()))
    async with (
        Coordination([*left.values()], timeout=START_SECONDS) as writer,
        Coordination([at], timeout=START_SECONDS, user="root", password=ADMIN_TOKEN) as operator,
    ):
        await writer.put("w", "0")
        term, after = await term_of(writer), 0
        removing = asyncio.create_task(operator.remove_member(leader))
        while after < 20:  # writes that began after the removal
            gone_before = removing.done()
            await writer.put("w", "1")
            after += gone_before
        assert term < await term_of(writer) <= term + terms_per_election(len(members))
        assert {member.ID for member in (await removing).members} == left.keys()
        assert {member.ID for member in await writer.members()} == left.keys()
        assert await leader_of(writer) in left
    return [*left.values()]


@pytest.mark.ci
@pytest.mark.both_engines
def test_clients_wait_at_most_one_election_while_leaders_are_removed(tmp_path: Path) -> None:
    """First, a follower gets the request to remove the leader of three members. Then the leader of two members gets the
    request to remove itself. Each removal causes one election, and no write fails.
    """
    with Own(tmp_path, members=3, election=LONG_ELECTION) as own:

        async def scenario() -> None:
            await all_tell(own)
            two = await remove_leader(own.urls, at_itself=False)
            (last,) = await remove_leader(two, at_itself=True)
            async with Coordination([last]) as client:
                await client.put("alone", "1")

        run_in_time(scenario)
