"""The keys and values of changed backends, what a balancer knows of them, and which change is the latest."""

import json
from collections.abc import Callable, Iterable
from itertools import count
from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from balancer.admin.changes import LiveWeight
from balancer.cluster.store.responses import Event, EventType, KeyValue, RangeResponse, ResponseHeader
from balancer.config import model
from balancer.daemon.cluster import live_change_keys as changes
from balancer.daemon.cluster.link import ReadAgainError
from balancer.daemon.cluster.live_change_keys import (
    ENTRIES_MAX,
    PREFIX,
    VALUE_MAX,
    Change,
    Place,
    UnreadableChangeError,
    change_of,
    changed,
    from_bytes,
    key_of,
    place_of,
    to_bytes,
    words,
)
from balancer.daemon.saved_state.saved_json import UnreadableJsonError

NAMES = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=20)
A: Place = ("web", "a")
KEY_A = key_of(*A).encode()


def said(weight: int | None = None, *, drained: bool = False) -> Change:
    return Change(weight=weight, drained=drained, by="lb1", at="2026-11-21T12:00:00Z")


def value(weight: int | None = None, *, drained: bool = False) -> bytes:
    return said(weight, drained=drained).to_bytes()


def keys_of(**backends: bytes) -> list[tuple[bytes, bytes, int]]:
    """Return the keys of backends in the pool `web`. Their revisions are their positions in the list."""
    return [(key_of("web", name).encode(), found, at) for (name, found), at in zip(backends.items(), count(1))]


class Taken(NamedTuple):
    """The changed places, the ignored keys with the reasons, and whether all keys must be read again."""

    changed: list[Place]
    ignored: list[tuple[str, str]]
    read_again: bool = False


class KnownChanges:
    """The mirror of all changes. Each call returns what the mirror reports."""

    def __init__(self) -> None:
        self._changed: list[Place] = []
        self.mirror = changes.mirror(self._changed.extend)

    def __len__(self) -> int:
        return len(self.mirror.values)

    def of(self, pool: str, name: str) -> Change | None:
        return self.mirror.values.get((pool, name))

    def read(self, keys: Iterable[tuple[bytes, bytes, int]], revision: int, cluster_id: int) -> Taken:
        kvs = tuple(KeyValue(key=key, value=found, mod_revision=at) for key, found, at in keys)
        header = ResponseHeader(cluster_id=cluster_id, revision=revision)
        return self._taken(lambda: self.mirror.read(RangeResponse(header=header, kvs=kvs)))

    def apply(self, key: bytes, found: bytes | None, revision: int) -> Taken:
        kind = EventType.DELETE if found is None else EventType.PUT
        event = Event(type=kind, kv=KeyValue(key=key, value=found or b"", mod_revision=revision))
        return self._taken(lambda: self.mirror.apply(event))

    def wrote(self, place: Place, change: Change | None, revision: int) -> Taken:
        return self._taken(lambda: self.mirror.wrote(place, change, revision))

    def _taken(self, call: Callable[[], None]) -> Taken:
        self._changed.clear()
        read_again = False
        with capture_logs() as logged:
            try:
                call()
            except ReadAgainError:
                read_again = True
        return Taken(sorted(self._changed), [(line["key"], line["reason"]) for line in logged], read_again)


def known_of(**backends: bytes) -> KnownChanges:
    known = KnownChanges()
    known.read(keys_of(**backends), 10, 1)
    return known


# ---- keys and values


@given(NAMES, NAMES)
def test_the_key_of_a_backend_can_be_converted_back(pool: str, name: str) -> None:
    key = key_of(pool, name)
    assert key.isascii()
    assert place_of(key.encode()) == (pool, name)


def test_keys_have_the_documented_form() -> None:
    assert key_of("api", "10.0.0.7:80") == "/balancer/changes/api/10.0.0.7%3A80"


@pytest.mark.parametrize(
    "key",
    [
        b"",
        b"/balancer/changes/",
        b"/balancer/changes/web",
        b"/balancer/changes/web/",
        b"/balancer/changes//a",
        b"/balancer/changes/web/a/b",
        b"/balancer/changes/web/%61",
        b"/balancer/changes/web/a:b",
        b"/balancer/changes/web/%3a",
        b"/balancer/changes/web/%ff",
        b"/balancer/changes/web/\xff",
        b"/balancer/changes/web/%",
        b"web/a",
    ],
)
def test_keys_of_another_form_are_refused(key: bytes) -> None:
    with pytest.raises(UnreadableChangeError):
        place_of(key)


