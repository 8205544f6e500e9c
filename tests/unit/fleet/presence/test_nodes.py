"""All balancers learn within the ALIVE of a lease which balancers are alive. They report if they cannot learn it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import pytest
from structlog.testing import capture_logs

from balancer import __version__
from balancer.client import Coordination
from balancer.fleet.keys import ALIVE, NODES, NODES_MAX, STALL_MAX
from balancer.fleet.link import START_WITHIN
from balancer.fleet.presence.nodes import NAME_PATIENCE, Nodes
from balancer.telemetry import events
from tests.support.running.virtual_loop import loop_time
from tests.unit.fleet.virtual_store import Store, VirtualLink, run, until


class Balancer:
    """The nodes and the link of one balancer."""

    def __init__(self, store: Store, name: str) -> None:
        self.link: VirtualLink = store.link(name)
        self.nodes = Nodes(self.link)
        self._running: asyncio.Task[None] | None = None

    def begin(self) -> None:
        self._running = asyncio.create_task(self.nodes.run())

    async def end(self) -> None:
        running, self._running = self._running, None
        if running is not None:
            running.cancel()
            await self.link.close()
            await asyncio.wait([running])
            assert running.cancelled()

    def sees(self, *names: str) -> bool:
        return self.nodes.lease is not None and sorted(self.nodes.live) == sorted(names)


@asynccontextmanager
async def balancers(store: Store, *names: str) -> AsyncIterator[list[Balancer]]:
    """Start these balancers, and wait until they know each other."""
    made = [Balancer(store, name) for name in names]
    for each in made:
        each.begin()
    try:
        await until(lambda: all(each.sees(*names) for each in made))
        yield made
    finally:
        for each in made:
            each.link.wire.mend()
            await each.end()


def test_balancers_know_each_other_until_they_stop() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2", "n3") as (first, second, third):
            assert first.nodes.live == {"n1", "n2", "n3"}
            began = loop_time()
            await third.end()
            assert await until(lambda: first.sees("n1", "n2") and second.sees("n1", "n2")) - began < 0.1
            assert first.nodes.running == {"n1", "n2"}

    run(scenario)


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_balancer_that_leaves_without_notice_counts_as_running_for_a_while(is_upgraded: bool) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2") as (first, second):
            if is_upgraded:
                second.nodes.expect_successor()
                await second.end()
            else:
                second.link.wire.cut()
            left = await until(lambda: first.sees("n1"))
            assert first.nodes.running == {"n1", "n2"}
            await first.nodes.wait_for_stalled()
            assert loop_time() - left == pytest.approx(STALL_MAX, abs=1)
            assert first.nodes.running == {"n1"}

    run(scenario)


def test_no_balancer_is_known_before_the_first_answer_of_the_cluster() -> None:
    async def scenario(store: Store) -> None:
        alone = Balancer(store, "n1")
        alone.link.wire.cut()
        alone.begin()
        with capture_logs() as logged:
            await asyncio.sleep(START_WITHIN + 10)
            assert (alone.nodes.live, alone.nodes.lease) == (set(), None)
            alone.link.wire.mend()
            await until(lambda: alone.sees("n1"))
        cut_off = [entry["part"] for entry in logged if entry["event"] == events.CLUSTER_CUT_OFF]
        assert sorted(cut_off) == ["node", "nodes"]
        await alone.end()

    run(scenario)


def test_a_slow_start_of_the_cluster_is_not_logged_as_a_lost_lease() -> None:
    async def scenario(store: Store) -> None:
        alone = Balancer(store, "n1")
        alone.link.wire.cut()
        with capture_logs() as logged:
            alone.begin()
            await asyncio.sleep(2 * ALIVE)
            alone.link.wire.mend()
            await until(lambda: alone.sees("n1"), 0.1)
        assert [entry["event"] for entry in logged] == [events.NODE_JOINED]
        await alone.end()

    run(scenario)


def test_an_isolated_balancer_notices_its_isolation_before_the_other_balancers() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2") as (first, second):
            second.link.wire.cut()
            began = loop_time()
            unknown = await until(lambda: second.nodes.lease is None)
            assert first.sees("n1", "n2")
            gone = await until(lambda: first.sees("n1"))
            assert unknown - began < ALIVE - 0.4
            assert unknown < gone
            assert gone - began < ALIVE + 0.1

    run(scenario)


def test_known_balancers_stay_known_while_the_cluster_is_unreachable() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2") as (first, second):
            first.link.wire.snap()
            await second.end()
            await asyncio.sleep(300)
            assert first.nodes.lease is None
            assert sorted(first.nodes.live) == ["n1", "n2"]
            first.link.wire.mend()
            await until(lambda: first.sees("n1"))

    run(scenario)


def test_the_value_of_a_key_can_be_read_by_released_versions() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1") as (first,):
            lease = first.nodes.lease
            assert lease is not None
            client, _ = store.client()
            kv = await client.get(NODES.prefix + "n1")
            assert kv is not None
            assert (kv.lease, kv.version) == (lease.id, 1)
            assert msgspec.json.decode(kv.value) == {"version": 1, "release": __version__}

    run(scenario)


def test_a_balancer_that_lost_its_lease_returns_with_a_new_lease() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2") as (first, second):
            first.link.wire.cut()
            await until(lambda: second.sees("n2"))
            assert first.nodes.lease is None
            first.link.wire.mend()
            await until(lambda: "n1" in second.nodes.live)
            await until(lambda: first.sees("n1", "n2"))

    run(scenario)


def test_other_balancers_do_not_notice_when_a_balancer_replaces_its_lease() -> None:
    """The old key stays in the cluster for a moment. It does not belong to another process with this name."""

    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2") as (first, second):
            with capture_logs() as logged:
                lost = first.nodes.lease
                assert lost is not None
                first.link.wire.cut()
                await until(lambda: first.nodes.lease is None)
                first.link.wire.mend()
                await until(lambda: first.sees("n1", "n2"))
                assert first.nodes.lease is not lost
                await asyncio.sleep(3 * ALIVE)
                assert first.sees("n1", "n2")
                assert second.sees("n1", "n2")
            assert not [entry for entry in logged if entry["event"] in (events.NODE_LEFT, events.NODE_NAME_TAKEN)]

    run(scenario)


def test_a_name_in_use_is_not_taken_over_and_the_conflict_is_logged_once() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1") as (first,):
            with capture_logs() as logged:
                second = Balancer(store, "n1")
                second.begin()
                await asyncio.sleep(NAME_PATIENCE * ALIVE - 0.1)
                assert not [entry for entry in logged if entry["event"] == events.NODE_NAME_TAKEN]
                await asyncio.sleep(60)
                (entry,) = [entry for entry in logged if entry["event"] == events.NODE_NAME_TAKEN]
                assert (entry["node"], entry["key"], entry["log_level"]) == ("n1", NODES.prefix + "n1", "error")
                assert second.nodes.lease is None
                assert first.sees("n1")
                await first.end()
                await until(lambda: second.sees("n1"))
            await second.end()

    run(scenario)


@pytest.mark.parametrize("least_ttl", [ALIVE, 15.0], ids=["usual", "an etcd with an election timeout of 10 s"])
def test_after_a_crash_the_name_is_free_when_the_old_lease_ends(least_ttl: float) -> None:
    async def scenario(store: Store) -> None:
        store.service._least_ttl = int(least_ttl)
        client, _ = store.client()
        lease = await client.lease(ALIVE).start()
        await client.put(NODES.prefix + "n1", b'{"version": 1}', lease=lease)
        lease.retire()  # like a crash
        with capture_logs() as logged:
            again = Balancer(store, "n1")
            again.begin()
            await until(lambda: again.sees("n1"), 60.0)
            assert least_ttl - 0.1 < loop_time() < least_ttl + 1
            await again.end()
        assert not [entry for entry in logged if entry["log_level"] == "error"]

    run(scenario)


def test_a_deleted_key_is_written_again_with_the_same_lease() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2") as (first, second):
            client, _ = store.client()
            lease = first.nodes.lease
            for _ in range(3):
                deleted = await client.delete(NODES.prefix + "n1")
                await asyncio.sleep(0.1)
                assert first.sees("n1", "n2")
                assert second.sees("n1", "n2")
                assert first.nodes.lease is lease
                kv = await client.get(NODES.prefix + "n1")
                assert kv is not None
                assert kv.create_revision > deleted.header.revision

    run(scenario)


def test_a_balancer_waits_if_another_balancer_took_its_name() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1") as (first,):
            client, _ = store.client()
            other = Balancer(store, "n1")
            first.link.wire.cut()
            await client.delete(NODES.prefix + "n1")
            other.begin()
            await until(lambda: other.sees("n1"))
            first.link.wire.mend()
            await asyncio.sleep(ALIVE)
            assert other.nodes.live == {"n1"}
            assert first.nodes.lease is None
            assert other.nodes.lease is not None
            await other.end()
            await until(lambda: first.sees("n1"))

    run(scenario)


def test_a_key_deleted_during_a_disconnection_is_written_again() -> None:
    """The deletion was compacted before the balancer learned of it."""

    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2") as (first, second):
            first.link.wire.snap()
            await forget(store, NODES.prefix + "n1")
            first.link.wire.mend()
            await asyncio.sleep(ALIVE / 4)  # shorter than the ALIVE of the lease
            assert first.sees("n1", "n2")
            assert second.sees("n1", "n2")

    run(scenario)


def test_missed_changes_that_were_compacted_are_read() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, "n1", "n2") as (first, second):
            third = Balancer(store, "n3")
            with capture_logs() as logged:
                first.link.wire.snap()
                third.begin()
                await second.end()
                await until(lambda: third.sees("n3", "n1"))
                await forget(store, "other")
                first.link.wire.mend()
                await until(lambda: first.sees("n1", "n3"))
            said = [(entry["event"], entry["node"]) for entry in logged if entry["event"].startswith("node.")]
            assert said.count((events.NODE_LEFT, "n2")) == 2
            assert not [entry for entry in logged if entry["event"] == events.CLUSTER_CUT_OFF]
            await third.end()

    run(scenario)


async def forget(store: Store, key: str) -> None:
    """Delete a key, and compact its history."""
    client, _ = store.client()
    await client.put("other", "")
    await client.delete(key)
    last = (await client.put("other", "")).header.revision
    await client.compact(last)


def test_unreadable_values_are_ignored_and_logged_once() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put(NODES.prefix + "junk", b"\xff")
        with capture_logs() as logged:
            async with balancers(store, "n1") as (first,):
                for value in (b'{"release": 1}', b'{"version": 2}', b"", b"[]", b'{"a": ' + b"[" * 100_000):
                    await client.put(NODES.prefix + "junk", value)
                    await client.put(NODES.prefix.encode() + b"\xff", value)
                await client.put(NODES.prefix + "n2", b'{"version": 1, "pools": {"a": "b"}, "later": 1}')
                await until(lambda: first.sees("n1", "n2"))
                await client.put(NODES.prefix + "n2", b"junk")
                await until(lambda: first.sees("n1"))
                await client.put(NODES.prefix + "junk", b'{"version": 1}')
                await until(lambda: first.sees("n1", "junk"))
        complaints = [entry["key"] for entry in logged if entry["event"] == events.KEY_IGNORED]
        assert sorted(complaints) == [NODES.prefix + "junk", NODES.prefix + "n2", NODES.prefix + "\ufffd"]

    run(scenario)


def test_the_number_of_known_balancers_is_limited() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await put_many(client, range(NODES_MAX - 2))
        with capture_logs() as logged:
            first = Balancer(store, "a")
            first.begin()
            await until(lambda: first.nodes.lease is not None)
            await put_many(client, range(NODES_MAX + 20))
            await until(lambda: len(first.nodes.live) == NODES_MAX)
            await asyncio.sleep(1)
            assert len(first.nodes.live) == NODES_MAX
            first.link.wire.snap()
            await forget(store, "other")
            first.link.wire.mend()
            await asyncio.sleep(30)
            assert len(first.nodes.live) == NODES_MAX
            assert first.nodes.lease is not None
            await first.end()
        assert [entry["key"] for entry in logged if entry["event"] == events.KEY_IGNORED] == [NODES.prefix]

    run(scenario)


def name_of(number: int) -> str:
    return f"m{number:04}"


async def put_many(client: Coordination, numbers: range) -> None:
    for number in numbers:
        await client.put(NODES.prefix + name_of(number), b'{"version": 1}')


def test_stopping_without_a_cluster_takes_less_than_a_second() -> None:
    async def scenario(store: Store) -> None:
        alone = Balancer(store, "n1")
        alone.begin()
        await until(lambda: alone.sees("n1"))
        alone.link.wire.cut()
        await asyncio.sleep(1)  # the balancer still has the lease, so it must give it back
        assert alone.nodes.lease is not None
        began = loop_time()
        await alone.end()
        assert loop_time() - began < 1
        assert len(asyncio.all_tasks()) == 1

    run(scenario)
