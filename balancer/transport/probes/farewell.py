"""Closes connections to backends without a reset, even if a part of the answer is unread. Health checks need this.

Many applications log an error if the connection is reset while they are still writing a page. So this module reads and
drops the rest of the answer until the backend closes the connection. Waiting also saves ports, because the side that
closes first keeps its port in TIME_WAIT. If we closed first, checking thousands of backends would occupy thousands of
our ports.

With HTTP/2, a GOAWAY asks for the close.
"""

import asyncio
import contextlib
import socket
import ssl
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from balancer.clock import monotonic
from balancer.protocols.http1.framing import LAST_CHUNK

if TYPE_CHECKING:
    from balancer.transport.probes.http2_check import Http2Check

QUIET: Final = 1.0  # close the connection after this many seconds without data
# After a complete answer, the backend has this many seconds to close the connection. The request has asked for the
# close, and most backends close at once. We do not wait longer, because an open connection may keep the backend from
# serving other clients.
END_SOON: Final = 0.1
# At most this many bytes of the rest of an answer are read. Pages for health checks are smaller. If a health check asks
# for a large download, its connection is reset.
REST_BYTES: Final = 1024 * 1024
# At most this many connections wait until the backend closes them. Further connections are closed at once, which most
# applications accept.
OPEN_MAX: Final = 500
_SWEEP: Final = 0.1
_READ: Final = 64 * 1024


@dataclass(slots=True)
class _Leaving:
    sock: socket.socket
    due: int  # the number of missing bytes of the answer, or negative if it is unknown
    http2: Http2Check | None
    left: int = REST_BYTES
    until: float = 0.0

    def close(self) -> None:
        if self.http2 is not None:
            with contextlib.suppress(OSError):  # the backend is gone, or does not read
                self.send(self.http2.leave())
        close(self.sock)

    def send(self, frames: bytes) -> None:
        """Raises OSError if the frames do not fit into the socket's buffer, which means that the backend reads none."""
        if frames:
            self.sock.sendall(frames)


class Farewells:
    """The connections of one event loop that wait until the backend closes them."""

    __slots__ = ("_loop", "_open", "_sweeping")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._open: dict[int, _Leaving] = {}
        self._sweeping = False

    def __len__(self) -> int:
        return len(self._open)

    def take(self, sock: socket.socket, due: int, http2: Http2Check | None = None) -> None:
        """End a connection, with or without TLS. Before this call, the event loop must stop watching the socket.

        `due` is the number of bytes of the answer that are missing, or negative if it is unknown.
        """
        leaving = _Leaving(sock, due, http2)
        if self._is_over(leaving) or len(self._open) >= OPEN_MAX:
            leaving.close()
            return
        fd = sock.fileno()
        self._open[fd] = leaving
        self._loop.add_reader(fd, self._on_readable, fd)
        if not self._sweeping:
            self._sweeping = True
            self._loop.call_later(_SWEEP, self._sweep)

    def _on_readable(self, fd: int) -> None:
        if self._is_over(self._open[fd]):
            self._end(fd)

    def _is_over(self, leaving: _Leaving) -> bool:
        """Read the available data. Return True if the backend has closed its side, or REST_BYTES were read."""
        data = b""
        try:
            data = leaving.sock.recv(_READ)
            if not data:
                return True
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
            pass  # no data is available now, but more may follow
        except OSError:
            return True
        leaving.left -= len(data)
        if leaving.http2 is not None:
            try:
                leaving.send(leaving.http2.skip(data))
            except OSError:
                return True
            leaving.due = -1 if leaving.http2.is_open else 0
        elif leaving.due > 0:
            leaving.due = max(0, leaving.due - len(data))
        elif data.endswith(LAST_CHUNK):
            leaving.due = 0
        leaving.until = monotonic() + (QUIET if leaving.due else END_SOON)
        return leaving.left <= 0

    def _end(self, fd: int) -> None:
        self._loop.remove_reader(fd)
        self._open.pop(fd).close()

    def _sweep(self) -> None:
        now = monotonic()
        for fd in [fd for fd, leaving in self._open.items() if leaving.until <= now]:
            self._end(fd)
        self._sweeping = bool(self._open)
        if self._sweeping:
            self._loop.call_later(_SWEEP, self._sweep)


_farewells: WeakKeyDictionary[asyncio.AbstractEventLoop, Farewells] = WeakKeyDictionary()


def farewells(loop: asyncio.AbstractEventLoop) -> Farewells:
    known = _farewells.get(loop)
    return _farewells.setdefault(loop, Farewells(loop)) if known is None else known


def close(sock: socket.socket) -> None:
    """Close a connection with a FIN. With TLS, send close_notify first, because servers log its absence."""
    if isinstance(sock, ssl.SSLSocket):
        # `unwrap` fails if the other side has not sent its close_notify yet, or is gone. Neither case does harm.
        with contextlib.suppress(OSError, ValueError):
            sock.unwrap()
    sock.close()
