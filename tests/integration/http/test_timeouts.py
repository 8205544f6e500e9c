"""Each timeout ends one part of an exchange in time. The client gets the right answer, and the log the right reason."""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from inspect import signature
from pathlib import Path

import pytest

from tests.support.daemons.scripted import (
    CutError,
    Message,
    Origin,
    Scene,
    Talk,
    elapsed_since,
    eventually,
    full_backlog,
    ok,
    request,
)

SLACK = 2.5  # additional seconds for a busy machine; all other timeouts in these tests are longer
BIG = 24 * 1024 * 1024  # bytes; more than fits into the buffers between a backend and a client that does not read


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    with Origin() as origin:
        yield origin


@pytest.fixture(scope="module")
def filtered() -> Iterator[int]:
    """A port whose packets are dropped, so that connecting never ends."""
    with full_backlog() as port:
        yield port


@contextmanager
def new_scene(origin: Origin, filtered: int, folder: Path) -> Iterator[Scene]:
    backends = [f"127.0.0.1:{origin.port}"]
    idle = {"keepalive": {"idle": "300ms"}}
    bind = {"bind": "127.0.0.1:0"}

    def own(name: str, pool: str, **timeouts: str) -> dict[str, object]:
        return {"name": f"own-{name}", "match": {"path": f"/own/{name}"}, "pool": pool, "timeouts": timeouts}

    scene = Scene(
        {
            "listeners": {
                "plain": bind,
                "pulse": bind,
                "head": {**bind, "timeouts": {"head": "700ms"}},
                "body": {**bind, "timeouts": {"body_idle": "600ms"}},
                "idle": {**bind, "timeouts": {"keepalive_idle": "500ms", "head": "3s"}},
                "send": {**bind, "timeouts": {"send": "500ms"}},
                "asks": {**bind, "timeouts": {"send": "500ms"}},
            },
            "routes": [
                {"name": "connect", "match": {"path_prefix": "/connect"}, "pool": "unreachable"},
                {"name": "first", "match": {"path_prefix": "/first"}, "pool": "first"},
                {"name": "idle", "match": {"path_prefix": "/idle"}, "pool": "idle"},
                {"name": "timed", "match": {"path_prefix": "/timed"}, "pool": "web", "timeout": "600ms"},
                {
                    "name": "timed-connect",
                    "match": {"path_prefix": "/never"},
                    "pool": "slow-connect",
                    "timeout": "400ms",
                },
                {"name": "attempt", "match": {"path_prefix": "/attempt"}, "pool": "attempt"},
                {"name": "tunnel", "match": {"path_prefix": "/tunnel"}, "pool": "tunnel"},
                own("longer", "first", first_byte="8s"),
                own("first", "web", first_byte="400ms"),
                own("idle", "web", body_idle="400ms"),
                own("attempt", "web", attempt="400ms"),
                own("connect", "slow-connect", connect="400ms"),
                {"name": "pulse", "match": {"path": "/pulse"}, "respond": {"status": 204}, "access_log": "off"},
                {"name": "all", "pool": "web"},
            ],
            "pools": {
                "web": {"backends": backends, **idle},
                "unreachable": {"backends": [f"127.0.0.1:{filtered}"], "timeouts": {"connect": "400ms"}},
                "slow-connect": {"backends": [f"127.0.0.1:{filtered}"]},
                "first": {"backends": backends, "timeouts": {"first_byte": "500ms"}, **idle},
                "idle": {"backends": backends, "timeouts": {"body_idle": "400ms"}, **idle},
                "attempt": {"backends": backends, "timeouts": {"attempt": "500ms"}, **idle},
                "tunnel": {"backends": backends, "tunnel_idle": "600ms", **idle},
            },
        },
        folder,
    )
    try:
        yield scene
        scene.assert_at_rest()
    finally:
        scene.close()


