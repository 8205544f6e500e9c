"""Reads what a backend has sent before a write to it failed.

A backend that refuses an upload answers and closes the connection, which resets it. If our next write comes before our
next read, the event loop gives up the connection, although the kernel still has the response. The socket layer can read
it then. The transports of the event loop need a `Salvage`.
"""

import asyncio
import socket
import ssl
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final, cast

from balancer.transport.sockets.transports import is_layer
from balancer.transport.tls.contexts import ClientConnection

if TYPE_CHECKING:
    from balancer.transport.sockets.layer._layer import Transport

SALVAGE_BYTES: Final = 256 * 1024


class Salvage:
    """A second descriptor of a connection. Until `close`, the connection stays open."""

    __slots__ = ("_socket", "_tls")

    def __init__(self, copy: socket.socket, tls: ClientConnection | None) -> None:
        self._socket = copy
        self._tls = tls

    def read(self) -> tuple[bytes, bool]:
        """Return the unread content, and whether a FIN follows it, or a close_notify with TLS."""
        data, ended = b"", False
        with suppress(OSError):  # there is nothing more to read
            data = self._socket.recv(SALVAGE_BYTES, socket.MSG_DONTWAIT)
            ended = self._socket.recv(1, socket.MSG_DONTWAIT) == b""
        return (data, ended) if self._tls is None else _decrypt(self._tls, data)

    def close(self) -> None:
        self._socket.close()


def unread(transport: asyncio.BaseTransport, prepared: Salvage | None) -> tuple[bytes, bool]:
    """Call this in `connection_lost`. The result is that of `Salvage.read`."""
    if is_layer(transport):
        return cast("Transport", transport).read_rest()
    if prepared is not None:
        return prepared.read()
    salvage = salvage_for(transport) if transport.get_extra_info("ssl_object") is None else None
    if salvage is None:
        return b"", False
    with closing(salvage):
        return salvage.read()


def salvage_for(transport: asyncio.BaseTransport) -> Salvage | None:
    """Return None if the transport needs none, if the socket is closed, or if no descriptor is free.

    Without TLS, the socket is still open in `connection_lost`. With TLS, it is closed by then.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or is_layer(transport):
        return None
    try:
        copy = socket.socket(fileno=socket.dup(sock.fileno()))
    except OSError:
        return None
    return Salvage(copy, transport.get_extra_info("ssl_object"))


def _decrypt(tls: ClientConnection, records: bytes) -> tuple[bytes, bool]:
    tls.incoming.write(records)
    content = bytearray()
    try:
        while part := tls.read(SALVAGE_BYTES):
            content += part
    except ssl.SSLError:  # the records end without a close_notify
        return bytes(content), False
    return bytes(content), True
