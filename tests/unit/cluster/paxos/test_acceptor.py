"""The acceptor: phases 1b and 2b ("Paxos Made Simple", 2.2)."""

import pytest

from balancer.cluster.engine.limits import ENTRY_OVERHEAD, Limits
from balancer.cluster.engine.log_entry import HardState, Slot
from balancer.cluster.engine.refusals import SafetyBrokenError
from balancer.cluster.paxos.message import (
    Accept,
    Accepted,
    Fetched,
    Heartbeat,
    HeartbeatReply,
    Outranked,
    Prepare,
    Promise,
)
from tests.unit.cluster.paxos.alone import Alone, accepted, change, only, value, values

SIZE = ENTRY_OVERHEAD + len(value(1).data)


# ---- phase 1b


def test_a_promise_reports_the_open_slots_with_their_ballots() -> None:
    slots = (*accepted(1, *values(1, 3)), Slot(2, value(5)))
    member = Alone(slots=slots, chosen=2)
    assert member.gets(Prepare, 1, term=5) == [Promise(slots[2:], sender=1, to=2, term=5, chosen=2, known_term=1)]


def test_a_promise_leaves_only_when_the_disk_has_it() -> None:
    member = Alone()
    member.step(Prepare, 1, term=5)
    ready = member.node.ready()
    assert ready is not None
    assert (ready.hard_state, ready.must_sync, ready.messages) == (HardState(5, 2, 0), True, ())
    assert len(only(Promise, ready.messages_after_sync)) == 1  # type: ignore[arg-type]


def test_a_lower_ballot_is_refused_after_a_promise_and_after_a_restart() -> None:
    member = Alone()
    member.gets(Prepare, 1, term=5)
    refusal = [Outranked(sender=1, to=3, term=5, chosen=0)]
    for _ in range(2):
        assert member.gets(Prepare, 1, sender=3, term=3) == refusal
        assert member.gets(Accept, (value(1, 3),), sender=3, term=3) == refusal
        assert member.gets(Heartbeat, 1, 0, 0, 0, sender=3, term=3) == refusal
        assert member.disk.slots == {}
        member.crash()


def test_a_ballot_is_promised_to_one_proposer_even_after_a_restart() -> None:
    member = Alone()
    promise = member.gets(Prepare, 1, term=5)
    member.crash()
    assert member.gets(Prepare, 1, sender=3, term=5) == []
    assert member.gets(Prepare, 1, term=5) == promise


def test_a_long_promise_comes_in_parts() -> None:
    slots = accepted(1, *values(1, 5))
    member = Alone(slots=slots, limits=Limits(append_bytes_max=2 * SIZE))
    parts = [only(Promise, member.gets(Prepare, first, term=5))[0] for first in (1, 3, 5)]
    assert [(part.slots, part.more) for part in parts] == [(slots[:2], True), (slots[2:4], True), (slots[4:], False)]


def test_a_value_above_the_size_of_a_message_is_reported_alone() -> None:
    slots = accepted(1, *values(1, 2))
    (promise,) = only(Promise, Alone(slots=slots, limits=Limits(append_bytes_max=1)).gets(Prepare, 1, term=5))
    assert (promise.slots, promise.more) == (slots[:1], True)


# ---- phase 2b


def test_an_acceptance_is_a_promise_too() -> None:
    """The member has missed the Prepare. If it accepted a lower ballot later, it could replace a chosen value."""
    member = Alone()
    member.gets(Accept, (value(1, 5),), term=5)
    member.crash()
    assert only(Outranked, member.gets(Accept, (value(1, 3),), sender=3, term=3))
    assert member.disk.slots == {1: Slot(5, value(1, 5))}


def test_one_answer_confirms_many_proposals_after_the_sync() -> None:
    member = Alone(promised=2)
    member.gets(Heartbeat, 0, 0, 0, 0)
    member.step(Accept, values(1, 2))
    member.step(Accept, values(3, 3))
    ready = member.node.ready()
    assert ready is not None
    assert (ready.slots, ready.must_sync, ready.messages) == (accepted(2, *values(1, 3)), True, ())
    assert ready.messages_after_sync == (Accepted(3, 3, sender=1, to=2, term=2, chosen=0),)


def test_a_value_after_a_gap_is_stored_but_not_confirmed_until_the_gap_is_closed() -> None:
    member = Alone(promised=2)
    assert member.gets(Accept, values(2, 3)) == []
    assert sorted(member.disk.slots) == [2, 3]
    assert [each.through for each in only(Accepted, member.gets(Accept, values(1, 1)))] == [3]