@pytest.fixture(scope="module")
def scene(origin: Origin, filtered: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    with new_scene(origin, filtered, tmp_path_factory.mktemp("timeouts")) as scene:
        yield scene


# All these tests wait at the same time. One after the other, they would take most of a minute.
_scenarios: list[Callable[..., None]] = []
Running = dict[Callable[..., None], "Future[None]"]


REPEATS = 3
LATE = 0.1  # seconds; the shortest difference between a pause and a timeout in these tests is 0.2 s


class Lateness(threading.Thread):
    """Measures the longest delay after which this process or the worker continued."""

    def __init__(self, client: Talk) -> None:
        super().__init__(daemon=True)
        self._client = client
        self.worst = 0.0
        self.over = threading.Event()

    def run(self) -> None:
        began = time.monotonic()
        while not self.over.wait(0.02):
            self._client.send(request("/pulse")).response()
            self.worst = max(self.worst, time.monotonic() - began - 0.02)
            began = time.monotonic()


@contextmanager
def measured(scene: Scene) -> Iterator[Lateness]:
    with scene.connect("pulse") as client:
        measure = Lateness(client)
        measure.start()
        try:
            yield measure
        finally:
            measure.over.set()
            measure.join()


@pytest.fixture(scope="module")
def lateness(scene: Scene) -> Iterator[Lateness]:
    """Measure delays while the scenarios run."""
    with measured(scene) as measure:
        yield measure


@pytest.fixture(scope="module")
def running(scene: Scene, origin: Origin, lateness: Lateness) -> Iterator[Running]:
    """Start all scenarios of this module."""
    with ThreadPoolExecutor(len(_scenarios)) as pool:
        yield {scenario: begin(pool, scenario, scene, origin) for scenario in _scenarios}


def begin(pool: ThreadPoolExecutor, scenario: Callable[..., None], scene: Scene, origin: Origin) -> "Future[None]":
    fixtures = {"scene": scene, "origin": origin}
    return pool.submit(scenario, **{name: fixtures[name] for name in signature(scenario).parameters})


def together(scenario: Callable[..., None]) -> Callable[[Running, Lateness, int, Path], None]:
    """Let a test run at the same time as the others. It may use the fixtures `scene` and `origin`.

    On a busy machine, the client, the backend or the worker can be late. Then a failed scenario runs again alone, and
    only the last result counts. It gets a new daemon, because it would find its own lines in the old log.
    """
    _scenarios.append(scenario)

    def test(running: Running, lateness: Lateness, filtered: int, tmp_path: Path) -> None:
        error = running[scenario].exception()
        if error is not None:
            wait(running.values())  # also for the end of the delay that may have caused the error
        for repeat in range(REPEATS):
            if error is None or lateness.worst < LATE:
                break
            (folder := tmp_path / str(repeat)).mkdir()
            with (
                Origin() as origin,
                new_scene(origin, filtered, folder) as scene,
                measured(scene) as lateness,
                ThreadPoolExecutor(1) as pool,
            ):
                error = begin(pool, scenario, scene, origin).exception()
        if error is not None:
            raise error

    test.__doc__ = scenario.__doc__
    return test


def silent(talk: Talk, _: Message) -> None:
    """Send nothing until the other side closes the connection."""
    talk.rest()


def trickle_until_answer(client: Talk, piece: bytes) -> bytes:
    """Send `piece` again and again until the other side closes the connection. Return what it sent."""
    got: list[bytes] = []
    reader = threading.Thread(target=lambda: got.append(client.rest()[0]))
    reader.start()
    while reader.is_alive():
        with suppress(OSError):
            client.send(piece)
        reader.join(0.05)
    return got[0]


# The client's side.


@pytest.mark.ci
@together
def test_a_head_that_arrives_too_slowly_causes_408(scene: Scene) -> None:
    start = time.monotonic()
    with scene.connect("head") as client:
        client.send("GET /trickled HTTP/1.1\r\nHost: a\r\nX-Slow: ")
        answer = trickle_until_answer(client, b"a")
    assert answer.startswith(b"HTTP/1.1 408 ")
    assert b"\r\nConnection: close\r\n" in answer
    assert 0.6 <= elapsed_since(start) < 0.7 + SLACK
    assert scene.logged(listener="head", reason="head_timeout")["status"] == 408
    assert scene.ended("head", "head_timeout") >= 1


@together
def test_a_head_that_arrives_line_by_line_has_the_same_time_limit(scene: Scene) -> None:
    start = time.monotonic()
    with scene.connect("head") as client:
        client.send("GET / HTTP/1.1\r\n")
        assert trickle_until_answer(client, b"X-A: 1\r\n").startswith(b"HTTP/1.1 408 ")
    assert elapsed_since(start) < 0.7 + SLACK


@together
def test_the_timeout_for_a_second_request_head_starts_with_its_first_byte(scene: Scene, origin: Origin) -> None:
    with scene.connect("head") as client:
        client.send(request("/a")).response()
        client.send("GET /b HTTP/1.1\r\n")
        assert client.response().status == 408


@together
def test_a_connection_without_a_request_is_closed_without_a_response(scene: Scene) -> None:
    start = time.monotonic()
    with scene.connect("head") as client:
        assert client.rest() == (b"", "fin")
    assert 0.6 <= elapsed_since(start) < 0.7 + SLACK


@together
def test_empty_lines_do_not_extend_the_time_limit_for_a_head(scene: Scene) -> None:
    start = time.monotonic()
    with scene.connect("head") as client:
        client.send("\r\n")
        client.rest()
    assert elapsed_since(start) < 0.7 + SLACK


@together
def test_an_idle_connection_is_closed_without_a_response(scene: Scene) -> None:
    with scene.connect("idle") as client:
        start = time.monotonic()
        client.send(request("/x")).response()
        assert client.rest() == (b"", "fin")
        assert 0.4 <= elapsed_since(start) < 0.5 + SLACK


@pytest.mark.parametrize("framing", ["Content-Length: 10", "Transfer-Encoding: chunked"])
def test_a_long_pause_in_a_request_body_causes_408(scene: Scene, origin: Origin, framing: str) -> None:
    path = f"/body-idle-{framing[0]}"
    origin.on(path, silent, head_only=True)
    start = time.monotonic()
    with scene.connect("body") as client:
        client.send(f"POST {path} HTTP/1.1\r\nHost: a\r\n{framing}\r\n\r\n3\r\n")
        answer = client.response()
    assert answer.status == 408
    assert answer.field("connection") == "close"
    assert 0.5 <= elapsed_since(start) < 0.6 + SLACK
    line = scene.logged(target=path)
    assert (line["status"], line["reason"], line["ended_by"], line["phase"]) == (
        408,
        "body_timeout",
        "downstream",
        "request_body",
    )
    assert line["bytes_out"] > 0, "the answer was sent, so it counts"


@together
def test_an_upload_without_long_pauses_is_not_interrupted(scene: Scene) -> None:
    with scene.connect("body") as client:
        client.send("POST /slow-body HTTP/1.1\r\nHost: a\r\nContent-Length: 8\r\n\r\n")
        for _ in range(8):
            client.send("a")
            threading.Event().wait(0.15)  # the pause is what is tested: 1.2 s in all, each below 600 ms
        assert client.response().status == 200


def big(talk: Talk, _: Message) -> bool:
    talk.send(f"HTTP/1.1 200 OK\r\nContent-Length: {BIG}\r\n\r\n")
    for _ in range(BIG // (1 << 20)):
        talk.send(b"x" * (1 << 20))
    return True


@together
def test_a_client_that_stops_reading_is_disconnected_in_time(scene: Scene, origin: Origin) -> None:
    origin.on("/stall", big)
    with scene.connect("send", small=True) as client:
        client.send(request("/stall"))
        client.until(b"\r\n\r\n")
        start = time.monotonic()
        line = scene.logged(target="/stall")
        assert 0.3 < elapsed_since(start) < 0.5 + 0.5 + SLACK
        assert (line["reason"], line["status"], line["ended_by"]) == ("client_stalled", 200, "downstream")
        body, how = client.rest()
        assert len(body) < BIG
        del how


@together
def test_a_stalled_body_without_a_length_ends_with_a_reset(scene: Scene, origin: Origin) -> None:
    """The body lasts until the end of the connection. After a FIN, the client would take it for complete."""

    def script(talk: Talk, _: Message) -> None:
        talk.send("HTTP/1.1 200 OK\r\n\r\n").send(b"u" * BIG)

    origin.on("/stall-old", script)
    with scene.connect("send", small=True) as client:
        client.send("GET /stall-old HTTP/1.0\r\nHost: a\r\n\r\n").until(b"\r\n\r\n")
        assert scene.logged(target="/stall-old")["reason"] == "client_stalled"
        assert client.rest()[1] == "reset"


@together
def test_a_client_that_never_reads_its_responses_is_disconnected_in_time(scene: Scene, origin: Origin) -> None:
    """If the whole response is in our buffer, the limit is still `send`, and not `keepalive_idle`."""
    for megabytes in range(1, 12):
        origin.on(f"/unread-{megabytes}", lambda talk, _, size=megabytes << 20: bool(talk.send(ok(b"y" * size))))
    with scene.connect("asks", small=True) as client:
        client.send(b"".join(request(f"/unread-{megabytes}") for megabytes in range(1, 12)))
        assert eventually(lambda: scene.metric("balancer_downstream_connections", listener="asks") == 1)
        start = time.monotonic()
        assert eventually(lambda: scene.metric("balancer_downstream_connections", listener="asks") == 0)
        assert elapsed_since(start) < 0.5 * 2 + SLACK


@together
def test_a_client_that_reads_slowly_is_not_disconnected(scene: Scene, origin: Origin) -> None:
    origin.on("/slow-reader", big)
    with scene.connect("send", small=True) as client:
        client.send(request("/slow-reader"))
        head = client.head()
        assert head.status == 200
        left, until = BIG - len(client.buffer), time.monotonic() + 1.6
        client.buffer = b""
        while time.monotonic() < until:
            left -= len(client.sock.recv(4096))
            threading.Event().wait(0.02)
        left -= len(client.exactly(left))
        assert left == 0


@together
def test_a_client_can_stop_its_upload_when_the_response_begins(scene: Scene, origin: Origin) -> None:
    """RFC 9112 section 9.5 recommends this to clients. The response may still take its time."""

    def script(talk: Talk, _: Message) -> None:
        talk.send("HTTP/1.1 200 OK\r\nContent-Length: 15\r\n\r\n")
        for _ in range(15):
            talk.send("a")
            threading.Event().wait(0.1)
        talk.rest()

    origin.on("/answers-early", script, head_only=True)
    with scene.connect("body") as client:
        client.send("POST /answers-early HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\nhalf")
        answer = client.response()
    assert answer.body == b"a" * 15
    assert answer.field("connection") == "close"


# The backend's side.


@together
def test_if_connecting_to_a_backend_takes_too_long_the_client_gets_504(scene: Scene) -> None:
    start = time.monotonic()
    assert scene.ask("plain", "/connect").status == 504
    assert 0.3 < elapsed_since(start) < 0.4 + SLACK
    line = scene.logged(target="/connect")
    assert (line["reason"], line["phase"], line["ended_by"]) == ("connect_timeout", "connect", "upstream")
    assert scene.metric("balancer_upstream_connects_total", pool="unreachable", result="timeout") >= 1


@together
def test_a_route_may_give_a_backend_more_time_than_its_pool(scene: Scene, origin: Origin) -> None:
    later = threading.Event()
    origin.on("/own/longer", lambda talk, _: later.wait(1) or bool(talk.send(ok())))  # the pool has 500 ms
    assert scene.ask("plain", "/own/longer").status == 200


@together
def test_a_route_may_give_a_backend_less_time_than_its_pool(scene: Scene, origin: Origin) -> None:
    for name, phase in (("first", "first_byte"), ("attempt", "attempt"), ("connect", "connect")):
        origin.on(f"/own/{name}", silent)
        start = time.monotonic()
        assert scene.ask("plain", f"/own/{name}").status == 504
        assert elapsed_since(start) < 0.4 + SLACK
        assert scene.logged(target=f"/own/{name}")["reason"] == f"{phase}_timeout"
    half = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"
    origin.on("/own/idle", lambda talk, head: silent(talk.send(half), head))
    with scene.connect("plain") as client:
        assert client.send(request("/own/idle")).rest()[1] == "reset"
    assert scene.logged(target="/own/idle")["reason"] == "body_idle_timeout"


@together
def test_a_backend_that_sends_no_first_byte_in_time_causes_504(scene: Scene, origin: Origin) -> None:
    origin.on("/first/silent", silent)
    start = time.monotonic()
    assert scene.ask("plain", "/first/silent").status == 504
    assert 0.4 < elapsed_since(start) < 0.5 + SLACK
    line = scene.logged(target="/first/silent")
    assert (line["reason"], line["phase"], line["status"]) == ("first_byte_timeout", "response_head", 504)


@together
def test_a_backend_that_sends_only_half_a_head_causes_504(scene: Scene, origin: Origin) -> None:
    def script(talk: Talk, _: Message) -> None:
        talk.send("HTTP/1.1 200 OK\r\nContent-")
        talk.rest()

    origin.on("/first/half", script)
    assert scene.ask("plain", "/first/half").status == 504


@together
def test_a_slow_upload_does_not_count_as_silence_of_the_backend(scene: Scene, origin: Origin) -> None:
    with scene.connect("plain") as client:
        client.send("POST /first/upload HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\n")
        for _ in range(5):
            threading.Event().wait(0.2)  # a second in all, twice first_byte
            client.send("a")
        assert client.response().status == 200


@together
def test_a_backend_that_reads_an_upload_slowly_does_not_count_as_silent(scene: Scene, origin: Origin) -> None:
    def script(talk: Talk, _: Message) -> bool:
        left, until = BIG - len(talk.buffer), time.monotonic() + 1.3  # more than twice `first_byte`
        talk.buffer = b""
        while time.monotonic() < until:
            left -= len(talk.sock.recv(16384))
            threading.Event().wait(0.02)
        talk.exactly(left)
        return bool(talk.send(ok()))

    origin.on("/first/reads", script, head_only=True)
    with scene.connect("plain") as client:
        client.send(request("/first/reads", method="POST", body=b"u" * BIG))
        assert client.response().status == 200


def slow_upload(scene: Scene, path: str, framing: str, *pieces: str) -> Message:
    """Return the answer to a request whose body takes a second."""
    with scene.connect("plain") as client:
        client.send(f"POST {path} HTTP/1.1\r\nHost: a\r\n{framing}\r\n\r\n")
        for piece in pieces:
            threading.Event().wait(1.0 / len(pieces))
            client.send(piece)
        return client.response()


@together
def test_a_slow_upload_does_not_use_up_the_time_of_an_attempt(scene: Scene, origin: Origin) -> None:
    def script(talk: Talk, _: Message) -> bool:
        threading.Event().wait(0.2)  # the backend needs this time, which is less than an attempt may take
        return bool(talk.send(ok()))

    for name in ("new", "idle", "chunked"):
        origin.on(f"/attempt/{name}", script)
    for path in ("/attempt/new", "/attempt/idle"):  # a new connection, then an idle one
        assert slow_upload(scene, path, "Content-Length: 5", *"abcde").status == 200
    pieces = ("2\r\nab\r\n", "1\r\nc\r\n", "0\r\n\r\n")
    assert slow_upload(scene, "/attempt/chunked", "Transfer-Encoding: chunked", *pieces).status == 200


@together
def test_the_attempt_timeout_starts_at_the_end_of_the_upload(scene: Scene, origin: Origin) -> None:
    origin.on("/attempt/silent", silent)
    start = time.monotonic()
    assert slow_upload(scene, "/attempt/silent", "Content-Length: 5", *"abcde").status == 504
    assert 1.4 < elapsed_since(start) < 1.5 + SLACK
    assert scene.logged(target="/attempt/silent")["reason"] == "attempt_timeout"


@together
def test_the_attempt_timeout_ends_a_request_whose_body_the_backend_does_not_read(scene: Scene, origin: Origin) -> None:
    ended = threading.Event()
    origin.on("/attempt/unread", lambda _, __: ended.wait(20) and False, head_only=True)
    with scene.connect("plain") as client:
        client.send(request("/attempt/unread", f"Content-Length: {BIG}", method="PUT"))
        with suppress(OSError):
            client.send(b"x" * BIG)
        line = scene.logged(target="/attempt/unread")
        ended.set()
    assert (line["reason"], line["status"]) == ("attempt_timeout", 504)


@together
def test_the_timeout_for_the_first_byte_does_not_include_the_upload(scene: Scene) -> None:
    assert slow_upload(scene, "/first/told", "Content-Length: 5", *"abcde").status == 200
    line = scene.logged(target="/first/told")
    assert 0 <= line["first_byte_ms"] < line["total_ms"] - 700, "the upload took a second"


@together
def test_first_byte_ms_is_logged_as_zero_if_the_response_precedes_the_upload_end(scene: Scene, origin: Origin) -> None:
    origin.on("/first/early", lambda talk, _: bool(talk.exactly(3) and talk.send(ok())), head_only=True)
    with scene.connect("plain") as client:
        client.send(request("/first/early", "Content-Length: 5", method="POST"))
        threading.Event().wait(0.3)  # the client's pause
        client.send("abc")
        assert client.response().status == 200
    assert scene.logged(target="/first/early")["first_byte_ms"] == 0


@pytest.mark.parametrize("framing", ["Content-Length: 100", "Transfer-Encoding: chunked", "X-Until: close"])
@pytest.mark.parametrize("version", ["1.0", "1.1"])
def test_a_long_pause_in_a_response_ends_it_with_a_reset(
    scene: Scene, origin: Origin, framing: str, version: str
) -> None:
    path = f"/idle/{framing[0]}{version}"

    def script(talk: Talk, _: Message) -> None:
        talk.send(f"HTTP/1.1 200 OK\r\n{framing}\r\n\r\n3\r\nabc\r\n")
        talk.rest()

    origin.on(path, script)
    start = time.monotonic()
    with scene.connect("plain") as client:
        client.send(f"GET {path} HTTP/{version}\r\nHost: a\r\n\r\n")
        got, how = client.rest()
    assert got.startswith(b"HTTP/1.1 200 ")
    assert how == "reset", "a FIN could be taken for the end of the body"
    assert 0.3 < elapsed_since(start) < 0.4 + SLACK
    line = scene.logged(target=path)
    assert (line["reason"], line["status"], line["phase"]) == ("body_idle_timeout", 200, "response_body")


# The whole exchange.


@together
def test_the_exchange_timeout_causes_504_if_the_response_has_not_begun(scene: Scene, origin: Origin) -> None:
    origin.on("/timed/silent", silent)
    start = time.monotonic()
    assert scene.ask("plain", "/timed/silent").status == 504
    assert 0.5 < elapsed_since(start) < 0.6 + SLACK
    line = scene.logged(target="/timed/silent")
    assert (line["reason"], line["ended_by"], line["status"]) == ("exchange_timeout", "internal", 504)


@together
def test_the_exchange_timeout_covers_connecting(scene: Scene) -> None:
    start = time.monotonic()
    assert scene.ask("plain", "/never").status == 504
    assert elapsed_since(start) < 0.4 + SLACK
    assert scene.logged(target="/never")["reason"] == "exchange_timeout"


@together
def test_the_exchange_timeout_covers_an_upload(scene: Scene, origin: Origin) -> None:
    origin.on("/timed/upload", silent, head_only=True)
    with scene.connect("plain") as client:
        client.send("POST /timed/upload HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nabc")
        assert client.response().status == 504


@together
def test_the_exchange_timeout_cuts_a_response_that_has_begun(scene: Scene, origin: Origin) -> None:
    def script(talk: Talk, _: Message) -> None:
        talk.send("HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n")
        for _ in range(100):  # never silent for long
            talk.send("a")
            threading.Event().wait(0.05)

    origin.on("/timed/begun", script)
    start = time.monotonic()
    with scene.connect("plain") as client:
        client.send(request("/timed/begun"))
        assert client.head().status == 200
        assert client.rest()[1] == "reset"
    assert 0.5 < elapsed_since(start) < 0.6 + SLACK
    line = scene.logged(target="/timed/begun")
    assert (line["reason"], line["status"]) == ("exchange_timeout", 200)


@together
def test_the_timeout_of_a_finished_request_does_not_affect_the_next_request(scene: Scene, origin: Origin) -> None:
    with scene.connect("plain") as client:
        assert client.send(request("/timed/a")).response().status == 200
        origin.on("/longer", lambda talk, _: threading.Event().wait(1.0) or bool(talk.send(ok())))
        assert client.send(request("/longer")).response().status == 200


@together
def test_a_silent_tunnel_ends(scene: Scene, origin: Origin) -> None:
    ended: list[tuple[bytes, str]] = []

    def script(talk: Talk, _: Message) -> None:
        talk.send("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        ended.append(talk.rest())

    origin.on("/tunnel/silent", script)
    with scene.connect("plain") as client:
        client.send(request("/tunnel/silent", "Connection: upgrade", "Upgrade: websocket"))
        assert client.head().status == 101
        threading.Event().wait(0.4)
        client.send("still here")  # the time of `tunnel_idle` starts again
        start = time.monotonic()
        assert client.rest()[0] == b""
    assert 0.5 < elapsed_since(start) < 0.6 + SLACK
    line = scene.logged(target="/tunnel/silent")
    assert (line["reason"], line["status"], line["phase"]) == ("tunnel_idle", 101, "tunnel")
    assert eventually(lambda: ended)
    assert ended[0][0] == b"still here"


# Expect: 100-continue.


def upload(scene: Scene, path: str) -> tuple[list[int], float]:
    """Send a request, and its body after status 100. Returns the received statuses, and the time until the first."""
    start = time.monotonic()
    with scene.connect("plain") as client:
        client.send(request(path, "Expect: 100-continue", "Content-Length: 3", method="POST"))
        statuses = [client.response(interim=True).status]
        took = elapsed_since(start)
        while statuses[-1] not in (100, 200):
            statuses.append(client.response(interim=True).status)
        if statuses[-1] == 100:
            client.send("abc")
        while statuses[-1] < 200:
            statuses.append(client.response("POST", interim=True).status)
    return statuses, took


@together
def test_a_backend_that_ignores_expect_gets_the_body_after_a_second(scene: Scene, origin: Origin) -> None:
    statuses, took = upload(scene, "/expect/ignored")
    assert statuses == [100, 200]
    assert 0.9 < took < 1.0 + SLACK
    assert origin.seen("/expect/ignored")[0].body == b"abc"


@together
def test_a_100_response_of_a_backend_is_forwarded_once_and_at_once(scene: Scene, origin: Origin) -> None:
    def script(talk: Talk, _: Message) -> bool:
        talk.send("HTTP/1.1 100 Continue\r\n\r\n")
        assert talk.exactly(3) == b"abc"
        talk.send(ok())
        return True

    origin.on("/expect/heard", script, head_only=True)
    statuses, took = upload(scene, "/expect/heard")
    assert statuses == [100, 200]
    assert took < 0.9


@together
def test_a_late_100_response_of_a_backend_is_not_forwarded_again(scene: Scene, origin: Origin) -> None:
    def script(talk: Talk, _: Message) -> bool:
        assert talk.exactly(3) == b"abc"
        talk.send("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 100 Continue\r\n\r\n" + ok().decode())
        return True

    origin.on("/expect/late", script, head_only=True)
    assert upload(scene, "/expect/late")[0] == [100, 103, 200]


@together
def test_early_hints_do_not_replace_status_100(scene: Scene, origin: Origin) -> None:
    def script(talk: Talk, _: Message) -> bool:
        talk.send("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n")
        assert talk.exactly(3) == b"abc"
        talk.send(ok())
        return True

    origin.on("/expect/hints", script, head_only=True)
    assert upload(scene, "/expect/hints")[0] == [103, 100, 200]


@together
def test_the_client_gets_no_100_response_if_the_backend_refuses_the_upload(scene: Scene, origin: Origin) -> None:
    origin.on(
        "/expect/refused",
        lambda talk, _: bool(talk.send(ok(status="413 Content Too Large"))),
        head_only=True,
    )
    with scene.connect("plain") as client:
        client.send(request("/expect/refused", "Expect: 100-continue", "Content-Length: 3", method="POST"))
        answer = client.response("POST", interim=True)
        assert answer.status == 413
        assert answer.field("connection") == "close"
        with pytest.raises(CutError):
            client.response()


def test_a_backend_does_not_time_out_because_the_worker_was_paused(scene: Scene, origin: Origin) -> None:
    """The worker stops for longer than `first_byte`. The backend answers during this time."""
    [worker] = scene.daemon.workers().values()

    def answer(talk: Talk, _: Message) -> bool:
        os.kill(worker, signal.SIGSTOP)
        threading.Timer(0.8, os.kill, (worker, signal.SIGCONT)).start()
        return bool(talk.send(ok(b"in time")))

    origin.on("/own/first", answer)
    assert scene.ask("plain", "/own/first").body == b"in time"
