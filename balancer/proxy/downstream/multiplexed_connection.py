"""What connections of HTTP/2 and HTTP/3 share: a session, a `StreamTable`, and an end in steps.

The states have the same names in both protocols. `http2_connection` and `http3_connection` explain their steps.
"""

import itertools
import math
from abc import abstractmethod
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, ClassVar, Final

from balancer.clock import monotonic
from balancer.errors import Outcome
from balancer.protocols.http2.session import REFUSED_STREAM, Session
from balancer.proxy.downstream.client_connection import ClientConnection
from balancer.proxy.exchange.exchange import Exchange
from balancer.transport.sockets.splicing import ALL

if TYPE_CHECKING:
    from balancer.config.model import Http2, Http3
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.proxy.downstream.stream_table import StreamTable
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.transport.quic._quic import Connection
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
MOST_PRESSED: Final = 2.0  # seconds for which we hold back the ends of responses
# Seconds between the two GOAWAY frames. This gives requests time to arrive if the client sent them before it saw the
# first GOAWAY.
ANNOUNCED_SECONDS: Final = 1.0
MOST_ANNOUNCED: Final = 5.0  # ANNOUNCED can last up to this many seconds if the event loop is late in reading requests
READ_ON: Final = 0.05  # seconds until the next check whether the event loop has read all requests
# After the last response, we read and drop what the client still sends, because a reset could destroy the response.
LINGER_SECONDS: Final = 5.0
_IDS: Final = itertools.count(1)


class MultiplexedConnection(ClientConnection):
    """`session` and `streams` exist once the connection is made."""

    __slots__ = (
        "_last_open",
        "_max_age",
        "_next_step",
        "blocked",
        "carries_calls",
        "refusal",
        "server",
        "session",
        "state",
        "streams",
    )

    is_multiplexed: ClassVar[bool] = True
    session: Session | Connection
    streams: StreamTable

    def __init__(self, server: ConnectionServer, listener: ListenerPlan, reported: ConnectionEnds | None) -> None:
        super().__init__(server, listener, reported)
        self.server = server
        self.connection_id = next(_IDS)
        self.state = OPEN
        self.refusal: Outcome | None = None
        self.carries_calls = False  # whether the client has sent a call of gRPC (not of gRPC-Web)
        self.blocked = False  # whether the kernel takes no more
        self._max_age = math.inf
        self._next_step = math.inf  # the time when the state changes, even if streams are still open
        self._last_open = 0  # the last stream that was opened before the present step of closing

    def _admit(self, now: float) -> None:
        """Accept the client, or refuse it if a limit is reached."""
        self.refusal = self.server.admit(self, now)
        self.refused = self.refusal is not None
        self._watch_until(now + self.listener.timeouts.head)
        if self.refused and not self.server.may_linger():
            self._end(now)

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed = True
        self.state = LINGERING  # no further step follows
        self.server.wheel.forget(self)
        self.streams.close()

    # Called by the table and its streams.

    def admit_request(self, number: int, raw: bytes) -> bool:
        """Count a request. Refuse it and return False if the connection was refused or has ended."""
        self.requests += 1
        if self.refusal is not None:
            self.streams.refuse(number, self.refusal, "", raw)
            self._leave(monotonic(), 0.0)
            return False
        if self.state == LINGERING or (self.state == ENDED and number > self._last_open):
            self.session.reset(number, REFUSED_STREAM)
            return False
        if self.server.closing or (self.state == OPEN and self.requests >= self.listener.max_requests):
            self._leave(monotonic(), self.server.patience)
        return True

    def stream_ended(self, now: float) -> None:
        if now >= self._next_step:
            self._leave(now, max(LEAST_PATIENCE, AGE_SHARE * self._max_age))
        if not self.streams.running:
            self.rest(now)

    def rest(self, now: float) -> None:
        """Called when the last stream has ended, so the connection is idle."""
        self.forwarder.forget_view()  # the forwarder keeps the latest request head
        if self._stall is None and self.state != ANNOUNCED:
            idle = self.listener.idle_seconds if self.state == OPEN else self._idle_seconds()
            self._watch_until(now + idle)

    def hold_last(self) -> None:
        """Called when only one response is under way. A protocol may hold back its end."""

    @abstractmethod
    def send_soon(self) -> None:
        """Send the ready data of the session in the next turn of the event loop."""

    def room_for(self, number: int) -> int:
        """Return `room` for one stream."""
        return ALL

    def is_stuck(self) -> bool:
        """Whether the client takes nothing now, and has never taken much."""
        return False

    def leaves_at_once(self, number: int) -> bool:
        """Whether a complete response can be reported before it is sent. With TCP, only the write shows that."""
        return False

    @abstractmethod
    def break_off(self, number: int) -> None:
        """Reset a stream behind the content that waits."""

    @abstractmethod
    def may_abandon(self, head: bytes, status: int) -> bool:
        """Whether the client may stop its upload after this answer, and leave the stream open."""

    @abstractmethod
    def stop_upload(self, number: int) -> bool:
        """Return False if the response has to leave first."""

    @abstractmethod
    def give_up(self, code: int) -> None:
        """End the connection with an error."""

    # The steps.

    def _limit_age(self, settings: Http2 | Http3 | None) -> None:
        """The age is partly random, so that connections that were opened together do not all close together."""
        self._max_age = math.inf if settings is None or settings.max_age is None else settings.max_age
        if self.state == OPEN:
            self._next_step = monotonic() + self._max_age * (1.0 - AGE_SHARE * self.context.rng.random())

    @abstractmethod
    def _leave(self, now: float, patience: float) -> None:
        """Begin to end the connection. Wait `patience` seconds for a moment at which the client loses nothing."""

    def _announce(self, now: float) -> None:
        """Ask the client to open no more streams on this connection."""
        if self.state >= ANNOUNCED:
            return
        self.state = ANNOUNCED
        self._next_step = now + MOST_ANNOUNCED
        self.session.announce_end()
        self.send_soon()
        if self._stall is None:
            self._watch_until(now + ANNOUNCED_SECONDS)

    def _end(self, now: float) -> None:
        """Accept no further streams, and close after the last response. Waiting requests are still served."""
        while self.streams.serve_next():
            pass
        self.state = ENDED
        self._last_open = max(self.streams.waiting, default=0)

    def _idle_seconds(self) -> float:
        """Return the seconds until the next step while no stream is under way."""
        timeouts = self.listener.timeouts
        if self.state == LINGERING:
            return LINGER_SECONDS
        if self.state == OPEN:
            return timeouts.keepalive_idle
        if self.state != ENDED:
            return ANNOUNCED_SECONDS if self.state == ANNOUNCED else LULL
        # All our data is sent, but the client may still be sending the rest of an upload that we answered early.
        return LINGER_SECONDS if self.context.closing and not self.session.unsent else timeouts.send

    # Called by the server.

    def _awaits_request(self) -> bool:
        session = self.session
        begun = self.streams.running or self.streams.waiting or session.in_head or session.unsent
        return self.state == OPEN and not begun

    def close_in_order(self, seconds: float) -> None:
        self._leave(monotonic(), seconds)

    @property
    def exchanges(self) -> Collection[int]:
        return {*self.streams.running, *self.streams.unsent}

    def under_way(self) -> Iterator[Exchange]:
        return self.streams.under_way()

    def use(self, plan: ListenerPlan) -> None:
        self.listener = plan
        self.free_exchange()
        self.follow(plan)
        self.session.limit_heads(plan.limits.head_bytes, plan.limits.header_count)
