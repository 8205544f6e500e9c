"""The base class for response sources other than a backend connection, such as the reader of a file.

The exchange and its attempt use a `LocalSource` like an `Upstream`: they pause it while the client reads slowly, and
discard it at the end. Invariant: `exchange` is None as soon as the exchange does not need the source any more.
"""

import asyncio
from typing import TYPE_CHECKING, Final, cast

from balancer.proxy.upstream.connections import BackendConnections
from balancer.proxy.upstream.upstream import Upstream

if TYPE_CHECKING:
    from balancer.protocols.compression.codings import Coding
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.transport.scheduling.timers import TimerWheel

# Bytes that are read at a time. Smaller pieces need more reads. Larger pieces need more memory for each slow client.
PIECE: Final = 256 * 1024


class _NoConnections(BackendConnections):
    """A stand-in for `BackendConnections`. There is no backend, so nothing is counted or kept."""

    __slots__ = ()

    def __init__(self, wheel: "TimerWheel") -> None:
        self.wheel = wheel
        self.tls = None
        self.bytes_in = 0

    def give_back(self, upstream: Upstream, now: float) -> None:
        upstream.discard()


class _Nowhere:
    """The transport of all local sources. It drops the rest of a request's body, because no source needs it."""

    __slots__ = ()

    def write(self, data: bytes) -> None:
        """Drop `data`."""


_NOWHERE: Final = cast(asyncio.Transport, _Nowhere())


class LocalSource(Upstream):
    """The source of one response. A subclass sends the body in `go_on`, and frees what it holds in `release`."""

    __slots__ = ()

    def __init__(self, exchange: "Exchange") -> None:
        super().__init__(_NoConnections(exchange.server.wheel), 0.0)
        self.transport = _NOWHERE
        self.exchange = exchange

    def go_on(self) -> None:
        """Called when the client can take more of the body."""

    def release(self, exchange: "Exchange") -> None:
        """Called once, when `exchange` does not need the source any more."""

    def compressed(self, coding: "Coding") -> bytes | None:
        """Return the whole body with this coding, or None if the source does not have it."""
        return None

    # Called by the exchange.

    def answer_begins(self, state: int) -> None:
        """Called when the head of the response is about to be sent. The body follows."""
        self.state = state
        self.go_on()

    def took_all(self, exchange: "Exchange") -> bool:
        return not exchange.uploading

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        if not self.reading:
            self.reading = True
            self.go_on()

    def discard(self) -> None:
        exchange, self.exchange = self.exchange, None
        if exchange is not None:
            self.closed = True
            self.connections.wheel.forget(self)
            self.release(exchange)

    def close(self) -> None:
        """There is no connection to close."""
        self.discard()
