"""The mirror of a prefix: which values it has, what it reports, and what happens when it is full."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from balancer.client.errors import RefusedError
from balancer.cluster.store.errors import Code
from balancer.cluster.store.responses import Event, EventType, KeyValue, RangeResponse, ResponseHeader
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.keys import Key
from balancer.fleet.link import READ_AGAIN, ReadAgainError
from balancer.telemetry import events
from tests.unit.fleet.virtual_store import Store, run, until


def numbers(link: Any, most: int = 100, **options: Any) -> KeyMirror[int]:
    return KeyMirror(link, Key("p/NAME", bytes, "", most=most, root="/"), "numbers", number_of, **options)


def number_of(stored: KeyValue) -> int | None:
    name, value = stored.key.decode().removeprefix("/p/"), stored.value
    if value == b"none":
        return None
    if not value.isdigit():
        raise UnreadableJsonError(f"{name} has no number")
    return int(value)


def test_a_mirror_has_the_valid_values_and_reports_each_invalid_value_once() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put("/p/a", "1")
        await client.put("/p/b", "?")
        link = store.link("n1")
        mirror = numbers(link)
        with capture_logs() as logged:
            following = asyncio.create_task(mirror.run())
            await until(lambda: mirror.values == {"a": 1})
            await client.put("/p/b", "??")
            await client.put("/p/a", "2")
            await until(lambda: mirror.values == {"a": 2})
            await client.put("/p/b", "3")
            await until(lambda: mirror.values == {"a": 2, "b": 3})
            await client.put("/p/b", "?")
            await until(lambda: mirror.values == {"a": 2})
            await client.delete("/p/a")
            await until(lambda: not mirror.values)
        reported = [(line["part"], line["key"], line["reason"]) for line in logged]
        assert reported == [("numbers", "/p/b", "b has no number")] * 2
        following.cancel()
        await link.close()

    run(scenario)


@pytest.mark.parametrize("was_read", [False, True])
def test_a_narrowed_role_leaves_the_last_values_of_an_optional_key(was_read: bool) -> None:
    async def denied(prefix: str, **callbacks: object) -> None:
        raise RefusedError(Code.PERMISSION_DENIED, "permission denied")

    async def scenario(store: Store) -> None:
        link, reached = store.link("n1"), asyncio.Event()
        await link.client.put("/p/a", "1")
        mirror = KeyMirror(link, Key("p/NAME", bytes, "", is_optional=True, root="/"), "numbers", number_of)
        if was_read:
            mirror.read(await link.client.get_prefix("/p/"))
        link.follow = denied
        following = asyncio.create_task(mirror.follow(reached.set))
        await reached.wait()
        assert mirror.is_read
        assert mirror.values == ({"a": 1} if was_read else {})
        following.cancel()
        await link.close()

    run(scenario)


def test_a_full_mirror_reads_all_keys_again_after_a_key_was_deleted() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        for name in "abc":
            await client.put(f"/p/{name}", "1")
        link = store.link("n1")
        mirror = numbers(link, most=2)
        with capture_logs() as logged:
            following = asyncio.create_task(mirror.run())
            await until(lambda: len(mirror.values) == 2)
            await client.put("/p/a", "2")
            await until(lambda: mirror.values == {"a": 2, "b": 1})
            await client.delete("/p/a")
            await until(lambda: mirror.values == {"b": 1, "c": 1}, READ_AGAIN + 1)
        assert [(line["event"], line["key"]) for line in logged] == [(events.KEY_IGNORED, "/p/")]
        following.cancel()
        await link.close()

    run(scenario)


# ---- the order of reads, events and the balancer's own writes

A, KEY_A = "a", b"/p/a"


def value(number: int) -> bytes:
    return b"%d" % number


def keys_of(**values: bytes) -> list[tuple[bytes, bytes, int]]:
    """The revision of a key is its position."""
    return [(f"/p/{name}".encode(), found, at) for at, (name, found) in enumerate(values.items(), 1)]


class Taken(NamedTuple):
    """The changed names, the ignored keys with the reasons, and whether all keys must be read again."""

    changed: list[str]
    ignored: list[tuple[str, str]]
    read_again: bool = False


class Known:
    """A mirror of numbers. Each call returns what the mirror reports."""

    def __init__(self, most: int = 100) -> None:
        self._changed: list[str] = []
        self.mirror = numbers(None, changed=self._changed.extend, most=most)

    def __len__(self) -> int:
        return len(self.mirror.values)

    def of(self, name: str) -> int | None:
        return self.mirror.values.get(name)

    def read(self, keys: Iterable[tuple[bytes, bytes, int]], revision: int, cluster_id: int) -> Taken:
        kvs = tuple(KeyValue(key=key, value=found, mod_revision=at) for key, found, at in keys)
        header = ResponseHeader(cluster_id=cluster_id, revision=revision)
        return self._taken(lambda: self.mirror.read(RangeResponse(header=header, kvs=kvs)))

    def apply(self, key: bytes, found: bytes | None, revision: int) -> Taken:
        kind = EventType.DELETE if found is None else EventType.PUT
        event = Event(type=kind, kv=KeyValue(key=key, value=found or b"", mod_revision=revision))
        return self._taken(lambda: self.mirror.apply(event))

    def wrote(self, name: str, number: int | None, revision: int) -> Taken:
        stored = None if number is None else KeyValue(f"/p/{name}".encode(), value=value(number))
        return self._taken(lambda: self.mirror.wrote(name, stored, revision))

    def _taken(self, call: Callable[[], None]) -> Taken:
        self._changed.clear()
        read_again = False
        with capture_logs() as logged:
            try:
                call()
            except ReadAgainError:
                read_again = True
        return Taken(sorted(self._changed), [(line["key"], line["reason"]) for line in logged], read_again)


def known_of(**values: bytes) -> Known:
    known = Known()
    known.read(keys_of(**values), 10, 1)
    return known


def test_a_complete_read_replaces_all_values() -> None:
    known = known_of(a=value(3), b=value(8))
    assert (known.of("a"), known.of("b"), known.of("c")) == (3, 8, None)
    assert known.read(keys_of(b=value(7), c=value(1)), 20, 1).changed == list("abc")
    assert (len(known), known.of("a"), known.of("b")) == (2, None, 7)


def test_only_different_values_are_reported_as_changed() -> None:
    known = known_of(a=value(3))
    assert known.read(keys_of(a=value(3)), 20, 1).changed == []
    assert known.apply(KEY_A, value(3), 21).changed == []
    assert known.apply(KEY_A, value(4), 22).changed == [A]
    assert known.apply(KEY_A, None, 23).changed == [A]
    assert known.apply(KEY_A, None, 24).changed == []
    assert known.apply(KEY_A, b"none", 25).changed == []
    assert len(known) == 0


def test_a_write_of_this_balancer_applies_at_once_and_older_events_are_ignored() -> None:
    known = known_of()
    assert known.wrote(A, 5, 13).changed == [A]
    for revision, older in ((11, value(1)), (12, None)):
        assert known.apply(KEY_A, older, revision).changed == []
        assert known.of(A) == 5
    assert known.apply(KEY_A, value(5), 13).changed == []
    assert known.apply(KEY_A, value(6), 14).changed == [A]


def test_a_deletion_by_this_balancer_applies_at_once_and_older_events_are_ignored() -> None:
    known = known_of(a=value(3))
    assert known.wrote(A, None, 13).changed == [A]
    assert known.apply(KEY_A, value(4), 12).changed == []
    assert known.apply(KEY_A, None, 13).changed == []
    assert known.of(A) is None
    assert known.apply(KEY_A, value(4), 14).changed == [A]


def test_a_late_answer_does_not_replace_a_newer_event() -> None:
    known = known_of()
    known.apply(KEY_A, value(6), 14)
    assert known.wrote(A, 5, 13).changed == []
    assert known.of(A) == 6


def test_the_later_of_two_writes_wins_whichever_answer_arrives_first() -> None:
    known = known_of()
    known.wrote(A, 6, 14)
    assert known.wrote(A, 5, 13).changed == []
    assert known.of(A) == 6


def test_a_read_that_is_older_than_a_write_does_not_replace_the_written_value() -> None:
    known = known_of(a=value(3))
    known.wrote(A, 5, 13)
    known.wrote("b", None, 13)
    assert known.read(keys_of(a=value(4), b=value(4)), 12, 1).changed == []
    assert (known.of(A), known.of("b")) == (5, None)
    known.read(keys_of(a=value(4), b=value(4)), 13, 1)
    assert (known.of(A), known.of("b")) == (4, 4)


def test_lower_revisions_are_accepted_if_they_come_from_another_cluster() -> None:
    known = known_of()
    known.wrote(A, 5, 1_000_000)
    known.read(keys_of(a=value(4)), 7, 2)
    assert known.of(A) == 4


def test_a_write_that_a_restore_has_undone_is_forgotten() -> None:
    known = known_of()
    known.wrote(A, 5, 13)
    known.read(keys_of(a=value(4)), 7, 1)
    assert known.of(A) == 4


@given(st.data())
def test_the_last_write_wins_for_any_order_of_answers_and_events(data: st.DataObject) -> None:
    """Two balancers write the same key. The answers to this balancer arrive before or after the events of the watch."""
    history = data.draw(st.lists(st.tuples(st.booleans(), st.sampled_from([None, 0, 1, 2])), min_size=1, max_size=8))
    known = known_of()
    received = answered = 0
    own = [at for at, (mine, _) in enumerate(history) if mine]
    while received < len(history) or answered < len(own):
        latest = max([received - 1, *own[:answered]])
        if latest >= 0:
            assert known.of(A) == history[latest][1]
        if answered < len(own) and (received == len(history) or data.draw(st.booleans())):
            known.wrote(A, history[own[answered]][1], 11 + own[answered])
            answered += 1
        else:
            change = history[received][1]
            known.apply(KEY_A, None if change is None else value(change), 11 + received)
            received += 1
    assert known.of(A) == history[-1][1]


def test_an_unreadable_value_has_no_effect_and_is_reported_once() -> None:
    known = known_of(a=value(8))
    taken = known.apply(KEY_A, b"drain", 11)
    assert (taken.changed, [key for key, _ in taken.ignored]) == ([A], [KEY_A.decode()])
    assert known.of(A) is None
    for revision in (12, 13):
        assert known.read([(KEY_A, b"drain", 11)], revision, 1) == ([], [], False)
    assert known.apply(KEY_A, value(3), 15) == ([A], [], False)


def test_the_limit_is_reported_once_and_keys_are_read_again_when_there_is_room() -> None:
    known = Known(most=2)
    keys = keys_of(a=value(1), b=value(2), c=value(3))
    taken = known.read(keys, 10, 1)
    assert (taken.changed, len(taken.ignored)) == ([A, "b"], 1)
    assert "2 keys are the limit" in taken.ignored[0][1]
    assert len(known.read(keys, 11, 1).ignored) == 0
    assert not known.mirror.has_room_for("d")
    assert known.mirror.has_room_for(A)
    assert known.apply(b"/p/d", value(4), 12) == ([], [], False)
    assert known.apply(KEY_A, value(7), 13) == ([A], [], False), "it is known already"
    assert known.apply(KEY_A, None, 14) == ([A], [], True)
    assert known.read(keys[1:], 14, 1).changed == ["c"]
    assert not known.apply(keys[2][0], None, 15).read_again
    assert known.mirror.has_room_for("d")
