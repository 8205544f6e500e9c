"""A tunnel copies bytes in both directions until both sides end. It carries an HTTP connection after a backend's
response 101 (RFC 9110 section 7.8), or a whole TCP connection.

A side that has sent a FIN can still receive data. So the FIN is passed on, and the other direction stays open. With
TLS, both directions end together, because asyncio reads nothing after a close_notify.
"""

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, ClassVar, Final

from balancer.errors import Outcome
from balancer.protocols.http1.forwarding import Edit
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.upstream.upstream import IN_TUNNEL, Upstream, deadline_after

if TYPE_CHECKING:
    from balancer.proxy.exchange.client_side import ClientSide

# When one side has sent a FIN, the tunnel closes after this many seconds without data. That side may be gone, and the
# other side may ignore the FIN. After a minute, most tunnels have nothing more to send.
HALF_CLOSED_IDLE: Final = 60.0
LAST_WORDS: Final = 1.0  # seconds; replaces HALF_CLOSED_IDLE if the FIN cannot be passed on because of TLS


class Tunnel:
    """The tunnel of an exchange. If one side sends too fast, the attempt stops reading from that side, as during a
    normal response.
    """

    __slots__ = ("_downstream", "_ended", "_idle", "_on_end", "_upstream")

    after_client: ClassVar[float] = HALF_CLOSED_IDLE  # the limit after the FIN of the client

    def __init__(
        self, downstream: "ClientSide", upstream: Upstream, idle: float | None, on_end: Callable[[Outcome], None]
    ) -> None:
        """The tunnel ends after `idle` seconds without data. None means no limit. `end` calls `on_end` once."""
        self._downstream = downstream
        self._upstream = upstream
        self._idle = idle
        self._on_end = on_end
        self._ended = ""  # the side that sent its FIN: "client" or "backend"

    def open(self, head: ResponseHead, edit: Edit | None, early: bytes) -> None:
        """Send the backend's 101 response to the client, and then the data that both sides have already sent. `early`
        is the data from the backend.
        """
        upstream = self._upstream
        upstream.answer_begins(IN_TUNNEL)
        ahead = self._downstream.open_tunnel(head, edit, early)
        upstream.watch_until(deadline_after(self._idle))
        if ahead:
            self.from_client(ahead)

    @property
    def is_ending(self) -> bool:
        """Whether one side has sent its FIN."""
        return bool(self._ended)

    def from_client(self, data: bytes) -> None:
        upstream = self._upstream
        if not upstream.closed:
            upstream.write(data)
            upstream.watch_until(deadline_after(self._idle))

    def from_backend(self, data: bytes) -> None:
        downstream = self._downstream
        if not downstream.closed:
            downstream.send_body(data)
        self._upstream.watch_until(deadline_after(self._idle))

    def client_ended(self) -> bool:
        """Called when the client has sent a FIN. Return whether its connection stays open for data of the backend."""
        if self._ended:  # the same FIN is reported again when reading resumes
            return self._ended == "client"
        backend = self._upstream.transport
        if backend.is_closing():
            return False
        if backend.can_write_eof():
            backend.write_eof()
            self._half_closed("client", self.after_client)
        else:
            self._half_closed("client", LAST_WORDS)
        return True

    def backend_ended(self) -> bool:
        """Called when the backend has sent a FIN. Return whether its connection stays open for data of the client."""
        if self._ended:
            return self._ended == "backend"
        if not self._downstream.end_sending():
            return False  # a client with TLS only notices the end if we close the connection
        self._half_closed("backend", HALF_CLOSED_IDLE)
        return True

    def _half_closed(self, side: str, idle: float) -> None:
        """Called when one side has ended. The tunnel closes after `idle` seconds without data."""
        self._ended = side
        self._idle = idle if self._idle is None else min(idle, self._idle)
        self.in_use()

    def in_use(self) -> None:
        """Called when data was sent. The time of `tunnel_idle` starts again."""
        self._upstream.watch_until(deadline_after(self._idle))

    def end(self, outcome: Outcome) -> None:
        """End the tunnel. Data that has already been received is still sent."""
        self._on_end(outcome)
        self._downstream.close()


class TcpTunnel(Tunnel):
    """The tunnel of a TCP connection.

    After the FIN of the client, only `tunnel_idle` limits the time without data, because the client may wait long for a
    result. If the client is gone, the keep-alive probes of TCP notice this.
    """

    __slots__ = ()

    after_client = math.inf

    def begin(self, from_client: bytes, from_backend: bytes) -> None:
        """Pass on what both sides have sent before there was a tunnel."""
        self.in_use()
        if from_client:
            self.from_client(from_client)
        if from_backend:
            self.from_backend(from_backend)
