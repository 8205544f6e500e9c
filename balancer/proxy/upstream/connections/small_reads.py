"""Reads a response from a backend in small parts, because the client does not read at the moment.

An event loop reads up to 250 KB at once. Reading and copying so much takes longer than the rest of a request. So a
client that requests many large responses and reads none of them would keep the event loop busy, and fill the memory.
"""

import asyncio
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from balancer.proxy.upstream.connections.upstream import Upstream

SMALL: Final = 16 * 1024  # bytes of a part; most responses are smaller, so one read is enough for them

_buffer = bytearray(SMALL)  # all connections can share it: `buffer_updated` copies each part before the next read


class SmallReads(asyncio.BufferedProtocol):
    """The transport's protocol while `connection` reads small parts."""

    __slots__ = ("_connection",)

    def __init__(self, connection: Upstream) -> None:
        self._connection = connection

    def get_buffer(self, sizehint: int) -> bytearray:
        return _buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._connection.data_received(bytes(memoryview(_buffer)[:nbytes]))
        self._connection.small_part_read(full=nbytes == SMALL)

    def eof_received(self) -> bool:
        return self._connection.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._connection.connection_lost(exc)

    def pause_writing(self) -> None:
        self._connection.pause_writing()

    def resume_writing(self) -> None:
        self._connection.resume_writing()
