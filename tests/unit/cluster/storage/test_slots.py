"""The log of a member with Paxos: its slots have gaps, and each record replaces only one slot."""

from random import Random

import pytest

from balancer.cluster.engine.log_entry import Entry, EntryKind, HardState, Slot, SnapshotMark
from balancer.cluster.engine.ready import Ready
from balancer.cluster.storage.errors import SnapshotCorruptError, WalCorruptError
from balancer.cluster.storage.snapshot_files import snapshot_name
from balancer.cluster.storage.storage import Storage
from balancer.cluster.storage.wal_record import HEADER_SIZE, Type, decode, decode_header, encode, segment_name
from balancer.cluster.storage.wal_replay import Recovered
from tests.support.cluster.simulated_disk import SimulatedDisk
from tests.support.cluster.storage_workload import FIRST, SEGMENT, WHO, receive, reopen, snapshot_bytes
from tests.support.running.rows import failing
from tests.unit.cluster.storage.test_storage import marked


def slots(first: int, last: int, ballot: int = 1, term: int = 1) -> tuple[Slot, ...]:
    """Return slots of 100 bytes each. About 60 of them fill a segment."""
    return tuple(Slot(ballot, Entry(index, term, data=b"%100d" % index)) for index in range(first, last + 1))


def written(state: HardState, *parts: tuple[Slot, ...]) -> tuple[SimulatedDisk, Storage]:
    """Create a log with these slots."""
    disk = SimulatedDisk()
    storage = Storage.create(disk, WHO, FIRST, segment_bytes=SEGMENT)
    storage.append(state, slots=[slot for part in parts for slot in part])
    storage.sync()
    return disk, storage


def after_crash(disk: SimulatedDisk) -> tuple[Storage, Recovered]:
    disk.crash(Random(1), tearing="lose")
    return reopen(disk)


def install(storage: Storage, mark: SnapshotMark, later: tuple[Slot, ...] = ()) -> None:
    receive(storage, mark, snapshot_bytes(mark, 100), 64)
    storage.write([Ready(1, HardState(2, 0, mark.index), snapshot=mark, slots=later, must_sync=True)])


def test_slots_keep_their_ballots_and_kinds_and_may_come_in_any_order() -> None:
    change = Slot(2**63 - 1, Entry(9, 3, EntryKind.MEMBERSHIP, b""))
    disk, _ = written(HardState(2**63 - 1), (change,), slots(4, 5, 2), slots(1, 1))
    _, recovered = after_crash(disk)
    assert (recovered.slots, recovered.entries) == ((*slots(1, 1), *slots(4, 5, 2), change), ())


def test_a_slot_replaces_only_itself_even_in_a_later_segment() -> None:
    disk, storage = written(HardState(2), slots(1, 200), slots(2, 2, 2, 2))
    assert storage.wal.segment_count > 3
    assert after_crash(disk)[1].slots == (*slots(1, 1), *slots(2, 2, 2, 2), *slots(3, 200))


def test_a_segment_stays_while_it_has_one_slot_after_the_snapshots() -> None:
    disk, storage = written(HardState(1, 0, 300), slots(999, 999), slots(1, 300))
    for index in (250, 300):
        storage.save(marked(index), [b"state"])
    assert after_crash(disk)[1].slots == slots(999, 999)


def test_old_segments_are_removed_although_later_segments_replace_their_slots() -> None:
    disk, storage = written(HardState(2, 0, 280), slots(1, 200), slots(1, 300, 2))
    before = storage.wal.segment_count
    for index in (220, 250):
        storage.save(marked(index), [b"state"])
    assert storage.wal.segment_count < before / 2
    storage, recovered = after_crash(disk)
    assert (recovered.mark, recovered.slots) == (marked(250), slots(251, 300, 2))
    storage.append(HardState(3), slots=slots(281, 281, 3))
    storage.sync()
    assert after_crash(disk)[1].slots == (*slots(251, 280, 2), *slots(281, 281, 3), *slots(282, 300, 2))


@pytest.mark.parametrize("restarted", [False, True])
def test_a_received_snapshot_keeps_the_slots_after_it(restarted: bool) -> None:
    disk, storage = written(HardState(1, 0, 2), slots(1, 100), slots(150, 250))
    if restarted:
        storage, _ = after_crash(disk)
    install(storage, marked(200), slots(202, 202, 2))
    _, recovered = after_crash(disk)
    assert (recovered.mark, recovered.hard_state) == (marked(200), HardState(2, 0, 200))
    assert recovered.slots == (*slots(201, 201), *slots(202, 202, 2), *slots(203, 250))
    assert recovered.replayed.first_index > 1


@pytest.mark.parametrize("index", [100, 500])
def test_a_received_snapshot_of_the_last_slot_or_a_later_one_replaces_all_slots(index: int) -> None:
    disk, storage = written(HardState(1), slots(1, 100))
    install(storage, marked(index), slots(index + 2, index + 2))
    assert after_crash(disk)[1].slots == slots(index + 2, index + 2)


