"""The leader: when a value is chosen, what it sends to its peers, and how it hands the leadership over."""

import pytest

from balancer.cluster.engine.limits import ENTRY_OVERHEAD, Limits
from balancer.cluster.engine.log_entry import Entry
from balancer.cluster.engine.refusals import NotLeaderError, TransferRefusedError, TransferringError
from balancer.cluster.engine.status import Role
from balancer.cluster.paxos.message import Accept, Accepted, Heartbeat, HeartbeatReply, Message, Prepare, TakeOver
from tests.unit.cluster.paxos.alone import Alone, accepted, leader, only, value
from tests.unit.cluster.paxos.network import Network


def indexes(sent: list[Message], to: int = 2) -> list[list[int]]:
    """Return the slots of each Accept with values."""
    return [[entry.index for entry in each.entries] for each in only(Accept, sent, to) if each.entries]


def propose(member: Alone, count: int = 1) -> list[Message]:
    for _ in range(count):
        member.node.propose(b"x")
    return member.output()


# ---- choosing


def test_a_value_is_chosen_when_a_majority_has_it_and_all_peers_are_notified() -> None:
    member = leader()
    propose(member, 2)
    assert member.node.status().commit == 1
    assert [(each.to, each.chosen) for each in member.confirm(2)] == [(2, 2), (3, 2)]
    assert member.state.index == 2


def test_a_leader_sends_a_value_at_once_but_counts_itself_only_after_its_sync() -> None:
    member = leader()
    member.node.propose(b"x")
    member.take()
    assert indexes(member.sent) == [[2]]
    member.step(Accepted, 2, 2)
    assert member.node.status().commit == 1
    member.sync()
    assert member.node.status().commit == 2


def test_two_followers_choose_a_value_without_the_disk_of_the_leader() -> None:
    member = leader()
    member.node.propose(b"x")
    member.take()
    for sender in (2, 3):
        member.step(Accepted, 2, 2, sender=sender)
    assert member.node.status().commit == 2


def test_answers_of_learners_strangers_and_earlier_ballots_do_not_count() -> None:
    member = Alone((1, 2, 3), (4,), promised=2)
    member.win()
    for envelope in ({"sender": 4}, {"sender": 9}, {"term": 1}):
        member.gets(Accepted, 1, 1, **envelope)
    assert member.chosen == []


def test_a_value_of_an_earlier_leader_is_chosen_before_the_first_own_entry() -> None:
    """Raft may not do this (figure 8 of its paper). Paxos may, because the value has the new ballot."""
    member = Alone(slots=accepted(1, value(1)))
    member.win()
    member.confirm(1)
    assert member.chosen == [value(1)]


# ---- sending


def test_proposals_between_two_readys_share_messages_of_a_limited_size() -> None:
    member = leader(limits=Limits(append_bytes_max=3 * (ENTRY_OVERHEAD + 1)))
    assert indexes(propose(member, 5)) == [[2, 3, 4], [5, 6]]


@pytest.mark.parametrize(
    "limits", [Limits(in_flight_max=2), Limits(in_flight_bytes_max=2 * ENTRY_OVERHEAD + 1)], ids=["count", "size"]
)
def test_a_peer_gets_a_limited_amount_of_proposals_without_an_answer(limits: Limits) -> None:
    member = leader(limits=limits)
    assert [indexes(propose(member)) for _ in range(4)] == [[[2]], [[3]], [], []]
    assert indexes(member.confirm(2)) == [[4, 5]]


def test_a_slow_peer_gets_no_proposals_for_slots_that_are_chosen_by_now() -> None:
    member = leader(limits=Limits(in_flight_max=1))
    propose(member, 2)
    member.confirm(3)
    propose(member)
    assert indexes(member.confirm(1, sender=3), to=3) == [[4]]


def test_lost_proposals_are_sent_again_once_per_round_trip() -> None:
    member = leader()
    propose(member, 3)
    beats = [each.beat for each in only(Heartbeat, member.ticks(3), to=2)]
    assert [indexes(member.gets(HeartbeatReply, beat, 3)) for beat in beats] == [[[3, 4]], [], []]
    (later,) = only(Heartbeat, member.ticks(1), to=2)
    assert indexes(member.gets(HeartbeatReply, later.beat, 3)) == [[3, 4]]


def test_a_heartbeat_repeats_what_was_sent_and_what_was_confirmed() -> None:
    member = leader(heartbeat_ticks=2)
    propose(member, 2)
    assert only(Heartbeat, member.ticks(2), to=2) == [
        Heartbeat(1, 3, 1, 1, sender=1, to=2, term=1, chosen=1, known_term=1, known_checksum=1)
    ]


def test_a_leader_steps_down_without_answers_of_a_majority() -> None:
    member = leader((1, 2, 3), (4,), election_ticks=10)
    for beat in range(1, 31):
        member.ticks(1)
        member.gets(HeartbeatReply, beat, 0)
    assert member.node.status().leader == 1
    for beat in range(31, 51):
        member.ticks(1)
        member.gets(HeartbeatReply, beat, 0, sender=4)
    assert member.node.status().leader == 0


# ---- handing over


def test_the_leadership_is_handed_over_without_a_timeout_and_without_a_loss() -> None:
    network = Network()
    old = network.elect(1)
    old.node.propose(b"open")
    old.node.transfer_leadership(3)
    network.settle()
    assert network.leader() is network[3]
    assert [member.commands() for member in network.members.values()] == [[b"open"]] * 3


def test_the_next_leader_is_asked_once_when_it_has_all_proposals() -> None:
    member = leader()
    propose(member)
    member.node.transfer_leadership(3)
    assert only(TakeOver, member.output() + member.confirm(2)) == []
    assert [each.to for each in only(TakeOver, member.confirm(2, sender=3) + member.ticks(2))] == [3]


def test_the_next_leader_is_not_asked_while_it_lacks_many_chosen_values() -> None:
    member = leader(limits=Limits(promote_lag_max=2))
    propose(member, 3)
    member.confirm(4)
    member.node.transfer_leadership(3)
    assert only(TakeOver, member.gets(Accepted, 4, 4, sender=3, chosen=1)) == []
    assert only(TakeOver, member.gets(Accepted, 4, 4, sender=3, chosen=2))


def test_commands_are_refused_during_a_hand_over_for_at_most_an_election_timeout() -> None:
    member = leader(election_ticks=10)
    member.node.transfer_leadership(3)
    member.ticks(9)
    with pytest.raises(TransferringError) as refused:
        member.node.propose(b"x")
    assert refused.value.leader == 3
    member.ticks(1)
    assert member.node.propose(b"x").index == 2


def test_only_a_leader_hands_over_and_only_to_another_voter() -> None:
    with pytest.raises(NotLeaderError):
        Alone().node.transfer_leadership(2)
    member = leader((1, 2, 3), (4,))
    with pytest.raises(TransferRefusedError, match="member 4 is not a voter"):
        member.node.transfer_leadership(4)
    member.node.transfer_leadership(1)
    assert member.node.status().transfer_to == 0


def test_a_member_takes_over_only_for_its_present_leader() -> None:
    member = Alone(promised=5)
    member.gets(Accept, (Entry(1, 5),))
    assert member.gets(TakeOver, term=2) == member.gets(TakeOver, sender=3) == []
    assert len(only(Prepare, member.gets(TakeOver))) == 2
    assert member.role is Role.CANDIDATE
