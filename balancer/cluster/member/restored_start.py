"""Prepares the data directory of a member that founds a new cluster from a backup. These functions are called in this
order:

    prepare(disk, name, backup)       `balancer cluster snapshot restore`: the member is empty, but has a backup
    make_log(disk, identity, begin)   at the first start, when all founders have agreed (bootstrap_rules.py)
    discard_copy(disk)                when the member has begun

Invariant: after a crash, either the directory is empty, or its member continues where it stopped. `prepare` saves the
origin last. `make_log` creates the identity file last. If this file is missing, `make_log` starts from the beginning.
This is safe because the member has not voted yet.
"""

import hashlib
from collections.abc import Callable
from typing import BinaryIO

import msgspec

from balancer.clock import wall
from balancer.cluster.engine.log_entry import SnapshotMark
from balancer.cluster.member.bootstrap import BACKUP, ORIGIN, load_origin, new_origin, save_origin
from balancer.cluster.member.bootstrap_rules import Begin
from balancer.cluster.peers.frames import RestoredFrom
from balancer.cluster.storage.backup_file import Backup, BackupDamagedError
from balancer.cluster.storage.disk import Disk
from balancer.cluster.storage.errors import IdentityError
from balancer.cluster.storage.identity import clear_begun, is_complete
from balancer.cluster.storage.storage import Storage
from balancer.cluster.storage.wal_record import Identity
from balancer.cluster.storage.wal_segment import SEGMENT_BYTES
from balancer.cluster.store.new_beginning import begin_new_cluster, jump_after, jump_to_clock
from balancer.cluster.store.snapshot import Reader, SnapshotError, View
from balancer.cluster.store.state_machine import StateMachine

_PIECE = 1024 * 1024


def read_state(backup: Backup) -> StateMachine:
    """Return the state in a backup. O(bytes)."""
    reader = Reader()
    try:
        for piece in backup.state():
            reader.feed(piece)
        return reader.finish()
    except SnapshotError as error:
        raise BackupDamagedError(
            f"{backup.name}: the state in this backup cannot be read: {error}. Install the newest release that the old "
            "cluster had, or use another backup"
        ) from None


def prepare(disk: Disk, name: str, source: BinaryIO, *, now: Callable[[], float] = wall) -> Backup:
    """Prepare an empty data directory, so that the member `name` founds a cluster from the backup in `source`.

    O(bytes). The whole backup is checked before the member can use it. Returns the copy in the directory.
    """
    disk.lock()
    try:
        return _prepare(disk, name, source, now())
    finally:
        disk.unlock()


def _prepare(disk: Disk, name: str, source: BinaryIO, now: float) -> Backup:
    origin = load_origin(disk)
    if origin is not None:
        if origin.cluster_id:
            raise IdentityError(
                f"this data directory belongs to member {origin.name} of cluster {origin.cluster_id:x}. A backup needs "
                "an empty one: move this directory away"
            )
        # The member has not agreed to any cluster yet, so its directory counts as empty.
        disk.unlink(ORIGIN)
        disk.sync_directory()
    digest = _copy(source, disk)
    try:
        backup = _backup_in(disk, source.name)
        read_state(backup)
    except BackupDamagedError:
        discard_copy(disk)
        raise
    summary = backup.summary
    jump = jump_to_clock(summary.revision, summary.taken, now) or jump_after(now - summary.taken)
    restored = RestoredFrom(digest, jump)
    save_origin(disk, msgspec.structs.replace(new_origin(name), backup=restored))
    return backup


def _backup_in(disk: Disk, name: str = BACKUP) -> Backup:
    """Return the backup in a prepared data directory. `name` is for messages."""
    return Backup(name, lambda offset, size: disk.read(BACKUP, offset, size))


def make_log(disk: Disk, identity: Identity, begin: Begin, *, segment_bytes: int = SEGMENT_BYTES) -> None:
    """Create the log and the first snapshot of a member from its backup, unless they are complete already. O(bytes).

    Raises IdentityError if the backup was damaged after `prepare`.
    """
    if is_complete(disk):
        return
    clear_begun(disk, snapshots=True)
    restored = begin.origin.backup
    assert restored is not None
    try:
        state = read_state(_backup_in(disk))
    except (BackupDamagedError, FileNotFoundError) as error:
        raise IdentityError(
            f"the backup in the data directory cannot be used: {error}. Nothing was voted yet: remove the data "
            "directories of all members, and restore the backup again"
        ) from None
    begin_new_cluster(state, restored.jump)
    mark = SnapshotMark(state.applied_index, state.applied_term, begin.membership())
    Storage.create(disk, identity, mark, state=View(state).slices(), segment_bytes=segment_bytes).close()


def discard_copy(disk: Disk) -> None:
    if BACKUP in disk.names():
        disk.unlink(BACKUP)
        disk.sync_directory()


def _copy(source: BinaryIO, disk: Disk) -> bytes:
    """Copy the backup into the data directory, durably. Returns its digest."""
    if BACKUP in disk.names():
        disk.unlink(BACKUP)
    digest = hashlib.blake2b(digest_size=16)
    file = disk.create(BACKUP)
    try:
        offset = 0
        while piece := source.read(_PIECE):
            file.write(piece, offset)
            digest.update(piece)
            offset += len(piece)
        file.sync()
    finally:
        file.close()
    disk.sync_directory()
    return digest.digest()
