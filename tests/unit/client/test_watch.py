"""Watches return each change once and in order, also if members close the connection or stop answering."""

import asyncio
import base64
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from balancer.client import Coordination
from balancer.client import http as client_http
from balancer.client import watch as client_watch
from balancer.client.errors import CompactedError, NotReachedError, RefusedError, RestoredError
from balancer.cluster.store.errors import Code
from balancer.cluster.store.requests import WatchFilter
from balancer.cluster.store.responses import Event, EventType
from tests.support.cluster.coordination_fake import SILENCE, FakeGateway, ok, refused, stream
from tests.support.etcd.etcd_memory_service import MemoryEtcd
from tests.unit.client.unhurried import run_unhurried

PATH, RANGE = "/v3/watch", "/v3/kv/range"


def header(revision: int, cluster: int = 1) -> dict[str, Any]:
    return {"header": {"cluster_id": str(cluster), "revision": str(revision)}}


def created(revision: int, cluster: int = 1) -> dict[str, Any]:
    return {"result": {**header(revision, cluster), "created": True}}


def event(revision: int, key: bytes = b"a", kind: str = "PUT") -> dict[str, Any]:
    return {"type": kind, "kv": {"key": base64.b64encode(key).decode(), "mod_revision": str(revision)}}


def events(*revisions: int) -> dict[str, Any]:
    return {"result": {**header(revisions[-1]), "events": [event(revision) for revision in revisions]}}


def starts(gateway: FakeGateway) -> list[int]:
    """Return the revisions from which the client asked to watch."""
    return [body["create_request"]["start_revision"] for body in gateway.bodies(PATH)]


def against(scenario: Callable[[FakeGateway, Coordination], Awaitable[None]]) -> None:
    async def run() -> None:
        async with FakeGateway() as gateway, Coordination([gateway.url], timeout=1.0) as client:
            await scenario(gateway, client)
        assert len(asyncio.all_tasks()) == 1

    run_unhurried(within(run()))


async def within(scenario: Awaitable[None]) -> None:
    """Run a scenario with a deadline, but without a new task."""
    async with asyncio.timeout(30):
        await scenario


def revisions(found: list[Event]) -> list[int]:
    return [one.kv.mod_revision for one in found]


def test_a_watch_sends_all_its_options() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(5)))
        async with client.watch("ab", prefix=True, start_revision=3, prev_kv=True, filters=[WatchFilter.NODELETE]):
            pass
        assert gateway.bodies(PATH) == [
            {
                "create_request": {
                    "key": "YWI=",
                    "range_end": "YWM=",
                    "start_revision": 3,
                    "prev_kv": True,
                    "filters": [1],
                    "progress_notify": True,
                    "fragment": True,
                }
            }
        ]

    against(scenario)


def test_a_watch_continues_with_the_next_revision_after_a_lost_connection() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(
            PATH,
            stream(created(5), events(6, 6, 7), then="cut"),
            stream(created(9), events(8), then="end"),
            stream(created(9), events(9)),
        )
        async with client.watch("a", start_revision=6) as watch:
            assert revisions([await anext(watch) for _ in range(5)]) == [6, 6, 7, 8, 9]
        assert starts(gateway) == [6, 8, 9]

    against(scenario)


def test_a_revision_interrupted_between_two_messages_is_delivered_once() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        first = {"result": {**header(7), "fragment": True, "events": [event(7, b"a"), event(7, b"b")]}}
        last = {"result": {**header(7), "events": [event(7, b"c")]}}
        gateway.on(PATH, stream(created(6), first, then="cut"), stream(created(7), first, last))
        async with client.watch("", prefix=True) as watch:
            assert [(await anext(watch)).kv.key for _ in range(3)] == [b"a", b"b", b"c"]
            assert watch.revision == 7
        assert starts(gateway) == [0, 7]

    against(scenario)


