"""Pools that collect request bodies before a backend gets them."""

import random
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from balancer.protocols.http1.framing import encode_chunk
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, request

CONTENT = random.Random(1).randbytes(1_000_000)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where the balancer stores bodies."""
    return tmp_path_factory.mktemp("bodies")


@pytest.fixture(scope="module")
def scene(origin: Origin, folder: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    backends = [f"127.0.0.1:{origin.port}"]
    idle = {"keepalive": {"idle": "300ms"}}
    again = {"when": ["reset", 503], "attempts": 3}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TMPDIR", str(folder))
        scene = Scene(
            {
                "listeners": {"web": {"bind": "127.0.0.1:0"}},
                "routes": [
                    {"name": "small", "match": {"path_prefix": "/small"}, "pool": "small"},
                    {"name": "down", "match": {"path_prefix": "/down"}, "pool": "down", "fallback": "small"},
                    {"name": "all", "pool": "large"},
                ],
                "pools": {
                    "down": {"backends": ["127.0.0.1:1"], "buffer_requests": "100KiB", "retry": {"attempts": 2}},
                    "small": {"backends": backends, "buffer_requests": "100KiB", **idle},
                    "large": {"backends": backends, "buffer_requests": "10MiB", "retry": again, **idle},
                },
            },
            tmp_path_factory.mktemp("scene"),
        )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


def answers(talk: Talk, _: Message) -> bool:
    talk.send(ok())
    return True


def head(target: str, *fields: str, length: int = len(CONTENT)) -> str:
    lines = "".join(f"{field}\r\n" for field in (f"Content-Length: {length}", *fields))
    return f"PUT {target} HTTP/1.1\r\nHost: a\r\n{lines}\r\n"


@pytest.mark.parametrize("size", [1, 60_000, 1_000_000])
def test_a_backend_gets_the_request_when_the_buffered_body_is_complete(scene: Scene, origin: Origin, size: int) -> None:
    path = f"/whole-{size}"
    origin.on(path, answers)
    with scene.connect("web") as client:
        client.send(head(path, length=size)).send(CONTENT[: size - 1])
        assert scene.metric("balancer_backend_in_flight") == 0
        assert not origin.seen(path)
        client.send(CONTENT[size - 1 : size])
        assert client.response().status == 200
        assert client.send(request("/next")).response().status == 200  # the connections stay in order
    (seen,) = origin.seen(path)
    assert seen.body == CONTENT[:size]
    assert scene.logged(target=path)["bytes_in"] == size + len(head(path, length=size))


@pytest.mark.parametrize("path", ["/chunks", "/small/chunks"])
def test_a_chunked_body_of_any_size_is_sent_with_its_length(scene: Scene, origin: Origin, path: str) -> None:
    origin.on(path, answers)
    with scene.connect("web") as client:
        client.send(request(path, "Transfer-Encoding: chunked", method="PUT"))
        client.send(encode_chunk([CONTENT])).send(b"0\r\n\r\n")
        assert client.response().status == 200
    (seen,) = origin.seen(path)
    assert (seen.field("content-length"), seen.field("transfer-encoding")) == (str(len(CONTENT)), "")
    assert seen.body == CONTENT


def test_a_larger_content_length_is_sent_as_it_arrives(scene: Scene, origin: Origin) -> None:
    path = "/small/length"
    origin.on(path, lambda talk, message: answers(talk, talk._with_body(message, until_close=False)), head_only=True)
    with scene.connect("web") as client:
        client.send(head(path)).send(CONTENT[:500_000])
        assert eventually(lambda: origin.seen(path))
        assert client.send(CONTENT[500_000:]).response().status == 200


@pytest.mark.parametrize("path", ["/expect", "/down/expect"])
def test_a_client_that_waits_for_status_100_gets_it(scene: Scene, origin: Origin, path: str) -> None:
    origin.on(path, answers)
    with scene.connect("web") as client:
        client.send(head(path, "Expect: 100-continue", length=90_000))
        assert client.response(interim=True).status == 100
        assert client.send(CONTENT[:90_000]).response().status == 200
    (seen,) = origin.seen(path)
    assert (seen.field("expect"), seen.body) == ("", CONTENT[:90_000])


def test_large_requests_can_be_repeated(scene: Scene, origin: Origin) -> None:
    def fails_twice(talk: Talk, _: Message) -> bool:
        count = len(origin.seen("/again"))
        if count == 1:
            return False
        talk.send(ok(status="503 Busy" if count == 2 else "200 OK"))
        return True

    origin.on("/again", fails_twice)
    with scene.connect("web") as client:
        assert client.send(head("/again")).send(CONTENT).response().status == 200
    assert [seen.body == CONTENT for seen in origin.seen("/again")] == [True] * 3


def test_a_slow_backend_gets_a_large_body_piece_by_piece(scene: Scene, origin: Origin) -> None:
    go_on = threading.Event()
    got: list[bytes] = []

    def reads_late(talk: Talk, message: Message) -> bool:
        go_on.wait(PATIENCE)
        got.append(talk._with_body(message, until_close=False).body)
        return answers(talk, message)

    origin.on("/slow", reads_late, head_only=True)
    content = CONTENT * 9
    with scene.connect("web") as client:
        client.send(head("/slow", length=len(content))).send(content)
        assert eventually(lambda: origin.seen("/slow"))
        go_on.set()
        assert client.response().status == 200
    assert got == [content]


def test_a_client_that_leaves_does_not_occupy_memory(scene: Scene, origin: Origin, folder: Path) -> None:
    with scene.connect("web") as client:
        client.send(head("/away")).send(CONTENT[:-1])
    line = scene.logged(target="/away")
    assert (line["status"], line["reason"], line["backend"]) == (499, "client_gone_in_request", "-")
    assert not origin.seen("/away")
    assert not list(folder.iterdir())


def test_without_a_disk_only_a_body_with_a_length_is_streamed(scene: Scene, origin: Origin, folder: Path) -> None:
    origin.on("/full", answers)
    folder.rmdir()
    try:
        with scene.connect("web") as client:
            assert client.send(head("/full")).send(CONTENT).response().status == 200
        with scene.connect("web") as client:
            client.send(request("/full", "Transfer-Encoding: chunked", method="PUT"))
            client.send(encode_chunk([CONTENT[:100_000]]))
            assert client.response().status == 503
    finally:
        folder.mkdir()
    assert [seen.body == CONTENT for seen in origin.seen("/full")] == [True]
    assert eventually(lambda: scene.daemon.events("upload.not_stored"))
    assert scene.daemon.events("upload.not_stored")[0]["folder"] == str(folder)