def test_a_damaged_snapshot_loses_no_slots_if_there_is_an_older_snapshot() -> None:
    disk, storage = written(HardState(1, 0, 280), slots(1, 300), slots(310, 310))
    for index in (50, 150, 250):
        storage.save(marked(index), [b"state"])
    disk.flip(snapshot_name(marked(250)), 70)
    _, recovered = reopen(disk)
    assert (recovered.mark, recovered.hard_state.commit) == (marked(150), 280)
    assert recovered.slots == (*slots(151, 300), *slots(310, 310))


def test_the_slots_before_a_damaged_received_snapshot_are_not_used_instead() -> None:
    """They have no gap, but they may have other values than the chosen ones."""
    disk, storage = written(HardState(1, 0, 2), slots(1, 20))
    install(storage, marked(10))
    disk.flip(snapshot_name(marked(10)), 70)
    with pytest.raises(SnapshotCorruptError):
        reopen(disk)


def test_a_backup_ends_at_a_gap_or_another_ballot_or_a_lower_term() -> None:
    chosen = (*slots(1, 1), *slots(2, 2, 3))
    ends = {
        chosen + slots(4, 5, 2): 2,
        chosen + slots(3, 4, 2) + slots(6, 6, 2): 4,
        chosen + slots(3, 3, 2) + slots(4, 4, 3): 3,
        chosen + slots(3, 3, 3, 2) + slots(4, 4, 3, 1): 3,
    }

    def check(given: tuple[Slot, ...]) -> None:
        recovered = after_crash(written(HardState(3, 0, 2), given)[0])[1]
        assert recovered.without_gaps == [slot.entry for slot in given[: ends[given]]]

    assert failing(check, ends) == []


# ---- contradictions


def test_a_slot_that_contradicts_the_log_is_not_written_and_neither_is_its_batch() -> None:
    def check(bad: tuple[Slot, ...]) -> None:
        disk, storage = written(HardState(2, 0, 2), slots(1, 3))
        with pytest.raises(ValueError, match="slot"):
            storage.append(slots=slots(5, 5) + bad)
        storage.sync()
        assert after_crash(disk)[1].slots == slots(1, 3)

    chosen, above_the_promise, term_above_ballot = slots(2, 2), slots(4, 4, 3), slots(4, 4, 1, 2)
    assert failing(check, [chosen, above_the_promise, term_above_ballot]) == []


def test_a_complete_record_that_contradicts_the_slots_before_it_is_refused() -> None:
    """The checksum is correct, so only a bug in our code can write such a record."""
    ballot_2, membership = (2).to_bytes(8, "little"), b"\x93\x90\x90\xc4\x00"
    records = {  # each: type, index, term, data, kind
        "a chosen slot": (Type.SLOT, 2, 1, ballot_2, 0),
        "a ballot above the promise": (Type.SLOT, 4, 1, (3).to_bytes(8, "little"), 0),
        "a term above the ballot": (Type.SLOT, 4, 3, ballot_2, 0),
        "no ballot": (Type.SLOT, 4, 1, b"1234567", 0),
        "an unknown kind of entry": (Type.SLOT, 4, 1, ballot_2, 9),
        "a chosen slot after the last one": (Type.HARD_STATE, 4, 2, bytes(8), 0),
        "a received snapshot of too few slots": (Type.SNAPSHOT, 1, 1, membership, 2),
        "an own snapshot of an open slot": (Type.SNAPSHOT, 3, 1, membership, 0),
        "an unknown kind of snapshot": (Type.SNAPSHOT, 3, 1, membership, 3),
        "a snapshot that keeps missing slots": (Type.SNAPSHOT, 3, 1, membership, 2),
        "an entry among slots": (Type.ENTRY, 4, 1, b"", 0),
        "a truncation of slots": (Type.TRUNCATE, 3, 0, b"", 0),
    }

    def check(name: str) -> None:
        disk, _ = written(HardState(2, 0, 2), slots(1, 3))
        content = disk.read(segment_name(0))
        _, stop, crc = decode(content, HEADER_SIZE, decode_header(segment_name(0), content, len(content)).crc)
        type_, index, term, data, kind = records[name]
        record = encode(crc, type_, index, term, data, kind=kind)[0]
        disk.replace(segment_name(0), content[:stop] + record + content[stop + len(record) :])
        with pytest.raises(WalCorruptError, match="a record that can follow"):
            reopen(disk)

    assert failing(check, records) == []


def test_a_slot_after_an_entry_is_refused() -> None:
    disk, storage = written(HardState(2, 0, 0), ())
    storage.append(entries=[Entry(1, 1)], slots=slots(2, 2))
    storage.sync()
    with pytest.raises(WalCorruptError, match="a slot in a log of entries"):
        after_crash(disk)
