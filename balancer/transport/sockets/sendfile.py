"""Sends parts of a file to a client's plain TCP socket with sendfile(2), so that the process does not copy them.

A thread makes the call. `sendfile` has no flag against waiting for a disk, and only who may write a file can ask the
kernel whether it is cached (mincore(2)). The socket does not block, so a slow client holds no thread and no memory.

Invariant: nothing else is written to the socket while a thread has it.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from balancer.transport.sockets.socket_state import held_back, limit_unsent
from balancer.transport.sockets.transports import is_layer

if TYPE_CHECKING:
    from balancer.transport.sockets.layer._layer import Transport

CALL_MAX: Final = 4 * 1024 * 1024  # bytes, so that one fast client does not keep a thread from the others
InThread = Callable[[Callable[[], int], Callable[[int | None, OSError | None], None]], None]
"""Calls its first argument in a thread, and then the second in the event loop, with the result or the error."""


class Sendfile:
    """After an error or an early end of the file, `begin` refuses. Reading and writing then show which side failed."""

    __slots__ = ("_awaits_drain", "_copy", "_in_thread", "_transport", "_works")

    def __init__(self, in_thread: InThread, transport: "Transport") -> None:
        self._in_thread = in_thread
        self._transport = transport
        self._copy = -1  # the thread's descriptor of the socket; that of the transport may be closed and reused
        self._works = True
        self._awaits_drain = False

    def begin(self, file: int, start: int, end: int, done: Callable[[int], None]) -> bool:
        """Send a beginning of this range, and call `done` with its size. Return False if the caller must send it."""
        if self._awaits_drain:
            self._awaits_drain = False
            limit_unsent(self._transport, 0)  # the system's default
        if start == end or not self._works or not self._transport.takes_direct_output():
            return False
        try:
            self._copy = os.dup(self._transport.fileno())
        except OSError:  # no descriptor is free
            return False
        call = partial(os.sendfile, self._copy, file, start, min(end - start, CALL_MAX))
        self._in_thread(call, partial(self._ended, end - start, done))
        return True

    def _ended(self, wanted: int, done: Callable[[int], None], size: int | None, error: OSError | None) -> None:
        os.close(self._copy)
        self._copy = -1
        if not size and not isinstance(error, BlockingIOError):
            self._works = False
        elif self._works and size == wanted:
            self._await_drain()
        elif self._works and size != CALL_MAX:
            self._transport.pause_until_writable()
        done(size or 0)

    def _await_drain(self) -> None:
        """The socket only refers to the file's pages, and a truncation fills a part of them with zeros. So the caller
        goes on only when they have left, and can still cut its response.
        """
        if held_back(self._transport):
            self._awaits_drain = True
            limit_unsent(self._transport, 1)
            self._transport.pause_until_writable()

    def cancel(self) -> None:
        """A thread that waits for a disk keeps the socket open, but the client must see the end."""
        self._works = False
        if self._copy >= 0:
            copy = socket.socket(fileno=self._copy)
            with suppress(OSError):  # the client has reset the connection
                copy.shutdown(socket.SHUT_WR)
            copy.detach()


def sendfile_to(target: asyncio.Transport | None, in_thread: InThread) -> Sendfile | None:
    if target is None or not is_layer(target):
        return None
    transport = cast("Transport", target)
    is_plain_tcp = transport.family != socket.AF_UNIX and transport.takes_direct_output()
    return Sendfile(in_thread, transport) if is_plain_tcp else None
