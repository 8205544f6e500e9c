"""Snapshot files in a data directory. They are named `snap-INDEX-TERM`, with 16 hexadecimal digits for each number.

Invariant: a file with such a name is complete and durable, because the file gets this name in the last step. Until
then, the name has a suffix: `.tmp` if this member creates the snapshot, and `.part` if another member sends it. A
damaged snapshot is renamed to `.broken` and left for the operator.

The log determines which snapshots are used. A snapshot's mark is written to the log after the file is durable, and
before anything that the snapshot replaces is removed (etcd-io/etcd#10219).

`save` and `adopt` may run in one thread while another thread sends or receives snapshots
(`engine.ready.SnapshotStore`). If the disk fails, a method raises StorageFailedError, and the member must stop.
"""

import contextlib
import errno
import functools
import re
from collections.abc import Callable, Iterable, Iterator

from balancer.cluster.engine.log_entry import SnapshotMark
from balancer.cluster.storage.disk import Disk, DiskFile
from balancer.cluster.storage.errors import SnapshotCorruptError, StorageFailedError
from balancer.cluster.storage.snapshot_format import decode_snapshot_file, encode_snapshot_file, extend
from balancer.cluster.storage.suspect import mark_suspect

_NAME = re.compile(r"snap-[0-9a-f]{16}-[0-9a-f]{16}(\.tmp|\.part)?")

# `save` syncs the file each time it has written this many bytes. A sync of the log may have to wait for these bytes.
_SYNC_EVERY = 4 * 1024 * 1024


def snapshot_name(mark: SnapshotMark) -> str:
    return f"snap-{mark.index:016x}-{mark.term:016x}"


def _failing[**P, R](method: Callable[P, R]) -> Callable[P, R]:
    """Wrap `method`: if the disk fails in it, raise StorageFailedError and refuse all later calls."""

    @functools.wraps(method)
    def call(*given: P.args, **named: P.kwargs) -> R:
        files = given[0]
        assert isinstance(files, SnapshotFiles)
        files.refuse_if_failed()
        try:
            return method(*given, **named)
        except OSError as error:
            raise files.fail(method.__name__, error) from error

    return call


