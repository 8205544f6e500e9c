"""One HTTP/1.1 connection of a client. It finds the requests, gives each one to an exchange, writes the responses, and
closes the connection as RFC 9112 section 9.6 recommends.

Hot path. Invariants: other code writes to the client's transport only through `splice_target`, and `state` determines
what the next bytes mean.

    AWAITING_HEAD -> BUSY (request complete) | IN_BODY -> BUSY -> AWAITING_HEAD ...
    BUSY -> IN_TUNNEL; any state -> LINGERING (the answer is sent, further input is dropped) -> closed
"""

import asyncio
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import (
    BAD_REQUEST,
    BODY_TIMEOUT,
    CLIENT_STALLED,
    HEAD_TIMEOUT,
    HEAD_TOO_LARGE,
    NO_REQUEST,
    URI_TOO_LONG,
    Outcome,
    ProtocolError,
)
from balancer.protocols.http1.body import RequestBody
from balancer.protocols.http1.forwarding import Edit, response_head
from balancer.protocols.http1.framing import LAST_CHUNK, encode_chunk, last_chunk
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.protocols.http1.partial import LINE_SLACK, PartialRequest
from balancer.protocols.http1.plain_heads import head_end
from balancer.proxy.downstream.client_connection import NO_BUFFER, ClientConnection, Stall
from balancer.proxy.downstream.departed_client import try_outlive_client
from balancer.proxy.downstream.handshake_failures import PROXY_HEADER
from balancer.proxy.downstream.refused_requests import refuse
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.proxy.exchange.refusals import log_refusal
from balancer.proxy.upstream.connections.upstream import FULL_READ
from balancer.proxy.upstream.stream import HIGH_WATER
from balancer.telemetry.cells import add
from balancer.transport.sockets.lingering import end_after_delivery
from balancer.transport.sockets.proxy_protocol import SIGNATURE
from balancer.transport.sockets.salvage import deliver_rest
from balancer.transport.sockets.socket_state import descriptor_of, held_back, hung_up, unsent
from balancer.transport.sockets.transports import allow_half_close, write_last, yield_to_others

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.proxy.files.file_responses import ReadyFile
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds

AWAITING_HEAD: Final = 0
BUSY: Final = 1
IN_BODY: Final = 2
IN_TUNNEL: Final = 3
LINGERING: Final = 4
AHEAD_BYTES: Final = 64 * 1024  # the most bytes of pipelined requests that we read before the current response ends
KEPT_HEAD: Final = 4096  # bytes; an exchange object with a larger request head is not kept for other requests
SPARE_EXCHANGES: Final = 256  # at most this many objects are kept; each holds up to 8 KiB, mostly its last request
END_POLL: Final = 1.0  # seconds between two checks whether the client has closed, while reading is paused
# After answering this many requests in a row without a backend, let other connections run.
REQUESTS_PER_TURN: Final = 32
EMPTY_LINES: Final = 4  # allowed before a request line (RFC 9112 section 2.2)
# After our last answer, we read and drop what the client still sends, because a reset could destroy the answer. We
# limit how long we do this, but not how many bytes we drop, because dropped bytes need no memory.
LINGER_SECONDS: Final = 5.0  # seconds without a byte from the client
LINGER_UPLOAD: Final = 30.0  # seconds in total, unless an upload extends them
LINGER_RATE: Final = 4096  # bytes of an upload that earn one more second; a poor mobile link sends more per second
FIRST_FLIGHT: Final = 14_600  # bytes that TCP sends without waiting for the client (RFC 6928)
LAST_CHANCE: Final = 2.0  # seconds to wait for one more request, if the last response had no `Connection: close`
CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
# The beginnings of PROXY headers of versions 1 and 2. The signature of version 2 begins with empty lines. We strip them
# here, because the parser has already skipped empty lines before a request.
_PROXY_HEADERS: Final = (b"PROXY ", SIGNATURE.lstrip(b"\r\n"))
_TLS_HELLO: Final = b"\x16\x03"
# If a proxy has passed the LF on inside a value, its client could forge the fields that we believe.
_LF_FROM_PROXY: Final = "a sender in `trusted_proxies` ends some lines with CRLF, and others with a bare LF"


