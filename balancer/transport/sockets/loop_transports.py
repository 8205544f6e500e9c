"""Makes the transports of a worker with the event loop. They serve where the socket layer cannot."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from balancer.transport.scheduling.client_time import UNLIMITED, answering_within
from balancer.transport.sockets.last_answer import send_last
from balancer.transport.tls.listener_context import HandshakeError

if TYPE_CHECKING:
    from balancer.transport.sockets.layer._layer import Transport
    from balancer.transport.sockets.layer.transports import LayerTransports

type Factory = Callable[[], asyncio.Protocol]
type Patience = tuple[float, Callable[[], bool]]
"""`seconds` and `busy` of `answering_within`."""
type Target = tuple[str, int, str]
"""An IP address and a port, or the path of a Unix socket."""


class LoopTransports:
    """Accepted sockets must be non-blocking, and have TCP_NODELAY from their listening socket."""

    accept: Callable[[int], Transport | None] | None = None
    """Accepts a connection without a socket object and a task, if that is possible."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def wait_directly(self, wanted: bool) -> bool:
        """Let the socket layer wait in place of the event loop, and return whether it does. Turn this off before the
        loop closes. A wake-up by a transport then takes one system call less, and any other wake-up one more.
        """
        return False

    def tls_layer(self) -> LayerTransports | None:
        """Return the socket layer if it can encrypt. Otherwise, clients with TLS need `serve_tls`."""
        return None

    async def serve(self, connection: socket.socket, factory: Factory) -> None:
        """Give an accepted connection to a protocol from `factory`. Raises OSError."""
        await self._loop.connect_accepted_socket(factory, connection)

    async def serve_tls(
        self,
        connection: socket.socket,
        factory: Factory,
        context: ssl.SSLContext,
        patience: Patience,
        refused: Callable[[HandshakeError], None],
    ) -> None:
        """Like `serve`, after a handshake with a `ListenerContext`. If TLS fails, call `refused`, and send the alert.

        Raises TimeoutError, and other OSErrors if the client is gone. The connection is closed after any failure.
        """
        with connection.dup() as kept:  # the event loop closes its descriptor without sending the alert
            try:
                async with answering_within(kept.fileno, *patience):
                    await self._loop.connect_accepted_socket(
                        factory,
                        connection,
                        ssl=context,
                        ssl_handshake_timeout=UNLIMITED,
                        ssl_shutdown_timeout=UNLIMITED,
                    )
            except HandshakeError as error:
                refused(error)
                await send_last(kept, error.alert)

    async def connect(
        self, target: Target, factory: Factory, tls: ssl.SSLContext | None, name: str | None, header: bytes = b""
    ) -> asyncio.Protocol:
        """Open a connection that begins with `header`, before TLS, and return its protocol. Raises OSError."""
        loop = self._loop
        host, port, path = target
        if not header and path:
            return (await loop.create_unix_connection(factory, path, ssl=tls, server_hostname=name))[1]
        if not header:
            return (await loop.create_connection(factory, host, port, ssl=tls, server_hostname=name))[1]
        connection, address = new_socket(target)
        try:
            await loop.sock_connect(connection, address)
            await loop.sock_sendall(connection, header)
            create = loop.create_unix_connection if path else loop.create_connection
            return (await create(factory, sock=connection, ssl=tls, server_hostname=name))[1]
        except OSError, asyncio.CancelledError:
            connection.close()
            raise


def report_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an error of the event loop, unless it only follows a cancelled `connect`.

    uvloop may then close the socket without telling its TLS, which still writes the end of the handshake.
    """
    is_late_write = f"{context.get('transport')!r}; the handler is closed" in str(context.get("exception"))
    if not (is_late_write and context["message"] == "Fatal error on SSL protocol"):
        loop.default_exception_handler(context)


def new_socket(target: Target) -> tuple[socket.socket, str | tuple[object, ...]]:
    """Return a non-blocking socket for `target`, and the argument for its `connect`. Raises OSError."""
    host, port, path = target
    if path:
        return socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK), path
    address: tuple[object, ...] = (host, port)
    if "%" in host:  # `connect` would ignore the zone
        address = socket.getaddrinfo(host, port, socket.AF_INET6, socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)[0][4]
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    connection = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection, address
