"""Format of the write-ahead log.

It consists of segments of a fixed size, each with a header and records. Numbers are little-endian.

Segment header, 88 bytes, in the order of `_HEADER`:
    magic 8s | version u32 | body u32 | cluster id u64 | node id u64 | node uuid 16s | sequence u64 | size u64
    | first index u64 | token 8s | chain so far u32 | crc u32
Record, a multiple of 8 bytes, so that its length field is never split between two sectors:
    length u32 | type u8 | kind u8 | check u16 | index u64 | term u64 | data | zeros | crc u32

Invariant: the crcs form a chain through all headers, records and segments. Each one is the CRC-32C of its header or
record, computed with the previous crc as the start value. A record that is moved, swapped or left out therefore breaks
the chain. The start value for a record is always in the four bytes before it.

`check` protects the six bytes before it, so that the length of a torn record can be trusted. All bytes after the last
record are zero.

`body` is the offset where the segment's own records begin. The records before this offset repeat the state that the log
had when the segment was created. So reading can start at any segment.

The chain, the alignment and the zeros are the same as in etcd's log (server/storage/wal). Unlike in etcd, the crc also
covers type and length, and there are SEAL and END records: see wal_tail.py.
"""

import hashlib
import struct
from dataclasses import dataclass
from enum import IntEnum

import google_crc32c
import msgspec

from balancer.cluster.engine.log_entry import HardState, Membership, NodeId, Slot, SnapshotMark
from balancer.cluster.storage.errors import WalCorruptError

MAGIC = b"BLNCRWAL"
VERSION = 1
SECTOR = 512  # a device writes a sector completely or not at all
PAGE = 4096  # a device or a file system may lose a whole page at once

_HEADER = struct.Struct("<8sIIQQ16sQQQ8sI")
_CRC = struct.Struct("<I")
_U64 = struct.Struct("<Q")
HEAD = struct.Struct("<IBBHQQ")
# Modulus of `check`. This checksum detects any single flipped bit in length, type or kind.
CHECK_PRIME = 65521
HEADER_SIZE = _HEADER.size + _CRC.size
SMALLEST = (HEAD.size + _CRC.size + 7) & ~7
SEAL_SIZE = (HEAD.size + _U64.size + _CRC.size + 7) & ~7
BALLOT_SIZE = _U64.size
_ZEROS = bytes(8)

extend = google_crc32c.extend
pack_head = HEAD.pack
pack_crc = _CRC.pack
_decode_membership = msgspec.msgpack.Decoder(Membership).decode
_encode_membership = msgspec.msgpack.Encoder().encode


class Type(IntEnum):
    """The type of a record. It determines the meaning of `index`, `term`, `kind` and the data."""

    # An entry of the log, with its index, term, kind and data.
    ENTRY = 1
    # `index` is the commit index, and `term` is the current term. The data is the vote, as u64.
    HARD_STATE = 2
    # A durable snapshot. `index` and `term` identify its last entry, and the data is its membership as msgpack. If
    # `kind` is not 0, the snapshot came from another member: see Replaces.
    SNAPSHOT = 3
    # Entries are removed from the end of the log. `index` is the first removed entry.
    TRUNCATE = 4
    # States that all bytes up to some offset were durable. The data is this offset, as u64. `index` is the offset of
    # the seal itself, and `term` is the token of the segment.
    SEAL = 5
    # The segment ends. `index` is the sequence number of the next segment, which is durable already.
    END = 6
    # Padding. The data consists of 0xff bytes up to the end of a page, so that the next record is in another page.
    FILL = 7
    # An entry that replaces only the slot with the same index. The data is the ballot, as u64, and the entry's data.
    # A log has either ENTRY records or SLOT records.
    SLOT = 8


class Replaces(IntEnum):
    """The `kind` of a SNAPSHOT record: which part of the log the snapshot replaces."""

    NOTHING = 0
    EVERYTHING = 1
    EARLIER_SLOTS = 2  # the log has slots after the snapshot's last entry, and they stay


TYPES = frozenset(Type)


@dataclass(frozen=True, slots=True)
class Identity:
    """The member that owns a log. `node_uuid` has 16 random bytes, drawn when the data directory was created."""

    cluster_id: int
    node_id: NodeId
    node_uuid: bytes


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """The header of a segment. The chain of the segment's records starts with `crc`."""

    identity: Identity
    sequence: int
    size: int
    first_index: int  # the index of the first entry that is appended after the segment is created
    previous_crc: int
    body: int
    crc: int

    @property
    def token(self) -> bytes:
        """Bytes in every seal of this segment. Clients do not know these bytes, so their data cannot imitate a seal."""
        return token_of(self.identity, self.sequence, self.previous_crc)


def token_of(identity: Identity, sequence: int, previous_crc: int) -> bytes:
    """Return 8 bytes that identify a segment."""
    place = struct.pack("<QQI", identity.cluster_id, sequence, previous_crc)
    return hashlib.sha256(identity.node_uuid + place).digest()[:8]


def segment_name(sequence: int) -> str:
    return f"wal-{sequence:016x}.log"


def sequence_of(name: str) -> int | None:
    """Return the sequence number in a segment's file name, or None for other files."""
    digits = name[4:-4]
    if len(digits) != 16 or not name.startswith("wal-") or not name.endswith(".log"):
        return None
    try:
        sequence = int(digits, 16)
    except ValueError:
        return None
    return sequence if segment_name(sequence) == name else None


def record_size(length: int) -> int:
    """Return the size of a record with `length` bytes of data."""
    return (HEAD.size + length + _CRC.size + 7) & ~7


def check_of(length: int, type_: int, kind: int) -> int:
    """Return the checksum of a record's first six bytes. It is never 0."""
    return (length * 31 + type_ * 257 + kind) % CHECK_PRIME + 1


