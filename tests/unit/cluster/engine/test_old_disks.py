"""Two of three members go back to old disks, and elect a leader. The third must notice what they have forgotten."""

from typing import Any

import pytest

from balancer.cluster.engine.refusals import DivergedError
from tests.unit.cluster.paxos import network as paxos
from tests.unit.cluster.raft import network as raft


def write(network: Any, leader: int, count: int, data: bytes = b"x") -> None:
    for _ in range(count):
        network[leader].node.propose(data)
    network.tick(3, leader)


@pytest.mark.parametrize("is_compacted", [False, True], ids=["whole log", "compacted log"])
@pytest.mark.parametrize("later_writes", [0, 4, 20], ids=["shorter", "as long", "longer"])
@pytest.mark.parametrize("engine", [raft, paxos], ids=["raft", "paxos"])
def test_a_member_whose_committed_log_conflicts_with_the_leaders_fails(
    engine: Any, later_writes: int, is_compacted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    before, after = engine.Network(), engine.Network()  # the laws of `after` know nothing of the lost writes
    for network in (before, after):
        network.elect(1)
        write(network, 1, 2)
    write(before, 1, 5)
    survivor = before[1]
    if is_compacted:
        survivor.snapshot()
    survivor.crash()

    after.isolate(1)
    after.elect(2)
    write(after, 2, later_writes)
    with pytest.raises(DivergedError, match="entries up to 8 are committed here"):
        rejoin(survivor, after, monkeypatch)


@pytest.mark.parametrize("later_writes", [1, 5, 20], ids=["shorter", "as long", "longer"])
@pytest.mark.parametrize("engine", [raft, paxos], ids=["raft", "paxos"])
def test_the_conflict_is_also_found_if_the_old_disks_use_the_same_term_again(
    engine: Any, later_writes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    before, after = engine.Network(), engine.Network()
    for network in (before, after):
        network.elect(3)
        write(network, 3, 2)
        network[3].crash()
    after.isolate(1)
    for network, count, data in ((before, 5, b"lost"), (after, later_writes, b"later")):
        network[1].crash()
        network[2].crash()
        network.elect(2)
        write(network, 2, count, data)
    assert before[2].node.status().term == after[2].node.status().term
    before[1].crash()

    with pytest.raises(DivergedError):
        rejoin(before[1], after, monkeypatch)


def rejoin(survivor: Any, after: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    after.heal()
    survivor.send = after.in_flight.append
    monkeypatch.setattr(survivor, "_check_taken", lambda _: None)  # neither set of laws fits it any more
    monkeypatch.setattr(survivor, "_check_written", lambda _: None)
    after.members[1] = survivor
    after.tick(10, 2)
