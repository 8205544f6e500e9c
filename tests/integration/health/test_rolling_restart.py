"""All backends restart one after the other, without a drain. While one of them is away, the others answer."""

import http.client
import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.support.daemons.daemon import Daemon
from tests.support.network.ports import free_ports

AWAY = 0.5  # seconds
DEADLINE = 60.0


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Log nothing."""


class _Backend:
    """A server whose port refuses connections while it is away."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.start()

    def start(self) -> None:
        self._server = ThreadingHTTPServer(("127.0.0.1", self.port), _Handler)
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def stop(self) -> None:
        self._server.shutdown()
        self._server.server_close()


@pytest.mark.ci
@pytest.mark.parametrize("count", [2, 4])
def test_no_get_request_fails_while_the_backends_restart_one_after_the_other(count: int, tmp_path: Path) -> None:
    backends = [_Backend(port) for port in free_ports(count)]
    addresses = [f"127.0.0.1:{backend.port}" for backend in backends]
    configuration = {
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "pool": "web"}],
        "pools": {"web": {"backends": addresses, "keepalive": {"max_idle": "off"}}},
    }
    with Daemon(configuration, tmp_path) as daemon:
        client = http.client.HTTPConnection(*daemon.address("web"), timeout=DEADLINE)
        seen: Counter[int] = Counter()

        def ask(seconds: float) -> None:
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                client.request("GET", "/")
                answer = client.getresponse()
                answer.read()
                seen[answer.status] += 1

        for backend in backends * 2:
            backend.stop()
            ask(AWAY)
            backend.start()
            ask(AWAY / 10)
        client.close()
    for backend in backends:
        backend.stop()
    assert set(seen) == {200}, seen
