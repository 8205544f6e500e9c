"""A backup is a file with the replicated state. Members do not need this file to run. Numbers are little-endian.

    FIRST_LINE | length of the summary u32 | summary as msgpack | crc u32 | a snapshot, as in snapshot_format.py

Invariant: each byte of the file is covered by a checksum or compared with a constant. So a file that was cut or changed
is refused. A backup belongs to no data directory. It contains the id and the members of its cluster, but only as
information for people.
"""

import struct
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime

import msgspec

from balancer.cluster.engine.log_entry import SnapshotMark
from balancer.cluster.storage import snapshot_format
from balancer.cluster.storage.errors import SnapshotCorruptError
from balancer.cluster.storage.snapshot_format import Read, decode_chunks, decode_head, encode_snapshot_file, extend
from balancer.errors import BalancerError

FIRST_LINE = b"balancer backup 1\n"
"""Names the format and its version. People see this line if they look into the file."""

CHUNK = 60 * 1024
"""Bytes of one chunk. With length and crc, a chunk stays below the size at which the HTTP server may refuse answers."""

_SUMMARY_MOST = 64 * 1024
_NUMBER = struct.Struct("<I")


class BackupDamagedError(BalancerError):
    """The file is not a complete backup. The message names the location of the damage, and what to do."""


class Summary(msgspec.Struct, frozen=True):
    """The content of a backup. `taken` is in seconds since 1970. `release` is the version of the program."""

    taken: int
    revision: int
    keys: int
    release: str

    @property
    def time(self) -> str:
        """The time of the backup, for people."""
        try:
            return f"{datetime.fromtimestamp(self.taken, UTC):%Y-%m-%d %H:%M:%S} UTC"
        except ValueError, OverflowError, OSError:
            return f"{self.taken} s after 1970"


_decode_summary = msgspec.msgpack.Decoder(Summary).decode


def encode_backup(summary: Summary, cluster_id: int, mark: SnapshotMark, state: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the bytes of a backup in parts of up to 64 KiB. O(bytes). `state` has the bytes of the replicated state.

    At most one part and one piece of `state` are in memory.
    """
    text = msgspec.msgpack.encode(summary)
    head = FIRST_LINE + _NUMBER.pack(len(text)) + text
    yield head + _NUMBER.pack(extend(0, head))
    yield from encode_snapshot_file(cluster_id, mark, state, chunk=CHUNK)


class Backup:
    """A backup that is read with `read`. `name` is for messages.

    Raises BackupDamagedError, and each OSError that `read` raises.
    """

    def __init__(self, name: str, read: Read) -> None:
        self.name = name
        self._read = read
        self.summary = self._read_summary()
        try:
            self._head = decode_head(name, self._read_snapshot)
        except SnapshotCorruptError as error:
            raise self._damaged(error) from None
        self.cluster_id = self._head.cluster_id
        self.mark = self._head.mark

    def state(self) -> Iterator[bytes]:
        """Yield the bytes of the replicated state. O(bytes).

        The backup is complete only if the caller reads it to the end without a BackupDamagedError.
        """
        try:
            yield from decode_chunks(self.name, self._read_snapshot, self._head)
        except SnapshotCorruptError as error:
            raise self._damaged(error) from None

    def _read_summary(self) -> Summary:
        line = self._read(0, len(FIRST_LINE))
        if line != FIRST_LINE:
            raise BackupDamagedError(f"{self.name}: {_what_begins_with(line)}")
        at = len(FIRST_LINE)
        packed = self._read(at, _NUMBER.size)
        length = int.from_bytes(packed, "little")
        text = self._read(at + _NUMBER.size, min(length, _SUMMARY_MOST))
        self._start = at + _NUMBER.size + len(text) + _NUMBER.size
        if self._read(self._start - _NUMBER.size, _NUMBER.size) != _NUMBER.pack(extend(0, line + packed + text)):
            raise BackupDamagedError(_damage(self.name, at, "a summary with its checksum", "something else"))
        try:
            return _decode_summary(text)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise BackupDamagedError(f"{self.name}: a newer release wrote this backup: {error}") from None

    def _read_snapshot(self, offset: int, size: int) -> bytes:
        return self._read(self._start + offset, size)

    def _damaged(self, error: SnapshotCorruptError) -> BackupDamagedError:
        return BackupDamagedError(_damage(self.name, self._start + error.offset, error.expected, error.found))


def _what_begins_with(line: bytes) -> str:
    if line.startswith(b"balancer backup "):
        return "this backup is damaged, or a newer release wrote it"
    if line.startswith(snapshot_format.MAGIC):
        return "this is a file from a data directory, not a backup; save the whole directory with `--data-dir`"
    return "this is not a backup, or its first line is damaged"


def _damage(name: str, offset: int, expected: str, found: str) -> str:
    return (
        f"{name}: the file is damaged or incomplete at byte {offset}: expected {expected}, found {found}. Nothing in "
        "it can be trusted; use another backup"
    )
