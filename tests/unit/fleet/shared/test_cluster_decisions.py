"""Weights and drains for all balancers: each balancer learns of them, and failures are reported."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from itertools import product
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from balancer.admin.authors import Author
from balancer.admin.changes import NewBackend, OutOfReachError, RefusedChangeError, UncertainChangeError
from balancer.client.http import Headers
from balancer.client.kv import TXN
from balancer.clock import monotonic
from balancer.config import model
from balancer.daemon.privileges.runtime_dir import LIVE_CHANGES, SHARED_CHANGES
from balancer.fleet import keys
from balancer.fleet.decisions import upkeep
from balancer.fleet.decisions.shared_values import CHANGES, OTHERS
from balancer.fleet.key_space import ANSWER_WITHIN
from balancer.fleet.shared import cluster_decisions
from balancer.fleet.values import Change
from balancer.telemetry import events
from balancer.transport.api.http_client import ExchangeError, Response
from tests.support.daemons.admin_address import file_of
from tests.support.etcd import etcd_memory_service
from tests.support.running.virtual_loop import loop_time
from tests.unit.fleet.deciding_balancer import FILE, Balancer, balancers, file_with
from tests.unit.fleet.virtual_store import Store, Wire, run, until

KEY_A = f"{CHANGES}web/a"
KEY_D = f"{OTHERS}backend/web/d"
NEW = NewBackend(address="10.0.0.4:80", name="d")


async def at_key(store: Store, key: str = KEY_A) -> Change | None:
    client, _ = store.client()
    kv = await client.get(key)
    return None if kv is None else msgspec.json.decode(kv.value, type=Change)


async def written(store: Store, key: str = KEY_A, **fields: object) -> None:
    """Write a value as a program does, or the release before."""
    client, _ = store.client()
    await client.put(key, json.dumps({"version": 1, **fields}).encode())


async def fields_at(store: Store, key: str = KEY_A) -> dict[str, Any]:
    kv = await store.client()[0].get(key)
    assert kv is not None
    return dict(json.loads(kv.value))


# ---- changes reach all balancers


def test_a_shared_change_applies_here_once_confirmed_and_elsewhere_soon_after(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2", "n3") as (first, second, third):
            await first.drain()
            assert first.in_use() == 0
            await until(lambda: second.in_use() == third.in_use() == 0, 0.5)
            await second.weigh(7)
            await until(lambda: first.says() == (7, True), 0.5)
            await third.drain(False)
            await first.weigh("file")
            await until(lambda: second.in_use() == third.in_use() == 3, 0.5)

    run(scenario)


def test_the_end_of_a_decision_leaves_the_cluster_after_a_day(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            await only.drain()
            await only.drain(False)
            await asyncio.sleep(700)
            assert await at_key(store) is not None
            monkeypatch.setattr(cluster_decisions, "monotonic", lambda: monotonic() + 90_000)
            await asyncio.sleep(700)
            assert (await at_key(store), len(only.live.changes)) == (None, 0)

    run(scenario)


def test_the_key_contains_the_author_and_the_time_of_a_change_but_no_message(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.change(drained=True, everywhere=True, author=Author("ann@n1", "it was hacked"))
            found = await fields_at(store)
            assert (found["by"], found["drained"], found["weight"]) == ("ann@n1", True, None)
            assert len(found["at"]) == len("2026-11-21T12:00:00.000Z")
            assert "hacked" not in str(found)
            await until(lambda: "set by `ann@n1`" in "".join(second.live.words()), 0.5)

    run(scenario)


def test_a_balancer_that_was_cut_off_learns_that_its_local_drain_has_ended(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await second.change(drained=True)
            second.link.wire.snap()
            await first.drain(False)
            second.link.wire.mend()
            await until(lambda: second.in_use() == 3)

    run(scenario)


def test_a_local_exception_outlasts_other_decisions_and_a_restart(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.drain()
            await until(lambda: second.in_use() == 0)
            await second.change(drained=False, everywhere=False)
            await first.weigh(7)
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            assert (first.in_use(), second.in_use()) == (0, 7)

    run(scenario)


def test_a_decision_ends_when_all_balancers_have_removed_its_backend(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.drain()
            first.load(file_with(b=1))
            await asyncio.sleep(30)
            assert second.in_use() == 0
            second.load(file_with(b=1))
            await asyncio.sleep(30)
            assert await at_key(store) is None

    run(scenario)


def test_a_drain_follows_a_rename_that_reaches_one_balancer_after_the_other(tmp_path: Path) -> None:
    renamed = file_of(replace(FILE.pools[0], backends=(replace(FILE.pools[0].backends[0], name="z", was="a"),)))

    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.drain()
            first.load(renamed)
            await asyncio.sleep(30)
            assert (first.in_use("z"), second.in_use("a")) == (0, 0)
            assert (await at_key(store), (await fields_at(store, f"{CHANGES}web/z"))["drained"]) == (None, True)
            await second.drain(False)
            await until(lambda: first.in_use("z") == 3)

    run(scenario)


def file_named(name: str, was: str = "", port: int = ord("a")) -> model.Config:
    """Return FILE with only its backend a, under this name and at this port."""
    entry = replace(FILE.pools[0].backends[0], name=name, was=was, port=port)
    return file_of(replace(FILE.pools[0], backends=(entry,)))


@pytest.mark.parametrize(
    "edits",
    [
        [("a", "", 1), ("z", "a", 1)],
        [("z", "a"), ("a",), ("a", "", 1)],
    ],
    ids=["new address, then rename", "rename, rollback, then new address"],
)
def test_a_drain_outlasts_edits_that_reach_one_balancer_after_the_other(tmp_path: Path, edits: list[Any]) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as both:
            await both[0].drain()
            await asyncio.sleep(30)
            for edit, balancer in product(edits, both):
                assert not balancer.load(file_named(*edit)).refusals
                await asyncio.sleep(30)
                assert [len(each.live.changes.changes) for each in both] == [1, 1]

    run(scenario)


def test_a_new_balancer_knows_the_present_address_of_a_drained_backend(tmp_path: Path) -> None:
    other = replace(FILE.pools[0].backends[0], port=2)
    swapped = file_of(replace(FILE.pools[0], backends=(other, replace(other, name="z", port=1))))

    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (first,):
            await first.drain()
            await asyncio.sleep(30)
            first.load(file_named("a", port=1))
            await asyncio.sleep(30)
        async with balancers(store, tmp_path, "n2", file=swapped) as (second,):
            assert second.in_use("a") == 3

    run(scenario)


def test_a_drain_that_is_made_during_a_trial_gets_its_name_back_with_the_rollback(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (first,):
            first.live.begin_trial()
            first.load(file_named("z", "a"))
            await first.operator.change("web", "z", weight=None, drained=True, everywhere=True, author=Author())
            await asyncio.sleep(30)
            first.load(file_named("a"))
            first.live.end_trial()
            await asyncio.sleep(30)
            first.load(file_named("a", port=1))
            assert first.in_use("a") == 0

    run(scenario)


def test_balancers_with_different_names_for_a_backend_do_not_keep_renaming_its_drain(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.drain()
            for balancer, name in ((first, "y"), (second, "z")):
                await asyncio.sleep(30)
                balancer.load(file_named(name, "a"))
            await asyncio.sleep(30)
            client, _ = store.client()
            before = await client.get(f"{CHANGES}web/z")
            await asyncio.sleep(30)
            assert before is not None
            assert (await client.get(f"{CHANGES}web/z"), first.in_use("y"), second.in_use("z")) == (before, 0, 0)

    run(scenario)


def test_a_backend_that_returns_before_all_have_removed_it_keeps_its_drain(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.drain()
            for balancer, file in ((first, file_with(b=1)), (first, FILE), (second, file_with(b=1))):
                await asyncio.sleep(30)
                balancer.load(file)
            await asyncio.sleep(30)
            assert first.in_use() == 0

    run(scenario)


def late_writes(wire: Wire) -> Callable[..., Awaitable[Response]]:
    """Return the `exchange` of the wire with a delay for transactions."""
    exchange = wire.exchange

    async def late(path: str, body: bytes, *, timeout: float, headers: Headers = ()) -> Response:
        if path == TXN:
            await asyncio.sleep(0.05)
        return await exchange(path, body, timeout=timeout)

    return late


def test_simultaneous_changes_of_two_operators_are_both_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            for wire in (first.link.wire, second.link.wire):
                monkeypatch.setattr(wire, "exchange", late_writes(wire))
            await asyncio.gather(first.drain(), second.weigh(7))
            found = await at_key(store)
            assert found is not None
            assert (found.weight, found.drained) == (7, True)
            asked = first.link.wire.requests + second.link.wire.requests
            assert asked.count(TXN) > 2, "one of them met the other's write, and tried again"
            await until(lambda: first.says() == second.says() == (7, True), 0.5)
            await asyncio.gather(*(each.weigh(number) for number, each in enumerate((first, second) * 8)))
            await until(lambda: first.says() == second.says(), 0.5)
            assert first.says()[1]

    run(scenario)


# ---- values of programs and of the release before


def test_plain_values_apply_and_end(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            await written(store, drained=True, weight=7)
            await until(lambda: only.says() == (7, True), 0.5)
            await only.drain(False)
            assert only.in_use() == 7
            found = await fields_at(store)
            assert (found["weight"], found["drained"]) == (7, False)
            await store.client()[0].delete(KEY_A)
            await until(lambda: only.in_use() == 3, 0.5)

    run(scenario)


@pytest.mark.parametrize("keeps_details", [True, False])
def test_the_plain_fields_count_if_another_writer_changes_our_value(tmp_path: Path, keeps_details: bool) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            await only.change(drained=True, weight=5, everywhere=True)
            for edit, wanted in (
                ({"weight": 7}, (7, True)),
                ({"drained": False}, (7, False)),
                ({"drained": True, "weight": None}, (None, True)),
            ):
                fields = await fields_at(store) | edit
                await written(store, **(fields if keeps_details else fields | {"decisions": []}))
                await asyncio.sleep(1)
                assert only.says() == wanted
            await only.drain(False)
            assert only.in_use() == 3

    run(scenario)


def test_a_drain_has_the_mark_that_the_release_before_reports(tmp_path: Path) -> None:
    """Otherwise `drain --wait` never learns that the other balancer's requests have ended."""

    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            await only.drain()
            await only.weigh(7)
            found = await fields_at(store)
            assert only.changes.drain_of("web", "a") == f"{found['by']} {found['at']}"
            await written(store, drained=True, by="n9", at="2026-11-21T12:00:00.123Z")
            await asyncio.sleep(1)
            assert only.changes.drain_of("web", "a") == "n9 2026-11-21T12:00:00.123Z"

    run(scenario)


