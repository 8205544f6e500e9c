"""Operators see an overload in the status, the log, the metrics and `balancer why`, with a daemon of two workers."""

import json
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import get
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, ok, request

pytestmark = pytest.mark.ci

PATIENCE = 90.0
WORK = 0.05  # seconds; so each backend serves at most 20 requests per second
DEADLINE = 0.5  # a client leaves after this time, and then sends its next request
CLIENTS = 40  # they send 80 requests per second


class OneSlot(Origin):
    """A backend that works on one request at a time, also if its client has left."""

    def __init__(self) -> None:
        super().__init__()
        self._slot = threading.Lock()
        self.fallback = self._answer

    def _answer(self, talk: Talk, _: Message) -> bool:
        with self._slot:
            time.sleep(WORK)
        return bool(talk.send(ok()))


@contextmanager
def impatient_clients(address: tuple[str, int], path: str, sources: Sequence[str]) -> Iterator[None]:
    stop = threading.Event()

    def send(number: int) -> None:
        due = time.monotonic() + DEADLINE * number / CLIENTS
        while not stop.wait(due - time.monotonic()):
            due = time.monotonic() + DEADLINE
            source = (sources[number % len(sources)], 0)
            with suppress(TimeoutError), socket.create_connection(address, DEADLINE, source) as connection:
                connection.sendall(request(path))
                connection.recv(1000)

    threads = [threading.Thread(target=send, args=(number,)) for number in range(CLIENTS)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    with ExitStack() as stack:
        queue = {"queue_timeout": "5s", "queue_max": 4, "adaptive_concurrency": True}
        backends = [f"127.0.0.1:{stack.enter_context(OneSlot()).port}" for _ in range(2)]
        pools = {"crowd": {"backends": backends, **queue}}
        routes = [{"name": "crowd", "pool": "crowd"}]
        file = {"workers": 2, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": routes, "pools": pools}
        made = Scene(file, tmp_path_factory.mktemp("overload"))
        stack.callback(made.close)
        yield made
    assert "Traceback" not in made.daemon.stderr


def read(scene: Scene, path: str) -> Any:
    return json.loads(get(scene.daemon.admin_address, path)[1])


def command(scene: Scene, *arguments: str) -> str:
    return CliRunner().invoke(main, [*arguments, "--admin", scene.daemon.admin]).output


def has_problem(scene: Scene, kind: str, pool: str, words: str, path: str = "/api/v1/status") -> bool:
    parts = (part for each in read(scene, path)["problems"] for part in (each, *each["effects"]))
    return any((part["kind"], part["pool"]) == (kind, pool) and words in part["text"] for part in parts)


def events(scene: Scene, name: str) -> list[dict[str, Any]]:
    return [each for each in scene.daemon.events(f"pool.overload_{name}") if each["pool"] == "crowd"]


def test_an_overload_is_shown_with_the_missing_backends_and_stays_visible_after_its_end(scene: Scene) -> None:
    def held_back() -> list[str]:
        kept = read(scene, "/api/v1/requests?limit=1000")["requests"]
        return [each["id"] for each in kept if each["concurrency_limit"] and each["reason"] == "pool_full"]

    sources = [f"127.0.0.{number}" for number in range(2, 2 + CLIENTS)]
    with impatient_clients(scene.daemon.address("web"), "/crowd", sources):
        assert wait_until(lambda: has_problem(scene, "pool_overloaded", "crowd", "it is overloaded"), PATIENCE)
        assert wait_until(lambda: scene.metric("balancer_concurrency_limit", pool="crowd") > 0, PATIENCE)
        assert wait_until(lambda: scene.metric("balancer_missing_backends", pool="crowd") > 0, PATIENCE)
        assert wait_until(held_back, PATIENCE)
        life = command(scene, "why", held_back()[0])
    assert "held back in an overload" in life
    assert "max_connections" not in life
    assert wait_until(lambda: has_problem(scene, "pool_overloaded", "crowd", "it was overloaded"), PATIENCE)
    assert has_problem(scene, "pool_overloaded", "crowd", "would need", "/api/v1/overview")
    assert has_problem(scene, "pool_limited", "crowd", "refused with 503")
    shown = command(scene, "status", "--problems", "crowd")
    assert shown.count("max_connections") == shown.count("-> Set `max_connections`") == 1
    assert wait_until(lambda: scene.metric("balancer_concurrency_limit", pool="crowd") == 0, PATIENCE)
    assert scene.metric("balancer_concurrency_limited_seconds_total", pool="crowd") > 0
    assert wait_until(lambda: events(scene, "began") and events(scene, "ended"), PATIENCE)
