"""Snapshot of the whole state as bytes. It is written and read in slices, so that other work can be done in between.

A snapshot starts with MAGIC, which contains the number of the format. Blocks follow. Each block consists of a length (4
bytes, big-endian) and that many bytes of msgpack. `_SECTIONS` defines the order of the blocks. If there never were
users or roles, the snapshot has no block for them. The same holds for ZooKeeper's tree.

The last block has two checks: a digest of all earlier bytes, and the hash of the state. The reader computes the hash
again from the state that it restored. This reveals damage as well as bugs in writing and reading.
"""

from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b
from struct import Struct
from typing import Annotated, get_args

import msgspec

from balancer.cluster.store.command import Number, Result
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.responses import KeyValue
from balancer.cluster.store.revision_log import RevisionLog
from balancer.cluster.store.sessions import Answer, Session
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.tree import tree
from balancer.cluster.store.users import FIRST_REVISION, SavedUsers
from balancer.errors import BalancerError

MAGIC = b"balancer state 1\n"
BLOCK = 64 * 1024
"""A block ends once it has about this many bytes. Writing or reading a block takes about a millisecond."""

BLOCK_MAX = 64 * 1024 * 1024
"""The maximum size of a block in bytes. A valid block exceeds BLOCK by at most one version or one answer."""

_LENGTH = Struct(">I")
Signed = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
type _Version = tuple[bytes, Number, Number, Number, bytes, Signed]


class SnapshotError(BalancerError):
    """The bytes are not a snapshot, are damaged or have another format."""


class _Head(msgspec.Struct, frozen=True, array_like=True, tag="head"):
    applied_index: Number
    applied_term: Number
    quota: Number
    compacted: Signed
    log_first: Number


class _Leases(msgspec.Struct, frozen=True, array_like=True, tag="leases"):
    leases: list[tuple[Signed, Number]]


class _Bases(msgspec.Struct, frozen=True, array_like=True, tag="bases"):
    versions: list[_Version]


class _Log(msgspec.Struct, frozen=True, array_like=True, tag="log"):
    """Changes in order, each with the number of its revision. A revision may continue in the next block."""

    versions: list[_Version]


class _Sessions(msgspec.Struct, frozen=True, array_like=True, tag="sessions"):
    """(number, answered_below) of each session, starting with the least recently used."""

    sessions: list[tuple[Number, Number]]


class _Answers(msgspec.Struct, frozen=True, array_like=True, tag="answers"):
    """(session, seq, code, message, answer) of each answer. `code` is 0 if the command was not refused."""

    answers: list[tuple[Number, Number, int, str, Result | None]]


class _TreeHead(msgspec.Struct, frozen=True, array_like=True, tag="tree"):
    zxid: Number


class _TreeSessions(msgspec.Struct, frozen=True, array_like=True, tag="tree sessions"):
    sessions: list[tuple[Number, tree.Session]]


class _Nodes(msgspec.Struct, frozen=True, array_like=True, tag="nodes"):
    nodes: list[tuple[str, tree.Node]]


class _End(msgspec.Struct, frozen=True, array_like=True, tag="end"):
    """`content` is a digest of all bytes before this block. `hash` is the hash of the state."""

    hash: bytes
    content: bytes


_TreeBlock = _TreeHead | _TreeSessions | _Nodes
_Block = _Head | _Leases | _Bases | _Log | _Sessions | _Answers | SavedUsers | _TreeBlock | _End
_SECTIONS: tuple[type, ...] = get_args(_Block)
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(_Block)


