"""Finds out whether a new client speaks HTTP/1.1 or HTTP/2.

With TLS, the client chooses in the handshake (ALPN). Without TLS, the client must know in advance that the listener
speaks HTTP/2. It then begins with a preface, which differs from every HTTP/1.1 request (RFC 9113 section 3.3).
"""

import asyncio
from typing import TYPE_CHECKING, cast

from balancer.clock import monotonic
from balancer.errors import HEAD_TIMEOUT, Outcome
from balancer.protocols.http2.session import PREFACE
from balancer.proxy.downstream.downstream import AWAITING_HEAD, Downstream
from balancer.proxy.downstream.http2_connection import Http2Connection

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds


class ProtocolChoice(asyncio.Protocol):
    """Waits for the end of the TLS handshake, and then gives the connection to the protocol that the client chose."""

    def __init__(self, server: ConnectionServer, listener: ListenerPlan, ends: ConnectionEnds | None) -> None:
        self._server = server
        self._listener = listener
        self._ends = ends

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        http2 = transport.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"
        protocol = (Http2Connection if http2 else Downstream)(self._server, self._listener, self._ends)
        cast(asyncio.Transport, transport).set_protocol(cast(asyncio.Protocol, protocol))
        protocol.connection_made(transport)


class PriorKnowledge(Downstream):
    """A connection without TLS, which begins as HTTP/1.1 and may turn out to be HTTP/2.

    If a limit is reached, we wait for the client's first bytes, so that we can refuse it in its own protocol.
    """

    __slots__ = ("_first", "_refusal")

    def __init__(
        self, server: ConnectionServer, listener: ListenerPlan, reported: ConnectionEnds | None = None
    ) -> None:
        super().__init__(server, listener, reported)
        self._first: bytes | None = b""  # a part of the preface that has arrived, or None if the protocol is known
        self._refusal: Outcome | None = None

    def data_received(self, data: bytes) -> None:
        """Compare the first bytes with the preface."""
        if self._first is None or self.state != AWAITING_HEAD:
            super().data_received(data)
            return
        first = self._first + data
        if len(first) < len(PREFACE) and PREFACE.startswith(first):
            self._first = first
            return
        if first.startswith(PREFACE):
            Http2Connection(self.server, self.listener, self.reported).adopt(self, first, self._refusal)
            self.closed = True  # this object does not serve the connection any more
            return
        self._first = None
        if self._refusal is None:
            super().data_received(first)
        else:
            super()._refuse(self._refusal, begun=first)

    def on_deadline(self, now: float) -> None:
        """If the client has not sent enough to recognise its protocol, treat it as a client of HTTP/1.1."""
        first, self._first = self._first, None
        if first is None or self.state != AWAITING_HEAD:
            super().on_deadline(now)
        elif self._reads_first(now):
            self._first = first
        elif self._refusal is not None or first:
            super()._refuse(self._refusal or HEAD_TIMEOUT, begun=first)
        else:
            self._first = first
            super().on_deadline(now)

    def _refuse(self, outcome: Outcome, detail: str = "", begun: bytes | bytearray = b"") -> None:
        if self.refused and self._first is not None and self.server.may_linger():
            self._refusal = outcome
            self._watch_until(monotonic() + self.listener.timeouts.head)
        else:
            super()._refuse(outcome, detail, begun)
