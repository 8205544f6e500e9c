"""A real ZooKeeper on loopback, and a client that shows what is on the wire.

    with RealZooKeeper(folder) as server, Client(server.address) as client:
        assert client.call(create("/a", b"1")).body == "/a"
        assert client.call(get_data("/b", watch=True)).error == Error.NO_NODE

The client shares no code with the product, so it can judge the product's codec. It has no thread and sends no pings:
a session lives only while a test uses it.
"""

import base64
import hashlib
import socket
import ssl
import struct
import subprocess
import time
from collections import deque
from collections.abc import Mapping, Sequence
from enum import IntEnum
from pathlib import Path
from typing import Any, NamedTuple, Self

from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

START_SECONDS = 100.0
ANSWER_SECONDS = 60.0
JARS = Path("/usr/share/java")
_TRIES = 3  # a free port may be taken before the server binds it
_POLL = 0.05


class ZooKeeperFailedError(AssertionError):
    """It did not start. Carries the end of its log."""


class RealZooKeeper:
    """Debian's ZooKeeper as a single server at `address`; it serves when the block is entered.

    `superuser` is "name:digest", see `digest`. `properties` are further ones for Java, such as
    `znode.container.checkIntervalMs`. Session timeouts are between 2 and 20 times `tick`, in seconds.
    """

    def __init__(
        self,
        folder: Path,
        *,
        superuser: str | None = None,
        tick: float = 2.0,
        fsync: bool = False,
        properties: Mapping[str, object] | None = None,
    ) -> None:
        require_program("zkServer.sh")
        self._folder = folder
        self._tick = tick
        self._properties = {"zookeeper.forceSync": "yes" if fsync else "no", **(properties or {})}
        if superuser is not None:
            self._properties["zookeeper.DigestAuthenticationProvider.superDigest"] = superuser
        self._process: subprocess.Popen[bytes] | None = None
        self.address = ""

    def __enter__(self) -> Self:
        for left in reversed(range(_TRIES)):
            self.address = f"127.0.0.1:{free_ports(1)[0]}"
            try:
                self.restart()
            except ZooKeeperFailedError:
                self.kill()
                if not left:
                    raise
            except BaseException:
                self.kill()
                raise
            else:
                break
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def restart(self) -> None:
        """Start the server with its data, and kill it first if it runs."""
        self.kill()
        host, _, port = self.address.rpartition(":")
        self._folder.mkdir(parents=True, exist_ok=True)
        settings, log = self._folder / "zoo.cfg", self._folder / "zookeeper.log"
        settings.write_text(
            f"dataDir={self._folder / 'data'}\nclientPortAddress={host}\nclientPort={port}\n"
            f"tickTime={round(self._tick * 1000)}\nmaxClientCnxns=0\npreAllocSize=1024\n"
            "admin.enableServer=false\n4lw.commands.whitelist=*\n"
        )
        command = [
            *("java", "-Xmx192m", "-XX:+UseSerialGC", "-XX:-UsePerfData"),
            *("-cp", f"{JARS / 'zookeeper.jar'}:{JARS / 'slf4j-simple.jar'}"),
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            *(f"-D{name}={value}" for name, value in self._properties.items()),
            *("org.apache.zookeeper.server.ZooKeeperServerMain", str(settings)),
        ]
        with log.open("ab") as output:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        until = time.monotonic() + START_SECONDS
        while not serves(self.address):
            if self._process.poll() is not None or time.monotonic() > until:
                raise ZooKeeperFailedError(f"ZooKeeper does not serve:\n{log.read_text(errors='replace')[-2000:]}")
            time.sleep(_POLL)


def digest(login: str) -> str:
    """The id that an ACL or the superuser's setting has for the login "name:password"."""
    return f"{login.partition(':')[0]}:{base64.b64encode(hashlib.sha1(login.encode()).digest()).decode()}"


def connect(address: str, seconds: float = ANSWER_SECONDS) -> socket.socket:
    host, _, port = address.rpartition(":")
    connection = socket.create_connection((host, int(port)), timeout=seconds)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def word(address: str, four_letters: str, seconds: float = ANSWER_SECONDS) -> str:
    """The answer to a four-letter word."""
    with connect(address, seconds) as connection, connection.makefile("rb") as answer:
        connection.sendall(four_letters.encode())
        return answer.read().decode()