def test_the_changes_of_one_revision_may_need_several_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_http, "BODY_MAX", 4 * 1024 * 1024)

    async def scenario() -> None:
        async with MemoryEtcd() as etcd, Coordination([etcd.url]) as client:
            for number in range(6):
                await client.put(f"a{number}", bytes(1_000_000))
            async with client.watch("a", prefix=True, prev_kv=True) as watch:
                await client.delete_prefix("a")
                gone = [await anext(watch) for _ in range(6)]
        assert [len(one.prev_kv.value) for one in gone if one.prev_kv] == [1_000_000] * 6

    run_unhurried(within(scenario()))


def test_a_watch_without_a_start_revision_misses_nothing_if_it_breaks_early() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(5), then="cut"), stream(created(8), events(6, 8)))
        async with client.watch("a") as watch:
            assert watch.revision == 5
            assert revisions([await anext(watch), await anext(watch)]) == [6, 8]
        assert starts(gateway) == [0, 6]

    against(scenario)


def test_the_revision_of_a_watch_is_the_last_revision_delivered_completely() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        bookmark = {"result": header(20)}
        gateway.on(PATH, stream(created(5), events(6, 7), bookmark, events(21)))
        async with client.watch("a", start_revision=6) as watch:
            seen = []
            for _ in range(3):
                seen.append(watch.revision)
                await anext(watch)
            assert seen == [5, 5, 7]
            assert watch.revision == 21

    against(scenario)


def test_a_broken_watch_continues_after_the_last_progress_report() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(5), {"result": header(20)}, then="cut"), stream(created(21), events(21)))
        async with client.watch("a", start_revision=6) as watch:
            await anext(watch)
        assert starts(gateway) == [6, 21]

    against(scenario)


@pytest.mark.parametrize("late", [False, True], ids=["at once", "when it goes on"])
def test_the_error_for_a_compacted_start_revision_explains_how_to_continue(late: bool) -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gone = stream(created(90), {"result": {"canceled": True, "compact_revision": "80"}})
        gateway.on(PATH, *([stream(created(5), events(6), then="cut")] if late else []), gone)
        async with client.watch("a", start_revision=6) as watch:
            if late:
                await anext(watch)
            with pytest.raises(CompactedError, match="read the keys again, then watch from the revision of") as caught:
                await anext(watch)
        assert caught.value.compact_revision == 80

    against(scenario)


def test_a_watch_that_begins_at_a_compacted_revision_raises_compactederror() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        reason = "etcdserver: mvcc: required revision has been compacted"
        message = {**header(90), "watch_id": "-1", "created": True, "canceled": True, "cancel_reason": reason}
        gateway.on(PATH, stream({"result": message}))
        with pytest.raises(CompactedError):
            async with client.watch("a", start_revision=-1):
                pass

    against(scenario)


@pytest.mark.parametrize(
    "broken",
    [
        {"error": {"grpc_code": 14, "http_code": 503, "message": "etcdserver: no leader"}},
        {"error": {"code": 14, "message": "etcdserver: no leader", "details": []}},
        {"result": {"canceled": True, "cancel_reason": "etcdserver: no leader"}},
    ],
)
def test_a_watch_that_a_member_ends_moves_to_another_member(broken: dict[str, Any]) -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(5), events(6), broken), stream(created(7), events(7)))
        async with client.watch("a", start_revision=6) as watch:
            assert revisions([await anext(watch), await anext(watch)]) == [6, 7]

    against(scenario)


def test_a_refused_watch_is_an_error() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream({"error": {"code": 3, "message": "no such watch", "details": []}}))
        with pytest.raises(RefusedError, match="no such watch"):
            async with client.watch("a"):
                pass
        gateway.on(PATH, refused(400, 3, "no such watch"))
        with pytest.raises(RefusedError, match="no such watch"):
            async with client.watch("a"):
                pass

    against(scenario)


