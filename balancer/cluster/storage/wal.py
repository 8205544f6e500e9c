"""Write-ahead log of a member. It stores the hard state and the entries, and makes them durable in batches.

Invariant: once `sync` has returned, `open` finds everything that was appended before the sync, even after a crash.
Records that were not synced may be lost, but only from the end: there is never a gap.

After an operation has failed, the log refuses all further operations with StorageFailedError. The reason: after a
failed sync, the content of the disk is unknown, but the next sync would report success (Rebello et al., USENIX ATC
2020; PostgreSQL stops for the same reason). The next start reads the log from the device again.

Only one thread at a time may use a log. All calls except `append` may block. wal_record.py describes the format, and
wal_tail.py explains how damage is detected.
"""

from collections.abc import Sequence

from balancer.cluster.engine.log_entry import Entry, HardState, Slot, SnapshotMark
from balancer.cluster.storage.disk import Disk, DiskFile
from balancer.cluster.storage.errors import IdentityError, StorageFailedError
from balancer.cluster.storage.suspect import mark_suspect
from balancer.cluster.storage.wal_record import (
    BALLOT_SIZE,
    CHECK_PRIME,
    PAGE,
    SEAL_SIZE,
    SMALLEST,
    Identity,
    Replaces,
    SegmentHeader,
    Type,
    encode,
    encode_hard_state,
    encode_seal,
    encode_slot,
    encode_snapshot,
    extend,
    pack_crc,
    pack_head,
    record_size,
    segment_name,
)
from balancer.cluster.storage.wal_replay import (
    Recovered,
    Replayed,
    Tail,
    check_entries,
    check_slot,
    recovered_from,
    replay,
    segments,
)
from balancer.cluster.storage.wal_segment import (
    SEGMENT_BYTES,
    TEMPORARY,
    chain_at_body,
    end_segment,
    make_segment,
    read_segments,
)

# The padding of a record, by the length of its data modulo 8.
_PADDING = tuple(bytes(-(length + 4) & 7) for length in range(8))
_ENTRY, _ENTRY_CHECK = int(Type.ENTRY), int(Type.ENTRY) * 257
_TAIL = 24 + 4  # bytes of a record's head and crc


