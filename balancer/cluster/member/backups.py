"""Backups of the replicated state: from a running member, and from the data directory of a stopped one.

A running member sends its state as it was at one moment. It sends the state in parts, and does its other work between
the parts.

A backup of a data directory includes the entries in the log. It even includes the last entries, which may not be
committed. The reason: clients may have received confirmations for some of them, and no other member is left to ask.

The log of Paxos can have gaps. A backup ends before the first gap, because later entries may depend on the missing one.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import NamedTuple

import msgspec

from balancer import __version__
from balancer.clock import wall
from balancer.cluster.engine import membership
from balancer.cluster.engine.log_entry import EntryKind, Membership, SnapshotMark
from balancer.cluster.storage.backup_file import Backup, Summary, encode_backup
from balancer.cluster.storage.disk import Disk
from balancer.cluster.storage.errors import IdentityError, SnapshotCorruptError, WalCorruptError
from balancer.cluster.storage.identity import read_identity
from balancer.cluster.storage.snapshot_files import SnapshotFiles
from balancer.cluster.storage.wal_record import segment_name
from balancer.cluster.storage.wal_replay import Replayed, recovered_from, replay
from balancer.cluster.storage.wal_segment import read_segments
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.key_space import EVERYTHING_ON
from balancer.cluster.store.snapshot import MAGIC, Reader, SnapshotError, View
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.tree.tree import BUILT_IN

REST = 0.002
"""Seconds between two parts of a backup.

Creating a part takes about a millisecond. A client's write needs several iterations of the event loop. Without this
pause, each of these iterations would be delayed by one part.
"""

_NODES = msgspec.msgpack.encode(["nodes", None])[:-1]  # how a snapshot's block of nodes begins
_decode_nodes = msgspec.msgpack.Decoder(tuple[str, list[tuple[str, msgspec.Raw]]]).decode


def backup_of(machine: StateMachine, cluster_id: int, members: Membership) -> Iterator[bytes]:
    """Yield a backup of the present state in parts of up to 64 KiB. The state may change between two parts.

    The first part takes O(keys), about 10 ns for each key. Each other part takes about a millisecond. Call this only if
    the key space has no postponed work, because this call would have to finish that work first. The key that signs
    tokens is left out. With this key, a program that reads the backup could log in as any user.
    """
    keys = machine.space.count(b"\0", EVERYTHING_ON)
    summary = Summary(round(wall()), machine.revision, keys, __version__)
    mark = SnapshotMark(machine.applied_index, machine.applied_term, members)
    return encode_backup(summary, cluster_id, mark, View(machine, token_key=False).slices())


def count_nodes(backup: Backup) -> int:
    """Verify all checksums, and return the number of ZooKeeper nodes that clients have created. O(bytes).

    This does not build the state, which would need as much memory as a member, and a release that is as new.
    """
    count, unread, start = 0, bytearray(), len(MAGIC)
    for piece in backup.state():
        unread += piece
        while (end := start + 4 + int.from_bytes(unread[start : start + 4])) <= len(unread):
            if unread.startswith(_NODES, start + 4):
                count += sum(path not in BUILT_IN for path, _ in _decode_nodes(unread[start + 4 : end])[1])
            del unread[:end]
            start = 0
    return count


class BackupSender:
    """Sends the backups of one member, one at a time.

    While a backup is being sent, old versions of keys stay in memory. They need at most as much memory as the store.
    """

    def __init__(self) -> None:
        self._sending = False

    async def send(self, begin: Callable[[], Iterator[bytes]]) -> AsyncGenerator[bytes]:
        """Begin a backup and yield its parts. Between two parts, the event loop does other work."""
        if self._sending:
            raise CoordinationError(
                Code.RESOURCE_EXHAUSTED, "this member already sends a backup: ask another member, or try again later"
            )
        self._sending = True
        try:
            for part in begin():
                yield part
                await asyncio.sleep(REST)
        finally:
            self._sending = False


# ---- a stopped member


class Survivor(NamedTuple):
    """The state in a data directory.

    `uncertain` is the number of included entries for which the member did not know whether they are committed.
    `after_gap` is the number of entries that are left out, because an earlier entry is missing or outdated. `cut` is
    the size in bytes of an unfinished write at the end of the log. No client can have seen this write.

    A new leader of Paxos proposes old entries again, and they keep their terms. If the log ends with such an entry,
    `later_ballot` is the ballot in which this member stored it. Otherwise it is 0.
    """

    machine: StateMachine
    cluster_id: int
    members: Membership
    uncertain: int
    after_gap: int
    cut: int
    later_ballot: int


def read_survivor(disk: Disk) -> Survivor:
    """Read the state in the data directory of a stopped member. Changes nothing in it. O(bytes).

    Raises IdentityError if there is no data of a member, and CorruptError with the location of any damage.
    """
    identity = read_identity(disk)
    if identity is None:
        raise IdentityError("there is no data of a member in this directory")
    replayed, tail = replay(read_segments(disk), identity)
    mark, machine = _newest_snapshot(SnapshotFiles(disk, identity.cluster_id), replayed)
    recovered = recovered_from(replayed, mark, tail.end - tail.offset)
    entries = recovered.without_gaps
    last, commit = mark.index + len(entries), recovered.hard_state.commit
    if last < commit:
        raise WalCorruptError(segment_name(tail.header.sequence), tail.offset, f"committed entry {last + 1}", "none")
    members = mark.membership
    for entry in entries:
        if entry.kind is EntryKind.MEMBERSHIP:
            members = membership.decode(entry.data)
            machine.apply(entry.index, entry.term, b"")
        else:
            machine.apply(entry.index, entry.term, entry.data)
    after_gap = sum(slot.entry.index > last for slot in recovered.slots)
    slot = replayed.slots.get(last) if entries else None
    return Survivor(
        machine,
        identity.cluster_id,
        members,
        uncertain=last - commit,
        after_gap=after_gap,
        cut=recovered.cut,
        later_ballot=slot.ballot if slot is not None and slot.ballot > slot.entry.term else 0,
    )


def _newest_snapshot(files: SnapshotFiles, replayed: Replayed) -> tuple[SnapshotMark, StateMachine]:
    """Return the newest usable snapshot and its state. A usable snapshot is readable, and the log continues from it.

    If a newer snapshot is damaged, nothing is lost: the log has all changes since the older snapshot.
    """
    usable = [mark for mark in replayed.marks if mark.index >= replayed.first_index - 1]
    problem: SnapshotCorruptError | None = None
    for mark in reversed(usable):
        if not mark.index:
            return mark, StateMachine()
        reader = Reader()
        try:
            for piece in files.pieces(mark):
                reader.feed(piece)
            return mark, reader.finish()
        except SnapshotCorruptError as error:
            problem = problem or error
        except (SnapshotError, FileNotFoundError) as error:
            problem = problem or SnapshotCorruptError(f"snapshot {mark.index}", 0, "a valid state", str(error))
    raise problem or SnapshotCorruptError("the log", 0, "a snapshot before its first entry", "none")
