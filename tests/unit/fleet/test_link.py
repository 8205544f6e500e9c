"""Functions of the balancer continue after interruptions of the cluster."""

import asyncio
from itertools import pairwise

import pytest
from structlog.testing import capture_logs

from balancer.client.errors import LeaseLostError, NotReachedError, RefusedError
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.responses import Event, EventType, RangeResponse
from balancer.config.model import Coordination, Etcd
from balancer.daemon.secret_files import read_credential
from balancer.fleet.link import (
    CLOSE_WITHIN,
    PATIENCE,
    RETRY_FIRST,
    RETRY_MAX,
    START_WITHIN,
    ClusterLink,
    Reached,
)
from balancer.telemetry import events
from tests.support.running.virtual_loop import loop_time
from tests.unit.fleet.virtual_store import Store, run, until


def test_work_is_repeated_after_cluster_errors_with_growing_pauses() -> None:
    async def scenario(store: Store) -> None:
        link = store.link("n1")
        tries: list[float] = []

        async def life(reached: Reached) -> None:
            tries.append(loop_time())
            if len(tries) == 10:
                reached()
            raise NotReachedError("nobody answers")

        with capture_logs() as logged:
            task = asyncio.create_task(link.keep("part", life))
            await until(lambda: len(tries) == 12, 60)
            await asyncio.sleep(PATIENCE)
            task.cancel()
        pauses = [later - earlier for earlier, later in pairwise(tries)]
        assert pauses[:3] == pytest.approx([RETRY_FIRST, RETRY_FIRST * 2, RETRY_FIRST * 4])
        assert max(pauses) == pytest.approx(RETRY_MAX)
        assert pauses[9] == pytest.approx(RETRY_FIRST)
        assert [(entry["event"], entry["part"]) for entry in logged] == [(events.CLUSTER_CUT_OFF, "part")]

    run(scenario)


@pytest.mark.parametrize(
    ("error", "seconds", "logged_first"),
    [
        (NotReachedError("the members wait for each other"), START_WITHIN / 2, []),
        (NotReachedError("the address is wrong"), START_WITHIN + 10, [events.CLUSTER_CUT_OFF, events.CLUSTER_REACHED]),
        (RefusedError(Code.UNAUTHENTICATED, "wrong"), 5.0, [events.CLUSTER_CUT_OFF, events.CLUSTER_REACHED]),
    ],
)
def test_a_cluster_that_is_still_starting_is_not_reported(
    error: CoordinationError, seconds: float, logged_first: list[str]
) -> None:
    async def scenario(store: Store) -> None:
        began, link = loop_time(), store.link("n1")
        served = False

        async def life(reached: Reached) -> None:
            nonlocal served
            if loop_time() < began + seconds:
                raise error
            if not served:
                served = True
                reached()
            raise NotReachedError("the connection was lost")

        with capture_logs() as logged:
            task = asyncio.create_task(link.keep("part", life))
            await until(lambda: served, 60)
            await asyncio.sleep(PATIENCE + 1)
            task.cancel()
        assert [entry["event"] for entry in logged] == [*logged_first, events.CLUSTER_CUT_OFF]

    run(scenario)


@pytest.mark.parametrize("error", [LeaseLostError("not renewed in time"), NotReachedError("no answer in time")])
def test_a_failure_is_not_reported_if_the_cluster_answers_the_next_attempt(error: CoordinationError) -> None:
    """A pause of the balancer itself looks like this."""

    async def scenario(store: Store) -> None:
        async def life(reached: Reached) -> None:
            reached()
            await asyncio.sleep(5)
            raise error

        with capture_logs() as logged:
            task = asyncio.create_task(store.link("n1").keep("part", life))
            await asyncio.sleep(60)
            task.cancel()
        assert logged == []

    run(scenario)


def test_an_internal_error_is_not_hidden() -> None:
    async def scenario(store: Store) -> None:
        async def life(reached: Reached) -> None:
            raise KeyError

        with pytest.raises(KeyError):
            await store.link("n1").keep("part", life)

    run(scenario)


