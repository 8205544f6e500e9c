"""One HTTP/2 connection of a client. It reads and writes the frames of the streams in its `StreamTable`.

Invariant: only `_flush` writes to the transport, except for the first frames and the last one after an error. It runs
once per turn of the event loop, or immediately when the last open stream ends. So several responses share a write and a
TLS record.

The connection ends in steps (RFC 9113 section 6.8), so that no request is lost:

    OPEN -> LEAVING    Streams are served as before. If only one response is under way, we hold back its end. If the
                       client then opens no other stream for a moment, SETTLING follows.
    -> PRESSED         The client always has several streams under way. We hold back the ends of all responses, so the
                       client waits for them and opens no other streams. SETTLING follows when all responses are
                       complete, and ANNOUNCED if some responses take long.
    -> SETTLING        We send the ends of all responses. Requests that arrive in the next moment wait. Then ANNOUNCED
                       follows, and we serve them.
    -> ANNOUNCED       A first GOAWAY asked the client to open no more streams. Streams that it has already opened are
                       still served.
    -> ENDED           The final GOAWAY named the last stream that we serve. The client can repeat later streams on
                       another connection.
    -> LINGERING       The last response was sent. What the client still sends is dropped.

Chromium and Node lose requests that they are about to send when a GOAWAY arrives. So we send it while the client waits
for us, after the ends of all responses that do not take long. If Chromium reads the GOAWAY together with these ends,
the requests that wait for a free stream hang for ever. So if the client can have such a queue, SETTLING also waits for
the answer to a PING.

httpx fails all streams that a GOAWAY covers, and repeats the others. curl 7 and Node do the opposite, so no order of
frames suits all. For httpx and Chromium, which also repeats them, we drop the waiting requests and skip ANNOUNCED.

Clients of gRPC lose nothing at a GOAWAY in two steps, but their deadlines would expire while we hold back responses. So
their connections go from LEAVING directly to ANNOUNCED, also when they are idle.
"""

import asyncio
from typing import TYPE_CHECKING, Final, cast

from balancer.clock import monotonic
from balancer.errors import CLIENT_STALLED, FRAME_FLOOD, HEAD_TIMEOUT, NO_REQUEST, Outcome
from balancer.protocols.http2.misuse import CHECK_EVERY
from balancer.protocols.http2.session import (
    CONNECTION_CREDIT,
    ENHANCE_YOUR_CALM,
    INTERNAL_ERROR,
    NO_ERROR,
    STREAM_CREDIT,
    Session,
    compact_idle,
    goaway,
)
from balancer.proxy.downstream.client_connection import NO_BUFFER, ClientConnection
from balancer.proxy.downstream.http2_stream import ENOUGH
from balancer.proxy.downstream.multiplexed_connection import (
    ANNOUNCED,
    ENDED,
    LEAST_PATIENCE,
    LEAVING,
    LINGER_SECONDS,
    LINGERING,
    LULL,
    MOST_PRESSED,
    OPEN,
    PRESSED,
    READ_ON,
    SETTLING,
    SETTLING_SECONDS,
    MultiplexedConnection,
)
from balancer.proxy.downstream.refused_requests import record_fault
from balancer.proxy.downstream.stream_table import StreamTable
from balancer.proxy.upstream.connections.small_reads import SMALL
from balancer.proxy.upstream.connections.upstream import FULL_READ
from balancer.proxy.upstream.stream import HIGH_WATER
from balancer.telemetry.cells import add
from balancer.transport.sockets.socket_state import limit_unsent, unsent
from balancer.transport.sockets.transports import yield_to_others

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.transport.scheduling.timers import Deadline
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds

FLOOD_SECONDS: Final = 1.0  # after a flood, we stop reading, and close the connection after this many seconds
# At most this number of unsent bytes wait in the kernel. Without this limit, the kernel would buffer several MiB for a
# client that reads nothing.
IN_KERNEL: Final = 512 * 1024
# Bytes per write for a client that reads everything immediately. Large writes save time with large responses. Slower
# clients get smaller writes, because an urgent response would have to wait behind a large write.
FAST_PIECE: Final = 256 * 1024
# After so many bytes, a client has shown that it reads. Before, its responses are also read in small pieces.
PROVEN: Final = 2 * IN_KERNEL
FIRST_PIECE: Final = 32 * 1024
MOST_SETTLING: Final = 1.0  # SETTLING can last up to this many seconds if the event loop is late in reading requests
MOST_PINGING: Final = 10.0  # replaces MOST_SETTLING after a PING, which a busy browser answers only after seconds
# Replaces LINGER_SECONDS when the worker stops. So clients that never close their connection do not delay the stop.
LAST_SECONDS: Final = 1.0
# We recognise these clients by their first window, because programs often replace the User-Agent.
HTTPX_WINDOW: Final = 2**24 + 65_535
CHROMIUM_WINDOW: Final = 6 * 1024 * 1024