@given(st.binary(max_size=40))
def test_any_bytes_are_either_parsed_as_a_key_or_refused(rest: bytes) -> None:
    key = PREFIX.encode() + rest
    try:
        place = place_of(key)
    except UnreadableChangeError:
        return
    assert key_of(*place).encode() == key


def test_values_have_the_documented_form() -> None:
    assert json.loads(value(3, drained=True)) == {
        "version": 1, "weight": 3, "drained": True, "keep_sessions": False, "by": "lb1", "at": "2026-11-21T12:00:00Z",
    }  # fmt: skip
    assert json.loads(value(drained=True))["weight"] is None


@pytest.mark.parametrize(
    ("found", "change"),
    [
        (value(3, drained=True), said(3, drained=True)),
        (b'{"version": 1, "drained": true}', Change(drained=True)),
        (b'{"version": 1, "weight": 0, "new": {"later": 1}}', Change(weight=0)),
        (b'{"version": 1}', Change()),
    ],
)
def test_valid_values_are_read(found: bytes, change: Change) -> None:
    assert change_of(found) == change


@pytest.mark.parametrize(
    "found",
    [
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
        b'{"version": 1, "by": "%s"}' % (b"x" * VALUE_MAX),
        b"[" * VALUE_MAX,
        b'{"version": 1, "a": %s' % (b"[" * (VALUE_MAX - 100)),
    ],
)
def test_values_of_another_form_are_refused(found: bytes) -> None:
    with pytest.raises(UnreadableChangeError):
        change_of(found)


@given(st.binary(max_size=60))
def test_any_bytes_are_either_parsed_as_a_value_or_refused(found: bytes) -> None:
    try:
        change = change_of(found)
    except UnreadableChangeError:
        return
    assert change_of(change.to_bytes()) == change


# ---- new changes


@pytest.mark.parametrize(
    ("before", "weight", "drained", "after"),
    [
        (None, 3, None, said(3)),
        (None, 0, None, said(0)),
        (None, None, True, said(drained=True)),
        (None, 3, True, said(3, drained=True)),
        (said(3), None, True, said(3, drained=True)),
        (said(drained=True), 3, None, said(3, drained=True)),
        (said(3, drained=True), 5, None, said(5, drained=True)),
        (said(3, drained=True), None, False, said(3)),
        (said(3, drained=True), "file", None, said(drained=True)),
        (said(3, drained=True), "file", False, None),
        (said(3), "file", None, None),
        (said(drained=True), None, False, None),
        (None, "file", None, None),
        (None, None, False, None),
    ],
)
def test_weight_and_drain_change_independently(
    before: Change | None, weight: LiveWeight | None, drained: bool | None, after: Change | None
) -> None:
    found = changed(before, weight=weight, drained=drained, by="lb1", at="2026-11-21T12:00:00Z")
    assert found == after


def test_a_repeated_change_keeps_its_first_author() -> None:
    first = said(3, drained=True)
    assert changed(first, weight=3, drained=True, by="lb2", at="later") is first
    again = changed(first, weight=4, drained=None, by="lb2" * 1000, at="later")
    assert again is not None
    assert (again.by[:3], again.at) == ("lb2", "later")
    assert len(again.to_bytes()) < VALUE_MAX


# ---- the known changes


def test_a_complete_read_replaces_all_known_changes() -> None:
    known = known_of(a=value(3), b=value(drained=True))
    assert (known.of("web", "a"), known.of("web", "b"), known.of("web", "c")) == (said(3), said(drained=True), None)
    assert known.read(keys_of(b=value(7), c=value(1)), 20, 1).changed == [("web", name) for name in "abc"]
    assert (len(known), known.of("web", "a"), known.of("web", "b")) == (2, None, said(7))


