"""The client while members are killed or paused, or while its own process is paused."""

import asyncio
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from balancer.client import Coordination
from balancer.client.errors import LockLostError, NotReachedError, OutcomeUnknownError
from balancer.client.grant import Grant
from balancer.client.kv import put
from balancer.clock import monotonic
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_own import Own
from tests.support.daemons.pausing import pause, resume
from tests.support.running.polling import run_in_time

KINDS = [pytest.param(Etcd, id="etcd"), pytest.param(Own, id="ours", marks=pytest.mark.full)]


@pytest.fixture(params=KINDS)
def one(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Etcd | Own]:
    with request.param(tmp_path) as running:
        yield running


@pytest.fixture(scope="module", params=KINDS)
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Etcd | Own]:
    with request.param(tmp_path_factory.mktemp("members"), members=3) as running:
        yield running


async def leader_of(client: Coordination) -> int:
    """Return the position of the leader in the list of members."""
    while True:
        statuses = [server.status for server in await client.status()]
        for number, status in enumerate(statuses):
            if status is not None and status.leader == status.header.member_id:
                return number
        await asyncio.sleep(0.02)


async def renewed(grant: Grant) -> None:
    """Wait until the lease of the grant is renewed."""
    until = grant.lease._deadline
    while grant.lease._deadline == until:
        assert grant.held, grant.why
        await asyncio.sleep(0.02)


# ---- the holder and its clock


def test_a_holder_that_cannot_renew_its_lease_gets_an_error_before_the_ttl_ends(one: Etcd | Own) -> None:
    async def scenario() -> None:
        async with Coordination(one.urls) as client:
            with pytest.raises(LockLostError, match="not renewed in time"):
                async with client.lock("l", ttl=2) as grant:
                    granted = monotonic()
                    one.pause()
                    try:
                        await grant.lost.wait()
                    finally:
                        one.resume()
                    assert monotonic() - granted < grant.lease.ttl  # the TTL began before `granted`
                    assert not grant.held

    run_in_time(scenario)


@pytest.mark.ci
def test_no_lock_is_lost_if_a_dead_member_returns_in_time(one: Etcd | Own) -> None:
    async def scenario() -> None:
        async with Coordination(one.urls) as client:
            async with client.lock("l", ttl=24) as grant:  # a busy machine needs many seconds for the restart
                await asyncio.to_thread(one.kill)
                while grant.remaining > grant.lease.ttl / 2:  # by then, a renewal has failed
                    await asyncio.sleep(0.1)
                await asyncio.to_thread(one.restart)
                await renewed(grant)
                assert (await client.txn([grant.guard])).succeeded

    run_in_time(scenario)


_HOLDER = """
    import asyncio, sys
    from balancer.client import Coordination
    from balancer.client.kv import put

    async def main():
        async with Coordination([sys.argv[1]]) as client, client.lock("l", ttl=1, interrupt=False) as grant:
            print(grant.token, flush=True)
            sys.stdin.readline()  # does not let the event loop run: nothing is renewed, no timer is looked at
            if sys.argv[2] == "looks":
                print(grant.held, grant.lost.is_set(), flush=True)
            answer = await client.txn([grant.guard], then=[put("written-by", "first")])
            print(answer.succeeded, flush=True)

    asyncio.run(main())
"""


@pytest.mark.ci
@pytest.mark.parametrize("looks", ["looks", "does not look"])
def test_a_paused_holder_can_write_nothing_after_it_lost_the_lock(one: Etcd | Own, tmp_path: Path, looks: str) -> None:
    """Two clients may believe that they hold the lock. The paused one can see its loss by its clock. If it does not
    look at the clock, the cluster refuses its old token.
    """
    script = tmp_path / "holder.py"
    script.write_text(textwrap.dedent(_HOLDER))

    async def scenario() -> None:
        holder = await asyncio.create_subprocess_exec(
            sys.executable,
            str(script),
            one.urls[0],
            looks,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            cwd=Path(__file__).parents[3],
        )
        try:
            assert holder.stdout is not None
            assert holder.stdin is not None
            first = int(await holder.stdout.readline())
            pause(holder.pid)
            async with Coordination(one.urls) as client, client.lock("l", ttl=5) as grant:
                assert grant.token > first
                assert (await client.txn([grant.guard], then=[put("written-by", "second")])).succeeded
                resume(holder.pid)
                holder.stdin.write(b"\n")
                said = (await holder.stdout.read()).split()
                assert said == ([b"False", b"True"] if looks == "looks" else []) + [b"False"]
                found = await client.get("written-by")
                assert found is not None
                assert found.value == b"second"
                assert grant.held
            assert holder.stderr is not None
            assert b"LockLostError" in await holder.stderr.read()  # the end of the block reported the loss
            await holder.wait()
        finally:
            if holder.returncode is None:
                holder.kill()

    run_in_time(scenario)


