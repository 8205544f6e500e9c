"""One HTTP/3 connection of a client. It gives the events of a QUIC connection to its `StreamTable`.

The port sends and receives for all its connections. A connection ends in steps (RFC 9114 section 5.2):

    OPEN -> LEAVING    Streams are served as before, until the client pauses.
    -> SETTLING        The client has not paused in time. New requests wait, so that it runs out of work.
    -> ANNOUNCED       A first GOAWAY asked the client to open no more streams. Those on their way are still served.
    -> ENDED           The final GOAWAY refuses further streams. QUIC closes when all responses are acknowledged.

At a GOAWAY, Chromium fails the requests that it is about to send, and those that wait for a free stream. So the GOAWAY
waits, within bounds, for a pause in which the client has streams to spare. Clients of gRPC get it at once.

We cannot see the client's queue. A client that works one off seems to have streams to spare, because our credit and its
requests are on their way. So a request with many streams open begins a *burst*, which only a long pause ends.

After a GOAWAY, Firefox 153 holds back all new requests until the connection has closed (its bug 2050384). So it gets no
GOAWAY during a long stream, for which the connection would stay open anyway.

Invariant: `peer` is an address at which the client has proved to receive packets.
"""

import asyncio
import math
import re
from typing import TYPE_CHECKING, ClassVar, Final, cast

from balancer.clock import monotonic
from balancer.errors import CLIENT_CONNECTIONS, CLIENT_STALLED, FRAME_FLOOD, HEAD_TIMEOUT, NO_REQUEST, Outcome
from balancer.protocols.http2.misuse import CHECK_EVERY
from balancer.protocols.http2.session import ENHANCE_YOUR_CALM, INTERNAL_ERROR, MALFORMED
from balancer.proxy.downstream.http2_stream import Http2Stream
from balancer.proxy.downstream.http3_transport import Http3Transport
from balancer.proxy.downstream.multiplexed_connection import (
    ANNOUNCED,
    ENDED,
    LEAST_PATIENCE,
    LEAVING,
    MOST_PRESSED,
    OPEN,
    READ_ON,
    SETTLING,
    SETTLING_SECONDS,
    MultiplexedConnection,
)
from balancer.proxy.downstream.refused_requests import record_fault
from balancer.proxy.downstream.request_turns import Event
from balancer.proxy.downstream.stream_table import StreamTable
from balancer.proxy.upstream.connections.small_reads import SMALL
from balancer.transport.quic.server import GONE, MOVED

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.proxy.exchange.listener_plan import ListenerPlan

MOST_FULL: Final = 10.0  # further seconds that a GOAWAY waits for a client at `max_streams`, or in a burst
BURST_SHARE: Final = 0.25  # of `max_streams`; a slow browser with a long queue often has less than half of them open
BURST_PAUSE: Final = 2.0  # seconds after which a burst is over; a busy device may stop its browser for part of them
LONG_STREAM: Final = 2.0  # seconds; an older stream is probably a download, a long poll or an event stream
_BROWSER: Final = re.compile(rb"\r\nsec-fetch-mode:|Chrome/|Cronet/")


