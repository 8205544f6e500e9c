"""Connections in memory: a client's connection with one request at a time, and a backend's end of a connection.

These connections count the requests in flight by the bytes on them, without asking the proxy.
"""

import asyncio
import re
import socket
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from balancer.proxy.downstream.downstream import Downstream
from balancer.proxy.upstream.connections.upstream import Upstream

if TYPE_CHECKING:
    from tests.simulation.worker import SimulatedWorker

REQUESTS = (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",) * 4 + (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n",)
CLOSES_AFTER = 0.01  # seconds until a client closes its side after our FIN
_LENGTH = re.compile(rb"content-length: (\d+)", re.IGNORECASE)


class _Socket:
    """A socket without a descriptor."""

    family = socket.AF_INET

    def setsockopt(self, *_: object) -> None:
        """Do nothing."""

    def fileno(self) -> int:
        return -1


_EXTRA = {"peername": ("192.0.2.7", 50000), "sockname": ("127.0.0.1", 8080), "socket": _Socket()}


class Wire(asyncio.Transport):
    """A transport. `closed` means that the proxy has closed it, and `lost` that the protocol got `connection_lost`."""

    def __init__(self, worker: SimulatedWorker) -> None:
        self.worker = worker
        self.loop = worker.loop
        self.protocol: Any = None
        self.closed = self.lost = False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return _EXTRA.get(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing, because there is no buffer."""

    def get_write_buffer_size(self) -> int:
        return 0

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.loop.call_later(CLOSES_AFTER, self.lose)

    def pause_reading(self) -> None:
        """Do nothing, because no data arrives that could wait."""

    def resume_reading(self) -> None:
        """Do nothing."""

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        self.closed = True
        self.loop.call_soon(self.lose)

    def abort(self) -> None:
        self.close()

    def lose(self, error: Exception | None = None) -> None:
        """End the connection, no matter which side has closed it."""
        if not self.lost:
            self.lost = self.closed = True
            self.protocol.connection_lost(error)


class Client(Wire):
    """A client's connection."""

    def __init__(self, worker: SimulatedWorker) -> None:
        super().__init__(worker)
        server = worker.server
        self.protocol: Downstream = Downstream(server, server.snapshot.listeners["web"])
        self.protocol.connection_made(self)
        self.busy = False
        self.number = 0  # the number of the current or last request
        self.asked_at = 0.0
        self.status = 0  # of the last answer, or 499 if the client did not wait for it
        self.joined_at: float | None = None  # when the current request joined the queue, if it did
        self._answer = b""
        self._length = -1

    def ask(self, request: bytes, now: float) -> None:
        """Send a request."""
        self.busy = True
        self.number += 1
        self.asked_at = now
        self._answer = b""
        self._length = -1
        self.protocol.data_received(request)

    def write(self, data: Any) -> None:
        if not self.busy:
            self.worker.world.broken("a client got an answer for which it did not ask")
        self._answer += data
        if self._length < 0:
            end = self._answer.find(b"\r\n\r\n")
            if end < 0:
                return
            found = _LENGTH.search(self._answer, 0, end)
            self._length = end + 4 + (int(found[1]) if found else 0)
        if len(self._answer) >= self._length:
            self.busy = False
            self.worker.answered(self, int(self._answer[9:12]))

    def hang_up(self, number: int) -> None:
        """Close the connection, if the request with this number has no answer yet."""
        if self.busy and self.number == number and not self.lost:
            self.busy = False
            self.status = 499
            self.worker.cancelled(self)
            self.protocol.eof_received()
            self.lose()

    def lose(self, error: Exception | None = None) -> None:
        if not self.lost:
            super().lose(error)
            self.worker.client_lost(self, began=bool(self._answer))


class BackendWire(Wire):
    """The backend's end of a connection. `open` means that there is a request without an answer."""

    protocol: Upstream

    def __init__(self, worker: SimulatedWorker, protocol: Upstream) -> None:
        super().__init__(worker)
        self.protocol = protocol
        self.backend = protocol.connections.backend
        self.open = False
        self.number = 0  # the number of the current or last request
        self.silent = True  # whether nothing of the answer was sent yet

    def write(self, data: Any) -> None:
        if self.open or self.lost:
            self.worker.world.broken("a request is sent where another one is not answered")
        self.open = self.silent = True
        self.number += 1
        self.worker.asked(self)

    def plan(self, after: float, action: Callable[..., None], *args: Any) -> None:
        """Call `action` after this number of seconds, unless the request has ended by then."""
        self.loop.call_later(after, self._do, self.number, action, args)

    def _do(self, number: int, action: Callable[..., None], args: tuple[Any, ...]) -> None:
        if self.open and number == self.number:
            action(*args)

    def answer(self, data: bytes, last: bool) -> None:
        """Send a part of the answer."""
        self.silent = False
        if last:
            self._over()
        self.protocol.data_received(data)

    def reset(self) -> None:
        """Reset the connection."""
        self._leave(ConnectionResetError())

    def go(self) -> None:
        """Close the connection, even if a request has just arrived."""
        if not self.lost and not self.closed:
            self.protocol.eof_received()
            self._leave(None)

    def _leave(self, error: Exception | None) -> None:
        if self.open and self.silent:
            self.worker.may_resend(self)
        self.lose(error)

    def close(self) -> None:
        self._over()
        super().close()

    def lose(self, error: Exception | None = None) -> None:
        self._over()
        super().lose(error)

    def _over(self) -> None:
        if self.open:
            self.open = False
            self.worker.over(self.backend.slot)
