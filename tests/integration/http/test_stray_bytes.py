"""What a backend sends on an idle connection is no response, also if it arrives in one turn with the next request."""

import fcntl
import socket
import termios
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from balancer.transport.sockets.layer.extension import MISSING
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.queries import HELLO, PATIENCE, configuration
from tests.support.network.bystanders import BUSY
from tests.support.network.readable import is_readable

# For a request that is safe to repeat, the pool relies on the events that the socket layer has collected.
METHODS = ("POST",) if MISSING else ("POST", "GET")


def response(body: bytes) -> bytes:
    return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


def answer(origin: socket.socket, body: bytes) -> socket.socket:
    """Answer a request on a new connection."""
    connection, _ = origin.accept()
    connection.settimeout(PATIENCE)
    assert connection.recv(65536)
    connection.sendall(response(body))
    return connection


def wait_for_arrival(sock: socket.socket) -> None:
    def is_acknowledged() -> bool:
        return fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)) == bytes(4)

    assert wait_until(is_acknowledged, PATIENCE)


@pytest.mark.parametrize("bystanders", [0, BUSY])
def test_stray_bytes_do_not_become_the_response_of_another_client(tmp_path: Path, bystanders: int) -> None:
    with ExitStack() as stack:
        origin = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        origin.settimeout(PATIENCE)
        daemon = stack.enter_context(Daemon(configuration(workers=1, ports=[origin.getsockname()[1]]), tmp_path))
        worker, address = daemon.workers()[0], daemon.address("web")
        clients = [
            stack.enter_context(closing(HTTPConnection(*address, timeout=PATIENCE))) for _ in range(bystanders + 2)
        ]
        first, second, *others = clients
        for client in clients:
            client.request("GET", "/hello")
            assert client.getresponse().read() == HELLO
        first.request("GET", "/first")
        idle = stack.enter_context(answer(origin, b"first"))
        assert first.getresponse().read() == b"first"

        for method in METHODS:
            pause(worker)
            try:
                second.request(method, "/second")  # the worker serves it before it looks at the stray bytes
                for client in others:
                    client.request("GET", "/hello")
                idle.sendall(response(b"stray"))
                for sock in (idle, *(client.sock for client in clients)):
                    wait_for_arrival(sock)
            finally:
                resume(worker)
            assert wait_until(lambda: is_readable(origin, 0) or is_readable(second.sock, 0), PATIENCE)
            if is_readable(origin, 0):
                idle = stack.enter_context(answer(origin, b"second"))
            assert second.getresponse().read() == b"second", method
            assert [client.getresponse().read() for client in others] == [HELLO] * bystanders
