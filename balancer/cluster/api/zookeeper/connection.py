"""One connection of a ZooKeeper client: it splits the bytes into messages, and answers them one after the other.

Invariant: replies have the order of the requests, and a read sees all earlier writes of its connection. Only a ping
may overtake a write, and a stranger's login its requests. Events are sent when their change is applied, so they precede
each reply that shows the change.

If the outcome of a write is unknown, the connection closes. Clients know this as the loss of a connection.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from balancer.clock import monotonic
from balancer.cluster.api.revoked import credential_at
from balancer.cluster.api.zookeeper import wire, words
from balancer.cluster.api.zookeeper.logins import Logins
from balancer.cluster.api.zookeeper.reads import Reads
from balancer.cluster.api.zookeeper.session import NO_LOGIN, ClientSession, ExpiredError, RefusedError
from balancer.cluster.api.zookeeper.wire import Op, Reader, WireError
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import REMOTE_ANONYMOUS, REVOKED
from balancer.cluster.store.tree.commands import Error, TreeError

if TYPE_CHECKING:
    from balancer.cluster.api.zookeeper.port import ZooKeeperPort

HELLO_MAX: Final = 1024  # bytes; a handshake has 45
HELLO_SECONDS: Final = 10.0
LOGIN_SECONDS: Final = 60.0  # for a stranger, who may be typing `addauth` into zkCli
LOGIN_FOLLOWS: Final = 1.0  # seconds; node-zookeeper-client sends its queued requests before its login
CLOSE_SECONDS: Final = 5.0  # for a client to read its last replies
WAITING_BYTES: Final = 256 * 1024  # of requests; with more, the connection is not read
REQUEST_COST: Final = 100  # bytes that each waiting request adds
IN_A_ROW: Final = 32  # requests in one turn of the event loop
_LEFT_OUT: Final = (Op.RECONFIG, Op.SASL)


class Connection(asyncio.Protocol):
    """`held` is the number of bytes that wait here, in both directions."""

    def __init__(self, port: ZooKeeperPort) -> None:
        self._port = port
        self._loop = asyncio.get_running_loop()
        self._unread = bytearray()
        self._waiting: deque[bytes] = deque()
        self._logins_ahead = 0  # at the head of `_waiting`
        self._login_arrived = asyncio.Event()
        self._greeted_at = 0.0
        self._waiting_bytes = self._sent = 0
        self._has_hello = self._is_writing = self._is_paused = self._has_ended = self._is_closed = False
        self._is_draining = False
        self._writable = asyncio.Event()
        self._writable.set()
        self._serving: asyncio.Task[None] | None = None
        self._pinging: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.session: ClientSession | None = None
        self.address = self.address_with_port = ""
        self.held = 0

    @property
    def outstanding(self) -> int:
        """The requests without an answer."""
        return len(self._waiting) + (self._serving is not None)

    @property
    def _is_stranger(self) -> bool:
        return self.session is not None and not self.session.has_entered

    # The transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername")
        if peer is None:  # the client is gone already
            self.abort()
            return
        self.address = peer[0]
        self.address_with_port = f"[{peer[0]}]:{peer[1]}" if ":" in peer[0] else f"{peer[0]}:{peer[1]}"
        self._end_after(HELLO_SECONDS, "it has not completed a handshake of ZooKeeper")
        self._port.opened(self)

    def data_received(self, data: bytes) -> None:
        if self._is_closed:
            return
        self._unread += data
        try:
            self._split()
        except WireError as error:
            self.abort(f"its message {error}")
            return
        if self._waiting and self._serving is None:
            self._serving = self._start(self._serve())
        if self._waiting_bytes > WAITING_BYTES and not self._is_paused:
            self._is_paused = True
            self._transport.pause_reading()
        self._account()

    def _split(self) -> None:
        unread, at = self._unread, 0
        if not self._has_hello and len(unread) >= 4 and unread[:4].isalpha():
            self._has_ended = True
            self._serving = self._serving or self._start(self._answer_word(unread[:4].decode()))
            del unread[4:]
            return
        while len(unread) - at >= 4:
            length, most = (
                int.from_bytes(unread[at : at + 4], "big"),
                wire.MESSAGE_MAX if self._has_hello else HELLO_MAX,
            )
            if length > most:
                raise WireError(f"has {length:,} bytes, but at most {most:,} are possible")
            if len(unread) < at + 4 + length:
                break
            self._queue(bytes(unread[at + 4 : at + 4 + length]))
            at += 4 + length
        del unread[:at]

    def _queue(self, message: bytes) -> None:
        self._has_hello = True
        self._port.traffic.received += 1
        if self._is_writing and self._pinging is None and message[4:] == wire.integer(Op.PING):
            self._pinging = self._start(self._ping(Reader(message).integer()))
            return
        if self._is_stranger and _is_login(message):
            self._waiting.insert(self._logins_ahead, message)
            self._logins_ahead += 1
            self._login_arrived.set()
        else:
            self._waiting.append(message)
        self._waiting_bytes += REQUEST_COST + len(message)

    def eof_received(self) -> bool:
        self._has_ended = True
        return self._serving is not None and self._transport.get_extra_info("ssl_object") is None

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()
        self._account()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop()
        if self._timer is not None:
            self._timer.cancel()
        self._port.closed(self)

    def send(self, data: bytes) -> None:
        if not self._is_closed:
            self._transport.write(data)
            self._port.traffic.sent += 1
            self._sent = len(data)
            self._account()

    def _account(self) -> None:
        if not self._is_closed:
            unsent = self._transport.get_write_buffer_size()
            # The transport keeps a whole reply until its last byte is sent.
            held = len(self._unread) + self._waiting_bytes + (unsent and max(unsent, self._sent))
            self._port.hold(self, held)

    def close(self, reason: str = "") -> None:
        """Close after the replies so far. A `reason` is logged."""
        if not self._is_closed:
            self._stop(reason)
            self._end_after(CLOSE_SECONDS, "")
            self._transport.close()

    def drain(self) -> asyncio.Task[None] | None:
        """Close after the reply to the running write. Return its task, if there is one."""
        if not self._is_writing:
            self.close()
            return None
        self._is_draining = self._has_ended = True
        return self._serving

    def abort(self, reason: str = "") -> None:
        self._stop(reason)
        self._transport.abort()

    def _stop(self, reason: str = "") -> None:
        if reason and not self._is_closed:
            self._port.refused(self.address, reason)
        self._is_closed = True
        self._unread.clear()
        self._waiting.clear()
        self._port.stopped(self)
        for task in (self._serving, self._pinging):
            if task is not None:
                task.cancel()

    def _end_after(self, seconds: float, reason: str = "") -> None:
        self._set_timer(seconds, partial(self.abort, reason))

    def _end_before_lease(self, session: ClientSession) -> None:
        """Events alone would let a client whose pings are lost believe in its session."""
        if (seconds := session.seconds_left) > 0:
            self._set_timer(seconds, partial(self._end_before_lease, session))
        else:
            self.abort("" if session.has_entered else NO_LOGIN)

    def _set_timer(self, seconds: float, action: Callable[[], None]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(seconds, action)

    # Requests.

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._loop.create_task(work)
        task.add_done_callback(self._task_ended)
        return task

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if isinstance(error, WireError):
            self.close(f"its message {error}")
        elif isinstance(error, RefusedError):
            self.close(str(error))
        elif isinstance(error, CoordinationError):
            self.close("" if error.code is Code.UNAVAILABLE else error.message)
        elif error is not None:
            self.close()
            if not isinstance(error, ExpiredError | TimeoutError):
                raise error

    async def _answer_word(self, word: str) -> None:
        self.send(await words.answer(word, self._port))
        self.close()

    async def _serve(self) -> None:
        count = 0
        while self._waiting and not self._is_draining:
            await self._writable.wait()
            if self._is_stranger and not _is_login(self._waiting[0]):
                await self._wait_for_login()
            self._logins_ahead = max(0, self._logins_ahead - 1)
            message, began = self._waiting.popleft(), monotonic()
            await (self._greet(message) if self.session is None else self._answer(self.session, Reader(message)))
            self._port.traffic.count_answer(monotonic() - began)
            self._waiting_bytes -= REQUEST_COST + len(message)
            if self._is_paused and self._waiting_bytes <= WAITING_BYTES // 2 and not self._is_closed:
                self._is_paused = False
                self._transport.resume_reading()
            count += 1
            if count % IN_A_ROW == 0:
                await asyncio.sleep(0)
        self._serving = None
        self._account()
        if self._has_ended:
            self.close()

    async def _wait_for_login(self) -> None:
        self._login_arrived.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self._greeted_at + LOGIN_FOLLOWS):
                await self._login_arrived.wait()

    async def _greet(self, message: bytes) -> None:
        hello, port = wire.read_hello(message), self._port
        certificate = self._transport.get_extra_info("peercert")
        if not certificate and not port.service.users.admits_anonymous(self.address):
            raise RefusedError(REMOTE_ANONYMOUS.message)
        if port.service.users.is_revoked(credential_at(self._transport)):
            raise RefusedError(REVOKED.message)
        logins = Logins(self.address, certificate, port.settings.superuser)
        session = ClientSession(port.service, port.settings, hello, logins, explain=partial(port.refused, self.address))
        try:
            self.send(await session.begin(port.claims))
        except ExpiredError:
            self.send(wire.welcome(hello))
            raise
        self.session, self._greeted_at = session, self._loop.time()
        if not self._is_closed:
            port.greeted(self, session)
            if session.is_new:
                self._end_after(LOGIN_SECONDS, NO_LOGIN)
            else:
                self._end_before_lease(session)
            self._note_entry(session)

    def _note_entry(self, session: ClientSession) -> None:
        if session.has_entered and not self._is_closed:
            self._port.entered(self)
            self._end_before_lease(session)

    async def _answer(self, session: ClientSession, reader: Reader) -> None:
        xid, op = reader.integer(), reader.integer()
        if not session.has_entered:  # users may have been disabled, or its user may have got the right
            await session.enter()
            self._note_entry(session)
        if op == Op.AUTH:
            await self._log_in(session, xid, reader)
        elif op == Op.CLOSE:
            await session.end()
            self._reply(xid)
            self.close()
        elif not session.has_entered:
            self._answer_stranger(session, xid, op)
        else:
            await session.keep_alive()
            if op in wire.WRITES:
                await self._write(session, xid, op, reader)
            elif op == Op.SYNC:
                path = reader.text()
                await session.sync()
                self._reply(xid, wire.text(path))
            else:
                self._read(session, xid, op, reader)

    def _reply(self, xid: int, body: bytes = b"", error: Error = Error.OK) -> None:
        self.send(wire.reply(xid, self._port.service.machine.tree.zxid, body, error))

    async def _log_in(self, session: ClientSession, xid: int, reader: Reader) -> None:
        reader.integer()  # a type, which is always 0
        if await session.log_in(reader.text(), reader.buffer() or b""):
            self.send(wire.reply(xid, 0))
            self._note_entry(session)
        else:
            self.send(wire.reply(xid, 0, error=Error.AUTH_FAILED))
            self.close("its login is not of the scheme digest, or it has too many")

    def _answer_stranger(self, session: ClientSession, xid: int, op: int) -> None:
        if not session.is_new:  # a reply would make the client believe that it still has its locks
            session.deny()
            raise RefusedError(NO_LOGIN)
        if op != Op.PING:
            self._port.refused(self.address, NO_LOGIN)
        self.send(wire.reply(xid, 0, error=Error.OK if op == Op.PING else Error.NO_AUTH))

    async def _ping(self, xid: int) -> None:
        assert self.session is not None
        await self.session.keep_alive()
        self._pinging = None
        self._reply(xid)

    async def _write(self, session: ClientSession, xid: int, op: int, reader: Reader) -> None:
        self._is_writing = True
        reply = await self._port.writes.answer(xid, op, reader, session.write)
        await session.keep_alive()
        self._is_writing = False
        self.send(reply)

    def _read(self, session: ClientSession, xid: int, op: int, reader: Reader) -> None:
        port = self._port
        reads = Reads(port.service.machine.tree, port.watches, self, session.number, session.logins.identities)
        try:
            body = b"" if op == Op.PING else reads.answer(op, reader)
        except TreeError as refused:
            self._reply(xid, error=refused.error)
        else:
            if reads.missed:
                self.send(b"".join(reads.missed))
            self._reply(xid, body or b"", Error.UNIMPLEMENTED if body is None else Error.OK)
            if body is None and op not in _LEFT_OUT:
                self.close(f"it has sent the unknown operation {op}")
        port.limit_watches()


def _is_login(message: bytes) -> bool:
    return message[4:8] == wire.integer(Op.AUTH)
