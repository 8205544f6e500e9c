"""The keys and values below a prefix: their meaning, the reasons for refusals, and what stays in use."""

from contextlib import suppress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.cluster.store.responses import KeyValue
from balancer.config.model import Backend
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.registered import registrations
from balancer.fleet.registered.registrations import (
    PROBLEMS_MAX,
    VALUE_MAX,
    Registrations,
    backend_of,
    from_bytes,
    name_of,
    to_bytes,
)

PREFIX = "/services/api/"


def key(name: str) -> bytes:
    return f"{PREFIX}{name}".encode()


def written(name: str, value: str, created: int = 1) -> KeyValue:
    return KeyValue(key=key(name), value=value.encode(), create_revision=created)


def registered(**values: str) -> Registrations:
    """Return registrations that were written in this order."""
    made = Registrations(PREFIX)
    for created, (name, value) in enumerate(values.items(), start=1):
        made.put(written(name, value, created))
    return made


def names(known: Registrations) -> list[str]:
    return [backend.name for backend in known.backends]


# ---- values


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("10.0.0.5:8080", Backend(name="x", host="10.0.0.5", port=8080)),
        (" 10.0.0.5:8080\n", Backend(name="x", host="10.0.0.5", port=8080)),
        ("[::1]:8080", Backend(name="x", host="::1", port=8080)),
        ("App.Example:80", Backend(name="x", host="app.example", port=80)),
        ("http://10.0.0.5:8080", Backend(name="x", host="10.0.0.5", port=8080)),
        ("http://10.0.0.5:8080/", Backend(name="x", host="10.0.0.5", port=8080)),
        ("http://app.example", Backend(name="x", host="app.example", port=80)),
        ("http://[::1]", Backend(name="x", host="::1", port=80)),
        ('{"address": "10.0.0.5:8080"}', Backend(name="x", host="10.0.0.5", port=8080)),
        (
            '{"address": "http://a:1", "weight": 0, "backup": true, "max_connections": 9}',
            Backend(name="x", host="a", port=1, weight=0, backup=True, max_connections=9),
        ),
        ('{"address": "a:1", "max_connections": null, "name": 5, "zone": {}}', Backend(name="x", host="a", port=1)),
        ('{"Op":0,"Addr":"10.0.0.5:8080","Metadata":null}', Backend(name="x", host="10.0.0.5", port=8080)),
        ('{"address": "a:1", "Addr": "b:2"}', Backend(name="x", host="a", port=1)),
    ],
)
def test_a_value_is_an_address_or_json_with_an_address(value: str, expected: Backend) -> None:
    assert backend_of("x", value.encode()) == expected


@pytest.mark.parametrize(
    ("value", "told"),
    [
        (b"", "has no port"),
        (b"10.0.0.5", "has no port"),
        (b"8080", "is only a port"),
        (b"10.0.0.5:0", "a port is 1 to 65535"),
        (b"10.0.0.5:99999", "a port is 1 to 65535"),
        (b"10.0.0.500:80", "neither an IP address nor a host name"),
        (b"::1:80", "must be in brackets"),
        (b"unix:/run/app.sock", "on its own machine only; write host:port"),
        (b'{"address": "unix:/run/app.sock"}', "on its own machine only; write host:port"),
        (b"https://a:1", "the pool's setting `tls`"),
        (b"ftp://a:1", "is a URL; write host:port"),
        (b"http://a:1/path", "more than an address"),
        (b"http://user@a:1", "more than an address"),
        (b"\xff\xfe", "not UTF-8"),
        (b"{", "JSON looks like"),
        (b"{}", "has no address"),
        (b'{"address": null}', "has no address"),
        (b'{"address": 80}', "Expected `str | null`, got `int` - at `$.address`"),
        (b'{"address": "a:1", "weight": "2"}', "Expected `int`, got `str` - at `$.weight`"),
        (b'{"address": "a:1", "weight": -1}', "at `$.weight`"),
        (b'{"address": "a:1", "weight": 65536}', "at `$.weight`"),
        (b'{"address": "a:1", "max_connections": 0}', "at `$.max_connections`"),
        (b'{"address": "a:1", "backup": 1}', "at `$.backup`"),
        (b'{"address": "a:1"} b', "JSON looks like"),
        (b"a" * (VALUE_MAX + 1), "at most 4,096 are allowed"),
    ],
)
def test_the_refusal_of_a_value_has_the_reason(value: bytes, told: str) -> None:
    with pytest.raises(ValueError, match=r"\w") as refused:
        backend_of("x", value)
    assert told in str(refused.value)
    assert str(refused.value).isprintable()


