"""Many tasks use one lock object of the asyncio client, and each release ends the right grant."""

import asyncio
import gc
import weakref
from contextlib import AsyncExitStack
from random import Random
from unittest.mock import AsyncMock, create_autospec

import pytest

from balancer.client import Grant, Lock, LockLostError, put
from tests.unit.fleet.virtual_store import Store, run


def acquire_in_another_task(lock: Lock) -> asyncio.Task[Grant]:
    async def acquire() -> Grant:
        return await lock.acquire()

    return asyncio.create_task(acquire())


def test_a_forgotten_grant_makes_a_release_ambiguous_unless_it_was_given_up() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            campaign = client.election("l").campaign("me")
            first = await asyncio.wait_for(campaign.acquire(), 5)
            await client.delete(first.key)
            second = await asyncio.wait_for(campaign.acquire(), 5)
            with pytest.raises(RuntimeError, match="l has 2 grants"):
                await campaign.release()
            await first.resign()
            await campaign.release()
            assert not second.held

    run(scenario)


def test_the_loss_of_one_place_of_a_semaphore_reaches_no_other() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            semaphore = client.semaphore("l", 2)
            lost, kept = await semaphore.acquire(), await semaphore.acquire()
            await client.delete(lost.key)
            await lost.lost.wait()
            await kept.write(put("k", "v"))

    run(scenario)


def test_programs_can_mock_a_lock() -> None:
    assert isinstance(create_autospec(Lock, instance=True).acquire, AsyncMock)
    assert isinstance(AsyncMock(spec=Lock).acquire, AsyncMock)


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
                with pytest.raises(RuntimeError, match="not acquired by this thread or task"):
                    await asyncio.create_task(lock.release())
            await lock.acquire()
            others = asyncio.gather(*(acquire_in_another_task(lock) for _ in range(limit)))
            await asyncio.sleep(1)
            await lock.release()
            await others
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(lock.acquire(), 1)
            with pytest.raises(RuntimeError, match=r"not acquired by this thread or task|has 2 grants"):
                await lock.release()
            assert await lock.locked()

    run(scenario)


def test_a_block_that_has_released_ends_no_other_grant() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            lock = client.lock("l")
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
    async def end(grant: Grant, gives_up: bool) -> None:
        if gives_up:
            await grant.give_up()
        await asyncio.create_task(grant.release())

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
                    await end(grants.pop(rng.randrange(len(grants))), rng.random() < 0.5)
                assert (await client.get_prefix("l/")).count == len(grants)
                assert all(grant.held and grant.remaining for grant in grants)
                assert (await client.txn([grant.guard for grant in grants])).succeeded
            gc.collect()
            assert set(seen) == set(grants)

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
