"""What the manual promises an operator holds under all simulated faults, with both engines.

python -m tests.simulation.operations --engine raft|paxos --seed N     # repeats a history, and prints every event
"""

import os
import subprocess
import sys
from collections import Counter

import pytest

from balancer.cluster.engine.interface import EngineName
from tests.simulation.operations.world import play
from tests.support.cluster.engines import ENGINES
from tests.support.running.tiers import scaled, seeds_in_ci

FEW, MORE = 7, 24
FULL_SEEDS, FULL_CHUNK = scaled(250), 250

STEPS = (
    *("grow", "shrink", "replace", "replace broken", "add and remove", "restart all"),
    *("restore", "restore survivor", "start old copy", "outage"),
)
FAULTS = (
    *("crash", "power loss", "restart", "pause", "cut off", "partition, one way", "reset", "slow links", "slow disk"),
    *("hang", "fail", "lost disk", "long hang of a leader", "long hang of a follower"),
)
USUAL = ("acknowledged writes", "writes found again", "locks held", "add: confirmed", "remove: confirmed")
RARE = (
    *(f"step: {step}" for step in STEPS),
    *(f"fault: {fault}" for fault in FAULTS),
    *(f"{command}: outcome unknown" for command in ("add", "promote", "remove")),
    *("stayed down with 77", "stayed down with 78", "outages in an idle cluster", "snapshots received"),
    "late requests",
)


def missing(events: tuple[str, ...], engine: EngineName, seeds: range) -> list[str]:
    """Play these histories. Return the events that have happened in none of them."""
    counts = sum((play(seed, engine).counts for seed in seeds), Counter[str]())
    return [event for event in events if not counts[event]]


@pytest.mark.parametrize("engine", ENGINES)
@seeds_in_ci(FEW, default=1)
def test_the_steps_of_the_manual_work_in_a_few_histories(engine: EngineName, seeds: range) -> None:
    assert not missing(USUAL[:3], engine, seeds)


@pytest.mark.full(small="test_the_steps_of_the_manual_work_in_a_few_histories")
@pytest.mark.parametrize("engine", ENGINES)
def test_the_steps_of_the_manual_work_in_more_histories(engine: EngineName) -> None:
    assert not missing(USUAL, engine, range(FEW, FEW + MORE))


@pytest.mark.full(small="test_the_steps_of_the_manual_work_in_a_few_histories")
@pytest.mark.timeout(0)
@pytest.mark.parametrize("first", range(0, FULL_SEEDS, FULL_CHUNK))
@pytest.mark.parametrize("engine", ENGINES)
def test_the_steps_of_the_manual_work_in_hundreds_of_histories(engine: EngineName, first: int) -> None:
    assert not missing(USUAL + RARE, engine, range(first, first + FULL_CHUNK))


@pytest.mark.ci
@pytest.mark.parametrize("engine", ENGINES)
def test_a_replay_is_the_same_history_in_another_process(engine: EngineName) -> None:
    """Threads, addresses in memory and the order of sets must not matter."""
    command = [sys.executable, "-m", "tests.simulation.operations", "--engine", engine, "--seed", "5"]
    printed = subprocess.run(command, env={**os.environ, "PYTHONHASHSEED": "1"}, capture_output=True, check=True).stdout
    assert printed.decode().splitlines()[-1] == play(5, engine).trace