def encode(crc: int, type_: Type, index: int, term: int, data: bytes = b"", *, kind: int = 0) -> tuple[bytes, int]:
    """Return a record and its crc, which is the start value for the next record's crc. O(data)."""
    length = len(data)
    check = check_of(length, type_, kind)
    record = pack_head(length, type_, kind, check, index, term) + data + _ZEROS[: -(length + 4) & 7]
    crc = extend(crc, record)
    return record + pack_crc(crc), crc


def encode_hard_state(crc: int, state: HardState) -> tuple[bytes, int]:
    """Encode term, vote and commit index as one record, so that a crash cannot store only a part of them."""
    return encode(crc, Type.HARD_STATE, state.commit, state.term, _U64.pack(state.vote))


def encode_snapshot(crc: int, mark: SnapshotMark, replaces: Replaces = Replaces.NOTHING) -> tuple[bytes, int]:
    """Encode a record which states that a snapshot file is durable."""
    return encode(crc, Type.SNAPSHOT, mark.index, mark.term, _encode_membership(mark.membership), kind=replaces)


def encode_slot(crc: int, slot: Slot) -> tuple[bytes, int]:
    entry = slot.entry
    return encode(crc, Type.SLOT, entry.index, entry.term, _U64.pack(slot.ballot) + entry.data, kind=entry.kind)


def encode_seal(crc: int, header: SegmentHeader, offset: int, durable: int) -> tuple[bytes, int]:
    """Encode a seal, which states that everything up to the offset `durable` was durable when the seal was written."""
    return encode(crc, Type.SEAL, offset, int.from_bytes(header.token, "little"), _U64.pack(durable))


def encode_header(header: SegmentHeader) -> bytes:
    """Encode a header with its crc. `header.crc` is ignored."""
    owner = header.identity
    packed = _HEADER.pack(
        MAGIC,
        VERSION,
        header.body,
        owner.cluster_id,
        owner.node_id,
        owner.node_uuid,
        header.sequence,
        header.size,
        header.first_index,
        header.token,
        header.previous_crc,
    )
    return packed + _CRC.pack(extend(header.previous_crc, packed))


def decode_header(name: str, data: bytes, file_size: int) -> SegmentHeader:
    """Decode a header. Raise WalCorruptError if it is damaged or does not match the file's name and size."""
    if len(data) < HEADER_SIZE:
        raise WalCorruptError(name, len(data), f"a header of {HEADER_SIZE} bytes", "the end of the file")
    packed = data[: _HEADER.size]
    values = _HEADER.unpack(packed)
    magic, version, body, cluster_id, node_id, uuid, sequence, size, first_index, token, previous = values
    if magic != MAGIC or version != VERSION:
        raise WalCorruptError(name, 0, f"{ascii(MAGIC)[1:]} version {VERSION}", f"{ascii(magic)[1:]} version {version}")
    (crc,) = _CRC.unpack_from(data, _HEADER.size)
    if extend(previous, packed) != crc:
        raise WalCorruptError(name, 0, "a valid header", "one with a wrong checksum")
    header = SegmentHeader(Identity(cluster_id, node_id, uuid), sequence, size, first_index, previous, body, crc)
    if token != header.token or sequence != sequence_of(name) or not HEADER_SIZE <= body <= size:
        raise WalCorruptError(name, 0, "the header of this segment", f"that of segment {sequence}")
    if file_size != size:
        raise WalCorruptError(name, min(file_size, size), f"a file of {size} bytes", f"one of {file_size}")
    return header


type Record = tuple[int, int, int, int, bytes, int]
"""A decoded record: (type, kind, index, term, data, offset in the segment)."""


def decode(data: bytes, start: int, crc: int) -> tuple[list[Record], int, int]:
    """Decode the records from `start` on, until the first one that is not valid. O(bytes).

    `crc` is the start value for the first record. Returns the valid records, the offset after them, and the start value
    for the next record.
    """
    records: list[Record] = []
    unpack_head, unpack_crc = HEAD.unpack_from, _CRC.unpack_from
    end = len(data) - SMALLEST
    while start <= end:
        length, type_, kind, check, index, term = unpack_head(data, start)
        crc_at = start + (HEAD.size + length + _CRC.size + 7 & ~7) - _CRC.size
        if crc_at > len(data) - _CRC.size:
            break
        found = extend(crc, data[start:crc_at])
        if unpack_crc(data, crc_at)[0] != found or not check:
            break
        body = start + HEAD.size
        records.append((type_, kind, index, term, data[body : body + length], start))
        start, crc = crc_at + _CRC.size, found
    return records, start, crc


def decode_vote(data: bytes) -> NodeId:
    """Return the vote in the data of a HARD_STATE record."""
    if len(data) != _U64.size:
        raise ValueError("a vote has 8 bytes")
    return int(_U64.unpack(data)[0])


def decode_ballot(data: bytes) -> tuple[int, bytes]:
    """Split the data of a SLOT record into the ballot and the entry's data. Raises ValueError."""
    if len(data) < BALLOT_SIZE:
        raise ValueError("a ballot has 8 bytes")
    return _U64.unpack_from(data)[0], data[BALLOT_SIZE:]


def decode_seal(data: bytes, offset: int) -> int:
    """Return the offset up to which all data was durable, according to the seal at `offset`."""
    durable: int = _U64.unpack_from(data, offset + HEAD.size)[0]
    return durable


def decode_mark(index: int, term: int, data: bytes) -> SnapshotMark:
    """Decode the mark of a SNAPSHOT record. Raises ValueError."""
    try:
        return SnapshotMark(index, term, _decode_membership(data))
    except msgspec.MsgspecError as error:
        raise ValueError(f"the membership cannot be read: {error}") from error