def serves(address: str) -> bool:
    try:
        return word(address, "isro", 2.0) == "rw"
    except OSError:
        return False


class Op(IntEnum):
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
    COUNT_DESCENDANTS = 104
    SET_WATCHES2 = 105
    ADD_WATCH = 106
    WHO_AM_I = 107


class Error(IntEnum):
    OK = 0
    RUNTIME_INCONSISTENCY = -2
    CONNECTION_LOSS = -4
    MARSHALLING = -5
    UNIMPLEMENTED = -6
    BAD_ARGUMENTS = -8
    NO_NODE = -101
    NO_AUTH = -102
    BAD_VERSION = -103
    NO_CHILDREN_FOR_EPHEMERALS = -108
    NODE_EXISTS = -110
    NOT_EMPTY = -111
    SESSION_EXPIRED = -112
    INVALID_ACL = -114
    AUTH_FAILED = -115
    SESSION_MOVED = -118
    NO_WATCHER = -121
    QUOTA_EXCEEDED = -125


PERSISTENT, EPHEMERAL, SEQUENTIAL, CONTAINER = 0, 1, 2, 4  # flags of a creation
CREATED, DELETED, DATA_CHANGED, CHILDREN_CHANGED = 1, 2, 3, 4  # kinds of events
CHILD_WATCH, DATA_WATCH, ANY_WATCH = 1, 2, 3  # kinds of watches, for their removal
READ, WRITE, CREATE, DELETE, ADMIN, ALL = 1, 2, 4, 8, 16, 31  # permissions

type Acl = Sequence[tuple[int, str, str]]
"""Permissions, scheme and id of each entry."""
OPEN: Acl = ((ALL, "world", "anyone"),)

_EVENT_XID = -1
_FIXED_XIDS: dict[int, int] = {Op.PING: -2, Op.AUTH: -4, Op.SET_WATCHES: -8, Op.SET_WATCHES2: -8}
_STAT = struct.Struct(">qqqqiiiqiiq")
_MULTI_HEADER = struct.Struct(">i?i")


class Request(NamedTuple):
    op: int
    body: bytes = b""


class Stat(NamedTuple):
    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    cversion: int
    aversion: int
    owner: int
    length: int
    children: int
    pzxid: int


class Reply(NamedTuple):
    """`body` is None, the only field, or a tuple of the fields. A multi has a list of (operation, result), where a
    failure is (-1, error).
    """

    xid: int
    zxid: int
    error: int
    body: Any


class Event(NamedTuple):
    kind: int
    path: str
    state: int = 3  # connected


class Session(NamedTuple):
    """The answer to a handshake. Timeout and id are 0 if the session has expired."""

    timeout_ms: int
    id: int
    password: bytes


def integer(value: int) -> bytes:
    return struct.pack(">i", value)


def sized(value: str | bytes | None) -> bytes:
    """A string, a buffer or a whole message, behind its length."""
    if value is None:
        return integer(-1)
    raw = value.encode() if isinstance(value, str) else value
    return integer(len(raw)) + raw


def _texts(values: Sequence[str]) -> bytes:
    return integer(len(values)) + b"".join(map(sized, values))


def _acl(acl: Acl) -> bytes:
    return integer(len(acl)) + b"".join(integer(bits) + sized(scheme) + sized(name) for bits, scheme, name in acl)


def create(path: str, data: bytes | None = b"", flags: int = PERSISTENT, acl: Acl = OPEN, *, op: int = 0) -> Request:
    """`op=Op.CREATE2` asks for the Stat too."""
    usual = Op.CREATE_CONTAINER if flags == CONTAINER else Op.CREATE
    return Request(op or usual, sized(path) + sized(data) + _acl(acl) + integer(flags))


def delete(path: str, version: int = -1) -> Request:
    return Request(Op.DELETE, sized(path) + integer(version))


