"""Snapshots from a leader to a peer (Raft section 7, thesis chapter 5)."""

import msgspec
import pytest

from balancer.cluster.engine.limits import Limits
from balancer.cluster.engine.log_entry import Entry, EntryKind, Membership, SnapshotMark
from balancer.cluster.engine.membership import encode
from balancer.cluster.engine.refusals import SafetyBrokenError
from balancer.cluster.raft.message import Append, AppendReply, Message, SnapshotChunk, SnapshotReply
from tests.unit.cluster.engine.memory import State
from tests.unit.cluster.engine.network import entries_of, taken
from tests.unit.cluster.raft.messages import append, appended, beat, beaten, chunk, got, rejected
from tests.unit.cluster.raft.network import Member, Network, alone
from tests.unit.cluster.raft.test_commit import leader

LIMITS = Limits(chunk_bytes=30, kept_entries_max=0)
MARK = SnapshotMark(8, 2, Membership((1, 2, 4)))
BYTES = State(index=8, digest=5, padding=b"x" * 50).dump()


def behind() -> Network:
    """Member 1 leads. Member 3 was away for a long time, and the entries that it needs are compacted."""
    network = Network(limits=LIMITS)
    network.elect(1)
    network.isolate(3)
    for _ in range(5):
        network.node(1).propose(b"x")
    network.settle()
    network[1].state.padding = b"x" * 100
    network[1].snapshot()
    network[1].sync()
    network.heal()
    return network


def chunks(messages: list[Message]) -> list[SnapshotChunk]:
    return [each for each in messages if isinstance(each, SnapshotChunk)]


# The whole transfer.


def test_a_peer_that_lacks_compacted_entries_gets_a_snapshot_and_then_entries() -> None:
    network = behind()
    network.tick(2)
    assert network[3].snapshots.begun == 1
    assert network[3].state == network[1].state
    network.node(1).propose(b"y")
    network.settle()
    assert network[3].state == network[1].state
    assert network[3].disk.mark.index == 6


def test_a_snapshot_arrives_intact_despite_lost_or_repeated_or_reordered_chunks() -> None:
    for victim in range(1, 6):
        network = behind()
        seen = 0
        for _ in range(60):
            network.node(1).tick()
            for member in network.members.values():
                member.work()
            for message in network.drop():
                seen += isinstance(message, SnapshotChunk)
                if not (isinstance(message, SnapshotChunk) and seen == victim):
                    network.node(message.to).step(message)
                if isinstance(message, SnapshotChunk | SnapshotReply) and seen % 2:
                    network.node(message.to).step(message)
        assert network[3].state == network[1].state, victim


def test_a_peer_that_restarts_during_a_snapshot_receives_it_completely() -> None:
    network = behind()
    network.node(1).tick()
    for _ in range(20):
        receiving = network[3].node._core.receiving
        if receiving is not None and receiving.offset:
            break
        for member in network.members.values():
            member.work()
        network.deliver()
    assert network[3].snapshots.begun == 1
    network[3].crash()
    network.tick(5)
    assert network[3].snapshots.begun == 2
    assert network[3].state == network[1].state


def test_a_snapshot_of_another_leader_starts_from_the_beginning() -> None:
    member, sent = alone(limits=LIMITS)
    member.node.step(chunk(2, MARK, BYTES[:30], 0, len(BYTES)))
    member.node.step(chunk(3, MARK, BYTES[30:60], 30, len(BYTES), sender=3))
    member.work()
    assert [each.offset for each in sent if isinstance(each, SnapshotReply)] == [30, 0]
    assert member.snapshots.begun == 2


def sending() -> tuple[Member, list[Message], SnapshotMark]:
    """A leader that has sent the first chunk of its snapshot to member 3. Member 2 has all entries."""
    member = leader()
    sent: list[Message] = []
    member.send = sent.append
    member.node._core.limits = LIMITS
    member.node.step(appended(1, 1, sender=2))
    member.work()
    member.state.padding = b"x" * 50
    member.snapshot()
    member.sync()
    member.node.step(rejected(1, 0, (0, 0), sender=3))
    member.work()
    (first,) = chunks(taken(sent))
    assert (first.to, first.mark.index, first.offset) == (3, 1, 0)
    return member, sent, first.mark


def compact_further(member: Member) -> None:
    """Add two entries, and write a snapshot after them."""
    for data in (b"y", b"z"):
        member.node.propose(data)
        member.work()
        member.node.step(appended(1, member.node.status().last_index, sender=2))
        member.work()
    member.snapshot()
    member.sync()


