"""The format of the data between members: frames, their content and their signatures (seals). No I/O.

Invariant: a frame is `length u32 | payload | mac`, little-endian. `length` is the number of bytes that follow it. The
payload is msgpack with a tag. A frame has a mac only if the members share a secret. Any other data raises FrameError
and ends the connection. Frames never contain pickled objects: a frame can only become one of the structures below.
"""

import hashlib
import hmac
import struct
from collections.abc import Callable
from operator import attrgetter
from typing import Annotated, Any, Literal, get_args

import msgspec

from balancer.cluster.engine.interface import EngineName
from balancer.cluster.engine.log_entry import SnapshotMark
from balancer.cluster.engine.ready import Envelope
from balancer.cluster.paxos import message as paxos
from balancer.cluster.raft import message as raft
from balancer.errors import BalancerError

# In bytes. A message with entries has about 1 MiB, or a single entry of up to 2 MiB. A snapshot chunk has 256 KiB.
FRAME_MAX = 2 * 1024 * 1024 + 4096
MAC_SIZE = 16
INT_MAX = 2**63 - 1
ADDRESS_MAX = 300  # characters

_LENGTH = struct.Struct("<I")
_NUMBER = struct.Struct("<Q")

Uuid = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
Name = Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
Address = Annotated[str, msgspec.Meta(min_length=1, max_length=ADDRESS_MAX)]
Number = Annotated[int, msgspec.Meta(ge=0, le=INT_MAX)]
# A number that a client has chosen. It may be negative.
Given = Annotated[int, msgspec.Meta(ge=-INT_MAX - 1, le=INT_MAX)]
Words = Annotated[str, msgspec.Meta(max_length=4096)]


class FrameError(BalancerError):
    """The received data is not a valid frame, or this frame is not allowed here. The message has the reason."""


class Forward(msgspec.Struct, frozen=True, array_like=True, tag="forward"):
    """A command that a follower forwards to the leader. The follower gets the answer when it applies the command."""

    request_id: Number
    command: bytes


class ForwardReply(msgspec.Struct, frozen=True, array_like=True, tag="forwarded"):
    """Whether the leader proposed the command. If not, `leader` is the member to ask instead, or 0 if it is unknown."""

    request_id: Number
    accepted: bool
    leader: Number = 0
    error: Words = ""


class KeepAlive(msgspec.Struct, frozen=True, array_like=True, tag="keep_alive"):
    """A lease renewal that a follower forwards to the leader. Without `renew`, it only asks for the remaining time."""

    request_id: Number
    lease: Given
    renew: bool = True


class KeepAliveReply(msgspec.Struct, frozen=True, array_like=True, tag="kept_alive"):
    """The seconds that the lease has left, or 0 if it does not exist. If `error` is set, nothing was changed."""

    request_id: Number
    ttl: Number
    error: Words = ""


type ChangeKind = Literal["add", "remove", "promote", "transfer", "publish"]


class Change(msgspec.Struct, frozen=True, array_like=True, tag="change"):
    """A change of the membership that a follower forwards to the leader.

    `address` is the address of the new member, or the URL to publish.
    """

    request_id: Number
    kind: ChangeKind
    member: Given = 0
    address: Annotated[str, msgspec.Meta(max_length=ADDRESS_MAX)] = ""


class ChangeReply(msgspec.Struct, frozen=True, array_like=True, tag="changed"):
    """The answer to a `Change`. `error` has the reason why the change has not taken effect, or ""."""

    request_id: Number
    error: Words = ""


