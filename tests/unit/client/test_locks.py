"""Locks on a virtual clock, with the real gateway: queues, costs, late requests, and members that hang."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from math import inf
from pathlib import Path
from random import Random
from typing import Any
from uuid import UUID

import pytest

from balancer.client import (
    ClosedError,
    Coordination,
    Grant,
    Lock,
    LockLostError,
    NotAcquiredError,
    NotReachedError,
    put,
)
from balancer.client.admission import WAITERS_MAX
from balancer.client.background import cancel_all
from balancer.client.claim import LONG_QUEUE
from balancer.client.deletions import WATCHES_MAX
from balancer.client.errors import RefusedError
from balancer.client.holder import own_identity
from balancer.client.key_checks import BATCH_MAX
from balancer.cluster.store.errors import Code
from balancer.transport.api.http_client import Response
from tests.support.running.virtual_loop import loop_time
from tests.unit.fleet.virtual_store import Store, Wire, run, until

GRANT, REVOKE, TXN, WATCH = "/v3/lease/grant", "/v3/lease/revoke", "/v3/kv/txn", "/v3/watch"


class Member(Wire):
    """While it `stalls`, it keeps requests and gives no answer. `catch_up` applies them late."""

    def __init__(self, store: Store) -> None:
        super().__init__(store.gateway)
        self.stalls = False
        self.latency = 0.0
        self.keys_read = 0
        self.kept: list[Callable[[], Awaitable[Response]]] = []

    async def exchange(self, path: str, body: bytes, **options: Any) -> Response:
        request = partial(super().exchange, path, body, **options)
        if not self.stalls:
            response = await request()
            self.keys_read += response.body.count(b"create_revision")
            await asyncio.sleep(self.latency)
            return response
        self.kept.append(request)
        silent = Wire(self._gateway)
        silent.cut()
        return await silent.exchange(path, body, **options)

    async def catch_up(self) -> None:
        assert self.kept
        for request in self.kept:
            await request()


def with_two_members(store: Store) -> tuple[Coordination, Member]:
    """Return a client, and the member that it asks first."""
    client, _ = store.client()
    first = Member(store)
    client._endpoints.servers.insert(0, first)
    return client, first


def lock_of(client: Coordination, limit: float) -> Lock:
    return client.lock("l", shared=True) if limit == inf else client.semaphore("l", int(limit))


async def enqueue(lock: Lock) -> asyncio.Task[Grant]:
    task = asyncio.create_task(lock.acquire())
    await until(lambda: task.done() or lock.ahead)
    return task


async def use(client: Coordination, seconds: float = 0.0) -> Grant:
    async with client.lock("l") as grant:
        await asyncio.sleep(seconds)
    return grant


# ---- readers and semaphores


@pytest.mark.parametrize("limits", [(1, inf, inf), (3,), (1, 2, 3, inf, inf)])
def test_the_holders_are_the_longest_front_of_the_queue_that_all_of_them_accept(limits: tuple[float, ...]) -> None:
    async def scenario(store: Store) -> None:
        rng = Random(1)
        queue: list[tuple[float, Lock, asyncio.Task[Grant]]] = []
        async with store.client()[0] as one, store.client()[0] as other:
            for step in range(70):
                if step < 60 and rng.randrange(10) >= len(queue):
                    limit = rng.choice(limits)
                    lock = lock_of(rng.choice((one, other)), limit)
                    must_wait = await lock.locked()
                    queue.append((limit, lock, await enqueue(lock)))
                    assert queue[-1][2].done() != must_wait
                elif queue:
                    _, lock, task = queue.pop(rng.randrange(len(queue)))
                    if not task.cancel():
                        await lock.release()
                await asyncio.sleep(0.01)
                for count, (_, _, task) in enumerate(queue, 1):
                    assert task.done() == all(count <= limit for limit, _, _ in queue[:count])
                tokens = [task.result().token for _, _, task in queue if task.done()]
                assert tokens == sorted(set(tokens))

    run(scenario)


@pytest.mark.parametrize("value", [b"", b'{"host": "old", "pid": 1}', b'{"host": "a", "pid": 1, "limit": -1}', b"\xff"])
@pytest.mark.parametrize("limit", [1, 2, inf])
def test_the_key_of_another_kind_of_client_excludes_everybody(value: bytes, limit: float) -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            await client.put("l/1", value)
            lock = lock_of(client, limit)
            assert await lock.acquire(blocking=False) is False
            assert (await client.delete_prefix("l/")).deleted == 1
            assert await lock.acquire(blocking=False)

    run(scenario)


def test_a_long_queue_keeps_its_order() -> None:
    async def scenario(store: Store) -> None:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(store.client()[0]) for _ in range(LONG_QUEUE + 4)]
            tasks = [await enqueue(client.lock("l")) for client in clients]
            tasks.pop(-2).cancel()
            while tasks:
                await asyncio.sleep(0.01)
                assert [task for task in tasks if task.done()] == tasks[:1]
                await tasks.pop(0).result().give_up()

    run(scenario)


@pytest.mark.parametrize("first_limit", [1, 3])
def test_far_back_a_semaphore_reads_few_keys_and_still_respects_the_others(first_limit: int) -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            first = await lock_of(client, first_limit).acquire()
            for number in range(2 * LONG_QUEUE):
                await client.put(f"l/between-{number}", own_identity(3))
            await client.put("l/nearest", own_identity(3))
            with pytest.raises(NotAcquiredError) as refused:
                await lock_of(client, 3).acquire(timeout=0)
            assert refused.value.holder.key == first.key
            member = client._endpoints.servers[0] = Member(store)
            waiter = await enqueue(lock_of(client, 3))
            assert member.keys_read == LONG_QUEUE + 3
            await client.delete_prefix("l/between-")
            await asyncio.sleep(0.01)
            assert waiter.done() == (first_limit == 3)
            await first.give_up()
            await asyncio.wait_for(waiter, 0.01)

    run(scenario)


def test_a_waiter_that_is_deleted_together_with_the_holder_gets_no_lock() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            await client.put("l/0", "")  # its event comes first
            waiter = await enqueue(client.lock("l"))
            await client.delete_prefix("l/")
            await asyncio.wait([waiter])
            assert "waited in the queue was deleted" in str(waiter.exception())

    run(scenario)


def test_a_release_reports_a_deletion_that_the_holder_has_not_noticed() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            with pytest.raises(LockLostError, match="its key was deleted"):
                async with client.lock("l") as grant:
                    await client.delete(grant.key)

    run(scenario)


# ---- costs


def test_a_handover_takes_two_changes_and_no_new_watch() -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        async with client:
            await asyncio.gather(use(client, 0.2), use(client, 0.2))
            wire.requests.clear()
            for _ in range(10):
                await asyncio.gather(use(client, 0.2), use(client, 0.2))
                await asyncio.sleep(4)
            assert [wire.requests.count(path) for path in (GRANT, TXN, WATCH, REVOKE)] == [0, 40, 0, 0]
            await asyncio.sleep(11)
            assert wire.requests.count(REVOKE) == 2
            assert not wire._streams

    run(scenario)


def test_many_held_locks_take_few_watches_and_still_notice_a_deletion() -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        async with client:
            grants = [await client.lock(number).acquire() for number in range(2 * WATCHES_MAX)]
            await asyncio.sleep(1)
            assert len(wire._streams) == WATCHES_MAX
            await client.delete_prefix("")
            await until(lambda: not any(grant.held for grant in grants), 5)

    run(scenario)


@pytest.mark.parametrize("refuses_batches", [False, True], ids=["usual", "low max-txn-ops"])
def test_holders_without_a_watch_share_their_reads_and_lose_only_their_own_keys(
    refuses_batches: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        read = client._context.calls.read
        checked: list[int] = []

        async def counted(path: str, request: Any, *rest: Any, **options: Any) -> Any:
            checked.append(len(getattr(request, "compare", ())))
            if refuses_batches and checked[-1] > 1:
                raise RefusedError(Code.INVALID_ARGUMENT, "too many operations in txn request")
            return await read(path, request, *rest, **options)

        async with client:
            grants = [await client.lock(number, ttl=900).acquire() for number in range(WATCHES_MAX + BATCH_MAX + 10)]
            monkeypatch.setattr(client._context.calls, "read", counted)
            await asyncio.sleep(1)
            await grants.pop().release()
            await asyncio.sleep(4)
            batches = [keys for keys in checked if keys > 1]
            assert (len(batches), sum(batches)) == (2, BATCH_MAX + 9)
            assert checked.count(1) == (BATCH_MAX + 9 if refuses_batches else 0)

            deleted, revoked, replaced = grants[-1], grants[30], grants[40]
            await client.delete(deleted.key)
            await revoked._lease.send_revocation()
            await client.delete(replaced.key)
            await client.put(replaced.key, "another")
            await asyncio.sleep(4.9)
            assert [grant for grant in grants if not grant.held] == [revoked, replaced, deleted]
            assert refuses_batches or 1 not in checked

    run(scenario)


def test_many_waiters_of_a_client_do_not_cost_its_holder_the_lock() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        member = client._endpoints.servers[0] = Member(store)
        async with client, client.lock("l", ttl=3) as grant:
            waiters = [asyncio.create_task(use(client)) for _ in range(100)]
            await asyncio.sleep(1)
            member.latency = 0.6
            await asyncio.sleep(8)
            assert grant.held
            await cancel_all(waiters)

    run(scenario)


def test_many_waiters_send_a_slow_member_few_checks_and_these_delay_no_turn() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        member = client._endpoints.servers[0] = Member(store)
        async with client, store.client()[0] as holder:
            async with holder.lock("l"):
                readers = [asyncio.create_task(lock_of(client, inf).acquire()) for _ in range(WAITERS_MAX)]
                await asyncio.sleep(1)
                member.latency = 2
                member.requests.clear()
                await asyncio.sleep(1)
                assert member.requests.count(TXN) == 1
            await asyncio.wait_for(asyncio.gather(*readers), 0.1)

    run(scenario)


def test_a_waiter_whose_renewal_is_stuck_at_its_turn_keeps_the_lock() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        member = client._endpoints.servers[0] = Member(store)
        async with client, store.client()[0] as holder:
            for number in range(10):
                await holder.lock(number).acquire()
            async with holder.lock("l"):
                others = [asyncio.create_task(client.lock(number % 10).acquire()) for number in range(80)]
                await asyncio.sleep(0.1)
                waiter = await enqueue(client.lock("l"))
                member.latency = 1
                await asyncio.sleep(5)
            grant = await waiter
            await asyncio.sleep(5)
            assert grant.held
            await cancel_all(others)

    run(scenario)


async def crowd(client: Coordination, limit: float = 3) -> list[asyncio.Task[Grant]]:
    """Start more waiters than a client admits to a queue."""
    tasks = [asyncio.create_task(lock_of(client, limit).acquire()) for _ in range(2 * WAITERS_MAX + 1)]
    await asyncio.sleep(0.1)
    return tasks


@pytest.mark.parametrize("limit", [1, 3, inf])
def test_a_crowd_takes_few_places_and_is_served_in_order(limit: float) -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            async with client.lock("l"):
                tasks = await crowd(client, limit)
                await cancel_all([tasks.pop(1), tasks.pop(-2)])
                await asyncio.sleep(0.1)
                assert (await client.get_prefix("l/")).count == 1 + WAITERS_MAX
            while tasks:
                await asyncio.sleep(0.01)
                assert [task for task in tasks if task.done()] == tasks[: min(limit, len(tasks))]
                await tasks.pop(0).result().give_up()

    run(scenario)


@pytest.mark.parametrize("limit", [1, 3, inf])
@pytest.mark.parametrize("timeout", [0.5, 19])  # no renewal is due at these moments
def test_the_traffic_does_not_grow_with_the_waiters(limit: float, timeout: float) -> None:
    async def requests_of(store: Store, waiters: int) -> int:
        client, _ = store.client()
        member = client._endpoints.servers[0] = Member(store)
        member.latency = 0.01
        async with client:
            waits = [lock_of(client, limit).acquire(timeout=timeout) for _ in range(waiters)]
            errors = await asyncio.gather(*waits, return_exceptions=True)
        assert {type(error) for error in errors} == {NotAcquiredError}
        return len(member.requests)

    async def scenario(store: Store) -> None:
        async with store.client()[0] as holder, holder.lock("l"):
            assert await requests_of(store, 200) == pytest.approx(await requests_of(store, 20), rel=0.05)

    run(scenario)


def test_a_crowd_of_readers_with_a_short_timeout_gets_a_free_lock() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        member = client._endpoints.servers[0] = Member(store)
        member.latency = 0.06
        async with client:
            assert all(await asyncio.gather(*(lock_of(client, inf).acquire(timeout=0.01) for _ in range(100))))

    run(scenario)


def test_a_waiter_with_a_spare_lease_does_not_overtake_one_without() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        member = client._endpoints.servers[0] = Member(store)
        member.latency = 0.05
        async with client:
            await use(client)
            tasks = [asyncio.create_task(client.lock("l", ttl=ttl).acquire()) for ttl in (20, 10)]
            await asyncio.sleep(1)
            assert [task.done() for task in tasks] == [True, False]
            await cancel_all(tasks)

    run(scenario)


def test_a_crowd_does_not_starve_another_client() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client, store.client()[0] as other:
            tasks = [asyncio.create_task(use(client, 1)) for _ in range(3 * WAITERS_MAX)]
            await asyncio.sleep(0.5)
            await use(other)
            assert loop_time() == pytest.approx(WAITERS_MAX + 1, abs=0.1)
            await asyncio.gather(*tasks)

    run(scenario)


def test_behind_a_crowd_timeouts_hold_and_a_writer_joins_at_once() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            grant = await client.lock("l").acquire()
            tasks = await crowd(client)
            for timeout in (0, 0.5, 2):
                began = loop_time()
                with pytest.raises(NotAcquiredError) as refused:
                    await lock_of(client, 3).acquire(timeout=timeout)
                assert refused.value.holder.key == grant.key
                assert loop_time() - began == pytest.approx(timeout, abs=0.01)
            tasks.append(await enqueue(client.lock("l")))
        await grant.give_up()
        assert {type(error) for error in await asyncio.gather(*tasks, return_exceptions=True)} == {ClosedError}
        assert not await store.client()[0].lock("l").locked()

    run(scenario)


def test_a_crowd_outlasts_an_outage_unless_it_begins_in_it() -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        async with client, store.client()[0] as holder:
            async with holder.lock("l"):
                early = await crowd(client, inf)
                wire.cut()
                late = await crowd(client, inf)
                await asyncio.sleep(5.5)
                assert {type(task.exception()) for task in late} == {NotReachedError}
                await asyncio.sleep(10)
                wire.mend()
            assert all(grant.held for grant in await asyncio.gather(*early))

    run(scenario)


def test_a_release_that_arrives_after_the_ttl_reports_no_loss() -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        async with client, client.lock("l", ttl=2) as grant:
            wire.cut()
            asyncio.get_running_loop().call_later(4, wire.mend)
        assert not grant.why

    run(scenario)


def test_a_lease_that_the_program_has_accessed_ends_with_its_lock() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            async with client.lock("l") as grant:
                await client.put("bound", "", lease=grant.lease)
            assert await client.get("bound") is None

    run(scenario)


def test_a_former_grant_has_no_power_over_the_next_one_with_its_key() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            former = await use(client)
            async with client.lock("l") as grant:
                assert grant.key == former.key
                assert not former.held
                await former.lease.revoke()
                with pytest.raises(LockLostError):
                    await former.write(put("k", "former"))
                await grant.write(put("k", "next"))

    run(scenario)


@pytest.mark.parametrize("pause", [0, 5])
def test_a_spare_lease_that_the_cluster_has_ended_is_replaced(pause: float) -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        async with client:
            former = await use(client)
            await wire.exchange(REVOKE, b'{"ID": %d}' % int(former.key[2:], 16), timeout=1)
            await asyncio.sleep(pause)
            assert (await use(client)).key != former.key

    run(scenario)


# ---- late copies


def test_a_late_write_does_not_undo_a_later_one() -> None:
    async def scenario(store: Store) -> None:
        client, first = with_two_members(store)
        async with client, client.lock("l") as grant:
            await grant.write(put("k", "0"))
            first.stalls = True
            await grant.write(put("k", "1"))
            await grant.write(put("k", "2"))
            await first.catch_up()
            assert (await client.get("k")).value == b"2"

    run(scenario)


@pytest.mark.parametrize("has_spare", [False, True])
def test_late_requests_for_a_lease_and_a_place_revive_no_key(has_spare: bool) -> None:
    async def scenario(store: Store) -> None:
        client, first = with_two_members(store)
        client._endpoints._prefer = lambda _: setattr(client._endpoints, "_current", 0)  # each request stalls first
        async with client:
            if has_spare:
                await use(client)
            first.stalls = True
            await use(client)
            del first.kept[-1]  # the release
            await first.catch_up()
            assert not await client.lock("l").locked()

    run(scenario)


def test_a_late_release_does_not_end_the_next_grant() -> None:
    async def scenario(store: Store) -> None:
        client, first = with_two_members(store)
        async with client:
            async with client.lock("l") as former:
                first.stalls = True
            async with client.lock("l") as grant:
                assert grant.key != former.key
                await first.catch_up()
                await grant.write(put("k", "v"))

    run(scenario)


# ---- members that hang, and outages


@pytest.mark.parametrize("ttl", [1, 2, 4, 10])
@pytest.mark.parametrize("from_start", [False, True])
def test_a_member_that_hangs_costs_no_lock(ttl: int, from_start: bool) -> None:
    async def scenario(store: Store) -> None:
        client, first = with_two_members(store)
        first.stalls = from_start
        async with client, client.lock("l", ttl=ttl, margin=ttl / 2) as grant:
            assert loop_time() < 0.3
            first.cut()
            await asyncio.sleep(3 * ttl)
            assert grant.held

    run(scenario)


@pytest.mark.parametrize("limit", [1, 2, inf])
def test_a_waiter_at_a_member_that_hangs_gets_the_free_lock(limit: float) -> None:
    async def scenario(store: Store) -> None:
        client, first = with_two_members(store)
        async with client, store.client()[0] as holder:
            async with holder.lock("l"):
                waiter = await enqueue(lock_of(client, limit))
                first.cut()
            assert (await waiter).held
            assert loop_time() < 2

    run(scenario)


def test_a_cluster_that_is_slow_everywhere_gets_no_more_copies() -> None:
    async def scenario(store: Store) -> None:
        client, first = with_two_members(store)
        second = client._endpoints.servers[1] = Member(store)
        first.latency = second.latency = 0.6
        async with client:
            for _ in range(10):
                await use(client)
            assert second.requests == [GRANT]

    run(scenario)


@pytest.mark.parametrize(("timeout", "seconds"), [(None, 5), (-1, 5), (0, 1), (20, 20)])
def test_an_outage_is_reported_when_the_timeout_ends(timeout: float | None, seconds: float) -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        async with client:
            wire.cut()
            with pytest.raises(NotReachedError, match="nobody answers"):
                await client.lock("l").acquire(timeout=timeout)
            assert loop_time() == pytest.approx(seconds, abs=0.4)

    run(scenario)


@pytest.mark.parametrize("timeout", [60, inf])
def test_a_lock_with_a_timeout_outlasts_an_outage(timeout: float) -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        async with client:
            await use(client)
            wire.cut()
            asyncio.get_running_loop().call_later(50, wire.mend)
            assert (await client.lock("l", timeout=timeout).acquire()).held

    run(scenario)


@pytest.mark.parametrize(
    "block",
    [
        lambda client: client.lock("l", ttl=600),
        lambda client: client.lock("l", ttl=600, delay=5),
        lambda client: client.election("l").campaign("me", ttl=600),
        lambda client: client.register("l", "10.0.0.5:80", ttl=600),
    ],
)
def test_a_release_is_repeated_until_it_works(block: Callable[..., Any], caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        async with client:
            async with block(client):
                wire.cut()
            await asyncio.sleep(60)
            wire.mend()
            await asyncio.sleep(1)
            assert (await client.get_prefix("")).count == 0

    run(scenario)
    assert caplog.text.count("l is not released yet") == 1


def test_a_client_that_closes_marks_its_locks_as_lost_and_leaves_the_release_to_their_holders() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            grant = await client.lock("l").acquire()
        assert grant.lost.is_set()
        assert await store.client()[0].lock("l").locked()
        await grant.give_up()
        assert not await store.client()[0].lock("l").locked()

    run(scenario)


def test_a_client_that_closes_ends_its_waiters_and_leaves_no_key() -> None:
    async def scenario(store: Store) -> None:
        client, member = with_two_members(store)
        member.latency = 0.01
        async with client:
            grant = await client.lock("l").acquire()
            waiters = [await enqueue(lock_of(client, limit)) for limit in (1, 2, inf)]
            waiters.append(asyncio.create_task(client.lock("l").acquire()))  # this one begins during the close
        results = await asyncio.gather(*waiters, return_exceptions=True)
        assert {type(result) for result in results} == {ClosedError}
        await grant.give_up()
        assert not await store.client()[0].lock("l").locked()

    run(scenario)


# ---- habits


def test_a_decorated_coroutine_runs_alone_and_is_cancelled_at_a_loss() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:

            @client.lock("l", timeout=-1)
            async def work(*, lose: bool = False) -> float:
                if lose:
                    await client.delete_prefix("l/")
                await asyncio.sleep(2)
                return loop_time()

            assert sorted(await asyncio.gather(work(), work(), work())) == pytest.approx([2, 4, 6])
            with pytest.raises(LockLostError):
                await work(lose=True)
            assert loop_time() < 7

    run(scenario)


def test_a_name_may_be_a_number_a_uuid_or_a_path() -> None:
    client = Coordination()
    for name in (0, 42, UUID(int=7), Path("/srv/a")):
        assert client.lock(name).name == client.election(name).name == str(name).encode()


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        (lambda client: client.lock(None), "a UUID or a path, not None"),
        (lambda client: client.lock("l", blocking=False, timeout=3), "cannot have a timeout"),
        (lambda client: client.lock("l", blocking=5), "write timeout=SECONDS"),
        (lambda client: client.lock("l", shared=True, delay=1), "a lock with one holder"),
        (lambda client: client.semaphore("l", 0), "at least 1, not 0"),
        (lambda client: client.semaphore("l", 2.5), "a whole number"),
        (lambda client: client.lock("l")(print), "not a coroutine function"),
    ],
)
def test_a_mistake_is_explained_at_once(mistake: Callable[[Coordination], object], words: str) -> None:
    with pytest.raises((TypeError, ValueError), match=words):
        mistake(Coordination())