def test_a_watch_without_events_stays_at_its_member_if_the_member_answers_reads() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(5)))
        gateway.on(RANGE, ok())
        async with client.watch("a", idle=0.02) as watch:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.3):
                    await anext(watch)
        assert len(gateway.bodies(RANGE)) > 2
        assert len(gateway.bodies(PATH)) == 1

    against(scenario)


@pytest.mark.parametrize("probe", [SILENCE, refused(503, 14, "etcdserver: no leader")], ids=["stopped", "cut off"])
def test_a_watch_without_events_leaves_its_member_if_the_member_answers_no_reads(probe: Any) -> None:
    async def run() -> None:
        async with FakeGateway() as one, FakeGateway() as two:
            one.on(PATH, stream(created(5)))
            one.on(RANGE, probe)
            two.on(PATH, stream(created(5), events(6)))
            async with Coordination([one.url, two.url], timeout=0.2) as client:
                async with client.watch("a", idle=0.05) as watch:
                    assert revisions([await anext(watch)]) == [6]
            assert starts(two) == [6]

    run_unhurried(within(run()))


def test_a_watch_refuses_revisions_of_another_cluster() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(5), then="cut"), stream(created(5, cluster=2), events(6)))
        async with client.watch("a") as watch:
            with pytest.raises(RefusedError, match="another cluster") as caught:
                await anext(watch)
        assert caught.value.code is Code.FAILED_PRECONDITION

    against(scenario)


@pytest.mark.parametrize(("before", "after"), [(5, 1_000_000_005), (22 * 10**12, 22 * 10**12 + 10**6)])
def test_a_watch_notices_that_its_cluster_was_restored_from_a_backup(before: int, after: int) -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(before), then="cut"), stream(created(after, cluster=2)))
        async with client.watch("a") as watch:
            with pytest.raises(RestoredError, match="restored from a backup") as caught:
                await anext(watch)
        assert caught.value.compact_revision == after

    against(scenario)


def test_cancelling_an_iteration_loses_no_event() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(5), events(6, 7)))
        found = []
        async with client.watch("a") as watch:
            while len(found) < 2:
                task = asyncio.ensure_future(anext(watch))
                await asyncio.sleep(0)
                task.cancel()
                found += [one for one in await asyncio.gather(task, return_exceptions=True) if isinstance(one, Event)]
        assert revisions(found) == [6, 7]

    against(scenario)


def test_a_watch_waits_until_a_member_can_be_reached() -> None:
    async def run() -> None:
        async with FakeGateway() as gateway:
            gateway.on(PATH, stream(created(5), then="cut"), refused(503, 14, "etcdserver: no leader"))
            async with Coordination([gateway.url], timeout=0.1) as client:
                async with client.watch("a") as watch:
                    waiting = asyncio.ensure_future(anext(watch))
                    done, _ = await asyncio.wait([waiting], timeout=0.5)
                    assert not done
                    gateway.on(PATH, stream(created(9), events(8)))
                    assert (await waiting).kv.mod_revision == 8

    run_unhurried(within(run()))


def test_a_watch_that_cannot_begin_raises_an_error_with_the_reason() -> None:
    async def run() -> None:
        async with Coordination(["http://127.0.0.1:1"], timeout=0.1) as client:
            with pytest.raises(NotReachedError, match="Connection refused"):
                async with client.watch("a"):
                    pass

    run_unhurried(run())


def test_a_watch_that_no_member_starts_raises_an_error() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(then="end"))
        with pytest.raises(NotReachedError, match="no member started the watch"):
            async with client.watch("a"):
                pass

    against(scenario)


def test_the_event_of_a_deletion_contains_only_the_key() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(5), {"result": {**header(6), "events": [event(6, b"a", "DELETE")]}}))
        async with client.watch("a") as watch:
            found = await anext(watch)
        assert (found.type, found.kv.key, found.kv.value) == (EventType.DELETE, b"a", b"")

    against(scenario)


