"""Many tasks use one lock object of the asyncio client, and each release ends the right grant."""

import asyncio
import gc
import weakref
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from random import Random
from unittest.mock import AsyncMock, create_autospec

import pytest

from balancer.client import Grant, Lock, LockLostError, put
from tests.unit.daemon.cluster.virtual_store import Store, run


def acquire_in_another_task(lock: Lock) -> asyncio.Task[Grant]:
    async def acquire() -> Grant:
        return await lock.acquire()

    return asyncio.create_task(acquire())


def test_a_release_warns_of_a_forgotten_grant_before_its_loss_is_noticed(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            lock = client.lock("l", thread_local=False)
            first = await lock.acquire()
            await client.delete(first.key)
            second = await lock.acquire()
            assert first.held
            with pytest.raises(LockLostError):
                await lock.release()
            assert "l stays taken" in caplog.text
            await second.release()

    run(scenario)


def test_programs_can_mock_a_lock() -> None:
    assert isinstance(create_autospec(Lock, instance=True).acquire, AsyncMock)
    assert isinstance(AsyncMock(spec=Lock).acquire, AsyncMock)


@pytest.mark.parametrize("thread_local", [True, False])
def test_a_forgotten_grant_takes_only_a_release_without_an_owner_and_warns(
    caplog: pytest.LogCaptureFixture, thread_local: bool
) -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            campaign = client.election("l").campaign("me", thread_local=thread_local)
            first = await asyncio.wait_for(campaign.acquire(), 5)
            await first.resign()
            second = await asyncio.wait_for(campaign.acquire(), 5)
            await campaign.release()
            assert second.held == ("l stays taken" in caplog.text) == (not thread_local)
            await second.release()

    run(scenario)


def test_a_campaign_serves_many_tasks() -> None:
    async def scenario(store: Store) -> None:
        async def lead() -> int:
            async with campaign as leadership:
                await leadership.proclaim("working")
                return leadership.token

        async with store.client()[0] as client:
            campaign = client.election("l").campaign("me")
            assert len({*await asyncio.gather(lead(), lead()), await lead()}) == 3

    run(scenario)


def test_a_block_ends_its_own_grant_in_a_task_that_holds_another() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client, (semaphore := client.semaphore("l", 2)) as own:
            async with AsyncExitStack() as stack:
                other = await asyncio.create_task(stack.enter_async_context(semaphore))
            assert [own.held, other.held] == [True, False]

    run(scenario)


@pytest.mark.parametrize("limit", [1, 2])
def test_a_stray_release_ends_no_block_and_nothing_after_a_failed_acquire(limit: int) -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            lock = client.semaphore("l", limit)
            async with lock:
                with pytest.raises(RuntimeError, match=r"on the grant.*thread_local=False"):
                    await asyncio.create_task(lock.release())
            await lock.acquire()
            others = asyncio.gather(*(acquire_in_another_task(lock) for _ in range(limit)))
            await asyncio.sleep(1)
            await lock.release()
            await others
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(lock.acquire(), 1)
            with pytest.raises(RuntimeError, match="not acquired by this task"):
                await lock.release()
            assert await lock.locked()

    run(scenario)


def test_a_block_that_has_released_ends_no_other_grant() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            lock = client.lock("l")
            with pytest.raises(RuntimeError, match="not acquired by this task"):
                async with lock:
                    await lock.release()
                    other = await acquire_in_another_task(lock)
            assert other.held

    run(scenario)


def test_the_release_of_a_task_ends_its_own_grant() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            semaphore = client.semaphore("l", 2)
            own = await semaphore.acquire()
            other = await acquire_in_another_task(semaphore)
            await semaphore.release()
            assert [own.held, other.held] == [False, True]
            assert not (await client.txn([own.guard])).succeeded
            with pytest.raises(LockLostError):
                await own.write(put("k", "late"))
            await other.write(put("k", "v"))
            await other.release()

    run(scenario)


@pytest.mark.parametrize("thread_local", [True, False])
def test_any_mix_of_releases_keeps_one_place_for_each_holder(thread_local: bool) -> None:
    async def end(grant: Grant, way: int, release_any: Callable[[], Coroutine[None, None, None]]) -> None:
        if way >= 2:
            await grant.give_up()
        await asyncio.create_task(grant.release() if way % 2 else release_any())

    async def scenario(store: Store) -> None:
        rng = Random(1)
        grants: list[Grant] = []
        seen: weakref.WeakSet[Grant] = weakref.WeakSet()
        async with store.client()[0] as client:
            semaphore = client.semaphore("l", 4, thread_local=thread_local)
            for _ in range(80):
                if rng.randrange(1, 4) >= len(grants):
                    grants.append(await semaphore.acquire())
                    seen.add(grants[-1])
                else:
                    await end(grants.pop(rng.randrange(len(grants))), rng.randrange(4), semaphore.release)
                assert (await client.get_prefix("l/")).count == len(grants)
                assert all(grant.held and grant.remaining for grant in grants)
                assert (await client.txn([grant.guard for grant in grants])).succeeded
            gc.collect()
            assert set(seen) == set(grants)

    run(scenario)


@pytest.mark.parametrize("deleted", [0, 1])
def test_the_loss_of_a_counted_place_reaches_all_its_users_and_no_later_one(deleted: int) -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            semaphore = client.semaphore("l", 2, thread_local=False)
            grants = [await semaphore.acquire(), await semaphore.acquire()]
            await client.delete((await client.get_prefix("l/")).kvs[deleted].key)
            for grant in grants:
                await grant.lost.wait()
            later = await semaphore.acquire()
            for _ in grants:
                with pytest.raises(LockLostError):
                    await semaphore.release()
            assert later.held
            await semaphore.release()
            await client.flush()
            assert await semaphore.holder() is None

    run(scenario)


def test_the_release_of_a_grant_spares_the_next_holder_the_delay() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            grant = await client.lock("l", delay=5).acquire()
            await grant.release()
            assert (await client.get_prefix("")).count == 0

    run(scenario)


def test_a_repr_shows_the_name_and_the_state() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            async with (semaphore := client.semaphore("gpu", 2)) as grant:
                assert repr(semaphore) == "<Lock 'gpu' limit=2 ttl=10 held=1 waiting=0>"
                assert repr(grant) == f"<Grant '{grant.key.decode()}' token={grant.token} held>"
            assert repr(grant).endswith(" released>")
            assert repr(client.lock("l", shared=True)) == "<Lock 'l' shared ttl=10 held=0 waiting=0>"
            assert repr(client.election("e")) == "<Election 'e'>"

    run(scenario)
