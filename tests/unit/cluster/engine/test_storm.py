"""With any faults, the rules of each engine stay true, and after the faults, all members have the same state."""

from collections import Counter

import pytest

from tests.support.running.tiers import others_in_ci, others_in_full, scaled
from tests.unit.cluster.engine.storm import run

SEEDS, FULL_SEEDS, CHUNK = 200, scaled(400), 50
DEEDS = ("delivered", "proposed", "reads", "cuts", "crashes", "snapshots", "installs", "transfers", "changes")
DEEDS_OF_PAXOS = ("values chosen by a later leader", "gaps filled", "leaders that found a membership")


@pytest.mark.parametrize("first", others_in_ci(range(0, SEEDS, CHUNK)))
def test_the_invariants_hold_under_random_faults(first: int) -> None:
    weather(first, "raft")


def test_the_laws_of_paxos_hold_in_a_few_storms() -> None:
    assert all(run(seed, "paxos") for seed in range(8))


@pytest.mark.ci
@pytest.mark.parametrize("first", others_in_full(range(0, SEEDS, CHUNK)))
def test_the_laws_of_paxos_hold_under_random_faults(first: int) -> None:
    weather(first, "paxos", *DEEDS_OF_PAXOS)


@pytest.mark.full(small="test_the_invariants_hold_under_random_faults")
@pytest.mark.parametrize("first", range(SEEDS, FULL_SEEDS, CHUNK))
@pytest.mark.parametrize("engine", ["raft", "paxos"])
def test_the_invariants_hold_under_many_more_random_faults(engine: str, first: int) -> None:
    weather(first, engine)


def weather(first: int, engine: str, *further_deeds: str) -> None:
    """Run fifty seeds, beginning with `first`."""
    done: Counter[str] = Counter()
    for seed in range(first, first + CHUNK):
        try:
            done.update(run(seed, engine))
        except Exception as error:
            error.add_note(f"again: python -m tests.unit.cluster.engine.storm {engine} {seed}")
            raise
    missing = [deed for deed in (*DEEDS, *further_deeds) if not done[deed]]
    assert not missing, "the storms were too mild"


@pytest.mark.parametrize("engine", ["raft", "paxos"])
def test_the_same_seed_gives_the_same_history(engine: str) -> None:
    assert run(7, engine) == run(7, engine)
