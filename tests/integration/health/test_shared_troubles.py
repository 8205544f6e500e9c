"""Troubles that touch several or all backends. The protections of a pool must not make them worse."""

import json
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from balancer.health.pool_standings import SESSION_GRACE
from tests.support.daemons.queries import get
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.running.tiers import others_in_ci

DROP = 0  # instead of a status: the connection ends without a response
SOON = 5.0  # seconds; less than an ejection or a slow start lasts
CHECK = {"path": "/healthz", "interval": "200ms", "fast_interval": "50ms", "timeout": "5s"}
LONG = {"base_ejection": "10m", "max_ejection": "10m"}
POOLS: dict[str, tuple[int, dict[str, Any]]] = {  # the number of backends, and the settings
    "restart-checked": (4, {"health_check": CHECK, "slow_start": "30s"}),
    **{name: (4, {"slow_start": "30s"}) for name in ("restart", "outage", "outage-spreads")},
    **{f"record-{method}-{status}": (3, {}) for method in ("GET", "POST") for status in (503, DROP)},
    **{f"cart-{method}": (3, {}) for method in ("GET", "POST")},
    **{f"crash-{connections}": (6, {}) for connections in ("new", "reused")},
    "crash-hedged": (6, {"hedge": "20ms"}),
    "racks": (20, {}),
    **{f"stopping-{method}": (2, {"health_check": CHECK}) for method in ("DELETE", "GET")},
    "hanging-DELETE": (2, {"health_check": {**CHECK, "timeout": "1s"}}),
    # Without retries there are no early trials, so only the overload can end this ejection.
    "overload": (2, {"retry": "off", "outlier_detection": LONG}),
    "sessions": (3, {"sticky": "cookie", "outlier_detection": LONG}),
    "spare": (3, {"sticky": "cookie"}),
    "trials": (2, {"outlier_detection": LONG}),
    "cart-500": (2, {}),
    "cart-dropped": (2, {}),
    "sorry": (1, {}),
}
Answer = Callable[["Backend", Message], int]


