"""A TCP relay that records what passes: `with RecordingRelay(port) as relay: ...`."""

import socket
import threading
from contextlib import suppress
from types import TracebackType
from typing import Self

_LOOPBACK = "127.0.0.1"


class RecordingRelay:
    """Relays connections from `port` to a port of this machine. A connection is closed if its target does not listen.

    `sent` has what each connecting program has sent, and `received` what it got. Both have one entry per connection.
    """

    def __init__(self, target: int) -> None:
        self._target = target
        self._listening = socket.create_server((_LOOPBACK, 0))
        self._open: set[socket.socket] = set()
        self.port = int(self._listening.getsockname()[1])
        self.sent: list[bytearray] = []
        self.received: list[bytearray] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def recorded(self) -> bytes:
        """All bytes of all connections."""
        return b"\n".join(bytes(part) for part in [*self.sent, *self.received])

    def close(self) -> None:
        """Close the relay and its connections."""
        with suppress(OSError):
            self._listening.shutdown(socket.SHUT_RDWR)  # wakes up the thread that accepts
        self._listening.close()
        for each in [*self._open]:
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near = self._listening.accept()[0]
                try:
                    far = socket.create_connection((_LOOPBACK, self._target))
                except OSError:
                    near.close()
                    continue
                self._open |= {near, far}
                for source, to, records in ((near, far, self.sent), (far, near, self.received)):
                    source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    record = bytearray()
                    records.append(record)
                    threading.Thread(target=self._relay, args=(source, to, record), daemon=True).start()

    def _relay(self, source: socket.socket, to: socket.socket, record: bytearray) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                record += data
                to.sendall(data)
        for each in (source, to):
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
