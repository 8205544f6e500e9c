"""The queue of a pool and the rests of backends, with a real daemon and four workers.

The tests hold each request at its backend until they release it, so they assert orders and counts, not speed.
"""

import os
import queue
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons import reloads
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.daemons.upgrades import upgrade

WORKERS = 4
# A worker that gets no CPU time for 40 ms loses its turn. On a loaded machine, this share of the turns may go wrong.
LOST_TURNS = 0.25
LIMITED = ("order", "fair", "priority", "full", "gone", "tcp", "reloaded", "measured")
RESTING = ("pair", "post", "short", "long", "backup", "relief", "kept", "killed")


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

    def send(self, pool: str, name: object, *fields: str, listener: str = "web") -> Talk:
        talk = self._stack.enter_context(self._scene.connect(listener))
        return talk.send(request(f"/{pool}/held?{name}", *fields))

    def occupy(self, backends: Backends, pool: str, listener: str = "web") -> None:
        """Take the only place of a pool."""
        self.send(pool, "first", "Connection: close", listener=listener)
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
    pools["fair"]["fair_by"] = "{header.X-Key}"
    pools["full"] |= {"fair_by": "{header.X-Key}", "queue_max": 3}
    resting = {"respect_retry_after": "10m", "queue_timeout": "1m", "retry": {}, "outlier_detection": {}}
    pools |= {
        name: resting | {"backends": [one, two] if name in ("pair", "post", "kept") else [one]} for name in RESTING
    }
    pools["backup"]["backends"].append({"address": two, "backup": True})
    pools["second"] = {"backends": [two]}
    routes = {name: {"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in pools}
    routes["priority"]["priority"] = "{header.X-Priority}"
    routes["measured"]["access_log"] = {"fields": ["all", "queue_ms"]}
    routes["relief"]["fallback"] = "second"
    listeners = {"web": {"bind": "127.0.0.1:0", "http2": True}, "tcp": {"bind": "127.0.0.1:0", "tcp": "tcp"}}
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


def test_requests_are_served_in_the_order_of_their_arrival_over_all_workers(
    backends: Backends, clients: Clients
) -> None:
    clients.occupy(backends, "order")
    groups, size = 4, 8
    for group in range(groups):
        for _ in range(size):
            clients.send("order", group)
        assert clients.have_waited("order", (group + 1) * size)
        time.sleep(0.02)  # the order is only promised for requests that arrive more than 10 ms apart
    served = backends.serve(1 + groups * size)[1:]
    too_early = sum(name > min(served[turn:]) for turn, name in enumerate(served))
    assert too_early <= LOST_TURNS * len(served), served


def test_twenty_other_clients_overtake_a_client_that_has_500_queued_requests(scene: Scene, backends: Backends) -> None:
    with ExitStack() as stack:
        clients = Clients(scene, stack)
        clients.occupy(backends, "fair")
        for _ in range(500):
            clients.send("fair", "greedy", "X-Key: greedy")
        assert clients.have_waited("fair", 500)
        for number in range(20):
            clients.send("fair", "modest", f"X-Key: {number}")
        assert clients.have_waited("fair", 520)
        served = backends.serve(2 + round(20 / (1 - LOST_TURNS)))
        assert served.count("modest") == 20, served
        _, released = backends.held.get(timeout=PATIENCE)
        backends.origins[0].on("/fair/held", lambda talk, _: bool(talk.send(ok())))
    released.set()


def test_a_request_can_set_its_priority_within_bounds(backends: Backends, clients: Clients) -> None:
    clients.occupy(backends, "priority")
    for name, values in (("low", ("-1", "-99")), ("usual", ("urgent", "1e3")), ("high", ("1", "999"))):
        for value in values * 4:
            clients.send("priority", name, f"X-Priority: {value}")
    assert clients.have_waited("priority", 24)
    served = backends.serve(25)[1:]
    turns = {name: sum(turn for turn, each in enumerate(served) if each == name) for name in served}
    assert turns["high"] < turns["usual"] < turns["low"], served


def test_a_full_queue_refuses_requests_of_the_client_that_has_queued_the_most(
    scene: Scene, backends: Backends, clients: Clients
) -> None:
    clients.occupy(backends, "full")
    with Http2Client.connect(scene.daemon.address("web")) as one_worker:
        streams = [one_worker.begin("/full/held?greedy", ("x-key", "greedy")) for _ in range(4)]
        modest = one_worker.begin("/full/held?modest", ("x-key", "modest"))
        refused = [one_worker.answer(stream) for stream in streams[2:]]
        assert [(each.status, each.field("retry-after").isdigit()) for each in refused] == [(503, True)] * 2
        assert backends.serve(4) == ["first", "greedy", "modest", "greedy"]
        assert one_worker.answer(modest).status == 200


def test_queued_requests_of_disconnected_clients_reach_no_backend(
    scene: Scene, backends: Backends, clients: Clients
) -> None:
    clients.occupy(backends, "gone")
    with Http2Client.connect(scene.daemon.address("web")) as http2:
        leaves, stream = clients.send("gone", "left"), http2.begin("/gone/held?left")
        assert clients.have_waited("gone", 2)
        clients.send("gone", "stays")
        leaves.close()
        http2.reset(stream)
        assert eventually(lambda: scene.ended("web", "client_gone_in_queue") >= 2 and len(_gone(scene)) == 2)
    assert backends.serve(2) == ["first", "stays"]


def test_metrics_and_the_log_show_the_length_of_a_queue_and_the_time_in_it(
    scene: Scene, backends: Backends, clients: Clients
) -> None:
    def length() -> float:
        return scene.metric("balancer_queue_length", pool="measured")

    clients.occupy(backends, "measured")
    talks = [clients.send("measured", "waits") for _ in range(3)]
    assert eventually(lambda: length() == 3)
    talks[0].close()
    assert eventually(lambda: length() == 2)
    backends.serve(3)
    assert eventually(lambda: length() == 0)
    assert eventually(lambda: scene.metric("balancer_queue_wait_seconds_count", pool="measured") == 3)
    assert eventually(lambda: sum(line["route"] == "measured" for line in scene.log()) == 4)
    first, *others = sorted(line["queue_ms"] for line in scene.log() if line["route"] == "measured")
    assert first == 0 < others[0]
    waited = scene.metric("balancer_queue_wait_seconds_sum", pool="measured")
    assert sum(others) == pytest.approx(waited * 1000, abs=0.1)


def _gone(scene: Scene) -> list[dict[str, Any]]:
    return [line for line in scene.log() if line.get("route") == "gone"]


def test_a_queued_tcp_connection_that_was_reset_reaches_no_backend(
    scene: Scene, backends: Backends, clients: Clients
) -> None:
    first = clients.send("tcp", "first", listener="tcp")
    assert eventually(lambda: not backends.held.empty())
    leaves = clients.send("tcp", "left", listener="tcp")
    assert clients.have_waited("tcp", 1)
    clients.send("tcp", "stays", listener="tcp")
    leaves.reset()
    assert eventually(lambda: scene.ended("tcp", "client_gone_in_queue") == 1)
    assert backends.serve(1) == ["first"]
    first.close()
    assert backends.serve(1) == ["stays"]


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


def test_a_refused_post_is_not_sent_to_another_backend(scene: Scene, backends: Backends) -> None:
    response = refuse(scene, backends, "post", 300, "POST")
    assert (response.status, response.field("retry-after")) == (429, "300")


def test_a_request_waits_for_the_end_of_a_short_rest(scene: Scene, backends: Backends) -> None:
    began = time.monotonic()
    assert refuse(scene, backends, "short", 1).status == 200
    assert time.monotonic() - began >= 1.0


def test_during_a_long_rest_clients_get_the_remaining_time_in_retry_after(scene: Scene, backends: Backends) -> None:
    began = time.monotonic()
    assert refuse(scene, backends, "long", 300).status == 429
    response = scene.ask("web", "/long/x")
    assert response.status == 503
    assert 300 - (time.monotonic() - began) <= int(response.field("retry-after")) <= 300
    assert scene.logged(route="long", status=503)["reason"] == "pool_resting"


@pytest.mark.parametrize("pool", ["backup", "relief"])
def test_a_backup_or_fallback_pool_serves_while_backends_are_paused_by_retry_after(
    scene: Scene, backends: Backends, pool: str
) -> None:
    assert refuse(scene, backends, pool, 300).status == 200
    assert scene.ask("web", f"/{pool}/x").status == 200
    assert (backends.count(0, pool), backends.count(1, pool)) == (1, 2)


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
