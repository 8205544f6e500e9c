"""A client or a backend that controls each of its directions, also with TLS, and knows what the balancer has got."""

import asyncio
import fcntl
import socket
import ssl
import sys
import termios
from contextlib import suppress

from balancer.transport.sockets.socket_state import RESET
from tests.support.network.wire_peer import NAME, RECORD

_SIOCOUTQNSD = 0x894B  # the bytes that the kernel has not sent yet
_FIRST_FLIGHT = 8000  # bytes; so few always fit into the receiver's buffer, so loopback has delivered them when sent


def narrow_socket() -> socket.socket:
    """With small segments, the balancer's buffers in the kernel stay small too. So little data causes back-pressure."""
    sock = socket.socket()
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
        sock.setsockopt(socket.SOL_SOCKET, option, 16_000)
    return sock


class Peer:
    """`end` becomes "in order" (a FIN, or a close_notify with TLS), "bare FIN" or "reset"."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self.sock = sock
        self.received = bytearray()
        self.end = ""
        self._loop = asyncio.get_running_loop()
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._on_wire = 0
        self._marks: list[tuple[int, int]] = []  # for each record: its end on the wire, and in the content

    async def shake(self, context: ssl.SSLContext) -> None:
        serves = context.protocol == ssl.PROTOCOL_TLS_SERVER
        tls = self._tls = context.wrap_bio(self._incoming, self._outgoing, serves, None if serves else NAME)
        while True:
            try:
                tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._put(self._outgoing.read())
                if not (data := await self._loop.sock_recv(self.sock, 65536)):
                    raise ConnectionResetError from None
                self._incoming.write(data)
            else:
                await self._put(self._outgoing.read())
                self._decrypt(tls)
                return

    async def _put(self, wire: bytes) -> None:
        """After a reset, this does nothing."""
        while wire:
            try:
                taken = self.sock.send(wire)
            except BlockingIOError:
                await self._writable()
            except OSError:
                return
            else:
                self._on_wire += taken
                wire = wire[taken:]

    async def _writable(self) -> None:
        ready, fd = asyncio.Event(), self.sock.fileno()
        self._loop.add_writer(fd, ready.set)
        try:
            await ready.wait()
        finally:
            self._loop.remove_writer(fd)

    def _sealed(self, content: bytes) -> bytes:
        if self._tls is None:
            return content
        with suppress(ssl.SSLError):  # the connection has failed
            self._tls.write(content)
        return self._outgoing.read()

    async def send_head(self, head: bytes) -> None:
        await self._put(self._sealed(head))

    async def send(self, content: bytes) -> None:
        for at in range(0, len(content), RECORD):
            part = content[at : at + RECORD]
            wire = self._sealed(part)
            self._marks.append((self._on_wire + len(wire), at + len(part)))
            await self._put(wire)

    def under_way(self) -> int:
        request = _SIOCOUTQNSD if self._on_wire < _FIRST_FLIGHT else termios.TIOCOUTQ
        return int.from_bytes(fcntl.ioctl(self.sock, request, bytes(4)), sys.byteorder)

    def given(self) -> int:
        """Return how much of the content of `send` the balancer's kernel certainly has."""
        arrived = self._on_wire - self.under_way()
        return max((content for wire, content in self._marks if wire <= arrived), default=0)

    async def send_end(self, *, notify: bool = True, fin: bool = False) -> None:
        """Send a FIN, or with TLS what the arguments say."""
        if self._tls is not None and notify:
            with suppress(ssl.SSLError):  # it waits for the answer
                self._tls.unwrap()
            await self._put(self._outgoing.read())
        if self._tls is None or fin:
            with suppress(OSError):
                self.sock.shutdown(socket.SHUT_WR)

    def reset(self) -> None:
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        self.sock.close()

    async def _read(self) -> None:
        try:
            data = await self._loop.sock_recv(self.sock, 1 << 18)
        except ConnectionError:
            self.end = "reset"
            return
        if not data:
            self.end = "in order" if self._tls is None else "bare FIN"
        elif self._tls is None:
            self.received += data
        else:
            self._incoming.write(data)
            self._decrypt(self._tls)

    def _decrypt(self, tls: ssl.SSLObject) -> None:
        with suppress(ssl.SSLWantReadError):
            with suppress(ssl.SSLZeroReturnError):
                while part := tls.read(RECORD):
                    self.received += part
            self.end = "in order"

    async def read_head(self) -> bytes:
        while b"\r\n\r\n" not in self.received and not self.end:
            await self._read()
        head, _, self.received = self.received.partition(b"\r\n\r\n")
        return bytes(head)

    async def read_proxy_header(self) -> bytes:
        line = b""
        while not line.endswith(b"\n") and (byte := await self._loop.sock_recv(self.sock, 1)):
            line += byte
        return line

    async def read_all(self) -> None:
        while not self.end:
            await self._read()
