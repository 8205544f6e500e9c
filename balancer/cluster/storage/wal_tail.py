"""End of a write-ahead log.

This module decides whether the bytes after the last valid record are a torn write or damage.

A torn write may be removed, because the member made no promise about its content. Damaged records must not be removed,
because the member may have confirmed them. LogCabin and ZooKeeper remove damaged records after a flipped bit (Alagappan
et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018), and so did NATS JetStream (Jepsen, NATS
2.12.1, 2025). A checksum alone cannot distinguish a torn write from damage. These three rules do:

1. **Seals.** The first record after a sync is a SEAL, which states that everything before it was durable. When nothing
   else is to be written, `Wal.seal` writes a seal into a separate page and syncs it. Opening a log writes such a seal
   as well. A seal contains its own offset and a token of its segment. So a seal can be found even behind damaged bytes,
   and user data cannot imitate it. A bad record *before* a seal was durable, so it is certainly damaged. A bad record
   in a segment that is not the last one is certainly damaged, too.
2. **Complete files.** A new segment gets its name only after its full size is durable. The END record of the previous
   segment is written after that. A file that is too short or missing is therefore certainly damage.
3. **Sectors.** This rule is for the records after the last seal. A device writes a sector of 512 bytes completely or
   not at all, and a new segment contains only zeros. A torn record therefore has a sector that is all zero, and its
   other sectors are correct. Any other bad record is treated as damaged. (etcd uses only this rule: isTornEntry in
   server/storage/wal/decoder.go.)

What is guaranteed:

- A damaged record is never accepted, except after a collision of CRC-32C. For random damage, the probability of a
  collision is 2**-32. Up to 3 flipped bits in a record below 64 MiB are always detected.
- A torn write never stops a member, if the device writes sectors as described.
- Damage to durable records is detected if a later seal is still readable. The records of the last sync have such a seal
  only after `Wal.seal`. Damage to these records is then detected even if a whole page is lost.

What cannot be detected, because the bytes look the same:

- Records of the last sync that were damaged before `Wal.seal` may look like a torn write. There are three such cases.
  The device lost the whole write. Or it lost a sector of the records, which is zero now, together with the seal after
  them. Or the damaged record contains a sector of zeros itself.
- A torn write may look like damage if the device leaves garbage in a sector that it did not finish. The member is then
  refused although it lost nothing.

The hard state gives an additional check: if the commit index is above the last entry, entries are missing.
"""

from balancer.cluster.storage.errors import WalCorruptError
from balancer.cluster.storage.wal_record import (
    HEAD,
    SEAL_SIZE,
    SECTOR,
    TYPES,
    SegmentHeader,
    Type,
    check_of,
    decode_seal,
    pack_head,
    record_size,
)

_ZEROS = bytes(4096)


def find_seal(data: bytes, header: SegmentHeader, start: int) -> int:
    """Find a seal which proves that the record at `start` was durable. Return its offset, or -1 if there is none.

    O(bytes), as fast as a search for bytes. Only the head of a seal is compared, because its crc depends on the damaged
    record.
    """
    token = header.token
    found = data.find(token, start)
    while found >= 0:
        offset = found - HEAD.size + len(token)
        head = pack_head(8, Type.SEAL, 0, check_of(8, Type.SEAL, 0), max(offset, 0), int.from_bytes(token, "little"))
        if offset >= start and data.startswith(head, offset) and offset + SEAL_SIZE <= len(data):
            # Everything up to the offset in the seal was durable. `Wal.seal` may put a FILL record between this offset
            # and the seal. It syncs the FILL record and the seal before anything else is written. So if bytes follow
            # the seal, the FILL record was durable too.
            followed = data.count(0, offset + SEAL_SIZE) < len(data) - offset - SEAL_SIZE
            if start < (offset if followed else decode_seal(data, offset)):
                return offset
        found = data.find(token, found + 1)
    return -1


def written_end(data: bytes) -> int:
    """Return the offset after the last byte that is not zero."""
    # A new segment has 64 MiB of zeros, for which `rstrip` would take a third of a second.
    end = len(data)
    while data.endswith(_ZEROS, 0, end):
        end -= len(_ZEROS)
    start = max(0, end - len(_ZEROS))
    return start + len(data[start:end].rstrip(b"\0"))


def end_of_tail(data: bytes, header: SegmentHeader, stop: int, name: str) -> int:
    """Return the offset after the torn write at the end of the log, or `stop` if there is no torn write.

    The valid records end at `stop`. Raises WalCorruptError if durable records are damaged or may be damaged.
    """
    end = written_end(data)
    if end <= stop:
        return stop
    seal = find_seal(data, header, stop)
    if seal >= 0:
        raise WalCorruptError(
            name, stop, f"a valid record, since the seal at {seal} states that it was durable", "a damaged one"
        )
    if not _torn(data, stop):
        raise WalCorruptError(name, stop, "a valid record, or one with a sector that was not written", "a damaged one")
    return end


def _torn(data: bytes, start: int) -> bool:
    """Whether the record at `start` looks like a torn write: a sector was not written, and the rest may be correct."""
    sector_end = start - start % SECTOR + SECTOR
    if data.startswith(bytes(8), start):
        return _is_zero(data, start, sector_end)
    if start + HEAD.size > len(data):
        return False
    length, type_, kind, check = HEAD.unpack_from(data, start)[:4]
    end = start + record_size(length)
    if type_ not in TYPES or check != check_of(length, type_, kind) or end > len(data):
        return False
    # The first sector was written, because it has the length. A later sector that was not written is all zero.
    return any(_is_zero(data, sector, sector + SECTOR) for sector in range(sector_end, end, SECTOR))


def _is_zero(data: bytes, start: int, end: int) -> bool:
    return data.count(0, start, end) == end - start
