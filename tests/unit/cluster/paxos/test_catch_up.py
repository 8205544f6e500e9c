"""A member that lacks chosen values fetches them, or a snapshot, from any member that has them."""

import zlib

from balancer.cluster.engine.limits import ENTRY_OVERHEAD, Limits
from balancer.cluster.engine.log_entry import Membership, Slot, SnapshotMark
from balancer.cluster.engine.status import Role
from balancer.cluster.paxos.message import Accept, Canvass, Fetch, Fetched, FetchedChunk, Heartbeat, Message
from tests.unit.cluster.engine.memory import State
from tests.unit.cluster.paxos.alone import Alone, accepted, only, value, values
from tests.unit.cluster.paxos.network import Network

MARK = SnapshotMark(5, 1, Membership((1, 2, 3, 4)))
FILE = State(5, 77, b"x" * 40).dump()
HALF = len(FILE) // 2


def chunk(member: Alone, offset: int, end: int = len(FILE), *, sender: int = 2, file: bytes = FILE) -> list[Message]:
    """Let a part of the snapshot arrive."""
    data = file[offset:end]
    return member.gets(FetchedChunk, MARK, offset, len(file), data, zlib.crc32(data), sender=sender, chosen=5)


def requests(sent: list[Message]) -> list[tuple[int, int]]:
    """Return the receiver and the offset of each Fetch."""
    return [(each.to, each.offset) for each in only(Fetch, sent)]


def fetches_within(member: Alone, ticks: int, leader: int = 2) -> list[tuple[int, int, int]]:
    """Let a leader that is ahead send heartbeats. Return the tick, the receiver and the offset of each Fetch."""
    found = []
    for tick in range(ticks):
        sent = member.gets(Heartbeat, tick + 1, 0, 0, 0, sender=leader, chosen=5) + member.ticks(1)
        found += [(tick, *request) for request in requests(sent)]
    return found


def source(**limits: int) -> Alone:
    """Return a follower that knows 8 chosen slots. Its snapshot has replaced the first 5 of them."""
    member = Alone(slots=accepted(2, *values(1, 8)), chosen=5, limits=Limits(kept_entries_max=0, **limits))
    member.snapshot()
    member.sync()
    member.gets(Accept, chosen=8)
    return member


# ---- values


def test_a_follower_answers_a_fetch_of_any_ballot_with_as_many_values_as_fit() -> None:
    member = source(append_bytes_max=2 * (ENTRY_OVERHEAD + len(value(1).data)))
    assert member.gets(Fetch, sender=3, term=0, chosen=5) == [
        Fetched(values(6, 7), sender=1, to=3, term=2, chosen=8, known_term=1)
    ]
    assert member.gets(Fetch, sender=3, chosen=8) == []


def test_fetched_values_replace_accepted_ones_and_survive_a_restart() -> None:
    member = Alone(slots=accepted(1, *values(1, 2)), promised=5)
    member.gets(Fetched, values(1, 2, term=2), term=2, chosen=2)
    member.crash()
    assert member.chosen == list(values(1, 2, term=2))


def test_fetched_values_that_close_a_gap_free_the_accepted_values_after_it() -> None:
    member = Alone(slots=accepted(2, *values(3, 4)))
    assert requests(member.gets(Fetched, values(1, 2), chosen=4)) == []
    assert member.state.index == 4


def test_fetched_values_are_used_only_if_they_continue_the_log() -> None:
    member = Alone(promised=2)
    for first, last, known in ((2, 3, 0), (1, 2, 2), (1, 2, 2), (2, 3, 3)):
        member.gets(Fetched, values(first, last), chosen=3)
        assert member.state.index == known


def test_the_next_request_follows_as_soon_as_the_disk_has_the_last_answer() -> None:
    member = Alone(promised=2)
    member.gets(Accept, chosen=4)
    member.step(Fetched, values(1, 2), chosen=4)
    member.take()
    assert member.sent == []
    member.sync()
    assert [each.chosen for each in only(Fetch, member.sent)] == [2]


def test_a_request_without_an_answer_is_repeated_after_growing_pauses() -> None:
    found = fetches_within(Alone(promised=2, election_ticks=5), 120)
    assert [tick for tick, _, _ in found] == [0, 10, 30, 70, 110]


def test_a_member_asks_a_new_leader_at_once() -> None:
    member = Alone(promised=2)
    member.gets(Accept, chosen=4)
    assert requests(member.gets(Accept, sender=3, term=3, chosen=4)) == [(3, 0)]


