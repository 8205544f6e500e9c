"""A connection to a backend that carries one TCP connection of a client. It is never reused.

The backend may send data first, even before the connecting task has resumed. The connection keeps these bytes until
`carry` is called.
"""

import socket
from typing import TYPE_CHECKING, Final

from balancer.proxy.upstream.upstream import IN_TUNNEL, Upstream
from balancer.transport.sockets.socket_state import unsent

if TYPE_CHECKING:
    import asyncio

    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.connections import BackendConnections

# After 60 s without data, the kernel asks the peer every 15 s whether it still exists. After four probes without an
# answer, the connection is broken. So the balancer detects a dead peer after two minutes.
KEEPALIVE: Final = {socket.TCP_KEEPIDLE: 60, socket.TCP_KEEPINTVL: 15, socket.TCP_KEEPCNT: 4}


def keep_alive(transport: "asyncio.BaseTransport") -> None:
    """Let the kernel find out whether the peer of a quiet connection still exists."""
    sock = transport.get_extra_info("socket")
    if sock is not None and sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in KEEPALIVE.items():
            sock.setsockopt(socket.IPPROTO_TCP, option, value)


class TcpUpstream(Upstream):
    """The backend's side of a TCP connection. `broken` means that the connection did not end with a FIN."""

    __slots__ = ("_early", "_ended", "broken")

    def __init__(self, connections: "BackendConnections") -> None:
        super().__init__(connections, 0.0)
        self._early = b""
        self._ended = False
        self.broken = False

    def connection_made(self, transport: "asyncio.BaseTransport") -> None:
        super().connection_made(transport)
        keep_alive(transport)

    def data_received(self, data: bytes) -> None:
        self.connections.bytes_out += len(data)
        exchange = self.exchange
        if exchange is not None:
            assert exchange.tunnel is not None
            exchange.tunnel.from_backend(data)
        elif not self.closed:
            self._early += data

    def eof_received(self) -> bool:
        exchange = self.exchange
        if self.connections.tls is not None:
            return False
        if exchange is None:
            self._ended = True
            return not self.closed
        assert exchange.tunnel is not None
        return exchange.tunnel.backend_ended()

    def connection_lost(self, exc: Exception | None) -> None:
        self.broken = exc is not None
        super().connection_lost(exc)

    def carry(self, exchange: "Exchange") -> bytes:
        """Carry the TCP connection of `exchange` from now on. Return the data that the backend has already sent."""
        self.exchange = exchange
        self.requests += 1
        self.connections.answered += 1
        self.answer_begins(IN_TUNNEL)
        early, self._early = self._early, b""
        return early

    def repeat_end(self) -> None:
        """If the backend sent a FIN before `carry` was called, handle it now."""
        if self._ended and not self.closed and not self.eof_received():
            self.transport.close()

    def reset(self) -> None:
        """Reset the connection, because the client has reset its connection. If there is still unsent data for the
        backend, send that data and a FIN instead of a reset.
        """
        if not self.closed and not unsent(self.transport):
            self.cut()