def test_a_leader_completes_a_snapshot_even_if_it_compacts_further() -> None:
    member, sent, mark = sending()
    compact_further(member)
    taken(sent)
    member.node.step(got(1, mark, 30, sender=3))
    member.work()
    (second,) = chunks(taken(sent))
    assert (second.mark, second.offset) == (mark, 30)


def test_a_deleted_snapshot_is_replaced_by_the_newest() -> None:
    member, sent, mark = sending()
    compact_further(member)
    del member.snapshots.files[1, 1]
    member.node.step(got(1, mark, 30, sender=3))
    member.work()
    assert chunks(taken(sent)) == []
    member.node.step(beaten(1, sender=3))
    member.work()
    (second,) = chunks(taken(sent))
    assert (second.mark.index, second.offset) == (3, 0)


def test_repeated_answers_do_not_cause_a_second_copy_of_a_chunk() -> None:
    member, sent, mark = sending()
    member.node.step(got(1, mark, 0, sender=3))
    member.node.step(got(1, mark, 30, sender=3))
    member.node.step(got(1, mark, 30, sender=3))
    member.work()
    assert [each.offset for each in chunks(sent)] == [30]


def test_an_unanswered_chunk_is_sent_again_after_two_answered_heartbeats() -> None:
    member, sent, _ = sending()
    member.node.step(beaten(1, sender=3))
    member.work()
    assert chunks(sent) == []
    member.node.step(beaten(1, sender=3))
    member.work()
    assert [each.offset for each in chunks(sent)] == [0]


def test_a_peer_that_restarts_gets_the_snapshot_from_the_offset_that_it_names() -> None:
    member, sent, mark = sending()
    for offset in (30, 0):
        member.node.step(got(1, mark, offset, sender=3))
        member.work()
        assert [each.offset for each in chunks(taken(sent))] == [offset]


def test_a_snapshot_is_sent_as_soon_as_it_exists() -> None:
    member, sent, mark = sending()
    file = member.snapshots.files.pop((mark.index, mark.term))
    member.node.step(got(1, mark, 0, sender=3, refused=True))
    member.node.step(beaten(1, sender=3))
    member.work()
    assert chunks(taken(sent)) == []
    member.snapshots.files[mark.index, mark.term] = file[:1]  # one byte is enough for this test
    member.node.propose(b"y")
    member.work()
    assert [(each.mark, each.size) for each in chunks(sent)] == [(mark, 1)]


def test_an_answer_about_another_snapshot_or_of_an_unknown_member_is_ignored() -> None:
    member, sent, mark = sending()
    for answer in (
        got(1, SnapshotMark(9, 1), 30, sender=3),
        got(1, SnapshotMark(1, 9), 30, sender=3, done=True),
        got(1, mark, -1, sender=3),
        got(1, mark, 10_000, sender=3),
        got(1, mark, 30, sender=2),
        got(1, mark, 30, sender=9),
    ):
        member.node.step(answer)
    member.work()
    assert chunks(sent) == []
    assert member.node.status().peers[1].match == 0


def test_a_peer_that_no_longer_needs_the_snapshot_gets_entries() -> None:
    member, sent, _ = sending()
    member.node.propose(b"y")
    member.node.step(appended(1, 1, sender=3))
    member.work()
    assert [(each.to, each.previous_index) for each in sent if isinstance(each, Append)][-1] == (3, 1)
    assert member.node.status().peers[1].pace == "replicate"


@pytest.mark.parametrize(("index", "pace"), [(2, "snapshot"), (3, "replicate"), (4, "replicate")])
def test_a_peer_gets_entries_instead_of_the_snapshot_once_the_log_has_all_it_needs(index: int, pace: str) -> None:
    """The snapshot ends with entry 5, and the log still has entries 4 and 5."""
    member, sent, _ = sending()
    member.node._core.limits = Limits(chunk_bytes=30, kept_entries_max=2)
    compact_further(member)
    compact_further(member)
    del member.snapshots.files[1, 1]
    for _ in range(3):
        member.node.step(beaten(1, sender=3))
        member.work()
    assert chunks(taken(sent))[-1].mark.index == 5
    member.node.step(appended(1, index, sender=3))
    assert member.node.status().peers[1].pace == pace


