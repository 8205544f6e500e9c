"""Reads what a backend has sent before a write to it failed.

A backend that refuses an upload answers and closes the connection, which resets it. If our next write comes before our
next read, the event loop gives up the connection, although the kernel still has the response.
"""

import asyncio
import socket
import ssl
from contextlib import suppress
from typing import Final

from balancer.transport.tls.contexts import ClientConnection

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


def salvage_for(transport: asyncio.BaseTransport) -> Salvage | None:
    """Return None if the socket is closed, or no descriptor is free.

    Without TLS, the socket is still open in `connection_lost`. With TLS, it is closed by then.
    """
    sock = transport.get_extra_info("socket")
    if sock is None:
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
