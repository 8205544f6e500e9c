"""A cluster keeps its promises under all simulated faults, and serves again as soon as a majority works.

python -m tests.simulation.cluster --seed N --engine raft|paxos     # repeats a history, and prints every step
"""

import os
import subprocess
import sys
from collections import Counter
from functools import cache
from typing import NamedTuple

import pytest

from balancer.cluster.engine.interface import EngineName
from tests.simulation.cluster.world import LAWS, HistoryFailedError, World, play
from tests.support.running.tiers import scaled

SEEDS, CHUNK = 36, 6  # the bugs of tests/mutation must show within these seeds
PAXOS_SEEDS = 24
FULL_SEEDS, FULL_CHUNK = scaled(250), 250

LEAST = {  # the lowest allowed number of events in 1,000 histories
    "elections": 5_000,
    "snapshot installs": 500,
    "membership changes": 500,
    "crashes that lost unsynced data": 2_000,
    "acknowledged writes": 50_000,
    "reads checked": 50_000,
}
LEAST_WITH_PAXOS = {"challenges": 2_000, "values chosen by a later leader": 1_000}
RARE = {"partitions longer than an election": 200}
RARE_WITH_PAXOS = {"gaps filled": 50, "leaders that found a membership": 50, "promises in several parts": 200}
"""A few histories may have none of these events."""


class Played(NamedTuple):
    counts: Counter[str]
    trace: str


@cache
def played(seed: int, engine: EngineName) -> Played:
    world = play(seed, engine=engine)
    return Played(world.counts, world.trace)


def check_seeds(first: int, last: int, engine: EngineName) -> None:
    """Check that all laws hold in these histories, and that enough events happen in them."""
    counts: Counter[str] = Counter()
    for seed in range(first, last):
        counts += played(seed, engine).counts
    print(dict(sorted(counts.items())))
    wanted = LEAST | LEAST_WITH_PAXOS if engine == "paxos" else LEAST
    if last - first > CHUNK:
        wanted = wanted | (RARE | RARE_WITH_PAXOS if engine == "paxos" else RARE)
    meagre = {name: counts[name] for name, least in wanted.items() if counts[name] * 1_000 < least * (last - first)}
    assert not meagre, "too little happened"
    assert counts["keys undecided"] * 50 <= counts["keys found linearizable"]


@pytest.mark.parametrize("engine", LAWS)
def test_the_cluster_keeps_its_promises_in_one_history(engine: EngineName) -> None:
    assert play(0, engine=engine).counts["acknowledged writes"]


@pytest.mark.ci
@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_the_cluster_keeps_its_promises_in_every_history(first: int) -> None:
    check_seeds(first, first + CHUNK, "raft")


@pytest.mark.ci
def test_a_cluster_with_paxos_keeps_its_promises_in_a_few_histories() -> None:
    check_seeds(0, CHUNK, "paxos")


@pytest.mark.full(small="test_a_cluster_with_paxos_keeps_its_promises_in_a_few_histories")
def test_a_cluster_with_paxos_keeps_its_promises_in_histories_with_rare_events() -> None:
    check_seeds(CHUNK, CHUNK + PAXOS_SEEDS, "paxos")


@pytest.mark.full(small="test_the_cluster_keeps_its_promises_in_every_history")
@pytest.mark.timeout(0)
@pytest.mark.parametrize("first", range(0, FULL_SEEDS, FULL_CHUNK))
@pytest.mark.parametrize("engine", LAWS)
def test_the_cluster_keeps_its_promises_in_hundreds_of_histories(engine: EngineName, first: int) -> None:
    check_seeds(first, first + FULL_CHUNK, engine)


@pytest.mark.ci
@pytest.mark.parametrize("engine", LAWS)
def test_the_same_seed_gives_the_same_history(engine: EngineName) -> None:
    again = play(1, engine=engine).trace
    assert again == played(1, engine).trace
    assert again != played(2, engine).trace


@pytest.mark.ci
def test_a_replay_is_the_same_history_in_another_process_and_prints_its_steps() -> None:
    """The order of sets differs between processes, and must not matter."""
    command = [sys.executable, "-m", "tests.simulation.cluster", "--seed", "5"]
    told = [
        subprocess.run(command, env={**os.environ, "PYTHONHASHSEED": hashing}, capture_output=True, check=True).stdout
        for hashing in ("1", "2")
    ]
    assert told[0] == told[1]
    assert played(5, "raft").trace in told[0].decode().splitlines()[-1]
    assert told[0].count(b"\n") > 1_000


def test_a_broken_promise_is_reported_with_the_command_that_repeats_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(World, "_judge", lambda world: world.laws.truth[-1_000_000])
    with pytest.raises(HistoryFailedError, match="IndexError") as caught:
        play(3)
    assert str(caught.value).endswith("python -m tests.simulation.cluster --seed 3")
