"""The log has the reason for each refused request, and the known parts of the request."""

from collections.abc import Iterator

import pytest

from tests.support.daemons.scripted import Scene, eventually, request


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    scene = Scene(
        {
            "workers": 1,
            "listeners": {"plain": {"bind": "127.0.0.1:0", "limits": {"max_body": "10B", "uri_bytes": "64B"}}},
            "routes": [
                {"name": "admin", "match": {"path_prefix": "/admin"}, "respond": {"status": 403}},
                {"name": "files", "match": {"path_prefix": "/x"}, "files": str(tmp_path_factory.mktemp("files"))},
                {"name": "all", "respond": {"body": "hello"}},
            ],
        },
        tmp_path_factory.mktemp("refusals"),
    )
    yield scene
    scene.close()


@pytest.mark.parametrize(
    ("data", "method", "target", "reason", "words"),
    [
        (
            b"POST /a?b HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n",
            *("POST", "/a?b", "bad_request", "Transfer-Encoding"),
        ),
        (b"GET /b HTTP/1.1\r\n\r\n", "GET", "/b", "bad_request", "without Host"),
        (b"GET /c HTTP/1.1\r\nHost: x\nTransfer-Encoding: chunked\r\n\r\n", "GET", "/c", "bad_request", "bare LF"),
        (request("/d", "Content-Length: 11", method="PUT"), "PUT", "/d", "body_too_large", "max_body"),
        (request("/e", "Transfer-Encoding: chunked", method="PUT") + b"x\r\n", "PUT", "/e", "bad_body", "chunk"),
        (request("/x/..%2Fadmin"), "GET", "/x/..%2Fadmin", "bad_request", "in another reading"),
        (request("/" + "f" * 100), "GET", "/" + "f" * 100, "uri_too_long", "uri_bytes"),
        (b"\x16\x03\x01 hello\r\n\r\n", "-", "-", "bad_request", "speaks TLS"),
    ],
)
def test_the_log_line_of_a_refused_request_has_the_reason(
    scene: Scene, data: bytes, method: str, target: str, reason: str, words: str
) -> None:
    def events() -> list[dict[str, object]]:
        return [event for event in scene.daemon.events("request.refused") if event["target"] == target]

    with scene.connect("plain") as client:
        assert client.send(data).response().status >= 400
    assert eventually(events)
    [event] = events()
    assert (event["client"], event["method"], event["reason"]) == ("127.0.0.1", method, reason)
    assert words in str(event["detail"])
    line = scene.logged(target=target)
    assert (line["method"], line["reason"]) == (method, reason)


def test_a_flood_of_bad_requests_causes_only_a_few_log_lines(scene: Scene) -> None:
    before = len(scene.daemon.events("request.refused"))
    for number in range(200):
        with scene.connect("plain") as client:
            assert client.send(f"GET /{number} HTTP/1.1\r\nHost: ,\r\n\r\n").response().status == 400
    scene.logged(target="/199")
    assert len(scene.daemon.events("request.refused")) <= before + 1
