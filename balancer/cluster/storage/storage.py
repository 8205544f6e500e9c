"""Storage of a member: its log, its snapshots and its identity, and the order in which they change.

Invariant: a new snapshot is stored in this order, as in etcd (etcd-io/etcd#10219):

1. The file of the snapshot is written.
2. The mark of the snapshot is written to the log, and the log is synced.
3. The files that the snapshot replaces are removed.

The previous snapshot and the log after it are kept too, so that no data is lost if one snapshot file is damaged. (etcd
keeps five snapshot files, but it keeps the log for only one of them.)

    storage, recovered = Storage.open(disk)          # or Storage.create(disk, identity, first_mark)
    storage.write(readys)                            # after this, call node.persisted(readys[-1].number)
    storage.save(mark, pieces)                       # a snapshot that this member created
    storage.idle()                                   # when nothing was written for a while

Only one thread may use a Storage. The engine may use the attribute `snapshots` in another thread. After any error, the
member must stop.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress

from balancer.cluster.engine.log_entry import Entry, HardState, Slot, SnapshotMark
from balancer.cluster.engine.ready import Ready
from balancer.cluster.storage.disk import Disk
from balancer.cluster.storage.errors import IdentityError, SnapshotCorruptError, StorageFailedError
from balancer.cluster.storage.identity import clear_begun, read_identity, write_identity
from balancer.cluster.storage.snapshot_files import SnapshotFiles, snapshot_name
from balancer.cluster.storage.suspect import clear_suspect, mark_suspect
from balancer.cluster.storage.wal import Wal
from balancer.cluster.storage.wal_record import Identity
from balancer.cluster.storage.wal_replay import Recovered
from balancer.cluster.storage.wal_segment import SEGMENT_BYTES


class Storage:
    """A locked data directory with its log and snapshots."""

    def __init__(self, disk: Disk, wal: Wal, kept: list[SnapshotMark]) -> None:
        self._disk = disk
        self._wal = wal
        self._kept = kept  # snapshots from which the log continues, the newest last
        self._replaced = False
        self.snapshots = SnapshotFiles(disk, wal.identity.cluster_id)

    @classmethod
    def create(
        cls,
        disk: Disk,
        identity: Identity,
        mark: SnapshotMark,
        *,
        state: Iterable[bytes] = (),
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Storage:
        """Create the data directory of a member and lock it.

        `mark` has the first membership, which is empty if the member joins a cluster. The index of `mark` is 0, unless
        the cluster begins with a backup. In that case, `state` has the replicated state of the backup. Raises
        IdentityError if the directory is not empty.
        """
        disk.lock()
        try:
            if read_identity(disk) is not None:
                raise IdentityError("the data directory is in use already")
            clear_begun(disk)
            if mark.index:
                SnapshotFiles(disk, identity.cluster_id).save(mark, state)
            wal = Wal.create(disk, identity, mark, segment_bytes=segment_bytes)
            write_identity(disk, identity)
        except OSError as error:
            raise StorageFailedError("create the data directory", error) from error
        return cls(disk, wal, [mark])

    @classmethod
    def open(cls, disk: Disk, *, segment_bytes: int = SEGMENT_BYTES) -> tuple[Storage, Recovered] | None:
        """Read the data of a member from the device and lock the directory. O(bytes).

        Returns None if the directory is empty or `create` did not finish. Raises a StorageError.
        """
        disk.lock()
        try:
            identity = read_identity(disk)
            if identity is None:
                return None
            wal, recovered = Wal.open(disk, identity, segment_bytes=segment_bytes)
            storage = cls(disk, wal, [])
            recovered = storage._choose_snapshot(recovered)
            clear_suspect(disk)
        except OSError as error:
            mark_suspect(disk, f"open the data directory: {error}")
            raise StorageFailedError("open the data directory", error) from error
        return storage, recovered

    def _choose_snapshot(self, recovered: Recovered) -> Recovered:
        """Choose the newest valid snapshot from which the log continues. Return this snapshot and the later entries.

        Keep this snapshot and the valid snapshot before it. Remove all other snapshots.
        """
        replayed = recovered.replayed
        usable = [
            mark
            for mark in replayed.marks
            if mark.index >= replayed.first_index - 1 and (not mark.index or self.snapshots.is_valid(mark))
        ]
        if not usable:
            raise SnapshotCorruptError(
                snapshot_name(recovered.mark), 0, f"a valid snapshot from entry {replayed.first_index - 1} on", "none"
            )
        self._kept = usable[-2:]
        self.snapshots.keep(self._kept)
        return recovered.from_mark(usable[-1])

    def append(
        self,
        hard_state: HardState | None = None,
        entries: Sequence[Entry] = (),
        snapshot: SnapshotMark | None = None,
        slots: Sequence[Slot] = (),
    ) -> None:
        """Append the content of a Ready (see Wal.append). A completely received `snapshot` is made durable."""
        self.snapshots.refuse_if_failed()
        if snapshot is not None:
            self.snapshots.adopt(snapshot)
            self._replaced = True
        self._wal.append(hard_state, entries, snapshot, slots)

    def sync(self) -> None:
        """Make everything that was appended durable. Then remove what a received snapshot has replaced."""
        self.snapshots.refuse_if_failed()
        self._wal.sync()
        if self._replaced:
            self._replaced = False
            self._keep([self._wal.mark])

    def write(self, readys: Sequence[Ready]) -> None:
        """Append the content of these Readys, in order. If any of them has `must_sync` set, make all of it durable."""
        for ready in readys:
            self.append(ready.hard_state, ready.entries, ready.snapshot, ready.slots)
        if any(ready.must_sync for ready in readys):
            self.sync()

    def idle(self) -> None:
        """Seal the log: see Wal.seal. This costs a sync, so call it only after nothing was written for a while."""
        self.sync()
        self._wal.seal()

    def probe(self) -> None:
        """Block for as long as the disk hangs."""
        with suppress(OSError):  # an error is an answer, too; the next write to the log stops the member if it fails
            self._disk.probe()

    def save(self, mark: SnapshotMark, pieces: Iterable[bytes]) -> bool:
        """Write a snapshot that this member created, then remove the files that it replaces. Blocks, O(bytes).

        The snapshot's last entry must be in the log. Returns False if there is a newer snapshot.
        """
        if mark.index <= self._wal.mark.index:
            return False
        self.snapshots.save(mark, pieces)
        self.marked(mark)
        return True

    def marked(self, mark: SnapshotMark) -> bool:
        """Do the last steps of `save` for a snapshot whose file is already written, perhaps by another thread."""
        if mark.index <= self._wal.mark.index:
            return False
        self._wal.mark_snapshot(mark)
        self.sync()
        self._keep([*self._kept[-1:], mark])
        return True

    @property
    def wal(self) -> Wal:
        """The log. Callers only read its state."""
        return self._wal

    def close(self) -> None:
        self._wal.close()
        self._disk.unlock()

    def _keep(self, marks: list[SnapshotMark]) -> None:
        self._kept = marks
        self.snapshots.keep(marks)
        self._wal.purge(marks[0].index)
