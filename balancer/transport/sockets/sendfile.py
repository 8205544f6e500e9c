"""Sends parts of a file to a client's plain TCP socket from a thread, as copies or with sendfile(2).

After `sendfile`, the socket refers to the file's pages, so a change of the file also changes bytes that were sent.
That call has no flag against waiting for a disk, and only who may write a file can ask the kernel
whether it is cached (mincore(2)). The socket does not block, so a slow client holds no thread and no memory.

Invariant: nothing else is written to the socket while a thread has it.
"""

import asyncio
import os
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

from balancer.transport.sockets.socket_state import held_back, limit_unsent
from balancer.transport.sockets.transports import is_layer

if TYPE_CHECKING:
    from balancer.transport.sockets.layer._layer import Transport

CALL_MAX: Final = 4 * 1024 * 1024  # bytes, so that one fast client does not keep a thread from the others
COPY_MAX: Final = 256 * 1024  # bytes, which stay in the processor's cache between the read and the write


class Sendfile:
    """After an error or an early end of the file, `begin` refuses. Reading and writing then show which side failed."""

    __slots__ = ("_awaits_drain", "_thread_fd", "_transport", "_wanted", "_works", "_zero_copy")

    def __init__(self, transport: Transport, zero_copy: bool) -> None:
        self._zero_copy = zero_copy
        self._wanted = 0
        self._transport = transport
        self._thread_fd = -1  # a duplicate, because the transport's descriptor may be closed and reused
        self._works = True
        self._awaits_drain = False

    def begin(self, size: int) -> bool:
        """Return False if the caller must copy the bytes. Otherwise a thread calls `send`, and then the loop `end`."""
        if self._awaits_drain:
            self._awaits_drain = False
            limit_unsent(self._transport, 0)  # the system's default
        if not size or not self._works or not self._transport.takes_direct_output():
            return False
        try:
            self._thread_fd = os.dup(self._transport.fileno())
        except OSError:  # no descriptor is free
            return False
        self._wanted = size
        return True

    def send(self, file: int, start: int) -> int:
        """Return how many bytes the socket has taken. Blocks."""
        size = min(self._wanted, CALL_MAX)
        return os.sendfile(self._thread_fd, file, start, size) if self._zero_copy else self._copy(file, start, size)

    def _copy(self, file: int, start: int, size: int) -> int:
        """What the socket does not take is read again later."""
        buffer = memoryview(bytearray(COPY_MAX))
        sent, taken = 0, COPY_MAX
        try:
            while sent < size and taken == COPY_MAX:
                read = os.preadv(file, [buffer[: size - sent]], start + sent)
                taken = os.write(self._thread_fd, buffer[:read])
                sent += taken
        except OSError:
            if not sent:  # otherwise the next call meets the error
                raise
        return sent

    def end(self, size: int, error: OSError | None) -> None:
        os.close(self._thread_fd)
        self._thread_fd = -1
        if not size and not isinstance(error, BlockingIOError):
            self._works = False
        elif self._works and size == self._wanted:
            self._await_drain()
        elif self._works and size != CALL_MAX:
            self._transport.pause_until_writable()

    def _await_drain(self) -> None:
        """The socket only refers to the file's pages, and a truncation fills a part of them with zeros. So the caller
        goes on only when they have left, and can still cut its response.
        """
        if self._zero_copy and held_back(self._transport):
            self._awaits_drain = True
            limit_unsent(self._transport, 1)
            self._transport.pause_until_writable()

    def cancel(self) -> None:
        """A thread that waits for a disk keeps the socket open, but the client must see the end."""
        self._works = False
        if self._thread_fd >= 0:
            copy = socket.socket(fileno=self._thread_fd)
            with suppress(OSError):  # the client has reset the connection
                copy.shutdown(socket.SHUT_WR)
            copy.detach()


def sendfile_to(target: asyncio.Transport | None, zero_copy: bool) -> Sendfile | None:
    if target is None or not is_layer(target):
        return None
    transport = cast("Transport", target)
    is_plain_tcp = transport.family != socket.AF_UNIX and transport.takes_direct_output()
    return Sendfile(transport, zero_copy) if is_plain_tcp else None
