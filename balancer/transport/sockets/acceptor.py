"""Accepts the connections of a listening socket in batches.

The event loop's own servers accept one connection in each turn. A turn of a busy worker takes many milliseconds, so a
burst of new clients would wait for seconds.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Final

BATCH: Final = 64  # connections in one turn of the event loop, so that open connections are still served during a burst
PAUSE: Final = 0.1  # seconds without accepting after an error, such as a lack of descriptors


class Acceptor:
    """`accept` takes one connection from `sock`, and returns False if none waits. `failed` gets its OSErrors."""

    def __init__(self, sock: socket.socket, accept: Callable[[], bool], failed: Callable[[OSError], None]) -> None:
        self.sock = sock
        self._accept = accept
        self._failed = failed
        self._loop = asyncio.get_running_loop()
        self._resume: asyncio.TimerHandle | None = None
        self._fd = sock.fileno()
        self._loop.add_reader(self._fd, self._readable)

    def close(self) -> None:
        """Stop accepting, and close this process's descriptor of the listening socket."""
        if self._resume is not None:
            self._resume.cancel()
        self._loop.remove_reader(self._fd)
        self.sock.close()

    def _readable(self) -> None:
        try:
            for _ in range(BATCH):
                if not self._accept():
                    return
        except ConnectionAbortedError:  # this client is gone; the event loop reports the others again
            return
        except OSError as error:
            self._failed(error)
            self._loop.remove_reader(self._fd)
            self._resume = self._loop.call_later(PAUSE, self._loop.add_reader, self._fd, self._readable)


def accept_socket(sock: socket.socket, accepted: Callable[[socket.socket], None]) -> bool:
    """An `accept` for `Acceptor` that gives a non-blocking socket to `accepted`."""
    try:
        connection, _ = sock.accept()
    except BlockingIOError:
        return False
    connection.setblocking(False)
    accepted(connection)
    return True