class Downstream(ClientConnection):
    """The `ClientSide` of one exchange after the other.

    - `closes` means that the connection closes after the current response.
    - `must_close` asks for a close after the current response. If the head of that response is already sent, the
      connection closes after the next response.
    """

    __slots__ = (
        "_ahead",
        "_body",
        "_chunked",
        "_completed_at",
        "_empty_lines",
        "_linger_bytes",
        "_linger_until",
        "_partial",
        "closes",
        "exchange",
        "head_from",
        "must_close",
        "server",
        "state",
    )

    def __init__(
        self, server: ConnectionServer, listener: ListenerPlan, reported: ConnectionEnds | None = None
    ) -> None:
        super().__init__(server, listener, reported)
        self.server = server
        self.exchange: Exchange | None = None
        self.must_close = listener.outdated  # the listener was removed, or changed between TLS and plain text
        self.closes = False
        self._chunked = False  # whether the current response is sent in chunks
        self._completed_at = -1.0  # negative unless the rest of a complete response waits in the transport
        self.state = AWAITING_HEAD
        self._empty_lines = 0
        self._body: RequestBody | None = None
        self._ahead = b""
        self._partial: PartialRequest | None = None
        self.head_from = self._linger_until = 0.0
        self._linger_bytes = 0  # how many more bytes can extend `_linger_until`

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Accept the client, or refuse it if a limit is reached."""
        self._attach(transport)
        self.head_from = now = monotonic()
        refusal = self.server.admit(self, now)
        if refusal is not None:
            self.refused = True
            self._refuse(refusal)
            return
        self.deadline = now + self.listener.head_seconds
        self.server.wheel.watch(self)

    def data_received(self, data: bytes) -> None:
        add(self.listener.bytes_in, 0, len(data))
        state = self.state
        if state == AWAITING_HEAD:
            if self._partial is None:
                self._process(data)
            else:
                self._more_head(self._partial, data)
        elif state == BUSY:
            self._read_ahead(data)
        elif state == IN_BODY:
            self._body_data(data)
        elif state == IN_TUNNEL:
            assert self.exchange is not None
            assert self.exchange.tunnel is not None
            self.bytes_in += len(data)
            self.exchange.tunnel.from_client(data)
        else:
            self._discard(len(data))

    def _discard(self, size: int) -> None:
        """A steady upload may reach its Content-Length. After a reset, browsers would send the request again."""
        now = monotonic()
        if self._linger_bytes > 0 and not self.server.closing:
            self._linger_bytes -= size
            self._linger_until = min(self._linger_until + size / LINGER_RATE, now + LINGER_UPLOAD)
        if now >= self._linger_until:
            self._abort()
        elif self._stall is None:
            self._watch_until(min(now + LINGER_SECONDS, self._linger_until))

    def splice_input(self) -> bool:
        exchange, body = self.exchange, self._body
        if exchange is None:
            return False
        if self.state == IN_TUNNEL and exchange.tunnel is not None:
            return self._count_spliced(exchange.tunnel.splice_from_client(self.transport)) > 0
        if self.state != IN_BODY or body is None:
            return False
        size = self._count_spliced(exchange.splice_request(self.transport, body.spliceable()))
        body.skip(size)
        if size and not self._paused:
            self._watch_until(monotonic() + self.listener.timeouts.body_idle)
        return size > 0 and body.spliceable() > 0

    def eof_received(self) -> bool:
        """Handle a FIN of the client. The client then counts as gone, except in a tunnel or with `half_close`."""
        if self.state == BUSY and self.listener.half_close and self.transport.can_write_eof():
            self.must_close = self.closes = True
            return True
        tunnel = None if self.exchange is None else self.exchange.tunnel
        if tunnel is not None and self.transport.can_write_eof() and tunnel.client_ended():
            return True
        self._client_gone()
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed = True
        if self.state == IN_TUNNEL:
            deliver_rest(self.transport, self.data_received, exc)
        self._client_gone()
        self.server.wheel.forget(self)
        self.server.released(self)

    def pause_writing(self) -> None:
        """The client reads slowly, so stop reading from the backend. The client has `timeouts.send` to read more."""
        if self.exchange is not None:
            self.exchange.attempt.client_is_slow()
        check = self._watch_stall(monotonic(), self.listener.timeouts.send)
        if self.state == BUSY:
            self.pause_reading()  # the client's next requests must wait, too
        self._watch_until(check)

    def resume_writing(self) -> None:
        self._stall = None
        if self.exchange is not None:
            self.exchange.attempt.client_caught_up()
        if self.state == AWAITING_HEAD:
            self._watch_until(monotonic() + self._idle_seconds())
            self._go_on()
        elif self.state == BUSY and self._completed_at >= 0.0:
            self._response_sent()
        else:
            if self.state == LINGERING:
                self._watch_rest()
            self.resume_reading()

    def on_deadline(self, now: float) -> None:
        state = self.state
        if self._stall is not None:
            self._judge_stalled(self._stall, now)
        elif state == AWAITING_HEAD:
            if self._reads_first(now):
                return
            if self._partial is not None:
                self._refuse(HEAD_TIMEOUT, begun=self._partial.begun)
                return
            if not self.requests:
                self.count_end(NO_REQUEST)
            self.close()
        elif self._paused and self._active():
            self._look_for_end(now)
        elif state == IN_BODY and self.exchange is not None and not self.exchange.status:
            if not self._reads_first(now):
                self._body_failed(BODY_TIMEOUT)
        elif state == LINGERING:
            if self.listener.tls is not None and unsent(self.transport):
                self._watch_rest()
            else:
                self._abort()
        else:  # check again later: an exchange has its own timeouts, and an answered upload may stay incomplete
            self._watch_until(now + self.listener.timeouts.keepalive_idle)

    def _look_for_end(self, now: float) -> None:
        """Ask the kernel whether the client has closed the connection. The event loop does not report a close while
        reading is paused.
        """
        fd = descriptor_of(self.transport)
        # The rest of an upload may wait in the kernel only because we buffer it.
        reads_on = self.state == IN_BODY and self.exchange is not None and self.exchange.dispatch.holds_up_upload()
        if fd >= 0 and hung_up(fd, half_close=self.listener.half_close or self.state == IN_TUNNEL or reads_on):
            if self.state == IN_TUNNEL:  # the end follows the rest of the data, which the kernel's buffer bounds
                self.resume_reading()
            else:
                self._client_gone()
                self.transport.abort()
            return
        if self.exchange is not None and not self.exchange.will_resume():
            # Resume reading here, because no other code does. Otherwise the receive window could stay full, and the
            # client's FIN could not arrive.
            self.resume_reading()
        if self._paused:
            self._watch_until(now + END_POLL)

    def _judge_stalled(self, stall: Stall, now: float) -> None:
        check = stall.check(now, self.listener.timeouts.send, 1 if self.state == LINGERING else 0)
        if check:
            self._watch_until(check)
            return
        is_cut = self._active()
        if is_cut:
            assert self.exchange is not None
            self.exchange.cancel(CLIENT_STALLED)
        elif unsent(self.transport):
            self.count_end(CLIENT_STALLED)
        self.state = LINGERING
        self._abort(whole=not is_cut)

    # Request heads.

    def _process(self, data: bytes) -> None:
        """Process the requests in `data`, until one of them must wait, for example for a backend."""
        offset = taken = 0
        listener = self.listener
        if listener.outdated:
            listener = self.server.retired.renew(self)
        while True:
            if data[offset] <= 13:  # perhaps CR or LF
                offset = self._skip_empty_lines(data, offset)
                if offset < 0:
                    return
                if offset == len(data):
                    break
            end = head_end(data, offset)
            if end < 0:
                self._begin_partial(data[offset:] if offset else data)
                return
            if end - offset > listener.head_bytes:
                long_line = data.find(b"\n", offset) - offset - 1 > listener.limits.uri_bytes + LINE_SLACK
                outcome, limit = (URI_TOO_LONG, "uri_bytes") if long_line else (HEAD_TOO_LARGE, "head_bytes")
                self._refuse(outcome, f"over {limit}", data[offset:])
                return
            self._empty_lines = 0
            self.requests += 1
            if self.requests >= listener.max_requests or self.server.closing:
                self.must_close = True
            spare = self.server.spare_exchanges
            exchange = self.exchange = spare.pop().create_successor(self) if spare else Exchange(self, self.server)
            try:
                head = listener.parser.parse(data[offset:end] if offset or end != len(data) else data)
                if self.trusted and head.rare.mixed_line_ends:
                    self._refuse(BAD_REQUEST, _LF_FROM_PROXY, head.raw)
                    return
                self.state = BUSY
                self.bytes_in = end - offset
                self.bytes_out = 0
                self.closes = not head.keep_alive or (not head.minor and not listener.http10_keepalive)
                if head.length:
                    offset = self._begin_with_body(exchange, head, data, end)
                else:
                    exchange.begin(head)
                    offset = end
            except ProtocolError as error:
                if self.state == BUSY:
                    exchange.refuse(error)
                else:
                    self._refuse(error.outcome, error.detail, data[offset:end])
                return
            if self.state == BUSY:  # the exchange continues
                if offset < 0:
                    self.state = IN_BODY
                    if not self._paused:
                        self._watch_until(monotonic() + listener.timeouts.body_idle)
                elif offset < len(data):
                    self._read_ahead(data[offset:])
                return
            if self.state != AWAITING_HEAD or offset >= len(data):
                return
            taken += 1
            if self._stall is not None or taken == REQUESTS_PER_TURN:
                self._ahead = data[offset:]
                self.pause_reading()
                if self._stall is None:  # a client with unread responses must read them first
                    self.server.loop.call_soon(self._take_next)
                return

    def _begin_with_body(self, exchange: Exchange, head: RequestHead, data: bytes, end: int) -> int:
        """Begin an exchange whose body starts at `end`. Return the offset after a complete body, otherwise -1."""
        body = self._body = RequestBody(head.length, data[end:])
        exchange.begin(head)
        return end + body.end if body.end >= 0 else -1

    def _take_next(self) -> None:
        if self.state == AWAITING_HEAD and self._stall is None and self._ahead and not self.closed:
            self._go_on()

    def _skip_empty_lines(self, data: bytes, offset: int) -> int:
        while data.startswith((b"\r\n", b"\n"), offset):
            offset = data.index(b"\n", offset) + 1
            self._empty_lines += 1
            if self._empty_lines > EMPTY_LINES:
                self._refuse(BAD_REQUEST, f"more than {EMPTY_LINES} empty lines before a request")
                return -1
        return offset

    def _begin_partial(self, data: bytes) -> None:
        """Keep an incomplete head. The rest must arrive within `timeouts.head`. New data does not extend this time."""
        limits = self.listener.limits
        self._partial = PartialRequest(limits.head_bytes, limits.uri_bytes)
        self.head_from = now = monotonic()
        self._watch_until(now + self.listener.timeouts.head)
        self._more_head(self._partial, data)

    def _more_head(self, partial: PartialRequest, data: bytes) -> None:
        try:
            whole = partial.add(data)
        except ProtocolError as error:
            self._refuse(error.outcome, error.detail, partial.begun)
            return
        if whole is not None:
            self._partial = None
            self._process(whole)

    def _read_ahead(self, data: bytes) -> None:
        """Buffer pipelined requests, which arrive before the current response ends. Stop reading when there is a
        complete head.
        """
        self._ahead = self._ahead + data if self._ahead else data
        if len(self._ahead) > AHEAD_BYTES or head_end(self._ahead, 0) >= 0:
            self.pause_reading()

    # Request bodies.

    def _body_data(self, data: bytes) -> None:
        exchange, body = self.exchange, self._body
        assert exchange is not None
        assert body is not None
        try:
            content, end = body.feed(data)
            self.bytes_in += len(data) if end < 0 else end
            exchange.request_data(content, end >= 0)
        except ProtocolError as error:
            self._body_failed(error.outcome, error.detail)
            return
        if self.state != IN_BODY:
            return
        if end < 0:
            if not self._paused:
                self._watch_until(monotonic() + self.listener.timeouts.body_idle)
                if len(data) >= FULL_READ and body.chunked:
                    yield_to_others(self.transport, self._read_on)
            return
        self.state = BUSY
        if self._stall is not None:
            self.pause_reading()
        if end < len(data):
            self._read_ahead(data[end:])

    def silence(self, now: float) -> float:
        """Return the seconds since the client sent the last part of an incomplete body, or 0 if we read no body now."""
        began = self.deadline - self.listener.timeouts.body_idle
        return now - began if self.state == IN_BODY and not self._paused else 0.0

    def _body_failed(self, outcome: Outcome, detail: str = "") -> None:
        """Answer an invalid, too large or late body. If a response has begun, close the connection instead."""
        assert self.exchange is not None
        log_refusal(self.server.refusals, self, self.exchange.head, outcome, detail)
        self.exchange.fail(outcome, detail)

    # Responses.

    def send_continue(self) -> None:
        self._write(CONTINUE)

    def send_interim(self, head: ResponseHead) -> None:
        """Send a 1xx response of a backend. Clients of HTTP/1.0 do not know such responses, and do not get them."""
        assert self.exchange is not None
        if self.exchange.head.minor:
            self._write(response_head(head, 1, False, b"", None))

    def send_head(
        self, head: ResponseHead, edit: Edit | None, content: bytes, last: bool, trailers: bytes = b""
    ) -> None:
        """Send a response's head, changed by `edit`, and the first part of its content.

        If the length of the body is unknown, an HTTP/1.1 client gets chunks. An HTTP/1.0 client gets the plain body,
        which ends when the connection closes.
        """
        exchange = self.exchange
        assert exchange is not None
        minor = exchange.head.minor
        length = head.length
        if exchange.uploading or self.must_close or self.server.closing or (length < 0 and not minor):
            self.closes = True
        if not last or length < 0:
            self._chunked = length < 0 and minor == 1
            content = self._framed(content, last, trailers)
        date = b"" if head.has_date else self.server.date.refresh()
        out = response_head(head, minor, self.closes, date, edit, body=content)
        self.head_out = len(out) - len(content)
        self.count_out(len(out))
        if last and self.closes:
            write_last(self.transport, out)
        else:
            self.transport.write(out)

    def send_body(self, content: bytes) -> None:
        self._write(encode_chunk([content]) if self._chunked else content)

    def splice_target(self) -> asyncio.Transport | None:
        return None if self._chunked or self.closed else self.transport

    def end_body(self, content: bytes, trailers: bytes) -> None:
        out = self._framed(content, True, trailers)
        if out:
            self._write(out)

    def _framed(self, content: bytes, last: bool, trailers: bytes) -> bytes:
        """Return `content` with the framing for this client. Trailer fields go only to a client that sent `TE:
        trailers`.
        """
        if not self._chunked:
            return content
        assert self.exchange is not None
        out = encode_chunk([content])
        if last:
            out += last_chunk(trailers) if trailers and self.exchange.head.rare.te_trailers else LAST_CHUNK
        return out

    def send_reply(self, reply: LocalReply | ReadyFile) -> None:
        exchange = self.exchange
        assert exchange is not None
        if exchange.uploading or self.must_close or self.server.closing:
            self.closes = True
        head = exchange.head.method == b"HEAD"
        out = reply.text(self.server.date.refresh(), close=self.closes, head=head)
        if (exchange.route or self.listener).chosen_log is not None:
            self.head_out = out.find(b"\r\n\r\n") + 4
        self._write(out)
        if reply.rest and not head:
            self._write(reply.rest)

    def _write(self, out: bytes) -> None:
        self.count_out(len(out))
        if not self.closed:
            self.transport.write(out)

    def count_out(self, size: int) -> None:
        self.bytes_out += size
        add(self.listener.bytes_out, 0, size)

    # Called by the exchange and the server.

    @property
    def exchanges(self) -> Collection[int]:
        """The sequence number of the current request, if there is one. A tunnel does not count."""
        return (self.requests,) if self.state in (BUSY, IN_BODY) else ()

    @property
    def in_tunnel(self) -> bool:
        return self.state == IN_TUNNEL

    def _awaits_request(self) -> bool:
        return self.state == AWAITING_HEAD and self._partial is None and not self._ahead

    def may_connect(self, client: str) -> bool:
        return self.server.clients.admit(self, client)

    def waiting_bytes(self) -> int:
        return held_back(self.transport)

    @property
    def trailers(self) -> bytes:
        return b"" if self._body is None else self._body.trailers

    def received(self) -> tuple[bytes, bool]:
        body = self._body
        assert body is not None
        content, size = body.take_first()
        self.bytes_in += size
        return content, body.end >= 0

    def defers_report(self, now: float) -> bool:
        if self.bytes_out <= FIRST_FLIGHT or self.closed or self.transport.get_write_buffer_size() <= NO_BUFFER:
            return False
        assert self.exchange is not None
        if self.exchange.uploading:  # such a client may read only after `_linger` has taken its upload
            return False
        self._completed_at = now
        self.transport.set_write_buffer_limits(NO_BUFFER)
        return True

    def _response_sent(self) -> None:
        assert self.exchange is not None
        self.exchange.report_sent(self._completed_at)
        self._completed_at = -1.0
        self.transport.set_write_buffer_limits(HIGH_WATER)
        self.resume_reading()
        self.exchange_ended(False, monotonic())

    def exchange_ended(self, unread: bool, now: float) -> None:
        """Called when the response was written. `unread` means that a part of the request was not read."""
        if self.closed:
            return
        if self.trusted:
            self.server.clients.leave(self)
        exchange, spare = self.exchange, self.server.spare_exchanges
        if unread and exchange is not None:
            self._linger_bytes = exchange.head.length
        complete = not unread and self._stall is None and len(spare) < SPARE_EXCHANGES
        complete = complete and not self.listener.outdated  # otherwise the old generation would stay in memory
        if complete and exchange is not None and len(exchange.head.raw) <= KEPT_HEAD:
            # Give the exchange object back for use by other connections, because this connection may stay idle for a
            # long time.
            self.exchange = self._body = self.forwarder.view_of = None
            exchange.leave_client()
            spare.append(exchange)
        else:
            self.free_exchange()
        if self.closes:
            # Clients may send more although they should not, and the reset would destroy what is still unsent.
            on_its_way = self.bytes_out > FIRST_FLIGHT and unsent(self.transport) > 0
            expecting = bool(self._ahead) or self.must_close or self.server.closing or on_its_way
            # With TLS, linger only if a part of the request was not read. Otherwise, `close` is enough: it sends
            # close_notify, and waits for the client's reply.
            if unread or (expecting and self.transport.can_write_eof()):
                self._linger(LINGER_UPLOAD if unread else LINGER_SECONDS)
            else:
                self.close()
            return
        self.state = AWAITING_HEAD
        if self._stall is not None:
            return  # `timeouts.send` keeps running; the next request begins when the client reads again
        idle = self._idle_seconds() if self.must_close else self.listener.idle_seconds
        self.deadline = deadline = now + idle
        if deadline < self.slot_at:
            self.server.wheel.watch(self)
        if self._ahead or self._paused:
            self._go_on()

    def free_exchange(self) -> None:
        """Release the exchange object. Call this only if no exchange is in progress."""
        exchange, self.exchange = self.exchange, None
        self._body = None
        if exchange is not None:
            exchange.free()
        self.forwarder.forget_view()

    def _idle_seconds(self) -> float:
        idle = self.listener.timeouts.keepalive_idle
        return min(idle, LAST_CHANCE) if self.must_close else idle

    def _go_on(self) -> None:
        """Resume reading, and process the next request if it has already arrived."""
        ahead, self._ahead = self._ahead, b""
        self.resume_reading()
        if ahead:
            self._process(ahead)

    def abort(self) -> None:
        """Reset the connection when a response cannot be completed. A FIN could look like the end of the response."""
        if not self.closed:
            self.state = LINGERING
            self._abort(whole=False)

    def reset(self) -> None:
        if not self._end_after_delivery(reset=True):
            self.abort()

    def _end_after_delivery(self, *, reset: bool) -> bool:
        if self.closed or not end_after_delivery(self.transport, self.connection_lost, reset=reset):
            return False
        self.state = LINGERING
        self._watch_until(self._watch_stall(monotonic(), self.listener.timeouts.send))
        return True

    def open_tunnel(self, head: ResponseHead, edit: Edit | None, early: bytes) -> bytes:
        """Send the backend's 101 response, followed by the data in `early`. Return what the client has already sent."""
        self._chunked = False
        self._write(response_head(head, 1, False, b"", edit, body=early))
        self.state = IN_TUNNEL
        allow_half_close(self.transport)
        ahead, self._ahead = self._ahead, b""
        self.bytes_in += len(ahead)
        self.resume_reading()
        return ahead

    def pause_reading(self) -> None:
        if not self._paused and not self.closed and not self.transport.is_closing():
            self._paused = True
            self.transport.pause_reading()
            if self._active():
                self._watch_until(monotonic() + END_POLL)

    def resume_reading(self) -> None:
        if self._paused and not self.closed and not self.transport.is_closing():
            if self.state == BUSY and (
                self._stall is not None or len(self._ahead) > AHEAD_BYTES or head_end(self._ahead, 0) >= 0
            ):
                return
            self._paused = False
            self.transport.resume_reading()
            if self.state == IN_BODY:
                self._watch_until(monotonic() + self.listener.timeouts.body_idle)

    def close(self) -> None:
        """Send what is still unsent, and then close the connection. Give up if the client stops reading."""
        if self.state == IN_TUNNEL and self._end_after_delivery(reset=False):
            return
        self.state = LINGERING
        if not self.closed:
            if self.transport.get_write_buffer_size():
                self._watch_rest()
            elif self.listener.tls is not None:  # the transport waits for the client's close_notify
                self._watch_until(monotonic() + END_POLL)
            self.transport.close()

    def _watch_rest(self) -> None:
        """Give the client `timeouts.send` to read more data.

        The timeout restarts whenever the client reads something.
        """
        # With TLS, more data can be unsent than `get_write_buffer_size` shows.
        now, seconds = monotonic(), self.listener.timeouts.send
        if self.listener.tls is not None or self.transport.get_write_buffer_size():
            self._watch_until(self._watch_stall(now, seconds))
        else:
            self._watch_until(now + seconds)

    # Closing.

    def under_way(self) -> Sequence[Exchange]:
        return (self.exchange,) if self.exchange is not None and self._active() else ()

    def end_now(self, outcome: Outcome) -> None:
        exchange, whole = self.exchange, True
        if exchange is not None and self._active():
            whole = not exchange.status or self.state == IN_TUNNEL
            self.state = LINGERING
            exchange.cancel(outcome)
        if not self.closed:
            self._abort(whole=whole)

    def _active(self) -> bool:
        return self.state in (BUSY, IN_BODY, IN_TUNNEL)

    def _client_gone(self) -> None:
        if self.exchange is not None and self._active():
            self.state = LINGERING
            if try_outlive_client(self.exchange, self.server):
                self.exchange = None
            else:
                self.exchange.cancel()

    def _refuse(self, outcome: Outcome, detail: str = "", begun: bytes | bytearray = b"") -> None:
        """Answer with `outcome`, and close the connection. `begun` is the part of a request that has arrived."""
        self._partial = None
        if self.closed:
            return
        if begun.startswith(_PROXY_HEADERS):
            detail = PROXY_HEADER
        elif begun.startswith(_TLS_HELLO) and self.listener.tls is None:
            detail = "the client speaks TLS: let it use http://, or give the listener `tls`"
        self.transport.write(refuse(self, outcome, detail, begun, monotonic() - self.head_from, close=True))
        if self.refused and not self.server.may_linger():
            self.close()
        else:
            self._linger(LINGER_UPLOAD)

    def use(self, plan: ListenerPlan) -> None:
        """Use another plan of the listener. An exchange or tunnel under way keeps the old plan."""
        self.listener = plan
        if self.state == AWAITING_HEAD:
            self.free_exchange()
            self.follow(plan)

    def close_in_order(self, seconds: float) -> None:
        if self.must_close:
            return
        self.must_close = True
        # An idle connection stays open until the client has read the last response.
        if self.state == AWAITING_HEAD and self._stall is None and self._partial is None:
            self._watch_until(min(self.deadline, monotonic() + seconds))

    def close_for_shutdown(self, seconds: float) -> None:
        """Close the connection because the worker stops. On an idle connection, send a FIN, and read for `seconds`
        more.
        """
        self.must_close = True
        self._linger_until = min(self._linger_until, monotonic() + seconds)
        if self.state == AWAITING_HEAD and self._partial is None and not self.closed:
            # Two kinds of requests are still answered: a request that has already arrived, and the first request of a
            # new connection. With TLS, we cannot send a FIN and keep reading, so later requests are answered too.
            if self.requests and self.transport.can_write_eof() and not self._ahead and not self.may_have_unread():
                self._linger(seconds)
            if self._stall is None:  # otherwise the client has not read its last answer yet
                self._watch_until(monotonic() + seconds)

    def _linger(self, most: float) -> None:
        """Send a FIN and read for at most `most` seconds, so that no reset destroys the answer (RFC 9112 9.6)."""
        self.state = LINGERING
        self.free_exchange()  # no more requests are served here
        self._ahead = b""
        if self.closed:
            return
        now = monotonic()
        self._linger_until = now + (LINGER_SECONDS if self.server.closing else most)
        if self.transport.get_write_buffer_size():  # the answer must be sent first
            self._watch_rest()
        else:
            self._watch_until(now + min(most, LINGER_SECONDS))
        self.resume_reading()
        if self.transport.can_write_eof() and not self.transport.is_closing():
            self.transport.write_eof()
