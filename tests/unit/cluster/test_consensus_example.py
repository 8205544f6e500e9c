"""Runs the example of docs/internals/consensus.md on both engines, and compares their logs with the drawings."""

import re
from pathlib import Path
from typing import Any

import pytest

from balancer.cluster.engine.interface import EngineName
from balancer.cluster.engine.log_entry import NodeId, Slot
from balancer.cluster.engine.status import Role
from tests.unit.cluster.engine.memory import Disk
from tests.unit.cluster.engine.network import Network
from tests.unit.cluster.paxos import network as paxos
from tests.unit.cluster.raft import network as raft

PAGE = Path(__file__).resolve().parents[3] / "docs/internals/consensus.md"
A, B, C = MEMBERS = (1, 2, 3)


def drawn(disk: Disk) -> str:
    """Return the log on this disk in the notation of the page."""
    by_index = disk.slots or {entry.index: Slot(entry.term, entry) for entry in disk.entries}
    slots = [by_index.get(index) for index in range(1, max(by_index) + 1)]
    cells = [f"{slot.entry.data.decode() or 'n'}{slot.ballot}" if slot else ".." for slot in slots]
    commit = disk.hard_state.commit
    return " ".join([f"[{' '.join(cells[:commit])}]", *cells[commit:]])


def logs(network: Network[Any, Any]) -> list[str]:
    return [drawn(network[id].disk) for id in MEMBERS]


def drawings(engine: EngineName) -> list[list[str]]:
    """Return the logs of A, B and C in each drawing of the page."""
    rows = re.findall(r"^[ABC] \|(.+)$", PAGE.read_text(encoding="utf-8"), re.MULTILINE)
    column = [" ".join(row.split("|")[("raft", "paxos").index(engine)].split()) for row in rows]
    return [column[first : first + 3] for first in range(0, len(column), 3)]


@pytest.mark.parametrize(("engine", "winner"), [("raft", B), ("paxos", C)])
def test_the_engine_writes_the_logs_that_the_page_draws(engine: EngineName, winner: NodeId) -> None:
    after_write, after_loss, after_recovery, after_return = drawings(engine)
    network: Network[Any, Any] = raft.Network(MEMBERS) if engine == "raft" else paxos.Network(MEMBERS)

    network.elect(A).node.propose(b"w")
    network.settle()
    assert logs(network) == after_write

    network.isolate(C)
    for command in (b"x", b"y", b"z"):
        network[A].node.propose(command)
        network[A].work()
        (network.drop if command == b"y" else network.deliver)()
    network.cut.add((A, B))  # B's answers still reach A, but A cannot report its commit
    network.settle()
    assert logs(network) == after_loss

    network.heal()
    network.isolate(A)
    network[B].node.forget_leader()
    network[C].node.campaign()
    network.settle()
    if winner == B:
        assert network[C].role is not Role.LEADER
        network.elect(B)
    assert network[winner].role is Role.LEADER
    assert logs(network) == after_recovery

    network[A].start()
    network.heal()
    network.tick(1, winner)
    assert logs(network) == after_return
