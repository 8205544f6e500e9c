"""Backends that record the heads that they get, and a client that sends a head exactly as it is given."""

import base64
import http.client
import socket
import ssl
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from socketserver import StreamRequestHandler, ThreadingTCPServer

PATIENCE = 60.0
type Fields = list[tuple[str, str]]
RESPONSE_FIELDS: Fields = [
    ("Server", "origin"),
    ("X-Backend", "own"),
    ("Cache-Control", "max-age=5"),
    ("Vary", "Accept"),
    ("Access-Control-Allow-Origin", "https://of-the-backend.test"),
]


@dataclass(frozen=True)
class Received:
    port: int
    target: str
    fields: Fields


class _Recording(StreamRequestHandler):
    server: Origin

    def handle(self) -> None:
        while line := self.rfile.readline():
            fields = []
            while text := self.rfile.readline().decode("latin-1").rstrip("\r\n"):
                name, _, value = text.partition(":")
                fields.append((name, value.strip()))
            self.rfile.read(int(dict(fields).get("Content-Length", 0)))
            self.server.received.append(Received(self.server.port, line.split()[1].decode("latin-1"), fields))
            lines = "".join(f"{name}: {value}\r\n" for name, value in self.server.answer(fields))
            self.wfile.write(f"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n{lines}\r\n".encode())


class Origin(ThreadingTCPServer):
    """A backend on a free port. It appends each request to `received` before it answers. Use it with `with`."""

    daemon_threads = True

    def __init__(self, received: list[Received]) -> None:
        super().__init__(("127.0.0.1", 0), _Recording)
        self.received = received
        self.port: int = self.server_address[1]
        threading.Thread(target=self.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()

    def answer(self, fields: Fields) -> Fields:
        return RESPONSE_FIELDS

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()


class LoginService(Origin):
    """Accepts every request, and reports the user whose name is in Authorization."""

    def answer(self, fields: Fields) -> Fields:
        login = base64.b64decode(dict(fields).get("Authorization", "").removeprefix("Basic "))
        return [("Remote-User", login.partition(b":")[0].decode())]


def send(
    port: int,
    method: str,
    target: str,
    fields: Sequence[tuple[str, str]],
    *,
    peer: str = "127.0.0.1",
    tls: bool = False,
) -> tuple[int, Fields]:
    """Send one request from the address `peer` on a new connection. Return the status and the fields."""
    lines = "".join(f"{name}: {value}\r\n" for name, value in fields)
    body = "x" * int(dict(fields).get("Content-Length", 0))
    connection = socket.create_connection(("127.0.0.1", port), PATIENCE, source_address=(peer, 0))
    if tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection = context.wrap_socket(connection)
    with connection, http.client.HTTPResponse(connection, method=method) as response:
        connection.sendall(f"{method} {target} HTTP/1.1\r\n{lines}\r\n{body}".encode())
        response.begin()
        response.read()
        return response.status, response.getheaders()