class Backend:
    """Answers with its name and the status of `answer`. Its port refuses connections while it is stopped."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.answer: Answer = lambda *_: 200
        self._reserved = socket.socket()
        self._reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        self._reserved.bind(("127.0.0.1", 0))
        self.port: int = self._reserved.getsockname()[1]
        self.start()

    def start(self) -> None:
        self._origin = Origin(port=self.port)
        self._origin.fallback = self._script

    def stop(self) -> None:
        self._origin.close()

    def close(self) -> None:
        self.stop()
        self._reserved.close()

    def _script(self, talk: Talk, message: Message) -> bool:
        status = self.answer(self, message)
        return status != DROP and bool(talk.send(ok(self.name.encode(), status=f"{status} Status")))


class Site:
    """One pool with its own listener."""

    def __init__(self, scene: Scene, name: str, backends: list[Backend]) -> None:
        self.scene, self.name, self.backends = scene, name, backends
        self._pages = count()

    def answer_with(self, answer: Answer) -> None:
        for backend in self.backends:
            backend.answer = answer

    def ask(self, target: str = "", method: str = "GET") -> tuple[int, str]:
        """Return the status and the body. The default target is a new page each time."""
        page = "".join(chr(ord("a") + int(digit)) for digit in str(next(self._pages)))
        answer = self.scene.ask(self.name, target or f"/page/{page}", method=method)
        return answer.status, answer.body.decode()

    def served_by(self, requests: int) -> Counter[str]:
        """Send requests that must all succeed, and count them by backend."""
        answers = [self.ask() for _ in range(requests)]
        assert {status for status, _ in answers} == {200}
        return Counter(name for _, name in answers)

    def is_up(self, backend: Backend) -> bool:
        return self.scene.metric("balancer_backend_up", pool=self.name, backend=backend.name) == 1

    def events(self, name: str) -> list[dict[str, Any]]:
        return [event for event in self.scene.daemon.events(name) if event["pool"] == self.name]

    def problems(self) -> dict[str, str]:
        """The texts that `balancer status` shows for the pool, by kind."""
        status = json.loads(get(self.scene.daemon.admin_address, "/api/v1/status")[1])
        return {each["kind"]: each["text"] for each in status["problems"] if each.get("pool") == self.name}


def _scene(backends: dict[str, list[Backend]], workers: int, folder: Path) -> Scene:
    pools = {}
    for name, members in backends.items():
        entries: list[dict[str, Any]] = [{"name": each.name, "address": f"127.0.0.1:{each.port}"} for each in members]
        entries[-1]["backup"] = name.startswith(("crash", "spare"))
        pools[name] = {"backends": entries, "retry": {}, "outlier_detection": {}, **POOLS[name][1]}
    routes = [
        {"name": name, "pool": name, **({"fallback": "sorry"} if name.startswith(("record", "cart")) else {})}
        for name in pools
    ]
    listeners = {name: {"bind": "127.0.0.1:0", "routes": [name]} for name in pools}
    return Scene({"workers": workers, "listeners": listeners, "routes": routes, "pools": pools}, folder)


@pytest.fixture(scope="module", params=others_in_ci([1, 2]), ids="{} workers".format)
def sites(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Site]]:
    with ExitStack() as stack:
        backends = {
            name: [stack.enter_context(closing(Backend(f"{name}-{number}"))) for number in range(size)]
            for name, (size, _) in POOLS.items()
        }
        scene = stack.enter_context(closing(_scene(backends, request.param, tmp_path_factory.mktemp("shared"))))
        yield {name: Site(scene, name, members) for name, members in backends.items()}
        assert "Traceback" not in scene.daemon.stderr


@pytest.mark.parametrize("pool", others_in_ci(["restart-checked", "restart"]))
def test_a_rolling_restart_does_not_move_the_traffic_to_the_last_backend(sites: dict[str, Site], pool: str) -> None:
    site = sites[pool]

    def restart(backend: Backend) -> None:
        backend.stop()
        assert eventually(lambda: site.served_by(8) and not site.is_up(backend))
        backend.start()
        assert eventually(lambda: backend.name in site.served_by(8) and site.is_up(backend), SOON)

    assert eventually(lambda: all(map(site.is_up, site.backends)))
    for backend in site.backends[:3]:
        restart(backend)
    shares = site.served_by(100)
    assert len(shares) == 4
    assert max(shares.values()) <= 50


@pytest.mark.parametrize("pool", others_in_ci(["outage-spreads", "outage"]))
def test_all_backends_serve_at_once_after_a_shared_outage(sites: dict[str, Site], pool: str) -> None:
    site = sites[pool]
    site.served_by(20)
    if pool == "outage-spreads":
        site.backends[0].answer = lambda *_: 500
        assert eventually(lambda: site.ask() and site.events("backend.ejected"))
    site.answer_with(lambda *_: 500)
    assert {site.ask()[0] for _ in range(80)} == {500}
    assert eventually(lambda: site.ask() and all(map(site.is_up, site.backends)), SOON)
    assert len(site.events("backend.returned")) == len(site.events("backend.ejected"))
    assert {event["cause"] for event in site.events("backend.returned")} <= {"others_fail"}
    site.answer_with(lambda *_: 200)
    shares = site.served_by(100)
    assert min(shares[backend.name] for backend in site.backends) >= 15, shares


@pytest.mark.parametrize("status", others_in_ci([503, DROP]))
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_one_bad_record_sends_no_other_record_to_the_fallback(sites: dict[str, Site], method: str, status: int) -> None:
    site = sites[f"record-{method}-{status}"]
    site.answer_with(lambda _, message: status if message.target == "/item/666" else 200)
    names = {backend.name for backend in site.backends}
    for in_a_row in (1, 1, 1, 20, 1):
        for _ in range(in_a_row):
            site.ask("/item/666", method)
        assert {site.ask(f"/item/{number}", method) for number in range(12)} == {(200, name) for name in names}
    assert not site.events("backend.ejected")


@pytest.mark.parametrize(("method", "seconds"), [("GET", 0.0), pytest.param("POST", SOON, marks=pytest.mark.ci)])
def test_the_maintenance_page_ends_with_the_outage(sites: dict[str, Site], method: str, seconds: float) -> None:
    """A GET asks a backend first. A POST cannot be retried, so only one per second does."""
    site, sorry = sites[f"cart-{method}"], (200, "sorry-0")
    site.answer_with(lambda _, message: 503 if message.target == "/cart" else 200)
    assert eventually(lambda: [site.ask("/cart", method) for _ in range(20)] == [sorry] * 20)
    site.answer_with(lambda *_: 200)
    assert eventually(lambda: sorry not in [site.ask("/cart", method) for _ in range(20)], seconds)


def test_the_fallback_serves_while_all_backends_answer_500_to_all_pages(sites: dict[str, Site]) -> None:
    site = sites["cart-500"]
    site.served_by(4)
    site.answer_with(lambda *_: 500)
    assert eventually(lambda: {site.ask() for _ in range(20)} == {(200, "sorry-0")}, SOON)
    site.answer_with(lambda *_: 200)
    assert "sorry-0" not in site.served_by(4)


def test_the_fallback_serves_rare_pages_too_while_all_backends_drop_requests(sites: dict[str, Site]) -> None:
    site = sites["cart-dropped"]
    site.answer_with(lambda *_: DROP)
    for _ in range(3):
        assert eventually(lambda: {site.ask("/") for _ in range(20)} == {(200, "sorry-0")}, SOON)
        assert site.ask() == (200, "sorry-0")


@pytest.mark.parametrize("connections", ["new", "reused", "hedged"])
def test_a_request_that_crashes_its_backend_ends_only_two_of_them(sites: dict[str, Site], connections: str) -> None:
    site, crashed, copied = sites[f"crash-{connections}"], [], threading.Event()

    def answer(backend: Backend, message: Message) -> int:
        if message.target != "/report":
            return 200
        crashed.append(backend.name)
        if connections == "hedged" and len(crashed) == 1:
            copied.wait(PATIENCE)
        copied.set()
        backend.stop()
        return DROP

    site.answer_with(answer)
    if connections == "reused":
        site.served_by(40)
    assert site.ask("/report")[0] == 502
    assert len(crashed) == 2
    assert len(site.served_by(20)) == 3


def test_no_request_fails_if_the_first_half_of_a_pool_refuses_connections(sites: dict[str, Site]) -> None:
    site = sites["racks"]
    for backend in site.backends[:10]:
        backend.stop()
    site.served_by(36)


@pytest.mark.ci
@pytest.mark.parametrize("pool", others_in_ci(["stopping-DELETE", "stopping-GET", "hanging-DELETE"]))
def test_a_backend_that_begins_to_fail_its_checks_finishes_its_request(sites: dict[str, Site], pool: str) -> None:
    """Checks that get 503 show that the backend still works. And a DELETE must never run at two backends at once."""
    site, (trouble, method), done = sites[pool], pool.split("-"), threading.Event()
    received: list[Backend] = []

    def answer(backend: Backend, message: Message) -> int:
        if message.target == "/projects/7":
            received.append(backend)
        if backend not in received[:1]:
            return 200
        if message.target == "/healthz" and trouble == "stopping":
            return 503
        done.wait(PATIENCE)
        return 200

    site.answer_with(answer)
    assert eventually(lambda: all(map(site.is_up, site.backends)))
    with site.scene.connect(pool) as client:
        try:
            client.send(request("/projects/7", method=method))
            assert eventually(lambda: received and not site.is_up(received[0]))
            assert not eventually(lambda: len(received) > 1, 0.3)
        finally:
            done.set()
        response = client.response()
    assert (response.status, [response.body.decode()]) == (200, [backend.name for backend in received])


@pytest.mark.ci
def test_an_overloaded_backend_gives_traffic_back_to_an_ejected_one(sites: dict[str, Site]) -> None:
    site, one_at_a_time, returned = sites["overload"], threading.Lock(), threading.Event()
    ejected, survivor = site.backends

    def slowly(*_: object) -> int:
        with one_at_a_time:
            returned.wait(0.05)
        return 200

    def ask() -> None:
        if ejected.name in site.served_by(1):
            returned.set()

    ejected.answer = lambda *_: 500
    assert eventually(lambda: site.ask() and not site.is_up(ejected))
    assert eventually(lambda: all(site.ask() == (200, survivor.name) for _ in range(20)))
    ejected.answer = lambda *_: 200
    end = time.monotonic() + 0.5  # workers learn the usual response time from samples
    while time.monotonic() < end:
        assert site.served_by(150) == {survivor.name: 150}
    assert not site.events("pool.protections_suspended")
    survivor.answer = slowly
    with ThreadPoolExecutor(200) as clients:  # they arrive twice as fast as the survivor serves
        asked = [clients.submit(ask) for _ in range(200) if not returned.wait(0.025)]
    assert [each.exception() for each in asked] == [None] * len(asked)
    assert returned.is_set()
    assert eventually(lambda: site.events("pool.protections_suspended"))
    assert site.events("pool.protections_suspended")[0]["backends"] == ejected.name
    assert eventually(lambda: site.is_up(ejected))
    assert eventually(lambda: any("backends were overloaded" in text for text in site.problems().values()))


@pytest.mark.ci
def test_trials_end_a_long_ejection_early_and_no_client_notices_them(sites: dict[str, Site]) -> None:
    site, asked = sites["trials"], []
    backend = site.backends[0]

    def fail(*_: object) -> int:
        asked.append(time.monotonic())
        return 503

    backend.answer = fail
    assert eventually(lambda: site.served_by(4) and not site.is_up(backend))
    before = len(asked)
    assert eventually(lambda: site.served_by(4) and len(asked) >= before + 2)
    assert not site.is_up(backend)
    backend.answer = lambda *_: 200
    assert eventually(lambda: site.served_by(4) and site.is_up(backend))


def test_sessions_return_from_the_backup_after_a_short_outage(sites: dict[str, Site]) -> None:
    site = sites["spare"]
    *regular, backup = site.backends
    until = time.monotonic() + 3 * PATIENCE
    while True:
        first = site.scene.ask(site.name, "/")
        cookie = "Cookie: " + first.field("set-cookie").partition(";")[0]
        began = time.monotonic()
        for backend in regular:
            backend.stop()
        assert eventually(lambda: site.served_by(20) and not any(map(site.is_up, regular)))
        during = site.scene.ask(site.name, "/", cookie)
        for backend in regular:
            backend.start()
        after = site.scene.ask(site.name, "/", cookie)
        if time.monotonic() < began + SESSION_GRACE or time.monotonic() > until:
            break
        # The machine was so busy that the outage was no short one.
        assert eventually(lambda: site.served_by(20) and all(map(site.is_up, regular)))
    assert (during.body.decode(), during.field("set-cookie")) == (backup.name, "")
    assert after.body == first.body


@pytest.mark.ci
def test_an_ejected_backend_keeps_its_sessions_for_a_few_seconds(sites: dict[str, Site]) -> None:
    site = sites["sessions"]
    first = site.scene.ask(site.name, "/")
    cookie = "Cookie: " + first.field("set-cookie").partition(";")[0]
    (home,) = (backend for backend in site.backends if backend.name == first.body.decode())

    def server() -> str:
        return site.scene.ask(site.name, "/", cookie, method="POST").body.decode()

    home.answer = lambda *_: 503
    before_ejection = time.monotonic()
    assert eventually(lambda: site.served_by(6) and not site.is_up(home))
    assert eventually(lambda: server() != home.name)
    assert time.monotonic() - before_ejection >= SESSION_GRACE
