"""A membership is a value, and it names the voters of all later slots."""

import pytest

from balancer.cluster.engine.limits import Limits
from balancer.cluster.engine.log_entry import Entry, Membership
from balancer.cluster.engine.refusals import BusyError, MembershipRefusedError, NotLeaderError
from balancer.cluster.engine.status import Role
from balancer.cluster.paxos.message import Accept, Accepted, Prepare, Promise
from tests.support.running.rows import failing
from tests.unit.cluster.paxos.alone import Alone, accepted, change, leader, only, value
from tests.unit.cluster.paxos.network import Network


def test_the_slots_after_a_change_are_sent_at_once_but_chosen_by_the_new_voters() -> None:
    member = leader((1, 2, 3), (4,))
    member.confirm(1, sender=4)
    member.node.propose_membership(Membership((1, 2, 3, 4)))
    member.node.propose(b"x")
    assert [len(each.entries) for each in only(Accept, member.output(), to=2)] == [2]
    member.confirm(3)
    assert member.node.status().commit == 2
    assert only(Prepare, member.confirm(3, sender=4)) == []
    assert member.node.status().commit == 3


def test_a_leader_counts_no_later_slot_until_the_change_is_applied() -> None:
    member = leader()
    member.node.propose_membership(Membership((1, 2)))
    member.node.propose(b"x")
    member.output()
    for sender in (2, 3):
        member.step(Accepted, 3, 3, sender=sender)
        member.take()
    assert member.node.status().commit == 2
    member.apply()
    assert member.node.status().commit == 3


def test_a_new_leader_stops_at_a_reported_change_and_then_asks_the_new_voters() -> None:
    """Only the members 3 and 4 may have the value of slot 2, so the old promises prove nothing about it."""
    member = Alone(slots=accepted(1, change(1, 1, 1, 2, 3, 4), value(2)), promised=2)
    assert [each.entries for each in only(Accept, member.win(), to=2)] == [(change(1, 1, 1, 2, 3, 4),)]
    with pytest.raises(BusyError, match="membership change of an earlier leader"):
        member.node.propose(b"x")
    first = member.ballot
    assert [(each.to, each.first) for each in only(Prepare, member.confirm(1))] == [(2, 2), (3, 2), (4, 2)]
    assert member.ballot > first
    assert member.gets(Promise, (), chosen=1) == []
    sent = member.gets(Promise, accepted(2, value(2, 2)), sender=4, chosen=1)
    assert [each.entries for each in only(Accept, sent, to=2)] == [(value(2, 2), Entry(3, member.ballot))]


def test_a_candidate_that_learns_of_a_change_does_not_lead_with_the_old_promises() -> None:
    member = Alone(slots=accepted(1, change(1, 1, 1, 2, 3, 4)))
    member.run_for_leader()
    member.step(Promise, ())
    sent = member.gets(Accepted, 0, 0, sender=3, term=1, chosen=1)
    assert (member.role, [each.to for each in only(Prepare, sent)]) == (Role.CANDIDATE, [2, 3, 4])


def test_a_member_does_not_campaign_while_a_change_waits_to_be_applied() -> None:
    member = Alone(slots=accepted(2, change(1, 1, 1, 2)))
    member.step(Accept, chosen=1)
    member.node.campaign()
    assert member.role is Role.FOLLOWER


def test_invalid_changes_are_refused_with_their_reason() -> None:
    member = leader((1, 2, 3), (4, 5), limits=Limits(promote_lag_max=2))
    for _ in range(3):
        member.node.propose(b"x")
    member.confirm(4)
    member.gets(Accepted, 4, 4, sender=5, chosen=1)
    reasons = {
        Membership(): "needs a voter",
        Membership((1,)): "only one voter",
        Membership((1, 2, 3, 6)): "member 6 must be a learner first",
        Membership((1, 2, 3, 4)): "member 4 has not caught up: it lacks 4 entries",
        Membership((1, 2, 3, 5)): "member 5 has not caught up: it lacks 3 entries",
    }

    def check(new: Membership) -> None:
        with pytest.raises(MembershipRefusedError, match=reasons[new]):
            member.node.propose_membership(new)

    assert failing(check, reasons) == []
    assert member.node.status().last_index == 4


def test_a_change_waits_for_the_first_entry_of_the_leader_and_for_the_last_change() -> None:
    member = Alone()
    with pytest.raises(NotLeaderError):
        member.node.propose_membership(Membership((1, 2)))
    member.win()
    with pytest.raises(MembershipRefusedError, match="has not committed an entry"):
        member.node.propose_membership(Membership((1, 2)))
    member.confirm(1)
    member.node.propose_membership(Membership((1, 2)))
    with pytest.raises(MembershipRefusedError, match="previous change is not applied"):
        member.node.propose_membership(Membership((1, 3)))


def test_a_leader_that_removes_itself_steps_down_and_the_others_go_on() -> None:
    network = Network()
    network.elect(1).node.propose_membership(Membership((2, 3)))
    network.settle()
    assert network.leader() is None
    network.tick(40)
    assert network.leader() in (network[2], network[3])


def test_a_hand_over_ends_when_the_next_leader_is_removed() -> None:
    member = leader()
    member.node.propose_membership(Membership((1, 2)))
    member.node.transfer_leadership(3)
    member.confirm(2)
    assert member.node.status().transfer_to == 0


def test_all_members_can_be_replaced_one_after_the_other_without_a_loss() -> None:
    network = Network()
    network.elect(1).node.propose(b"old")
    voters = [1, 2, 3]
    for new in (4, 5, 6):
        network.add(new)
        steps = [(voters, [new]), ([*voters, new], []), ([*voters[1:], new], [])]
        for voters, learners in steps:
            present = network.leader()
            assert present is not None
            present.node.propose_membership(Membership(tuple(voters), tuple(learners)))
            network.tick(40)
    network.isolate(1, 2, 3)
    for id in voters:
        network[id].crash()
    network.settle()
    assert network.elect(6).commands() == [b"old"]
