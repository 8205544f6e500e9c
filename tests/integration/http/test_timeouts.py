"""Timeouts end real connections. `tests/virtual/` checks their rules and lengths; no test here has an upper bound."""

import time
from collections.abc import Iterator

import pytest

from tests.support.daemons.scripted import Origin, Scene, elapsed_since, full_backlog, request

BIG = 24 * 1024 * 1024  # bytes; more than fits into the buffers between a backend and a client that does not read


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    def route(name: str, pool: str) -> dict[str, object]:
        return {"name": name, "match": {"path": f"/{name}"}, "pool": pool, "timeouts": {name: "200ms"}}

    with full_backlog() as filtered:
        listeners = {name: {"bind": "127.0.0.1:0", "timeouts": {name: "200ms"}} for name in ("head", "send")}
        routes = [route("connect", "unreachable"), route("first_byte", "web"), route("body_idle", "web")]
        file = {
            "listeners": {"plain": {"bind": "127.0.0.1:0"}, **listeners},
            "routes": [*routes, {"name": "all", "pool": "web"}],
            "pools": {
                "web": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "200ms"}},
                "unreachable": {"backends": [f"127.0.0.1:{filtered}"]},
            },
        }
        scene = Scene(file, tmp_path_factory.mktemp("timeouts"))
        try:
            yield scene
            scene.assert_at_rest()
        finally:
            scene.close()


def test_a_connection_without_a_request_is_closed(scene: Scene) -> None:
    start = time.monotonic()
    with scene.connect("head") as client:
        assert client.rest() == (b"", "fin")
    assert elapsed_since(start) > 0.19


def test_a_client_that_stops_reading_gets_a_reset(scene: Scene, origin: Origin) -> None:
    origin.on("/stall", lambda talk, _: not talk.send("HTTP/1.1 200 OK\r\n\r\n").send(b"u" * BIG))
    with scene.connect("send", small=True) as client:
        client.send("GET /stall HTTP/1.0\r\nHost: a\r\n\r\n")
        assert scene.logged(target="/stall")["reason"] == "client_stalled"
        assert client.rest()[1] == "reset"


@pytest.mark.parametrize("timeout", ["connect", "first_byte"])
def test_a_backend_that_does_not_react_causes_504(scene: Scene, origin: Origin, timeout: str) -> None:
    origin.on("/first_byte", lambda talk, _: not talk.rest())
    start = time.monotonic()
    assert scene.ask("plain", f"/{timeout}").status == 504
    assert elapsed_since(start) > 0.19
    assert scene.logged(target=f"/{timeout}")["reason"] == f"{timeout}_timeout"


def test_a_long_pause_in_a_response_ends_it_with_a_reset(scene: Scene, origin: Origin) -> None:
    origin.on("/body_idle", lambda talk, _: not talk.send("HTTP/1.1 200 OK\r\n\r\nhalf").rest())
    with scene.connect("plain") as client:
        assert client.send(request("/body_idle")).rest()[1] == "reset"
    assert scene.logged(target="/body_idle")["reason"] == "body_idle_timeout"
