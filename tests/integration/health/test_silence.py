"""A backend that stops answering gets only single requests, long before any timeout, until it answers again."""

import http.client
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, request

AT_ONCE = 16
TRIALS_MAX = 6  # trials in the first minute, much longer than any test here
SOON = PATIENCE / 2  # less than `first_byte`, so no request has timed out yet


class Backend:
    """A backend that answers at once. While `goes_on` is not set, its answers wait for this event.

    If `loses` is True, these answers wait until the end of the test. Answers to long polls always do.
    """

    def __init__(self) -> None:
        self.origin = Origin()
        self.origin.fallback = self._script
        self.origin.on("/poll", self._poll)
        self.served = 0
        self.loses = False
        self.goes_on = threading.Event()
        self.goes_on.set()
        self.over = threading.Event()

    def _script(self, talk: Talk, message: Message) -> bool:
        self.served += 1
        if not self.goes_on.is_set():
            (self.over if self.loses else self.goes_on).wait(PATIENCE)
        return bool(talk.send(ok()))

    def _poll(self, talk: Talk, message: Message) -> bool:
        self.over.wait(PATIENCE)
        return bool(talk.send(ok()))

    def close(self) -> None:
        self.goes_on.set()
        self.over.set()
        self.origin.close()


class World:
    """Two backends behind a balancer with one worker and default settings for silence."""

    def __init__(self, folder: Path) -> None:
        self.backends = [Backend(), Backend()]
        addresses = [f"127.0.0.1:{backend.origin.port}" for backend in self.backends]
        pool = {
            "backends": [{"name": f"b{number}", "address": address} for number, address in enumerate(addresses)],
            "retry": "off",
            "outlier_detection": {},
        }
        self.scene = Scene(
            {
                "workers": 1,
                "listeners": {"plain": {"bind": "127.0.0.1:0"}},
                "routes": [{"name": "all", "pool": "app"}],
                "pools": {"app": pool},
            },
            folder,
        )
        self.clients = ExitStack()

    def send(self, target: str = "/") -> None:
        """Send a request, and do not wait for its answer."""
        self.clients.enter_context(self.scene.connect("plain")).send(request(target))

    def silences(self) -> float:
        return sum(self.scene.metric("balancer_backend_silences_total", backend=name) for name in ("b0", "b1"))

    def shares_evenly(self) -> bool:
        """Whether each backend gets half of the next requests, give or take one."""
        before = [backend.served for backend in self.backends]
        assert [self.scene.ask("plain").status for _ in range(10)] == [200] * 10
        return all(4 <= backend.served - count <= 6 for backend, count in zip(self.backends, before, strict=True))

    def close(self) -> None:
        self.clients.close()
        self.scene.close()
        for backend in self.backends:
            backend.close()


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    made = World(tmp_path)
    yield made
    made.close()


def test_a_hanging_backend_gets_only_single_requests_until_it_answers(world: World) -> None:
    hanging, other = world.backends
    assert world.shares_evenly()
    hanging.goes_on.clear()
    earlier = hanging.served + other.served
    with ThreadPoolExecutor(2 * AT_ONCE) as clients:
        waiting = [clients.submit(world.scene.ask, "plain") for _ in range(AT_ONCE)]
        assert eventually(lambda: hanging.served + other.served == earlier + AT_ONCE and world.silences() >= 1)
        before = hanging.served, other.served
        waiting += [clients.submit(world.scene.ask, "plain") for _ in range(AT_ONCE)]
        assert eventually(lambda: hanging.served + other.served == sum(before) + AT_ONCE)
        assert hanging.served - before[0] <= TRIALS_MAX
        assert "backend.fell_silent" in world.scene.daemon.stderr
        hanging.goes_on.set()
        assert [each.result(PATIENCE).status for each in waiting] == [200] * 2 * AT_ONCE
    assert eventually(world.shares_evenly)


@pytest.mark.ci
def test_a_backend_that_lost_requests_for_a_moment_is_used_again_soon(world: World) -> None:
    """The backend never answers the requests of that moment, and their timeouts are much longer than the test."""
    hanging = world.backends[0]
    hanging.loses = True
    hanging.goes_on.clear()
    for _ in range(AT_ONCE):
        world.send()
    assert eventually(lambda: world.silences() >= 1)
    before = hanging.served

    def has_lost_a_trial() -> bool:
        world.send()
        return eventually(lambda: hanging.served > before, 1.0)  # on a busy machine, no trial may be due yet

    assert eventually(has_lost_a_trial)
    hanging.goes_on.set()
    assert eventually(world.shares_evenly, SOON)


@pytest.mark.ci
def test_long_polls_at_all_backends_do_not_move_other_requests(world: World) -> None:
    for _ in range(20):
        world.send("/poll")
    assert eventually(lambda: [len(backend.origin.seen("/poll")) for backend in world.backends] == [10, 10])
    assert world.scene.ask("plain").status == 200
    assert eventually(world.shares_evenly, SOON)
    assert world.silences() == 0


@pytest.mark.ci
def test_if_the_checks_of_a_backend_get_no_answer_its_waiting_requests_move(tmp_path: Path) -> None:
    """The request is sent to another backend only if it changes nothing. A drain does not cause this."""
    hanging, other = Backend(), Backend()
    hanging.goes_on.clear()
    hanging.loses = True
    for backend in (hanging, other):
        for path in ("/healthz", "/quick"):
            backend.origin.on(path, lambda talk, _: bool(talk.send(ok())))
    pool = {
        "backends": [
            {"name": "bad", "address": f"127.0.0.1:{hanging.origin.port}"},
            {"name": "good", "address": f"127.0.0.1:{other.origin.port}", "backup": True},
        ],
        "health_check": {"path": "/healthz", "interval": "50ms", "fast_interval": "50ms", "timeout": "1s"},
        "retry": {},
    }
    config = {"listeners": {"plain": {"bind": "127.0.0.1:0"}}, "routes": [{"name": "all", "pool": "app"}]}
    scene = Scene({**config, "pools": {"app": pool}}, tmp_path)
    with ExitStack() as stack:
        for end in (other.close, hanging.close, scene.close):
            stack.callback(end)
        get, post = (stack.enter_context(scene.connect("plain")) for _ in range(2))
        get.send(request("/get"))
        post.send(request("/post", method="POST"))
        assert eventually(lambda: hanging.served == 2)
        admin = stack.enter_context(closing(http.client.HTTPConnection(*scene.daemon.admin_address, timeout=PATIENCE)))
        json_type = {"Content-Type": "application/json"}
        admin.request("PATCH", "/api/v1/pools/app/backends/bad", '{"state": "drain"}', json_type)
        assert admin.getresponse().status == 200
        assert eventually(lambda: scene.ask("plain", "/quick").status == 200 and bool(other.origin.seen("/quick")))
        assert not other.origin.seen("/get")
        hanging.origin.on("/healthz", lambda talk, _: talk.more() and False)
        assert get.response().status == 200
        assert other.origin.seen("/get")
        assert scene.metric("balancer_retries_total", reason="backend_unhealthy") == 1
        hanging.over.set()
        assert post.response("POST").status == 200
        assert not other.origin.seen("/post")
