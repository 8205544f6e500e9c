"""The engine as its driver sees it: starts, refusals, Readys and the status."""

import pytest

from balancer.cluster.engine.limits import ENTRY_OVERHEAD, Limits
from balancer.cluster.engine.log_entry import Entry, Membership, SnapshotMark
from balancer.cluster.engine.ready import SoftState
from balancer.cluster.engine.refusals import BusyError, NotLeaderError, RestoreError, SafetyBrokenError
from balancer.cluster.engine.status import PeerStatus, Role
from balancer.cluster.paxos.message import Accept, HeartbeatReply, Prepare, Promise
from tests.unit.cluster.engine.memory import Disk, State
from tests.unit.cluster.paxos.alone import Alone, accepted, leader, only, value, values
from tests.unit.cluster.paxos.network import Network

# ---- starts


def test_a_restarted_member_applies_the_chosen_slots_and_keeps_the_others_open() -> None:
    slots = accepted(2, *values(1, 3), value(6))
    member = Alone(slots=slots, chosen=2)
    assert (member.state.index, member.node.status().last_index) == (2, 6)
    assert only(Promise, member.gets(Prepare, 1, term=5))[0].slots == slots[2:]


def test_a_restarted_leader_does_not_lead_its_old_ballot() -> None:
    member = leader()
    member.crash()
    member.gets(Promise, ())
    assert member.role is Role.FOLLOWER


def test_a_member_does_not_start_with_a_gap_among_its_chosen_slots() -> None:
    with pytest.raises(RestoreError, match="slot 2 was chosen here, but the log does not have it"):
        Alone(slots=accepted(1, value(1), value(3)), chosen=3)


def test_a_member_that_begins_with_a_backup_draws_a_ballot_above_its_term() -> None:
    member = Alone((1,))
    member.snapshots.files[40, 9] = State(40).dump()
    member.disk = Disk(mark=SnapshotMark(40, 9, Membership((1,))))
    member.start()
    member.node.campaign()
    member.work()
    assert member.chosen == [Entry(41, 10)]


def test_heartbeats_must_be_more_frequent_than_elections() -> None:
    with pytest.raises(ValueError, match="shorter than the election timeout"):
        Alone(election_ticks=3, heartbeat_ticks=3)


@pytest.mark.parametrize("records_kept", range(4))
def test_a_chosen_value_survives_a_crash_of_all_members_at_any_record(records_kept: int) -> None:
    network = Network()
    old = network.elect(1)
    network.isolate(3)
    old.node.propose(b"chosen")
    network.settle()
    old.node.propose(b"open")
    old.take()
    network.deliver()
    for member in network.members.values():
        member.take()
        member.crash(records_kept)
    network.heal()
    network.isolate(1)
    assert network.elect(3).commands() == ([b"chosen", b"open"] if records_kept else [b"chosen"])


def test_a_member_with_a_replaced_data_directory_stops_at_the_next_heartbeat() -> None:
    network = Network()
    network.elect(1)
    network[3].disk = Disk(mark=SnapshotMark(membership=network.membership))
    network[3].start()
    network[1].node.tick()
    network[1].work()
    with pytest.raises(SafetyBrokenError, match="lost or replaced"):
        network.deliver()


# ---- refusals


def test_a_follower_refuses_a_command_and_names_its_leader() -> None:
    member = Alone(promised=2)
    member.gets(Accept)
    with pytest.raises(NotLeaderError) as refused:
        member.node.propose(b"x")
    assert refused.value.leader == 2


def test_a_command_that_is_too_large_is_refused() -> None:
    member = leader(limits=Limits(proposal_bytes_max=4))
    with pytest.raises(BusyError, match="5 bytes, at most 4"):
        member.node.propose(b"12345")
    assert member.node.propose(b"1234").index == 2


@pytest.mark.parametrize(
    "limits", [Limits(backlog_max=2), Limits(uncommitted_bytes_max=2 * (ENTRY_OVERHEAD + 1))], ids=["count", "size"]
)
def test_a_leader_refuses_commands_while_too_many_wait_for_a_majority(limits: Limits) -> None:
    member = leader(limits=limits)
    for _ in range(2):
        member.node.propose(b"x")
    with pytest.raises(BusyError):
        member.node.propose(b"x")
    member.confirm(2)
    assert member.node.propose(b"x").index == 4


def test_messages_for_another_member_or_from_no_other_member_are_ignored() -> None:
    member = Alone()
    for sender, to in ((2, 3), (1, 1), (0, 1)):
        member.node.step(Prepare(1, sender=sender, to=to, term=5, chosen=0))
    assert member.node.ready() is None


def test_reports_about_work_that_the_driver_never_got_are_refused() -> None:
    member = leader()
    with pytest.raises(SafetyBrokenError, match="Ready 99"):
        member.node.persisted(99)
    with pytest.raises(SafetyBrokenError, match="slot 2 is applied"):
        member.node.applied(2)
    with pytest.raises(SafetyBrokenError, match="is not applied here"):
        member.node.compact(SnapshotMark(2, 1))


# ---- output


def test_a_change_of_the_leader_is_reported_once() -> None:
    member = Alone(promised=2)
    member.step(Accept)
    assert [ready.soft_state for ready in iter(member.node.ready, None)] == [SoftState(2, False)]
    member.step(Accept)
    assert member.node.ready() is None


def test_a_snapshot_ends_with_the_applied_slot_and_some_values_stay_in_the_log() -> None:
    member = Alone(slots=accepted(2, *values(1, 6)), chosen=5, limits=Limits(kept_entries_max=2))
    member.step(Accept, chosen=6)
    assert member.node.log_bytes == 5 * (ENTRY_OVERHEAD + len(value(1).data))
    member.snapshot()
    member.sync()
    assert member.mark == SnapshotMark(5, 1, Membership((1, 2, 3)))
    assert (member.chosen, member.node.log_bytes) == (list(values(4, 6)), 0)


def test_the_status_of_a_leader_shows_how_far_each_peer_has_learned() -> None:
    member = leader((1, 2, 3), (4,), limits=Limits(kept_entries_max=0))
    member.snapshot()
    member.ticks(1)
    member.gets(HeartbeatReply, 1, 0, chosen=1)
    member.gets(HeartbeatReply, 1, 0, sender=4)
    assert member.node.status().peers == (
        PeerStatus(2, 1, 2, "replicate", active=True, voter=True, written=1),
        PeerStatus(3, 0, 2, "probe", active=True, voter=True),
        PeerStatus(4, 0, 2, "snapshot", active=True, voter=False),
    )


def test_nothing_is_sent_during_the_quiet_ticks() -> None:
    assert Alone().node.quiet_ticks() == 0, "it knows no leader"
    follower = Alone(promised=2, election_ticks=30, heartbeat_ticks=5)
    follower.gets(Accept)
    follower.node.read_index()
    for member in (leader(election_ticks=30, heartbeat_ticks=5), follower):
        member.output()
        quiet = member.node.quiet_ticks()
        assert quiet > 0
        assert member.ticks(quiet) == []
        assert member.node.quiet_ticks() == 0
