"""Pools work for TCP listeners as for HTTP: limits, queues, drains, ejection, reloads and the end of the daemon."""

import fcntl
import http.client
import json
import termios
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from tests.support.daemons.queries import in_flight
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import Origin, Scene, Talk, eventually, ok, request
from tests.support.origins.stream_origin import StreamOrigin, stream_origin


@pytest.fixture(scope="module")
def origins() -> Iterator[list[StreamOrigin]]:
    with stream_origin() as one, stream_origin() as other:
        yield [one, other]


def configuration(origins: list[StreamOrigin], refusing: int) -> dict[str, Any]:
    both = [origin.address for origin in origins]
    return {
        "tunnel_grace": "200ms",
        "listeners": {
            "both": {"bind": "127.0.0.1:0", "tcp": "both"},
            "one": {"bind": "127.0.0.1:0", "tcp": "one"},
            "ejecting": {"bind": "127.0.0.1:0", "tcp": "ejecting"},
            "changing": {"bind": "127.0.0.1:0", "tcp": "one"},
        },
        "pools": {
            "both": {"backends": both, "strategy": "least_connections"},
            "one": {"backends": [{"address": both[0], "max_connections": 1}], "queue_timeout": "30s"},
            "ejecting": {
                "backends": [f"127.0.0.1:{refusing}", both[0]],
                "retry": {"attempts": 2},
                "outlier_detection": {"consecutive_failures": 2, "base_ejection": "5m"},
                "panic_threshold": "off",
            },
        },
    }