def test_a_member_catches_up_from_a_follower_while_there_is_no_leader() -> None:
    network = Network(limits=Limits(kept_entries_max=0, chunk_bytes=4))
    network.elect(1)
    network.isolate(3)
    network[1].node.propose(b"in the snapshot")
    network.settle()
    network[2].snapshot()
    network[1].node.propose(b"after it")
    network.settle()
    network.heal()
    network.isolate(1)
    network[3].node.campaign()
    network.settle()
    assert network[3].state == network[2].state
    assert network.elect(3).commands() == [b"after it"]


# ---- sending a snapshot


def test_compacted_values_are_sent_as_a_snapshot_with_one_chunk_per_request() -> None:
    member = source(chunk_bytes=4)
    file = member.snapshots.files[5, 1]
    (first,) = only(FetchedChunk, member.gets(Fetch, sender=3, chosen=4))
    (second,) = only(FetchedChunk, member.gets(Fetch, first.mark, 4, sender=3, chosen=4))
    assert (first.mark.index, first.size, first.data, second.data) == (5, len(file), file[:4], file[4:8])


def test_a_source_continues_an_older_snapshot_while_it_has_the_file() -> None:
    member = source(chunk_bytes=4)
    older = member.mark
    member.snapshot()
    member.sync()
    (continued,) = only(FetchedChunk, member.gets(Fetch, older, 4, sender=3))
    del member.snapshots.files[5, 1]
    (begun,) = only(FetchedChunk, member.gets(Fetch, older, 4, sender=3))
    assert [(each.mark.index, each.offset) for each in (continued, begun)] == [(5, 4), (8, 0)]


# ---- receiving a snapshot


def test_a_snapshot_replaces_the_state_and_the_membership_but_keeps_later_slots() -> None:
    """The leader may have counted the later slots."""
    member = Alone(slots=accepted(2, value(2), value(7)))
    assert requests(chunk(member, 0, HALF)) == [(2, HALF)]
    chunk(member, HALF)
    for _ in range(2):
        assert (member.state.digest, member.node.status().membership) == (77, MARK.membership)
        assert member.node._state.accepted == {7: Slot(2, value(7))}
        member.crash()


def test_a_snapshot_resumes_after_a_lost_chunk_even_with_a_new_leader() -> None:
    member = Alone(promised=2, election_ticks=5)
    chunk(member, 0, HALF)
    assert requests(member.gets(Accept, sender=3, term=3, chosen=5)) == [(2, HALF)]
    chunk(member, HALF)
    assert (member.state.index, member.snapshots.begun) == (5, 1)


def test_a_snapshot_begins_again_with_another_source_if_its_source_stays_silent() -> None:
    member = Alone(promised=2, election_ticks=5)
    chunk(member, 0, HALF)
    assert [(to, offset) for _, to, offset in fetches_within(member, 30, leader=3)] == [(2, HALF), (3, 0)]
    chunk(member, 0, sender=3)
    assert member.state.index == 5


def test_repeated_and_misplaced_chunks_and_chunks_of_another_source_are_ignored() -> None:
    member = Alone(promised=2)
    chunk(member, 0, HALF)
    assert chunk(member, 0, HALF) == chunk(member, HALF + 1) == chunk(member, HALF, sender=3) == []
    assert member.snapshots.arriving == FILE[:HALF]


def test_a_chunk_with_a_wrong_checksum_is_ignored() -> None:
    member = Alone(promised=2)
    member.gets(FetchedChunk, MARK, 0, len(FILE), FILE, zlib.crc32(FILE) ^ 1, chosen=5)
    assert member.snapshots.begun == 0


def test_a_damaged_snapshot_is_fetched_again() -> None:
    member = Alone(promised=2)
    assert requests(chunk(member, 0, file=FILE[:-1] + b"!")) == [(2, 0)]
    assert member.state.index == 0


def test_a_snapshot_of_known_slots_is_ignored() -> None:
    member = Alone(slots=accepted(2, *values(1, 5)))
    chunk(member, 0, HALF)  # the message itself reports that the slots are chosen
    assert (member.state.index, member.snapshots.begun) == (5, 0)


def test_a_candidate_gives_up_when_it_installs_a_snapshot() -> None:
    """The snapshot may have other voters."""
    member = Alone()
    member.run_for_leader()
    chunk(member, 0)
    assert member.role is Role.FOLLOWER
    assert {each.to for each in only(Canvass, member.ticks(20))} == {2, 3, 4}
