"""An automatic membership heals by itself and loses no acknowledged write, under all faults and with both engines.

python -m tests.simulation.operations --automatic --engine raft|paxos --seed N     # repeats a history
"""

from collections import Counter
from collections.abc import Callable

import pytest

from balancer.cluster.engine.interface import EngineName
from balancer.cluster.member import autopilot_rules
from balancer.cluster.member.autopilot import Autopilot
from tests.simulation.cluster.world import HistoryFailedError
from tests.simulation.operations.world import play
from tests.support.cluster.engines import ENGINES
from tests.support.running.tiers import scaled

FEW = 2
FULL_SEEDS, FULL_CHUNK = scaled(500), 125

USUAL = ("acknowledged writes", "writes found again")
RARE = (
    *(f"step: {step}" for step in ("join", "clone", "wipe", "wipe twice", "yield vote", "evict", "reboot all")),
    *(f"step: {step}" for step in ("refresh", "move", "swap", "clone while cut off")),
    *("votes passed on", "members superseded", "confirmations of moves", "copies at an old address"),
    *(f"disaster: {disaster}" for disaster in ("lose majority", "wipe at random", "lose listed", "refound")),
    *("voters removed", "learners removed", "learners evicted", "votes yielded"),
    *("survived random wipes", "snapshots received"),
    *("fault: cut off", "fault: long partition", "faults when a change is proposed", "locks held"),
)


def missing(events: tuple[str, ...], engine: EngineName, seeds: range) -> list[str]:
    counts = sum((play(seed, engine, automatic=True).counts for seed in seeds), Counter[str]())
    return [event for event in events if not counts[event]]


@pytest.mark.parametrize("engine", ENGINES)
def test_an_automatic_cluster_heals_in_a_few_histories(engine: EngineName) -> None:
    assert not missing(USUAL, engine, range(FEW))


@pytest.mark.full(small="test_an_automatic_cluster_heals_in_a_few_histories")
@pytest.mark.timeout(0)
@pytest.mark.parametrize("first", range(0, FULL_SEEDS, FULL_CHUNK))
@pytest.mark.parametrize("engine", ENGINES)
def test_an_automatic_cluster_heals_in_hundreds_of_histories(engine: EngineName, first: int) -> None:
    assert not missing(USUAL + RARE, engine, range(first, first + FULL_CHUNK))


def contact_nobody(patches: pytest.MonkeyPatch) -> None:
    patches.setattr(Autopilot, "_to_contact", lambda *_: [])


def forget_heirs(patches: pytest.MonkeyPatch) -> None:
    patches.setattr(autopilot_rules, "heirs_of", lambda _: set())


@pytest.mark.full(small="test_an_automatic_cluster_heals_in_a_few_histories")
@pytest.mark.timeout(0)
@pytest.mark.parametrize(("plant", "words"), [(contact_nobody, "second cluster"), (forget_heirs, "has its voters")])
def test_the_histories_find_a_planted_bug(
    plant: Callable[[pytest.MonkeyPatch], None], words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    for seed in range(100):
        try:
            play(seed, "raft", automatic=True)
        except HistoryFailedError as error:
            if words in str(error):
                return
    pytest.fail("no history has found the bug")