def test_a_peer_gets_a_newer_snapshot_if_the_log_now_starts_later() -> None:
    member, sent, mark = sending()
    compact_further(member)
    taken(sent)
    member.node.step(appended(1, mark.index, sender=3))  # the peer had the snapshot, but its answer was lost
    member.work()
    (second,) = chunks(taken(sent))
    assert (second.mark.index, second.offset) == (3, 0)


def test_a_refused_snapshot_is_sent_again_after_the_next_heartbeat_answer() -> None:
    member, sent, mark = sending()
    member.node.step(got(1, mark, 0, sender=3, refused=True))
    member.work()
    assert chunks(sent) == []
    member.node.step(beaten(1, sender=3))
    member.work()
    assert [(each.mark, each.offset) for each in chunks(sent)] == [(mark, 0)]


def test_no_snapshot_is_sent_to_a_silent_peer() -> None:
    network = behind()
    network.isolate(3)
    network.tick(30, 1, 2)
    network.node(1).propose(b"z")
    network[1].work()
    network.drop(lambda message: message.to == 2)
    assert chunks(network.in_flight) == []


# The follower.


def test_a_snapshot_replaces_the_log_and_the_state_and_the_membership_together() -> None:
    member, sent = alone(terms=[1, 1, 1, 1, 1, 1, 1, 1, 1, 1], limits=LIMITS)
    for offset in range(0, len(BYTES), 30):
        member.node.step(chunk(2, MARK, BYTES[offset : offset + 30], offset, len(BYTES)))
        member.work()
    status = member.node.status()
    assert (status.last_index, status.commit, status.applied) == (8, 8, 8)
    assert status.membership == Membership((1, 2, 4))
    assert member.log == []
    assert member.node._core.log.last_term == 2
    assert (member.state.index, member.disk.mark, member.disk.entries) == (8, MARK, [])
    last = sent[-1]
    assert isinstance(last, SnapshotReply)
    assert (last.done, last.index, last.snapshot_term) == (True, 8, 2)
    member.crash()
    assert member.node.status().membership == Membership((1, 2, 4))


def test_a_snapshot_may_end_with_the_first_entry() -> None:
    member, _ = alone()
    data = State(index=1).dump()
    member.node.step(chunk(1, SnapshotMark(1, 1), data, 0, len(data)))
    member.work()
    assert (member.state.index, member.node.status().commit) == (1, 1)


def test_a_snapshot_is_acknowledged_only_after_its_sync() -> None:
    member, sent = alone()
    member.node.step(chunk(2, MARK, BYTES, 0, len(BYTES)))
    member.take()
    assert not sent
    assert member.unsynced[0].must_sync  # type: ignore[union-attr]
    member.sync()
    assert [each.done for each in sent if isinstance(each, SnapshotReply)] == [True]


def test_entries_after_a_snapshot_are_accepted_before_the_snapshot_is_on_the_disk() -> None:
    member, _ = alone()
    member.node.step(chunk(2, MARK, BYTES, 0, len(BYTES)))
    member.node.step(append(2, (8, 2), entries_of([2], first=9), commit=9))
    member.work()
    assert member.state.index == 9
    assert [entry.index for entry in member.disk.entries] == [9]


def test_writes_to_the_replaced_log_do_not_count_after_a_snapshot() -> None:
    member, _ = alone()
    member.node.step(append(1, (0, 0), entries_of([1] * 9)))
    member.take()
    member.node.step(chunk(2, MARK, BYTES, 0, len(BYTES)))
    member.take()
    member.sync(1)
    assert member.node._core.durable.index == 0
    member.sync(1)
    assert member.node._core.durable.index == 8


def test_an_obsolete_snapshot_is_answered_with_the_commit_index() -> None:
    member, sent = alone(terms=[1] * 5 + [2] * 4)
    member.node.step(beat(2, commit=9))
    member.work()
    taken(sent)
    member.node.step(chunk(2, MARK, BYTES[:30], 0, len(BYTES)))
    member.work()
    assert [each.index for each in sent if isinstance(each, AppendReply)] == [9]
    assert (member.snapshots.begun, len(member.log)) == (0, 9)


def test_a_snapshot_that_ends_within_the_log_only_raises_the_commit_index() -> None:
    member, sent = alone(terms=[1, 1, 1, 1, 1, 2, 2, 2, 2])
    member.node.step(chunk(2, MARK, BYTES[:30], 0, len(BYTES)))
    member.work()
    assert [each.index for each in sent if isinstance(each, AppendReply)] == [8]
    assert (member.node.status().commit, len(member.log), member.snapshots.begun) == (8, 9, 0)


