"""Recognises TLS at the port for members, where connections with and without TLS may arrive."""

import asyncio
import contextlib
import socket
from typing import Final

_HEAD: Final = 3
"""This many bytes distinguish TLS from the other protocols."""
_PAUSE: Final = 0.05
"""Seconds between two checks of a client that stopped sending after one or two bytes of a TLS handshake."""


async def begins_with_tls(sock: socket.socket, timeout: float) -> bool:
    """Whether the client of an accepted, non-blocking connection begins with a TLS handshake. The bytes stay unread.

    A TLS handshake begins with 0x16, 0x03 and a byte that is not 0 (RFC 8446 section 5.1). HTTP begins with a letter. A
    member's first frame begins with its length, which is below 64 KiB, so the third byte is 0.

    The result is False if the client closes the connection. Raises TimeoutError if the client sends too little to
    decide.
    """
    with contextlib.suppress(OSError):
        # With this option, a TCP socket becomes readable only when `_HEAD` bytes have arrived or the connection ends.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, _HEAD)
    try:
        async with asyncio.timeout(timeout):
            waited = False
            while True:
                head = _peek(sock)
                if head is not None and (len(head) == _HEAD or head[:1] != b"\x16"):
                    return head[:2] == b"\x16\x03" and head[2] != 0
                if head is not None and waited:
                    await asyncio.sleep(_PAUSE)  # the client closed the connection, or this is a Unix socket
                await _readable(sock)
                waited = True
    finally:
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)


def _peek(sock: socket.socket) -> bytes | None:
    """Return the first bytes without reading them, b"" at the end of the connection, or None if nothing has arrived."""
    try:
        return sock.recv(_HEAD, socket.MSG_PEEK)
    except BlockingIOError, InterruptedError:
        return None


async def _readable(sock: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    found: asyncio.Future[None] = loop.create_future()
    descriptor = sock.fileno()

    def readable() -> None:
        loop.remove_reader(descriptor)
        if not found.done():
            found.set_result(None)

    loop.add_reader(descriptor, readable)
    try:
        await found
    finally:
        loop.remove_reader(descriptor)
