"""`close` announces the loss, and lets the work end before the next holder begins."""

import asyncio

import pytest

from balancer.client import ClosedError, Leadership, LockLostError
from tests.support.running.virtual_loop import loop_time
from tests.unit.fleet.virtual_store import Store, Wire, run


@pytest.mark.parametrize(
    ("job", "grace", "closed_after", "handover_after"),
    [(0.2, None, 0.2, 0.2), (9, None, 1, 9), (9, 0.5, 0.5, 9), (3, 30, 3, 3), (60, 30, 10, 10)],
)
def test_the_next_leader_begins_after_the_function_or_the_ttl(
    caplog: pytest.LogCaptureFixture, job: float, grace: float | None, closed_after: float, handover_after: float
) -> None:
    async def lead(_: Leadership) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(job)

    async def scenario(store: Store) -> None:
        client, _ = store.client()
        running = asyncio.create_task(client.election("l").run(lead))
        await asyncio.sleep(3)  # shortly before a renewal
        await client.close(grace)
        assert loop_time() - 3 == pytest.approx(closed_after, abs=0.05)
        async with store.client()[0] as other, other.election("l").campaign("next"):
            assert handover_after - 0.01 < loop_time() - 3 < handover_after + 0.6
        with pytest.raises(ClosedError):
            await running

    run(scenario)
    assert ["work under it goes on" in message for message in caplog.messages] == [True] * (job > 10)


def test_a_block_may_close_its_own_client() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        observer = store.client()[0].lock("l")
        with pytest.raises(LockLostError, match="its client was closed"):
            async with client.lock("l") as grant:
                await client.close(30)
                await client.close()
                assert grant.lost.is_set()
                assert await observer.locked()
        assert not await observer.locked()
        assert loop_time() < 0.1

    run(scenario)


def test_grants_stay_until_their_release_even_if_the_closer_has_acquired_them() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            semaphore = client.semaphore("l", 2)
            grants = await asyncio.gather(semaphore.acquire(), semaphore.acquire())
        for left in (1, 0):
            with pytest.raises(LockLostError):
                await grants[left].release()
            assert (await store.client()[0].get_prefix("l/")).count == left

    run(scenario)


def test_a_release_after_the_close_warns_in_an_outage(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        with pytest.raises(LockLostError):
            async with client.lock("l"):
                await client.close()
                wire.cut()
                monkeypatch.setattr(Wire, "__copy__", lambda _: wire)

    run(scenario)
    assert "the lock l may stay until its TTL ends" in caplog.text


def test_the_grant_of_a_task_that_has_ended_stays_for_one_ttl() -> None:
    async def scenario(store: Store) -> None:
        async def job() -> None:
            await client.lock("l").acquire()

        async with store.client()[0] as client:
            await asyncio.create_task(job())
        async with store.client()[0] as other, other.lock("l"):
            assert 10 <= loop_time() < 11

    run(scenario)
