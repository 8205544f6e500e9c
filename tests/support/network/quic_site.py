"""An HTTP/3 server in the test's own thread. It runs only in `pump`, so a test decides the order of all steps."""

import asyncio
import socket
from functools import partial
from typing import TYPE_CHECKING, Any, Self

import pytest

from balancer.protocols.http2.session import REQUEST
from balancer.transport.quic import libraries
from balancer.transport.quic.server import Event, Limits, QuicServer, certificates
from tests.support.clients.http3_client import Http3Client
from tests.support.network.certificates import issued
from tests.support.real_parts.programs import in_ci

if TYPE_CHECKING:
    from balancer.transport.quic._quic import Certificates, Connection

OK = b"HTTP/1.1 200 OK\r\n\r\n"
needs_http3 = pytest.mark.skipif(bool(libraries.missing()) and not in_ci(), reason=libraries.missing())


def pattern(size: int) -> bytes:
    return (bytes(range(251)) * (size // 251 + 1))[:size]


def bound_socket(host: str = "127.0.0.1") -> socket.socket:
    made = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
    if host in ("0.0.0.0", "::"):
        made.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
    made.bind((host, 0))
    return made


class QuicSite:
    """Records all events, and answers `/NUMBER` with so many bytes. Other requests are left to the test."""

    connection: Connection  # the latest one

    def __init__(self, bound: socket.socket | None = None, index: int = 0, **limits: Any) -> None:
        pair = issued("localhost")
        self.shown = {"localhost": certificates([(pair.cert, pair.key)])}
        self.socket = bound or bound_socket()
        self.port: int = self.socket.getsockname()[1]
        self.events: list[Event] = []
        self.errors: list[BaseException] = []
        self.admits = True
        self.loop = asyncio.new_event_loop()
        self.loop.set_exception_handler(lambda _, context: self.errors.append(context["exception"]))
        self.server = QuicServer(
            self.loop,
            self.socket.fileno(),
            index=index,
            secret=b"secret",
            limits=Limits(**{"handshake_seconds": 60.0, **limits}),
            choose=self.choose,
            admit=lambda connection: self._admit(connection) if self.admits else None,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.server.close()
        self.loop.close()
        self.socket.close()
        assert not self.errors

    def choose(self, name: str) -> Certificates | None:
        return self.shown.get(name)

    def _admit(self, connection: Connection) -> partial[None]:
        self.connection = connection
        return partial(self.serve, connection)

    def serve(self, connection: Connection, events: list[Event]) -> None:
        self.events += events
        for kind, number, head in events:
            if kind == REQUEST and (size := head.split(b" ")[1][1:]).isdigit():
                connection.respond(number, OK, pattern(int(size)), True, b"")
                self.server.send_soon()

    def pump(self) -> None:
        self.server.send_soon()
        for _ in range(2):  # one turn reads, and the next one sends
            self.loop.stop()
            self.loop.run_forever()

    def client(self, name: str = "localhost", **options: Any) -> Http3Client:
        return Http3Client(self.port, name, pump=self.pump, **options)

    def seen(self, kind: int) -> list[tuple[int, Any]]:
        return [(number, value) for found, number, value in self.events if found == kind]

    def expect(self, client: Http3Client, kind: int) -> tuple[int, Any]:
        """Wait for an event, and remove it from `events`. Return its stream and its value."""
        client.wait(lambda: self.seen(kind))
        first = self.seen(kind)[0]
        self.events.remove((kind, *first))
        return first
