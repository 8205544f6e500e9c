"""Connections in memory: socket pairs that behave like TCP, and the test's end of such a pair.

Invariant: no connection leaves this process, whatever address the configuration names.
"""

import asyncio
import errno
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Literal, Self

from tests.support.daemons.scripted import Talk
from tests.support.virtual.clock import SteppedLoop

type Address = tuple[str, int] | str
type Connects = Literal["accept", "refuse", "drop"]

PATIENCE = 4000.0  # virtual seconds that a test waits; longer than each default timeout
BUFFER = 64 * 1024  # the kernel's default differs between machines
OWN_HOST = "192.0.2.1"


class MemorySocket(socket.socket):
    """One end of a socket pair, with the addresses and the resets of TCP."""

    other: MemorySocket
    address: Address = (OWN_HOST, 50000)
    _resets = False

    @classmethod
    def pair(cls) -> tuple[Self, Self]:
        one, two = (cls(fileno=end.detach()) for end in socket.socketpair())
        one.other, two.other = two, one
        for end in (one, two):
            end.setblocking(False)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER)
        return one, two

    def getsockname(self) -> Address:
        return self.address

    def getpeername(self) -> Address:
        return self.other.address

    def setsockopt(self, level: int, option: int, *value: Any) -> None:
        if (level, option) == (socket.SOL_SOCKET, socket.SO_LINGER):
            self._resets = True
        elif level == socket.SOL_SOCKET:
            super().setsockopt(level, option, *value)

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        data = super().recv(size, flags)
        if not data and self.other._resets:
            self.other._resets = False
            raise ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET))
        return data

    def connect_ex(self, address: Any, /) -> int:
        """Connect a health check. If the backend drops packets, the socket never becomes writable."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, NetworkLoop)
        connects = loop.dial(address, self.other, True)
        with suppress(BlockingIOError):
            while connects == "drop":
                self.send(bytes(BUFFER))
        return errno.ECONNREFUSED if connects == "refuse" else 0


type Dial = Callable[[Address, MemorySocket, bool], Connects]


class NetworkLoop(SteppedLoop):
    """`dial(address, far end, is a health check)` gets each connection that the product opens."""

    def __init__(self, dial: Dial) -> None:
        super().__init__()
        self.dial = dial
        self._sockets: list[MemorySocket] = []

    def new_socket(self) -> MemorySocket:
        pair = MemorySocket.pair()
        self._sockets += pair
        return pair[0]

    async def sock_connect(self, sock: socket.socket, address: Any) -> None:
        assert isinstance(sock, MemorySocket), f"a real connection to {address}"
        connects = self.dial(address, sock.other, False)
        if connects == "refuse":
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        if connects == "drop":
            try:
                await self.create_future()
            finally:
                sock.other.close()

    async def create_connection(self, factory: Any, host: Any = None, port: Any = None, **options: Any) -> Any:  # type: ignore[override]
        if "sock" not in options:
            sock = options["sock"] = self.new_socket()
            try:
                await self.sock_connect(sock, host if port is None else (host, port))
            except BaseException:
                sock.close()
                raise
        return await super().create_connection(factory, **options)

    create_unix_connection = create_connection  # type: ignore[assignment]

    def close(self) -> None:
        super().close()
        for sock in self._sockets:
            sock.close()


class _IncompleteError(Exception):
    pass


class Peer(Talk):
    """The test's end of a connection. A read lets virtual time pass until its data is there.

    `send` never waits: data that the balancer does not take yet stays in `unsent`.
    """

    def __init__(self, loop: NetworkLoop, sock: MemorySocket) -> None:
        super().__init__(sock, PATIENCE)
        sock.setblocking(False)
        self.loop = loop
        self.unsent = bytearray()
        self._fd = sock.fileno()
        self._waits = True

    @property
    def closed(self) -> bool:
        return self.sock.fileno() < 0

    def send(self, data: bytes | str) -> Self:
        self.unsent += data.encode("latin-1") if isinstance(data, str) else data
        self._flush()
        self.loop.settle()
        return self

    def _flush(self) -> None:
        if self.closed:
            return
        try:
            del self.unsent[: self.sock.send(self.unsent)]
        except BlockingIOError:
            pass
        except ConnectionError:
            self.unsent.clear()
        if self.unsent:
            self.loop.add_writer(self._fd, self._flush)
        else:
            self.loop.remove_writer(self._fd)

    def receive(self, most: int = 4 * BUFFER) -> bool:
        """Add at most `most` bytes that have arrived to `buffer`. Return whether data or the end has arrived."""
        if not self.ended:
            try:
                data = self.sock.recv(most)
            except BlockingIOError:
                return False
            except ConnectionError:
                self.ended = "reset"
            else:
                self.buffer += data
                self.ended = "" if data else "fin"
        return True

    def more(self) -> bool:
        if not self._waits and not self.ended:
            raise _IncompleteError
        if not self.receive():
            arrived: list[bool] = []
            self.loop.add_reader(self._fd, lambda: arrived.append(self.loop.remove_reader(self._fd)))
            assert self.loop.run_until(lambda: arrived, PATIENCE), f"nothing arrives after {self.buffer[:200]!r}"
            self.receive()
        return not self.ended

    def is_quiet(self) -> bool:
        """Whether the connection is open, and nothing unread has arrived."""
        return not self.receive() and not self.buffer

    def if_complete[T](self, read: Callable[[], T]) -> T | None:
        """Return `read()` if `buffer` has enough for it. Otherwise consume nothing."""
        before, self._waits = self.buffer, False
        try:
            return read()
        except _IncompleteError:
            self.buffer = before
            return None
        finally:
            self._waits = True

    def watch(self, arrived: Callable[[], None] | None) -> None:
        """Read in the background, and call `arrived` after each read. None stops this."""

        def read() -> None:
            self.receive()
            if self.ended:
                self.loop.remove_reader(self._fd)
            if arrived is not None:
                arrived()

        if not self.closed:
            self.loop.remove_reader(self._fd)
            if arrived is not None:
                self.loop.add_reader(self._fd, read)

    def finish(self) -> None:
        super().finish()
        self.loop.settle()

    def close(self) -> None:
        if not self.closed:
            self.loop.remove_reader(self._fd)
            self.loop.remove_writer(self._fd)
            self.sock.close()
            self.loop.settle()

    def reset(self) -> None:
        if not self.closed:
            self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"")
            self.close()