def test_a_deeply_nested_value_is_refused() -> None:
    """The depth that msgspec can decode depends on the interpreter. If it decodes the value, the address is missing."""
    with pytest.raises(ValueError, match=r"JSON looks like|has no address"):
        backend_of("x", b'{"a": ' + b"[" * 2000 + b"]" * 2000 + b"}")


# ---- keys


@pytest.mark.parametrize(
    "name", ["a", "10.0.0.5:8080", "[::1]:80", "host-1:web_1:8080", "eu/zone-1/a", "7587869134526023430", "ä"]
)
def test_the_name_is_everything_after_the_prefix(name: str) -> None:
    assert name_of(PREFIX.encode(), key(name)) == name


@pytest.mark.parametrize("name", ["", "/a", " a", "a b", "a\n", "a" * 129, "a\0b", "<a>"])
def test_registered_names_follow_the_rules_of_the_file(name: str) -> None:
    with pytest.raises(ValueError, match="name"):
        name_of(PREFIX.encode(), key(name))


def test_a_key_that_is_not_text_is_refused() -> None:
    with pytest.raises(ValueError, match="not UTF-8"):
        name_of(PREFIX.encode(), key("") + b"\xff")


# ---- several registrations


def test_backends_have_the_order_in_which_they_registered() -> None:
    known = Registrations(PREFIX)
    for name, created in (("b", 5), ("a", 9), ("c", 2)):
        assert known.put(written(name, f"{name}:1", created))
    assert names(known) == ["c", "b", "a"]
    assert known.put(written("c", '{"address": "c:1", "weight": 2}', 2))
    assert names(known) == ["c", "b", "a"], "another value is no other registration"
    assert known.delete(key("c"))
    assert known.put(written("c", "c:1", 10))
    assert names(known) == ["b", "a", "c"]


def test_writing_the_same_value_again_changes_nothing() -> None:
    known = registered(a="a:1")
    assert not known.put(written("a", "a:1"))
    assert not known.put(written("a", '{"address": "http://a:1"}')), "other words for the same"
    assert not known.delete(key("b"))
    assert not known.replace([written("a", "a:1")])


def test_an_invalid_value_is_reported_once_and_the_old_value_stays_in_use() -> None:
    known = registered(a="a:1", b="b:1")
    assert not known.put(written("a", "nonsense"))
    assert not known.put(written("c", "unix:/x", 3))
    assert (names(known), known.wrong) == (["a", "b"], 2)
    told, untold = known.take_problems()
    assert [one for one, _ in told] == [f"{PREFIX}a", f"{PREFIX}c"]
    assert untold == 0
    known.put(written("a", "nonsense"))
    known.replace([written("a", "nonsense"), written("b", "b:1", 2), written("c", "unix:/x", 3)])
    assert known.take_problems() == ([], 0)
    known.put(written("a", "more nonsense"))
    assert len(known.take_problems()[0]) == 1
    assert known.backends[0] == Backend(name="a", host="a", port=1)


def test_a_corrected_value_is_used_and_no_longer_reported() -> None:
    known = registered(a="a:1")
    known.put(written("a", "nonsense"))
    assert known.put(written("a", "a:2"))
    assert (known.backends[0].port, known.wrong, known.take_problems()) == (2, 0, ([], 0))
    known.put(written("a", "nonsense"))
    assert not known.put(written("a", "a:2"))
    assert known.wrong == 0


def test_a_recreated_key_does_not_keep_its_old_value() -> None:
    known = registered(a="a:1")
    assert known.replace([written("a", "nonsense", 7)])
    assert names(known) == []


def test_keys_missing_from_a_complete_read_are_removed() -> None:
    known = registered(a="a:1", b="b:1")
    assert known.replace([written("b", "b:1", 2), written("c", "c:1", 3)])
    assert names(known) == ["b", "c"]
    assert known.replace([])
    assert len(known) == 0


def test_problems_of_many_keys_are_counted() -> None:
    known = Registrations(PREFIX)
    for number in range(PROBLEMS_MAX + 5):
        known.put(written(f"n{number}", "nonsense"))
    told, untold = known.take_problems()
    assert (len(told), untold) == (PROBLEMS_MAX, 5)
    assert known.take_problems() == ([], 0)