def test_only_different_values_are_reported_as_changed() -> None:
    known = known_of(a=value(3))
    assert known.read(keys_of(a=value(3)), 20, 1).changed == []
    assert known.apply(KEY_A, value(3), 21).changed == []
    assert known.apply(KEY_A, value(4), 22).changed == [A]
    assert known.apply(KEY_A, None, 23).changed == [A]
    assert known.apply(KEY_A, None, 24).changed == []
    assert known.apply(KEY_A, Change(by="lb1").to_bytes(), 25).changed == []
    assert len(known) == 0


def test_a_write_of_this_balancer_applies_at_once_and_older_events_are_ignored() -> None:
    known = known_of()
    assert known.wrote(A, said(5), 13).changed == [A]
    for revision, older in ((11, value(1)), (12, None)):
        assert known.apply(KEY_A, older, revision).changed == []
        assert known.of(*A) == said(5)
    assert known.apply(KEY_A, value(5), 13).changed == []
    assert known.apply(KEY_A, value(6), 14).changed == [A]


def test_a_deletion_by_this_balancer_applies_at_once_and_older_events_are_ignored() -> None:
    known = known_of(a=value(3))
    assert known.wrote(A, None, 13).changed == [A]
    assert known.apply(KEY_A, value(4), 12).changed == []
    assert known.apply(KEY_A, None, 13).changed == []
    assert known.of(*A) is None
    assert known.apply(KEY_A, value(4), 14).changed == [A]


def test_a_late_answer_does_not_replace_a_newer_event() -> None:
    known = known_of()
    known.apply(KEY_A, value(6), 14)
    assert known.wrote(A, said(5), 13).changed == []
    assert known.of(*A) == said(6)


def test_the_later_of_two_writes_wins_whichever_answer_arrives_first() -> None:
    known = known_of()
    known.wrote(A, said(6), 14)
    assert known.wrote(A, said(5), 13).changed == []
    assert known.of(*A) == said(6)


def test_a_read_that_is_older_than_a_write_does_not_replace_the_written_value() -> None:
    known = known_of(a=value(3))
    known.wrote(A, said(5), 13)
    known.wrote(("web", "b"), None, 13)
    assert known.read(keys_of(a=value(4), b=value(4)), 12, 1).changed == []
    assert (known.of(*A), known.of("web", "b")) == (said(5), None)
    known.read(keys_of(a=value(4), b=value(4)), 13, 1)
    assert (known.of(*A), known.of("web", "b")) == (said(4), said(4))


def test_lower_revisions_are_accepted_if_they_come_from_another_cluster() -> None:
    known = known_of()
    known.wrote(A, said(5), 1_000_000)
    known.read(keys_of(a=value(4)), 7, 2)
    assert known.of(*A) == said(4)


@given(st.data())
def test_the_last_write_wins_for_any_order_of_answers_and_events(data: st.DataObject) -> None:
    """Two balancers write the same key. The answers to this balancer arrive before or after the events of the watch."""
    writes = data.draw(st.lists(st.tuples(st.booleans(), st.sampled_from([None, 0, 1, 2])), min_size=1, max_size=8))
    history = [(own, None if weight is None else said(weight)) for own, weight in writes]
    known = known_of()
    received = answered = 0
    own = [at for at, (mine, _) in enumerate(history) if mine]
    while received < len(history) or answered < len(own):
        latest = max([received - 1, *own[:answered]])
        if latest >= 0:
            assert known.of(*A) == history[latest][1]
        if answered < len(own) and (received == len(history) or data.draw(st.booleans())):
            known.wrote(A, history[own[answered]][1], 11 + own[answered])
            answered += 1
        else:
            change = history[received][1]
            known.apply(KEY_A, None if change is None else change.to_bytes(), 11 + received)
            received += 1
    assert known.of(*A) == history[-1][1]


# ---- values that cannot be used


def test_an_unreadable_value_has_no_effect_and_is_reported_once() -> None:
    known = known_of(a=value(drained=True))
    taken = known.apply(KEY_A, b"drain", 11)
    assert (taken.changed, [key for key, _ in taken.ignored]) == ([A], [KEY_A.decode()])
    assert known.of(*A) is None
    for revision in (12, 13):
        assert known.read([(KEY_A, b"drain", 11)], revision, 1) == ([], [], False)
    assert known.apply(KEY_A, value(3), 15) == ([A], [], False)


