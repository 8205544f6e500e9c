"""The keys and values in which the cluster stores decisions."""

import json

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.descriptions import words
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.decisions.shared_values import CHANGES, change_of, decisions_in, key_of
from balancer.fleet.values import Change

NAMES = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=20)
DRAIN = Decision(kind="drain", pool="web", name="a", id="1", by="lb1", at=1795262400.0, is_shared=True)
WEIGHT = replace(DRAIN, kind="weight", weight=3, id="2", by="lb2")
BLOCK = Decision(kind="block", name="192.0.2.0/24", id="3", until=9.0, message="a scraper", is_shared=True)


@given(NAMES, NAMES)
def test_the_key_of_a_backend_can_be_converted_back(pool: str, name: str) -> None:
    key = key_of(replace(DRAIN, pool=pool, name=name))
    assert key.isascii()
    assert [each.place for each in decisions_in(key, Change(drained=True))] == [(pool, name)]


def test_keys_have_the_documented_form() -> None:
    assert key_of(replace(DRAIN, name="10.0.0.7:80")) == "/balancer/changes/web/10.0.0.7%3A80"
    assert key_of(WEIGHT) == key_of(DRAIN)
    assert key_of(replace(DRAIN, kind="backend")) == "/balancer/decisions/backend/web/a"


@pytest.mark.parametrize(
    "key",
    [
        "/balancer/changes/",
        "/balancer/changes/we",
        "/balancer/changes/web/",
        "/balancer/changes//a",
        "/balancer/changes/web/a/",
        "/balancer/changes/web/%61",
        "/balancer/changes/web/a:",
        "/balancer/changes/web/%3a",
        "/balancer/changes/web/%ff",
        "/balancer/changes/web/\xff",
        "/balancer/changes/web/%",
    ],
)
def test_keys_of_another_form_are_refused(key: str) -> None:
    with pytest.raises(ValueError, match="a key looks like"):
        decisions_in(key, Change(drained=True))


@given(st.binary(max_size=40))
def test_any_bytes_are_either_parsed_as_a_key_or_refused(rest: bytes) -> None:
    key = CHANGES + rest.decode("utf-8", "replace")
    try:
        (drain,) = decisions_in(key, Change(drained=True))
    except ValueError:
        return
    assert key_of(drain) == key


def test_values_have_the_documented_form() -> None:
    fields = json.loads(msgspec.json.encode(change_of([DRAIN, WEIGHT])))
    del fields["decisions"]
    assert fields == {
        "version": 1, "weight": 3, "drained": True, "keep_sessions": False, "by": "lb1",
        "at": "2026-11-21T12:00:00.000Z",
    }  # fmt: skip
    assert change_of([DRAIN]).weight is None


@pytest.mark.parametrize(
    "decisions",
    [[DRAIN], [WEIGHT], [replace(DRAIN, keep_sessions=True), WEIGHT], [replace(DRAIN, is_on=False)], [BLOCK]],
)
def test_stored_decisions_can_be_read_again(decisions: list[Decision]) -> None:
    value = msgspec.json.encode(change_of(decisions))
    assert decisions_in(key_of(decisions[0]), msgspec.json.decode(value, type=Change)) == decisions


def test_a_value_decides_only_about_the_subject_of_its_key() -> None:
    assert decisions_in(key_of(replace(BLOCK, name="198.51.100.0/24")), change_of([BLOCK])) == []
    (drain,) = decisions_in(f"{CHANGES}web/b", change_of([DRAIN]))
    assert drain.name == "b"


def test_descriptions_contain_no_control_characters() -> None:
    decisions = decisions_in(key_of(DRAIN), Change(drained=True, by="\x1b[1m", at="\x1b[2m"))
    assert "\x1b" not in "".join(words(DecisionRecord().with_shared(decisions, 1), {}))
