"""One stream of a client's HTTP/2 or HTTP/3 connection. It carries one exchange.

A `Http2Stream` is the `ClientSide` of its exchange. Several streams of a connection are under way at the same time.
After the response, the stream object and its exchange object wait in `ConnectionServer.spare_streams` for a request of
any connection.

The exchange ends when the session has the whole response. But it is reported only when the kernel has it, so a response
that is cut while it waits never counts as `ok`.

A request without a length is *held* until its first content or its end arrives. Some clients end a request without a
body in a frame of its own, and many backends would refuse the empty chunked body that this would become. A call of
gRPC is never held, because its client may wait for the backend before it sends a message.

Invariant: both objects serve another request only if the last response is complete. Otherwise, unfinished work for the
last request, such as a compression thread, could write into the next response.
"""

import math
from typing import TYPE_CHECKING, ClassVar, Final

from balancer.clock import monotonic
from balancer.errors import BAD_BODY, BODY_TIMEOUT, Outcome, ProtocolError
from balancer.protocols import grpc
from balancer.protocols.http1.forwarding import Edit, response_head
from balancer.protocols.http1.message import CHUNKED, RequestHead, ResponseHead
from balancer.protocols.http2.session import CANCEL, HTTP_1_1_REQUIRED, INTERNAL_ERROR, REFUSED_STREAM, without_body
from balancer.proxy.downstream.departed_client import try_outlive_client
from balancer.proxy.exchange.client_side import ClientSide
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.exchange.grpc_adapter import is_stream
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.proxy.exchange.refusals import log_refusal
from balancer.proxy.upstream.connections.login_connections import KEEPS_NONE, LoginConnections
from balancer.proxy.upstream.connections.small_reads import SMALL
from balancer.proxy.upstream.stream import HIGH_WATER
from balancer.telemetry.cells import add
from balancer.transport.sockets.socket_state import held_back

if TYPE_CHECKING:
    from balancer.protocols.http1.client_view import ClientView
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.proxy.downstream.multiplexed_connection import MultiplexedConnection
    from balancer.proxy.files.file_responses import ReadyFile
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds

CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
LOW_WATER: Final = HIGH_WATER // 2
# When this many bytes wait for the client, we pause further responses, which could not be sent yet anyway.
ENOUGH: Final = 256 * 1024
THROTTLED_WATER: Final = SMALL // 2  # replaces HIGH_WATER while the worker holds too much: see `unread_responses`
HOLD: Final = 0.25  # seconds; after them a held request begins, because its client may wait for the response first


