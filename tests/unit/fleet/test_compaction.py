"""The balancer with the duty removes old revisions if they are too old or too large, within the configured limits."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import msgspec
import pytest
from structlog.testing import capture_logs

from balancer.client import Coordination
from balancer.client.errors import LockLostError, RefusedError
from balancer.client.kv import created_at, exists, missing
from balancer.cluster.store.requests import Compare
from balancer.fleet.compaction import Bounds, Compaction, Progress
from balancer.fleet.duties import Duty
from balancer.fleet.keys import COMPACTION
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from tests.support.running.tiers import others_in_ci
from tests.unit.fleet.virtual_store import Store, Wire, run, until

ALWAYS = missing("never")
INTERVAL = 60.0
MUCH = 1 << 40
OFTEN = Bounds(interval=INTERVAL, revisions=MUCH, growth=MUCH, look=1.0)


@asynccontextmanager
async def duty(
    store: Store, bounds: Bounds = OFTEN, guard: Compare = ALWAYS
) -> AsyncIterator[tuple[asyncio.Task[None], Wire]]:
    """Run the duty."""
    client, wire = store.client()
    task = asyncio.create_task(Compaction(client, bounds).work(guard))
    try:
        yield task, wire
    finally:
        task.cancel()
        await asyncio.wait([task])


async def write(client: Coordination, times: int, size: int = 1) -> int:
    """Write a key `times` times, and return the last revision."""
    for _ in range(times):
        answer = await client.put("k", b"x" * size)
    return answer.header.revision


async def progress(client: Coordination) -> Progress:
    kv = await client.get(COMPACTION.prefix)
    assert kv is not None
    return msgspec.json.decode(kv.value, type=Progress)


def compacted(store: Store) -> int:
    return store.service.machine.space.compacted


def test_each_interval_compacts_only_revisions_older_than_the_interval() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with duty(store):
            before = -1
            for number in range(1, 5):
                last = await write(client, 10)
                await asyncio.sleep(INTERVAL * number + 2 - asyncio.get_running_loop().time())
                assert compacted(store) == before
                assert (await progress(client)).mark == last
                before = last

    run(scenario)


def test_a_new_leader_waits_one_interval_and_then_compacts_up_to_the_saved_revision() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        last = await write(client, 10)
        async with duty(store):
            await asyncio.sleep(INTERVAL + 2)
        await write(client, 10)
        assert await progress(client) == Progress(mark=last)
        async with duty(store):
            await asyncio.sleep(INTERVAL - 2)
            assert compacted(store) == -1
            await asyncio.sleep(4)
            assert compacted(store) == last
        assert (await progress(client)).compacted == last

    run(scenario)


def test_a_balancer_that_lost_the_duty_compacts_nothing() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put("leads", "")
        async with duty(store, guard=exists("leads")) as (task, _):
            await asyncio.sleep(INTERVAL + 2)
            left = await progress(client)
            await client.delete("leads")
            await write(client, 10)
            await asyncio.wait([task])
            assert isinstance(task.exception(), LockLostError)
        assert await progress(client) == left
        assert compacted(store) == -1

    run(scenario)


def test_many_revisions_are_compacted_at_once_except_the_newest() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with duty(store, OFTEN._replace(revisions=1000)):
            last = await write(client, 999)
            await asyncio.sleep(5)
            assert compacted(store) == -1
            last = await write(client, 10)
            await until(lambda: compacted(store) == last - last // 10)
            first = compacted(store)
            await asyncio.sleep(5)
            assert compacted(store) == first
            await write(client, 1001)
            await until(lambda: compacted(store) > first)

    run(scenario)


def test_after_an_early_compaction_the_next_one_waits_a_full_interval() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with duty(store, OFTEN._replace(revisions=1000)):
            await write(client, 1010)
            await asyncio.sleep(INTERVAL - 4)
            first = compacted(store)
            assert first > 0
            await asyncio.sleep(6)
            assert compacted(store) == first
            assert (await progress(client)).compacted == first

    run(scenario)


def test_large_values_are_compacted_before_they_fill_the_store() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with duty(store, OFTEN._replace(growth=100_000)):
            for _ in range(20):
                await write(client, 5, size=10_000)
                await asyncio.sleep(1.5)
            assert store.service.machine.size < 200_000
            await client.put("live", b"x" * 300_000)  # this key stays, so repeated compactions have no use
            await asyncio.sleep(5)
            first = compacted(store)
            await asyncio.sleep(INTERVAL / 2)
            assert compacted(store) == first

    run(scenario)


async def fill(store: Store, client: Coordination) -> None:
    """Fill the store, also with old revisions, until the duty cannot write its progress."""
    store.service.machine.quota = 100_000
    with pytest.raises(RefusedError, match="space exceeded"):
        while True:
            await write(client, 1, size=900)
    with suppress(RefusedError):
        while store.service.machine.size < 99_900:
            await client.put("k", "")


def test_a_full_store_is_compacted_although_no_balancer_can_get_the_duty() -> None:
    """A balancer needs a lease to get the duty, but the store has no room for one. All balancers were restarted."""

    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await fill(store, client)
        link = store.link("n1")
        counted, compaction = Aggregate(), Compaction(link.client)
        duties = Duty(link, counted, "compaction", compaction.work, in_full_store=compaction.make_room)
        running = asyncio.create_task(duties.run())
        await until(lambda: counted.values(metrics.CLUSTER_DUTY, ("compaction",))[0])
        await write(client, 10, size=900)
        running.cancel()
        await link.close()
        await asyncio.wait([running])

    run(scenario)


def test_a_store_that_stays_full_is_not_reported_repeatedly() -> None:
    """All keys of the store are in use. A compaction makes no room, so only an operator can help."""

    async def scenario(store: Store) -> None:
        client, _ = store.client()
        store.service.machine.quota = 100_000
        for size in (900, 1):
            with pytest.raises(RefusedError, match="space exceeded"):
                for number in range(1_000):
                    await client.put(f"k{size} {number}", b"x" * size)
        link = store.link("n1")
        compaction = Compaction(link.client)
        duties = Duty(link, Aggregate(), "compaction", compaction.work, in_full_store=compaction.make_room)
        with capture_logs() as logged:
            running = asyncio.create_task(duties.run())
            await asyncio.sleep(60)
        running.cancel()
        await link.close()
        await asyncio.wait([running])
        assert len(logged) < 5

    run(scenario)


def test_a_full_store_accepts_writes_again_after_a_compaction() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await fill(store, client)
        async with duty(store, OFTEN._replace(growth=50_000)):
            await until(lambda: compacted(store) > 0)
            await asyncio.sleep(1)
            await write(client, 10, size=900)

    run(scenario)


def test_the_duty_continues_after_a_compaction_by_an_operator() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with duty(store) as (task, _):
            await write(client, 10)
            await asyncio.sleep(INTERVAL + 2)
            theirs = await write(client, 10)
            await client.compact(theirs)
            last = await write(client, 10)
            await asyncio.sleep(INTERVAL)
            assert not task.done()
            assert compacted(store) == theirs
            await asyncio.sleep(INTERVAL)
            assert compacted(store) == last

    run(scenario)


@pytest.mark.parametrize("left", [b"junk", b'{"version": 2, "mark": 7}', b'{"mark": "x"}', b'{"a": ' + b"[" * 100_000])
def test_an_unreadable_compaction_mark_is_logged_and_replaced(left: bytes) -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put(COMPACTION.prefix, left)
        last = await write(client, 10)
        with capture_logs() as logged:
            async with duty(store):
                await asyncio.sleep(2 * INTERVAL + 4)
        assert compacted(store) == last
        assert [entry["key"] for entry in logged if entry["event"] == events.KEY_IGNORED] == [COMPACTION.prefix]

    run(scenario)


def test_a_compaction_mark_with_a_future_revision_is_ignored() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put(COMPACTION.prefix, b'{"version": 1, "mark": 1000000, "compacted": 1000000}')
        last = await write(client, 10)
        async with duty(store):
            await asyncio.sleep(3 * INTERVAL + 4)
        assert compacted(store) >= last

    run(scenario)


def test_the_duty_waits_while_its_own_member_does_not_answer() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        last = await write(client, 10)
        async with duty(store) as (task, wire):
            await asyncio.sleep(2)
            wire.cut()
            await asyncio.sleep(INTERVAL * 2)
            assert not task.done()
            wire.mend()
            await asyncio.sleep(INTERVAL * 2 + 4)
            assert compacted(store) >= last

    run(scenario)


def test_deletions_from_a_full_store_make_room_at_once() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        store.service.machine.quota = 100_000
        with pytest.raises(RefusedError, match="space exceeded"):
            for number in range(1000):
                await client.put(f"live/{number}", b"x" * 900)
        async with duty(store, OFTEN._replace(full=95_000)):
            await client.delete_prefix("live/")
            await asyncio.sleep(5)
            await client.put("k", b"x" * 50_000)

    run(scenario)


@pytest.mark.parametrize("size", [0, 10])
def test_one_deletion_makes_room_after_the_progress_found_none(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("balancer.fleet.compaction.QUOTA", 100_000)

    async def scenario(store: Store) -> None:
        client, _ = store.client()
        store.service.machine.quota = 100_000
        await client.put(COMPACTION.prefix, "{}")
        async with duty(store, OFTEN._replace(full=95_000)):
            with pytest.raises(RefusedError, match="space exceeded"):
                for number in range(1000):
                    await client.put(f"live/{number}", b"x" * size)
            await asyncio.sleep(5)
            await client.delete_prefix("live/")
            await asyncio.sleep(5)
            await client.put("k", b"x" * 50_000)

    run(scenario)


@pytest.mark.parametrize(
    "lost_at", others_in_ci([Bounds().interval - 10, Bounds().interval + 10, 2 * Bounds().interval - 10])
)
def test_a_quiet_watch_survives_five_minutes_without_a_connection(lost_at: float) -> None:
    async def scenario(store: Store) -> None:
        (client, _), (watching, wire) = store.client(), store.client()
        await client.put("duty", "ours")
        duty = created_at("duty", store.service.machine.revision)
        compacting = asyncio.create_task(Compaction(client, Bounds(look=10.0)).work(duty))

        async def change_other_keys(seconds: float) -> None:
            for _ in range(round(seconds / 10)):
                await client.put("other", "value")
                await asyncio.sleep(10)

        async with watching.watch("quiet") as watch:
            event = asyncio.ensure_future(anext(watch))
            await change_other_keys(lost_at + Bounds().interval)
            wire.snap()
            await change_other_keys(290)
            await client.put("quiet", "changed")
            wire.mend()
            assert (await event).kv.value == b"changed"
        assert store.service.machine.space.compacted > 2
        compacting.cancel()

    run(scenario)
