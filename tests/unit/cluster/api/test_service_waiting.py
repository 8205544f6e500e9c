"""Clients that wait at the service: applied changes wake their watches, and nothing remains after a client has left."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from balancer.cluster.store import watches
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.requests import (
    CampaignRequest,
    CompactionRequest,
    DeleteRangeRequest,
    LeaderRequest,
    LeaseGrantRequest,
    LockRequest,
    ProclaimRequest,
    PutRequest,
    UnlockRequest,
    WatchCreateRequest,
)
from tests.support.etcd.etcd_memory_service import MemoryService
from tests.support.running.polling import turns

DEADLINE = 10.0


def run(scenario: Callable[[MemoryService], Awaitable[None]]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(DEADLINE):
            await scenario(MemoryService())

    asyncio.run(bounded())


async def granted(service: MemoryService, *leases: int) -> None:
    for lease in leases:
        await service.lease_grant(LeaseGrantRequest(TTL=600, ID=lease))


def test_a_watch_delivers_later_changes() -> None:
    async def scenario(service: MemoryService) -> None:
        stream = service.watch()
        await stream.create(WatchCreateRequest(b"a"))
        assert (await anext(stream)).created
        told = asyncio.ensure_future(anext(stream))
        await turns()
        assert not told.done()
        await service.put(PutRequest(b"a", b"1"))
        assert [event.kv.value for event in (await told).events] == [b"1"]
        await stream.close()

    run(scenario)


def test_other_tasks_run_while_watches_read_old_revisions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each read of old revisions takes a millisecond. With many in one turn of the loop, heartbeats would be late."""
    turn = 0
    looked: list[int] = []
    read_on = watches._read_on

    def noted(*arguments: Any) -> Any:
        looked.append(turn)
        return read_on(*arguments)

    async def scenario(service: MemoryService) -> None:
        nonlocal turn
        for _ in range(30):
            await service.put(PutRequest(b"a"))
        streams = [service.watch() for _ in range(4)]
        for stream in streams:
            await stream.create(WatchCreateRequest(b"b", b"c", start_revision=2))
            assert (await anext(stream)).created
        reading = [asyncio.ensure_future(anext(stream)) for stream in streams]
        while not all(next(stream._stream.watchers()).synced for stream in streams):
            turn += 1
            await asyncio.sleep(0)
        await service.put(PutRequest(b"b"))
        assert [response.events[0].kv.key for response in await asyncio.gather(*reading)] == [b"b"] * 4

    monkeypatch.setattr(watches, "SCAN_MAX", 10)
    monkeypatch.setattr(watches, "_read_on", noted)
    run(scenario)
    assert len(looked) >= 4 * 3
    assert len(set(looked)) == len(looked)


@pytest.mark.parametrize("given", [True, False], ids=["in the moment it is given the lock", "while it waits"])
def test_a_client_that_leaves_the_queue_holds_no_lock(given: bool) -> None:
    async def scenario(service: MemoryService) -> None:
        await granted(service, 1, 2, 3)
        first = await service.lock(LockRequest(b"l", 1))
        leaving = asyncio.ensure_future(service.lock(LockRequest(b"l", 2)))
        await turns()
        if given:
            await service.unlock(UnlockRequest(first.key))
        leaving.cancel()
        with pytest.raises(asyncio.CancelledError):
            await leaving
        await turns()
        if not given:
            await service.unlock(UnlockRequest(first.key))
        assert (await service.lock(LockRequest(b"l", 3))).key == b"l/3"

    run(scenario)


def test_one_of_two_calls_with_the_same_lease_gets_the_lock_if_the_other_ends() -> None:
    async def scenario(service: MemoryService) -> None:
        await granted(service, 1, 2, 3)
        first = await service.lock(LockRequest(b"l", 1))
        leaving, staying = (asyncio.ensure_future(service.lock(LockRequest(b"l", 2))) for _ in range(2))
        await turns()
        await service.unlock(UnlockRequest(first.key))
        leaving.cancel()
        assert (await staying).key == b"l/2"
        next_one = asyncio.ensure_future(service.lock(LockRequest(b"l", 3)))
        await turns()
        assert not next_one.done()
        next_one.cancel()

    run(scenario)


def test_an_observer_that_fell_behind_a_compaction_gets_the_current_leader() -> None:
    async def scenario(service: MemoryService) -> None:
        service.hub._queue_size_max = 1  # a client that does not read falls behind at once
        await granted(service, 1)
        leader = (await service.campaign(CampaignRequest(b"e", 1, b"v0"))).leader
        observed = service.observe(LeaderRequest(b"e"))
        first = (await anext(observed)).kv
        assert first is not None
        assert first.value == b"v0"
        for number in range(1, 6):
            await service.proclaim(ProclaimRequest(leader, b"v%d" % number))
        await service.compact(CompactionRequest(service.machine.revision))
        values = []
        while b"v5" not in values:
            told = (await anext(observed)).kv
            assert told is not None
            values.append(told.value)
        await observed.aclose()

    run(scenario)


def test_an_observer_skips_candidates_that_were_deleted_together_with_the_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """All candidates are deleted at once, and a watch gets this deletion in parts."""
    monkeypatch.setattr(watches, "PART_MAX", 1)

    async def scenario(service: MemoryService) -> None:
        service.machine.space.large = 0
        for key in (b"e/1", b"e/2", b"e/3"):
            await service.put(PutRequest(key))
        observed = service.observe(LeaderRequest(b"e"))
        leaders = [(await anext(observed)).kv]
        await service.delete_range(DeleteRangeRequest(b"e/", b"e0"))
        await service.put(PutRequest(b"e/4"))
        leaders.append((await anext(observed)).kv)
        assert [leader and leader.key for leader in leaders] == [b"e/1", b"e/4"]
        await observed.aclose()

    run(scenario)


def test_observers_are_refused_when_the_watch_limit_is_reached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watches, "WATCHERS_MAX", 0)

    async def scenario(service: MemoryService) -> None:
        with pytest.raises(CoordinationError, match="too many requests") as caught:
            await anext(service.observe(LeaderRequest(b"e")))
        assert caught.value.code is Code.RESOURCE_EXHAUSTED
        assert list(service.hub._streams) == []

    run(scenario)