class View:
    """The state at the moment when the view is created. Entries that are applied later do not change the view.

    If `token_key` is False, the snapshot does not contain the key that signs the tokens of users. Choose this for files
    that leave the members, such as backups.
    """

    def __init__(self, state: StateMachine, *, token_key: bool = True) -> None:
        space = state.space
        self.index = state.applied_index
        self.term = state.applied_term
        self.hash = state.hash()
        self._head = _Head(state.applied_index, state.applied_term, state.quota, space.compacted, space.log.first)
        self._leases = state.leases.captured()
        self._bases = space.versions_before_log()
        self._log = space.log.between(space.log.first, space.log.last + 1)
        self._sessions = [
            (number, session.answered_below, list(session.answers.items())) for number, session in state.sessions
        ]
        self._users: SavedUsers | None = None
        if state.users.revision != FIRST_REVISION:
            self._users = state.users.saved(state.sessions.owners(), token_key=token_key)
        self._zxid = state.tree.zxid
        self._tree_sessions = state.tree.sessions.copy()
        self._nodes = state.tree.nodes.copy()

    def slices(self) -> Iterator[bytes]:
        """Yield the bytes of the snapshot in order, in slices of about BLOCK bytes."""
        written = blake2b(digest_size=16)
        for piece in self._content():
            written.update(piece)
            yield piece
        yield _block(_End(self.hash, written.digest()))

    def _content(self) -> Iterator[bytes]:
        yield MAGIC
        yield _block(self._head)
        yield from _blocks(_Leases, self._leases(), lambda _: 24)
        yield from _blocks(_Bases, map(_fields, self._bases), _version_size)
        yield from _blocks(_Log, (_fields(kv) for changes in self._log for kv in changes), _version_size)
        yield from _blocks(_Sessions, ((number, below) for number, below, _ in self._sessions), lambda _: 24)
        yield from self._answers()
        if self._users is not None:
            yield _block(self._users)
        if self._zxid:
            yield _block(_TreeHead(self._zxid))
            yield from _blocks(_TreeSessions, self._tree_sessions.items(), lambda _: 64)
            yield from _blocks(_Nodes, self._nodes.items(), lambda each: tree.cost(each[0], each[1].data, each[1].acl))

    def _answers(self) -> Iterator[bytes]:
        answers = ((number, seq, *_answer_fields(answer)) for number, _, kept in self._sessions for seq, answer in kept)
        yield from _blocks(_Answers, answers, lambda fields: len(_encoder.encode(fields)))


def _fields(kv: KeyValue) -> _Version:
    return kv.key, kv.create_revision, kv.mod_revision, kv.version, kv.value, kv.lease


def _version_size(fields: _Version) -> int:
    return len(fields[0]) + len(fields[4]) + 40


def _answer_fields(answer: Answer) -> tuple[int, str, Result | None]:
    if isinstance(answer, CoordinationError):
        return answer.code, answer.message, None
    return 0, "", answer


def _block(content: _Block) -> bytes:
    data = _encoder.encode(content)
    return _LENGTH.pack(len(data)) + data


def _blocks[T](kind: Callable[[list[T]], _Block], items: Iterable[T], size: Callable[[T], int]) -> Iterator[bytes]:
    held: list[T] = []
    held_size = 0
    for item in items:
        held.append(item)
        held_size += size(item)
        if held_size >= BLOCK:
            yield _block(kind(held))
            held, held_size = [], 0
    if held:
        yield _block(kind(held))