class Wal:
    def __init__(self, disk: Disk, header: SegmentHeader, file: DiskFile, segment_bytes: int) -> None:
        self._disk = disk
        self._header = header
        self._file = file
        self._segment_bytes = segment_bytes
        self._parts: list[bytes] = []  # encoded records that are not written yet
        self._offset = self._position = header.body  # the file offsets where these records begin and end
        self._crc = header.crc
        self._unsynced = False  # whether something was written since the last sync
        self._settled = False  # whether everything is synced, but not sealed yet
        self._failed = ""
        self._written = HardState()  # the hard state that was encoded last
        self._durable_mark = SnapshotMark()
        # The first index of each segment on disk; `_header` is the header of the last segment.
        self._firsts = [header.first_index]
        self.hard_state = HardState()
        self.mark = SnapshotMark()
        self.last_index = 0  # with slots: the highest index that was ever written
        self._has_slots = False
        self.last_term = 0

    @classmethod
    def create(
        cls,
        disk: Disk,
        identity: Identity,
        mark: SnapshotMark = SnapshotMark(),  # noqa: B008 (immutable)
        *,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Wal:
        """Create a log that begins after `mark`. It is durable when this returns.

        A `mark` with index 0 contains the first membership. For any other `mark`, the snapshot file must exist.
        """
        try:
            if segments(disk.names()):
                raise IdentityError("there is a log already")
            start = (HardState(), mark, mark.index + 1)
            header, file = make_segment(disk, (identity, 0, 0), start, segment_bytes)
        except OSError as error:
            raise StorageFailedError("create the log", error) from error
        log = cls(disk, header, file, segment_bytes)
        log._begin(header, HardState(), mark)
        log.last_index, log.last_term = mark.index, mark.term
        return log

    @classmethod
    def open(
        cls, disk: Disk, identity: Identity | None = None, *, segment_bytes: int = SEGMENT_BYTES
    ) -> tuple[Wal, Recovered]:
        """Read a log from the device, remove a torn write at its end, and continue after it. O(bytes)."""
        try:
            replayed, tail = replay(read_segments(disk), identity)
            log = cls._reopen(disk, replayed, tail, segment_bytes)
        except OSError as error:
            mark_suspect(disk, f"open the log: {error}")
            raise StorageFailedError("open the log", error) from error
        return log, recovered_from(replayed, replayed.marks[-1], tail.end - tail.offset)

    @classmethod
    def _reopen(cls, disk: Disk, replayed: Replayed, tail: Tail, segment_bytes: int) -> Wal:
        if TEMPORARY in disk.names():
            disk.unlink(TEMPORARY)
        disk.sync_directory()  # the names in the directory may not be durable yet
        if tail.unfinished is not None:
            end_segment(disk.open(segment_name(tail.header.sequence - 1)), tail.unfinished, tail.header)
        file = disk.open(segment_name(tail.header.sequence))
        if tail.end > tail.offset:
            file.write(bytes(tail.end - tail.offset), tail.offset)
        file.sync()
        log = cls(disk, tail.header, file, segment_bytes)
        log._begin(tail.header, replayed.hard_state, replayed.marks[-1])
        log._offset = log._position = tail.offset
        log._crc = tail.crc
        log._firsts = list(tail.firsts)
        log.hard_state = replayed.hard_state
        log.last_index = replayed.last_index
        log.last_term = replayed.entries[-1].term if replayed.entries else replayed.marks[-1].term
        log._has_slots = bool(replayed.slots)
        log._settled = True
        log.seal()
        return log

    def append(
        self,
        hard_state: HardState | None = None,
        entries: Sequence[Entry] = (),
        snapshot: SnapshotMark | None = None,
        slots: Sequence[Slot] = (),
    ) -> None:
        """Append the content of a Ready. This encodes it into memory, O(bytes), and blocks only if a segment is full.

        engine/ready.py defines what `snapshot`, `entries` and `slots` replace. The file of the snapshot must be durable
        already. If the commit index is lower than before, it is ignored.

        Raises ValueError if the content contradicts what was appended before, for example by a second vote in a term or
        a gap in the log. That is a bug of the caller, and nothing is appended.
        """
        self._refuse_if_failed()
        last_index, last_term, commit = self.last_index, self.last_term, self.hard_state.commit
        if snapshot is not None:
            last_index, last_term, commit = self._last_after(snapshot), snapshot.term, max(commit, snapshot.index)
        state = self._check(hard_state, commit, snapshot)
        if entries:
            check_entries(entries, last_index, last_term, state)
            if not commit < entries[0].index <= last_index + 1:
                raise ValueError(
                    f"entries from {entries[0].index} on, but the log ends at {last_index}, and {commit} is committed"
                )
            last_index = entries[-1].index
        for slot in slots:
            check_slot(slot, commit, state.term)
            last_index = max(last_index, slot.entry.index)
        if state.commit > last_index:
            raise ValueError(f"the log ends with entry {last_index}, which contradicts its hard state: {state}")
        if self._settled:
            self._put_seal()
        self._take(state, entries, snapshot, slots)

    def _last_after(self, snapshot: SnapshotMark) -> int:
        """Return the last index of the log after a received snapshot has replaced its part of the log."""
        return max(snapshot.index, self.last_index) if self._has_slots else snapshot.index

    def _check(self, new: HardState | None, commit: int, snapshot: SnapshotMark | None) -> HardState:
        old = self.hard_state
        if new is None:
            new = old
        if new.term < old.term or (new.term == old.term and old.vote not in (0, new.vote)):
            raise ValueError(f"{new} cannot follow {old}")
        if snapshot is not None and (snapshot.index < old.commit or snapshot.term > new.term):
            raise ValueError(
                f"a snapshot of entry {snapshot.index} (term {snapshot.term}) contradicts {new}, which follows {old}"
            )
        return HardState(new.term, new.vote, max(commit, new.commit))

    def _take(
        self, state: HardState, entries: Sequence[Entry], snapshot: SnapshotMark | None, slots: Sequence[Slot]
    ) -> None:
        """Add the records of a Ready in a safe order.

        Term and vote come before the records that depend on them. The commit index comes after its entries.
        """
        old = self.hard_state
        if (state.term, state.vote) != (old.term, old.vote):
            self.hard_state = HardState(state.term, state.vote, old.commit)
            self._put_hard_state()
        if snapshot is not None:
            last = self._last_after(snapshot)
            self._put_snapshot(snapshot, Replaces.EARLIER_SLOTS if last > snapshot.index else Replaces.EVERYTHING)
            self.last_index, self.last_term = last, snapshot.term
        if entries:
            if entries[0].index <= self.last_index:
                self._put(Type.TRUNCATE, entries[0].index, 0)
                self.last_index = entries[0].index - 1
            self._put_entries(entries)
        for slot in slots:
            self._put_slot(slot)
        self.hard_state = state

    def mark_snapshot(self, mark: SnapshotMark) -> None:
        """Record that the file of a snapshot is durable. Call this only for snapshots that this member created.

        After the next sync, the entries that the snapshot covers are no longer needed. Raise ValueError if the last of
        these entries is not in the log.
        """
        self._refuse_if_failed()
        if not self.mark.index <= mark.index <= self.last_index or mark.term > self.hard_state.term:
            raise ValueError(
                f"a snapshot of entry {mark.index} (term {mark.term}), but the last snapshot is of entry "
                f"{self.mark.index}, and the log ends at {self.last_index}"
            )
        if self._settled:
            self._put_seal()
        if self.hard_state.commit < mark.index:  # a snapshot contains only committed entries
            self.hard_state = HardState(self.hard_state.term, self.hard_state.vote, mark.index)
        self._put_hard_state()
        self._put_snapshot(mark, Replaces.NOTHING)

    def sync(self) -> None:
        """Make everything that was appended durable, with one write and one fdatasync if there is anything new."""
        self.flush()
        if self._unsynced:
            try:
                self._file.sync()
            except OSError as error:
                raise self._fail("sync the log", error) from error
            self._unsynced = False
            self._settled = True
        self._durable_mark = self.mark

    def flush(self) -> None:
        """Write everything that was appended. It then survives a crash of the process, but not of the machine.

        Only `sync` needs to call this. Avoid other calls: if this method changes a page while the device is storing
        that page, a sector may be written only in part.
        """
        self._refuse_if_failed()
        if self.hard_state != self._written:
            self._put_hard_state()
        self._write()

    def seal(self) -> None:
        """Write a seal, which states that everything before it is durable.

        Damage to these earlier bytes can then no longer be mistaken for a torn write. Call this when nothing else will
        be written for a while. Without this call, the next `append` writes the seal, but in the same page as the data
        that it protects. This call costs a sync, and leaves the rest of a page unused. If the log is sealed already,
        this does nothing.
        """
        self.sync()
        if self._settled:
            self._put_seal(alone=True)
            self.sync()
            self._settled = False

    @property
    def sealed(self) -> bool:
        """Whether nothing is waiting to be written or sealed."""
        return not (self._settled or self._unsynced or self._parts or self.hard_state != self._written)

    def purge(self, up_to: int) -> int:
        """Remove the segments that have only entries up to index `up_to`. Return the number of removed segments.

        Segments with entries after the newest synced snapshot mark are kept.
        """
        self._refuse_if_failed()
        up_to = min(up_to, self._durable_mark.index)
        count = 0
        try:
            while len(self._firsts) > 1 and self._firsts[1] - 1 <= up_to:
                self._disk.unlink(segment_name(self._header.sequence - len(self._firsts) + 1))
                # Remove the oldest segment first and sync each removal, so that a crash cannot leave a gap.
                self._disk.sync_directory()
                del self._firsts[0]
                count += 1
        except OSError as error:
            raise self._fail("purge the log", error) from error
        return count

    def close(self) -> None:
        """Close the file. Data that was not synced may be lost."""
        self._file.close()
        self._failed = self._failed or "it is closed"

    @property
    def identity(self) -> Identity:
        return self._header.identity

    @property
    def segment_count(self) -> int:
        return len(self._firsts)

    def _put_entries(self, entries: Sequence[Entry]) -> None:
        """Encode entries. This loop is performance-critical: each entry costs one checksum and two concatenations."""
        crc, position, parts = self._crc, self._position, self._parts
        limit = self._limit
        for entry in entries:
            data = entry.data
            length = len(data)
            size = length + _TAIL + 7 & ~7
            if position + size > limit:
                self._crc, self._position = crc, position
                self.last_index = entry.index - 1
                self._cut(size)
                crc, position, limit = self._crc, self._position, self._limit
            kind = entry.kind
            check = (length * 31 + _ENTRY_CHECK + kind) % CHECK_PRIME + 1  # check_of, inlined
            record = pack_head(length, _ENTRY, kind, check, entry.index, entry.term) + data + _PADDING[length & 7]
            crc = extend(crc, record)
            parts.append(record + pack_crc(crc))
            position += size
        self._crc, self._position = crc, position
        self.last_index = entries[-1].index
        self.last_term = entries[-1].term

    def _put_slot(self, slot: Slot) -> None:
        self._make_room(record_size(BALLOT_SIZE + len(slot.entry.data)))
        self._add(encode_slot(self._crc, slot))
        self.last_index = max(self.last_index, slot.entry.index)
        self._has_slots = True

    def _put(self, type_: Type, index: int, term: int) -> None:
        self._make_room(SMALLEST)
        self._add(encode(self._crc, type_, index, term))

    def _put_seal(self, *, alone: bool = False) -> None:
        """Add a seal.

        With `alone`, the seal goes into a new page. So the loss of one page cannot destroy both the data and its seal.
        """
        self._settled = False
        durable = self._position
        gap = -durable % PAGE if alone else 0
        if 0 < gap < SMALLEST:
            gap += PAGE
        if durable + gap + SEAL_SIZE > self._limit:
            self._cut(SEAL_SIZE)  # like a seal, a new segment proves that the old segment is durable
            return
        if gap:
            self._add(encode(self._crc, Type.FILL, 0, 0, b"\xff" * (gap - _TAIL)))
        self._add(encode_seal(self._crc, self._header, self._position, durable))

    def _put_hard_state(self) -> None:
        self._make_room(record_size(8))
        self._add(encode_hard_state(self._crc, self.hard_state))
        self._written = self.hard_state

    def _put_snapshot(self, mark: SnapshotMark, replaces: Replaces) -> None:
        self._make_room(len(encode_snapshot(0, mark)[0]))
        self._add(encode_snapshot(self._crc, mark, replaces))
        self.mark = mark

    def _add(self, encoded: tuple[bytes, int]) -> None:
        record, self._crc = encoded
        self._parts.append(record)
        self._position += len(record)

    def _make_room(self, size: int) -> None:
        if self._position + size > self._limit:
            self._cut(size)

    @property
    def _limit(self) -> int:
        """The highest offset at which records may end. The space after it is reserved for the END record."""
        return self._header.size - SMALLEST

    def _cut(self, size: int) -> None:
        """Continue in a new segment with space for at least `size` bytes.

        The old segment is synced before the new one gets its name. Once the new segment is durable, the END record is
        written to the old one.
        """
        self._write()
        place = (self._header.identity, self._header.sequence + 1, self._crc)
        start = (self._written, self.mark, self.last_index + 1)
        try:
            self._file.sync()
            header, file = make_segment(self._disk, place, start, self._segment_bytes, size)
            end_segment(self._file, self._offset, header)
        except OSError as error:
            raise self._fail("begin a segment of the log", error) from error
        self._file = file
        self._firsts.append(header.first_index)
        self._begin(header, self._written, self.mark)

    def _begin(self, header: SegmentHeader, hard_state: HardState, mark: SnapshotMark) -> None:
        self._header = header
        self._written = hard_state
        self.mark = self._durable_mark = mark
        self._offset = self._position = header.body
        self._crc = chain_at_body(header, hard_state, mark)
        self._unsynced = self._settled = False

    def _write(self) -> None:
        if self._parts:
            try:
                self._file.write(b"".join(self._parts), self._offset)
            except OSError as error:
                raise self._fail("write the log", error) from error
            self._parts.clear()
            self._offset = self._position
            self._unsynced = True

    def _refuse_if_failed(self) -> None:
        if self._failed:
            raise StorageFailedError(f"refused after an earlier failure: {self._failed}")

    def _fail(self, operation: str, error: OSError) -> StorageFailedError:
        self._failed = f"{operation}: {error}"
        mark_suspect(self._disk, self._failed)
        return StorageFailedError(operation, error)
