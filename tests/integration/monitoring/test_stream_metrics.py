"""Streams, tunnels and TCP connections are counted once, when they begin, and with the time until their head."""

import json
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from balancer.proxy.upstream.long_responses import EXAMINE_AFTER
from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.queries import get
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, request

PART = b"x" * 70_000
CHUNK = b"%x\r\n%b\r\n" % (len(PART), PART)
TICK = b"64\r\n%b\r\n" % PART[:100]
UPGRADE = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: a2V5")


@dataclass(frozen=True)
class Case:
    """A response: the backend sends `first` at once, then repeats `tick`, and sends `rest` when the test allows it."""

    first: bytes
    rest: bytes
    fields: tuple[str, ...] = ()
    code: str = "2xx"
    tick: bytes = b""


def _head(*fields: str, status: str = "200 OK") -> bytes:
    return "\r\n".join((f"HTTP/1.1 {status}", *fields, "", "")).encode()


CHUNKED, END = "Transfer-Encoding: chunked", b"0\r\n\r\n"
DOWNLOAD = _head(f"Content-Length: {len(PART) + 1}", "Cache-Control: max-age=60") + PART
STREAMS = {
    "events": Case(_head(CHUNKED, "Content-Type: text/event-stream") + CHUNK, END),
    "chunks": Case(_head(CHUNKED) + CHUNK, END),
    "download": Case(DOWNLOAD, b"x"),
    "cached": Case(DOWNLOAD, b"x"),
    "cached_chunks": Case(_head(CHUNKED, "Cache-Control: max-age=60") + CHUNK, END),
    "compressed": Case(_head(CHUNKED, "Content-Type: text/plain") + CHUNK, END, ("Accept-Encoding: gzip",), tick=TICK),
    "websocket": Case(_head(*UPGRADE[:2], status="101 Switching Protocols") + PART, b"", UPGRADE, "1xx"),
    "http2": Case(_head(CHUNKED) + TICK, END, tick=TICK),
    "tcp": Case(PART, b"", code="1xx"),
}
SLOW = {
    "small": Case(_head("Content-Length: 2") + b"o", b"k"),
    "early_head": Case(_head(CHUNKED, "Content-Type: text/html"), TICK + END),
}
CASES = STREAMS | SLOW


@pytest.fixture
def released() -> threading.Event:
    return threading.Event()


@pytest.fixture
def scene(released: threading.Event, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    def answer(talk: Talk, message: Message) -> None:
        case = CASES[message.target[1:]]
        talk.send(case.first)
        limit = time.monotonic() + PATIENCE
        while not released.wait(0.2) and time.monotonic() < limit:
            if case.tick:
                talk.send(case.tick)
        talk.send(case.rest)

    with Origin() as origin:
        for name in CASES:
            origin.on(f"/{name}", answer)
        routes = {name: {"name": name, "match": {"path": f"/{name}"}, "pool": name} for name in CASES if name != "tcp"}
        routes["cached"]["cache"] = routes["cached_chunks"]["cache"] = "on"
        routes["compressed"]["compress"] = "on"
        listeners: dict[str, object] = {name: {"bind": "127.0.0.1:0", "http2": True} for name in routes}
        listeners["tcp"] = {"bind": "127.0.0.1:0", "tcp": "tcp"}
        pools = {name: {"backends": [f"127.0.0.1:{origin.port}"]} for name in CASES}
        settings = {"workers": 1, "listeners": listeners, "routes": list(routes.values()), "pools": pools}
        made = Scene(settings, tmp_path_factory.mktemp("streams"))
        yield made
        released.set()
        made.close()


def _counted(scene: Scene, name: str) -> tuple[float, ...]:
    """Return the number of requests and attempts of a case, and the sum of their durations."""
    code = CASES[name].code
    return (
        scene.metric("balancer_requests_total", listener=name, code=code),
        scene.metric("balancer_backend_requests_total", pool=name, code=code),
        scene.metric("balancer_request_duration_seconds_sum", route=name),
        scene.metric("balancer_backend_duration_seconds_sum", pool=name),
    )


@pytest.mark.ci
def test_a_stream_is_counted_while_it_flows_and_its_end_changes_nothing(
    scene: Scene, released: threading.Event
) -> None:
    talks = {
        name: scene.connect(name).send(request(f"/{name}", *case.fields))
        for name, case in CASES.items()
        if name != "http2"
    }
    with Http2Client.connect(scene.daemon.address("http2")) as http2:
        stream = http2.begin("/http2")
        for name in SLOW:
            talks[name].more()
        small_began = time.monotonic()
        assert eventually(lambda: all(_counted(scene, name)[:2] == (1, 1) for name in STREAMS))
        flowing = {name: _counted(scene, name) for name in STREAMS}
        for name in STREAMS:
            assert eventually(lambda: scene.metric("balancer_bytes_total", listener=name, direction="out") > 200)  # noqa: B023
            assert scene.metric("balancer_backend_in_flight", pool=name) == 1
        assert scene.metric("balancer_cache_requests_total", result="miss") == 2
        assert eventually(lambda: time.monotonic() - small_began > EXAMINE_AFTER)
        assert {_counted(scene, name) for name in SLOW} == {(0, 0, 0, 0)}, "a small body that takes long is slow"
        talks.pop("events").close()
        assert eventually(lambda: scene.ended("events", "client_gone_in_response") == 1)
        released.set()
        http2.answer(stream)
    for name, talk in talks.items():
        with talk:
            talk.rest() if CASES[name].code == "1xx" else talk.response()
    assert eventually(lambda: len(scene.log()) == len(CASES))

    assert {name: _counted(scene, name) for name in STREAMS} == flowing
    assert min(min(_counted(scene, name)) for name in SLOW) >= EXAMINE_AFTER
    for line in scene.log():
        assert scene.metric("balancer_bytes_total", listener=line["listener"], direction="out") == line["bytes_out"]
    kept = json.loads(get(scene.daemon.admin_address, "/api/v1/requests")[1])["requests"]
    assert SLOW.keys() <= {record["listener"] for record in kept}
    assert all(record["head_ms"] >= 1000 for record in kept if record["listener"] not in SLOW)
