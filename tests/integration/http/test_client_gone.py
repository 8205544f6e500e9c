"""The balancer notices that a client has disconnected, even while it does not read from this client."""

import socket
import struct
import time
from pathlib import Path

import pytest

from tests.support.clients.load_client import scrape
from tests.support.daemons.daemon import Daemon

TIMEOUT = 15.0
RESET = struct.pack("ii", 1, 0)


@pytest.mark.ci
def test_a_request_ends_if_its_client_disconnects_while_the_upload_is_blocked(tmp_path: Path) -> None:
    """The backend reads nothing, so the balancer reads nothing either, and the event loop does not report the end. But
    the kernel knows about the reset. A FIN would not arrive, because the receive window is full.
    """
    with socket.create_server(("127.0.0.1", 0)) as backend:
        config = {
            "admin": {"bind": "127.0.0.1:0"},
            "log": {"access": "off"},
            "listeners": {"web": {"bind": "127.0.0.1:0", "timeouts": {"body_idle": "5m", "send": "5m"}}},
            "routes": [{"name": "all", "pool": "slow"}],
            "pools": {
                "slow": {
                    "backends": [f"127.0.0.1:{backend.getsockname()[1]}"],
                    "timeouts": {"first_byte": "5m", "body_idle": "5m"},
                }
            },
        }
        with Daemon(config, tmp_path) as daemon:
            client = socket.create_connection(daemon.address("web"))
            client.settimeout(2)
            client.sendall(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000000\r\n\r\n")
            upstream, _ = backend.accept()
            with pytest.raises(TimeoutError):
                while True:
                    client.send(bytes(65536))  # until all buffers are full
            assert scrape(daemon.admin, "balancer_backend_in_flight") == 1
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
            client.close()
            deadline = time.monotonic() + TIMEOUT
            while scrape(daemon.admin, "balancer_backend_in_flight") != 0:
                assert time.monotonic() < deadline, "the exchange is still in flight"
            assert scrape(daemon.admin, "balancer_downstream_connections") == 0
            upstream.close()
