"""Replay of a write-ahead log: it restores the member's state from the bytes of the segments. It does no I/O.

Invariant: the result is the state that the log had after one of its records. This state includes all records that are
known to be durable. If no such state can be restored, the error is WalCorruptError.

Even a record with a correct checksum is refused if it contradicts earlier records. This is the case if the term
decreases, an index is missing, or an entry has a higher term than the hard state.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass, field

from balancer.cluster.engine.log_entry import Entry, EntryKind, HardState, Slot, SnapshotMark
from balancer.cluster.storage.errors import WalCorruptError
from balancer.cluster.storage.wal_record import (
    HEADER_SIZE,
    SMALLEST,
    Identity,
    Record,
    Replaces,
    SegmentHeader,
    Type,
    decode,
    decode_ballot,
    decode_header,
    decode_mark,
    decode_vote,
    segment_name,
    sequence_of,
)
from balancer.cluster.storage.wal_tail import end_of_tail, written_end

_KINDS = {int(kind): kind for kind in EntryKind}


@dataclass(slots=True)
class Replayed:
    """The log as it was read. `entries` begin at `first_index`. A log with `slots` has no `entries`.

    `marks` are the snapshots from which the log continues, the newest last. If a snapshot replaced the log, `marks`
    does not contain the older snapshots.
    """

    hard_state: HardState
    first_index: int
    entries: list[Entry] = field(default_factory=list)
    marks: list[SnapshotMark] = field(default_factory=list)
    slots: dict[int, Slot] = field(default_factory=dict)  # by index
    last_slot: int = 0  # the highest index in `slots`

    @property
    def last_index(self) -> int:
        return max(self.first_index - 1 + len(self.entries), self.last_slot)


@dataclass(frozen=True, slots=True)
class Tail:
    """The position where writing continues: at `offset` in the last segment.

    `crc` is the start value for the next record. The bytes from `offset` to `end` belong to a torn write. If the
    previous segment lacks its END record, `unfinished` is the offset for that record. `firsts` has the first index of
    each segment.
    """

    header: SegmentHeader
    offset: int
    crc: int
    end: int
    unfinished: int | None
    firsts: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Recovered:
    """The state that a log contains: the newest snapshot, and the entries or slots after it.

    The index of `mark` is 0 if there is no snapshot. `hard_state.commit` is at least `mark.index`. `cut` is the number
    of bytes that were removed from the end as a torn write.
    """

    hard_state: HardState
    mark: SnapshotMark
    entries: tuple[Entry, ...]
    cut: int
    replayed: Replayed = field(repr=False)
    slots: tuple[Slot, ...] = ()  # sorted by index

    @property
    def without_gaps(self) -> list[Entry]:
        """Return the committed entries after the snapshot, and the entries that a single leader proposed after them.

        After `hard_state.commit`, the list ends at the first gap, change of the ballot, or decrease of the term.
        """
        entries = list(self.entries)
        ballot = next((slot.ballot for slot in self.slots if slot.entry.index > self.hard_state.commit), 0)
        for index, slot in enumerate(self.slots, self.mark.index + 1):
            if slot.entry.index != index or slot.entry.term < (entries[-1].term if entries else self.mark.term):
                break
            if index > self.hard_state.commit and slot.ballot != ballot:
                break
            entries.append(slot.entry)
        return entries

    def from_mark(self, mark: SnapshotMark) -> Recovered:
        """Return the state from the snapshot `mark` on. Use this if a newer snapshot cannot be read.

        Raise ValueError if `mark` is not in `replayed.marks`, or if the log does not reach back to this snapshot.
        """
        if mark not in self.replayed.marks or mark.index < self.replayed.first_index - 1:
            raise ValueError(f"the log begins with entry {self.replayed.first_index}, not at the snapshot {mark.index}")
        return recovered_from(self.replayed, mark, self.cut)


def recovered_from(replayed: Replayed, mark: SnapshotMark, cut: int) -> Recovered:
    """Return the state from the snapshot `mark` on."""
    hard_state = replayed.hard_state
    # The commit index in the log can be lower than `mark.index`, but only if the snapshot came from the leader.
    if hard_state.commit < mark.index:
        hard_state = HardState(hard_state.term, hard_state.vote, mark.index)
    entries = replayed.entries[mark.index + 1 - replayed.first_index :]
    slots = tuple(replayed.slots[index] for index in sorted(replayed.slots) if index > mark.index)
    return Recovered(hard_state, mark, tuple(entries), cut, replayed, slots)


def segments(names: Sequence[str]) -> list[int]:
    """Return the numbers of the segments among these files, in order. Raise WalCorruptError if one is missing."""
    numbers = sorted(number for number in map(sequence_of, names) if number is not None)
    for before, number in itertools.pairwise(numbers):
        if number != before + 1:
            raise WalCorruptError(segment_name(before + 1), 0, "this file", "none")
    return numbers


def replay(files: Sequence[tuple[str, bytes]], identity: Identity | None = None) -> tuple[Replayed, Tail]:
    """Read the segments, which must be in order and without gaps. O(bytes). `identity` must own the log."""
    reader = _Reader(identity)
    for at, (name, data) in enumerate(files):
        reader.segment(name, data, last=at == len(files) - 1, second_last=at == len(files) - 2)
    if reader.state is None or reader.tail is None:
        raise WalCorruptError(segment_name(0), 0, "a segment", "none")
    _check_end(reader.state, reader.tail)
    return reader.state, reader.tail


def _check_end(state: Replayed, tail: Tail) -> None:
    name = segment_name(tail.header.sequence)
    mark = state.marks[-1]
    if mark.index < state.first_index - 1:
        raise WalCorruptError(name, tail.offset, f"entries from {mark.index + 1}", f"from {state.first_index}")


class _Reader:
    """Reads the segments one after the other."""

    def __init__(self, identity: Identity | None) -> None:
        self.identity = identity
        self.state: Replayed | None = None
        self.tail: Tail | None = None
        self.crc = 0
        self.unfinished: int | None = None
        self.firsts: list[int] = []

    def segment(self, name: str, data: bytes, *, last: bool, second_last: bool) -> None:
        """Read the next segment."""
        header = decode_header(name, data, len(data))
        self._check_header(header, name)
        self.firsts.append(header.first_index)
        records, stop, crc = decode(data, header.body, self._repeated(header, data, name))
        ended = bool(records) and records[-1][0] == Type.END
        if self.unfinished is not None and written_end(data) > header.body:
            before = segment_name(header.sequence - 1)
            raise WalCorruptError(before, self.unfinished, "an END record, since the next segment has records", "none")
        self._apply(records[: len(records) - ended], header, name)
        if ended and last:
            raise WalCorruptError(
                segment_name(header.sequence + 1), 0, "this file, since the previous segment is complete", "none"
            )
        if last:
            self.tail = Tail(
                header, stop, crc, end_of_tail(data, header, stop, name), self.unfinished, tuple(self.firsts)
            )
        elif not ended:
            # The next segment exists, but this segment has no END record. A crash can cause this only between the
            # creation of the last segment and the writing of the END record. The chain of checksums shows whether any
            # other record is missing.
            if not second_last or written_end(data) > stop + SMALLEST:
                raise WalCorruptError(name, stop, "a valid record", "a damaged one")
            self.unfinished = stop
        else:
            crc = int.from_bytes(data[records[-1][5] - 4 : records[-1][5]], "little")
        self.crc = crc

    def _check_header(self, header: SegmentHeader, name: str) -> None:
        if self.identity is None:
            self.identity = header.identity
        if header.identity != self.identity:
            raise WalCorruptError(name, 0, f"a log of {self.identity}", f"one of {header.identity}")
        if self.state is not None and (header.previous_crc, header.first_index) != (
            self.crc,
            self.state.last_index + 1,
        ):
            raise WalCorruptError(
                name, 0, "the segment that follows the previous one", "another one: the chain is broken"
            )

    def _repeated(self, header: SegmentHeader, data: bytes, name: str) -> int:
        """Read the state that a segment repeats at its beginning, and return the crc after these records.

        If the state is already known from earlier segments, check that both states are equal.
        """
        records, stop, crc = decode(data[: header.body], HEADER_SIZE, header.crc)
        state = Replayed(HardState(), header.first_index)
        if stop != header.body or [record[0] for record in records] != [Type.HARD_STATE, Type.SNAPSHOT]:
            raise WalCorruptError(name, stop, "the state at the segment's beginning", "something else")
        try:
            (_, _, commit, term, vote, _), (_, _, index, mark_term, membership, _) = records
            state.hard_state = HardState(term, decode_vote(vote), commit)
            state.marks.append(decode_mark(index, mark_term, membership))
        except ValueError as error:
            raise WalCorruptError(name, stop, "a record that can be read", str(error)) from error
        if self.state is None:
            self.state = state
        elif (state.hard_state, state.marks[-1]) != (self.state.hard_state, self.state.marks[-1]):
            raise WalCorruptError(name, stop, "the state at the end of the previous segment", "another one")
        return crc

    def _apply(self, records: list[Record], header: SegmentHeader, name: str) -> None:
        state = self.state
        assert state is not None
        for record in records:
            try:
                _apply(state, record, header)
            except ValueError as error:
                raise WalCorruptError(
                    name, record[5], "a record that can follow the previous ones", str(error)
                ) from error


def _apply(state: Replayed, record: Record, header: SegmentHeader) -> None:
    """Add the effect of a record to `state`. Raise ValueError if the record contradicts earlier records."""
    type_, kind, index, term, data, offset = record
    if state.slots and type_ in (Type.ENTRY, Type.TRUNCATE):
        raise ValueError("a record for entries in a log of slots")
    if type_ == Type.ENTRY:
        _append(state, Entry(index, term, _KINDS.get(kind, EntryKind.COMMAND), data), kind)
    elif type_ == Type.SLOT:
        ballot, data = decode_ballot(data)
        _put_slot(state, Slot(ballot, Entry(index, term, EntryKind(kind), data)))
    elif type_ == Type.HARD_STATE:
        _set_hard_state(state, HardState(term, decode_vote(data), index))
    elif type_ == Type.SNAPSHOT:
        _mark(state, decode_mark(index, term, data), Replaces(kind))
    elif type_ == Type.TRUNCATE:
        _truncate(state, index)
    elif type_ != Type.FILL and (type_, index, term) != (Type.SEAL, offset, int.from_bytes(header.token, "little")):
        raise ValueError(f"a record of type {type_}")


def _truncate(state: Replayed, index: int) -> None:
    if not state.hard_state.commit < index <= state.last_index:
        raise ValueError(
            f"entries from {index} on are removed, but those up to {state.hard_state.commit} are committed"
        )
    if index < state.first_index:  # the first entries were in a segment that was removed later
        state.first_index = index
        state.entries.clear()
    else:
        del state.entries[index - state.first_index :]


def check_entries(entries: Sequence[Entry], last_index: int, last_term: int, state: HardState) -> None:
    """Raise ValueError unless these entries can continue a log or replace its last entries.

    `last_index`, `last_term` and `state` describe the end of that log.
    """
    index = entries[0].index
    term = last_term if index == last_index + 1 else 0
    for entry in entries:
        if entry.index != index or entry.term < term:
            raise ValueError(
                f"entry {entry.index} of term {entry.term} where entry {index} of term {term} or later is expected"
            )
        index += 1
        term = entry.term
    if term > state.term:
        raise ValueError(f"an entry of term {term} while the term is {state.term}")


def _append(state: Replayed, entry: Entry, kind: int) -> None:
    before = state.entries[-1].term if state.entries else 0
    if entry.index != state.last_index + 1 or not before <= entry.term <= state.hard_state.term or kind not in _KINDS:
        raise ValueError(f"entry {entry.index} of term {entry.term} and kind {kind} after {state.last_index}")
    state.entries.append(entry)


def check_slot(slot: Slot, commit: int, term: int) -> None:
    """Raise ValueError if `slot` must not be written. `commit` and `term` are the current values of the log."""
    entry = slot.entry
    if entry.index <= commit or not entry.term <= slot.ballot <= term:
        raise ValueError(
            f"slot {entry.index} with term {entry.term} and ballot {slot.ballot}, but the term is {term}, and "
            f"{commit} is committed"
        )


def _put_slot(state: Replayed, slot: Slot) -> None:
    if state.entries:
        raise ValueError("a slot in a log of entries")
    check_slot(slot, state.hard_state.commit, state.hard_state.term)
    state.slots[slot.entry.index] = slot
    state.last_slot = max(state.last_slot, slot.entry.index)


def _set_hard_state(state: Replayed, new: HardState) -> None:
    old = state.hard_state
    voted_again = new.term == old.term and old.vote not in (0, new.vote)
    if new.term < old.term or voted_again or not old.commit <= new.commit <= state.last_index:
        raise ValueError(f"{new} cannot follow {old}")
    state.hard_state = new


def _mark(state: Replayed, mark: SnapshotMark, replaces: Replaces) -> None:
    if replaces is not Replaces.NOTHING:
        if mark.index < state.hard_state.commit or mark.term > state.hard_state.term:
            raise ValueError(f"a snapshot of entry {mark.index} replaces the log, but is older than {state.hard_state}")
        if replaces is Replaces.EVERYTHING:
            state.first_index = mark.index + 1
            state.entries.clear()
            state.slots.clear()
            state.last_slot = 0
        elif state.entries or state.last_index <= mark.index:
            raise ValueError(f"a snapshot of entry {mark.index} keeps later slots, but the log has none")
        state.marks = [mark]
        return
    at = mark.index - state.first_index
    known = 0 <= at < len(state.entries)
    if mark.index > state.hard_state.commit or (known and state.entries[at].term != mark.term):
        raise ValueError(f"a snapshot of entry {mark.index} (term {mark.term}) contradicts {state.hard_state}")
    state.marks.append(mark)
