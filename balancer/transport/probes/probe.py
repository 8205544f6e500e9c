"""One health check of a backend: connect, make a TLS handshake if the check has TLS, and for HTTP or gRPC ask once.
A TCP check may send once and search the answer. Over UDP, send one datagram and read one answer.

Invariant: whatever the backend does, the check ends in time with a ProbeResult. A check keeps at most one head and 64
KiB in memory. All checks together use at most about 10 ms in each turn of the event loop. Time in which this process
was blocked does not count against the backend.

The check uses a socket and a callback instead of a transport. This has three advantages. The check can wait for the
next turn of the event loop. It can distinguish a failed connection from a failed TLS handshake. And it can finish
without reading the whole answer.
"""

import asyncio
import contextlib
import errno
import os
import socket
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Literal, NamedTuple
from weakref import WeakKeyDictionary

from balancer.clock import monotonic
from balancer.config.model import HealthCheck
from balancer.errors import ProtocolError
from balancer.protocols.http1.framing import LAST_CHUNK, ChunkedDecoder
from balancer.protocols.http1.message import CHUNKED, NO_BODY, UNTIL_CLOSE
from balancer.protocols.http1.plain_heads import HEAD_END
from balancer.protocols.http1.response import HEAD_BYTES, names_gunicorn, parse_response_head
from balancer.python_process import IS_LINUX
from balancer.transport.probes.datagram_check import DatagramCheck
from balancer.transport.probes.farewell import close, farewells
from balancer.transport.probes.question import FailedError, TextSearch, body_of, cut, fields_of, host_of, judge_status
from balancer.transport.probes.stream_check import StreamCheck
from balancer.transport.scheduling.timers import LATE
from balancer.transport.sockets.datagrams import DATAGRAM_MAX, peer_of
from balancer.transport.sockets.proxy_protocol import ConnectionEnds, header_for
from balancer.transport.sockets.socket_state import RESET, is_local_failure
from balancer.transport.tls.contexts import lacks_agreement

if TYPE_CHECKING:
    from balancer.transport.probes.http2_check import Http2Check

# All checks together may use this many seconds in one turn of the event loop. A handshake takes half a millisecond, and
# hundreds of handshakes may be ready at the same time.
TURN: Final = 0.01
# The number of bytes for one read. This is the size of the largest TLS record: if a read returned only a part of a
# record, the event loop would not report the rest.
_READ: Final = 16 * 1024
_HTTP: Final = b"HTTP/1."
_SETTINGS: Final = b"\4"  # the type of the frame with which a server begins HTTP/2
_NO_WAY: Final = frozenset({errno.EHOSTUNREACH, errno.ENETUNREACH, errno.ETIMEDOUT})

type Tls = tuple[ssl.SSLContext, str | None]
"""The client context of the check, and the name that the backend's certificate must have."""


class Target(NamedTuple):
    """The address to check: (IP, port, "") or ("", 0, path of a Unix socket). `host` is for the Host field."""

    address: tuple[str, int, str]
    host: str
    proxy_protocol: Literal["off", "v1", "v2"] = "off"


class ProbeResult(NamedTuple):
    """The result of a check. `evidence` is a short text for operators. `ours` means that this machine could not make
    the check, so the result says nothing about the backend. `unanswered` means that nothing came back, not even a
    refusal. `responded` means that the application has sent a response, good or bad. `is_gunicorn` means that
    the response names gunicorn as its server.
    """

    passed: bool
    evidence: str
    seconds: float
    ours: bool = False
    unanswered: bool = False
    responded: bool = False
    is_gunicorn: bool = False


async def probe(target: Target, check: HealthCheck, tls: Tls | None) -> ProbeResult:
    """Make one check within `check.timeout` seconds. Raises only CancelledError.

    If the backend has answered, but has not closed the connection yet, the connection stays open for a short time.
    """
    running = _Probe(asyncio.get_running_loop(), target, check, tls)
    try:
        running.begin()
        return await running.done
    finally:
        running.abort()


class _Turn:
    """The time that all checks together may use in one turn of the event loop."""

    __slots__ = ("_ends",)

    def __init__(self) -> None:
        self._ends = 0.0  # 0 means that no check ran in this turn yet

    def is_over(self, loop: asyncio.AbstractEventLoop) -> bool:
        now = monotonic()
        if not self._ends:
            self._ends = now + TURN
            loop.call_soon(self._next)
            return False
        return now >= self._ends

    def _next(self) -> None:
        self._ends = 0.0


_turns: WeakKeyDictionary[asyncio.AbstractEventLoop, _Turn] = WeakKeyDictionary()


