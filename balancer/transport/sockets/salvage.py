"""Delivers the input that is left in the kernel when a transport of the event loop gives up after a failed write.

A peer that closes while we still send resets the connection. If our next write comes before our next read, the event
loop reads nothing more. The socket layer reads on by itself, so all this does nothing for its transports.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import closing
from typing import Final

from balancer.transport.sockets.transports import is_layer
from balancer.transport.tls.contexts import ClientConnection

_READ: Final = 256 * 1024


class Salvage:
    """A second descriptor of a connection. Until `close`, the connection stays open."""

    __slots__ = ("_socket", "_tls")

    def __init__(self, copy: socket.socket, tls: ClientConnection | None) -> None:
        self._socket = copy
        self._tls = tls

    def deliver(self, receive: Callable[[bytes], None], error: Exception) -> bool:
        while True:
            try:
                data = self._socket.recv(_READ, socket.MSG_DONTWAIT)
            except OSError:
                return False
            # Linux reports a reset that follows a FIN as EPIPE. After any other error, 0 bytes prove nothing.
            content, ended = data, not data and isinstance(error, BrokenPipeError)
            if self._tls is not None:
                content, ended = _decrypt(self._tls, data)
            if content:
                receive(content)
            if ended or not data:
                return ended

    def close(self) -> None:
        self._socket.close()


def deliver_rest(
    transport: asyncio.BaseTransport,
    receive: Callable[[bytes], None],
    error: Exception | None,
    prepared: Salvage | None = None,
) -> bool:
    """Call this in `connection_lost`. Give `receive` the unread content, which the kernel's buffer bounds. Return
    whether a FIN follows it, or a close_notify with TLS.

    With TLS, the socket is closed by then, so only a `prepared` salvage can read it.
    """
    if not isinstance(error, OSError) or isinstance(error, ssl.SSLError):
        return False
    if prepared is not None:
        return prepared.deliver(receive, error)
    salvage = salvage_for(transport) if transport.get_extra_info("ssl_object") is None else None
    if salvage is None:
        return False
    with closing(salvage):
        return salvage.deliver(receive, error)


def salvage_for(transport: asyncio.BaseTransport) -> Salvage | None:
    """Return None if the transport needs none, if the socket is closed, or if no descriptor is free."""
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
        while part := tls.read(_READ):
            content += part
    except ssl.SSLError:  # the records end without a close_notify
        return bytes(content), False
    return bytes(content), True
