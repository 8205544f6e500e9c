"""Two of three members go back to old disks, and elect a leader. The third must notice what they have forgotten."""

from typing import Any

import pytest

from balancer.cluster.engine.refusals import DivergedError
from tests.unit.cluster.paxos import network as paxos
from tests.unit.cluster.raft import network as raft


def write(network: Any, leader: int, count: int) -> None:
    for _ in range(count):
        network[leader].node.propose(b"x")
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
    after.heal()
    survivor.send = after.in_flight.append
    monkeypatch.setattr(survivor, "_check_taken", lambda _: None)  # neither set of laws fits it any more
    monkeypatch.setattr(survivor, "_check_written", lambda _: None)
    after.members[1] = survivor

    with pytest.raises(DivergedError, match="entries up to 8 are committed here"):
        after.tick(10, 2)
