"""A load in which each request has a planned time. A slow answer must neither delay other requests nor be hidden."""

import os
import socket
import threading
from array import array
from pathlib import Path

import pytest

from loadtest.harness.open_loop import compile_client, planned_times, quantile, send
from loadtest.harness.processes import RunError

ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 64\r\n\r\n" + b"d" * 64
FIRST, STEP = 700_000_000, 10_000_000  # nanoseconds: the first request, which is after the warm-up, and those after it
CORE = min(os.sched_getaffinity(0))


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compile_client(tmp_path_factory.mktemp("client"))


class Server:
    """Answers no request until `due` requests have arrived."""

    def __init__(self, answer: bytes, due: int) -> None:
        self._answer = answer
        self._all_arrived = threading.Barrier(due)
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=512)
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with connection:
            if connection.recv(65536):
                self._all_arrived.wait(10)
                connection.sendall(self._answer)
                connection.recv(1)  # until the client closes

    def close(self) -> None:
        """Stop accepting connections."""
        self._listener.close()


@pytest.mark.ci
@pytest.mark.real_part("gcc")
def test_a_slow_answer_delays_no_later_request_and_is_timed_from_its_planned_start(client: Path) -> None:
    server = Server(ANSWER, due=20)
    try:
        answers = send(client, [server.port], array("q", (FIRST + number * STEP for number in range(20))), CORE)
    finally:
        server.close()
    assert len(answers.took) == 20
    for number, took in enumerate(answers.took):
        assert took >= (19 - number) * STEP / 1000


@pytest.mark.ci
@pytest.mark.real_part("gcc")
@pytest.mark.parametrize("answer", [ANSWER.replace(b"200", b"503"), ANSWER + b"d"])
def test_a_wrong_answer_ends_the_run(client: Path, answer: bytes) -> None:
    server = Server(answer, due=1)
    try:
        with pytest.raises(RunError, match="the response"):
            send(client, [server.port], array("q", [0]), CORE)
    finally:
        server.close()


def test_the_times_are_random_but_the_same_in_each_run() -> None:
    times = planned_times(1000, 10.0, seed=1)
    assert times == planned_times(1000, 10.0, seed=1) != planned_times(1000, 10.0, seed=2)
    assert len(times) == pytest.approx(10_000, rel=0.05)
    assert list(times) == sorted(times)


def test_a_quantile_is_always_one_of_the_measured_values() -> None:
    samples = [float(number) for number in range(100, 0, -1)]
    assert [quantile(samples, share) for share in (0.0, 0.25, 0.5, 0.99, 1.0)] == [1.0, 25.0, 50.0, 99.0, 100.0]
    assert quantile([7.0], 0.99) == 7.0
