"""`python -m tests.fuzz.peer_messages`: a member with Paxos gets messages that no correct member would send.

Each input has a number, and its number and the seed make it again. It is a follower, a candidate or a leader, and a
series of messages that pass the checks of frames. Their numbers are close to the member's own numbers, or extreme.
What must hold:
- the engine raises nothing but SafetyBrokenError;
- its work ends, and one message causes only a limited number of proposals;
- the write-ahead log accepts each Ready, and other members can decode each message.
"""

import sys
import zlib
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, get_args
from unittest.mock import patch

import msgspec

from balancer.cluster.engine.limits import Limits
from balancer.cluster.engine.log_entry import Entry, EntryKind, Membership, Slot, SnapshotMark
from balancer.cluster.engine.membership import encode as encode_membership
from balancer.cluster.engine.ready import Ready
from balancer.cluster.engine.refusals import RefusedError, SafetyBrokenError
from balancer.cluster.paxos import message, phase_two
from balancer.cluster.paxos.state import State
from balancer.cluster.peers.frames import INT_MAX, FrameError, decode_frame, encode
from balancer.cluster.storage.wal import Wal
from balancer.cluster.storage.wal_record import Identity
from tests.fuzz.findings import check
from tests.fuzz.numbered import Campaign
from tests.support.cluster.simulated_disk import SimulatedDisk
from tests.unit.cluster.engine import memory
from tests.unit.cluster.paxos.alone import Alone

LIMITS = Limits(backlog_max=20, kept_entries_max=1, chunk_bytes=8, append_bytes_max=100)
STEPS = 40
PROPOSALS_MAX = 1_000
"""More proposals in one step than `LIMITS` and `STEPS` explain."""

_KINDS: tuple[type[message.Message], ...] = get_args(message.Message)


# ---- messages


def paxos_message(rng: Random, sender: int, to: int, ballot: int, near: int) -> message.Message:
    """Return a message of any kind that passes the checks of frames. Most of its slots are close to `near`."""
    kind = rng.choice(_KINDS)
    chosen = _number(rng, near) if rng.random() < 0.3 else near
    envelope = {"sender": sender, "to": to, "term": ballot, "chosen": chosen}
    first = min(max(_number(rng, near + 1), 1), INT_MAX - 9)
    if kind is message.Accept or kind is message.Fetched:
        return kind(tuple(_entry(rng, first + at, ballot) for at in range(rng.randrange(4))), **envelope)
    if kind is message.Promise:
        indexes = sorted({index for _ in range(rng.randrange(4)) if (index := _number(rng, near + 2)) > chosen})
        entries = [_entry(rng, index, ballot) for index in indexes]
        slots = tuple(Slot(rng.choice((entry.term, ballot)), entry) for entry in entries)
        return message.Promise(slots, rng.random() < 0.2, **envelope)
    mark = SnapshotMark(first, _term(rng, ballot), _membership(rng))
    if kind is message.Fetch:
        return message.Fetch(rng.choice((None, mark)), _number(rng, 0), **envelope)
    if kind is message.FetchedChunk:
        file = memory.State(mark.index).dump()
        offset, end = rng.choice(((0, len(file)), (0, 5), (5, len(file)), (0, 0)))
        return message.FetchedChunk(mark, offset, len(file), file[offset:end], zlib.crc32(file[offset:end]), **envelope)
    fields: dict[str, Any] = {
        field.name: rng.random() < 0.8 if field.type is bool else _number(rng, rng.choice((0, near)))
        for field in msgspec.structs.fields(kind)
    }
    return kind(**fields | envelope)


def _number(rng: Random, near: int) -> int:
    if rng.random() < 0.03:
        return rng.choice((0, 2**31, 2**62, INT_MAX))
    return min(max(near + rng.choice((-2, -1, 0, 0, 0, 1, 1, 2, 5)), 0), INT_MAX)


def _term(rng: Random, ballot: int) -> int:
    return rng.choice((1, max(ballot - 1, 1), ballot, ballot))


def _entry(rng: Random, index: int, ballot: int) -> Entry:
    if rng.random() < 0.15:
        data = encode_membership(_membership(rng)) if rng.random() < 0.9 else b"\xc1"
        return Entry(index, _term(rng, ballot), EntryKind.MEMBERSHIP, data)
    return Entry(index, _term(rng, ballot), EntryKind.COMMAND, rng.randbytes(rng.choice((0, 1, 40))))


def _membership(rng: Random) -> Membership:
    return Membership(*rng.choice((((1, 2, 3),), ((1, 2), (3,)), ((1,),), ((2, 3), (1,)), ((1, 2, 3, 4),), ())))


# ---- judging


class Target(Alone):
    """A member that also writes a real write-ahead log, and checks the messages that it sends."""

    def __init__(self) -> None:
        self._wal = Wal.create(SimulatedDisk(), Identity(7, 1, bytes(16)), segment_bytes=1 << 14)
        self._readys = 0
        super().__init__(limits=LIMITS, election_ticks=4)

    def _check_taken(self, ready: Ready) -> None:
        self._readys += 1
        check(self._readys < 50 * STEPS, "the work does not end")
        self._wal.append(ready.hard_state, ready.entries, ready.snapshot, ready.slots)
        for sent in (*ready.messages, *ready.messages_after_sync):
            try:
                decode_frame(encode(sent))
            except FrameError as error:  # the number after the highest one is out of range, which harms no member
                check(str(INT_MAX + 1) in repr(sent), f"the member sends {sent}: {error}")


def _counting(propose: Callable[[State, Entry], None]) -> Callable[[State, Entry], None]:
    count = 0

    def counted(state: State, entry: Entry) -> None:
        nonlocal count
        count += 1
        check(count < PROPOSALS_MAX, "the proposals do not end")
        propose(state, entry)

    return counted


def _step(rng: Random, member: Target) -> None:
    """Pass a message to the member, or do what a driver does."""
    node, status = member.node, member.node.status()
    if rng.random() < 0.7:
        ballot = max(status.term + rng.choice((-1, *[0] * 12, 1)) if rng.random() < 0.995 else 2**62, 1)
        sender = status.leader if status.leader > 1 else rng.choice((2, 2, 3, 4))
        sent = paxos_message(rng, sender, 1, ballot, rng.choice((status.commit, status.commit, status.last_index)))
        with suppress(FrameError):
            node.step(decode_frame(encode(sent)))  # type: ignore[arg-type]
    else:
        deeds: tuple[Callable[[], object], ...] = (
            node.tick,
            node.read_index,
            member.snapshot,
            member.run_for_leader,
            lambda: node.propose(b"x"),
            lambda: node.transfer_leadership(2),
        )
        member.work()
        with suppress(RefusedError):
            rng.choice(deeds)()
    if rng.random() < 0.7:
        member.work()


def judge(seed: int, number: int) -> str:
    """Make and run the input with this number. Returns its label. Raises FindingError or any other exception."""
    rng = Random((seed << 64) + number)
    member = Target()
    beginnings: dict[str, Callable[[], object]] = {
        "follower": member.output,
        "candidate": member.run_for_leader,
        "leader": member.win,
    }
    role = rng.choice(list(beginnings))
    beginnings[role]()
    try:
        for _ in range(STEPS):
            with patch.object(phase_two, "propose", _counting(phase_two.propose)):
                _step(rng, member)
    except SafetyBrokenError:
        return f"{role}: stops"
    return f"{role}: goes on"


CAMPAIGN = Campaign("tests.fuzz.peer_messages", judge)

if __name__ == "__main__":
    sys.exit(CAMPAIGN.main(__doc__))
