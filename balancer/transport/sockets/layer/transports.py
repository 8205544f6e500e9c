"""Makes the transports of a worker with the socket layer."""

import asyncio
import errno
import os
import socket
import ssl

import uvloop.loop

from balancer.transport.sockets.layer import _layer
from balancer.transport.sockets.layer.extension import TLS_MISSING
from balancer.transport.sockets.layer.handshake import Handshake
from balancer.transport.sockets.layer.opening import Opening
from balancer.transport.sockets.loop_transports import Factory, LoopTransports, Target, new_socket

_loop_pointer = getattr(uvloop.loop, "libuv_get_loop_t_ptr", None)  # uvloop does not promise to keep it


class LayerTransports(LoopTransports):
    """If the layer cannot reach OpenSSL, the event loop makes the transports with TLS. The event loop keeps this object
    alive until it is closed.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self._poller = _layer.Poller(loop.call_soon, self._failed)
        self.accept = self._poller.accept
        loop.add_reader(self._poller.fileno(), self._poller.turn)
        self._waits_directly = False

    def wait_directly(self, wanted: bool) -> bool:
        if wanted == self._waits_directly:
            return wanted
        if wanted and _loop_pointer is not None:
            self._loop.remove_reader(self._poller.fileno())  # two epoll descriptors cannot watch each other
            library = os.fsencode(uvloop.loop.__file__)
            self._waits_directly = self._poller.start_waiting(library, _loop_pointer(self._loop))
        else:
            self._poller.stop_waiting()
            self._waits_directly = False
        if not self._waits_directly:
            self._loop.add_reader(self._poller.fileno(), self._poller.turn)
        return self._waits_directly

    def _failed(self, error: BaseException) -> None:
        if not isinstance(error, OSError):  # as in the event loop's transports
            self._loop.call_exception_handler({"message": "Fatal error on transport", "exception": error})

    def adopt(self, connection: socket.socket) -> _layer.Transport:
        family = connection.family
        return self._poller.adopt(connection.detach(), family)

    async def serve(self, connection: socket.socket, factory: Factory) -> None:
        self.adopt(connection).start(factory())

    def tls_layer(self) -> LayerTransports | None:
        return None if TLS_MISSING else self

    def server_handshake(self, context: ssl.SSLContext) -> Handshake:
        return Handshake(context, server_side=True)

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
            transport = self.adopt(connection)
        try:
            handshake = None if tls is None else Handshake(tls, server_side=False, name=name or target[0] or None)
            opening = Opening(transport, factory, handshake, header)
            (transport.start_when_connected if number else transport.start)(opening)
            return await opening.protocol()
        except BaseException:
            transport.abort()
            raise