def test_a_watch_leaves_a_member_that_has_too_many_watches() -> None:
    full = {**created(5)["result"], "canceled": True, "cancel_reason": "etcdserver: too many requests"}

    async def run() -> None:
        async with FakeGateway() as one, FakeGateway() as two:
            one.on(PATH, stream({"result": full}))
            two.on(PATH, stream(created(5), events(6), then="cut"), stream(created(6), events(7)))
            async with Coordination([one.url, two.url], timeout=1.0) as client:
                async with client.watch("a") as watch:
                    assert revisions([await anext(watch), await anext(watch)]) == [6, 7]
            assert len(starts(one)) == 1

    run_unhurried(within(run()))


def test_changes_before_the_requested_revision_are_dropped() -> None:
    """Members that received a snapshot send such changes, up to etcd 3.4.37, 3.5.21 and 3.6.1."""

    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(
            PATH, stream(created(5), events(6, 7), then="cut"), stream(created(7), events(4, 6, 7, 8), events(8, 9))
        )
        async with client.watch("a", start_revision=6) as watch:
            assert revisions([await anext(watch) for _ in range(4)]) == [6, 7, 8, 9]

    against(scenario)


def member(number: int, revision: int) -> dict[str, Any]:
    return {"header": {"cluster_id": "1", "member_id": str(number), "revision": str(revision)}}


def test_a_watch_also_asks_a_second_member_if_the_first_is_silent() -> None:
    """Both members have one address, and a third member answers the probe."""

    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        begun = {"result": {**member(1, 5), "created": True}}
        other = {"result": {**member(2, 6), "created": True}}
        gateway.on(PATH, stream(begun), stream(other, then="cut"), stream(other, events(6)))
        gateway.on(RANGE, ok(**member(3, 6)))
        async with client.watch("a", idle=0.05) as watch:
            assert revisions([await anext(watch)]) == [6]
            assert len(watch._streams) == 1
        assert starts(gateway) == [0, 6, 6]

    against(scenario)


def test_after_a_compaction_a_watch_waits_only_a_limited_time_on_a_silent_stream(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        begun = {"result": {**member(1, 5), "created": True}}
        compacted = {"result": {**member(2, 90), "created": True, "canceled": True, "compact_revision": "80"}}
        gateway.on(PATH, stream(begun), stream(compacted))
        gateway.on(RANGE, ok(**member(2, 90)))
        async with client.watch("a", idle=0.02) as watch:
            waiting = asyncio.ensure_future(anext(watch))
            while len(gateway.bodies(PATH)) < 4:
                await asyncio.sleep(0.01)
            assert not waiting.done()
            monkeypatch.setattr(client_watch, "SILENCE_MAX", 0.0)
            with pytest.raises(CompactedError):
                await waiting

    against(scenario)


@pytest.mark.parametrize("lags", [True, False], ids=["the member lags", "the store was restored"])
def test_a_watch_ends_if_the_revision_went_back_but_only_if_all_members_confirm_this(lags: bool) -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(20), events(21), then="cut"), stream(created(7), events(22)))
        gateway.on(RANGE, ok(**header(21 if lags else 7)))
        async with client.watch("a") as watch:
            await anext(watch)
            if lags:
                assert revisions([await anext(watch)]) == [22]
                return
            with pytest.raises(RestoredError, match="was at revision 21, and is at 7") as caught:
                await anext(watch)
            assert caught.value.compact_revision == 7

    against(scenario)


def test_a_watch_that_may_not_resume_ends_when_the_connection_is_lost() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(PATH, stream(created(5), events(6), then="end"))
        async with client.watch("a", start_revision=6, resume=False) as watch:
            assert revisions([event async for event in watch]) == [6]
        gateway.on(RANGE, ok(**header(5)))
        with pytest.raises(RestoredError):
            async with client.watch("a", start_revision=9, resume=False):
                pass

    against(scenario)
