"""Format of a snapshot, in its file and during its transfer to another member. Numbers are little-endian.

    Header: magic 8s | version u32 | length of the membership u32 | cluster id u64 | index u64 | term u64
            | membership as msgpack | crc u32
    Chunk:  length u32 | data | crc u32
    End:    0 u32 | length of all data u64 | crc u32

Invariant: each crc is the CRC-32C of all bytes before it in the file, except the other crcs. The last crc therefore
covers the whole snapshot. A piece of data is returned only after its crc was checked.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import google_crc32c
import msgspec

from balancer.cluster.engine.log_entry import Membership, SnapshotMark
from balancer.cluster.storage.errors import SnapshotCorruptError

MAGIC = b"BLNCRSNP"
VERSION = 1
CHUNK = 256 * 1024
_HEADER = struct.Struct("<8sIIQQQ")
_LENGTH = struct.Struct("<I")
_END = struct.Struct("<IQ")
_MEMBERSHIP_MOST = 1024 * 1024

type Read = Callable[[int, int], bytes]
"""A function that gets an offset and a size. It returns up to this many bytes from the offset on."""

extend = google_crc32c.extend
_decode_membership = msgspec.msgpack.Decoder(Membership).decode


class Head(NamedTuple):
    """The content of a header. The chunks begin at `offset`, and `crc` covers all bytes before them."""

    cluster_id: int
    mark: SnapshotMark
    offset: int
    crc: int


def encode_snapshot_file(
    cluster_id: int, mark: SnapshotMark, pieces: Iterable[bytes], *, chunk: int = CHUNK
) -> Iterator[bytes]:
    """Yield the bytes of a snapshot file in parts. O(bytes). At most one chunk and one piece are in memory.

    `chunk` is the size of the chunks in bytes, at most CHUNK.
    """
    membership = msgspec.msgpack.encode(mark.membership)
    header = _HEADER.pack(MAGIC, VERSION, len(membership), cluster_id, mark.index, mark.term) + membership
    crc = extend(0, header)
    yield header + _LENGTH.pack(crc)
    total = 0
    for data in _chunks(pieces, chunk):
        total += len(data)
        length = _LENGTH.pack(len(data))
        crc = extend(extend(crc, length), data)
        yield length + data + _LENGTH.pack(crc)
    end = _END.pack(0, total)
    yield end + _LENGTH.pack(extend(crc, end))


def decode_snapshot_file(file: str, read: Read, cluster_id: int, mark: SnapshotMark) -> Iterator[bytes]:
    """Yield the data of the snapshot with this mark. O(bytes).

    Raises SnapshotCorruptError instead of yielding damaged data. The snapshot is complete only if the caller reads it
    to the end without an error.
    """
    head = decode_head(file, read)
    if (head.cluster_id, head.mark) != (cluster_id, mark):
        raise SnapshotCorruptError(file, 0, f"{mark} of cluster {cluster_id}", f"{head.mark} of {head.cluster_id}")
    yield from decode_chunks(file, read, head)


def decode_head(file: str, read: Read) -> Head:
    head = read(0, _HEADER.size)
    if len(head) < _HEADER.size:
        raise SnapshotCorruptError(file, len(head), "a header", "the end of the file")
    magic, version, length, cluster_id, index, term = _HEADER.unpack(head)
    if magic != MAGIC or version != VERSION or length > _MEMBERSHIP_MOST:
        raise SnapshotCorruptError(
            file, 0, f"{ascii(MAGIC)[1:]} version {VERSION}", f"{ascii(magic)[1:]} version {version}"
        )
    membership = read(_HEADER.size, length)
    offset = _HEADER.size + length
    crc = _check(file, read, offset, extend(0, head + membership))
    try:
        mark = SnapshotMark(index, term, _decode_membership(membership))
    except msgspec.MsgspecError as error:
        raise SnapshotCorruptError(file, _HEADER.size, "a membership", str(error)) from error
    return Head(cluster_id, mark, offset + _LENGTH.size, crc)


def decode_chunks(file: str, read: Read, head: Head) -> Iterator[bytes]:
    """Yield the data after the header, as `decode_snapshot_file` does."""
    offset, crc = head.offset, head.crc
    total = 0
    while True:
        packed = read(offset, _LENGTH.size)
        length = int.from_bytes(packed, "little")
        if not length or length > CHUNK:
            break
        data = read(offset + _LENGTH.size, length)
        crc = _check(file, read, offset + _LENGTH.size + length, extend(extend(crc, packed), data))
        offset += 2 * _LENGTH.size + length
        total += length
        yield data
    end = read(offset, _END.size)
    if end != _END.pack(0, total):
        raise SnapshotCorruptError(file, offset, f"a chunk, or the end after {total} bytes", "neither")
    _check(file, read, offset + _END.size, extend(crc, end))
    if read(offset + _END.size + _LENGTH.size, 1):
        raise SnapshotCorruptError(file, offset + _END.size + _LENGTH.size, "the end of the file", "more")


def _check(file: str, read: Read, offset: int, crc: int) -> int:
    if read(offset, _LENGTH.size) != _LENGTH.pack(crc):
        raise SnapshotCorruptError(file, offset, f"the checksum {crc:08x}", "another one, or the end of the file")
    return crc


def _chunks(pieces: Iterable[bytes], size: int) -> Iterator[bytes]:
    """Yield the bytes of `pieces` in parts of `size` bytes. The last part may be shorter."""
    waiting = bytearray()
    for piece in pieces:
        waiting += piece
        while len(waiting) >= size:
            yield bytes(waiting[:size])
            del waiting[:size]
    if waiting:
        yield bytes(waiting)