class Reader:
    """Restores a state from the bytes of a snapshot, which may arrive in pieces of any size.

    After a SnapshotError, the reader cannot be used any more.
    """

    def __init__(self) -> None:
        self._unread = bytearray()
        self._begun = False
        self._section = -1  # position of the last block's type in _SECTIONS
        self._state = StateMachine()
        self._revision: list[KeyValue] = []  # changes of a revision that may continue in the next block
        self._hash = b""
        self._read_bytes = blake2b(digest_size=16)

    def feed(self, data: bytes) -> None:
        """Read the next bytes. O(bytes): pass small pieces, and do other work between them."""
        self._unread += data
        if not self._begun:
            if not self._unread.startswith(MAGIC[: len(self._unread)]):
                raise SnapshotError("this is not a snapshot, or it has another format")
            if len(self._unread) < len(MAGIC):
                return
            del self._unread[: len(MAGIC)]
            self._read_bytes.update(MAGIC)
            self._begun = True
        done = 0
        while (end := self._block_end(done)) <= len(self._unread):
            self._read(bytes(self._unread[done + _LENGTH.size : end]))
            self._read_bytes.update(self._unread[done:end])
            done = end
        del self._unread[:done]

    def finish(self) -> StateMachine:
        """Return the restored state. Call this after all bytes were passed to `feed`."""
        if not self._hash or self._unread:
            raise SnapshotError("the snapshot is incomplete, or has data after its end")
        if self._state.hash() != self._hash:
            raise SnapshotError("the restored state does not have the hash that the snapshot contains")
        return self._state

    def _block_end(self, start: int) -> int:
        if len(self._unread) < start + _LENGTH.size:
            return len(self._unread) + 1
        (length,) = _LENGTH.unpack_from(self._unread, start)
        if length > BLOCK_MAX:
            raise SnapshotError(f"a block of {length} bytes")
        return int(start + _LENGTH.size + length)

    def _read(self, data: bytes) -> None:
        try:
            block = _decoder.decode(data)
            section = _SECTIONS.index(type(block))
            if section < self._section or (section > 0) != (self._section >= 0) or self._hash:
                raise SnapshotError(f"a block {type(block).__name__} in the wrong place")
            self._section = section
            self._restore(block)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise SnapshotError(f"a damaged block: {error}") from error

    def _restore(self, block: _Block) -> None:
        state = self._state
        if isinstance(block, _Head):
            self._restore_head(block)
        elif isinstance(block, _Leases):
            for lease, ttl in block.leases:
                state.leases.grant(lease, ttl)
        elif isinstance(block, _Bases):
            for fields in block.versions:
                state.space.restore_base(KeyValue(*fields))
        elif isinstance(block, _Log):
            for fields in block.versions:
                self._restore_change(KeyValue(*fields))
        elif isinstance(block, _Sessions):
            for number, answered_below in block.sessions:
                state.sessions.restore(number, Session(answered_below))
        elif isinstance(block, _Answers):
            for answer in block.answers:
                self._restore_answer(*answer)
        elif isinstance(block, SavedUsers):
            state.users.restore(block)
            for number, owner in block.owners:
                state.sessions.restore_owner(number, owner)
        elif isinstance(block, _End):
            self._restore_end(block)
        else:
            self._restore_tree(block)

    def _restore_tree(self, block: _TreeBlock) -> None:
        restored = self._state.tree
        if isinstance(block, _TreeHead):
            restored.zxid = block.zxid
        elif isinstance(block, _TreeSessions):
            for number, session in block.sessions:
                restored.put_session(number, session)
        else:
            for path, node in block.nodes:
                restored.put(path, node)

    def _restore_head(self, head: _Head) -> None:
        self._state = state = StateMachine(quota=head.quota)
        state.applied_index = head.applied_index
        state.applied_term = head.applied_term
        state.space.compacted = head.compacted
        state.space.log = RevisionLog(head.log_first)

    def _restore_change(self, kv: KeyValue) -> None:
        if self._revision and self._revision[-1].mod_revision != kv.mod_revision:
            self._end_revision()
        self._revision.append(kv)

    def _end_revision(self) -> None:
        if self._revision:
            self._state.space.restore_revision(tuple(self._revision))
            self._revision = []

    def _restore_end(self, end: _End) -> None:
        if end.content != self._read_bytes.digest() or not end.hash:
            raise ValueError("the content has changed since it was written")
        self._end_revision()
        self._state.space.revision = self._state.space.log.last
        self._hash = end.hash

    def _restore_answer(self, number: int, seq: int, code: int, message: str, answer: Result | None) -> None:
        given = CoordinationError(Code(code), message) if answer is None else answer
        self._state.sessions.restore_answer(number, seq, given)
