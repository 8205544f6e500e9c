"""A connection to a backend that carries one TCP connection of a client. It is never reused.

The backend may send data first, even before the connecting task has resumed. The connection keeps these bytes, and
an end or a reset behind them, until `send_head` is called.
"""

import socket
from typing import TYPE_CHECKING, Final

from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import ResponseReceiver
from balancer.transport.sockets.salvage import deliver_rest
from balancer.transport.sockets.transports import allow_half_close

if TYPE_CHECKING:
    import asyncio

    from balancer.proxy.upstream.connections.pool import BackendConnections

# After 60 s without data, the kernel asks the peer every 15 s whether it still exists. After four probes without an
# answer, the connection is broken. So the balancer detects a dead peer after two minutes.
KEEPALIVE: Final = {socket.TCP_KEEPIDLE: 60, socket.TCP_KEEPINTVL: 15, socket.TCP_KEEPCNT: 4}


def keep_alive(transport: asyncio.BaseTransport) -> None:
    """Let the kernel find out whether the peer of a quiet connection still exists."""
    sock = transport.get_extra_info("socket")
    if sock is not None and sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in KEEPALIVE.items():
            sock.setsockopt(socket.IPPROTO_TCP, option, value)


class TcpUpstream(Upstream):
    __slots__ = ("_early", "_ended_early", "_error", "_lost_early")

    def __init__(self, connections: BackendConnections) -> None:
        super().__init__(connections, -1.0)
        self._early = b""
        self._ended_early = self._lost_early = False
        self._error: Exception | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        keep_alive(transport)
        allow_half_close(self.transport)

    def data_received(self, data: bytes) -> None:
        self.connections.bytes_out += len(data)
        if self.receiver is not None:
            self.receiver.on_data(data)
        elif not self.closed:
            self._early += data

    def eof_received(self) -> bool:
        if self.receiver is not None:
            return super().eof_received()
        self._ended_early = True
        return not self.closed and self.can_half_close()

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.requests and not self.closed:
            self._ended_early |= deliver_rest(self.transport, self.data_received, exc)
            if self._early:
                self._lost_early, self._error = True, exc
                return
        super().connection_lost(exc)

    def send_head(self, request: BackendRequest, receiver: ResponseReceiver, now: float, deadline: float) -> None:
        """Send nothing: the tunnel is open already."""
        self._open(receiver, False, now, deadline)
        self._enter_tunnel()
        self.closed = self._lost_early
        early, self._early = self._early, b""
        receiver.on_tunnel(None, early)
        if self._ended_early and self.receiver is not None:
            self.eof_received()
        if self._lost_early:
            super().connection_lost(self._error)

    def send_data(self, content: bytes) -> None:
        self._write(content)

    def splice_from(self, source: asyncio.Transport, most: int) -> int:
        return self._splice_request(source, most)

    def send_end(self, content: bytes, trailers: bytes) -> None:
        self._send_fin(content)
