"""A tunnel copies bytes in both directions until both sides end. It carries an HTTP connection after a backend's
response 101 (RFC 9110 section 7.8), or a whole TCP connection.

A side that has sent a FIN can still receive data. So the FIN is passed on, and the other direction stays open. With
TLS, a close_notify counts as a FIN. Only the event loop's transports end both directions of TLS together.

Invariant: an end or a reset reaches the other side behind all data that came before it.
"""

import asyncio
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, ClassVar, Final

from balancer.clock import monotonic
from balancer.errors import RESET_BY_BACKEND, ROLE_LOST_IN_TUNNEL, TUNNEL_CLOSED, Outcome
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.stream import ResponseSink
from balancer.transport.sockets.splicing import ALL

if TYPE_CHECKING:
    from balancer.proxy.exchange.client_side import ClientSide

# When one side has sent a FIN, the tunnel closes after this many seconds without data. That side may be gone, and the
# other side may ignore the FIN. After a minute, most tunnels have nothing more to send.
HALF_CLOSED_IDLE: Final = 60.0
TLS_LINGER: Final = 1.0  # seconds; replaces HALF_CLOSED_IDLE if the FIN cannot be passed on


class Tunnel(ResponseSink):
    """If one side sends too fast, the attempt stops reading from that side, as during a normal response."""

    __slots__ = ("_attempt", "_client", "_ended", "_idle", "_on_end", "_stream")

    after_client: ClassVar[float] = HALF_CLOSED_IDLE  # the limit after the FIN of the client

    def __init__(
        self, client: ClientSide, attempt: Attempt, idle: float | None, on_end: Callable[[Outcome], None]
    ) -> None:
        """The tunnel ends after `idle` seconds without data. None means no limit. `end` calls `on_end` once."""
        assert attempt.stream is not None
        self._client = client
        self._attempt = attempt
        self._stream = attempt.stream
        self._idle = idle
        self._on_end = on_end
        self._ended = ""  # the side that sent its FIN: "client" or "backend"

    def begin(self, from_client: bytes, from_backend: bytes) -> None:
        """Pass on what both sides have sent before there was a tunnel."""
        self._attempt.limit_idle(self._idle)
        if from_client:
            self.from_client(from_client)
        if from_backend:
            self.on_data(from_backend)

    def from_client(self, data: bytes) -> None:
        if not self._stream.closed:
            self._stream.send_data(data)
            self._attempt.reset_idle_timer()

    def splice_from_client(self, source: asyncio.Transport) -> int:
        size = 0 if self._stream.closed else self._stream.splice_from(source, ALL)
        if size:
            self._attempt.reset_idle_timer()
        return size

    def client_ended(self) -> bool:
        """Called when the client has sent a FIN. Return whether its connection stays open for data of the backend."""
        if self._ended:  # the same FIN is reported again when reading resumes
            return self._ended == "client"
        stream = self._stream
        if stream.closed:
            return False
        stream.send_end(b"", b"")
        self._half_closed("client", self.after_client if stream.can_half_close() else TLS_LINGER)
        return True

    def on_data(self, content: bytes) -> None:
        if not self._client.closed:
            self._client.send_body(content)

    def on_end(self, content: bytes, trailers: bytes) -> None:
        if self._ended:
            self._stream.close_tunnel()
        elif self._client.end_sending():
            self._half_closed("backend", HALF_CLOSED_IDLE)
        else:  # the client only notices the end if we close the connection
            self.end(TUNNEL_CLOSED)

    def _half_closed(self, side: str, idle: float) -> None:
        self._ended = side
        self._attempt.limit_idle(idle if self._idle is None else min(idle, self._idle))

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        if outcome is ROLE_LOST_IN_TUNNEL:
            self._on_end(outcome)
            self._client.abort()
        elif outcome is RESET_BY_BACKEND:
            # After a FIN of either side, a reset only means that the backend has not read the last bytes.
            self._backend_reset(TUNNEL_CLOSED if self._ended else outcome)
        else:
            self.end(outcome)

    def _backend_reset(self, outcome: Outcome) -> None:
        self.end(outcome)

    def end(self, outcome: Outcome) -> None:
        """End the tunnel. Data that has already been received is still sent."""
        self._on_end(outcome)
        self._client.close()


class TcpTunnel(Tunnel):
    """The tunnel of a TCP connection, which also passes resets on.

    After the FIN of the client, only `tunnel_idle` limits the time without data, because the client may wait long for a
    result. If the client is gone, the keep-alive probes of TCP notice this.
    """

    __slots__ = ()

    after_client = math.inf

    def _backend_reset(self, outcome: Outcome) -> None:
        self._on_end(outcome)
        self._client.reset()

    def reset_backend(self) -> None:
        if not self._stream.closed:
            self._stream.reset_tunnel(monotonic())