def test_a_proposal_replaces_only_its_own_slot() -> None:
    """Raft would remove the later entries, too."""
    member = Alone(slots=accepted(1, *values(1, 3)))
    answers = member.gets(Accept, (value(1), value(2, 2)), term=2)
    assert member.disk.slots == {1: Slot(2, value(1)), 2: Slot(2, value(2, 2)), 3: Slot(1, value(3))}
    assert [(each.through, each.last) for each in only(Accepted, answers)] == [(2, 3)]


def test_a_repeated_proposal_and_a_proposal_for_a_chosen_slot_write_nothing() -> None:
    member = Alone(slots=accepted(1, value(1)), chosen=1, promised=2)
    member.gets(Accept, values(2, 2))
    member.step(Accept, values(1, 2))
    assert member.node.ready() is None


def test_a_member_that_lacks_chosen_slots_still_confirms_later_ones() -> None:
    answers = Alone(promised=2).gets(Accept, values(8, 9), chosen=7)
    assert [(each.through, each.chosen) for each in only(Accepted, answers)] == [(9, 0)]


def test_a_membership_is_confirmed_only_when_all_earlier_slots_are_learned() -> None:
    member = Alone(promised=2)
    answers = member.gets(Accept, (value(1), change(2, 1, 1, 2), value(3)))
    assert [each.through for each in only(Accepted, answers)] == [1]
    assert [each.through for each in only(Accepted, member.gets(Accept, chosen=1))] == [3]


@pytest.mark.parametrize(
    "limits", [Limits(backlog_max=2), Limits(uncommitted_bytes_max=2 * SIZE)], ids=["count", "size"]
)
def test_a_full_member_that_lags_accepts_and_confirms_nothing_until_it_catches_up(limits: Limits) -> None:
    member = Alone(promised=2, limits=limits)
    member.gets(Heartbeat, 0, 0, 0, 0)
    member.gets(Accept, values(3, 4), chosen=2)
    assert member.gets(Accept, values(6, 6), chosen=5) == []
    assert [each.missing for each in only(HeartbeatReply, member.gets(Heartbeat, 1, 6, 4, 4, chosen=5))] == [0]
    assert sorted(member.disk.slots) == [3, 4]
    member.gets(Fetched, values(1, 5), chosen=5)
    assert [each.through for each in only(Accepted, member.gets(Accept, values(6, 6), chosen=5))] == [6]


def test_a_full_member_that_does_not_lag_accepts_further_values() -> None:
    """Values of former leaders can fill it, and only new values replace them."""
    member = Alone(slots=accepted(1, *values(1, 3)), limits=Limits(backlog_max=2))
    assert [each.through for each in only(Accepted, member.gets(Accept, (value(1, 2),), term=2))] == [1]


# ---- heartbeats


def test_a_heartbeat_is_answered_while_the_disk_works_and_names_the_first_gap() -> None:
    member = Alone(promised=2)
    member.step(Accept, (value(1),))
    member.step(Accept, (value(3),))
    member.step(Heartbeat, 7, 3, 0, 0)
    member.take()
    assert member.sent == [HeartbeatReply(7, 2, sender=1, to=2, term=2, chosen=0)]


def test_a_lost_confirmation_is_repeated_after_a_heartbeat() -> None:
    member = Alone(promised=2)
    member.gets(Heartbeat, 0, 0, 0, 0)
    confirmation = member.gets(Accept, values(1, 2))
    assert only(Accepted, member.gets(Heartbeat, 1, 2, 0, 0)) == confirmation
    assert only(Accepted, member.gets(Heartbeat, 2, 2, 2, 2)) == []


def test_a_member_notices_that_its_data_directory_was_replaced() -> None:
    member = Alone(slots=accepted(2, *values(1, 3)))
    member.gets(Heartbeat, 1, 3, 3, 3)
    with pytest.raises(SafetyBrokenError, match="had slot 4 on disk, but its log ends at 3: was its data directory"):
        member.step(Heartbeat, 2, 4, 4, 4)


def test_slots_that_arrive_before_the_first_heartbeat_do_not_hide_an_old_copy() -> None:
    member = Alone(promised=2, slots=accepted(2, *values(1, 3)))
    assert [(each.through, each.last) for each in only(Accepted, member.gets(Accept, values(4, 6)))] == [(6, 3)]
    with pytest.raises(SafetyBrokenError, match="had slot 5 on disk, but its log ends at 3"):
        member.step(Heartbeat, 1, 6, 6, 5)


def test_a_member_notices_two_leaders_of_one_ballot() -> None:
    member = Alone(promised=2)
    member.gets(Accept)
    with pytest.raises(SafetyBrokenError, match="members 2 and 3 both lead ballot 2"):
        member.step(Accept, sender=3)