@pytest.fixture(scope="module")
def scene(origins: list[StreamOrigin], refusing: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    scene = Scene(configuration(origins, refusing), tmp_path_factory.mktemp("streams"))
    yield scene
    scene.close()


def greeted(client: Talk, origin: StreamOrigin) -> Talk:
    """Accept the client's connection as the backend, send a greeting, and return the backend's end."""
    backend = origin.accept()
    backend.send("hello")
    assert client.exactly(5) == b"hello"
    return backend


def is_acknowledged(talk: Talk) -> bool:
    return not any(fcntl.ioctl(talk.sock, termios.TIOCOUTQ, bytes(4)))


def test_a_connection_waits_for_a_full_backend(scene: Scene, origins: list[StreamOrigin]) -> None:
    with scene.connect("one") as first, scene.connect("one") as second:
        backend = greeted(first, origins[0])
        second.send("early")
        assert eventually(lambda: scene.metric("balancer_downstream_connections", listener="one") == 2)
        first.close()
        assert backend.rest() == (b"", "fin")
        backend.close()
        with greeted(second, origins[0]) as later:
            assert later.exactly(5) == b"early"


@pytest.mark.parametrize("early", [False, True])
def test_a_reset_behind_a_fin_frees_the_place_at_a_silent_backend(
    scene: Scene, origins: list[StreamOrigin], early: bool
) -> None:
    with scene.connect("one") as first, scene.connect("one") as second:
        if early:
            first.finish()
        with greeted(first, origins[0]) as backend:
            if not early:
                first.finish()
            assert backend.rest() == (b"", "fin")
            first.reset()
            greeted(second, origins[0]).close()


@pytest.mark.parametrize("reads", [True, False], ids=["backend reads", "backend resets"])
@pytest.mark.parametrize("end", ["reset", "client's FIN first", "backend's FIN first"])
def test_an_ended_connection_is_in_flight_until_the_backend_has_its_data(
    scene: Scene, origins: list[StreamOrigin], end: str, reads: bool
) -> None:
    message = bytes(400_000)  # more than the backend's socket takes, and less than ours
    assert eventually(lambda: in_flight(scene.daemon) == 0)
    with scene.connect("one") as client, greeted(client, origins[0]) as backend:
        if end == "backend's FIN first":
            backend.finish()
            assert client.rest() == (b"", "fin")
        client.send(message)
        if end != "reset":
            client.finish()
        assert eventually(lambda: is_acknowledged(client))
        if end == "reset":
            client.reset()
        if end == "client's FIN first":
            backend.finish()
            assert eventually(lambda: is_acknowledged(backend))
        else:
            assert eventually(lambda: scene.metric("balancer_downstream_connections", listener="one") == 0)
        assert in_flight(scene.daemon) == 1
        with scene.connect("one") as queued:
            if reads:
                assert backend.rest()[0] == message
            else:
                backend.reset()
            greeted(queued, origins[0]).close()
    assert eventually(lambda: in_flight(scene.daemon) == 0)


def test_new_connections_avoid_a_drained_backend(scene: Scene, origins: list[StreamOrigin]) -> None:
    with scene.connect("both") as first, scene.connect("both") as second:
        with origins[0].accept() as one, origins[1].accept() as other:  # `least_connections` gives one to each
            path = f"/api/v1/pools/both/backends/{quote(origins[0].address, safe='')}"
            with closing(http.client.HTTPConnection(*scene.daemon.admin_address, timeout=8)) as admin:
                admin.request("PATCH", path, json.dumps({"state": "drain"}), scene.daemon.admin_headers)
                assert admin.getresponse().status == 200
            for _ in range(3):
                with scene.connect("both") as later, greeted(later, origins[1]):
                    pass
            for backend in (one, other):
                backend.send("still here")
            assert first.exactly(10) == second.exactly(10) == b"still here"


def test_a_backend_that_refuses_connections_is_ejected(scene: Scene, origins: list[StreamOrigin]) -> None:
    for _ in range(5):
        with scene.connect("ejecting") as client, greeted(client, origins[0]):
            pass
    assert eventually(lambda: scene.daemon.events("backend.ejected", pool="ejecting"))

    def reached_at_once() -> bool:
        before = len(scene.log())
        for _ in range(2):
            with scene.connect("ejecting") as client, greeted(client, origins[0]):
                pass
        assert eventually(lambda: len(scene.log()) >= before + 2)
        return [line["attempts"] for line in scene.log()[-2:]] == [1, 1]

    assert eventually(reached_at_once)  # the workers learn it after the event


@pytest.mark.ci
def test_a_reload_changes_the_protocol_of_a_listener(scene: Scene, origins: list[StreamOrigin], refusing: int) -> None:
    with Origin() as web, scene.connect("changing") as stream, greeted(stream, origins[0]) as backend:
        web.on("/", lambda talk, _: bool(talk.send(ok(b"by HTTP"))))
        changed = configuration(origins, refusing)
        del changed["listeners"]["changing"]["tcp"]
        changed["routes"] = [{"name": "all", "pool": "web"}]
        changed["pools"]["web"] = {"backends": [f"127.0.0.1:{web.port}"]}
        address = scene.daemon.address("changing")
        changed["listeners"]["changing"]["bind"] = f"{address[0]}:0"
        scene.daemon.write({**changed, "log": {"access": str(scene.log_path)}})
        assert by_request(scene.daemon).ok
        with scene.connect("changing") as client:
            client.send(request())
            assert client.response().body == b"by HTTP"
            stream.send("still a stream")
            assert backend.exactly(14) == b"still a stream"
            scene.daemon.write({**configuration(origins, refusing), "log": {"access": str(scene.log_path)}})
            assert by_request(scene.daemon).ok
            assert client.rest() == (b"", "fin"), "an idle connection for HTTP ends"


@pytest.mark.ci
def test_a_stopping_daemon_waits_for_tcp_connections_and_then_closes_them(
    tmp_path: Path, origins: list[StreamOrigin], refusing: int
) -> None:
    scene = Scene(configuration(origins, refusing), tmp_path)
    with scene.connect("both") as client, scene.connect("both") as other:
        accepted = [origins[0].accept(), origins[1].accept()]
        assert scene.daemon.stop() == 0
        assert client.rest()[0] == b""
        assert other.rest()[0] == b""
        for backend in accepted:
            assert backend.rest()[0] == b""
            backend.close()
    assert {line["reason"] for line in scene.log()} == {"shutdown"}
