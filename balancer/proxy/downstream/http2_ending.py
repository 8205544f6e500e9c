"""How a client's HTTP/2 connection ends. `Http2Connection` inherits this part.

The connection ends in steps (RFC 9113 section 6.8), so that no request is lost:

    OPEN -> LEAVING    Streams are served as before. If only one response is under way, we hold back its end. If the
                       client then opens no other stream for a moment, SETTLING follows.
    -> PRESSED         The client always has several streams under way. We hold back the ends of all responses, so the
                       client waits for them and opens no other streams. SETTLING follows when all responses are
                       complete, and ANNOUNCED if some responses take long.
    -> SETTLING        We send the ends of all responses. Requests that arrive in the next moment wait. Then we drop
                       these requests, so that the client repeats them on another connection, and ENDED follows. If the
                       client probably cannot repeat them, we keep them, and ANNOUNCED follows.
    -> ANNOUNCED       A first GOAWAY asked the client to open no more streams. Streams that it has already opened are
                       still served.
    -> ENDED           The final GOAWAY named the last stream that we serve. The client can repeat later streams on
                       another connection.
    -> LINGERING       The last response was sent. What the client still sends is dropped.

Some clients lose requests when a GOAWAY arrives while streams are open. httpx loses all streams that the GOAWAY covers.
Chromium loses requests that it is about to send. So we send the GOAWAY after the ends of all responses. We send it
earlier only if some responses take long.

Clients of gRPC lose nothing at a GOAWAY in two steps, but their deadlines would expire while we hold back responses. So
their connections go from LEAVING directly to ANNOUNCED, also when they are idle.
"""

import math
from abc import abstractmethod
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import CLIENT_STALLED, HEAD_TIMEOUT, NO_REQUEST, Outcome
from balancer.protocols.http2.session import NO_ERROR, Session
from balancer.proxy.downstream.client_connection import ClientConnection
from balancer.proxy.downstream.http2_stream import Http2Stream
from balancer.proxy.downstream.refused_requests import record_fault
from balancer.transport.sockets.socket_state import unsent

if TYPE_CHECKING:
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.proxy.worker_context import WorkerContext
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds

OPEN: Final = 0
LEAVING: Final = 1
PRESSED: Final = 2
SETTLING: Final = 3
ANNOUNCED: Final = 4
ENDED: Final = 5
LINGERING: Final = 6
# A connection starts to close at a random time shortly before `max_age`, at most this share of `max_age` earlier.
AGE_SHARE: Final = 0.1
# Before closing, wait at least this many seconds for a moment without open streams. Streams that stay open longer do
# not delay the closing further.
LEAST_PATIENCE: Final = 1.0
LULL: Final = 0.1  # after this many seconds without a new stream, assume that the client is not about to open one
SETTLING_SECONDS: Final = 0.25  # seconds for the client to read the ends of its responses, and to open other streams
MOST_SETTLING: Final = 1.0  # SETTLING can last up to this many seconds if the event loop is late in reading requests
MOST_PRESSED: Final = 2.0  # seconds for which we hold back the ends of responses
# Seconds between the two GOAWAY frames. This gives requests time to arrive if the client sent them before it saw the
# first GOAWAY.
ANNOUNCED_SECONDS: Final = 1.0
MOST_ANNOUNCED: Final = 5.0  # ANNOUNCED can last up to this many seconds if the event loop is late in reading requests
READ_ON: Final = 0.05  # seconds until the next check whether the event loop has read all requests
# After the last response, we read and drop what the client still sends, because a reset could destroy the response.
LINGER_SECONDS: Final = 5.0
# Replaces LINGER_SECONDS when the worker stops. So clients that never close their connection do not delay the stop.
LAST_SECONDS: Final = 1.0


