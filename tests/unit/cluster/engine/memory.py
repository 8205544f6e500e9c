"""What an engine needs around it, in memory: snapshots, a state machine and a disk."""

import zlib
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from balancer.cluster.engine.log_entry import Entry, HardState, NodeId, Slot, SnapshotMark
from balancer.cluster.engine.ready import Ready


class Ballot(NamedTuple):
    """The term and the vote of a hard state, without its commit index."""

    term: int
    vote: NodeId


type Record = Entry | Slot | Ballot | HardState | SnapshotMark


class BrokenLawError(Exception):
    """A rule of the engine is broken."""


class MemorySnapshots:
    """A SnapshotStore in memory. `files` has the snapshots that are complete and valid."""

    def __init__(self) -> None:
        self.files: dict[tuple[int, int], bytes] = {}
        self.arriving = b""
        self.begun = 0

    def size(self, mark: SnapshotMark) -> int:
        return len(self.files.get((mark.index, mark.term), b""))

    def read(self, mark: SnapshotMark, offset: int, size: int) -> bytes:
        return self.files.get((mark.index, mark.term), b"")[offset : offset + size]

    def begin(self, mark: SnapshotMark, size: int) -> None:
        self.arriving = b""
        self.begun += 1

    def write(self, offset: int, data: bytes) -> None:
        if offset != len(self.arriving):
            raise BrokenLawError(f"a chunk at {offset} was written after {len(self.arriving)} bytes")
        self.arriving += data

    def finish(self, mark: SnapshotMark) -> bool:
        data, self.arriving = self.arriving, b""
        if zlib.crc32(data[4:]).to_bytes(4, "big") != data[:4]:
            return False
        if msgspec.msgpack.decode(data[4:], type=State).index != mark.index:
            return False
        self.files[mark.index, mark.term] = data
        return True

    def checksum(self, data: bytes) -> int:
        return zlib.crc32(data)


class State(msgspec.Struct):
    """A state machine that has only a digest of all applied entries, and the last index."""

    index: int = 0
    digest: int = 0
    padding: bytes = b""  # makes a snapshot long

    def apply(self, entry: Entry) -> None:
        if entry.index != self.index + 1:
            raise BrokenLawError(f"entry {entry.index} is applied after {self.index}")
        self.index = entry.index
        self.digest = zlib.crc32(b"%d %d %s" % (entry.index, entry.term, entry.data), self.digest)

    def dump(self) -> bytes:
        data = msgspec.msgpack.encode(self)
        return zlib.crc32(data).to_bytes(4, "big") + data


@dataclass
class Disk:
    """The records in the order of writing. A crash keeps the synced records, and the first few of the others."""

    mark: SnapshotMark = field(default_factory=SnapshotMark)
    hard_state: HardState = field(default_factory=HardState)
    entries: list[Entry] = field(default_factory=list)  # after `mark`
    slots: dict[int, Slot] = field(default_factory=dict)  # by index, after `mark`
    ever_accepted: set[tuple[int, int]] = field(default_factory=set)  # index and ballot of each slot that was written

    @property
    def ballots(self) -> dict[int, int]:
        """The ballot of each slot, by index."""
        return {index: slot.ballot for index, slot in self.slots.items()}

    def write(self, record: Record) -> None:
        match record:
            case HardState():
                self.hard_state = record
            case Ballot(term, vote):
                self.hard_state = HardState(term, vote, self.hard_state.commit)
            case Entry() if record.index > self.mark.index:
                keep = record.index - self.mark.index - 1
                if keep > len(self.entries):
                    raise BrokenLawError(f"entry {record.index} is written behind a hole")
                self.entries[keep:] = [record]
            case Slot() if record.entry.index > self.mark.index:
                self.slots[record.entry.index] = record
                self.ever_accepted.add((record.entry.index, record.ballot))
            case SnapshotMark() if record.index > self.mark.index:
                same = [entry for entry in self.entries if entry.index == record.index and entry.term == record.term]
                self.entries = [entry for entry in self.entries if entry.index > record.index] if same else []
                self.slots = {index: slot for index, slot in self.slots.items() if index > record.index}
                self.mark = record


def records_of(ready: Ready) -> list[Record]:
    """Return the records of a Ready, in the order in which they must be written."""
    records: list[Record] = []
    if ready.slots and ready.hard_state is not None:  # Raft must also survive entries whose term is lost
        records.append(Ballot(ready.hard_state.term, ready.hard_state.vote))
    if ready.snapshot is not None:
        records.append(ready.snapshot)
    records += ready.entries
    records += ready.slots
    if ready.hard_state is not None:
        records.append(ready.hard_state)
    return records
