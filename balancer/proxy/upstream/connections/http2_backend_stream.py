"""One request on an HTTP/2 connection to a backend. Hot path.

A paused stream withholds credit, and still reports what is on its way. Only if its window has grown, it keeps that in a
`Backlog` instead, and so stays within its share of the `WindowBudget` until the client has taken everything.
"""

import math
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import (
    BACKEND_FROZEN,
    BACKEND_HEAD_LIMIT,
    BAD_RESPONSE,
    BAD_RESPONSE_BODY,
    FIRST_BYTE_TIMEOUT,
    GOAWAY_ERROR,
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
from balancer.protocols.http2.client_session import COMPLETE, MALFORMED, OPEN, TOO_LARGE, error_name
from balancer.protocols.http2.session import CANCEL, ENHANCE_YOUR_CALM, NO_ERROR, REFUSED_STREAM
from balancer.proxy.upstream.connections.http2_window import FIRST_WINDOW, Window
from balancer.proxy.upstream.connections.stale_connections import AT_ONCE
from balancer.proxy.upstream.connections.upstream import CUT_BODY, CUT_HEAD, UNACKNOWLEDGED
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import HIGH_WATER, BackendStream, ResponseReceiver

if TYPE_CHECKING:
    from balancer.proxy.upstream.connections.http2 import Http2Upstream
    from balancer.proxy.upstream.connections.http2_pool import Http2Connections

BULK: Final = FIRST_WINDOW // 2  # after so many bytes of a response, the backend may have more that waits for credit
_OPEN: Final[int] = OPEN  # local copies, because compiled code looks up constants of interpreted modules at each use
_COMPLETE: Final[int] = COMPLETE
_NO_ERROR: Final[int] = NO_ERROR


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


class Backlog:
    """The content that a paused stream has not reported yet, and what has arrived behind it."""

    __slots__ = ("content", "error", "state", "trailers")

    def __init__(self) -> None:
        self.content = bytearray()
        self.trailers = b""
        self.state = _OPEN
        self.error: tuple[Outcome, str] | None = None  # of the connection

    def add(self, content: bytes, trailers: bytes, state: int) -> None:
        self.content.extend(content)
        self.trailers, self.state = trailers, state

    def end_with(self, outcome: Outcome, detail: str) -> None:
        if self.state == _OPEN and self.error is None:
            self.error = outcome, detail

    def take(self, most: int) -> bytes:
        part = bytes(self.content[:most])
        del self.content[:most]
        return part


class Http2Stream(BackendStream):
    """One request on `connection`."""

    __slots__ = (
        "_answered",
        "_backlog",
        "_complete",
        "_connection",
        "_decoder",
        "_has_body",
        "_method",
        "_pool",
        "_received",
        "_sent_at",
        "_window",
        "number",
    )

    def __init__(self, pool: Http2Connections, connection: Http2Upstream) -> None:
        super().__init__(pool.wheel)
        self._pool = pool
        self._connection = connection
        self.number = 0
        self._method = b""
        self._answered = self._complete = False  # the final head has arrived; the whole response has
        self._has_body = True
        self._received = 0  # bytes of the body, until there is a `_window`
        self._window: Window | None = None
        self._backlog: Backlog | None = None
        self._sent_at = 0.0
        self._decoder: Base64Decoder | None = None

    # The request.

    def send_head(self, request: BackendRequest, receiver: ResponseReceiver, now: float, deadline: float) -> None:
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
        if self.number < 0:
            self.fail(BACKEND_HEAD_LIMIT, f"the backend has announced a limit of {connection.session.head_limit} bytes")
            return
        if not self.number:
            connection.retire()
            self.fail(STREAM_REFUSED, "the connection can open no more streams")
            return
        connection.add(self, now)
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
        """Take an event of the session."""
        self._complete = state == _COMPLETE
        if self._backlog is None and self.paused and self._window is not None and self._window.has_grown:
            self._backlog = Backlog()
        if self._backlog is None:
            self._report(raw, content, trailers, state)
        else:
            self._backlog.add(content, trailers, state)

    def _report(self, raw: bytes, content: bytes, trailers: bytes, state: int) -> None:
        receiver = self.receiver
        assert receiver is not None
        last = state == _COMPLETE
        window = self._window
        if window is not None and state == _OPEN and window.is_too_small(len(content), monotonic()):
            window.grow(receiver.waiting_bytes())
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
            if content and self.receiver is not None:
                if window is None:
                    self._count(len(content))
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
        connection = self._connection
        if state == REFUSED_STREAM and not answered:
            if connection.session.goaway > 0:
                return self._goaway_error(STREAM_REFUSED)
            connection.note_refusal()
            return STREAM_REFUSED, "the backend has not accepted the stream"
        if state == ENHANCE_YOUR_CALM:
            connection.retire()
        self.reset_code = state
        return UPSTREAM_TRUNCATED if answered else UPSTREAM_RESET, f"the backend reset the stream: {error_name(state)}"

    def _goaway_error(self, of_bystander: Outcome) -> tuple[Outcome, str]:
        """The backend does not say which request it blames, so that is certain only if there was no other."""
        connection = self._connection
        self.bystander = connection.requests > 1
        detail = f"the backend sent a GOAWAY with {error_name(connection.session.goaway)}"
        return of_bystander if self.bystander else GOAWAY_ERROR, detail

    def connection_ended(self, was_sent: bool, fault: int | None) -> None:
        goaway: int = self._connection.session.goaway
        reason = f", after a GOAWAY with {error_name(goaway)}" if goaway > 0 else ""
        if self._complete:
            self.closed = True
        elif not was_sent:
            self.fail(STREAM_REFUSED, "the connection ended before the request was sent")
        elif fault is not None:
            detail = f"HTTP/2: the backend broke the protocol: {error_name(fault)}"
            self._fail_in_order(BAD_RESPONSE_BODY if self._answered else BAD_RESPONSE, detail)
        elif self._answered:
            self._fail_in_order(UPSTREAM_TRUNCATED, CUT_BODY + reason)
        elif goaway > 0:
            outcome, detail = self._goaway_error(GOAWAY_ERROR)
            self.fail(outcome, detail)
        elif self._connection.timed_out and self.deadline != math.inf:  # a call without a deadline stays UNAVAILABLE
            self.fail(FIRST_BYTE_TIMEOUT, UNACKNOWLEDGED)
        elif self._connection.may_be_stale and monotonic() - self._sent_at <= AT_ONCE:
            self.fail(STALE_CONNECTION, "a reused connection was closed before a response")
        else:
            self.fail(UPSTREAM_RESET, CUT_HEAD)

    def connection_froze(self) -> None:
        """A request that waits for its head keeps the time that its timeouts allow, as with HTTP/1.1."""
        if not self._complete and (self._answered or self.deadline == math.inf):
            self._fail_in_order(BACKEND_FROZEN, "the backend has not acknowledged our SETTINGS")

    def _fail_in_order(self, outcome: Outcome, detail: str) -> None:
        if self._backlog is None:
            self.fail(outcome, detail)
        else:
            self._backlog.end_with(outcome, detail)

    # Flow control.

    def _count(self, size: int) -> None:
        self._received += size
        if self._received >= BULK:
            self._window = Window(self._pool.windows, self._received, monotonic())
            if self.paused:
                self._connection.note_held_back(self, True)

    def _give_credit(self) -> None:
        if self.paused:
            return
        session, window = self._connection.session, self._window
        if window is None:
            session.refill(self.number, FIRST_WINDOW)
        else:
            waiting = 0 if self._backlog is None else len(self._backlog.content)
            credit: int = session.refill(self.number, max(window.size - waiting, 0))
            window.settle(credit + waiting)

    def pause(self) -> None:
        self.paused = True
        if self._window is not None and self.receiver is not None:
            self._connection.note_held_back(self, True)

    def resume(self) -> None:
        if not self.paused:
            return
        self.paused = False
        if self.receiver is None:
            return
        if self._window is not None:
            self._window.resumed(monotonic())
            self._connection.note_held_back(self, False)
        if self._backlog is not None:
            self._pool.loop.call_soon(self._report_backlog)  # the caller expects no events from here
        else:
            self._give_credit()
            self._connection.flush_soon()

    def _report_backlog(self) -> None:
        while (backlog := self._backlog) is not None and not self.paused:
            part = backlog.take(FIRST_WINDOW)
            if backlog.content:
                self._report(b"", part, b"", _OPEN)
                continue
            self._backlog = None
            self._report(b"", part, backlog.trailers, backlog.state)
            if backlog.error is not None:
                self.fail(backlog.error[0], backlog.error[1])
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
        if connection.session.reset(self.number, _NO_ERROR if self._complete else CANCEL):
            connection.note_reset(self._window is not None and not self._complete)
        if self._window is not None:
            self._window.close()
            self._backlog = None
            connection.note_held_back(self, False)
        connection.remove(self)
