"""The queue of a pool and the rests of backends, with a real daemon and four workers.

The tests hold each request at its backend until they release it, so they assert counts, not speed.
`tests/virtual/test_queue.py` checks the order and the times.
"""

import os
import queue
import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.daemons import reloads
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.daemons.upgrades import upgrade

WORKERS = 4
LIMITED = ("shared", "priority", "reloaded")
RESTING = ("pair", "kept", "killed")


class Backends:
    """Two backends. They hold requests for /POOL/held, and the first one refuses /POOL/refuse?SECONDS."""

    def __init__(self) -> None:
        self.origins = [Origin(), Origin()]
        self.addresses = [f"127.0.0.1:{origin.port}" for origin in self.origins]
        self.held: queue.Queue[tuple[str, threading.Event]] = queue.Queue()
        for pool in LIMITED:
            self.origins[0].on(f"/{pool}/held", self._hold)
        for pool in RESTING:
            self.origins[0].on(f"/{pool}/refuse", self._refuse)

    def _hold(self, talk: Talk, message: Message) -> None:
        released = threading.Event()
        self.held.put((message.target.partition("?")[2], released))
        released.wait(PATIENCE)
        talk.send(ok(b"", "Connection: close"))

    def _refuse(self, talk: Talk, message: Message) -> bool:
        if message.field("x-balancer-attempt"):
            return bool(talk.send(ok()))
        return bool(talk.send(ok(b"", f"Retry-After: {message.target.partition('?')[2]}", status="429 Busy")))

    def serve(self, count: int) -> list[str]:
        """Release the next requests. Return their names."""
        names = []
        for _ in range(count):
            name, released = self.held.get(timeout=PATIENCE)
            names.append(name)
            released.set()
        return names

    def count(self, backend: int, pool: str) -> int:
        return sum(each.target.startswith(f"/{pool}/") for each in self.origins[backend].requests)


class Clients:
    """Requests that wait. Each has its own connection, so they are spread over the workers."""

    def __init__(self, scene: Scene, stack: ExitStack) -> None:
        self._scene, self._stack = scene, stack

    def send(self, pool: str, name: object) -> Talk:
        talk = self._stack.enter_context(self._scene.connect("web"))
        return talk.send(request(f"/{pool}/held?{name}"))

    def occupy(self, backends: Backends, pool: str) -> None:
        """Take the only place of a pool."""
        self.send(pool, "first")
        assert eventually(lambda: not backends.held.empty())

    def have_waited(self, pool: str, count: int) -> bool:
        return eventually(lambda: self._scene.metric("balancer_queued_total", pool=pool) >= count)


@pytest.fixture(scope="module")
def backends() -> Iterator[Backends]:
    made = Backends()
    yield made
    for origin in made.origins:
        origin.close()