class Listed(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A member as a configuration file lists it."""

    name: Name
    address: Address


class Member(msgspec.Struct, frozen=True, array_like=True):
    """A member of a cluster. `uuid` identifies its data directory: 16 random bytes, drawn when it was created."""

    node_id: Number
    name: Name
    address: Address
    uuid: Uuid


class Place(msgspec.Struct, frozen=True):
    """Where a member runs after `moves` confirmed moves."""

    moves: int
    name: str
    address: str

    def bars(self, moves: int, address: str) -> bool:
        """Whether a process that has this member's identity, after `moves` and at `address`, was left behind."""
        return self.moves > moves or (self.moves == moves > 0 and self.address != address)


class Move(msgspec.Struct, frozen=True, array_like=True):
    """The data directory of the member `former` is at `address` now, and an operator may confirm that."""

    former: Member
    address: Address


class Ask(msgspec.Struct, frozen=True, array_like=True, tag="ask"):
    """Asks a member for its identity. Members ask this before they belong to a cluster.

    With an automatic membership, the sender names its `address`. If it has `begun`, `cluster_id` is its own cluster.
    Otherwise, it is the cluster that the sender wants to join, or 0. The previous release ignores the fields after
    `begun`.
    """

    name: Name
    uuid: Uuid
    wants_clients: bool = False
    address: Annotated[str, msgspec.Meta(max_length=ADDRESS_MAX)] = ""
    cluster_id: Number = 0
    begun: bool = False
    stops: bool = False  # the sender wants to stop, and offers its vote
    moves: Number = 0  # of the sender's origin
    move: Move | None = None  # of the sender, if it waits for a confirmation
    confirms: Move | None = None  # of the receiver; an operator has confirmed it


class RestoredFrom(msgspec.Struct, frozen=True, array_like=True):
    """The backup from which a new cluster is founded. `digest` identifies the file.

    The new cluster raises the revision of the backup by `jump`.
    """

    digest: Uuid
    jump: Number


class Answer(msgspec.Struct, frozen=True, array_like=True, tag="answer"):
    """The identity of a member. `cluster_id` 0 means that its data directory is empty.

    If the member has not `begun`, it has agreed to found this cluster with `members`. If it has begun, `members` are
    the members that it knows now. `listed` has the members of its configuration file, sorted. `applied` is the log
    index at which the cluster had these `members`, or 0 if this index is unknown. `backup` is set if the member founds
    a cluster from a backup. `disk_wait_ms` is the time for which the present operation of its disk has lasted.
    `clients` has the address and user of each connected ZooKeeper session, if the question wants them.
    """

    name: Name
    uuid: Uuid
    cluster_id: Number = 0
    begun: bool = False
    members: tuple[Member, ...] = ()
    listed: tuple[Listed, ...] = ()
    join: bool = False
    applied: Number = 0
    backup: RestoredFrom | None = None
    disk_wait_ms: Number = 0
    clients: dict[Number, tuple[Words, Words]] | None = None
    unused: Number = 0  # holds the position of the next fields
    links: tuple[Number, ...] | None = None  # the members to which it is connected in both directions
    slow_sync_ms: Number = 0
    seeds: tuple[Address, ...] = ()  # the listed addresses, if its membership is automatic
    founds: bool = False  # whether it would found a cluster with them now
    leader: Annotated[str, msgspec.Meta(max_length=ADDRESS_MAX)] = ""  # the address of its leader, if it has `seeds`
    # The previous release sends none of the following fields.
    follows_moves: bool = False  # whether it finds a member at its new address, and bars the old one
    holds: bool = False  # a member that `stops` should wait, because a vote is moving
    former: Uuid | None = None  # the member whose data directory it has, before it has begun
    moves: tuple[Move, ...] = ()  # the unconfirmed moves that it knows at first hand
    is_superseded: bool = False  # the log has given the place of the asking member to its disk at another address
    seen_at: dict[Address, Words] = {}  # the IP addresses of the members with host names (names.py)


Message = raft.Message | paxos.Message
_Request = Forward | ForwardReply | KeepAlive | KeepAliveReply | Change | ChangeReply
type Frame = Envelope | _Request
ENGINE_MESSAGES: dict[type, EngineName] = {
    **dict.fromkeys(get_args(raft.Message), "raft"),
    **dict.fromkeys(get_args(paxos.Message), "paxos"),
}
"""The engine to which each type of message belongs."""


encode: Callable[[object], bytes] = msgspec.msgpack.Encoder().encode
_decode_frame: Callable[[bytes], Frame] = msgspec.msgpack.Decoder(Message | _Request).decode


def decoder(kinds: Any) -> Callable[[bytes], Any]:
    """Return a function that decodes a payload into one of the structures in `kinds`, or raises FrameError."""
    decode = msgspec.msgpack.Decoder(kinds).decode

    def decode_payload(payload: bytes) -> Any:
        return _decoded(decode, payload)

    return decode_payload


def _decoded[T](decode: Callable[[bytes], T], payload: bytes) -> T:
    # Besides its own errors, msgspec raises UnicodeDecodeError (a ValueError), and RecursionError for deep nesting.
    try:
        return decode(payload)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        # The message can quote the sender's text, with its control characters.
        raise FrameError(f"a frame cannot be decoded: {str(error)[:200]!r}") from None


def decode_frame(payload: bytes) -> Frame:
    """Decode and check a payload: numbers must be in range, and entries consecutive. Raises FrameError. O(bytes)."""
    frame = _decoded(_decode_frame, payload)
    kind = type(frame)
    if kind in ENGINE_MESSAGES:
        numbers = _NUMBERS_OF[kind](frame)
        if min(numbers) < 0 or max(numbers) > INT_MAX:
            raise FrameError(f"a number out of range in {kind.__name__}")
        if check := _CHECKS.get(kind):
            check(frame)
    return frame


def _numbers_of(kind: type[msgspec.Struct]) -> Callable[[object], tuple[int, ...]]:
    return attrgetter(*(field.name for field in msgspec.structs.fields(kind) if field.type is int))


_NUMBERS_OF: dict[type, Callable[[object], tuple[int, ...]]] = {kind: _numbers_of(kind) for kind in ENGINE_MESSAGES}


def _check_entries(append: raft.Append) -> None:
    index, term = append.previous_index, append.previous_term
    for entry in append.entries:
        index += 1
        if entry.index != index or not term <= entry.term <= append.term or entry.term < 1:
            raise FrameError(f"an Append has entry {entry.index} (term {entry.term}) where entry {index} is expected")
        term = entry.term
    if index > INT_MAX:
        raise FrameError("a number out of range in Append")


def _check_values(message: paxos.Accept | paxos.Fetched) -> None:
    if not message.entries:
        return
    for index, entry in enumerate(message.entries, max(message.entries[0].index, 1)):
        if entry.index != index or index > INT_MAX or not 1 <= entry.term <= message.term:
            raise FrameError(f"a message has entry {entry.index} (term {entry.term}) where entry {index} is expected")


def _check_promise(promise: paxos.Promise) -> None:
    index = promise.chosen
    for slot in promise.slots:
        if not index < slot.entry.index <= INT_MAX or not 1 <= slot.entry.term <= slot.ballot <= promise.term:
            raise FrameError(f"a Promise has slot {slot.entry.index} with ballot {slot.ballot} after slot {index}")
        index = slot.entry.index


def _check_fetch(fetch: paxos.Fetch) -> None:
    if fetch.mark is not None:
        _check_mark(fetch.mark, "Fetch")


def _check_chunk(chunk: raft.SnapshotChunk | paxos.FetchedChunk) -> None:
    _check_mark(chunk.mark, type(chunk).__name__)
    if chunk.offset + len(chunk.data) > chunk.size:
        raise FrameError(f"a part of a snapshot ends after the snapshot's {chunk.size} bytes")


def _check_mark(mark: SnapshotMark, message_name: str) -> None:
    numbers = (mark.index, mark.term, *mark.membership.voters, *mark.membership.learners)
    if min(numbers) < 0 or max(numbers) > INT_MAX:
        raise FrameError(f"a number out of range in {message_name}")


_CHECKS: dict[type, Callable[[Any], None]] = {
    raft.Append: _check_entries,
    raft.SnapshotChunk: _check_chunk,
    paxos.Accept: _check_values,
    paxos.Fetched: _check_values,
    paxos.Promise: _check_promise,
    paxos.Fetch: _check_fetch,
    paxos.FetchedChunk: _check_chunk,
}


class Seal:
    """Signs the frames of one direction of one connection. Each signature includes the number of the frame.

    So the verification fails if a frame was changed, omitted, repeated or reordered, or if it comes from another
    connection or direction. The signature is a keyed BLAKE2b (RFC 7693) of direction, number and payload. It does not
    hide the content; TLS does that.
    """

    __slots__ = ("_hash", "_number")

    def __init__(self, key: bytes, direction: bytes) -> None:
        self._hash = hashlib.blake2b(direction, key=key, digest_size=MAC_SIZE)
        self._number = 0

    def mac(self, payload: bytes) -> bytes:
        """Return the signature of the next frame. O(bytes)."""
        keyed = self._hash.copy()
        keyed.update(_NUMBER.pack(self._number))
        keyed.update(payload)
        self._number += 1
        return keyed.digest()

    def verify(self, payload: bytes, mac: bytes) -> bool:
        """Whether `mac` is the signature of `payload` as the next frame. The comparison takes constant time."""
        return hmac.compare_digest(self.mac(payload), mac)


def frame_bytes(payload: bytes, seal: Seal | None) -> bytes:
    if seal is None:
        return _LENGTH.pack(len(payload)) + payload
    return b"".join((_LENGTH.pack(len(payload) + MAC_SIZE), payload, seal.mac(payload)))


class FrameReader:
    """Splits received data into payloads and verifies each payload.

    It keeps at most one frame and the last piece of data. `limit` is the maximum size of a frame. The size is checked
    before the rest of the frame arrives. Both `limit` and `seal` may change between two frames.
    """

    __slots__ = ("_data", "_position", "limit", "seal")

    def __init__(self, limit: int, seal: Seal | None = None) -> None:
        self.limit = limit
        self.seal = seal
        self._data: bytes | bytearray = b""
        self._position = 0

    @property
    def held(self) -> int:
        """The number of received bytes that `take` has not returned yet."""
        return len(self._data) - self._position

    def feed(self, data: bytes) -> None:
        """Add received data. Then call `take` until it returns None. O(bytes)."""
        if not self.held:
            # The usual case: the previous data ended with a complete frame, so there is nothing to join.
            self._data, self._position = data, 0
            return
        if isinstance(self._data, bytes):
            self._data = bytearray(self._data[self._position :])
        else:
            del self._data[: self._position]
        self._position = 0
        self._data += data

    def take(self) -> bytes | None:
        """Return the next payload, or None if more data is needed. Do not use this reader after a FrameError."""
        held = len(self._data) - self._position
        if held < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(self._data, self._position)
        overhead = 0 if self.seal is None else MAC_SIZE
        if not overhead < length <= self.limit + overhead:
            raise FrameError(f"a frame has {length} bytes; {overhead + 1} to {self.limit + overhead} are allowed")
        if held < _LENGTH.size + length:
            return None
        start = self._position + _LENGTH.size
        end = start + length
        self._position = end
        # A slice of `bytes` copies the data once. A slice of a bytearray must also be converted, which copies the data
        # again. A memoryview avoids this second copy.
        view = self._data if type(self._data) is bytes else memoryview(self._data)
        payload = bytes(view[start : end - overhead])
        if self.seal is not None and not self.seal.verify(payload, bytes(view[end - overhead : end])):
            raise FrameError("a frame has a wrong mac: it is not the next frame that the peer sent on this connection")
        return payload
