"""Clients and backends in one thread: a request is sent after the previous one is answered.

Invariant: at most one request is in flight, so the worker does the same steps in the same order in every run. The
requests of HTTP/2 have their own rule: see http2_lockstep.py.
"""

import select
import socket
from dataclasses import dataclass

from loadtest.harness.certificate import trusting
from loadtest.harness.processes import RunError

CLIENTS = 8  # connections, used in turn
BACKENDS = 3
GATE = 1.01  # what is off may cost 1 %
_PATIENCE = 60.0  # seconds: valgrind makes a worker some 50 times slower, and the machine may be busy
READ = 65536
FIELDS = (
    b"Host: www.example.com\r\n"
    b"User-Agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/120.0 Safari/537.36\r\n"
    b"Accept: text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8\r\n"
    b"Accept-Language: en-US,en;q=0.5\r\n"
    b"Accept-Encoding: gzip, deflate, br\r\n"
    b"Cookie: session=0123456789abcdef0123456789abcdef; theme=dark\r\n"
    b"Referer: https://www.example.com/some/path/page-0000000000.html\r\n"
    b"Cache-Control: no-cache\r\n"
)
_UPLOAD = b"u" * 1024
CONTENT = b"d" * 64
ANSWER = (
    b"HTTP/1.1 200 OK\r\nServer: origin\r\nDate: Sat, 21 Nov 2026 12:00:00 GMT\r\nContent-Type: text/plain\r\n"
    b"Content-Length: 64\r\nConnection: keep-alive\r\n\r\n" + CONTENT
)


@dataclass(frozen=True, slots=True)
class Scenario:
    """A request that is repeated. It is sent to `listener`, and ends with the bytes `ending` when a backend gets it.
    `gate` is the highest ratio to another version that is allowed. `streams` is the number of requests that a client of
    HTTP/2 has in flight, or 0 for HTTP/1.1. `connects` means that each request has its own connection, which the
    balancer closes. `traced` means that one request in a hundred is traced. Such a scenario is compared with `get`.
    """

    name: str
    what: str
    request: bytes
    ending: bytes
    listener: str = "plain"
    gate: float = GATE
    streams: int = 0
    connects: bool = False
    traced: bool = False

    @property
    def tls(self) -> bool:
        """Whether the listener speaks TLS."""
        return self.listener == "secure"


ENDING = b"\r\n\r\n"
_GET = b"GET /64 HTTP/1.1\r\n" + FIELDS + b"\r\n"
_LAST_GET = b"GET /64 HTTP/1.1\r\n" + FIELDS + b"Connection: close\r\n\r\n"
_POST = b"POST /upload HTTP/1.1\r\n" + FIELDS + b"Content-Length: 1024\r\n\r\n" + _UPLOAD
SCENARIOS = {
    scenario.name: scenario
    for scenario in (
        Scenario("get", "GET of 64 B", _GET, ENDING),
        Scenario("post", "POST of 1 KiB, answered with 64 B", _POST, _UPLOAD),
        Scenario("connect", "GET of 64 B, a new connection for each", _LAST_GET, ENDING, connects=True),
        Scenario("tls", "GET of 64 B over TLS", _GET, ENDING, "secure"),
        # Versions without rate limits have none here.
        Scenario("limited", "GET of 64 B with a rate limit", _GET, ENDING, "limited", gate=1.03),
        Scenario("http2_single", "GET of 64 B over HTTP/2, one stream", b"", ENDING, "http2", streams=1),
        Scenario("http2", "GET of 64 B over HTTP/2, 10 streams", b"", ENDING, "http2", streams=10),
        Scenario("http2_tls", "GET of 64 B over HTTP/2 and TLS, 10 streams", b"", ENDING, "secure", streams=10),
        Scenario("traced", "GET of 64 B, 1 % traced, compared with get", _GET, ENDING, gate=1.02, traced=True),
    )
}