def test_an_invalid_key_is_reported_once_and_does_not_affect_other_keys() -> None:
    known = known_of()
    bad = b"/balancer/changes/web/\xff"
    assert [key for key, _ in known.apply(bad, value(3), 11).ignored] == ["/balancer/changes/web/\ufffd"]
    assert known.read([(bad, value(3), 11), (KEY_A, value(3), 9)], 12, 1) == ([A], [], False)
    assert known.apply(bad, None, 13) == ([], [], False)


def test_the_limit_is_reported_once_and_keys_are_read_again_when_there_is_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "ENTRIES_MAX", 2)
    known = KnownChanges()
    keys = keys_of(a=value(1), b=value(2), c=value(3))
    taken = known.read(keys, 10, 1)
    assert (taken.changed, len(taken.ignored)) == ([A, ("web", "b")], 1)
    assert "2 keys are the limit" in taken.ignored[0][1]
    assert len(known.read(keys, 11, 1).ignored) == 0
    assert not known.mirror.has_room_for(("web", "d"))
    assert known.mirror.has_room_for(A)
    assert known.apply(key_of("web", "d").encode(), value(4), 12) == ([], [], False)
    assert known.apply(KEY_A, value(7), 13) == ([A], [], False), "it is known already"
    assert known.apply(KEY_A, None, 14) == ([A], [], True)
    assert known.read(keys[1:], 14, 1).changed == [("web", "c")]
    assert not known.apply(keys[2][0], None, 15).read_again
    assert known.mirror.has_room_for(("web", "d"))


def test_the_limit_is_ten_thousand_changes() -> None:
    known = KnownChanges()
    keys = [(key_of("web", f"b{number}").encode(), value(2), 1) for number in range(ENTRIES_MAX + 5)]
    assert len(known.read(keys, 1, 1).ignored) == 1
    assert len(known) == ENTRIES_MAX == 10_000


# ---- text for people, and data for the next start


def test_all_changes_are_described_in_words() -> None:
    known = known_of(b=value(drained=True), a=value(3, drained=True), gone=value(0), c=value(1))
    entries = {name: model.Backend(name=name, host="127.0.0.1", port=1) for name in "abc"}
    by = "in the whole cluster, set at `lb1` (2026-11-21T12:00:00Z)"
    assert list(words(known.mirror.values, {"web": entries})) == [
        f"pool web: backend a: weight 3 instead of 1, drained {by}",
        f"pool web: backend b: drained {by}",
        f"pool web: backend c: weight 1 {by}",
        f"pool web: backend gone: weight 0 {by}, and there is no such backend here",
    ]
    assert (
        next(words(known.mirror.values, {}))
        == f"pool web: backend a: weight 3, drained {by}, and there is no such backend here"
    )


def test_descriptions_contain_no_control_characters() -> None:
    known = known_of(a=Change(drained=True, by="\x1b[1m", at="\x1b[2m").to_bytes())
    assert "\x1b" not in "".join(words(known.mirror.values, {}))


DRAINED = st.builds(Change, weight=st.none() | st.integers(0, 65535), drained=st.just(True))


@given(st.dictionaries(st.tuples(NAMES, NAMES), DRAINED))
def test_saved_changes_can_be_read_again(entries: dict[Place, Change]) -> None:
    assert from_bytes(to_bytes(entries)) == entries


def test_changes_of_the_cluster_replace_saved_changes() -> None:
    known = KnownChanges()
    known.mirror.values.update({A: said(3), ("web", "b"): said(drained=True)})
    assert known.read(keys_of(a=value(4)), 5, 1).changed == [A, ("web", "b")]
    assert (len(known), known.of(*A)) == (1, said(4))


@pytest.mark.parametrize(
    "saved",
    [
        b"",
        b"{",
        b"[]",
        b'{"version": 2, "changes": []}',
        b'{"version": 1}',
        b'{"version": 1, "changes": [{"pool": 1}]}',
        b'{"version": 1, "a": %s' % (b"[" * 100_000),
    ],
)
def test_a_damaged_file_is_refused(saved: bytes) -> None:
    with pytest.raises(UnreadableJsonError):
        from_bytes(saved)