class _Probe:
    """A running check. `waiting` describes what the check is waiting for."""

    __slots__ = (
        "_began",
        "_buffer",
        "_check",
        "_datagram",
        "_deadline",
        "_decoder",
        "_deferred",
        "_fd",
        "_head_bytes",
        "_http2",
        "_is_gunicorn",
        "_left",
        "_loop",
        "_request",
        "_search",
        "_sock",
        "_step",
        "_stream",
        "_target",
        "_timer",
        "_tls",
        "_turn",
        "_writing",
        "done",
        "waiting",
    )

    def __init__(self, loop: asyncio.AbstractEventLoop, target: Target, check: HealthCheck, tls: Tls | None) -> None:
        self._loop = loop
        self._target = target
        self._check = check
        self._tls = tls
        self._turn = _turns.get(loop) or _turns.setdefault(loop, _Turn())
        self._began = monotonic()
        self._deadline = self._began + check.timeout
        self._timer: asyncio.TimerHandle | None = loop.call_later(check.timeout, self._on_timeout, False)
        self._sock: socket.socket | None = None
        self._fd = -1
        # This is a plain function, because a bound method would create a reference cycle.
        self._step: Callable[[_Probe, socket.socket], None] = _Probe._connected
        # Whether the event loop waits for the socket to become writable. Otherwise it waits for data to read.
        self._writing = True
        self._deferred = False
        self._request = b""
        self._buffer = bytearray()
        self._head_bytes = 0  # the size of all interim responses (1xx) so far
        self._search: TextSearch | None = None  # None until the head is complete
        self._left = NO_BODY
        self._is_gunicorn = False
        self._decoder: ChunkedDecoder | None = None
        self._http2: Http2Check | None = None
        self._datagram = DatagramCheck(check) if check.is_udp else None
        self._stream = StreamCheck(check) if check.asks_over_tcp else None
        self.waiting = "connection"
        self.done: asyncio.Future[ProbeResult] = loop.create_future()

    def begin(self) -> None:
        """Start to connect. If this fails at once, the check has already ended when this method returns."""
        host, port, path = self._target.address
        try:
            if path:
                family, address = socket.AF_UNIX, path
            else:
                family = socket.AF_INET6 if ":" in host else socket.AF_INET
                # This raises OSError for a host name; a DNS lookup would block.
                socket.inet_pton(family, host.partition("%")[0])
                address = peer_of(host, self._check.port or port)  # type: ignore[assignment]
            kind = socket.SOCK_STREAM if self._datagram is None else socket.SOCK_DGRAM
            sock = self._sock = socket.socket(family, kind | socket.SOCK_NONBLOCK)
            self._fd = sock.fileno()
            if self._only_connects() and IS_LINUX:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
            number = sock.connect_ex(address)
            self._loop.add_writer(self._fd, self._on_event)
        except OSError as error:
            self._fail_by(error)
        else:
            if number not in (0, errno.EINPROGRESS):
                self._fail_by(OSError(number, os.strerror(number)))

    def _only_connects(self) -> bool:
        """Such a check sends a reset in place of the handshake's last ACK, as HAProxy does.

        So the application sees no connection. MySQL blocks a host after 100 connections without a login.
        """
        _, _, path = self._target.address
        has_data = self._stream is not None or self._tls is not None or self._target.proxy_protocol != "off"
        return self._check.type == "tcp" and not has_data and not path

    def abort(self) -> None:
        """Close the connection with a reset. Further calls do nothing."""
        sock = self._let_go()
        if sock is not None:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
            sock.close()

    def _let_go(self) -> socket.socket | None:
        """Stop watching the socket and return it. Return None if the check has already ended."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        sock, self._sock = self._sock, None
        if sock is not None:
            if self._writing:
                self._loop.remove_writer(self._fd)
            else:
                self._loop.remove_reader(self._fd)
        return sock

    def _finish(
        self, passed: bool, evidence: str, *, ours: bool = False, answered: bool = False, unanswered: bool = False
    ) -> None:
        """End the check. If the backend has not `answered`, reset the connection."""
        closes_in_order = answered and self._datagram is None and not self._only_connects()
        sock = self._let_go() if closes_in_order else None
        if sock is None:
            self.abort()
        elif self._check.type == "tcp":
            close(sock)
        else:
            farewells(self._loop).take(sock, self._left, self._http2)
        if not self.done.done():
            seconds = monotonic() - self._began
            self.done.set_result(ProbeResult(passed, evidence, seconds, ours, unanswered, answered, self._is_gunicorn))

    def _pass(self, what: str) -> None:
        self._finish(True, f"{what} in {_shown(max(0.001, monotonic() - self._began))}", answered=True)

    def _fail_by(self, error: OSError) -> None:
        is_icmp = self._datagram is not None and not self._writing  # EACCES then comes from another machine's firewall
        ours = not is_icmp and is_local_failure(error, self._target.address[0])
        if error.errno == errno.EAGAIN:
            text = "its queue of connections is full"  # only a Unix socket causes this error
        elif error.errno is not None and error.errno > 0:
            text = os.strerror(error.errno).lower()
        else:
            text = str(error)
        if ours:
            text = f"this machine cannot make the check: {text}"
        elif self.waiting != "connection":
            text = f"{text}, no {self.waiting}"
        self._finish(False, text, ours=ours, unanswered=error.errno in _NO_WAY)

    def _on_timeout(self, extended: bool) -> None:
        now = monotonic()
        late = now - self._deadline
        if late > LATE and not extended:
            self._timer = self._loop.call_later(late, self._on_timeout, True)
        elif self._stream is not None and self._stream.has_answer:
            self._finish(False, self._stream.evidence(), answered=True)
        else:
            self._finish(False, f"no {self.waiting} within {_shown(self._check.timeout)}", unanswered=True)

    def _on_event(self) -> None:
        if self._deferred or self._sock is None:
            return
        if self._turn.is_over(self._loop):
            self._deferred = True
            self._loop.call_soon(self._on_deferred)
            return
        try:
            self._step(self, self._sock)
        except FailedError as failed:
            self._finish(False, str(failed), answered=True)
        except BlockingIOError:
            pass
        except ssl.SSLWantReadError:
            self._watch(writing=False)
        except ssl.SSLWantWriteError:
            self._watch(writing=True)
        except ssl.SSLEOFError, ssl.SSLZeroReturnError:
            self._finish(False, f"the connection ended, no {self.waiting}")
        except ssl.SSLError as error:
            self._finish(False, _tls_evidence(error))
        except OSError as error:
            self._fail_by(error)
        except ProtocolError as error:
            self._finish(False, f"not valid HTTP: {error.detail or error.outcome.reason}", answered=True)

    def _on_deferred(self) -> None:
        self._deferred = False
        self._on_event()

    def _watch(self, *, writing: bool) -> None:
        if writing == self._writing:
            return
        self._writing = writing
        if writing:
            self._loop.add_writer(self._fd, self._on_event)
            self._loop.remove_reader(self._fd)
        else:
            self._loop.add_reader(self._fd, self._on_event)
            self._loop.remove_writer(self._fd)

    def _connected(self, sock: socket.socket) -> None:
        number = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if number:
            raise OSError(number, os.strerror(number))
        version = self._target.proxy_protocol
        if self._datagram is not None:
            self.waiting = "answer"
            header = header_for(version, None) if version == "v2" else b""  # version 1 cannot describe UDP
            sock.send(header + self._datagram.datagram)
            self._step = _Probe._receive
            self._watch(writing=False)
            return
        if version != "off":
            # The buffer of a new connection has space for the whole header.
            sock.send(header_for(version, _ends(sock) if version == "v1" else None))
        if self._tls is None:
            self._ask(sock)
            return
        self.waiting = "TLS handshake"
        context, name = self._tls
        try:
            secure = context.wrap_socket(sock, server_hostname=name, do_handshake_on_connect=False)
        except ValueError as error:  # the configured server name is not valid for a certificate
            raise FailedError(f"TLS: {error}") from None
        self._sock = secure
        self._step = _Probe._shake_hands
        self._shake_hands(secure)

    def _shake_hands(self, sock: socket.socket) -> None:
        if isinstance(sock, ssl.SSLSocket):
            sock.do_handshake()
        self._ask(sock)

    def _ask(self, sock: socket.socket) -> None:
        if self._check.type == "tcp" and self._stream is None:
            self._pass("connected" if self._tls is None else "connected with TLS")
            return
        self.waiting = "answer"
        if self._stream is not None:
            self._begin_sending(sock, self._check.payload)
        elif self._check.speaks_http2:
            self._ask_http2(sock)
        else:
            self._begin_sending(sock, _request_of(self._check, self._target.host))

    def _ask_http2(self, sock: socket.socket) -> None:
        # These imports load an extension that most daemons never need.
        from balancer.protocols.http2.client_session import MISSING
        from balancer.transport.probes.http2_check import Http2Check

        if MISSING:
            self._finish(False, f"this machine cannot make the check: {MISSING}", ours=True)
            return
        self._http2 = Http2Check(self._check, self._target.host, secure=self._tls is not None)
        self._begin_sending(sock, self._http2.start())

    def _begin_sending(self, sock: socket.socket, data: bytes) -> None:
        self._request = data
        self._step = _Probe._send
        self._send(sock)

    def _send(self, sock: socket.socket) -> None:
        if self._request:
            with contextlib.suppress(BlockingIOError):
                self._request = self._request[sock.send(self._request) :]
        if self._request:
            self._watch(writing=True)
            return
        self._step = _Probe._receive
        self._watch(writing=False)

    def _receive(self, sock: socket.socket) -> None:
        if self._datagram is not None:
            self._pass(self._datagram.judge(sock.recv(DATAGRAM_MAX)))
            return
        data = sock.recv(_READ)
        if self._stream is not None:
            if self._stream.passes(data):
                self._pass("answered")
            return
        if not data:
            if self._search is not None and self._left == UNTIL_CLOSE:
                raise self._search.failure()
            raise FailedError(f"the connection ended, no {self.waiting}")
        self.waiting = "complete answer"
        if self._http2 is not None:
            self._read_frames(sock, self._http2, data)
        elif self._search is None:
            self._read_head(data)
        else:
            self._read_content(self._search, data)

    def _read_frames(self, sock: socket.socket, http2: Http2Check, data: bytes) -> None:
        out, passed = http2.receive(data)
        if passed:
            self._pass(passed)
        elif out:
            self._begin_sending(sock, out)

    def _read_head(self, data: bytes) -> None:
        buffer = self._buffer
        searched = max(0, len(buffer) - 3)
        buffer += data
        if not _HTTP.startswith(bytes(buffer[: len(_HTTP)])):
            if buffer.startswith(b"\0\0") and buffer[3:4] == _SETTINGS:
                raise FailedError("it answers with HTTP/2; write protocol: http2 in the pool, or in health_check")
            raise FailedError(f"not HTTP: it begins with {ascii(bytes(buffer[:20]))[1:]}")
        while empty_line := HEAD_END.search(buffer, searched):
            end = empty_line.end()
            head = parse_response_head(bytes(buffer[:end]), self._check.method.encode())
            del buffer[:end]
            if head.status >= 200 or head.status == 101:
                self._is_gunicorn = names_gunicorn(head.raw)
                self._judge(head.status, head.length)
                return
            self._head_bytes += end
            searched = 0
        if self._head_bytes + len(buffer) > HEAD_BYTES:
            raise FailedError(f"no end of the head within {HEAD_BYTES // 1024} KiB")

    def _judge(self, status: int, length: int) -> None:
        """Called when the head of the response is complete. Check the status. If a text is expected, go on to read the
        content.
        """
        check = self._check
        if length >= 0 or self._buffer.endswith(LAST_CHUNK):
            self._left = max(0, length - len(self._buffer))
        else:
            self._left = length
        judge_status(check, status, self._target.host)
        if check.expect_text is None:
            self._pass(str(status))
            return
        self._search = TextSearch(check.expect_text)
        self._left = length
        if length == CHUNKED:
            self._decoder = ChunkedDecoder()
        data, self._buffer = bytes(self._buffer), bytearray()
        if data or length == NO_BODY:
            self._read_content(self._search, data)

    def _read_content(self, search: TextSearch, data: bytes) -> None:
        """Search the received content. The check passes as soon as the text is found."""
        broken: ProtocolError | None = None
        ended = False
        if self._decoder is not None:
            pieces: list[bytes] = []
            try:
                ended = self._decoder.feed(data, 0, pieces) >= 0
            except ProtocolError as error:
                broken = error
            data = b"".join(pieces)
        elif self._left != UNTIL_CLOSE:
            data = data[: self._left]
            self._left -= len(data)
            ended = not self._left
        if search.finds(data):
            self._pass("text found")
        elif broken is not None:
            raise broken
        elif ended or search.is_full:
            raise search.failure()


def _ends(sock: socket.socket) -> ConnectionEnds | None:
    """Return the addresses of our own connection, or None for a Unix socket.

    A health check has no client, so it needs no addresses. But some servers refuse a PROXY header of version 1 without
    addresses.
    """
    if sock.family == socket.AF_UNIX:
        return None
    return ConnectionEnds(*sock.getsockname()[:2], *sock.getpeername()[:2])


def _request_of(check: HealthCheck, host: str) -> bytes:
    lines = [f"{check.method} {check.path} HTTP/1.1", f"Host: {host_of(check, host)}", "Connection: close"]
    lines += fields_of(check)
    head = "\r\n".join(lines) + "\r\n\r\n"
    return head.encode("utf-8", "replace") + body_of(check)


def _tls_evidence(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"TLS: certificate verify failed: {cut(error.verify_message.rstrip('.'))}"
    words = (error.reason or str(error)).replace("_", " ").lower()
    return f"TLS: no shared cipher or version: {words}" if lacks_agreement(error) else f"TLS: {words}"


def _shown(seconds: float) -> str:
    return f"{seconds:g} s" if seconds >= 1 and seconds == round(seconds, 1) else f"{seconds * 1000:.0f} ms"
