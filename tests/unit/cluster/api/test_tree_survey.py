"""What operators see of the tree: locks, sessions, the largest branch, and the nodes of a backup."""

import asyncio
from collections.abc import Iterable
from random import Random

import pytest

from balancer.cluster.api import long_answers, tree_survey
from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.member.backups import backup_of, count_nodes
from balancer.cluster.member.peer_survey import PeerSurvey
from balancer.cluster.peers.connection import End, Ending, PeerError
from balancer.cluster.peers.frames import Answer, Ask, Member
from balancer.cluster.reports import Connected, TreeSessionsResponse
from balancer.cluster.storage.backup_file import Backup
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.tree.acls import OPEN
from balancer.cluster.store.tree.tree import Node, Session, Tree


def tree_of(owners: Iterable[tuple[str, int]]) -> Tree:
    tree = Tree()
    tree.zxid = 1
    tree.put("/l", Node(b"", OPEN, created=10_000))
    for path, owner in owners:
        tree.put(path, Node(b"", OPEN, owner=owner))
        if owner:
            tree.put_session(owner, Session(b"hash", 4000, 1))
    return tree


def survey(tree: Tree, path: str = "") -> TreeSessionsResponse:
    return asyncio.run(tree_survey.sessions_of(tree, path, Connected()))


@pytest.mark.parametrize(
    ("names", "owners", "states"),
    [
        ("f__lock__ a__lock__ _c_0-lock-", (1, 2, 3), "holds,waits,waits"),
        ("_c_f-latch- _c_a-latch-", (1, 2), "holds,waits"),
        ("c__rlock__ b__rlock__ a__lock__ d__rlock__", (1, 2, 3, 4), "holds,holds,waits,waits"),
        ("a-__WRIT__ b-__READ__ c-__READ__", (1, 2, 1), "holds,waits,may hold"),
        ("a-__READ__ b-__WRIT__ c-__READ__", (1, 2, 2), "holds,waits,waits"),
        ("a__lock__ b__lock__", (0, 1), "waits"),
        ("block- block- lock-", (1, 2, 3), "first,follows,holds"),
    ],
)
def test_the_states_in_a_queue(names: str, owners: tuple[int, ...], states: str) -> None:
    nodes = [(f"/l/{name}{number:010}", owners[number]) for number, name in enumerate(names.split())]
    tree = tree_of(reversed(nodes))
    assert ",".join(survey(tree, path).sessions[0].nodes[0].state for path, owner in nodes if owner) == states


def test_plain_nodes_below_the_path_are_held() -> None:
    found = survey(tree_of([("/l/order-1234567890", 1), ("/l/order-1234567891", 2), ("/later", 3)]), "/l")
    assert [(each.ID, each.nodes[0].state) for each in found.sessions] == [(1, "holds"), (2, "holds")]


def test_a_bounded_answer_keeps_the_holder(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree_survey, "SESSIONS_MAX", 2)
    queue = [(f"/l/lock-{number:010}", 1) for number in reversed(range(1000))]
    found = survey(tree_of([*queue, ("/" + "é" * 9999, 2), ("/x", 3)]))
    many, long = found.sessions
    assert (found.count, many.node_count, len(many.nodes)) == (3, 1000, tree_survey.NODES_PER_SESSION)
    assert many.nodes[0].state == "holds"
    assert len(long.nodes[0].path) < tree_survey.PATH_MAX


def test_the_tree_may_change_during_a_survey(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_answers, "TURN", 0)
    tree = tree_of([("/a", 1)])
    before = survey(tree)

    async def scenario() -> None:
        task = asyncio.create_task(tree_survey.sessions_of(tree, "", Connected()))
        await asyncio.sleep(0)
        assert not task.done()
        tree.put_all({"/a": None}, 0, 0)
        tree.put_session(1, None)
        assert await task == before

    asyncio.run(scenario())


def test_the_largest_branch_is_found_by_bytes() -> None:
    tree = tree_of((f"/{'abc'[number % 3]}/{number}", 0) for number in range(900))
    assert asyncio.run(tree_survey.largest_branch(tree, Random(1))) == ""
    for number in range(9):
        tree.put(f"/a/leak/{number}/data", Node(bytes(500_000), OPEN))
    assert asyncio.run(tree_survey.largest_branch(tree, Random(1))) == "/a/leak"


def test_the_nodes_of_a_backup_are_counted_across_blocks() -> None:
    machine = StateMachine()
    machine.tree = tree_of((f"/{number}", 0) for number in range(3000))
    machine.tree.put("/large", Node(bytes(500_000), OPEN))
    data = b"".join(backup_of(machine, 1, Membership((1,))))
    assert count_nodes(Backup("b", lambda offset, size: data[offset : offset + size])) == 3002


def test_members_that_cannot_report_their_clients_are_named() -> None:
    async def ask(address: str, question: Ask) -> Answer:
        if address == "d":
            raise PeerError(Ending(End.LOST, "refused"))
        return Answer(address, address.encode(), applied=1, clients={2: ("y:2", "ann")})

    members = [Member(1, name, name, name.encode()) for name in "abd"]
    found = asyncio.run(PeerSurvey(Ask("a", b"a"), ask).connected(members, {1: ("x:1", "")}))
    assert found.clients == {1: ("a", "x:1", ""), 2: ("b", "y:2", "ann")}
    [down] = found.unasked
    assert down.name == "d"
    assert "not reached" in down.problem
