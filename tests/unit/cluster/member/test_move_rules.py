"""Which data directories have moved, what an operator is told, and which processes are left behind."""

import pytest

from balancer.cluster.member.bootstrap_rules import Origin
from balancer.cluster.member.member_addresses import PublishedMember
from balancer.cluster.member.move_rules import advice, confirmed, has_moved, is_superseded, needs_confirmation
from balancer.cluster.peers.frames import Answer, Ask, Member, Move, Place
from balancer.cluster.peers.hello import PeerIdentity, left_behind, objection

ONE, TWO = Member(1, "a", "a:1", b"a" * 16), Member(2, "b", "b:1", b"b" * 16)
ORIGIN = Origin("a", ONE.uuid, 7, 1, (ONE, TWO), begun=True)


def test_only_the_address_makes_a_move_and_a_confirmation_ends_it() -> None:
    assert not has_moved(ORIGIN, "renamed", "a:1")
    assert has_moved(ORIGIN, "a", "c:1")
    after = confirmed(ORIGIN, "c", "c:1")
    assert (after.uuid, after.node_id, after.moves) == (ONE.uuid, 1, 1)
    assert not has_moved(after, "c", "c:1")
    assert has_moved(after, "a", "a:1")


@pytest.mark.parametrize(
    ("answer", "is_needed"),
    [
        pytest.param(Answer("b", TWO.uuid, links=()), True, id="no majority"),
        pytest.param(Answer("b", TWO.uuid, leader="b:1"), False, id="a leader"),
        pytest.param(Answer("a", ONE.uuid), False, id="the original answers"),
        pytest.param(Answer("b", TWO.uuid, links=(1,)), False, id="the original runs"),
    ],
)
def test_a_copy_of_a_running_member_is_offered_no_confirmation(answer: Answer, is_needed: bool) -> None:
    assert needs_confirmation(ONE, [answer]) == is_needed


def test_one_command_confirms_a_swap_and_none_confirms_two_copies() -> None:
    assert advice([Move(ONE, "b:1"), Move(TWO, "a:1")]).endswith("`balancer cluster confirm-move a:1 b:1`")
    assert "confirm-move '[::1]:1'`" in advice([Move(ONE, "[::1]:1")])
    assert "confirm-move" not in advice([Move(ONE, "c:1"), Move(ONE, "d:1")])


@pytest.mark.parametrize(
    ("moves", "address", "is_barred"),
    [(0, "a:1", True), (0, "c:1", True), (1, "d:1", True), (1, "c:1", False), (2, "a:1", False)],
)
def test_only_the_newest_place_may_use_an_identity(moves: int, address: str, is_barred: bool) -> None:
    peer = PeerIdentity(7, 1, ONE.uuid, "a", address, moves=moves)
    assert bool(left_behind(peer, {1: Place(1, "c", "c:1")})) == is_barred
    members = [PublishedMember(1, "c", "c:1", ONE.uuid, moves=1)]
    assert is_superseded(members, Ask("a", ONE.uuid, address=address, moves=moves)) == is_barred


def test_a_member_is_superseded_by_its_disk_but_not_by_a_removal() -> None:
    asker = Ask("a", ONE.uuid, address="a:1")
    assert is_superseded([PublishedMember(3, "c", "c:1", b"c" * 16, former=ONE.uuid)], asker)
    assert not is_superseded([PublishedMember(3, "c", "c:1", b"c" * 16)], asker)


def test_a_moved_data_directory_is_not_called_empty() -> None:
    moved = PeerIdentity(0, 0, b"c" * 16, "c", has_moved_data=True)
    assert "has the data of a member" in objection(PeerIdentity(7, 2, TWO.uuid, "b"), moved, {}, ONE)
