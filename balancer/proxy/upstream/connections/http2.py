"""HTTP/2 to a backend: one connection, and the streams that share it (RFC 9113). Hot path.

The frames of all streams leave together, once per turn of the event loop. The connection is always read: a paused
stream only holds back its own window. We send no PINGs, because gRPC servers close a connection after a few of them.
TCP's keep-alive finds dead backends instead.

Invariant: `_streams` has exactly the streams with a receiver. A connection that is not `usable` takes no more streams,
and closes with its last one.
"""

import asyncio
import socket
from typing import TYPE_CHECKING, Final, cast

from balancer.clock import monotonic
from balancer.errors import (
    BAD_RESPONSE,
    BAD_RESPONSE_BODY,
    RESPONSE_HEAD_TOO_LARGE,
    STALE_CONNECTION,
    STREAM_REFUSED,
    UPSTREAM_RESET,
    UPSTREAM_TRUNCATED,
    Outcome,
    ProtocolError,
)
from balancer.protocols.grpc import response_trailers
from balancer.protocols.grpc_web import Base64Decoder, grpc_fields
from balancer.protocols.http1.message import CHUNKED, NO_BODY
from balancer.protocols.http1.response import answered_status, parse_response_head
from balancer.protocols.http2.client_session import COMPLETE, MALFORMED, OPEN, TOO_LARGE, error_name, new_session
from balancer.protocols.http2.session import CANCEL, NO_ERROR, REFUSED_STREAM
from balancer.proxy.upstream.connections.stale_connections import AT_ONCE
from balancer.proxy.upstream.connections.tcp import keep_alive
from balancer.proxy.upstream.connections.upstream import CUT_BODY, CUT_HEAD, certificate_refusal
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import HIGH_WATER, BackendStream, ResponseReceiver
from balancer.transport.scheduling.timers import Watched
from balancer.transport.sockets.salvage import deliver_rest
from balancer.transport.sockets.socket_state import readable

if TYPE_CHECKING:
    from balancer.proxy.upstream.connections.http2_pool import Http2Connections

# Streams on one connection if the backend allows more, as gRPC servers do. A lost connection ends all of them.
STREAMS_MAX: Final = 1000
PULLED_MAX: Final = 256 * 1024  # bytes that are written in one turn of the event loop
# After this many refused streams in a row, the connection is replaced. Some backends refuse all streams after a
# restart.
REFUSALS_MAX: Final = 3
# If a request is cancelled after this many seconds in which the connection brought nothing, the connection may be dead.
SILENT: Final = 5.0
UNACKNOWLEDGED_MS: Final = 120_000  # as long as the keep-alive takes, which does not work while data is on its way
_SETTINGS: Final = b"\4"  # the type of the first frame
_OPEN: Final[int] = OPEN  # local copies, because compiled code looks up constants of interpreted modules at each use
_COMPLETE: Final[int] = COMPLETE


def field_lines(request: BackendRequest) -> bytes:
    """Return the fields that the backend gets, with CRLF before and after each line."""
    more = b"\r\nte: trailers\r\n" if request.wants_trailers else b"\r\n"
    if request.lacks_length and request.length != CHUNKED:
        more = b"\r\ncontent-length: %d" % request.length + more
    return b"".join((request.fields, request.proxy_fields, more))


def as_grpc(web: BackendRequest) -> tuple[BackendRequest, Base64Decoder | None]:
    """Translate a call of gRPC-Web. The decoder is for the rest of its body. Raises ProtocolError.

    `web` stays as it is, because another attempt may go to a pool that speaks gRPC-Web.
    """
    fields, decoder = grpc_fields(web.fields)
    request = BackendRequest(web.method, web.target, fields, web.proxy_fields, CHUNKED)
    request.mark_call(False)
    request.add_body(web.body if decoder is None else decoder.decode(web.body, web.ended), web.ended, web.trailers)
    return request, decoder


