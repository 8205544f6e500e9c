"""The clients of `balancer demo`. Like real visitors, they keep coming while others wait at a backend that hangs."""

import http.client
import select
import time
from collections import Counter

TARGET = "/?from=demo"
FAILED = "failed"
PATIENCE = 15.0  # seconds until a request fails; this also bounds the number of connections


class Clients:
    """Sends requests without threads. `longest_wait` is the time of the slowest request, in seconds."""

    def __init__(self, address: str) -> None:
        self.longest_wait = 0.0
        self._address = address
        self._idle: http.client.HTTPConnection | None = None
        self._sent_at: dict[http.client.HTTPConnection, float] = {}
        self._answers: Counter[str] = Counter()

    @property
    def waiting(self) -> int:
        return len(self._sent_at)

    def send(self) -> None:
        connection = self._idle or http.client.HTTPConnection(self._address, timeout=PATIENCE)
        self._idle = None
        self._sent_at[connection] = time.monotonic()
        try:
            connection.request("GET", TARGET)
        except OSError:
            self._finish(connection, FAILED)

    def receive(self) -> None:
        """Count the answers that have arrived, and give up the requests that have waited too long."""
        readable, _, _ = select.select([connection.sock for connection in self._sent_at], [], [], 0)
        for connection, sent_at in list(self._sent_at.items()):
            if connection.sock in readable:
                self._finish(connection, _read_answer(connection))
            elif time.monotonic() - sent_at > PATIENCE:
                self._finish(connection, FAILED)

    def take_answers(self) -> Counter[str]:
        """Return how many requests each backend has answered since the last call, and how many have FAILED."""
        answers = self._answers
        self._answers = Counter()
        return answers

    def _finish(self, connection: http.client.HTTPConnection, outcome: str) -> None:
        waited = time.monotonic() - self._sent_at.pop(connection)
        self.longest_wait = max(self.longest_wait, waited)
        self._answers[outcome] += 1
        if outcome != FAILED and self._idle is None:
            self._idle = connection
        else:
            connection.close()


def _read_answer(connection: http.client.HTTPConnection) -> str:
    """Return the name of the backend, or FAILED."""
    try:
        response = connection.getresponse()
        response.read()
    except OSError, http.client.HTTPException:
        return FAILED
    return response.headers["X-Backend"] if response.status == 200 else FAILED
