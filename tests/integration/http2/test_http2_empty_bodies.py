"""HTTP/2 requests without Content-Length. Those without a body never reach a backend as chunks."""

import time
from collections.abc import Iterator

import pytest

from balancer.proxy.downstream.http2_stream import HOLD
from tests.support.clients.frame_client import FrameClient, reset
from tests.support.clients.frames import DATA, END_HEADERS, END_STREAM, HEADERS, PING, frame
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, elapsed_since, ok


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    def speak_first(talk: Talk, request: Message) -> bool:
        talk.send(ok(b"first"))
        return False

    with Origin() as origin:
        origin.on("/first", speak_first, head_only=True)
        yield origin


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    configuration = {
        "listeners": {"web": {"bind": "127.0.0.1:0", "http2": True}},
        "routes": [{"name": "all", "pool": "web"}],
        "pools": {"web": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}}},
    }
    scene = Scene(configuration, tmp_path_factory.mktemp("empty"))
    yield scene
    scene.close()


def begin(client: FrameClient, path: str, method: str = "POST") -> None:
    """Send a head that does not end the stream, and wait until the balancer has read it."""
    client.send(frame(HEADERS, END_HEADERS, 1, client.head(path, method=method)) + frame(PING, payload=bytes(8)))
    client.until(PING)


@pytest.mark.parametrize(("method", "length"), [("POST", ["0"]), ("PUT", ["0"]), ("GET", []), ("DELETE", [])])
@pytest.mark.parametrize("end", ["head", "same-read", "later"])
def test_a_request_without_a_body_has_no_chunks(
    scene: Scene, origin: Origin, method: str, length: list[str], end: str
) -> None:
    for attempt in range(20):
        path, began = f"/{method}/{end}/{attempt}/", time.monotonic()
        with FrameClient(scene.connect("web")) as client:
            if end == "head":
                client.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, client.head(path, method=method)))
            elif end == "same-read":
                client.send(
                    frame(HEADERS, END_HEADERS, 1, client.head(path, method=method)) + frame(DATA, END_STREAM, 1)
                )
            else:
                begin(client, path, method)
                client.send(frame(DATA, END_STREAM, 1))
            assert client.answer(1)[0] == 200
        if end != "later" or elapsed_since(began) < HOLD:  # on a busy machine, the end of the stream can be too late
            break
    [seen] = origin.seen(path)
    assert (seen.all("content-length"), seen.all("transfer-encoding")) == (length, [])


def test_content_that_arrives_later_gets_a_length(scene: Scene, origin: Origin) -> None:
    with FrameClient(scene.connect("web")) as client:
        begin(client, "/content")
        client.send(frame(DATA, 0, 1) + frame(PING, payload=bytes(8))).until(PING)
        client.send(frame(DATA, 0, 1, b"one ") + frame(PING, payload=bytes(8))).until(PING)
        client.send(frame(DATA, END_STREAM, 1, b"two"))
        assert client.answer(1)[0] == 200
    [seen] = origin.seen("/content")
    assert (seen.field("content-length"), seen.body) == ("7", b"one two")


def test_a_client_may_wait_for_the_response_before_it_sends_content(scene: Scene) -> None:
    with FrameClient(scene.connect("web")) as client:
        client.send(client.request(1, "/first", method="POST"))
        assert client.answer(1) == (200, b"first")


def test_a_request_that_is_given_up_before_its_content_leaves_nothing_behind(scene: Scene) -> None:
    with FrameClient(scene.connect("web")) as client:
        begin(client, "/reset")
        assert client.send(reset(1)).ask(3)[0] == 200
    with FrameClient(scene.connect("web")) as client:
        begin(client, "/gone")
    scene.assert_at_rest()
    assert "Traceback" not in scene.daemon.stderr