# ---- waiting clients


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["lock", "election"])
def test_a_client_in_the_queue_continues_to_wait_while_the_cluster_is_down(one: Etcd | Own, kind: str) -> None:
    """The lease of the waiting client ends. The client takes a new place, and gets the lock after the holder."""

    async def scenario() -> None:
        async with Coordination(one.urls) as holder, Coordination(one.urls, timeout=1.0) as waiter:
            async with holder.lock("waits", ttl=60) as grant:
                waits = waiter.lock("waits", ttl=1) if kind == "lock" else waiter.election("waits").campaign("b", ttl=1)
                waiting = asyncio.create_task(waits.__aenter__())
                while waits.ahead is None:
                    await asyncio.sleep(0.02)
                await asyncio.to_thread(one.kill)
                while waits.interrupted is None:
                    await asyncio.sleep(0.02)
                await asyncio.sleep(1.5)  # longer than the timeout of a call
                await asyncio.to_thread(one.restart)
                while waits.ahead is None:
                    await asyncio.sleep(0.02)
                assert waits.ahead.key == grant.key
                assert not waiting.done()
            later = await waiting
            assert later.token > grant.token
            assert later.held
            await later.give_up()

    run_in_time(scenario)


@pytest.mark.ci
def test_a_timeout_ends_the_wait_for_a_lock_while_the_cluster_is_down(one: Etcd | Own) -> None:
    async def scenario() -> None:
        async with Coordination(one.urls) as holder, Coordination(one.urls, timeout=1.0) as waiter:
            async with holder.lock("waits", ttl=60):
                waits = waiter.lock("waits", ttl=1, timeout=4)
                began = monotonic()
                waiting = asyncio.create_task(waits.__aenter__())
                while waits.ahead is None:
                    await asyncio.sleep(0.02)
                await asyncio.to_thread(one.kill)
                with pytest.raises(NotReachedError, match="it is not known whether waits is free"):
                    await waiting
                assert monotonic() - began >= 4
                await asyncio.to_thread(one.restart)

    run_in_time(scenario)


# ---- several members


def test_a_client_keeps_its_lock_when_the_leader_of_the_cluster_dies(cluster: Etcd | Own) -> None:
    async def scenario() -> None:
        async with Coordination(cluster.urls) as client:
            leader = await leader_of(client)
            async with client.lock("outlives", ttl=6) as grant:
                await asyncio.to_thread(cluster.kill, leader)
                try:
                    await renewed(grant)
                    assert (await client.txn([grant.guard])).succeeded
                finally:
                    await asyncio.to_thread(cluster.restart, leader)

    run_in_time(scenario)


@pytest.mark.ci
def test_clients_continue_at_another_member_when_their_member_is_stopped(cluster: Etcd | Own) -> None:
    async def scenario() -> None:
        async with (
            Coordination(cluster.urls, timeout=1.0) as client,
            Coordination(cluster.urls[1:], timeout=1.0) as other,
        ):
            await leader_of(client)
            async with client.watch("w", idle=0.2) as watch, client.lock("stopped", ttl=5) as grant:
                assert watch._streams[0].server.url == cluster.urls[0]
                cluster.pause(0)
                try:
                    while (await put_somehow(other, "w", "1")) is False:
                        pass
                    assert (await anext(watch)).kv.value == b"1"
                    assert await client.get("w") is not None
                    await renewed(grant)
                finally:
                    cluster.resume(0)

    run_in_time(scenario)


async def put_somehow(client: Coordination, key: str, value: str) -> bool:
    """Write a key. Returns False if it is not certain that this succeeded, for example during an election."""
    try:
        await client.put(key, value)
    except OutcomeUnknownError, NotReachedError:
        return False
    return True


def test_a_change_sent_to_a_stopped_member_is_not_repeated_elsewhere(cluster: Etcd | Own) -> None:
    async def scenario() -> None:
        async with Coordination(cluster.urls, timeout=0.5, exactly_once=False) as client:
            while not await put_somehow(client, "n", "0"):
                pass
            stopped = client._endpoints.servers.index(client._endpoints.current)
            cluster.pause(stopped)
            try:
                with pytest.raises(OutcomeUnknownError, match=r"may or may not have made .*: no complete answer"):
                    await client.put("n", "1")
                while not await put_somehow(client, "n", "2"):
                    pass
                found = await client.get("n")
                assert found is not None
                assert found.value == b"2"
            finally:
                cluster.resume(stopped)

    run_in_time(scenario)


def test_a_client_that_waits_for_a_lock_gets_it_although_a_member_dies(cluster: Etcd | Own) -> None:
    async def scenario() -> None:
        async with Coordination(cluster.urls) as holder, Coordination(cluster.urls) as waiter:
            leader = await leader_of(holder)
            async with holder.lock("waits", ttl=10) as grant:
                waiting = asyncio.create_task(waiter.lock("waits", ttl=10).__aenter__())
                while (await holder.get_prefix("waits/")).count < 2:
                    await asyncio.sleep(0.02)
                await asyncio.to_thread(cluster.kill, leader)
                await asyncio.to_thread(cluster.restart, leader)
                assert not waiting.done()
            later = await waiting
            assert later.token > grant.token
            await later.give_up()

    run_in_time(scenario)
