"""Leads a new connection to a backend to the point at which its protocol can have it.

Python's `ssl` makes the handshake, so contexts, names, verification and errors are the same as with the event loop's
transports. The layer takes over the records afterwards.
"""

import asyncio
import ssl
from collections.abc import Callable

from balancer.transport.sockets.layer import _layer
from balancer.transport.sockets.layer.handshake import Handshake


class Opening(asyncio.Protocol):
    """The first protocol of a connection to a backend. It sends `header`, makes the `handshake`, and then gives the
    transport to a protocol from `factory`. `protocol` waits for that.
    """

    __slots__ = ("_done", "_factory", "_handshake", "_header", "_transport")

    def __init__(
        self,
        transport: _layer.Transport,
        factory: Callable[[], asyncio.Protocol],
        handshake: Handshake | None,
        header: bytes = b"",
    ) -> None:
        self._transport = transport
        self._factory = factory
        self._handshake = handshake
        self._header = header
        self._done: asyncio.Future[asyncio.Protocol] = asyncio.get_running_loop().create_future()

    async def protocol(self) -> asyncio.Protocol:
        """Return the protocol that has got the transport. Raises OSError."""
        try:
            return await self._done
        except Exception:
            # The traceback refers to this object. A cycle would keep the buffers of OpenSSL until a rare collection.
            self._done = asyncio.get_running_loop().create_future()
            self._done.cancel()
            raise

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport.write(self._header)
        if self._handshake is None:
            self._hand_over()
        else:
            self.data_received(b"")

    def data_received(self, data: bytes) -> None:
        handshake = self._handshake
        if handshake is None or self._done.done():
            return
        try:
            is_complete = handshake.advance(self._transport, data)
        except ssl.SSLError as error:
            self._done.set_exception(error)
            return
        if is_complete:
            self._hand_over()

    def _hand_over(self) -> None:
        if not self._done.done():  # otherwise the task that waits was cancelled, and will abort the transport
            protocol = self._factory()
            self._transport.set_protocol(protocol)
            self._done.set_result(protocol)
            protocol.connection_made(self._transport)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self._done.done():
            self._done.set_exception(exc or ConnectionResetError("the peer closed the connection"))