def test_changes_for_unknown_backends_are_kept(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            await written(store, f"{CHANGES}web/d", weight=2)
            await asyncio.sleep(700)
            assert "there is no such backend here" in only.live.words()[0]
            only.load(file_with(d=1))
            assert only.in_use("d") == 2

    run(scenario)


def test_an_unreadable_value_is_reported_once_and_not_overwritten(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            await only.drain()
            with capture_logs() as logged:
                await written(store, version=2, drained="slowly")
                await until(lambda: only.in_use() == 3, 0.5)
                only.link.wire.snap()
                only.link.wire.mend()
                await asyncio.sleep(30)
            ignored = [entry for entry in logged if entry["event"] == events.KEY_IGNORED]
            assert [(entry["part"], entry["key"]) for entry in ignored] == [("changes", KEY_A)]
            with pytest.raises(RefusedChangeError, match=rf"version 2.*balancer cluster kv get {KEY_A}"):
                await only.drain()
            client, _ = store.client()
            await client.delete(KEY_A)
            await only.drain()
            assert only.says() == (None, True)

    run(scenario)


INVALID_VALUES = [
    b"",
    b"drain",
    b"[]",
    b"\xff",
    b'{"drained": true}',
    b'{"version": 2, "drained": true}',
    b'{"version": "1", "drained": true}',
    b'{"version": 1, "weight": -1}',
    b'{"version": 1, "weight": 65536}',
    b'{"version": 1, "weight": 1.5}',
    b'{"version": 1, "weight": "3"}',
    b'{"version": 1, "drained": 1}',
    b'{"version": 1, "by": 7}',
    b'{"version": 1, "by": "%s"}' % (b"x" * keys.CHANGES.size),
    b"[" * keys.CHANGES.size,
    b'{"version": 1, "a": %s' % (b"[" * (keys.CHANGES.size - 100)),
]


def test_invalid_keys_and_values_are_reported_and_affect_no_other_key(tmp_path: Path) -> None:
    valid = b'{"version": 1, "weight": 0, "new": {"later": 1}}'
    invalid = {f"{CHANGES}web/n{number}".encode(): value for number, value in enumerate(INVALID_VALUES)}
    invalid[f"{CHANGES}web/".encode() + b"\xff"] = valid

    async def scenario(store: Store) -> None:
        client, _ = store.client()
        for key, value in (*invalid.items(), (KEY_A.encode(), valid), (f"{CHANGES}web/b".encode(), b'{"version": 1}')):
            await client.put(key, value)
        with capture_logs() as logged:
            async with balancers(store, tmp_path, "n1") as (only,):
                assert (only.says(), len(only.live.changes)) == ((0, False), 1)
        ignored = [each["key"] for each in logged if each["event"] == events.KEY_IGNORED]
        assert ignored == [key.decode("utf-8", "replace") for key in invalid]

    run(scenario)


def test_missed_changes_that_were_compacted_are_read_again(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.drain()
            await until(lambda: second.says() == (None, True), 0.5)
            second.link.wire.snap()
            await first.drain(False)
            await first.weigh(3, "b")
            client, _ = store.client()
            await client.compact((await client.get_prefix("/")).header.revision)
            second.link.wire.mend()
            await until(lambda: second.says() == (None, False) and second.says("b") == (3, False))

    run(scenario)


# ---- without the cluster


def test_a_shared_change_is_refused_without_the_cluster_and_old_changes_stay(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.drain()
            await until(lambda: second.says() == (None, True), 0.5)
            second.link.wire.snap()
            began = loop_time()
            with pytest.raises(OutOfReachError, match=r"nothing was changed.*Traffic is not affected") as refused:
                await second.drain(False)
            assert "outcome" not in str(refused.value)
            assert loop_time() - began <= ANSWER_WITHIN
            assert second.says() == (None, True)
            await first.drain(False)
            await asyncio.sleep(60)
            assert second.says() == (None, True)
            second.link.wire.mend()
            await until(lambda: second.in_use() == 3)

    run(scenario)


def losing_answers(wire: Wire, path: str, times: int) -> Callable[..., Awaitable[Response]]:
    """Return the `exchange` of the wire without the first `times` answers to `path`. The requests have an effect."""
    exchange, left = wire.exchange, times

    async def losing(asked: str, body: bytes, *, timeout: float, headers: Headers = ()) -> Response:
        nonlocal left
        answer = await exchange(asked, body, timeout=timeout)
        if asked == path and left:
            left -= 1
            raise ExchangeError("the connection broke", sent=True)
        return answer

    return losing


def an_etcd(balancer: Balancer) -> Wire:
    """Let the server behave like an etcd, which cannot recognise a repeated change."""
    balancer.link.client._calls._sessions = False
    return balancer.link.wire


def test_a_write_with_a_lost_answer_is_recognised_as_successful(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            wire = an_etcd(only)
            monkeypatch.setattr(wire, "exchange", losing_answers(wire, TXN, 1))
            await only.drain()
            assert (only.in_use(), wire.requests.count(TXN)) == (0, 1)

    run(scenario)


def test_a_lost_write_is_repeated_and_cannot_take_effect_later(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            wire = an_etcd(only)
            exchange = wire.exchange
            late: list[bytes] = []

            async def held_up(path: str, body: bytes, *, timeout: float, headers: Headers = ()) -> Response:
                if path == TXN and not late:
                    late.append(body)
                    raise ExchangeError("the connection broke", sent=True)
                return await exchange(path, body, timeout=timeout)

            monkeypatch.setattr(wire, "exchange", held_up)
            await only.weigh(7)
            await only.weigh(9)
            await exchange(TXN, late[0], timeout=1)
            found = await at_key(store)
            assert found is not None
            assert found.weight == 9

    run(scenario)


def test_an_unknown_outcome_is_reported_as_unknown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            wire = an_etcd(only)
            exchange = wire.exchange

            async def cut_at_once(path: str, body: bytes, *, timeout: float, headers: Headers = ()) -> Response:
                if path == TXN:
                    await exchange(path, body, timeout=timeout)
                    wire.cut()
                    raise ExchangeError("the connection broke", sent=True)
                return await exchange(path, body, timeout=timeout)

            monkeypatch.setattr(wire, "exchange", cut_at_once)
            began = loop_time()
            with pytest.raises(UncertainChangeError, match=r"not known.*balancer status"):
                await only.drain()
            assert loop_time() - began <= ANSWER_WITHIN
            assert only.says() == (None, False)
            wire.mend()
            await until(lambda: only.says() == (None, True)), "it was done, and is heard of"

    run(scenario)


def test_a_write_without_any_answer_has_an_unknown_outcome(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            wire = an_etcd(only)
            exchange = wire.exchange

            async def silent(path: str, body: bytes, *, timeout: float, headers: Headers = ()) -> Response:
                if path == TXN:
                    await asyncio.sleep(3600)
                return await exchange(path, body, timeout=timeout)

            monkeypatch.setattr(wire, "exchange", silent)
            with pytest.raises(UncertainChangeError, match="no answer within 8 s"):
                await only.drain()

    run(scenario)


def test_a_write_that_may_have_succeeded_late_is_not_reported_as_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first copy arrives just before the second, which finds another revision. After that, no answer arrives."""

    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            wire = an_etcd(only)
            exchange = wire.exchange
            late: list[bytes] = []

            async def held_up(path: str, body: bytes, *, timeout: float, headers: Headers = ()) -> Response:
                if path == TXN and not late:
                    late.append(body)
                    raise ExchangeError("the connection broke", sent=True)
                if path == TXN:
                    await exchange(path, late[0], timeout=timeout)
                    answer = await exchange(path, body, timeout=timeout)
                    wire.cut()
                    return answer
                return await exchange(path, body, timeout=timeout)

            monkeypatch.setattr(wire, "exchange", held_up)
            with pytest.raises(UncertainChangeError):
                await only.drain()
            wire.mend()
            await until(lambda: only.says() == (None, True))

    run(scenario)


REFUSAL = Response(400, b'{"code": 9, "message": "etcdserver: mvcc: database space exceeded"}')


@pytest.mark.parametrize(
    ("first", "told"),
    [
        (REFUSAL, (RefusedChangeError, "refused the change, and nothing was changed.*space exceeded")),
        (ExchangeError("broke", sent=True), (UncertainChangeError, "not known")),
        (ExchangeError("no connection", sent=False), (RefusedChangeError, "nothing was changed")),
    ],
)
def test_a_refusal_is_certain_unless_an_earlier_attempt_may_have_succeeded(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    first: Response | ExchangeError,
    told: tuple[type[Exception], str],
) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            wire = only.link.wire
            exchange, outcomes = wire.exchange, [first]

            async def refusing(path: str, body: bytes, *, timeout: float, headers: Headers = ()) -> Response:
                if path != TXN:
                    return await exchange(path, body, timeout=timeout)
                outcome = outcomes.pop() if outcomes else REFUSAL
                if isinstance(outcome, ExchangeError):
                    raise outcome
                return outcome

            monkeypatch.setattr(wire, "exchange", refusing)
            with pytest.raises(told[0], match=told[1]):
                await only.drain()
            assert only.says() == (None, False)

    run(scenario)


def test_a_write_that_was_never_sent_changed_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            exchange = only.link.wire.exchange

            async def closed(path: str, body: bytes, *, timeout: float, headers: Headers = ()) -> Response:
                if path == TXN:
                    raise ExchangeError("connection refused", sent=False)
                return await exchange(path, body, timeout=timeout)

            monkeypatch.setattr(only.link.wire, "exchange", closed)
            with pytest.raises(OutOfReachError, match="nothing was changed"):
                await only.drain()

    run(scenario)


# ---- the highest number of changes


def test_changes_beyond_the_count_limit_apply_when_other_changes_are_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (cluster_decisions, upkeep):
        monkeypatch.setattr(module, "DECISIONS_MAX", 2)
    monkeypatch.setitem(vars(keys.CHANGES), "most", 2)

    async def scenario(store: Store) -> None:
        for name in "abc":
            await written(store, f"{CHANGES}web/{name}", weight=2)
        async with balancers(store, tmp_path, "n1", file=file_with(a=1, b=1, c=1, d=1)) as (only,):
            assert [only.says(name)[0] for name in "abc"] == [2, 2, None]
            with pytest.raises(RefusedChangeError, match="end some first"):
                await only.weigh(1, "d")
            await only.weigh(7, "b")
            await only.weigh("file", "a")
            await until(lambda: only.says("c") == (2, False))
            assert await at_key(store, f"{CHANGES}web/d") is None

    run(scenario)


# ---- added backends


def test_an_added_backend_reaches_all_balancers_and_leaves_with_its_drain(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.operator.add("web", NEW, everywhere=True)
            assert first.in_use("d") == 1
            await until(lambda: "d" in second.live.backends()["web"], 0.5)
            assert (await second.change("d", drained=True)).everywhere
            await second.operator.delete("web", "d")
            await asyncio.sleep(30)
            assert "d" not in first.live.backends()["web"]
            assert first.live.words() == second.live.words() == []

    run(scenario)


def test_an_added_backend_needs_a_token(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            only.token = None
            with pytest.raises(RefusedChangeError, match=r"admin\.token_file"):
                await only.operator.add("web", NEW, everywhere=True)
            assert await at_key(store, KEY_D) is None

    run(scenario)


@pytest.mark.parametrize("forgery", ["no signature", "another address", "another token"])
def test_a_backend_without_a_valid_signature_is_ignored_and_logged_once(tmp_path: Path, forgery: str) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (writer,):
            writer.token = "other" if forgery == "another token" else writer.token
            await writer.operator.add("web", NEW, everywhere=True)
        fields = await fields_at(store, KEY_D)
        if forgery == "no signature":
            del fields["decisions"][0]["signature"]
        elif forgery == "another address":
            fields["decisions"][0]["entry"]["host"] = "10.0.0.66"
        await written(store, KEY_D, **fields)
        with capture_logs() as logged:
            async with balancers(store, tmp_path, "n2") as (reader,):
                await reader.drain()
                assert "d" not in reader.live.backends()["web"]
        assert [each["key"] for each in logged if each["event"] == events.KEY_IGNORED] == [KEY_D]

    run(scenario)


def test_an_added_backend_outlasts_a_rotation_of_the_token(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (first,):
            await first.operator.add("web", NEW, everywhere=True)
        for name in ("n1", "n2"):  # a restart, and then a new machine
            balancer = Balancer(store, name, tmp_path)
            balancer.token = "rotated"
            balancer.begin()
            await asyncio.sleep(30)
            await balancer.end()
            assert "d" in balancer.live.backends()["web"]

    run(scenario)


# ---- after a restart


def test_after_a_kill_the_last_known_changes_apply_until_the_cluster_answers(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1", "n2") as (first, second):
            await first.drain()
            assert Balancer(store, "n1", tmp_path).in_use() == 0, "saved before it is answered"
            await second.change("b", weight=7)
            await until(lambda: second.in_use() == 0, 0.5)
            await second.end()
            again = Balancer(store, "n2", tmp_path)
            again.link.wire.cut()
            again.begin()
            await asyncio.sleep(30)
            assert (again.in_use("a"), again.in_use("b")) == (0, 7)
            await first.drain(False)
            again.link.wire.mend()
            await until(lambda: again.in_use() == 3)
            await again.end()
            assert Balancer(store, "n2", tmp_path).in_use() == 3

    run(scenario)


@pytest.mark.parametrize("name", [LIVE_CHANGES, SHARED_CHANGES])
def test_a_damaged_file_is_reported_and_the_cluster_is_asked(tmp_path: Path, name: str) -> None:
    async def scenario(store: Store) -> None:
        (tmp_path / "n1").mkdir(0o700)
        (tmp_path / "n1" / name).write_bytes(b"{broken")
        await written(store, weight=2)
        with capture_logs() as logged:
            async with balancers(store, tmp_path, "n1") as (only,):
                assert only.says() == (2, False)
        assert events.LIVE_CHANGES_UNREADABLE in [entry["event"] for entry in logged]
        assert (only.folder / name).with_suffix(".unreadable").read_bytes() == b"{broken"

    run(scenario)


def test_a_change_that_cannot_be_saved_is_reported_but_applied(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (only,):
            (only.folder / LIVE_CHANGES).with_suffix(".new").mkdir()
            with capture_logs() as logged:
                await only.drain()
            assert only.says() == (None, True)
            assert events.LIVE_CHANGES_NOT_SAVED in [entry["event"] for entry in logged]

    run(scenario)


def test_a_change_is_applied_on_top_of_the_latest_value_in_the_cluster(tmp_path: Path) -> None:
    """A balancer that has just started, or that lags behind, does not remove changes of others."""

    async def scenario(store: Store) -> None:
        await written(store, weight=7, by="n9")
        fresh = Balancer(store, "n1", tmp_path)
        fresh.begin()
        await fresh.drain()
        assert fresh.says() == (7, True)
        await fresh.end()
        await written(store, weight=9, drained=True)
        await fresh.drain(False)
        assert fresh.says() == (9, False)

    run(scenario)


def test_drains_and_weights_are_copied_once_to_another_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(store: Store) -> None:
        async with balancers(store, tmp_path, "n1") as (before,):
            await before.change(weight=2, drained=True, everywhere=True)
            await before.weigh(3, "b")
            await before.operator.add("web", NEW, everywhere=True)
        monkeypatch.setattr(etcd_memory_service, "IDENTITY", 7)
        new = Store()
        await written(new, weight=5)
        with capture_logs() as logs:
            async with balancers(new, tmp_path, "n1", "n2") as (moved, fresh):
                for each in (moved, fresh):
                    assert (each.says(), each.says("b"), each.in_use("d")) == ((5, True), (3, False), 1)
        told = [each.eligible for message in moved.told for each in message.changes if each.slot == 0]
        assert not any(told[told.index(False) :]), "it never got traffic"
        assert sorted(each["backend"] for each in logs if each["event"] == events.CHANGE_COPIED) == ["a", "b", "d"]

        await new.client()[0].delete(KEY_A)
        async with balancers(new, tmp_path, "n1") as (restarted,):
            assert restarted.says() == (None, False)

    run(scenario)
