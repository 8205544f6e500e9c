"""A backup becomes a data directory. After a crash at any moment, the directory is empty, or the work can continue."""

import io
from collections.abc import Callable
from random import Random

import pytest

from balancer.cluster.engine.log_entry import SnapshotMark
from balancer.cluster.member.bootstrap import BACKUP, load_origin, new_origin, save_origin
from balancer.cluster.member.bootstrap_rules import Agree, Begin, Origin, Own, decide
from balancer.cluster.member.member import load_state
from balancer.cluster.member.restored_start import discard_copy, make_log, prepare
from balancer.cluster.peers.frames import Listed
from balancer.cluster.storage.backup_file import BackupDamagedError, Summary, encode_backup
from balancer.cluster.storage.disk import Disk
from balancer.cluster.storage.errors import DirectoryLockedError, IdentityError
from balancer.cluster.storage.storage import Storage
from balancer.cluster.storage.wal_record import Identity
from balancer.cluster.store.new_beginning import JUMP_LEAST, JUMP_PER_SECOND
from balancer.cluster.store.snapshot import View
from tests.support.cluster.simulated_disk import PowerLoss, SimulatedDisk
from tests.support.cluster.storage_workload import SEGMENT
from tests.unit.cluster.store.machine import Machine

TAKEN = 1_000


class File(io.BytesIO):
    name = "cluster.backup"


def machine(keys: int = 3) -> Machine:
    made = Machine()
    for number in range(keys):
        made.put(b"%d" % number, b"value")
    return made


def backup(of: Machine | None = None) -> bytes:
    state = (of or machine()).state
    summary = Summary(TAKEN, state.revision, 3, "0.2.0")
    return b"".join(encode_backup(summary, 5, SnapshotMark(state.applied_index, 1), View(state).slices()))


def prepared(disk: Disk, data: bytes | None = None, later: float = 0.0) -> Origin:
    prepare(disk, "n1", File(backup() if data is None else data), now=lambda: TAKEN + later)
    origin = load_origin(disk)
    assert origin is not None
    return origin


def agreed(disk: Disk) -> Begin:
    """Return the decision of a member that is alone in its cluster, after `Bootstrap` would have saved it."""
    origin = load_origin(disk)
    while True:
        assert origin is not None
        decision = decide(Own(origin, (Listed("n1", "10.0.0.1:7001"),)), {})
        if isinstance(decision, Begin):
            return decision
        assert isinstance(decision, Agree)
        origin = decision.origin
        save_origin(disk, origin)


def begun(disk: Disk) -> None:
    """Do what a member does at its first start."""
    begin = agreed(disk)
    if begin.origin.backup is not None:
        make_log(disk, identity(begin.origin), begin, segment_bytes=SEGMENT)
    save_origin(disk, begin.recorded())
    discard_copy(disk)


def identity(origin: Origin) -> Identity:
    return Identity(origin.cluster_id, origin.node_id, origin.uuid)


def check(disk: Disk, jump: int = JUMP_LEAST) -> None:
    """Check that the member has begun with the state of the backup."""
    origin = load_origin(disk)
    assert origin is not None
    assert (origin.begun, origin.backup) == (True, None)
    assert BACKUP not in disk.names()
    opened = Storage.open(disk, segment_bytes=SEGMENT)
    assert opened is not None
    storage, recovered = opened
    state = load_state(storage, recovered.mark)
    before = machine()
    assert (state.revision, state.applied_index) == (before.state.revision + jump, before.state.applied_index + jump)
    assert recovered.mark == SnapshotMark(state.applied_index, state.applied_term, Begin(origin).membership())
    assert state.space.get(b"2") == before.state.space.get(b"2")
    storage.close()


def test_a_member_can_start_with_a_prepared_directory() -> None:
    disk = SimulatedDisk()
    origin = prepared(disk, later=60)
    assert (origin.name, origin.cluster_id, origin.begun) == ("n1", 0, False)
    begun(disk)
    check(disk, JUMP_LEAST + 60 * JUMP_PER_SECOND)


def test_each_directory_gets_its_own_uuid_and_the_same_digest() -> None:
    one, other = prepared(SimulatedDisk()), prepared(SimulatedDisk())
    assert one.uuid != other.uuid
    assert one.backup == other.backup
    assert prepared(SimulatedDisk(), backup(machine(4))).backup != one.backup