def check(path: str, version: int) -> Request:
    return Request(Op.CHECK, sized(path) + integer(version))


def set_data(path: str, data: bytes | None, version: int = -1) -> Request:
    return Request(Op.SET_DATA, sized(path) + sized(data) + integer(version))


def set_acl(path: str, acl: Acl, version: int = -1) -> Request:
    return Request(Op.SET_ACL, sized(path) + _acl(acl) + integer(version))


def exists(path: str, watch: bool = False) -> Request:
    return Request(Op.EXISTS, sized(path) + bytes([watch]))


def get_data(path: str, watch: bool = False) -> Request:
    return Request(Op.GET_DATA, sized(path) + bytes([watch]))


def get_children(path: str, watch: bool = False, *, stat: bool = False) -> Request:
    return Request(Op.GET_CHILDREN2 if stat else Op.GET_CHILDREN, sized(path) + bytes([watch]))


def get_acl(path: str) -> Request:
    return Request(Op.GET_ACL, sized(path))


def get_ephemerals(prefix: str) -> Request:
    return Request(Op.GET_EPHEMERALS, sized(prefix))


def count_descendants(path: str) -> Request:
    return Request(Op.COUNT_DESCENDANTS, sized(path))


def sync(path: str = "/") -> Request:
    return Request(Op.SYNC, sized(path))


def multi(*requests: Request, op: int = Op.MULTI) -> Request:
    entries = b"".join(_MULTI_HEADER.pack(each.op, False, -1) + each.body for each in requests)
    return Request(op, entries + _MULTI_HEADER.pack(-1, True, -1))


def auth(login: str, scheme: str = "digest") -> Request:
    return Request(Op.AUTH, integer(0) + sized(scheme) + sized(login))


def add_watch(path: str, *, recursive: bool = False) -> Request:
    return Request(Op.ADD_WATCH, sized(path) + integer(recursive))


def remove_watches(path: str, kind: int = ANY_WATCH, *, only_check: bool = False) -> Request:
    return Request(Op.CHECK_WATCHES if only_check else Op.REMOVE_WATCHES, sized(path) + integer(kind))


def set_watches(zxid: int, *paths: Sequence[str]) -> Request:
    """Three lists: watches of data, of existence and of children. Or five: also persistent and recursive ones."""
    op = {3: Op.SET_WATCHES, 5: Op.SET_WATCHES2}[len(paths)]
    return Request(op, struct.pack(">q", zxid) + b"".join(map(_texts, paths)))


PING = Request(Op.PING)
CLOSE = Request(Op.CLOSE)
WHO_AM_I = Request(Op.WHO_AM_I)


class _Reader:
    def __init__(self, message: bytes) -> None:
        self.rest = message

    def fields(self, form: str) -> tuple[Any, ...]:
        found = struct.unpack_from(form, self.rest)
        self.rest = self.rest[struct.calcsize(form) :]
        return found

    def integer(self) -> int:
        return int(self.fields(">i")[0])

    def buffer(self) -> bytes | None:
        length = self.integer()
        return None if length == -1 else bytes(self.fields(f"{length}s")[0])

    def text(self) -> str:
        raw = self.buffer()
        assert raw is not None, "a null string"
        return raw.decode()

    def texts(self) -> list[str]:
        return [self.text() for _ in range(self.integer())]

    def stat(self) -> Stat:
        return Stat(*self.fields(_STAT.format))

    def body(self, op: int) -> object:
        match op:
            case Op.CREATE | Op.SYNC:
                return self.text()
            case Op.CREATE2 | Op.CREATE_CONTAINER | Op.CREATE_TTL:
                return self.text(), self.stat()
            case Op.EXISTS | Op.SET_DATA | Op.SET_ACL:
                return self.stat()
            case Op.GET_DATA:
                return self.buffer(), self.stat()
            case Op.GET_ACL:
                return [(self.integer(), self.text(), self.text()) for _ in range(self.integer())], self.stat()
            case Op.GET_CHILDREN | Op.GET_EPHEMERALS:
                return self.texts()
            case Op.GET_CHILDREN2:
                return self.texts(), self.stat()
            case Op.COUNT_DESCENDANTS | Op.ADD_WATCH | -1:
                return self.integer()
            case Op.WHO_AM_I:
                return [(self.text(), self.text()) for _ in range(self.integer())]
            case Op.MULTI | Op.MULTI_READ:
                results = []
                while not (header := self.fields(_MULTI_HEADER.format))[1]:
                    results.append((header[0], self.body(header[0])))
                return results
        return None


