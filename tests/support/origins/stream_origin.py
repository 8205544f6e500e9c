"""A TCP server without a protocol: a test accepts its connections one by one, and talks on them."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.daemons.scripted import PATIENCE, Talk


class StreamOrigin:
    """Listens on a free port of 127.0.0.1. With `tls`, it speaks TLS."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.settimeout(PATIENCE)
        self._tls = tls
        self.port: int = self._listener.getsockname()[1]

    @property
    def address(self) -> str:
        """As in the configuration."""
        return f"127.0.0.1:{self.port}"

    def accept(self) -> Talk:
        """The next connection. Fails if none comes."""
        sock, _ = self._listener.accept()
        sock.settimeout(PATIENCE)
        return Talk(sock if self._tls is None else self._tls.wrap_socket(sock, server_side=True))

    def close(self) -> None:
        """Accept no more."""
        self._listener.close()


@contextmanager
def stream_origin(tls: ssl.SSLContext | None = None) -> Iterator[StreamOrigin]:
    """For a `with` or a fixture."""
    origin = StreamOrigin(tls)
    try:
        yield origin
    finally:
        origin.close()