class Http3Connection(MultiplexedConnection):
    __slots__ = ("_burst_until", "_pause_due", "_quic", "_quic_server", "_unacknowledged")
    can_vanish: ClassVar[bool] = True

    def __init__(self, server: ConnectionServer, listener: ListenerPlan, transport: Http3Transport) -> None:
        super().__init__(server, listener, None)
        self._pause_due = math.inf  # when LEAVING ends for a client that does not pause
        self._burst_until = 0.0  # until then, the client may have requests in its queue
        self.session = self._quic = transport.quic
        self._quic_server = transport.server
        self._unacknowledged = 0  # bytes, at the last deadline after the final GOAWAY

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._attach(transport)
        http3 = self.listener.http3
        assert http3 is not None
        self.streams = StreamTable(self, 3, http3.max_streams)
        self._limit_age(http3)
        self._admit(monotonic())
        self.send_soon()

    # Receiving and sending.

    def events_received(self, events: list[Event]) -> None:
        if self._quic.over:
            self._serve_last(events)
            return
        of_streams: list[Event] = []
        for event in events:
            if event[1]:
                of_streams.append(event)
            elif event[0] == MOVED:
                self._follow_address()
        if self._quic.idle >= CHECK_EVERY and self.streams.stop_if_flooding(of_streams):
            return
        if of_streams:
            is_crowded = self._quic.open_streams > BURST_SHARE * self.streams.max_streams
            if is_crowded and self.state != SETTLING:  # there, streams pile up because we hold them back
                self._burst_until = monotonic() + BURST_PAUSE
            self.streams.serve(self.streams.take_turn(of_streams))
            self.send_soon()
        elif self._quic.in_head and not self.streams.running:
            self._watch_until(min(self.deadline, monotonic() + self.listener.timeouts.head))
        if len(of_streams) < len(events) and not self._quic.over:
            self.streams.report_sent()
            self.streams.take_more()

    def _follow_address(self) -> None:
        """Judge further requests by the client's new address. Those under way keep the old one."""
        peer = self._quic.peer[0]
        if peer == self.peer:
            return
        self.peer, self.peer_bytes = peer, peer.encode("ascii")
        self.follow(self.listener)
        if self.logins is not None:  # their PROXY headers have named the old address
            self.logins.close()
            self.logins = None
        self.server.clients.leave(self)
        if not self.refused and not self.trusted and not self.server.clients.admit(self, peer):
            self.refusal = CLIENT_CONNECTIONS

    def send_soon(self) -> None:
        self._quic_server.send_soon()

    def stream_ended(self, now: float) -> None:
        super().stream_ended(now)
        self.send_soon()

    @property
    def has_unread(self) -> bool:
        """The shared socket cannot tell whose packets wait."""
        return False

    def may_have_unread(self) -> bool:
        return cast(Http3Transport, self.transport).has_news()

    def leaves_at_once(self, number: int) -> bool:
        """Such a response may cause no SENT event."""
        unsent = self._quic.unsent
        return unsent <= SMALL and unsent <= self._quic.credit(number) and not self._quic.over

    def may_abandon(self, head: bytes, status: int) -> bool:
        """A silent browser may only have a bad link, and Chromium hangs if it is asked to stop."""
        return _BROWSER.search(head) is None

    def stop_upload(self, number: int) -> bool:
        return self._quic.stop_upload(number)

    def break_off(self, number: int) -> None:
        self._quic.reset(number, INTERNAL_ERROR)

    # The end.

    def on_deadline(self, now: float) -> None:
        quic = self._quic
        if self.state == ANNOUNCED:
            if now < self._next_step and self.may_have_unread():
                self._watch_until(now + READ_ON)
            else:
                self._end(now)
        elif self.streams.running or self.streams.waiting or quic.unsent or self.state in (LEAVING, SETTLING):
            self._watch_until(now + self._idle_seconds())  # these have their own timers
        elif self.state == ENDED:
            self._judge_lingering(now)
        elif self.requests and not quic.in_head:
            self._announce(now)
        elif not self._reads_first(now):
            self.count_end(HEAD_TIMEOUT if quic.in_head else NO_REQUEST)
            self._end(now)
            if quic.in_head and not quic.unacknowledged:
                self.transport.abort()  # QUIC would wait for this stream

    def _judge_lingering(self, now: float) -> None:
        """Wait while the client makes progress."""
        quic = self._quic
        is_reading = quic.unacknowledged not in (0, self._unacknowledged)
        is_uploading = self.streams.upload_advanced()
        self._unacknowledged = quic.unacknowledged
        if is_reading or is_uploading:
            self._watch_until(now + self.listener.timeouts.send)
            return
        if quic.unacknowledged:
            self.count_end(CLIENT_STALLED)
        self.transport.abort()

    def _leave(self, now: float, patience: float) -> None:
        """A new client has `patience` seconds for its first request, which a GOAWAY would forbid."""
        self._pause_due = min(self._pause_due, now + patience)
        if not self.requests:
            if self.state == OPEN:
                self._next_step = now
                self._watch_until(min(self.deadline, now + max(patience, LEAST_PATIENCE)))
        elif self.carries_calls or self.refusal is not None:
            self._announce(now)
        elif self.state == OPEN:
            self.state, self._next_step = LEAVING, math.inf
            self._look_later(math.inf)

    @property
    def _activity(self) -> tuple[int, int, int]:
        """Changes with each request, and with each response, which may cause another request."""
        return self._quic.last, self._quic.completed, self._quic.open_streams

    def _look_later(self, latest: float, seconds: float = SETTLING_SECONDS) -> None:
        self.server.loop.call_later(seconds, self._look_for_pause, self._activity, latest)

    def _look_for_pause(self, activity: tuple[int, int, int], latest: float) -> None:
        """From `latest` on, the GOAWAY needs no pause. It is infinite until SETTLING, which happens only once."""
        if self.state not in (LEAVING, SETTLING):
            return
        now = monotonic()
        blocking = self._blocking_stream()
        if blocking is not None and now - blocking.began >= LONG_STREAM:
            self._release_waiting()
            self._pause_due = now + MOST_FULL  # the next long poll has time to show itself
            self._look_later(math.inf, LONG_STREAM)
            return
        is_silent = activity == self._activity
        is_full = self._quic.open_streams >= self.streams.max_streams
        in_burst = is_full or now < self._burst_until
        is_due = (is_silent and blocking is None) or now >= latest
        if (is_due and not in_burst) or now >= self._pause_due + MOST_FULL:
            self._announce(now)
            return
        if in_burst and (is_full or not is_silent or self._quic.unacknowledged):
            self._burst_until = now + BURST_PAUSE
        if is_full or now >= latest + BURST_PAUSE:
            self._release_waiting()
        elif latest == math.inf and now >= self._pause_due and not self.streams.waiting:
            self.state = SETTLING
            latest = now + MOST_PRESSED
        self._look_later(latest)

    def _blocking_stream(self) -> Http2Stream | None:
        """Return the oldest stream if the client is Firefox, whose next connection would wait for it."""
        oldest = next(iter(self.streams.running.values()), None)
        return oldest if oldest is not None and b" Firefox/" in oldest.head.raw else None

    def _release_waiting(self) -> None:
        if self.state == SETTLING:
            self.state = LEAVING
            self.server.loop.call_soon(self.server.request_turns.enter, self.streams)

    def note_call(self, is_web: bool) -> None:
        """QUIC has its own pings, so it needs no keep-alive."""
        self.carries_calls |= not is_web
        if self.state == LEAVING and not is_web:
            self._announce(monotonic())

    def _announce(self, now: float) -> None:
        self._release_waiting()
        super()._announce(now)

    def _end(self, now: float) -> None:
        self._release_waiting()
        super()._end(now)
        self._quic.end()
        self._watch_until(now + self._idle_seconds())
        self.send_soon()

    def give_up(self, code: int) -> None:
        self._quic.close(code)
        self.send_soon()

    def _serve_last(self, events: list[Event]) -> None:
        """No request begins now. But a malformed one is still logged, and may be why nghttp3 ended the connection."""
        malformed = [event for event in events if event[0] == MALFORMED]
        known = {*self.streams.running, *self.streams.waiting}
        is_explained = any(head or number in known for _, number, head in malformed)
        self.streams.serve(malformed)
        kind, _, reason = events[-1]
        if kind != GONE:
            return
        fault = self._quic.fault
        if fault == ENHANCE_YOUR_CALM:
            self.server.floods.stopped(self.listener.name, self.peer, FRAME_FLOOD, reason)
        elif not is_explained:
            record_fault(self, fault)
        self.connection_lost(None)

    # Called by the server.

    def idle_since(self) -> float:
        """A client that exits may not acknowledge its response. One that stays gets it while the connection lingers."""
        return math.inf if self._quic.unacknowledged and not self.server.may_linger(1) else super().idle_since()

    def give_way(self, *, linger: bool) -> None:
        self.refused = True
        self._end(monotonic())
        if not linger:
            self.transport.abort()

    def close_in_order(self, seconds: float) -> None:
        """The listener may demand client certificates now, so this waits for no pause."""
        if self.requests:
            self._announce(monotonic())
        else:
            super().close_in_order(seconds)

    def close_for_shutdown(self, seconds: float) -> None:
        self._leave(monotonic(), seconds)

    def use(self, plan: ListenerPlan) -> None:
        if plan.http3 != self.listener.http3:
            self._limit_age(plan.http3)
        super().use(plan)
        if plan.http3 is None:
            self._leave(monotonic(), LEAST_PATIENCE)

    def end_now(self, outcome: Outcome) -> None:
        if self._awaits_request() and not self._quic.unacknowledged:
            self._end(monotonic())
        else:
            self.streams.lose_all(outcome)
            self.streams.cut_unsent(outcome)
            self.give_up(INTERNAL_ERROR)