def configuration(backends: Backends) -> dict[str, Any]:
    one, two = backends.addresses
    pools: dict[str, Any] = {
        name: {"backends": [{"address": one, "max_connections": 1}], "queue_timeout": "5m"} for name in LIMITED
    }
    resting = {"respect_retry_after": "10m", "queue_timeout": "1m", "retry": {}, "outlier_detection": {}}
    pools |= {name: resting | {"backends": [one, two] if name in ("pair", "kept") else [one]} for name in RESTING}
    routes = {name: {"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in pools}
    routes["priority"]["priority"] = "{header.X-Priority}"
    listeners = {"web": {"bind": "127.0.0.1:0"}}
    return {"workers": WORKERS, "listeners": listeners, "routes": list(routes.values()), "pools": pools}


@pytest.fixture(scope="module")
def scene(backends: Backends, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    made = Scene(configuration(backends), tmp_path_factory.mktemp("queue"))
    yield made
    made.close()
    assert "Traceback" not in made.daemon.stderr


@pytest.fixture
def clients(scene: Scene) -> Iterator[Clients]:
    with ExitStack() as stack:
        yield Clients(scene, stack)


def command(scene: Scene, *arguments: str) -> str:
    return CliRunner().invoke(main, [*arguments, "--admin", scene.daemon.admin]).output


# ---- the queue


def test_the_workers_share_one_place_and_serve_all_requests_that_wait(backends: Backends, clients: Clients) -> None:
    clients.occupy(backends, "shared")
    waiting = [clients.send("shared", "waits") for _ in range(16)]
    assert clients.have_waited("shared", 16)
    assert backends.count(0, "shared") == 1
    assert backends.serve(17) == ["first"] + ["waits"] * 16
    assert {talk.response().status for talk in waiting} == {200}


# ---- rests


def refuse(scene: Scene, backends: Backends, pool: str, seconds: int, method: str = "GET") -> Message:
    """Return the response to the first request that the first backend refuses."""
    for _ in range(100):
        response = scene.ask("web", f"/{pool}/refuse?{seconds}", method=method)
        if backends.count(0, pool):
            assert eventually(lambda: scene.metric("balancer_backend_rests_total", pool=pool) == 1)
            return response
    raise AssertionError("the first backend got no request")


def test_retry_after_pauses_a_backend_in_all_workers_and_across_a_reload(scene: Scene, backends: Backends) -> None:
    assert refuse(scene, backends, "pair", 9999).status == 200
    assert {scene.ask("web", "/pair/x").status for _ in range(20)} == {200}
    scene.daemon.config_path.write_text(scene.daemon.config_path.read_text().replace("1m\n", "61s\n"))
    assert reloads.by_request(scene.daemon).ok
    assert {scene.ask("web", "/pair/x").status for _ in range(20)} == {200}
    assert backends.count(0, "pair") == 1
    [event] = [each for each in scene.daemon.events("backend.rests") if each["pool"] == "pair"]
    assert (event["status"], event["duration_ms"]) == (429, 600_000)
    assert "was given a rest of 600 s" in " ".join(command(scene, "status").split())


def test_explain_shows_the_priority_of_a_request(scene: Scene) -> None:
    output = command(scene, "explain", "GET", "http://a/priority/x", "--listener", "web", "-H", "X-Priority: 12")
    assert "9 (from {header.X-Priority})" in output


# ---- workers that stop or are replaced


@pytest.mark.ci
def test_a_killed_worker_blocks_no_queue_and_its_successor_knows_resting_backends(
    scene: Scene, backends: Backends, clients: Clients
) -> None:
    assert refuse(scene, backends, "kept", 300).status == 200
    assert refuse(scene, backends, "killed", 2, "POST").status == 429
    waiting = [clients.send("killed", "waits") for _ in range(40)]
    before = scene.daemon.workers()
    os.kill(before[0], signal.SIGKILL)
    assert sum(talk.more() for talk in waiting) >= 10
    assert eventually(lambda: scene.daemon.workers().get(0, before[0]) != before[0])
    assert eventually(lambda: scene.metric("balancer_worker_up") == WORKERS)
    assert {scene.ask("web", "/kept/x").status for _ in range(40)} == {200}
    assert backends.count(0, "kept") == 1


@pytest.mark.ci
def test_waiting_requests_survive_a_reload_with_fewer_workers_and_an_upgrade(
    scene: Scene, backends: Backends, clients: Clients
) -> None:
    clients.occupy(backends, "reloaded")
    waiting = [clients.send("reloaded", "waits") for _ in range(12)]
    assert clients.have_waited("reloaded", 12)
    file = yaml.safe_load(scene.daemon.config_path.read_text()) | {"workers": 2}
    unused = {"address": backends.addresses[1], "weight": 0}  # the pool gets another first backend
    file["pools"]["reloaded"]["backends"].insert(0, unused)
    scene.daemon.write(file)
    assert reloads.by_request(scene.daemon).ok
    waiting += [clients.send("reloaded", "waits") for _ in range(4)]
    assert backends.serve(8) == ["first"] + ["waits"] * 7
    assert upgrade(scene.daemon)[0] == 200
    waiting += [clients.send("reloaded", "waits") for _ in range(4)]
    assert backends.serve(13) == ["waits"] * 13
    assert {talk.response().status for talk in waiting} == {200}
