"""Like lockstep.py, for clients of HTTP/2, which send several requests in one write.

Invariant: the worker is stopped while its backends answer. So it always gets all answers in one turn of its event
loop.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

from loadtest.harness.http2_client import Http2Client
from loadtest.harness.processes import RunError
from loadtest.proxy.instructions.lockstep import ANSWER, CLIENTS, CONTENT, ENDING, FIELDS, Backends, Scenario, connect


class Http2Load:
    """Client connections that repeat the request of one scenario."""

    def __init__(self, scenario: Scenario, port: int, backends: Backends, worker: int) -> None:
        """`worker` is the process that is measured."""
        self._streams = scenario.streams
        self._backends = backends
        self._worker = worker
        fields = [(":scheme", "https" if scenario.tls else "http")]
        for line in FIELDS.decode("ascii").splitlines():
            name, _, value = line.partition(": ")
            fields.append((":authority" if name == "Host" else name.lower(), value))
        self._clients = [Http2Client(connect(port, tls=scenario.tls, protocol="h2"), fields) for _ in range(CLIENTS)]

    def run(self, requests: int) -> None:
        """Send so many requests. Raises RunError when one is not answered as the backend answered it."""
        for number in range(requests // self._streams):
            client = self._clients[number % CLIENTS]
            client.send("/64", self._streams)
            asking = self._backends.receive(self._streams, ENDING)
            with stopped(self._worker):
                for backend in asking:
                    backend.sendall(ANSWER)
            if client.receive(self._streams) != CONTENT * self._streams:
                raise RunError("the balancer changed the content of an answer")

    def close(self) -> None:
        """Close the connections."""
        for client in self._clients:
            client.socket.close()


@contextmanager
def stopped(process: int) -> Iterator[None]:
    os.kill(process, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(process, signal.SIGCONT)
