"""Backups: a running member sends one at a time, and the data directory of a stopped member contains everything."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence

import pytest
from msgspec.structs import replace

from balancer.cluster.engine import membership
from balancer.cluster.engine.log_entry import Entry, EntryKind, HardState, Membership, Slot, SnapshotMark
from balancer.cluster.member.backups import BackupSender, backup_of, read_survivor
from balancer.cluster.member.restored_start import read_state
from balancer.cluster.storage.backup_file import Backup
from balancer.cluster.storage.errors import CorruptError, IdentityError
from balancer.cluster.storage.snapshot_files import snapshot_name
from balancer.cluster.storage.storage import Storage
from balancer.cluster.storage.wal_record import Identity, segment_name
from balancer.cluster.store.command import Command, encode
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.requests import PutRequest
from balancer.cluster.store.requests_of_users import (
    AddUser,
    AuthEnableRequest,
    AuthRoleAddRequest,
    AuthUserGrantRoleRequest,
    SetTokenKey,
)
from balancer.cluster.store.snapshot import View
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.users import MEMBER_USER
from tests.support.cluster.simulated_disk import SimulatedDisk
from tests.support.cluster.storage_workload import SEGMENT

WHO = Identity(7, 1, b"u" * 16)
THREE = Membership((1, 2, 3), (), b"")


def put(index: int, key: bytes) -> Entry:
    return Entry(index, 1, EntryKind.COMMAND, encode(Command(0, 0, 0, PutRequest(key, b"value"))))


def stopped(entries: Sequence[Entry], *, commit: int, snapshots: Sequence[int] = ()) -> SimulatedDisk:
    """Return the disk of a member that was killed with these entries. It wrote snapshots after some of them."""
    disk = SimulatedDisk()
    storage = Storage.create(disk, WHO, SnapshotMark(0, 0, THREE), segment_bytes=SEGMENT)
    storage.append(HardState(1, 2, 0), entries)
    storage.append(HardState(1, 2, commit))
    storage.sync()
    machine = StateMachine()
    for entry in entries:
        machine.apply(entry.index, entry.term, b"" if entry.kind is EntryKind.MEMBERSHIP else entry.data)
        if entry.index in snapshots:
            storage.save(SnapshotMark(entry.index, 1, THREE), View(machine).slices())
    storage.close()
    return disk


def test_a_backup_of_the_last_member_includes_entries_that_may_be_uncommitted() -> None:
    smaller = Membership((1, 2), (), b"")
    entries = [put(1, b"a"), put(2, b"b"), Entry(3, 1, EntryKind.MEMBERSHIP, membership.encode(smaller)), put(4, b"c")]
    for snapshots in ((), (1,), (1, 2)):
        found = read_survivor(stopped(entries, commit=2, snapshots=snapshots))
        assert found.machine.space.count(b"\0", b"\0") == 3
        assert (found.machine.applied_index, found.uncertain, found.after_gap, found.cut) == (4, 2, 0, 0)
        assert (found.cluster_id, found.members) == (7, smaller)


def stopped_with_paxos(terms: Mapping[int, int], *, commit: int) -> SimulatedDisk:
    """Return the disk of a member that has accepted a put in some slots. `terms` has their terms by index."""
    disk = SimulatedDisk()
    storage = Storage.create(disk, WHO, SnapshotMark(0, 0, THREE), segment_bytes=SEGMENT)
    slots = [Slot(term, replace(put(index, b"%d" % index), term=term)) for index, term in terms.items()]
    storage.append(HardState(2, 2, 0), slots=slots)
    storage.append(HardState(2, 2, commit))
    storage.sync()
    storage.close()
    return disk


@pytest.mark.parametrize(
    ("terms", "included", "after_gap"),
    [
        ({1: 1, 2: 2, 3: 2}, 3, 0),
        ({1: 1, 2: 1, 3: 2}, 2, 1),  # the leader of ballot 2 may have another value in slot 2
        ({1: 1, 2: 1, 7: 1, 9: 1}, 2, 2),
        ({1: 1, 3: 1}, 1, 1),
        ({1: 1, 2: 2, 3: 1, 4: 2}, 2, 2),  # slot 3 still has the value of a replaced leader
    ],
)
def test_a_backup_counts_the_paxos_slots_that_it_leaves_out(
    terms: Mapping[int, int], included: int, after_gap: int
) -> None:
    found = read_survivor(stopped_with_paxos(terms, commit=1))
    assert found.machine.space.count(b"\0", b"\0") == found.machine.applied_index == included
    assert (found.uncertain, found.after_gap) == (included - 1, after_gap)


def test_a_missing_committed_slot_is_reported_as_damage() -> None:
    with pytest.raises(CorruptError, match="expected committed entry 2, found none"):
        read_survivor(stopped_with_paxos({1: 1, 3: 1}, commit=3))


def test_reading_the_data_of_a_stopped_member_changes_nothing() -> None:
    disk = stopped([put(1, b"a"), put(2, b"b")], commit=1, snapshots=(1,))
    before = {name: disk.read(name) for name in disk.names()}
    read_survivor(disk)
    assert {name: disk.read(name) for name in disk.names()} == before


def test_a_backup_uses_an_older_snapshot_if_the_newest_is_damaged() -> None:
    entries = [put(index, b"%d" % index) for index in range(1, 6)]
    disk = stopped(entries, commit=5, snapshots=(2, 4))
    disk.flip(snapshot_name(SnapshotMark(4, 1, THREE)), 150)
    assert read_survivor(disk).machine.space.count(b"\0", b"\0") == 5


def test_damage_in_the_log_is_reported_with_its_location() -> None:
    disk = stopped([put(index, b"%d" % index) for index in range(1, 6)], commit=5)
    at = disk.read(segment_name(0)).index(b"value")
    disk.flip(segment_name(0), at)
    with pytest.raises(CorruptError) as caught:
        read_survivor(disk)
    assert caught.value.file == segment_name(0)
    assert 0 <= at - caught.value.offset < 100


def test_a_directory_without_data_is_refused() -> None:
    with pytest.raises(IdentityError, match="no data of a member"):
        read_survivor(SimulatedDisk())


def test_a_backup_contains_the_state_from_the_moment_when_it_began() -> None:
    machine = StateMachine()
    for entry in (put(1, b"a"), put(2, b"b")):
        machine.apply(entry.index, entry.term, entry.data)
    parts = backup_of(machine, 7, THREE)
    later = put(3, b"c")
    machine.apply(later.index, later.term, later.data)
    data = b"".join(parts)
    backup = Backup("file", lambda offset, size: data[offset : offset + size])
    assert (backup.summary.revision, backup.summary.keys) == (3, 2)
    assert read_state(backup).space.count(b"\0", b"\0") == 2


def test_a_member_sends_one_backup_at_a_time_and_serves_others_in_between() -> None:
    turns = 0

    async def other_work() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    def parts() -> Iterator[bytes]:
        for number in range(5):
            assert turns >= number
            yield b"%d" % number

    async def scenario() -> None:
        sender = BackupSender()
        working = asyncio.create_task(other_work())
        first = sender.send(parts)
        assert await anext(first) == b"0"
        with pytest.raises(CoordinationError, match="ask another member") as caught:
            await anext(sender.send(parts))
        assert caught.value.code is Code.RESOURCE_EXHAUSTED
        await first.aclose()  # the client has gone
        nonlocal turns
        turns = 0
        assert [part async for part in sender.send(parts)] == [b"0", b"1", b"2", b"3", b"4"]
        assert [part async for part in sender.send(lambda: iter([b"x"]))] == [b"x"]
        working.cancel()

    asyncio.run(scenario())


def test_a_backup_does_not_contain_the_key_that_signs_tokens() -> None:
    machine = StateMachine()
    steps = (AddUser("root"), AuthRoleAddRequest("root"), AuthUserGrantRoleRequest("root", "root"), AuthEnableRequest())
    for index, request in enumerate(steps, 1):
        machine.apply(index, 1, encode(Command(0, 0, 0, request)))
    machine.apply(5, 1, encode(Command(0, 0, 0, SetTokenKey(b"the key of tokens"), user=MEMBER_USER)))
    assert machine.users.token_key == b"the key of tokens"
    backup = b"".join(backup_of(machine, 7, THREE))
    assert b"root" in backup
    assert b"the key of tokens" not in backup