def test_a_pool_uses_a_limited_number_of_the_earliest_registrations(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registrations, "BACKENDS_MAX", 2)
    known = registered(d="d:1", c="c:1", b="b:1")
    assert (names(known), known.left_out) == (["d", "c"], 1)
    assert [one.name for one in known.to_saved().keys] == ["d", "c"]
    known.delete(key("d"))
    assert (names(known), known.left_out) == (["c", "b"], 0)


def test_keys_above_the_limit_are_only_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registrations, "KEYS_MAX", 2)
    known = registered(a="a:1", b="b:1", c="c:1")
    assert (names(known), known.more, len(known)) == (["a", "b"], True, 2)
    assert known.put(written("a", "a:2")), "those that are kept are followed"
    known.delete(key("a"))
    assert known.more
    known.replace([written("b", "b:1", 2), written("c", "c:1", 3)])
    assert (names(known), known.more) == (["b", "c"], False)
    known.replace([written("b", "b:1", 2), written("c", "c:1", 3), written("d", "d:1", 4)])
    assert (names(known), known.more) == (["b", "c"], True)


# ---- data for the next start


def test_saved_registrations_can_be_read_again() -> None:
    known = registered(b="b:1", a='{"address": "a:1", "weight": 7}')
    known.put(written("b", "nonsense"))
    known.put(written("c", "nonsense", 9))
    again = from_bytes(to_bytes({"api": known, "empty": Registrations("/x/")}))
    assert again["api"].backends == known.backends
    assert again["api"].prefix == PREFIX
    assert again["empty"].backends == ()
    assert not again["api"].replace([written("b", "b:1", 1), written("a", '{"address": "a:1", "weight": 7}', 2)])


@pytest.mark.parametrize(
    "data",
    [
        *(b"", b"x", b"{}", b"\xff", b'{"version": 1}'),
        *(b'{"version": 2, "pools": {}}', b'{"version": 1, "pools": {"a": 1}}'),
    ],
)
def test_an_unreadable_file_is_an_error_with_its_reason(data: bytes) -> None:
    with pytest.raises(UnreadableJsonError, match=r"\w"):
        from_bytes(data)


def test_saved_registrations_are_checked_like_new_registrations() -> None:
    pool = {"prefix": "/p/", "keys": [["a", "a:1", 1], ["b", "b:99999", 2], ["", "c:1", 3]]}
    data = msgspec.json.encode({"version": 1, "pools": {"api": pool}})
    assert names(from_bytes(data)["api"]) == ["a"]


# ---- any input


ODD = st.sampled_from([b"a:1", b'{"address": "a:1"}', b'{"address": "\\ud800:1"}', b"http://a", b"{", b"\xff", b""])
TEXTS = st.text(max_size=40).map(lambda text: text.encode("utf-8", "replace"))
VALUES = st.one_of(st.binary(max_size=60), ODD, TEXTS)
TAILS = st.binary(max_size=20).map(lambda tail: key("") + tail)
KEYS = st.one_of(st.sampled_from([key("a"), key("b"), key("")]), TAILS)
CHANGES = st.lists(st.tuples(KEYS, st.one_of(st.none(), VALUES), st.integers(1, 3)), max_size=12)


@given(changes=CHANGES)
def test_any_written_values_leave_valid_backends_in_use(changes: list[tuple[bytes, bytes | None, int]]) -> None:
    """The backends in use are valid, stay the same without a change, and can be saved."""
    known = Registrations(PREFIX)
    known.put(written("safe", "10.0.0.1:80", 1))
    for where, value, created in changes:
        before = known.backends
        if where == key("safe"):
            continue
        if value is None:
            changed = known.delete(where)
        else:
            changed = known.put(KeyValue(key=where, value=value, create_revision=created))
        assert changed or known.backends == before
        assert "safe" in names(known)
        assert len(set(names(known))) == len(known.backends)
        for text in (f"{one} {told}" for one, told in known.take_problems()[0]):
            assert len(text) < 1000
            text.encode()
    assert from_bytes(to_bytes({"api": known}))["api"].backends == known.backends


@given(data=st.one_of(st.binary(max_size=200), st.text(max_size=100).map(lambda text: text.encode("utf-8", "replace"))))
def test_any_file_content_is_read_or_refused(data: bytes) -> None:
    with suppress(UnreadableJsonError):
        from_bytes(data)
