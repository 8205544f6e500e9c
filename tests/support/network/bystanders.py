"""Connections that make a turn of the socket layer busy, so that it defers small writes."""

import asyncio
import socket
from collections.abc import Callable
from typing import Any

BUSY = 4  # as in _layer.c


class Bystanders(asyncio.Protocol):
    """`adopt` returns the layer's transport for a socket."""

    def __init__(self, adopt: Callable[[socket.socket], Any], count: int = BUSY) -> None:
        self.peers: list[socket.socket] = []
        self.transports: list[asyncio.Transport] = []
        self._action: Callable[[], object] | None = None
        for _ in range(count):
            ours, theirs = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            transport = adopt(ours)
            transport.start(self)
            self.transports.append(transport)
            self.peers.append(theirs)

    def wake(self, action: Callable[[], object] | None = None) -> None:
        """Make the next turn busy. `action` runs once in it."""
        self._action = action
        for peer in self.peers:
            peer.send(b".")

    def data_received(self, data: bytes) -> None:
        action, self._action = self._action, None
        if action is not None:
            action()

    def close(self) -> None:
        while self.peers:
            self.transports.pop().abort()
            self.peers.pop().close()