class Http2Stream(ClientSide):
    """The client's side of one exchange. `reusable` means that the stream can serve another request.

    The timer wheel watches a stream only while the client uploads a body or reads slowly. A stream never becomes a
    tunnel, because clients open WebSockets over HTTP/1.1.
    """

    __deletable__ = ("_connection", "exchange")
    __slots__ = (
        "_completed_at",
        "_connection",
        "_held_at",
        "_late_at",
        "_paused",
        "_stalled_size",
        "_upload",
        "_view",
        "exchange",
        "held",
        "number",
        "reusable",
        "server",
    )

    may_log_in: ClassVar[bool] = False  # a login would apply to all streams of the connection
    knows_refusals: ClassVar[bool] = True

    def __init__(self, server: ConnectionServer) -> None:
        super().__init__()
        self.server = server
        self.number = 0
        self.reusable = False
        self._paused = False
        self._upload = False  # whether a part of the client's request is still missing
        self._stalled_size = -1  # bytes that the client had not read at the last check, or -1 if it reads fast enough
        self._late_at = 0.0  # the last deadline that was set because the event loop was late
        self._view: ClientView | None = None
        self.held: RequestHead | None = None
        self._held_at = self._completed_at = 0.0
        self.exchange = Exchange(self, server)

    # Called by the table.

    def begin(self, connection: MultiplexedConnection, number: int, head: RequestHead) -> None:
        """Serve a request with the settings that `connection` uses now."""
        self._connection = connection
        self.listener = connection.listener
        self.forwarder = connection.forwarder
        self.logins = connection.logins
        self.connection_id = connection.connection_id
        self.peer = connection.peer
        self.peer_bytes = connection.peer_bytes
        self.trusted = connection.trusted
        self.needs_view = connection.needs_view
        self.number = number
        self.bytes_in = len(head.raw)
        self.bytes_out = 0
        if self.reusable:
            self.exchange = self.exchange.create_successor(self)
        self.closed = self.reusable = False
        self._view = None
        if head.length:
            self._begin_upload(head)
            return
        exchange = self.exchange
        try:
            exchange.begin(head)
        except ProtocolError as error:
            exchange.refuse(error)

    def _begin_upload(self, head: RequestHead) -> None:
        if head.length != CHUNKED or head.rare.continues:
            self._release(head, True)
        elif (has_body := self._connection.session.has_body(self.number)) is not None:
            self._release(head, has_body)
        elif head.rare.te_trailers and grpc.call_of(head, 0.0) is not None:
            self._release(head, True)
        else:
            self.held = head
            self._held_at = monotonic()
            self._watch_until(self._held_at + HOLD)

    def _release(self, head: RequestHead, has_body: bool) -> None:
        """Begin the exchange of a request whose head did not end the stream."""
        self.held = None
        if has_body:
            self._upload = True
            self._watch_until(monotonic() + self.listener.timeouts.body_idle)
        else:
            head = self.listener.parser.parse_translated(without_body(head.raw), head.minor)
            self.bytes_in = len(head.raw)
            self.deadline = math.inf
        exchange = self.exchange
        try:
            exchange.begin(head)
        except ProtocolError as error:
            exchange.refuse(error)

    @property
    def head(self) -> RequestHead:
        return self.exchange.head if self.held is None else self.held

    @property
    def began(self) -> float:
        return self.exchange.started if self.held is None else self._held_at

    def content_arrived(self) -> None:
        """Called when the client has sent a part of the body, or its end."""
        if self.held is not None:
            connection = self._connection
            if (has_body := connection.session.has_body(self.number)) is not None:
                self._release(self.held, has_body)
                connection.send_soon()
            return
        if self._paused or not self._upload:
            return
        content, last = self._take()
        self._upload = not last
        if self._stalled_size < 0:  # if the client reads too slowly, keep the deadline of `timeouts.send`
            self._watch_until(math.inf if last else monotonic() + self.listener.timeouts.body_idle)
        exchange, connection = self.exchange, self._connection
        try:
            if content or last:
                exchange.request_data(content, last)
        except ProtocolError as error:
            log_refusal(self.server.refusals, self, exchange.head, error.outcome, error.detail)
            exchange.fail(error.outcome, error.detail)
        connection.send_soon()  # this allows the client to send more

    def lost(self, outcome: Outcome | None = None) -> None:
        """End the stream. None means that the client has left."""
        if outcome is None and self._upload and self.exchange.dispatch.holds_up_upload():
            self._take_rest()
        self._end()
        if self.held is not None:
            return
        if outcome is None and try_outlive_client(self.exchange, self.server):
            self.exchange = Exchange(self, self.server)  # for `free`
        else:
            self.exchange.cancel(outcome)

    def _take_rest(self) -> None:
        """The end of a paused upload may wait in the session."""
        content, last = self._take()
        if not last:
            return
        try:
            self.exchange.request_data(content, True)
        except ProtocolError as error:
            log_refusal(self.server.refusals, self, self.exchange.head, error.outcome, error.detail)

    def malformed(self) -> None:
        """Called when the session resets the stream, because the content or the trailer fields are malformed."""
        detail = "the content or the trailer fields are malformed"
        log_refusal(self.server.refusals, self, self.head, BAD_BODY, detail)
        self.lost(BAD_BODY)

    def free(self) -> None:
        """Release the exchange. The stream cannot be used afterwards."""
        if self.slot_at != math.inf:
            self.server.wheel.forget(self)
        self.exchange.free()
        del self.exchange  # the two objects refer to each other, and workers rarely run a garbage collection

    def catch_up(self) -> bool:
        """Called when bytes were sent to the client. If the client has caught up, resume reading from the backend and
        return True.
        """
        if self._stalled_size < 0:  # the exchange has ended
            return True
        queued = self._connection.session.queued(self.number)
        if queued > LOW_WATER or 2 * queued > self._stalled_size:
            return False
        if self.is_throttled and (queued > THROTTLED_WATER or not self._connection.streams.may_refill(self.number)):
            return False
        self._stalled_size = -1
        awaits = self._upload and not self._paused
        self._watch_until(monotonic() + self.listener.timeouts.body_idle if awaits else math.inf)
        self.exchange.attempt.client_caught_up()
        return True

    def on_deadline(self, now: float) -> None:
        """Called when the client has sent nothing for too long. A `Reader` checks whether the client reads."""
        if self.held is not None:
            connection = self._connection
            self._release(self.held, connection.session.has_body(self.number) is not False)
            connection.send_soon()
        elif self._stalled_size >= 0:
            self._watch_until(now + self.listener.timeouts.send)
        # Once the response has begun, the client does not have to finish its upload.
        elif self._upload and not self._paused and not self.exchange.status and not self._may_be_silent():
            if self.deadline != self._late_at and self._connection.may_have_unread():
                # The connection has unread data, which may belong to this stream. So restart the timeout, but only
                # once.
                self._late_at = now + self.listener.timeouts.body_idle
                self._watch_until(self._late_at)
                return
            exchange = self.exchange
            log_refusal(self.server.refusals, self, exchange.head, BODY_TIMEOUT, "")
            exchange.fail(BODY_TIMEOUT)

    def _may_be_silent(self) -> bool:
        """A call may pause for any time, unless its body waits in memory for a function."""
        return is_stream(self.exchange) and not self.exchange.holds_body()

    def drop(self, outcome: Outcome) -> None:
        self.bytes_out -= self._connection.session.queued(self.number)
        self._connection.session.reset(self.number, CANCEL)
        self.lost(outcome)
        self._connection.streams.remove(self, monotonic())

    def _watch_until(self, deadline: float) -> None:
        self.deadline = deadline
        if deadline < self.slot_at:
            self.server.wheel.watch(self)

    def _end(self) -> None:
        self.closed = True
        self._paused = self._upload = False
        self._stalled_size = -1
        self.deadline = math.inf
        if self.counted_for is not None:
            self.server.clients.leave(self)

    # What the exchange sees of the client: see ClientSide.

    def view(self, head: RequestHead) -> ClientView:
        """Return the address, scheme and host that the client used. The stream stores these values itself, because the
        forwarder remembers them only for the latest request of the connection.
        """
        if self._view is None:
            self._view = self.forwarder.view(head)
        return self._view

    def certificate_value(self, name: str) -> bytes:
        return self._connection.certificate_value(name)

    @property
    def ends(self) -> tuple[str, str]:
        return self._connection.ends

    def ends_for(self, head: RequestHead) -> ConnectionEnds | None:
        return self._connection.ends_for(head)

    def may_connect(self, client: str) -> bool:
        return self.server.clients.admit(self, client)

    def note_call(self, is_web: bool) -> None:
        self._connection.note_call(is_web)

    def begin_login(self, head: RequestHead) -> LoginConnections:
        """Return the backend connections that belong to this client.

        The streams of a trusted proxy can belong to several clients at the same time. So for such streams, a reserved
        backend connection is closed after one exchange.
        """
        if self.trusted:
            return KEEPS_NONE
        self.logins = logins = self._connection.begin_login(head)
        return logins

    # The request.

    @property
    def trailers(self) -> bytes:
        return self._connection.session.trailers(self.number)

    def received(self) -> tuple[bytes, bool]:
        content, last = self._take()
        if last:
            self._upload = False
            self.deadline = math.inf
        return content, last

    def _take(self) -> tuple[bytes, bool]:
        """Return the content that has arrived, and whether the body is complete.

        A body with a known length ends with its last byte, as in HTTP/1.1. Many clients end the stream later, with an
        empty frame.
        """
        content, last = self._connection.session.take(self.number)
        self.bytes_in += len(content)
        head = self.exchange.head
        return content, last or self.bytes_in - len(head.raw) == head.length

    def silence(self, now: float) -> float:
        if not self._upload or self._paused or self._stalled_size >= 0:
            return 0.0
        return now - (self.deadline - self.listener.timeouts.body_idle)

    def pause_reading(self) -> None:
        """Take no more content for now. The client can still send as much as its flow control window allows."""
        self._paused = True
        if self._upload and self._stalled_size < 0:
            self.deadline = math.inf

    def resume_reading(self) -> None:
        if self._paused:
            self._paused = False
            if self._upload:
                if self._stalled_size < 0:
                    self._watch_until(monotonic() + self.listener.timeouts.body_idle)
                self.server.loop.call_soon(self._take_waiting, self.number)

    def _take_waiting(self, number: int) -> None:
        if number == self.number and not self.closed:
            self.content_arrived()

    # The response.

    @property
    def behind(self) -> bool:
        session = self._connection.session
        return session.unsent > ENOUGH or session.credit(self.number) < SMALL

    @property
    def is_throttled(self) -> bool:
        return self._connection.streams.budget.is_full

    @property
    def _high_water(self) -> int:
        return THROTTLED_WATER if self.is_throttled or self._connection.is_stuck() else HIGH_WATER

    def room(self) -> int:
        return HIGH_WATER if self.closed else self._connection.room_for(self.number)

    def waiting_bytes(self) -> int:
        return self._connection.session.queued(self.number) + held_back(self._connection.transport)

    def send_continue(self) -> None:
        self._send_early(CONTINUE)

    def send_interim(self, head: ResponseHead) -> None:
        self._send_early(response_head(head, 2, False, b"", None))

    def _send_early(self, out: bytes) -> None:
        self.count_out(len(out))
        self._connection.session.respond(self.number, out, b"", False, b"")
        self._connection.send_soon()

    def send_head(
        self, head: ResponseHead, edit: Edit | None, content: bytes, last: bool, trailers: bytes = b""
    ) -> None:
        if trailers and not self._takes_trailers():
            trailers = b""
        if edit is None and head.has_date and not head.rewritten_length:
            # Pass the backend's head unchanged, because the session itself skips the parts in `cuts`. Making a changed
            # copy would cost about 5 % more Python time per request.
            out = head.raw
            queued = self._connection.session.respond(self.number, out, content, last, trailers, head.cuts)
        else:
            out = response_head(head, 2, False, b"" if head.has_date else self.server.date.refresh(), edit)
            queued = self._connection.session.respond(self.number, out, content, last, trailers)
        self.head_out = size = len(out)
        self.count_out(size + len(content))
        if not last:
            self._connection.send_soon()
            if queued > self._high_water or (queued and self.behind):
                self._slow_down(queued)

    def send_body(self, content: bytes) -> None:
        self.count_out(len(content))
        queued = self._connection.session.send(self.number, content, False, b"")
        self._connection.send_soon()
        if self._stalled_size >= 0:
            self._stalled_size += len(content)
        elif queued > self._high_water or (self.bytes_out == self.head_out + len(content) and self.behind):
            self._slow_down(queued)

    def end_body(self, content: bytes, trailers: bytes) -> None:
        """Send the last content of the response, and its trailer fields if the client wants them."""
        self.count_out(len(content))
        if trailers and not self._takes_trailers():
            trailers = b""
        self._connection.session.send(self.number, content, True, trailers)

    def _takes_trailers(self) -> bool:
        return self.exchange.head.rare.te_trailers or self.exchange.call is not None

    def count_out(self, size: int) -> None:
        self.bytes_out += size
        add(self.listener.bytes_out, 0, size)

    def _slow_down(self, queued: int) -> None:
        self._stalled_size = queued
        self._connection.streams.note_slow(self)
        self._watch_until(monotonic() + self.listener.timeouts.send)
        self.exchange.attempt.client_is_slow()

    def send_reply(self, reply: LocalReply | ReadyFile) -> None:
        head = self.exchange.head.method == b"HEAD"
        out = reply.text(self.server.date.refresh(), close=False, head=head)
        rest = b"" if head else reply.rest
        self.head_out = out.find(b"\r\n\r\n") + 4
        self.count_out(len(out) + len(rest))
        self._connection.session.respond(self.number, out, rest, True, b"")

    def defers_report(self, now: float) -> bool:
        connection = self._connection
        if self.closed or connection.leaves_at_once(self.number):
            return False
        self._completed_at = now
        self._end_answered()
        connection.streams.keep_until_sent(self, now)
        return True

    def sent(self) -> None:
        """Called after `defers_report`, when the kernel has the whole response."""
        self.exchange.report_sent(self._completed_at)
        self._offer_reuse()

    def cut(self, outcome: Outcome | None) -> None:
        """Called instead of `sent`. None means that the client has left."""
        self.bytes_out -= self._connection.session.queued(self.number)
        self.exchange.cancel(outcome)
        self.free()

    def exchange_ended(self, unread: bool, now: float) -> None:
        if self.closed:
            return
        connection = self._connection
        self._end_answered()
        self._offer_reuse()
        connection.streams.remove(self, now)

    def _end_answered(self) -> None:
        if self._upload:
            self._connection.streams.note_early_answer(self.number, self.exchange.head.raw, self.exchange.status)
        self._end()

    def _offer_reuse(self) -> None:
        """A paused attempt would let the next request wait until this client has caught up."""
        exchange = self.exchange
        if not exchange.attempt.slow_since and not self.listener.outdated:
            self.reusable = True
            del self._connection  # a stream object without a request must not keep the connection in memory

    def reset(self) -> None:
        if not self.closed:
            self._connection.break_off(self.number)
            self._end()
            self._connection.streams.remove(self, monotonic())

    def abort(self) -> None:
        """Reset the stream, because its response cannot be completed."""
        self._reset(INTERNAL_ERROR)

    def require_http1(self) -> None:
        """Ask the client to repeat the request over HTTP/1.1 (RFC 9113 section 7)."""
        self._reset(HTTP_1_1_REQUIRED)

    def refuse_unprocessed(self) -> None:
        """See RFC 9113 section 8.7."""
        self._reset(REFUSED_STREAM)

    def _reset(self, code: int) -> None:
        if not self.closed:
            self._connection.session.reset(self.number, code)
            self._end()
            self._connection.streams.remove(self, monotonic())
