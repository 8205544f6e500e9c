"""Locks and elections of the client, with a real etcd and our own service: one holder, rising tokens, no keys left."""

import asyncio
import random
from collections.abc import Awaitable, Callable

import msgspec
import pytest

from balancer.client import Coordination
from balancer.client.errors import LeaseLostError, LockLostError, NotAcquiredError
from balancer.client.http import Server
from balancer.client.kv import put
from balancer.client.lock import DELAY_PREFIX
from balancer.cluster.store.responses import KeyValue
from tests.support.running.tiers import others_in_ci

type Scenario = Callable[[Coordination], Awaitable[None]]


@pytest.fixture
def run(url: str) -> Callable[[Scenario], None]:
    """Run a scenario with a client of an empty store. At the end, no key, lease, task or connection may be left."""

    def running(scenario: Scenario) -> None:
        async def with_client() -> None:
            async with asyncio.timeout(60):
                async with Coordination([url]) as client:
                    await client.delete_prefix("")
                    await scenario(client)
                    await settled(client)
                    left = await client.get_prefix("")
                    assert [kv.key for kv in left.kvs if b"kept" not in kv.key] == []
                assert await leases(url) == []
            assert len(asyncio.all_tasks()) == 1
            assert [server.connections for server in client._endpoints.servers] == [0]

        asyncio.run(with_client())

    return running


async def settled(client: Coordination) -> None:
    """Wait until the client has finished all cleanups in the background."""
    while client._background._tasks.get().cleanups:
        await asyncio.sleep(0.005)


async def leases(url: str) -> list[int]:
    server = Server(url)
    answer = await server.exchange("/v3/lease/leases", b"{}", timeout=5)
    server.close()
    return [int(lease["ID"]) for lease in msgspec.json.decode(answer.body).get("leases", [])]


async def queue(client: Coordination, name: str) -> list[KeyValue]:
    """Return the keys in the queue of a lock: first that of the holder, then those of the waiting clients."""
    return sorted((await client.get_prefix(f"{name}/")).kvs, key=lambda kv: kv.create_revision)


async def queued(client: Coordination, name: str, number: int) -> None:
    while len(await queue(client, name)) < number:
        await asyncio.sleep(0.005)


# ---- locks