class ClosedError(ConnectionError):
    """The server has closed the connection."""


class Client:
    """One connection, which opens a session or resumes `session`. Leaving the block only closes the socket.

    `events` collects the events that arrive before the replies that a test reads. `zxid` is the latest one seen.
    """

    def __init__(
        self,
        address: str,
        *,
        timeout_ms: int = 40_000,
        session: Session | None = None,
        zxid: int = 0,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.socket = connect(address)
        self.events: list[Event] = []
        self.zxid = zxid
        self._xid = 0
        self._waiting: deque[tuple[int, int]] = deque()
        known = session or Session(0, 0, bytes(16))
        try:
            if tls is not None:
                self.socket = tls.wrap_socket(self.socket, server_hostname=address.rpartition(":")[0])
            hello = struct.pack(">iqiq", 0, zxid, timeout_ms, known.id) + sized(known.password) + b"\0"
            self.socket.sendall(sized(hello))
            answer = _Reader(self._message())
        except BaseException:
            self.drop()
            raise
        _, granted, number = answer.fields(">iiq")
        self.session = Session(granted, number, answer.buffer() or b"")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.drop()

    def drop(self) -> None:
        """Close the socket. The session stays; `call(CLOSE)` ends it."""
        self.socket.close()

    def call(self, request: Request) -> Reply:
        self.send(request)
        return self.reply()

    def send(self, *requests: Request) -> None:
        """Send without waiting. `reply` then reads the answers one by one."""
        messages = []
        for request in requests:
            self._xid += 1
            xid = _FIXED_XIDS.get(request.op, self._xid)
            self._waiting.append((xid, request.op))
            messages.append(sized(integer(xid) + integer(request.op) + request.body))
        self.socket.sendall(b"".join(messages))

    def reply(self) -> Reply:
        """The next reply. Only those with a fixed xid, such as a ping's, may overtake others."""
        while (reply := self._receive()) is None:
            pass
        return reply

    def event(self) -> Event:
        """Take the oldest event, and wait for one if there is none."""
        while not self.events:
            reply = self._receive()
            assert reply is None, f"expected an event, got {reply}"
        return self.events.pop(0)

    def wait_closed(self) -> None:
        """Return when the server closes the connection. Events may come before, but no reply."""
        try:
            reply = self.reply()
        except ClosedError:
            return
        raise AssertionError(f"expected the end of the connection, got {reply}")

    def _receive(self) -> Reply | None:
        message = _Reader(self._message())
        xid, zxid, error = message.fields(">iqi")
        reply = None
        if xid == _EVENT_XID:
            kind, state = message.fields(">ii")
            self.events.append(Event(kind, message.text(), state))
        else:
            asked = next((each for each in self._waiting if each[0] == xid or (xid >= 0 and each[0] >= 0)), None)
            assert asked is not None, f"a reply with xid {xid} that nobody asked for"
            assert asked[0] == xid, f"the reply with xid {xid} has overtaken that with {asked[0]}"
            self._waiting.remove(asked)
            self.zxid = max(self.zxid, zxid)
            reply = Reply(xid, zxid, error, None if error else message.body(asked[1]))
        assert not message.rest, f"{message.rest!r} follows the end of {reply or self.events[-1]}"
        return reply

    def _message(self) -> bytes:
        return self._bytes(int.from_bytes(self._bytes(4)))

    def _bytes(self, count: int) -> bytes:
        received = bytearray()
        while len(received) < count:
            try:
                part = self.socket.recv(count - len(received))
            except ConnectionResetError as error:
                raise ClosedError("the server has reset the connection") from error
            if not part:
                raise ClosedError("the server has closed the connection")
            received += part
        return bytes(received)
