"""The encoding of ZooKeeper's messages (Jute). No I/O.

Numbers are big-endian. Strings, buffers and lists begin with their length, and -1 means null.

Invariant: a decoder raises only WireError, and its time and memory are linear in the length of the message.
"""

import enum
from collections.abc import Callable, Iterable, Iterator, Sequence
from struct import Struct
from typing import Final, NamedTuple

from msgspec.structs import astuple

from balancer.cluster.store.tree.commands import (
    Acl,
    Check,
    Create,
    Delete,
    Error,
    Operation,
    SetAcl,
    SetData,
    Stat,
    Written,
)
from balancer.errors import BalancerError

MESSAGE_MAX: Final = 0xFFFFF  # bytes; ZooKeeper's `jute.maxbuffer`
PASSWORD_BYTES: Final = 16
_EVENT_XID, _CONNECTED = -1, 3

_INT: Final = Struct(">i")
_LONG: Final = Struct(">q")
_REPLY: Final = Struct(">iiqi")  # the length, the xid, the zxid and the error
_EVENT: Final = Struct(">iiqiiii")  # a reply with the type, the state and the length of the path
_STAT: Final = Struct(">qqqqiiiqiiq")
_PART: Final = Struct(">i?i")  # before each part of a `multi`: the operation, whether the list has ended, an error
END_OF_MULTI: Final = _PART.pack(-1, True, -1)


class Op(enum.IntEnum):
    CLOSE = -11
    CREATE = 1
    DELETE = 2
    EXISTS = 3
    GET_DATA = 4
    SET_DATA = 5
    GET_ACL = 6
    SET_ACL = 7
    GET_CHILDREN = 8
    SYNC = 9
    PING = 11
    GET_CHILDREN2 = 12
    CHECK = 13
    MULTI = 14
    CREATE2 = 15
    RECONFIG = 16
    CHECK_WATCHES = 17
    REMOVE_WATCHES = 18
    CREATE_CONTAINER = 19
    CREATE_TTL = 21
    MULTI_READ = 22
    AUTH = 100
    SET_WATCHES = 101
    SASL = 102
    GET_EPHEMERALS = 103
    GET_ALL_CHILDREN_NUMBER = 104
    SET_WATCHES2 = 105
    ADD_WATCH = 106
    WHO_AM_I = 107


CREATES: Final = (Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER, Op.CREATE_TTL)
WRITES: Final = frozenset((*CREATES, Op.DELETE, Op.SET_DATA, Op.SET_ACL, Op.CHECK, Op.MULTI))


class WireError(BalancerError):
    """A message is not valid. The text can follow "its message"."""


class Reader:
    """Reads the values of one message. A null string or list counts as empty."""

    __slots__ = ("_at", "_data")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    @property
    def has_more(self) -> bool:
        return self._at < len(self._data)

    def _take(self, count: int) -> bytes:
        start, self._at = self._at, self._at + count
        if count < 0 or self._at > len(self._data):
            raise WireError("ends within a value")
        return self._data[start : self._at]

    def integer(self) -> int:
        return int.from_bytes(self._take(4), "big", signed=True)

    def long(self) -> int:
        return int.from_bytes(self._take(8), "big", signed=True)

    def flag(self) -> bool:
        return self._take(1) != b"\0"

    def buffer(self) -> bytes | None:
        length = self.integer()
        return None if length == -1 else self._take(length)

    def text(self) -> str:
        return (self.buffer() or b"").decode("utf-8", "replace")

    def items[T](self, item: Callable[[], T]) -> tuple[T, ...]:
        return tuple(item() for _ in range(self.integer()))

    def acl(self) -> tuple[Acl, ...]:
        return self.items(lambda: Acl(self.integer(), self.text(), self.text()))

    def next_part(self) -> int | None:
        """Return the operation of the next part of a `multi`, or None at its end."""
        op, done, _ = self.integer(), self.flag(), self.integer()
        return None if done else op