class EndingConnection(ClientConnection):
    __slots__ = ("_last_open", "_next_step", "_state", "_streams", "carries_calls", "session")

    session: Session

    def __init__(self, server: "WorkerContext", listener: "ListenerPlan", reported: "ConnectionEnds | None") -> None:
        super().__init__(server, listener, reported)
        self._state = OPEN
        self._next_step = math.inf  # the time when the state changes, even if streams are still open
        self._last_open = 0  # the last stream that was opened before we decided to close the connection
        self._streams: dict[int, Http2Stream] = {}
        self.carries_calls = False  # whether the client has sent a call of gRPC (not of gRPC-Web)

    def note_call(self, is_web: bool) -> None:
        if self.carries_calls:
            return
        super().note_call(is_web)
        self.carries_calls = not is_web
        if self.carries_calls and self._state == LEAVING:
            self.session.hold_ends(False)
            self.send_soon()
            self._leave(monotonic(), LEAST_PATIENCE)

    # `Http2Connection` implements the following methods.

    @abstractmethod
    def send_soon(self) -> None:
        """Send the ready data of the session in the next turn of the event loop."""

    @abstractmethod
    def serve_next(self) -> bool:
        """Begin one waiting request. Return whether more requests wait."""

    @abstractmethod
    def _waits_for_turn(self) -> bool:
        """Whether requests wait to begin."""

    @abstractmethod
    def _drop_waiting(self) -> bool:
        """Forget the waiting requests if their client can repeat all of them. Return whether this was possible."""

    @abstractmethod
    def _take_turns(self) -> None:
        """Begin the waiting requests, alternating with the requests of other connections."""

    @abstractmethod
    def _flush(self) -> None:
        """Send the ready data of the session now."""

    @abstractmethod
    def _lose_streams(self, outcome: Outcome | None) -> None:
        """End all streams, because the client gets no more responses."""

    # Timeouts.

    def on_deadline(self, now: float) -> None:
        if self._stalled_size >= 0:
            check = self._check_stall(now, self.listener.timeouts.send)
            if check:
                self._watch_until(check)
                return
            if not self._streams:
                self._count_end(CLIENT_STALLED)
            self.end_now(CLIENT_STALLED)
        elif self._state == ANNOUNCED:
            if now < self._next_step and (self.session.behind or self._has_news()):
                self._watch_until(now + READ_ON)  # data has arrived, but timers run before the event loop reads it
            else:
                self._end(now)
        elif self._state == SETTLING:
            self._settle(now)
        elif self._state == LINGERING:
            self._judge_lingering(now)
        elif self._state == PRESSED and self._streams:
            if now < self._next_step and next(reversed(self._streams)) > self._last_open:
                self._watch_until(now + LULL)
            else:  # only long-running streams are still open
                self._announce(now)
        elif self._state == LEAVING and self.carries_calls:
            if self._streams and now < self._next_step:
                self._watch_until(self._next_step)
            else:
                self._announce(now)
        elif self._streams:
            self._watch_until(now + self.listener.timeouts.keepalive_idle)
        elif self._state == ENDED:
            if self.session.unsent:
                self._watch_until(now + self.listener.timeouts.send)  # `_reader` checks whether the client reads
            else:
                self._judge_lingering(now)
        elif self.session.unsent or self.session.behind or self._has_news():
            self._watch_until(now + self._idle_seconds())
        elif self.session.holds:
            self._begin_to_settle(now)
        elif self.carries_calls and not self.session.in_head:
            self._announce(now)
        elif self.requests or not self._reads_first(now):
            if self.session.in_head:
                self._count_end(HEAD_TIMEOUT)
            elif not self.requests:
                self._count_end(NO_REQUEST)
            self._end(now)

    def _idle_seconds(self) -> float:
        """Return the seconds until the next step while no stream is under way."""
        timeouts = self.listener.timeouts
        if self._state == LINGERING:
            return LINGER_SECONDS
        if self._state == OPEN:
            return timeouts.keepalive_idle
        if self._state != ENDED:
            return ANNOUNCED_SECONDS if self._state == ANNOUNCED else LULL
        # All our data is sent, but the client may still be sending the rest of an upload that we answered early.
        return LINGER_SECONDS if self.context.closing and not self.session.unsent else timeouts.send

    # The steps.

    def _limit_age(self, now: float) -> None:
        """Set the maximum age of the connection. The age is partly random, so that connections that were opened
        together do not all close together.
        """
        self._next_step = now + self._greatest_age * (1.0 - AGE_SHARE * self.context.rng.random())

    @property
    def _greatest_age(self) -> float:
        http2 = self.listener.http2
        return math.inf if http2 is None or http2.max_age is None else http2.max_age

    def _leave(self, now: float, patience: float) -> None:
        """End the connection at a moment when no stream is open. Wait `patience` seconds for such a moment. After that,
        the next stream that the client opens triggers the next closing step.
        """
        if self._state > LEAVING:
            return
        latest = now + (min(patience, LEAST_PATIENCE) if self.carries_calls else patience)
        if self._state == OPEN:
            self._state = LEAVING
            self._next_step = latest
            self._last_open = self.session.last
        else:
            self._next_step = min(latest, self._next_step)
        if (self.carries_calls or not self._streams) and self._stalled_size < 0:
            self._watch_until(min(latest, self.deadline))
        elif len(self._streams) == 1:
            self._hold_last()

    def _hold_last(self) -> None:
        """Hold back the end of the only response in progress. Send the ends of all complete responses."""
        if self.carries_calls:
            return
        self.session.hold_ends(False)
        self._flush()
        self.session.hold_ends(True)

    def _press(self, now: float) -> None:
        """Called when the client opens another stream on a connection that must end."""
        if self._state == LEAVING:
            if self.carries_calls:
                if now >= self._next_step:
                    self._announce(now)
            elif now >= self._next_step:
                self._state = PRESSED
                self._next_step = now + MOST_PRESSED
                self.session.hold_ends(True)
            elif self._streams:
                self.session.hold_ends(False)
            else:
                self._hold_last()
                self._watch_until(now + LULL)  # a refused request begins no stream, so set the timer here
        if self._state == PRESSED:
            if now >= self._next_step:
                self._announce(now)
            elif self._stalled_size < 0:
                self._watch_until(now + LULL)

    def _announce(self, now: float) -> None:
        """Ask the client to open no more streams on this connection."""
        if self._state >= ANNOUNCED:
            return
        self._state = ANNOUNCED
        self._next_step = now + MOST_ANNOUNCED
        self.session.announce_end()
        self.send_soon()
        if self._stalled_size < 0:
            self._watch_until(now + ANNOUNCED_SECONDS)

    def _begin_to_settle(self, now: float) -> None:
        """Send the ends of all responses. All other parts of these responses were already sent."""
        if self._waits_for_turn():
            self._announce(now)
            return
        self._state = SETTLING
        self._next_step = now + MOST_SETTLING
        self._last_open = self.session.last
        self.session.hold_ends(False)
        self._watch_until(now + SETTLING_SECONDS)
        self._flush()  # `_flush` comes last, because it sets a later deadline for a slow client

    def _settle(self, now: float) -> None:
        """Decide what happens to the requests that have arrived since `_begin_to_settle`."""
        if now < self._next_step and (self.session.behind or self._has_news()):
            self._watch_until(now + READ_ON)
        elif self._drop_waiting():
            self._end(now, self._last_open)
        else:
            self._announce(now)
            self._take_turns()

    def _end(self, now: float, last: int = -1) -> None:
        """Serve no further streams, and close the connection after the last response. `last` is the last stream that is
        served, or -1 for all streams that have arrived.
        """
        if self._state == SETTLING:
            self._state = ANNOUNCED  # waiting requests are still served
        while self.serve_next():
            pass
        self._state = ENDED
        self.session.end(NO_ERROR, last)
        if self._stalled_size < 0:
            self._watch_until(now + self._idle_seconds())
        self._flush()  # send the GOAWAY frame now, because it names the last stream that has arrived

    def _linger(self) -> None:
        """Close the connection when the client has read all data (RFC 9112 9.6). Call this after the last write."""
        if self._state == LINGERING:
            return
        self._state = LINGERING
        record_fault(self, self.session.fault)
        self._lose_streams(None)  # some streams are left only if the client broke the rules of the protocol
        if self._stalled_size < 0:
            self._watch_until(monotonic() + (LAST_SECONDS if self.context.closing else LINGER_SECONDS))
        if self.transport.can_write_eof():
            self.transport.write_eof()
        else:  # TLS sends close_notify, and waits for the client's answer
            self.transport.close()

    def _judge_lingering(self, now: float) -> None:
        """Called when the client has not closed the connection in time. Continue to wait only if the client still
        reads.
        """
        if unsent(self.transport):
            self._watch_until(self._watch_stall(now, self.listener.timeouts.send))
        else:
            self._abort()

    # Called by the server.

    def _awaits_request(self) -> bool:
        session = self.session
        begun = self._streams or self._waits_for_turn() or session.in_head or session.unsent
        return self._state == OPEN and not begun

    def close_in_order(self, seconds: float) -> None:
        """Close after the current exchanges, or if no request begins within `seconds`."""
        self._leave(monotonic(), seconds)

    def close_for_shutdown(self, seconds: float) -> None:
        """Close after the current exchanges. A new connection has `seconds` for its first request."""
        now = monotonic()
        self._leave(now, seconds)
        if self.requests and not self._streams and self._stalled_size < 0:
            self._watch_until(now + LULL)