class Follower:
    """Records the keys below "a/" that `follow` reports."""

    def __init__(self) -> None:
        self.keys: dict[bytes, bytes] = {}
        self.reads = 0

    def read(self, answer: RangeResponse) -> None:
        self.reads += 1
        self.keys = {kv.key: kv.value for kv in answer.kvs}

    def apply(self, event: Event) -> None:
        if event.type is EventType.DELETE:
            del self.keys[event.kv.key]
        else:
            self.keys[event.kv.key] = event.kv.value


def test_a_prefix_watcher_has_all_keys_after_lost_connections_and_compactions() -> None:
    async def scenario(store: Store) -> None:
        link, follower = store.link("n1"), Follower()
        client, _ = store.client()
        await client.put("a/1", "1")
        await client.put("b", "1")

        async def life(reached: Reached) -> None:
            await link.follow("a/", read=follower.read, apply=follower.apply, reached=reached)

        task = asyncio.create_task(link.keep("part", life))
        await until(lambda: follower.keys == {b"a/1": b"1"})
        await client.put("a/2", "2")
        await client.delete("a/1")
        await until(lambda: follower.keys == {b"a/2": b"2"})
        link.wire.snap()
        await client.put("a/3", "3")
        link.wire.mend()
        await until(lambda: follower.keys == {b"a/2": b"2", b"a/3": b"3"})
        assert follower.reads == 2
        link.wire.snap()
        await client.delete("a/3")
        await client.compact((await client.put("b", "2")).header.revision)
        link.wire.mend()
        await until(lambda: follower.keys == {b"a/2": b"2"})
        assert follower.reads == 3
        await client.put("a/4", "4")
        await until(lambda: b"a/4" in follower.keys)
        task.cancel()
        await link.close()

    run(scenario)


@pytest.mark.parametrize(("embedded", "least", "most"), [(False, 20, 30), (True, 1, 2)])
def test_a_prefix_watcher_probes_a_silent_member_to_notice_a_hang(embedded: bool, least: int, most: int) -> None:
    """The member sends nothing, but its connection stays open. After a while, the client asks it."""

    async def scenario(store: Store) -> None:
        link, follower = store.link("n1", embedded=embedded), Follower()

        async def life(reached: Reached) -> None:
            await link.follow("a/", read=follower.read, apply=follower.apply, reached=reached)

        task = asyncio.create_task(link.keep("part", life))
        await until(lambda: follower.reads)
        await asyncio.sleep(60)
        probes = link.wire.requests.count("/v3/kv/range") - 1
        assert least <= probes <= most
        task.cancel()
        await link.close()

    run(scenario)


def test_closing_waits_a_limited_time_for_the_cleanup() -> None:
    async def scenario(store: Store) -> None:
        for takes, given_back in ((CLOSE_WITHIN / 2, True), (60.0, False)):
            link, done = store.link("n1"), False

            async def life(reached: Reached, takes: float = takes) -> None:
                nonlocal done
                try:
                    await asyncio.Event().wait()
                finally:
                    await asyncio.sleep(takes)
                    done = True

            task = asyncio.create_task(link.keep("part", life))
            await asyncio.sleep(0.01)
            task.cancel()
            began = loop_time()
            await link.close()
            assert loop_time() - began <= CLOSE_WITHIN + 0.01
            assert done is given_back
            task.cancel()

    run(scenario)


def test_a_balancer_is_named_after_its_member_or_its_setting_or_its_machine(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "machine")

    async def scenario(store: Store) -> None:
        assert (store.link("n2").name, store.link("n2").embedded) == ("n2", True)
        assert (store.link("lb1", embedded=False).name, store.link("lb1", embedded=False).embedded) == ("lb1", False)
        nameless = Coordination(etcd=Etcd(endpoints=("http://127.0.0.1:1",)))
        assert ClusterLink(nameless, None, read_credential).name == "machine"

    run(scenario)