class Http2Connection(MultiplexedConnection):
    __slots__ = (
        "_flushing",
        "_frames",
        "_head",
        "_head_due",
        "_head_timer",
        "_is_httpx",
        "_lagged",
        "_piece",
        "_repeats_dropped",
        "_written",
    )

    def __init__(
        self, server: ConnectionServer, listener: ListenerPlan, reported: ConnectionEnds | None = None
    ) -> None:
        super().__init__(server, listener, reported)
        self._is_httpx = False
        self._repeats_dropped = False
        self._lagged = False  # whether our PING had no answer at the last call of `_settle`
        self._flushing = False  # whether a call of `_flush` is planned
        self._piece = FIRST_PIECE  # the maximum number of bytes to write at once
        self._written = 0
        self._head = 0  # the number of the last head that has arrived in parts
        self._head_due = 0.0
        self._head_timer: Deadline | None = None

    # The beginning.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._open(transport)
        if self.blocked:  # by uvloop's session tickets; SETTINGS must still come before a GOAWAY
            self.transport.write(self._frames.pull(self._piece))
        self._admit(monotonic())
        self._flush()

    def adopt(self, other: ClientConnection, data: bytes, refusal: Outcome | None) -> None:
        """Take over a connection that was accepted as HTTP/1.1, but whose first bytes (`data`) turned out to be HTTP/2.
        `refusal` is the reason if the connection was refused.
        """
        self._open(other.transport)
        self.refusal = refusal
        self.refused = other.refused
        self.server.replace(other, self)
        self.transport.set_protocol(cast(asyncio.Protocol, self))
        self._flush()  # SETTINGS must come first, even if the first frames of the client are refused
        self._watch_until(monotonic() + self.listener.timeouts.head)
        self.data_received(data)

    def _open(self, transport: asyncio.BaseTransport) -> None:
        self._attach(transport)
        self.transport.set_write_buffer_limits(NO_BUFFER)  # responses wait in the session
        limit_unsent(self.transport, IN_KERNEL)
        limits = self.listener.limits
        http2 = self.listener.http2
        assert http2 is not None
        self.session = self._frames = Session(
            http2.max_streams, STREAM_CREDIT, CONNECTION_CREDIT, limits.head_bytes, limits.header_count
        )
        self.streams = StreamTable(self, 2, http2.max_streams)
        self._limit_age(http2)
        if not self.server.compaction.busy:
            self.server.compaction.enter(compact_idle)

    # Receiving.

    def data_received(self, data: bytes) -> None:
        add(self.listener.bytes_in, 0, len(data))
        if self.state == LINGERING:
            return
        session = self._frames
        try:
            events = session.feed(data)
        except ConnectionError as error:
            if error.args[0] == ENHANCE_YOUR_CALM:
                self.streams.stop_flood(FRAME_FLOOD, "too many frames at once, or a head that does not end")
            else:
                self.give_up(error.args[0])
            return
        if session.idle >= CHECK_EVERY and self.streams.stop_if_flooding(events):
            return
        may_wait = bool(self.streams.waiting) or self.state == SETTLING or self.streams.budget.is_full
        if events and (may_wait or len(events) > 1 or session.unsent > ENOUGH):
            events = self.streams.take_turn(events)
        if events:
            self.streams.serve(events)
        if session.in_head and session.heads != self._head:
            self._watch_head()
        if (session.pending or self.streams.waiting) and not self._flushing:
            self._flush()
        if session.behind:
            self.transport.pause_reading()
            self.server.loop.call_soon(self._read_rest)
        elif len(data) >= FULL_READ:
            yield_to_others(self.transport, self._read_on)

    def _read_rest(self) -> None:
        """Process the remaining frames, which were too many for one turn of the event loop."""
        if self._frames.behind and not self.closed and not self.transport.is_closing():
            self.transport.resume_reading()
            self.data_received(b"")

    def _watch_head(self) -> None:
        """The rest of a head must arrive within `timeouts.head`. New data does not extend this time."""
        self._head = self._frames.heads
        self._head_due = monotonic() + self.listener.timeouts.head
        if self._head_timer is None and not self.closed:
            self._head_timer = self.server.deadlines.at(self._head_due, self._check_head, False)

    def _check_head(self, has_read: bool) -> None:
        """No other frame can follow an incomplete head (RFC 9113 section 4.3), so all streams end with it."""
        self._head_timer = None
        # Before the first request, `on_deadline` has an earlier limit.
        if not self._frames.in_head or not self.requests or self.state == LINGERING:
            return
        now = monotonic()
        if now < self._head_due:
            self._head_timer = self.server.deadlines.at(self._head_due, self._check_head, False)
        elif not has_read and self.may_have_unread():  # timers run before the event loop reads
            self._head_timer = self.server.deadlines.at(now + READ_ON, self._check_head, True)
        elif self.streams.running:
            self.end_now(HEAD_TIMEOUT)
        elif self.state != ENDED:
            self.count_end(HEAD_TIMEOUT)
            self._end(now)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None
        super().connection_lost(exc)

    def may_have_unread(self) -> bool:
        return self._frames.behind or super().may_have_unread()

    # Streams.

    def note_call(self, is_web: bool) -> None:
        if self.carries_calls:
            return
        super().note_call(is_web)
        self.carries_calls = not is_web
        if self.carries_calls and self.state == LEAVING:
            self._frames.hold_ends(False)
            self.send_soon()
            self._leave(monotonic(), LEAST_PATIENCE)

    def stream_ended(self, now: float) -> None:
        super().stream_ended(now)
        if self.streams.running:
            if len(self.streams.running) == 1:
                self.hold_last()
            self.send_soon()
        elif not self._flushing:
            self._flush()

    def break_off(self, number: int) -> None:
        self._frames.break_off(number)

    def may_abandon(self, head: bytes, status: int) -> bool:
        """After an error status, libcurl resets the stream itself. A reset of ours would make httpx fail."""
        return 300 <= status < 400

    def stop_upload(self, number: int) -> bool:
        if self.blocked or self._frames.holds or self._frames.queued(number):
            return False
        self._frames.reset(number, NO_ERROR)
        return True

    # Sending.

    def room(self) -> int:
        return FIRST_PIECE if self._written < PROVEN else max(super().room(), HIGH_WATER)

    def room_for(self, number: int) -> int:
        session = self._frames
        return max(min(self.room(), max(session.credit(number), HIGH_WATER)) - session.queued(number), SMALL)

    def is_stuck(self) -> bool:
        return self.blocked and self._written < PROVEN

    def send_soon(self) -> None:
        if not self._flushing:
            self._flushing = True
            self.server.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flushing = False
        session = self._frames
        if self.closed or self.state == LINGERING or self.transport.is_closing():
            return
        while not self.blocked:
            most = self._piece
            out = session.pull(most)
            whole = len(out) < most
            if out:
                self._written += len(out)
                self.transport.write(out)
            if self.streams.unsent and not self.blocked and not self.transport.is_closing():
                self.streams.report_sent()
            if whole:
                break
            if not self.blocked:
                self._piece = min(HIGH_WATER if self.streams.budget.is_full else FAST_PIECE, self.room())
        is_pending = session.pending
        if is_pending or self.streams.waiting or self.streams.slow:
            self.streams.take_more()
        if not is_pending:
            return
        if session.late is not None:
            self.streams.serve(session.take_late())
        if session.over:
            self._linger()

    def pause_writing(self) -> None:
        """Called when the client reads slowly. The streams of this client keep their data until it reads again."""
        self.blocked = True
        self._piece = min(self._piece, HIGH_WATER)
        self._watch_until(self._watch_stall(monotonic(), self.listener.timeouts.send))

    def resume_writing(self) -> None:
        self.blocked = False
        self._stall = None
        now = monotonic()
        if self.state >= PRESSED or not self.streams.running:
            self._watch_until(now + self._idle_seconds())
        self.streams.report_sent()
        self._flush()

    # The end.

    def give_up(self, code: int) -> None:
        """End the connection because the client broke the rules of the protocol. Its frames are unreadable now."""
        self.streams.cut_unsent(None)
        self.transport.write(goaway(self._frames.last, code))
        self._linger()
        if code == ENHANCE_YOUR_CALM and not self.transport.is_closing():
            self.transport.pause_reading()
            self._watch_until(monotonic() + FLOOD_SECONDS)

    def eof_received(self) -> bool:
        """Called when the client has sent a FIN. Unless `half_close` allows it, the client counts as gone."""
        if self._flushing:  # a response may have ended in this turn
            self._flush()
        under_way = self.streams.running or self.streams.waiting or self.streams.unsent
        if under_way and self.state != LINGERING and self.listener.half_close and self.transport.can_write_eof():
            self._end(monotonic())
            return True
        return False

    def on_deadline(self, now: float) -> None:
        if self._stall is not None:
            check = self._stall.check(now, self.listener.timeouts.send)
            if check:
                self._watch_until(check)
                return
            if not self.streams.open_responses:
                self.count_end(CLIENT_STALLED)
            self.end_now(CLIENT_STALLED)
        elif self.state == ANNOUNCED:
            if now < self._next_step and self.may_have_unread():
                self._watch_until(now + READ_ON)  # data has arrived, but timers run before the event loop reads it
            else:
                self._end(now)
        elif self.state == SETTLING:
            self._settle(now)
        elif self.state == LINGERING:
            self._judge_lingering(now)
        elif self.state == PRESSED and self.streams.running:
            if now < self._next_step and next(reversed(self.streams.running)) > self._last_open:
                self._watch_until(now + LULL)
            elif self._repeats_dropped:  # it still waits for the ends, so it is not about to send
                self._announce(now)
            else:  # only long-running streams are still open
                self._begin_to_settle(now)
        elif self.state == LEAVING and self.carries_calls:
            if self.streams.running and now < self._next_step:
                self._watch_until(self._next_step)
            else:
                self._announce(now)
        elif self.streams.running or self.streams.waiting:
            self._watch_until(now + self.listener.timeouts.keepalive_idle)
        elif self.state == ENDED:
            if self._frames.unsent or self.streams.upload_advanced():
                self._watch_until(now + self.listener.timeouts.send)  # a `Reader` checks whether the client reads
            else:
                self._judge_lingering(now)
        elif self._frames.unsent or self.may_have_unread():
            self._watch_until(now + self._idle_seconds())
        elif self._frames.holds:
            self._begin_to_settle(now)
        elif self._needs_notice() and not self._frames.in_head:
            self._announce(now)
        elif self.requests or not self._reads_first(now):
            if self._frames.in_head:
                self.count_end(HEAD_TIMEOUT)
            elif not self.requests:
                self.count_end(NO_REQUEST)
            self._end(now)

    def _needs_notice(self) -> bool:
        """Whether the end needs two GOAWAY frames, because the client would lose a request that is on its way."""
        is_in_use = self.state != OPEN and self.requests > 0 and not self.refused
        return self.carries_calls or (is_in_use and not self._repeats_dropped)

    def _leave(self, now: float, patience: float) -> None:
        """Wait for a moment when no stream is open. After `patience`, the next request triggers the next step."""
        if self.state > LEAVING:
            return
        latest = now + (min(patience, LEAST_PATIENCE) if self.carries_calls else patience)
        if self.state == OPEN:
            self.state = LEAVING
            self._next_step = latest
            self._last_open = self._frames.last
        else:
            self._next_step = min(latest, self._next_step)
        if (self.carries_calls or not self.streams.running) and self._stall is None:
            self._watch_until(min(latest, self.deadline))
        elif len(self.streams.running) == 1:
            self.hold_last()

    def hold_last(self) -> None:
        """Hold back the end of the only response in progress. Send the ends of all complete responses."""
        if self.state != LEAVING or self.carries_calls:
            return
        self._frames.hold_ends(False)
        self._flush()
        self._frames.hold_ends(True)

    def admit_request(self, number: int, raw: bytes) -> bool:
        """A request on a connection that must end can trigger the next step."""
        if not self.requests:
            window = self._frames.credit(number)
            self._is_httpx = window == HTTPX_WINDOW
            self._repeats_dropped = self._is_httpx or window == CHROMIUM_WINDOW
        is_admitted = super().admit_request(number, raw)
        if not is_admitted or self.state == OPEN:
            return is_admitted
        now = monotonic()
        if self.state == LEAVING:
            if self.carries_calls:
                if now >= self._next_step:
                    self._announce(now)
            elif now >= self._next_step:
                self.state = PRESSED
                self._next_step = now + MOST_PRESSED
                self._frames.hold_ends(True)
            elif self.streams.running:
                self._frames.hold_ends(False)
            else:
                self.hold_last()
                self._watch_until(now + LULL)  # a refused request begins no stream, so set the timer here
        if self.state == PRESSED:
            if now >= self._next_step:
                self._announce(now)
            elif self._stall is None:
                self._watch_until(now + LULL)
        return True

    def _begin_to_settle(self, now: float) -> None:
        """Send the ends of the complete responses. All their other parts were already sent."""
        if self.streams.waiting:
            self._announce(now)
            return
        self.state = SETTLING
        self._next_step = now + MOST_SETTLING
        self._last_open = self._frames.last
        self._frames.hold_ends(False)
        self._watch_until(now + SETTLING_SECONDS)
        self._flush()  # this sets a later deadline for a slow client
        if self.requests >= self.streams.max_streams:
            self._next_step = now + MOST_PINGING
            self._frames.ping()  # after `_flush`, or it would overtake the ends
            self._flush()

    def _settle(self, now: float) -> None:
        """Decide what happens to the requests that have arrived since `_begin_to_settle`."""
        is_lagging = self._lagged or self._frames.pinging  # after a late answer, the client needs its moment too
        self._lagged = self._frames.pinging
        if now < self._next_step and is_lagging:
            self._watch_until(now + SETTLING_SECONDS)
        elif now < self._next_step and self.may_have_unread():
            self._watch_until(now + READ_ON)
        elif not self._needs_notice() and self.streams.drop_waiting():
            self._end(now, self._last_open)
        else:
            self._announce(now)
            self.server.request_turns.enter(self.streams)

    def _end(self, now: float, last: int = -1) -> None:
        """`last` is the last stream that is served, or -1 for all streams that have arrived."""
        if self.state == SETTLING:
            self.state = ANNOUNCED  # waiting requests are still served
        super()._end(now)
        self._frames.end(NO_ERROR, last)
        if self._stall is None:
            self._watch_until(now + self._idle_seconds())
        self._flush()  # send the GOAWAY frame now, because it names the last stream that has arrived

    def _linger(self) -> None:
        """Close the connection when the client has read all data (RFC 9112 9.6). Call this after the last write."""
        if self.state == LINGERING:
            return
        self.state = LINGERING
        record_fault(self, self._frames.fault)
        self.streams.lose_all(None)  # some streams are left only if the client broke the rules of the protocol
        if self._stall is None:
            # httpx reuses an idle connection for 5 s, and reads the GOAWAY only after it has written its request.
            # If no worker could serve its second try, waiting would only prolong the outage of a restart.
            awaits_request = self._is_httpx and not self.context.site_closes
            may_hurry = self.context.closing and not awaits_request
            self._watch_until(monotonic() + (LAST_SECONDS if may_hurry else LINGER_SECONDS))
        if self.transport.can_write_eof():
            self.transport.write_eof()
        else:  # TLS sends close_notify, and waits for the client's answer
            self.transport.close()

    def _judge_lingering(self, now: float) -> None:
        """Called when the client has not closed the connection in time. Wait on only if the client still reads."""
        if unsent(self.transport):
            self._watch_until(self._watch_stall(now, self.listener.timeouts.send))
        else:
            self._abort()

    # Called by the server.

    def close_for_shutdown(self, seconds: float) -> None:
        """Close after the current exchanges. A new connection has `seconds` for its first request."""
        now = monotonic()
        self._leave(now, seconds)
        if self.requests and not self.streams.running and self._stall is None:
            self._watch_until(now + LULL)

    def use(self, plan: ListenerPlan) -> None:
        if plan.http2 != self.listener.http2:
            self._limit_age(plan.http2)
        super().use(plan)

    def end_now(self, outcome: Outcome) -> None:
        if self.closed:
            self.streams.lose_all(outcome)
            return
        for number in self.streams.running:
            self._frames.reset(number, INTERNAL_ERROR)
        self.streams.refuse_waiting()
        cut = bool(self.streams.running)
        self.streams.lose_all(outcome)
        if self.blocked or self.transport.is_closing() or self.state == LINGERING:
            self._abort(whole=not cut)
        else:
            self._end(monotonic())
            self.transport.close()
        self.streams.cut_unsent(outcome)
