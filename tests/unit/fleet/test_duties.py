"""Only one balancer at a time has a duty. When this balancer stops, another one soon gets the duty."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from structlog.testing import capture_logs

from balancer.client.kv import put
from balancer.cluster.store.refusals import NO_SPACE
from balancer.cluster.store.requests import Compare
from balancer.fleet.duties import REST, Duty
from balancer.fleet.keys import DUTIES
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from tests.support.running.virtual_loop import loop_time
from tests.unit.fleet.virtual_store import Store, VirtualLink, run, until


class Balancer:
    """The duties of one balancer. `work` is its work, and `guard` is set while it has the duty."""

    def __init__(self, store: Store, name: str) -> None:
        self.name = name
        self.link: VirtualLink = store.link(name)
        self.counted = Aggregate()
        self.duties = Duty(self.link, self.counted, "sweep", self.work)
        self.guard: Compare | None = None
        self.guards: list[Compare] = []
        self.began = self.ended = 0.0
        self.running = asyncio.create_task(self.duties.run())

    async def work(self, guard: Compare) -> None:
        self.guard = guard
        self.guards.append(guard)
        self.began = loop_time()
        try:
            await self.do()
        finally:
            self.guard = None
            self.ended = loop_time()

    async def do(self) -> None:
        await asyncio.Event().wait()

    @property
    def shown(self) -> float:
        return self.counted.values(metrics.CLUSTER_DUTY, ("sweep",))[0]

    async def end(self) -> None:
        if not self.running.done():
            self.running.cancel()
            await self.link.close()
            await asyncio.wait([self.running])
            assert self.running.cancelled()


@asynccontextmanager
async def balancers(store: Store, number: int) -> AsyncIterator[list[Balancer]]:
    made = [Balancer(store, f"n{place}") for place in range(number)]
    try:
        yield made
    finally:
        for each in made:
            each.link.wire.mend()
            await each.end()


async def leading(made: list[Balancer], seconds: float = 10.0) -> Balancer:
    """Wait until a balancer has the duty, check that it is the only one, and return it."""
    await until(lambda: any(each.guard is not None for each in made), seconds)
    (found,) = [each for each in made if each.guard is not None]
    return found


def test_one_of_three_balancers_has_the_duty_and_logs_it() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, 3) as made:
            with capture_logs() as logged:
                found = await leading(made)
                await asyncio.sleep(60)
            assert await leading(made) is found
            assert [each.shown for each in made] == [float(each is found) for each in made]
            (began,) = [entry for entry in logged if entry["event"] == events.DUTY_BEGAN]
            assert found.guard is not None
            assert (began["duty"], began["token"]) == ("sweep", found.guard.create_revision)
            client, _ = store.client()
            leader = await client.election(DUTIES.prefix + "sweep").leader()
            assert leader is not None
            assert leader.value == found.name.encode()
            assert len((await client.get_prefix(DUTIES.prefix)).kvs) == 1, "the others have no lease to renew"

    run(scenario)


def test_another_balancer_gets_the_duty_at_once_when_its_owner_stops() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, 3) as made:
            for _ in range(2):
                found = await leading(made)
                with capture_logs() as logged:
                    began = loop_time()
                    await found.end()
                    made.remove(found)
                    await leading(made)
                    assert loop_time() - began < 0.1
                ended = [entry["reason"] for entry in logged if entry["event"] == events.DUTY_ENDED]
                assert ended == ["this balancer stops"]
                assert found.shown == 0

    run(scenario)


def test_candidates_in_the_queue_come_first() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        async with balancers(store, 2) as made:
            found = await leading(made)

            async def end_later() -> None:
                await asyncio.sleep(1)
                await found.end()

            ending = asyncio.create_task(end_later())
            async with client.election(DUTIES.prefix + "sweep").campaign("earlier"):
                await ending
                await asyncio.sleep(5)
                assert [each.guard for each in made] == [None, None]
            assert await leading(made, 0.1) is not found

    run(scenario)


def test_a_balancer_gets_the_duty_in_a_cluster_that_answers_slowly(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(store: Store) -> None:
        apply = store.service.apply

        async def apply_slowly(*arguments: object) -> object:
            await asyncio.sleep(0.7)
            return await apply(*arguments)

        monkeypatch.setattr(store.service, "apply", apply_slowly)
        async with balancers(store, 2) as made:
            await leading(made)

    run(scenario)


def test_an_isolated_balancer_ends_the_duty_before_another_begins() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, 2) as made:
            found = await leading(made)
            (other,) = [each for each in made if each is not found]
            with capture_logs() as logged:
                found.link.wire.cut()
                began = loop_time()
                await until(lambda: other.guard is not None)
                assert found.guard is None
                assert found.ended < other.began
                assert other.began - began < DUTIES.lease + 0.5
                assert found.shown == 0
                ended = [entry["reason"] for entry in logged if entry["event"] == events.DUTY_ENDED]
                assert ended == ["it was not renewed in time"]
                found.link.wire.mend()
                await asyncio.sleep(30)
                assert await leading(made) is other

    run(scenario)


def test_guarded_writes_of_a_former_duty_owner_are_refused() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, 2) as made:
            found = await leading(made)
            client, _ = store.client()
            assert (await client.txn(found.guards, then=[put("k", "1")])).succeeded
            await found.end()
            other = await leading(made)
            assert not (await client.txn(found.guards, then=[put("k", "2")])).succeeded
            assert (await client.txn(other.guards, then=[put("k", "3")])).succeeded
            assert other.guards[0].create_revision > found.guards[0].create_revision

    run(scenario)


def test_a_leader_whose_key_is_deleted_stops_and_another_begins() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, 2) as made:
            found = await leading(made)
            assert found.guard is not None
            client, _ = store.client()
            with capture_logs() as logged:
                await client.delete(found.guard.key)
                await until(lambda: found.guard is None)
                assert await leading(made) is not found
            assert [entry["reason"] for entry in logged if entry["event"] == events.DUTY_ENDED] == [
                "its key was deleted"
            ]
            assert not [entry for entry in logged if entry["event"] == events.CLUSTER_CUT_OFF]

    run(scenario)


def test_after_a_cluster_error_the_duty_moves_to_another_balancer() -> None:
    async def scenario(store: Store) -> None:
        async def refused() -> None:
            raise NO_SPACE.error()

        async with balancers(store, 2) as made:
            found = await leading(made)
            (other,) = [each for each in made if each is not found]
            found.do = refused  # type: ignore[method-assign]
            client, _ = store.client()
            await client.delete(found.guards[0].key)
            await until(lambda: other.guard is not None)
            with capture_logs() as logged:
                other.do = refused  # type: ignore[method-assign]
                await client.delete(other.guards[-1].key)
                await asyncio.sleep(60)
            begun = [entry for entry in logged if entry["event"] == events.DUTY_BEGAN]
            assert 10 < len(begun) <= 2 * 60 / REST
            reasons = {entry["reason"] for entry in logged if entry["event"] == events.DUTY_ENDED}
            assert reasons == {"its key was deleted", str(NO_SPACE.error())}
            assert {each.shown for each in made} == {0}

    run(scenario)


def test_a_duty_is_started_again_after_its_work_has_finished() -> None:
    async def scenario(store: Store) -> None:
        async def short() -> None:
            await asyncio.sleep(1)

        async with balancers(store, 1) as (alone,):
            alone.do = short  # type: ignore[method-assign]
            await until(lambda: len(alone.guards) > 3, 30)
            tokens = [guard.create_revision for guard in alone.guards]
            assert tokens == sorted(set(tokens))

    run(scenario)


def test_an_internal_error_ends_the_duties() -> None:
    async def scenario(store: Store) -> None:
        async def wrong() -> None:
            raise KeyError

        async with balancers(store, 1) as (alone,):
            alone.do = wrong  # type: ignore[method-assign]
            await asyncio.wait([alone.running])
            error = alone.running.exception()
            assert isinstance(error, KeyError)
            assert alone.shown == 0
            await alone.link.close()

    run(scenario)


def test_a_waiting_balancer_logs_when_it_reaches_the_cluster_again() -> None:
    """A balancer may wait without limit for the duty. This does not mean that it has lost the cluster."""

    async def scenario(store: Store) -> None:
        async with balancers(store, 2) as made:
            found = await leading(made)
            (other,) = [each for each in made if each is not found]
            await asyncio.sleep(1)
            with capture_logs() as logged:
                other.link.wire.snap()
                await asyncio.sleep(30)
                other.link.wire.mend()
                await asyncio.sleep(10)
            said = [entry["event"] for entry in logged if entry.get("part") == "duty sweep"]
            assert said == [events.CLUSTER_CUT_OFF, events.CLUSTER_REACHED]
            await found.end()
            await until(lambda: other.guard is not None)

    run(scenario)


@pytest.mark.parametrize("cut_for", [0.5, 1.2])
def test_a_short_interruption_does_not_end_the_duty(cut_for: float) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, 1) as (alone,):
            await leading([alone])
            await asyncio.sleep(0.05)
            alone.link.wire.cut()
            await asyncio.sleep(cut_for)
            alone.link.wire.mend()
            await asyncio.sleep(30)
            assert len(alone.guards) == 1

    run(scenario)


def test_stopping_without_a_cluster_takes_less_than_a_second() -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, 1) as (alone,):
            await leading([alone])
            alone.link.wire.cut()
            await asyncio.sleep(0.5)
            assert alone.guard is not None
            began = loop_time()
            await alone.end()
            assert loop_time() - began < 1
        await until(lambda: len(asyncio.all_tasks()) == 1, 0.1)

    run(scenario)