class SnapshotFiles:
    def __init__(self, disk: Disk, cluster_id: int) -> None:
        self._disk = disk
        self._cluster_id = cluster_id
        self._receiving: tuple[SnapshotMark, DiskFile] | None = None
        self._received: set[SnapshotMark] = set()  # snapshots that were received completely but not adopted yet
        # Files that this object is writing; a name is added before its file is created.
        self._unfinished: set[str] = set()

        self._failure = ""

    def fail(self, operation: str, error: OSError) -> StorageFailedError:
        """Mark the directory as suspect and return the error to raise. All later operations are refused."""
        self._failure = f"{operation} of a snapshot: {error}"
        mark_suspect(self._disk, self._failure)
        return StorageFailedError(f"{operation} of a snapshot", error)

    def refuse_if_failed(self) -> None:
        """Raise StorageFailedError if an earlier operation has failed."""
        if self._failure:
            raise StorageFailedError(f"refused after an earlier failure: {self._failure}")

    @_failing
    def save(self, mark: SnapshotMark, pieces: Iterable[bytes]) -> None:
        """Write a snapshot that this member created, durably. Blocks, O(bytes)."""
        name = snapshot_name(mark)
        temporary = f"{name}.tmp"
        with contextlib.closing(self._create(temporary)) as file:
            offset = unsynced = 0
            for part in encode_snapshot_file(self._cluster_id, mark, pieces):
                file.write(part, offset)
                offset += len(part)
                unsynced += len(part)
                if unsynced >= _SYNC_EVERY:
                    file.sync()
                    unsynced = 0
            file.sync()
        self._disk.rename(temporary, name)
        self._disk.sync_directory()
        self._unfinished.discard(temporary)

    def pieces(self, mark: SnapshotMark) -> Iterator[bytes]:
        """Return the bytes that were passed to `save`. The pieces may be divided differently.

        Raises SnapshotCorruptError for a damaged piece.
        """
        name = snapshot_name(mark)
        return decode_snapshot_file(name, functools.partial(self._read, name), self._cluster_id, mark)

    @_failing
    def is_valid(self, mark: SnapshotMark) -> bool:
        """Whether the snapshot exists and is valid. Reads it from the device. A damaged one is renamed to `.broken`."""
        name = snapshot_name(mark)
        if name not in self._disk.names():
            return False
        self._disk.drop_cache(name)
        if self._verified(name, mark):
            return True
        self._disk.rename(name, f"{name}.broken")
        self._disk.sync_directory()
        return False

    @_failing
    def keep(self, marks: Iterable[SnapshotMark]) -> None:
        """Remove all snapshots except those with these `marks`. Also remove the unfinished files of earlier runs."""
        kept = {snapshot_name(mark) for mark in marks}
        for name in self._disk.names():
            if _NAME.fullmatch(name) and name not in kept and name not in self._unfinished:
                with contextlib.suppress(FileNotFoundError):  # another thread may have renamed or removed the file
                    self._disk.unlink(name)

    @_failing
    def adopt(self, mark: SnapshotMark) -> None:
        """Make a completely received snapshot durable and give it its final name.

        Older snapshots that were received but not adopted are removed.
        """
        name = snapshot_name(mark)
        with contextlib.closing(self._disk.open(f"{name}.part")) as file:
            file.sync()
        self._disk.rename(f"{name}.part", name)
        self._disk.sync_directory()
        for other in [other for other in tuple(self._received) if other.index <= mark.index]:
            self._received.discard(other)
            part = f"{snapshot_name(other)}.part"
            if other != mark:
                self._disk.unlink(part)
            self._unfinished.discard(part)

    # Methods of engine.ready.SnapshotStore

    @_failing
    def size(self, mark: SnapshotMark) -> int:
        """Return the size of the snapshot's file in bytes, or 0 if it does not exist."""
        try:
            return self._disk.size(snapshot_name(mark))
        except FileNotFoundError:
            return 0

    @_failing
    def read(self, mark: SnapshotMark, offset: int, size: int) -> bytes:
        """Return up to `size` bytes of the snapshot's file from `offset` on, or b"" if the file no longer exists."""
        try:
            return self._disk.read(snapshot_name(mark), offset, size)
        except FileNotFoundError:
            return b""

    @_failing
    def begin(self, mark: SnapshotMark, size: int) -> None:
        """Prepare to receive a snapshot. Remove any other snapshot that was received only in part."""
        self._abandon()
        self._receiving = mark, self._create(f"{snapshot_name(mark)}.part")

    @_failing
    def write(self, offset: int, data: bytes) -> None:
        if self._receiving is not None:
            self._receiving[1].write(data, offset)

    @_failing
    def finish(self, mark: SnapshotMark) -> bool:
        """Return whether the received bytes are a valid snapshot with this mark. Remove them if not. O(bytes)."""
        if self._receiving is None or self._receiving[0] != mark:
            return False
        name = f"{snapshot_name(mark)}.part"
        if not self._verified(name, mark):
            self._abandon()
            return False
        self._receiving[1].close()
        self._receiving = None
        self._received.add(mark)
        return True

    @staticmethod
    def checksum(data: bytes) -> int:
        """Return the CRC-32C of a chunk that is sent or received."""
        crc: int = extend(0, data)
        return crc

    def _abandon(self) -> None:
        if self._receiving is not None:
            mark, file = self._receiving
            self._receiving = None
            file.close()
            name = f"{snapshot_name(mark)}.part"
            self._disk.unlink(name)
            self._unfinished.discard(name)

    def _create(self, name: str) -> DiskFile:
        self._unfinished.add(name)
        if name in self._disk.names():
            self._disk.unlink(name)
        return self._disk.create(name)

    def _verified(self, name: str, mark: SnapshotMark) -> bool:
        try:
            for _ in decode_snapshot_file(name, functools.partial(self._read, name), self._cluster_id, mark):
                pass
        except SnapshotCorruptError:
            return False
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return False  # the device cannot read a sector
        return True

    def _read(self, name: str, offset: int, size: int) -> bytes:
        return self._disk.read(name, offset, size)
