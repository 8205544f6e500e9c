"""Invalid HTTP/2 requests and connections that end with an error are counted and logged like refused requests of
HTTP/1.1.
"""

from collections.abc import Iterator

import pytest

from balancer.protocols.http2.session import MISSING
from tests.conformance.http2.frames import data, get, headers, post, pseudo, settings
from tests.support.clients.frames import PREFACE, frame
from tests.support.daemons.scripted import Origin, Scene, eventually

pytestmark = pytest.mark.skipif(bool(MISSING), reason=MISSING)


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    with Origin() as origin:
        scene = Scene(
            {
                "workers": 1,
                "listeners": {"plain": {"bind": "127.0.0.1:0", "http2": True}},
                "routes": [{"name": "all", "pool": "web"}],
                "pools": {"web": {"backends": [f"127.0.0.1:{origin.port}"]}},
            },
            tmp_path_factory.mktemp("refusals"),
        )
        yield scene
        scene.close()


@pytest.mark.parametrize(
    ("frames", "target", "reason", "words"),
    [
        (get(("connection", "close"), path="/a"), "/a", "bad_request", "'connection'"),
        (get(("x-a", "1\n"), path="/b"), "/b", "bad_request", "'x-a'"),
        (headers(pseudo(path="/c", scheme=None)), "/c", "bad_request", "pseudo-field"),
        (get(("host", "b"), path="/d"), "/d", "bad_request", "Host"),
        (post(("content-length", "9"), path="/e") + data(b"hello"), "/e", "bad_body", "content"),
        (frame(6, payload=b"short"), "-", "bad_request", "FRAME_SIZE_ERROR"),
        (get(path="/f", stream=3) + get(path="/g"), "-", "bad_request", "PROTOCOL_ERROR"),
    ],
    ids=["field", "value", "scheme", "host", "length", "frame", "order"],
)
def test_an_invalid_request_is_counted_and_logged(
    scene: Scene, frames: bytes, target: str, reason: str, words: str
) -> None:
    def events() -> list[dict[str, object]]:
        found = scene.daemon.events("request.refused")
        return [event for event in found if event["target"] == target and words in str(event["detail"])]

    before = scene.ended("plain", reason)
    with scene.connect("plain") as client:
        client.send(PREFACE + settings() + frames)
        assert eventually(events)
    [event] = events()
    assert (event["client"], event["reason"]) == ("127.0.0.1", reason)
    assert scene.logged(target=target, reason=reason)
    assert scene.ended("plain", reason) == before + 1