def crashing(work: Callable[[SimulatedDisk], object], start: SimulatedDisk) -> list[SimulatedDisk]:
    """Return the disks after a crash before each operation of `work`. Each crash loses different data."""
    found = []
    number = 0
    while True:
        disk = start.copy()
        disk.crash_at(disk.operations + number)
        try:
            work(disk)
        except PowerLoss:
            for seed in range(4):
                crashed = disk.copy()
                crashed.crash(Random(seed))
                found.append(crashed)
            number += 1
        else:
            return found


def test_a_crash_leaves_the_directory_either_empty_or_completely_prepared() -> None:
    seen = set()
    for disk in crashing(prepared, SimulatedDisk()):
        origin = load_origin(disk)
        seen.add(origin is None)
        if origin is None:
            prepared(disk)
        begun(disk)
        check(disk)
    assert seen == {True, False}


def test_a_crash_while_a_directory_is_prepared_again_never_mixes_two_backups() -> None:
    start = SimulatedDisk()
    prepared(start, backup(machine(9)))
    for disk in crashing(prepared, start):
        origin = load_origin(disk)
        if origin is None or origin.backup != prepared(SimulatedDisk()).backup:
            prepared(disk)
        begun(disk)
        check(disk)


def test_a_crash_at_the_first_start_loses_nothing() -> None:
    start = SimulatedDisk()
    prepared(start)
    crashed = crashing(begun, start)
    assert len(crashed) > 60
    for disk in crashed:
        begun(disk)
        check(disk)


def test_a_directory_with_data_is_refused() -> None:
    disk = SimulatedDisk()
    prepared(disk)
    begun(disk)
    with pytest.raises(IdentityError, match=r"belongs to member n1 of cluster .* move this directory away"):
        prepared(disk)
    check(disk)
    disk.taken = True
    with pytest.raises(DirectoryLockedError):
        prepared(disk)


def test_a_directory_counts_as_empty_if_its_member_has_only_waited_for_others() -> None:
    disk = SimulatedDisk()
    save_origin(disk, new_origin("n1"))
    prepared(disk)
    begun(disk)
    check(disk)


def test_a_damaged_backup_leaves_the_directory_empty() -> None:
    disk = SimulatedDisk()
    whole = backup()
    for damaged in (whole[:-1], whole[:200], b"", whole[:300] + b"?" + whole[301:]):
        with pytest.raises(BackupDamagedError, match=r"^cluster\.backup: "):
            prepared(disk, damaged)
        assert load_origin(disk) is None
        assert disk.names() == []


def test_a_backup_that_was_damaged_after_the_preparation_is_refused() -> None:
    disk = SimulatedDisk()
    prepared(disk)
    disk.flip(BACKUP, 250)
    with pytest.raises(IdentityError, match="restore the backup again"):
        begun(disk)


NOW = 1_800_000_000


def revision_after(revision: int, taken: float, now: float) -> int:
    """Return the first revision of a cluster that is restored from a backup with this summary."""
    state = machine().state
    summary = Summary(int(taken), revision, 3, "0.7.0")
    data = b"".join(encode_backup(summary, 5, SnapshotMark(state.applied_index, 1), View(state).slices()))
    return revision + prepared(SimulatedDisk(), data, now - TAKEN).backup.jump


@pytest.mark.parametrize("seed", range(5))
def test_tokens_rise_with_each_restore_in_any_order_of_backups(seed: int) -> None:
    rng = Random(seed)
    now = NOW
    newest = 7 + 20 * JUMP_LEAST + 10**8 * JUMP_PER_SECOND  # after restores of very old backups by release 0.7
    backups = [(7, now - 10**8), (newest, now)]
    for _ in range(30):
        now += rng.choice((0.5, 60, 10**7))
        revision = revision_after(*rng.choice(backups), now)
        assert newest < revision < 10**14
        life = rng.choice((1, 3600))
        now += life
        newest = revision + life * rng.choice((0, 40_000))
        backups.append((newest, now))


@pytest.mark.parametrize("now", [0, NOW - 3600, 10 * NOW])
def test_with_a_wrong_clock_tokens_still_pass_those_of_the_backup(now: int) -> None:
    revision = revision_after(7, NOW, NOW)
    assert revision + JUMP_LEAST <= revision_after(revision, NOW, now) < 2**53
