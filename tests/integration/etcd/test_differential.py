"""Our gateway gives the same answers as real etcds. docs/reference/etcd-differences.yaml explains the exceptions."""

from pathlib import Path
from typing import Any

import pytest

from tests.integration.etcd.differential import KINDS, run, run_twice
from tests.support.etcd.etcd_answers import Normal, Outcome
from tests.support.etcd.etcd_differences import EXPLANATIONS, REDUCTIONS, REWRITES, Differences
from tests.support.etcd.etcd_planned import PLANNED
from tests.support.etcd.etcd_planned_users import PLANNED_USERS
from tests.support.etcd.etcd_steps import Call
from tests.support.etcd.etcd_streams import StreamFaultError, watched
from tests.support.etcd.etcd_versions import VERSIONS
from tests.support.running.tiers import scaled

PLANNED_ONES = [(kind, 0) for kind in PLANNED | PLANNED_USERS]


def check(folder: Path, counts: dict[str, int], *, member: bool = False) -> None:
    assert counts.keys() == KINDS.keys()
    sequences = [(kind, seed) for kind, count in counts.items() for seed in range(count)]
    comparison = run(folder, PLANNED_ONES + sequences, member=member)
    assert not comparison.faults, "\n".join(comparison.faults)
    unused = comparison.differences.pairs - comparison.differences.used.keys()
    assert not unused, f"entries of docs/reference/etcd-differences.yaml that no answer needed: {sorted(unused)}"


@pytest.mark.ci
def test_random_requests_are_answered_as_by_etcd(tmp_path: Path) -> None:
    check(tmp_path, {"keys": 6, "watches": 3, "locks": 3, "elections": 3, "users": 8})


@pytest.mark.ci
@pytest.mark.both_engines
def test_a_whole_member_answers_as_etcd_does(tmp_path: Path) -> None:
    """Elections, the log and the disk do not change what the answers contain, so few sequences are enough."""
    check(tmp_path, {"keys": 1, "watches": 1, "locks": 1, "elections": 1, "users": 1}, member=True)


@pytest.mark.full(small="test_a_whole_member_answers_as_etcd_does")
@pytest.mark.timeout(3600)
def test_a_whole_member_answers_like_etcd_in_a_long_run(tmp_path: Path) -> None:
    check(tmp_path, dict.fromkeys(KINDS, scaled(5)), member=True)


@pytest.mark.full(small="test_random_requests_are_answered_as_by_etcd")
@pytest.mark.timeout(3600)
def test_many_random_sequences_are_answered_as_by_etcd(tmp_path: Path) -> None:
    check(tmp_path, dict.fromkeys(KINDS, scaled(20)))


@pytest.mark.full
@pytest.mark.timeout(3600)
def test_two_etcds_give_the_same_answers_about_users(tmp_path: Path) -> None:
    """So a difference between our gateway and an etcd is never caused by timing or chance."""
    comparison = run_twice(tmp_path, [("users", seed) for seed in range(scaled(10))])
    assert not comparison.faults, "\n".join(comparison.faults)


def test_the_list_of_permitted_differences_matches_the_rules_of_the_comparison() -> None:
    assert {name for name, _ in Differences().pairs} == REWRITES.keys() | EXPLANATIONS.keys() | REDUCTIONS.keys()


def outcome(text: str, status: int = 200) -> Outcome:
    return Outcome(status, "application/json", text)


STEP = Call("/v3/kv/range", {"key": "YQ=="})


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        (outcome('{"count": "1"}'), outcome('{"count": "2"}')),
        (outcome('{"a": 1, "b": 2}'), outcome('{"b": 2, "a": 1}')),
        (outcome("{}"), outcome("{}", 400)),
        (outcome('{"count": "1"}'), outcome('{"count": 1}')),
        (outcome('{"error": "a", "code": 3, "message": "a"}', 400), outcome('{"error": "b"}', 400)),
        (
            outcome('{"error": "b", "code": 3, "message": "b", "details": []}', 400),
            outcome('{"error": "a", "code": 3, "message": "a"}', 400),
        ),
        (
            outcome('{"error": "b", "code": 3, "message": "b", "details": []}', 400),
            outcome('{"error": "json: x", "code": 2, "message": "json: x"}', 400),
        ),
        (outcome('{"leases": [{"ID": "1"}]}'), outcome('{"leases": [{"ID": "2"}]}')),
        (outcome("", 501), outcome("", 500)),
        (outcome("still under way", 0), outcome("{}")),
    ],
)
@pytest.mark.parametrize("version", VERSIONS)
def test_the_comparison_fails_for_a_difference_that_is_not_listed(version: str, ours: Outcome, theirs: Outcome) -> None:
    differences = Differences()
    assert not differences.permitted(version, STEP, ours, theirs)
    assert not differences.used


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        ({"0": [{"created": True}]}, {}),
        ({"0": [{"created": True}]}, {"1": [{"created": True}]}),
        ({"0": [{"kv": 1}, {"kv": 2}]}, {"0": [{"kv": 2}, {"kv": 1}]}),
        ({"0": [{"kv": 1}]}, {"0": [{"kv": 1}, {"kv": 1}]}),
        ({"0": [{"created": True}]}, {"0": [{"created": True}, {"canceled": True}]}),
        ([{"kv": 1}], [{"kv": 1}, {"kv": 2}]),
        ({"progress": [{"header": 1}]}, {"progress": [{"header": 1}, {"header": 2}]}),
    ],
)
@pytest.mark.parametrize("version", VERSIONS)
def test_the_comparison_fails_if_two_watch_streams_have_different_events(version: str, ours: Any, theirs: Any) -> None:
    assert not Differences().streams_permitted(version, ours, theirs)


def test_an_event_with_a_higher_revision_than_its_header_is_a_fault() -> None:
    event = {"kv": {"key": "YQ==", "mod_revision": "7"}}
    with pytest.raises(StreamFaultError):
        watched([{"result": {"header": {"revision": "6"}, "events": [event]}}], Normal(1, {}))