def test_a_lock_has_one_holder_at_a_time_and_its_tokens_increase(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        inside: list[int] = []
        tokens: list[int] = []

        async def hold(number: int) -> None:
            async with client.lock("l", ttl=5) as grant:
                inside.append(number)
                assert inside == [number]
                assert grant.held
                tokens.append(grant.token)
                await asyncio.sleep(0.002)
                inside.remove(number)

        await asyncio.gather(*(hold(number) for number in range(12)))
        assert len(tokens) == 12
        assert tokens == sorted(set(tokens))

    run(scenario)


def test_clients_get_a_lock_in_the_order_of_their_requests(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        order: list[int] = []

        async def hold(number: int) -> None:
            async with client.lock("l", ttl=5):
                order.append(number)

        async with client.lock("l", ttl=5):
            tasks = []
            for number in range(5):
                tasks.append(asyncio.create_task(hold(number)))
                await queued(client, "l", number + 2)
        await asyncio.gather(*tasks)
        assert order == [0, 1, 2, 3, 4]

    run(scenario)


def test_the_fencing_token_and_the_guard_use_the_create_revision_of_the_lock_key(
    run: Callable[[Scenario], None],
) -> None:
    async def scenario(client: Coordination) -> None:
        async with client.lock("l", ttl=5) as grant:
            found = await client.get(grant.key)
            assert found is not None
            assert (found.create_revision, found.lease) == (grant.token, grant.lease.id)
            assert (await client.txn([grant.guard], then=[put("kept", "1")])).succeeded
        assert not (await client.txn([grant.guard], then=[put("kept", "2")])).succeeded
        assert not grant.held
        assert not grant.lost.is_set()
        async with client.lock("l", ttl=5) as later:
            assert later.token > grant.token
            assert not (await client.txn([grant.guard])).succeeded

    run(scenario)


@pytest.mark.parametrize("seed", range(2))
def test_a_cancelled_acquisition_leaves_nothing_behind(run: Callable[[Scenario], None], seed: int) -> None:
    """The cancellation comes at a random moment, while the lock is free or another client holds it."""
    rng = random.Random(seed)

    async def scenario(client: Coordination) -> None:
        async def hold() -> None:
            async with client.lock("l", ttl=5, delay=rng.choice([0.0, 0.001])):
                await asyncio.sleep(rng.uniform(0, 0.005))

        for _ in range(20):
            tasks = [asyncio.create_task(hold()) for _ in range(2)]
            for task in tasks:
                await asyncio.sleep(rng.uniform(0, 0.008))
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        await settled(client)
        assert await queue(client, "l") == []
        await client.delete_prefix(DELAY_PREFIX)

    run(scenario)


def test_a_client_stops_waiting_for_a_lock_after_its_timeout(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        async with client.lock("l", ttl=5):
            with pytest.raises(NotAcquiredError, match=r"l was not acquired within 0\.05 s"):
                async with client.lock("l", ttl=5, timeout=0.05):
                    raise AssertionError
            await settled(client)
            assert len(await queue(client, "l")) == 1

    run(scenario)


def test_a_client_that_does_not_wait_gets_only_a_free_lock(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        await client.put("kept", "")
        revision = 0
        for _ in range(2):
            async with client.lock("l", ttl=5, timeout=0) as grant:
                assert grant.token > revision
                revision = grant.token
                with pytest.raises(NotAcquiredError, match="l is not free: the same task or thread already holds it"):
                    async with client.lock("l", ttl=5, timeout=0):
                        raise AssertionError
                with pytest.raises(NotAcquiredError):
                    async with client.election("l").campaign("me", ttl=5, timeout=0):
                        raise AssertionError
                assert [kv.key for kv in await queue(client, "l")] == [grant.key]
                async with client.watch("l/", prefix=True, start_revision=grant.token) as changes:
                    assert (await anext(changes)).kv.key == grant.key
                    with pytest.raises(TimeoutError):
                        async with asyncio.timeout(0.05):
                            await anext(changes)
        async with client.lock("l", ttl=5, timeout=0.001):  # limits the wait for a holder, not the requests
            pass

    run(scenario)


def test_the_holder_of_a_lock_gets_an_error_if_its_key_is_deleted(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        with pytest.raises(LockLostError, match="its key was deleted"):
            async with client.lock("l", ttl=60) as grant:
                await client.delete(grant.key)
                await grant.lost.wait()
                assert not grant.held

    run(scenario)


def test_an_error_inside_the_block_is_not_hidden_by_the_loss_of_the_lock(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        with pytest.raises(KeyError):
            async with client.lock("l", ttl=60) as grant:
                try:
                    await client.delete(grant.key)
                    await grant.lost.wait()
                finally:
                    raise KeyError

    run(scenario)


def test_code_inside_while_held_is_cancelled_when_the_lock_is_lost(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        async with client.lock("l", ttl=60) as grant:
            async with grant.while_held():
                await asyncio.sleep(0)
        with pytest.raises(LockLostError, match="deleted"):
            async with client.lock("l", ttl=60) as grant, grant.while_held():
                await client.delete(grant.key)
                await asyncio.sleep(60)

    run(scenario)


def test_a_waiting_client_whose_key_is_deleted_does_not_get_the_lock(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        async def hold() -> None:
            async with client.lock("l", ttl=60):
                raise AssertionError

        async with client.lock("l", ttl=60):
            waiting = asyncio.create_task(hold())
            await queued(client, "l", 2)
            await client.delete((await queue(client, "l"))[1].key)
        with pytest.raises(LeaseLostError, match="waited in the queue was deleted"):
            await waiting

    run(scenario)


def test_a_lock_also_excludes_clients_of_the_lock_service(run: Callable[[Scenario], None], url: str) -> None:
    async def scenario(client: Coordination) -> None:
        server = Server(url)
        async with client.lease(60) as lease:
            body = msgspec.json.encode({"name": b"l", "lease": lease.id})
            async with client.lock("l", ttl=5):
                theirs = asyncio.create_task(server.exchange("/v3/lock/lock", body, timeout=30))
                await queued(client, "l", 2)
                assert not theirs.done()
            key = msgspec.json.decode((await theirs).body)["key"]
            with pytest.raises(NotAcquiredError):
                async with client.lock("l", ttl=5, timeout=0.05):
                    raise AssertionError
            await server.exchange("/v3/lock/unlock", msgspec.json.encode({"key": key}), timeout=5)
            async with client.lock("l", ttl=5):
                pass
        server.close()

    run(scenario)


def test_the_next_holder_waits_for_the_delay_if_the_lock_was_not_released(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        now = asyncio.get_running_loop().time
        with pytest.raises(LockLostError):
            async with client.lock("l", ttl=5, delay=0.3) as grant:
                await client.delete(grant.key)
                await grant.lost.wait()
        began = now()
        async with client.lock("l", ttl=5, delay=0.3):
            assert now() - began >= 0.3
        began = now()
        async with client.lock("l", ttl=5, delay=30):
            assert now() - began < 20
        assert (await client.get_prefix(DELAY_PREFIX)).count == 0

    run(scenario)


@pytest.mark.parametrize("timeout", others_in_ci([0, 0.1]))
def test_the_delay_after_a_lost_lock_does_not_count_towards_the_timeout(
    run: Callable[[Scenario], None], timeout: float
) -> None:
    async def scenario(client: Coordination) -> None:
        with pytest.raises(LockLostError):
            async with client.lock("l", ttl=5, delay=1.5) as grant:
                await client.delete(grant.key)
                await grant.lost.wait()
        began = asyncio.get_running_loop().time()
        async with client.lock("l", ttl=5, timeout=timeout, delay=1.5):
            assert asyncio.get_running_loop().time() - began >= 1.5

    run(scenario)


# ---- elections


def test_an_election_has_one_leader_that_every_client_can_read(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        election = client.election("e")
        assert await election.leader() is None
        async with election.campaign("node-1", ttl=5) as first:
            leader = await election.leader()
            assert leader is not None
            assert (leader.value, leader.create_revision, leader.key) == (b"node-1", first.token, first.key)
            await first.proclaim("node-1, warm")
            leader = await election.leader()
            assert leader is not None
            assert (leader.value, leader.create_revision) == (b"node-1, warm", first.token)
            second = asyncio.create_task(lead(client, "node-2"))
            await queued(client, "e", 2)
            await first.resign()
            assert (await second) > first.token
            assert not first.held
        assert await election.leader() is None

    async def lead(client: Coordination, value: str) -> int:
        async with client.election("e").campaign(value, ttl=5) as leadership:
            return leadership.token

    run(scenario)


def test_a_former_leader_cannot_proclaim(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        with pytest.raises(LockLostError, match="its key is gone"):
            async with client.election("e").campaign("a", ttl=60) as leadership:
                leadership._watching.cancel()  # so the client does not notice the deletion
                await client.delete(leadership.key)
                await leadership.proclaim("b")
        assert leadership.lost.is_set()

    run(scenario)


def test_an_observer_gets_every_leader(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        async with client.election("e").observe() as leaders:
            seen = []
            for value in ("a", "b"):
                async with client.election("e").campaign(value, ttl=5) as leadership:
                    seen.append((await anext(leaders)).value)
                    await leadership.proclaim(value + "!")
                    seen.append((await anext(leaders)).value)
            assert seen == [b"a", b"a!", b"b", b"b!"]

    run(scenario)


def test_an_observer_gets_only_candidates_that_became_leaders(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        for place in (b"1", b"2", b"3"):
            await client.put(b"e/" + place, place)
        async with client.election("e").observe() as leaders:
            assert (await anext(leaders)).value == b"1"
            await client.delete_prefix("e/")  # one revision deletes all candidates
            await client.put("e/4", "4")
            assert (await anext(leaders)).value == b"4"
            await client.delete("e/4")

    run(scenario)


def test_an_observer_continues_after_a_compaction(run: Callable[[Scenario], None]) -> None:
    async def scenario(client: Coordination) -> None:
        async with client.election("e").observe() as leaders:
            assert leaders._watch is not None
            await leaders._watch._close()  # the connection is lost, and returns only after the compaction below
            async with client.election("e").campaign("a", ttl=5):
                last = (await client.put("kept", "")).header.revision
                await client.compact(last)
                assert (await anext(leaders)).value == b"a"

    run(scenario)
