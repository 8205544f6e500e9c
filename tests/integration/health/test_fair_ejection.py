"""A server is ejected only for its own errors: not for a page that fails on all servers, and not for its clients."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.daemons.scripted import CutError, Message, Origin, Scene, Talk, eventually, ok, request

Ask = Callable[[Scene, str], None]


class Server:
    """One of two equal servers. While `dead` is set, it answers every request with status 500."""

    def __init__(self) -> None:
        self.origin = Origin()
        self.origin.fallback = self._answer
        self.dead = False
        self.delay = 0.0

    def _answer(self, talk: Talk, message: Message) -> bool:
        page = message.target.rpartition("/")[2].partition("?")[0]
        if self.dead or page == "error":
            return bool(talk.send(ok(b"", status="500 Internal Server Error")))
        if page == "pace":
            time.sleep(self.delay)
        if page == "crash":
            talk.reset()
            return False
        if page == "silent":
            return bool(talk.more()) and False
        if page == "events":
            talk.send("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n: hello\n\n")
            return bool(talk.more()) and False
        return bool(talk.send(ok()))


PACE = "pace"
KINDS = ("error", "crash", "silent", "events", "upload")


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[Server, Server]]:
    pair = Server(), Server()
    yield pair
    for server in pair:
        server.origin.close()


@pytest.fixture(scope="module")
def scene(servers: tuple[Server, Server], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    pool = {
        "outlier_detection": {},
        "retry": {},
        "timeouts": {"first_byte": "200ms", "body_idle": "200ms"},
        "backends": [
            {"name": name, "address": f"127.0.0.1:{server.origin.port}"}
            for name, server in zip("ab", servers, strict=True)
        ],
    }
    # Only the broken pages get the short timeouts of the pool. Other pages may be late on a busy machine.
    patient = {"first_byte": "60s", "body_idle": "60s"}
    routes = [{"name": f"broken-{kind}", "match": {"path": f"/{kind}/{kind}"}, "pool": kind} for kind in KINDS]
    routes += [
        {"name": kind, "match": {"path_prefix": f"/{kind}"}, "pool": kind, "timeouts": patient}
        for kind in (*KINDS, PACE)
    ]
    scene = Scene(
        {
            "workers": 1,  # so that failures are reported in their order
            "listeners": {"plain": {"bind": "127.0.0.1:0"}},
            "routes": routes,
            "pools": {
                **dict.fromkeys(KINDS, pool),
                PACE: {**pool, "outlier_detection": {"latency": True, "window": "1s"}},
            },
        },
        tmp_path_factory.mktemp("fair"),
    )
    yield scene
    scene.close()


def ask_for(scene: Scene, kind: str) -> None:
    try:
        scene.ask("plain", f"/{kind}/{kind}")
    except CutError:
        assert kind == "events"


def begin_upload(scene: Scene, kind: str) -> None:
    """Send only a part of an upload. The server stops waiting for the rest and closes the connection."""
    with scene.connect("plain") as client:
        client.send(request(f"/{kind}/{kind}", "Content-Length: 5", method="POST") + b"ab")
        assert client.response().status == 502


def out_of_patience(talk: Talk, _: Message) -> bool:
    """Behave like a server that waits for the rest of an upload only for a short time."""
    talk.sock.settimeout(0.7)
    return bool(talk.exactly(5)) and False


@pytest.mark.ci
@pytest.mark.parametrize("kind", KINDS)
def test_only_the_server_that_fails_everything_is_ejected(
    scene: Scene, servers: tuple[Server, Server], kind: str
) -> None:
    """The two servers take turns, so one of them gets all requests for the broken page, and no others."""
    for server in servers:
        server.origin.on("/upload/upload", out_of_patience, head_only=True)
    for _ in range(6 if kind == "upload" else 12):
        (begin_upload if kind == "upload" else ask_for)(scene, kind)
        assert scene.ask("plain", f"/{kind}/other").status == 200
    assert scene.metric("balancer_ejections_detected_total", pool=kind) == 0  # a worker has told all by its answer
    servers[0].dead = True
    try:
        assert eventually(lambda: scene.ask("plain", f"/{kind}/one").status and found(scene, kind))
    finally:
        servers[0].dead = False
    assert found(scene, kind) == [("backend.ejected", "a")]


@pytest.mark.ci
def test_a_server_that_becomes_much_slower_than_the_other_gets_few_requests(
    scene: Scene, servers: tuple[Server, Server]
) -> None:
    def slowed() -> bool:
        return any(event["backend"] == "a" for event in scene.daemon.events("backend.slowed"))

    def ask_until_slowed(_: int) -> bool:
        return eventually(lambda: scene.ask("plain", "/pace/pace").status == 200 and slowed(), 60.0)

    # In a pair, a backend is compared with its own past. Its first times are learned after a report and a window.
    learned = time.monotonic() + 2.5
    assert eventually(lambda: all(scene.ask("plain", "/pace/pace") for _ in range(20)) and time.monotonic() > learned)
    servers[0].delay = 0.15
    with ThreadPoolExecutor(8) as clients:
        assert all(clients.map(ask_until_slowed, range(8)))
    before = len(servers[0].origin.seen("/pace/pace"))
    for _ in range(20):
        scene.ask("plain", "/pace/pace")
    assert len(servers[0].origin.seen("/pace/pace")) - before <= 5, "it had ten of twenty before"


def found(scene: Scene, pool: str) -> list[tuple[str, str]]:
    names = ("backend.ejected", "backend.ejection_detected")
    return [
        (one["event"], one["backend"]) for one in scene.daemon.events() if one["event"] in names and one["pool"] == pool
    ]