class Backends:
    """Listening sockets on loopback, and the connections that the balancer opens to them."""

    def __init__(self) -> None:
        self._listening = [socket.create_server(("127.0.0.1", 0)) for _ in range(BACKENDS)]
        self._sockets = {each.fileno(): each for each in self._listening}
        self._poll = select.poll()
        for descriptor in self._sockets:
            self._poll.register(descriptor, select.POLLIN)

    @property
    def ports(self) -> list[int]:
        """One per backend."""
        return [each.getsockname()[1] for each in self._listening]

    def serve_one(self, ending: bytes) -> None:
        """Receive one request and answer it. Raises RunError when none arrives."""
        self.receive(1, ending)[0].sendall(ANSWER)

    def receive(self, requests: int, ending: bytes) -> list[socket.socket]:
        """Receive so many requests. Returns their connections, always in the same order. Raises RunError when a request
        does not arrive.
        """
        begun: dict[int, bytes] = {}
        asking: list[int] = []
        while len(asking) < requests:
            ready = self._poll.poll(_PATIENCE * 1000)
            if not ready:
                raise RunError(f"no request reached a backend within {_PATIENCE:.0f} s")
            for descriptor, _ in ready:
                sock = self._sockets[descriptor]
                if sock in self._listening:
                    self._accept(sock)
                elif data := sock.recv(READ):
                    begun[descriptor] = begun.get(descriptor, b"") + data
                    if begun[descriptor].endswith(ending):
                        asking.append(descriptor)
                else:
                    self._forget(descriptor)
        return [self._sockets[descriptor] for descriptor in sorted(asking)]

    def _accept(self, listening: socket.socket) -> None:
        connection, _ = listening.accept()
        self._sockets[connection.fileno()] = connection
        self._poll.register(connection, select.POLLIN)

    def _forget(self, descriptor: int) -> None:
        self._poll.unregister(descriptor)
        self._sockets.pop(descriptor).close()

    def close(self) -> None:
        """Close all of them."""
        for sock in self._sockets.values():
            sock.close()


class Load:
    """Client connections that repeat the request of one scenario."""

    def __init__(self, scenario: Scenario, port: int, backends: Backends) -> None:
        self._scenario = scenario
        self._backends = backends
        self._clients = [connect(port, tls=scenario.tls) for _ in range(CLIENTS)]

    def run(self, requests: int) -> None:
        """Send so many requests. Raises RunError when one is not answered as the backend answered it."""
        for number in range(requests):
            client = self._clients[number % CLIENTS]
            client.sendall(self._scenario.request)
            self._backends.serve_one(self._scenario.ending)
            _receive_answer(client)

    def close(self) -> None:
        """Close the connections."""
        for client in self._clients:
            client.close()


class ConnectingLoad:
    """Clients that repeat the request of one scenario, each on a new connection."""

    def __init__(self, scenario: Scenario, port: int, backends: Backends) -> None:
        self._scenario = scenario
        self._port = port
        self._backends = backends

    def run(self, requests: int) -> None:
        """Send so many requests, and read each connection to its end. Raises RunError when one is not answered as the
        backend answered it.
        """
        for _ in range(requests):
            with connect(self._port, tls=self._scenario.tls) as client:
                client.sendall(self._scenario.request)
                self._backends.serve_one(self._scenario.ending)
                _receive_answer(client)
                if client.recv(READ):
                    raise RunError("the balancer sent more than the answer")

    def close(self) -> None:
        """No connection is open between two requests."""


def connect(
    port: int, *, tls: bool, protocol: str = "http/1.1", source: str = "127.0.0.1", host: str | None = None
) -> socket.socket:
    """Connect to a proxy from the address `source`. With TLS, offer `protocol`, and name `host`."""
    sock = socket.create_connection(("127.0.0.1", port), timeout=_PATIENCE, source_address=(source, 0))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if not tls:
        return sock
    return trusting(protocol).wrap_socket(sock, server_hostname=host)


def _receive_answer(client: socket.socket) -> None:
    answer = b""
    while not answer.endswith(b"\r\n\r\n" + CONTENT):
        data = client.recv(READ)
        if not data:
            raise RunError(f"the balancer closed a connection inside an answer: {answer!r}")
        answer += data
    if not answer.startswith(b"HTTP/1.1 200 "):
        raise RunError(f"the balancer answered {answer[:60]!r} instead of 200")
