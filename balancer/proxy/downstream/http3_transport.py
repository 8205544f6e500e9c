"""A QUIC connection as a transport, for the code that all client connections share. Content does not pass here."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from balancer.protocols.http2.session import NO_ERROR
from balancer.transport.quic.server import QuicServer

if TYPE_CHECKING:
    from balancer.transport.quic._quic import Connection


class Http3Transport(asyncio.Transport):
    """It has addresses and can close, but has no socket or buffer of its own."""

    __slots__ = ("has_news", "quic", "server")

    def __init__(self, quic: Connection, server: QuicServer, has_news: Callable[[], bool]) -> None:
        self.has_news = has_news
        self.quic = quic
        self.server = server

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "peername":
            return self.quic.peer
        return self.quic.local if name == "sockname" else default

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Each stream has its own limit."""

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return self.quic.over

    def abort(self) -> None:
        self.quic.close(NO_ERROR)
        self.server.send_soon()
