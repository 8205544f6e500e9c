"""Backends and clients for tests of UDP. Everything that waits has a deadline."""

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from tests.support.daemons.scripted import PATIENCE

BUFFER = 4 * 1024 * 1024


class Seen(NamedTuple):
    datagram: bytes
    source: tuple[Any, ...]


class UdpOrigin:
    """Records each datagram. `answer` returns the replies to it; by default one with the two ports of its way."""

    def __init__(self, host: str = "127.0.0.1", port: int = 0) -> None:
        self.sock = _socket(host)
        self.sock.bind((host, port))
        self.port: int = self.sock.getsockname()[1]
        self.address = f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"
        self.seen: list[Seen] = []
        self.answer: Callable[[Seen], list[bytes]] = lambda seen: [b"%d %d" % (self.port, seen.source[1])]
        self._is_closed = False
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            seen = Seen(*self.sock.recvfrom(65535))
            if self._is_closed:
                return
            self.seen.append(seen)
            for reply in self.answer(seen):
                with suppress(BrokenPipeError):  # it is being closed
                    self.sock.sendto(reply, seen.source)

    def fall_silent(self) -> None:
        self.answer = lambda _: []

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            with suppress(OSError):  # Linux reports ENOTCONN, but wakes the reader
                self.sock.shutdown(socket.SHUT_RDWR)
            self._thread.join()
            self.sock.close()


class UdpClient:
    """Its socket is connected, so it drops a reply that comes from another address."""

    def __init__(self, address: tuple[str, int], source: str = "") -> None:
        self.sock = _socket(address[0])
        if source:
            self.sock.bind((source, 0))
        self.sock.connect(socket.getaddrinfo(*address, self.sock.family)[0][4])  # with the zone, if any
        self.sock.settimeout(PATIENCE)
        self.port: int = self.sock.getsockname()[1]

    def send(self, datagram: bytes = b"?") -> UdpClient:
        self.sock.send(datagram)
        return self

    def receive(self) -> bytes:
        return self.sock.recv(65535)

    def way(self) -> tuple[int, int]:
        """Return the port of the backend that answers, and the source port that it sees."""
        backend, source = self.send().receive().split()
        return int(backend), int(source)

    def close(self) -> None:
        self.sock.close()


def _socket(host: str) -> socket.socket:
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER)
    return sock