class Http2Upstream(Watched):
    """`ready` gets None when the backend has sent its settings, or else the bytes that it sent instead. `deadline`
    is that of the idle timeout.
    """

    __slots__ = (
        "_age_limit",
        "_congested",
        "_is_flushing",
        "_is_stalled",
        "_newest",
        "_opened",
        "_pool",
        "_requests",
        "_streams",
        "_woke_at",
        "closed",
        "limit",
        "reads",
        "ready",
        "refusals",
        "scheme",
        "server_name",
        "session",
        "tls_problem",
        "transport",
        "usable",
    )

    transport: asyncio.Transport

    def __init__(self, pool: "Http2Connections", server_name: str | None, age_limit: float) -> None:
        super().__init__()
        self._pool = pool
        self.server_name = server_name
        self.scheme = b"http" if pool.tls is None else b"https"
        self.session = new_session()
        self.ready: asyncio.Future[bytes | None] = pool.loop.create_future()
        self.limit = 0  # of streams
        self.usable = True
        self.closed = False
        self.tls_problem = ""
        self.reads = self.refusals = 0
        self._age_limit = age_limit
        self._opened = monotonic()
        self._requests = 0
        self._streams: dict[int, Http2Stream] = {}
        self._congested: set[Http2Stream] = set()
        self._newest = 0  # the number of the last stream
        self._woke_at = -1  # `reads` when the connection was last reused after it had been idle
        self._is_flushing = False
        self._is_stalled = False  # the backend does not read the connection

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports do not inherit from it
        keep_alive(transport)
        sock = transport.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
        self.flush_soon()

    def data_received(self, data: bytes) -> None:
        session = self.session
        self.reads += 1
        self._pool.bytes_out += len(data)
        session.feed(data)
        self.limit = min(session.max_streams, STREAMS_MAX)
        if session.goaway >= 0 or (session.ready and not self.limit):
            self.usable = False
        is_foreign = self.reads == 1 and data[3:4] not in (b"", _SETTINGS)
        if (is_foreign or session.ready) and not self.ready.done():
            self.ready.set_result(None if session.ready else data)
        self._report()
        if session.pending or session.over or not self.usable:
            self.flush_soon()

    def eof_received(self) -> bool:
        self._end(None)
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self.tls_problem = certificate_refusal(exc)
        if not self.closed:
            deliver_rest(self.transport, self.data_received, exc)
        self._end(None)

    def pause_writing(self) -> None:
        self._is_stalled = True

    def resume_writing(self) -> None:
        self._is_stalled = False
        self.flush_soon()

    def on_deadline(self, now: float) -> None:
        if not self._streams:
            self.close()

    def _report(self) -> None:
        for number, head, content, trailers, state in self.session.events():
            stream = self._streams.get(number)
            if stream is not None:
                stream.arrived(head, content, trailers, state)

    # Sending.

    def flush_soon(self) -> None:
        if not self._is_flushing:
            self._is_flushing = True
            self._pool.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flushing = False
        session = self.session
        if self.closed or self.transport.is_closing():
            return
        if not self._is_stalled:
            newest = self._newest
            out = session.pull(PULLED_MAX)
            if out:
                self._pool.bytes_in += len(out)
                self.transport.write(out)
            if len(out) >= PULLED_MAX:
                self.flush_soon()
            self._report()
            if len(out) < PULLED_MAX and session.sent < newest and not session.over:
                self._refuse_held(newest)
        if session.over:
            self._end(session.fault or None)
        elif not self.usable and not self._streams:
            self.close()
        elif self._congested:
            for stream in list(self._congested):
                if session.queued(stream.number) <= HIGH_WATER // 2:
                    self._congested.discard(stream)
                    stream.caught_up()

    def _refuse_held(self, newest: int) -> None:
        """The backend has lowered its limit. Requests above it would wait for other streams, perhaps for days."""
        sent: int = self.session.sent
        if self._newest == newest:
            self._newest = sent
        for stream in list(self._streams.values()):
            if sent < stream.number <= newest:
                stream.fail(STREAM_REFUSED, "the backend has lowered its limit of streams")

    # For streams and the pool.

    @property
    def is_idle(self) -> bool:
        return not self._streams

    @property
    def may_be_stale(self) -> bool:
        """Whether the connection has brought nothing since it was idle."""
        return self.reads == self._woke_at

    def has_room(self, now: float) -> bool:
        """At any age, a connection takes the requests that have waited for it."""
        is_old = now - self._opened > self._age_limit and self.session.sent > 0
        if self.usable and (is_old or self._requests >= self._pool.max_requests):
            self.retire()
        return self.usable and len(self._streams) < self.limit and not self._is_stalled

    def add(self, stream: "Http2Stream") -> None:
        if self._requests and not self._streams:
            self._woke_at = self.reads
        self._streams[stream.number] = stream
        self._newest = stream.number
        self._requests += 1
        self.flush_soon()

    def note_congested(self, stream: "Http2Stream") -> None:
        self._congested.add(stream)

    def note_refusal(self) -> None:
        self.refusals += 1
        if self.refusals >= REFUSALS_MAX:
            self.retire()

    def note_answer(self) -> None:
        self.refusals = 0

    def remove(self, stream: "Http2Stream") -> None:
        self._streams.pop(stream.number, None)
        if stream.congested:
            self._congested.discard(stream)
        if self._streams or self.closed:
            return
        if self.usable and self._pool.keeps_idle():
            self.close_after(self._pool.idle_seconds)
        else:
            self.retire()

    def close_after(self, seconds: float) -> None:
        """Close the connection in `seconds`, if it has no streams then."""
        self.deadline = deadline = monotonic() + seconds
        if deadline < self.slot_at:
            self._pool.wheel.watch(self)

    def retire(self) -> None:
        self.usable = False
        self.flush_soon()

    def has_unread(self) -> bool:
        fd = -1 if self.closed else self.transport.get_extra_info("socket").fileno()
        return fd >= 0 and readable(fd)

    def close(self) -> None:
        """Close a connection without streams."""
        if not self.closed and not self.transport.is_closing():
            self.session.end()
            self.transport.write(self.session.pull(PULLED_MAX))
        self._end(None)

    def _end(self, fault: int | None) -> None:
        """Close the connection, and end each of its streams. `fault` is the code of the backend's protocol error."""
        if self.closed:
            return
        self.closed = True
        self.usable = False
        self._pool.forget(self)
        self._pool.wheel.forget(self)
        self.transport.abort()
        if not self.ready.done():
            self.ready.set_result(b"")
        for stream in list(self._streams.values()):
            stream.connection_ended(stream.number <= self.session.sent, fault)


