"""Idle client connections and streams: how much memory each one adds to a proxy."""

import socket
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache

from loadtest.harness.certificate import trusting
from loadtest.harness.http2_client import Http2Client
from loadtest.harness.http2_load import CALL_FIELDS, FIELDS
from loadtest.harness.origin import CALL, FILES, MESSAGE, Origin
from loadtest.harness.processes import RunError, resident_bytes
from loadtest.harness.proxies import RunningProxy

IDLE_CONNECTIONS = 1000
_FIRST_REQUESTS = 200
_STREAMS = 100  # on one connection, as all three proxies allow
_PAUSE, _MOST_PAUSES = 1.5, 20  # seconds between two looks at memory that grows, and their number
_GROWS = 256 * 1024  # bytes that memory may still grow in such a pause
_HTTP2_IDLE = 7.0  # seconds; the balancer compacts a session of HTTP/2 when it has been idle for 5 s
REQUEST = (
    "GET /64 HTTP/1.1\r\nHost: 127.0.0.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in FIELDS) + "\r\n"
).encode("ascii")

type Connect = Callable[[RunningProxy, list[socket.socket]], Callable[[], None]]
"""Adds a connection to the list. Returns a function that sends one request on it, and receives the answer."""


@dataclass(frozen=True, slots=True)
class IdleRun:
    """Growth of resident memory by idle connections, in bytes per connection."""

    bytes_per_connection: float
    base_bytes: int
    connections: int
    void: str | None = None


def run_idle(proxy: RunningProxy, origin: Origin, connect: Connect, connections: int = IDLE_CONNECTIONS) -> IdleRun:
    """Resident memory that `connections` clients add after one request each, one after the other.

    200 requests on one connection come first, so that code and pools which load once are not counted as theirs.
    """
    held: list[socket.socket] = []
    try:
        request = connect(proxy, held)
        for _ in range(_FIRST_REQUESTS):
            request()
        served, base = origin.settled(), _settled_bytes(proxy.pid)
        for _ in range(connections):
            connect(proxy, held)()
        if connect is http2_client:
            time.sleep(_HTTP2_IDLE)
        grown = resident_bytes(proxy.pid) - base
        served = origin.settled() - served
        gone = sum(1 for client in held if _is_closed(client))
    finally:
        for client in held:
            client.close()
    void = None
    if served != connections:
        void = f"{connections} requests were answered, the origin got {served}"
    elif gone:
        void = f"{gone} of {connections} connections were closed by the proxy"
    return IdleRun(grown / connections, base, connections, void)


def run_idle_streams(proxy: RunningProxy, origin: Origin, streams: int = IDLE_CONNECTIONS) -> IdleRun:
    """Resident memory that `streams` calls of gRPC add, each of which has sent one message and stays open."""
    held: list[socket.socket] = []
    fields = (":authority", "127.0.0.1"), (":scheme", "http"), *CALL_FIELDS
    try:
        clients = [Http2Client(_connect(proxy.grpc_port, held), fields) for _ in range(streams // _STREAMS)]
        for client in clients * (_FIRST_REQUESTS // len(clients)):
            client.call(CALL, MESSAGE)
            client.receive()
        served, base = origin.settled(), _settled_bytes(proxy.pid)
        for client in clients * _STREAMS:
            client.call(CALL, MESSAGE, end=False)
            time.sleep(0.001)  # a burst would measure buffers that the next burst uses again
        grown = _settled_bytes(proxy.pid) - base
        served = origin.settled() - served
    finally:
        for each in held:
            each.close()
    void = None if served == streams else f"{streams} calls were sent, the origin got {served}"
    return IdleRun(grown / streams, base, streams, void)


def _settled_bytes(root: int) -> int:
    """Resident memory once it has stopped growing, because some processes start in the background."""
    before = resident_bytes(root)
    for _ in range(_MOST_PAUSES):
        time.sleep(_PAUSE)
        now = resident_bytes(root)
        if abs(now - before) < _GROWS:
            return now
        before = now
    raise RunError(f"the proxy still grows {_MOST_PAUSES * _PAUSE:.0f} s after its start")


def _connect(port: int, held: list[socket.socket]) -> socket.socket:
    client = socket.create_connection(("127.0.0.1", port), timeout=10)
    held.append(client)
    return client


def http1_client(proxy: RunningProxy, held: list[socket.socket]) -> Callable[[], None]:
    client = _connect(proxy.plain_port, held)
    return lambda: _exchange(client, proxy)


def tls_client(proxy: RunningProxy, held: list[socket.socket]) -> Callable[[], None]:
    client = _tls_context().wrap_socket(_connect(proxy.tls_port, held))
    held[-1] = client  # it has taken the descriptor over
    return lambda: _exchange(client, proxy)


@cache
def _tls_context() -> ssl.SSLContext:
    return trusting("http/1.1")


def http2_client(proxy: RunningProxy, held: list[socket.socket]) -> Callable[[], None]:
    client = Http2Client(_connect(proxy.http2_port, held), ((":authority", "127.0.0.1"), (":scheme", "http"), *FIELDS))

    def request() -> None:
        client.send("/64")
        client.receive()

    return request


def _exchange(client: socket.socket, proxy: RunningProxy) -> None:
    client.sendall(REQUEST)
    got = b""
    while b"\r\n\r\n" not in got or len(got.partition(b"\r\n\r\n")[2]) < FILES["/64"]:
        piece = client.recv(65536)
        if not piece:
            raise RunError(f"{proxy.name} closed an idle client's connection inside an answer: {got!r}")
        got += piece
    if not got.startswith(b"HTTP/1.1 200 "):
        raise RunError(f"{proxy.name} answered {got[:60]!r} instead of 200")


def _is_closed(client: socket.socket) -> bool:
    client.setblocking(False)
    try:
        return client.recv(1) == b""
    except BlockingIOError, ssl.SSLWantReadError:
        return False
    except ConnectionResetError:
        return True