class Hello(NamedTuple):
    """The first message of a client. `session` is 0 for a new one. Old clients know no read-only mode."""

    last_zxid: int
    timeout_ms: int
    session: int
    password: bytes
    knows_read_only: bool


def read_hello(message: bytes) -> Hello:
    reader = Reader(message)
    reader.integer()  # the version, which is always 0
    return Hello(reader.long(), reader.integer(), reader.long(), reader.buffer() or b"", reader.has_more)


def read_writes(op: int, reader: Reader) -> Iterator[tuple[int, Operation]]:
    """Yield the operations of a request in WRITES, each with its code."""
    if op != Op.MULTI:
        yield op, _operation(op, reader)
        return
    while (part := reader.next_part()) is not None:
        if part == Op.SET_ACL:
            raise WireError("has setACL in a multi")
        yield part, _operation(part, reader)


def _operation(op: int, reader: Reader) -> Operation:
    if op in CREATES:
        create = Create(reader.text(), reader.buffer(), reader.acl(), reader.integer())
        if op == Op.CREATE_TTL:
            reader.long()
        return create
    if op == Op.DELETE:
        return Delete(reader.text(), reader.integer())
    if op == Op.SET_DATA:
        return SetData(reader.text(), reader.buffer(), reader.integer())
    if op == Op.SET_ACL:
        return SetAcl(reader.text(), reader.acl(), reader.integer())
    if op == Op.CHECK:
        return Check(reader.text(), reader.integer())
    raise WireError(f"has the operation {op} in a multi")


# Encoding.


def integer(number: int) -> bytes:
    return _INT.pack(number)


def buffer(data: bytes | None) -> bytes:
    return _INT.pack(-1) if data is None else _INT.pack(len(data)) + data


def text(value: str) -> bytes:
    return buffer(value.encode())


def items(encoded: Iterable[bytes]) -> bytes:
    parts = list(encoded)
    return _INT.pack(len(parts)) + b"".join(parts)


def stat(value: Stat | None) -> bytes:
    return b"" if value is None else _STAT.pack(*astuple(value))


def acl(entries: Sequence[Acl]) -> bytes:
    return items(_INT.pack(each.permissions) + text(each.scheme) + text(each.name) for each in entries)


def welcome(hello: Hello, timeout_ms: int = 0, session: int = 0, password: bytes = bytes(PASSWORD_BYTES)) -> bytes:
    """Return the answer to a handshake. The default values mean that the session has expired."""
    body = _INT.pack(0) + _INT.pack(timeout_ms) + _LONG.pack(session) + buffer(password)
    return buffer(body + b"\0" * hello.knows_read_only)


def reply(xid: int, zxid: int, body: bytes = b"", error: Error = Error.OK) -> bytes:
    return _REPLY.pack(_REPLY.size - 4 + len(body), xid, zxid, error) + body


def event(kind: int, path: str) -> bytes:
    name = path.encode()
    return _EVENT.pack(_EVENT.size - 4 + len(name), _EVENT_XID, -1, 0, kind, _CONNECTED, len(name)) + name


def part(op: int, body: bytes) -> bytes:
    return _PART.pack(op, False, 0) + body


def failed_part(error: Error) -> bytes:
    return _PART.pack(-1, False, error) + _INT.pack(error)


def results(op: int, parts: Sequence[int], written: Written) -> Iterator[bytes]:
    """Yield the body of the reply to a write. `parts` are the codes of the operations."""
    if op != Op.MULTI:
        yield _result(op, *written.results[0])
        return
    if written.error:
        yield failed_part(Error.OK) * written.failed + failed_part(written.error)
        yield failed_part(Error.ROLLED_BACK) * (len(parts) - written.failed - 1)
    else:
        for each, result in zip(parts, written.results, strict=True):
            code = Op.CREATE2 if each == Op.CREATE_CONTAINER else each
            yield part(code, _result(code, *result))
    yield END_OF_MULTI


def _result(op: int, path: str, after: Stat | None) -> bytes:
    return (text(path) if op in CREATES else b"") + (b"" if op in (Op.CREATE, Op.CHECK) else stat(after))