class Http2Stream(BackendStream):
    """One request on `connection`."""

    __slots__ = (
        "_answered",
        "_complete",
        "_connection",
        "_decoder",
        "_has_body",
        "_method",
        "_owed",
        "_pool",
        "_reads",
        "_sent_at",
        "number",
    )

    def __init__(self, pool: "Http2Connections", connection: Http2Upstream) -> None:
        super().__init__(pool.wheel)
        self._pool = pool
        self._connection = connection
        self.number = 0
        self._method = b""
        self._answered = self._complete = False  # the final head has arrived; the whole response has
        self._has_body = True
        self._owed = 0  # bytes for which the backend has not got new credit
        self._reads = connection.reads  # at the beginning
        self._sent_at = 0.0
        self._decoder: Base64Decoder | None = None

    # The request.

    def send_head(self, request: BackendRequest, receiver: ResponseReceiver, now: float, deadline: float) -> None:
        """An upgrade is left out, because HTTP/2 has none."""
        connection = self._connection
        self.receiver = receiver
        self._method = request.method
        self._sent_at = now
        if request.is_grpc_web:
            try:
                request, self._decoder = as_grpc(request)
            except ProtocolError as error:
                self.fail(error.outcome, error.detail)
                return
        lines = field_lines(request)
        self.number = connection.session.request(
            request.method, connection.scheme, request.target, lines, request.body, request.ended, request.trailers
        )
        if not self.number:
            connection.retire()
            self.fail(STREAM_REFUSED, "the connection can open no more streams")
            return
        connection.add(self)
        self.watch_until(deadline)
        self._note_queued(len(request.body))

    def send_data(self, content: bytes) -> None:
        self._send(content, False, b"")

    def send_end(self, content: bytes, trailers: bytes) -> None:
        self._send(content, True, trailers)

    def _send(self, content: bytes, last: bool, trailers: bytes) -> None:
        if self._decoder is not None:
            if self.closed:
                return
            try:
                content = self._decoder.decode(content, last)
            except ProtocolError as error:
                self.closed = True
                self._pool.loop.call_soon(self.fail, error.outcome, error.detail)  # senders expect no error from here
                return
        self._connection.flush_soon()
        self._note_queued(self._connection.session.send(self.number, content, last, trailers))

    def _note_queued(self, queued: int) -> None:
        if queued > HIGH_WATER and not self.congested and self.receiver is not None:
            self.congested = True
            self._connection.note_congested(self)
            self.receiver.pause_upload()

    def caught_up(self) -> None:
        self.congested = False
        if self.receiver is not None:
            self.receiver.resume_upload()

    def unsent(self) -> int:
        return self._connection.session.queued(self.number)

    # The response.

    def arrived(self, raw: bytes, content: bytes, trailers: bytes, state: int) -> None:
        """Report an event of the session."""
        receiver = self.receiver
        assert receiver is not None
        last = self._complete = state == _COMPLETE
        if trailers:
            trailers = response_trailers(trailers)
        if raw:
            if not self._begin_response(receiver, raw, content, trailers, state):
                return
        elif content and not self._has_body:
            state = MALFORMED
        elif last:
            receiver.on_end(content, trailers)
        elif content:
            receiver.on_data(content)
        if state == _OPEN:
            self._owed += len(content)
            if not self.paused:
                self._give_credit()
        elif state != _COMPLETE:
            outcome, detail = self._failure(state)
            self.fail(outcome, detail)

    def _begin_response(
        self, receiver: ResponseReceiver, raw: bytes, content: bytes, trailers: bytes, state: int
    ) -> bool:
        """Return False if the head is invalid."""
        try:
            head = parse_response_head(raw, self._method)
        except ProtocolError as error:
            self.fail(error.outcome, error.detail, answered_status(raw))
            return False
        self._connection.note_answer()
        if head.status == 101 or (content and head.length == NO_BODY):
            self.fail(BAD_RESPONSE, f"HTTP/2: the status {head.status} is not allowed with this response", head.status)
            return False
        if head.status < 200:
            receiver.on_interim(head)
            return True
        self._answered, self._has_body = True, head.length != NO_BODY
        if state in (MALFORMED, TOO_LARGE):
            self.failure = self._failure(state)[1]
        receiver.on_head(head, content, state == _COMPLETE, trailers)
        return True

    def _failure(self, state: int) -> tuple[Outcome, str]:
        answered = self._answered
        if state == TOO_LARGE:
            return BAD_RESPONSE_BODY if answered else RESPONSE_HEAD_TOO_LARGE, "HTTP/2: the fields are over 80 KiB"
        if state == MALFORMED:
            return BAD_RESPONSE_BODY if answered else BAD_RESPONSE, "HTTP/2: the response is malformed"
        if state == REFUSED_STREAM and not answered:
            self._connection.note_refusal()
            return STREAM_REFUSED, "the backend has not accepted the stream"
        self.reset_code = state
        return UPSTREAM_TRUNCATED if answered else UPSTREAM_RESET, f"the backend reset the stream: {error_name(state)}"

    def connection_ended(self, was_sent: bool, fault: int | None) -> None:
        goaway: int = self._connection.session.goaway
        reason = f", after a GOAWAY with {error_name(goaway)}" if goaway > 0 else ""
        if self._complete:
            self.closed = True
        elif not was_sent:
            self.fail(STREAM_REFUSED, "the connection ended before the request was sent")
        elif fault is not None:
            detail = f"HTTP/2: the backend broke the protocol: {error_name(fault)}"
            self.fail(BAD_RESPONSE_BODY if self._answered else BAD_RESPONSE, detail)
        elif self._answered:
            self.fail(UPSTREAM_TRUNCATED, CUT_BODY + reason)
        elif self._connection.may_be_stale:
            self.dropped = monotonic() - self._sent_at > AT_ONCE
            self.fail(STALE_CONNECTION, "a reused connection was closed before a response")
        else:
            self.fail(UPSTREAM_RESET, CUT_HEAD + reason)

    def _give_credit(self) -> None:
        if self._owed and self.receiver is not None:
            self._connection.session.consume(self.number, self._owed)
            self._owed = 0

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        self.paused = False
        if self._owed:
            self._give_credit()
            self._connection.flush_soon()

    def has_unread(self) -> bool:
        return self._connection.has_unread()

    # The end.

    def release(self, now: float) -> None:
        self.cancel()

    def cancel(self) -> None:
        """After a complete response, an unfinished request is reset without an error (RFC 9113 section 8.1)."""
        if self.receiver is None:
            return
        connection = self._connection
        self.receiver = None
        self.closed = True
        self._wheel.forget(self)
        self._pool.released()
        connection.session.reset(self.number, NO_ERROR if self._complete else CANCEL)
        if connection.reads == self._reads and monotonic() - self._sent_at >= SILENT:
            connection.retire()
        if connection.session.pending:
            connection.flush_soon()
        connection.remove(self)