@pytest.mark.parametrize(
    "bad",
    [
        chunk(2, MARK, b"", 0, 9),
        chunk(2, MARK, b"abc", -1, 9),
        chunk(2, MARK, b"abc", 7, 9),
        chunk(2, SnapshotMark(0, 1), b"abc", 0, 9),
        chunk(2, SnapshotMark(8, 0), b"abc", 0, 9),
        chunk(2, SnapshotMark(8, 3), b"abc", 0, 9),
    ],
)
def test_an_invalid_chunk_changes_nothing(bad: SnapshotChunk) -> None:
    member, sent = alone()
    member.node.step(bad)
    member.work()
    assert (sent, member.snapshots.begun, member.node.status().last_index) == ([], 0, 0)


def test_a_damaged_chunk_is_not_written() -> None:
    member, sent = alone()
    damaged = msgspec.structs.replace(chunk(2, MARK, BYTES[:30], 0, len(BYTES)), data=BYTES[:29] + b"?")
    member.node.step(damaged)
    member.work()
    assert [each.offset for each in sent if isinstance(each, SnapshotReply)] == [0]
    assert member.snapshots.arriving == b""


def test_a_chunk_that_arrives_out_of_order_is_not_written() -> None:
    member, sent = alone()
    member.node.step(chunk(2, MARK, BYTES[:30], 0, len(BYTES)))
    member.node.step(chunk(2, MARK, BYTES[40:50], 40, len(BYTES)))
    member.node.step(chunk(2, MARK, BYTES[:30], 0, len(BYTES)))
    member.work()
    assert [each.offset for each in sent if isinstance(each, SnapshotReply)] == [30, 30, 30]
    assert member.snapshots.arriving == BYTES[:30]


def test_a_complete_but_damaged_snapshot_is_refused_and_requested_again() -> None:
    member, sent = alone()
    broken = b"????" + BYTES[4:]
    member.node.step(chunk(2, MARK, broken, 0, len(broken)))
    member.work()
    replies = [(each.refused, each.done, each.offset) for each in sent if isinstance(each, SnapshotReply)]
    assert replies == [(True, False, 0)]
    assert member.node.status().last_index == 0
    member.node.step(chunk(2, MARK, BYTES, 0, len(BYTES)))
    member.work()
    assert member.state.index == 8


# Compaction.


def taught(count: int, **limits: int) -> Member:
    """Return a single member that has applied this many entries."""
    member, _ = alone((1,), limits=Limits(**limits))
    member.node.campaign()
    member.work()
    for _ in range(count - 1):
        member.node.propose(b"0123456789")
    member.work()
    return member


def test_compaction_keeps_the_last_entries_of_a_snapshot_for_slower_peers() -> None:
    member = taught(20, kept_entries_max=5)
    member.node.compact(member.node.applied_mark())
    assert [index for index, _, _ in member.log] == list(range(16, 21))


def test_the_mark_of_a_snapshot_has_the_membership_at_its_last_entry() -> None:
    member, _ = alone()
    first, second = Membership((1, 2, 3), (4,)), Membership((1, 2, 3), (5,))
    entries = [Entry(i, 1, EntryKind.MEMBERSHIP, encode(m)) for i, m in enumerate((first, second), 1)]
    member.node.step(append(1, (0, 0), entries, commit=1))
    member.work()
    assert member.node.applied_mark() == SnapshotMark(1, 1, first)
    member.node.step(append(1, (2, 1), commit=2))
    member.take()
    assert member.node.applied_mark() == SnapshotMark(1, 1, first)
    member.apply()
    assert member.node.applied_mark() == SnapshotMark(2, 1, second)


def test_entries_that_are_not_applied_cannot_be_compacted() -> None:
    member = taught(5)
    with pytest.raises(SafetyBrokenError):
        member.node.compact(SnapshotMark(6, 1))
    with pytest.raises(SafetyBrokenError):
        member.node.compact(SnapshotMark(5, 9))


def test_an_older_snapshot_does_not_replace_a_newer_snapshot() -> None:
    member = taught(8, kept_entries_max=0)
    older = SnapshotMark(4, 1, Membership((1,)))
    member.node.compact(member.node.applied_mark())
    member.node.compact(older)
    assert member.node._core.mark.index == 8
    assert member.node._core.log.base_index == 8
