"""Connected balancers end equal, and no decision is lost or applied to another server. Planted bugs are found."""

from collections import Counter
from collections.abc import Sequence
from contextlib import closing

import pytest
from msgspec.structs import replace

from balancer.config.model import Backend, Pool
from balancer.daemon.saved_state import saved_decisions
from balancer.fleet.countdowns import Countdown
from balancer.fleet.decisions import untold_renames
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.identity import Names
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.shared import restored_store
from tests.simulation.decisions.search import failures
from tests.support.running.tiers import scaled

CHUNK = 100  # sequences per test
SMALL = 25
HAPPENINGS = {
    *("drain", "weight", "backend", "block", "deploy", "back", "discard", "out of reach"),
    *("edit", "rollback", "written down", "refusal", "was added", "push stored", "push rolled back"),
    *("start", "stop", "cut", "mend", "new machine"),
    *("restore", "reboot", "clock set", "wait", "blocked: True"),
}


def first_failure(seeds: range, seen: Counter[str] | None = None) -> str:
    with closing(failures(seeds, Counter() if seen is None else seen)) as stories:
        return next(stories, "")


def check(seeds: range) -> Counter[str]:
    seen: Counter[str] = Counter()
    story = first_failure(seeds, seen)
    assert not story, f"{story}\nreplay: python -m tests.simulation.decisions SEED"
    assert seen["servers judged to the end"] > 0.85 * seen["servers"], "the oracle has given up on too many servers"
    return seen


@pytest.mark.ci
def test_decisions_hold_under_random_events() -> None:
    seen = check(range(SMALL))
    assert seen.keys() >= HAPPENINGS - {"written down"}


def test_decisions_hold_under_a_few_random_events() -> None:
    assert not first_failure(range(SMALL, SMALL + 3))


@pytest.mark.full(small="test_decisions_hold_under_random_events")
@pytest.mark.parametrize("first", range(0, scaled(10_000), CHUNK))
def test_decisions_hold_under_many_more_random_events(first: int) -> None:
    check(range(first, first + CHUNK))


def test_a_local_decision_that_outlasts_a_later_one_of_the_cluster_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def local_ones_last(live: DecisionRecord, shared: Sequence[Decision], cluster: int) -> DecisionRecord:
        local = (each for each in live.decisions if not each.is_shared)
        return replace(live, decisions=(*shared, *local), cluster=cluster)

    monkeypatch.setattr(DecisionRecord, "with_shared", local_ones_last)
    assert "is_shared=True" in (first_failure(range(CHUNK))).rpartition("FAILED")[2]


@pytest.mark.ci
def test_a_restart_that_loses_local_decisions_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    to_bytes = saved_decisions.to_bytes
    monkeypatch.setattr(saved_decisions, "to_bytes", lambda live: to_bytes(live.discarded()))
    assert "\nstart " in first_failure(range(CHUNK))


@pytest.mark.ci
def test_a_decision_that_follows_its_name_to_another_server_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    find = Names.find

    def by_name_alone(names: Names, decision: Decision) -> tuple[Pool, Backend] | None:
        pool = names.pool(decision.pool)
        entry = None if pool is None else names.entries(pool).get(decision.name)
        return find(names, decision) if pool is None or entry is None else (pool, entry)

    monkeypatch.setattr(Names, "find", by_name_alone)
    monkeypatch.setattr(untold_renames, "_against_decision", lambda *_: "")
    story = first_failure(range(101, 101 + CHUNK))  # few sequences show it
    assert "FAILED" in story


@pytest.mark.ci
def test_a_restore_that_brings_old_decisions_back_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restored_store, "_is_related", lambda *_: False)
    assert "\nrestore " in first_failure(range(CHUNK))


@pytest.mark.ci
def test_a_block_that_ends_by_the_date_of_another_machine_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Countdown, "improved_by", lambda own, _: own)
    assert first_failure(range(CHUNK)).rstrip().endswith("block")
