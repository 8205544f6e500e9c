"""Makes the transports of a worker with the socket layer."""

import asyncio
import errno
import os
import socket
import ssl
from collections.abc import Callable

from balancer.transport.scheduling.client_time import answering_within
from balancer.transport.sockets.layer import _layer
from balancer.transport.sockets.layer.extension import TLS_MISSING
from balancer.transport.sockets.layer.opening import Handshake, Opening
from balancer.transport.sockets.loop_transports import Factory, LoopTransports, Patience, Target, new_socket
from balancer.transport.tls.listener_context import HandshakeError


class LayerTransports(LoopTransports):
    """If the layer cannot reach OpenSSL, the event loop makes the transports with TLS. The event loop keeps this object
    alive until it is closed.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self._poller = _layer.Poller(loop.call_soon, self._failed)
        self.accept = self._poller.accept
        loop.add_reader(self._poller.fileno(), self._poller.turn)

    def _failed(self, error: BaseException) -> None:
        if not isinstance(error, OSError):  # as in the event loop's transports
            self._loop.call_exception_handler({"message": "Fatal error on transport", "exception": error})

    def _adopt(self, connection: socket.socket) -> _layer.Transport:
        family = connection.family
        return self._poller.adopt(connection.detach(), family)

    async def serve(self, connection: socket.socket, factory: Factory) -> None:
        self._adopt(connection).start(factory())

    async def serve_tls(
        self,
        connection: socket.socket,
        factory: Factory,
        context: ssl.SSLContext,
        patience: Patience,
        refused: Callable[[HandshakeError], None],
    ) -> None:
        if TLS_MISSING:
            await super().serve_tls(connection, factory, context, patience, refused)
            return
        transport = self._adopt(connection)
        served = False
        try:
            opening = Opening(transport, factory, Handshake(context, server_side=True))
            transport.start(opening)
            try:
                async with answering_within(transport.fileno, *patience):
                    await opening.protocol()
                served = True
            except HandshakeError as error:
                refused(error)
                await opening.linger()
        finally:
            if not served:
                transport.abort()

    async def connect(
        self, target: Target, factory: Factory, tls: ssl.SSLContext | None, name: str | None, header: bytes = b""
    ) -> asyncio.Protocol:
        if tls is not None and TLS_MISSING:
            return await super().connect(target, factory, tls, name, header)
        connection, address = new_socket(target)
        with connection:
            number = connection.connect_ex(address)
            if number not in (0, errno.EINPROGRESS):
                raise OSError(number, os.strerror(number))
            transport = self._adopt(connection)
        try:
            handshake = None if tls is None else Handshake(tls, server_side=False, name=name or target[0] or None)
            opening = Opening(transport, factory, handshake, header)
            (transport.start_when_connected if number else transport.start)(opening)
            return await opening.protocol()
        except BaseException:
            transport.abort()
            raise
