"""Error pages, as clients get them from a running daemon."""

import json
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from balancer.protocols.http1.answers import answer
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, eventually, ok, request

PAGE = "<h1>{status}</h1><a title={path}>{request_id}</a>"
KEPT = ("WWW-Authenticate: Basic", "Retry-After: 7", "Set-Cookie: a=1", "set-cookie: b=2")
DROPPED = ('ETag: "x"', "Cache-Control: max-age=99", "Content-Encoding: gzip", "X-Trace: secret")


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("pages")
    (folder / "error.html").write_text(PAGE)
    (folder / "sorry.txt").write_text("first")
    return folder


@pytest.fixture(scope="module")
def scene(origin: Origin, folder: Path) -> Iterator[Scene]:
    replacing = {"5xx": "error.html", "401": "error.html", "backend_errors": ["5xx", 401]}
    scene = Scene(
        {
            "workers": 2,
            "listeners": {
                "web": {"bind": "127.0.0.1:0", "error_pages": {"404": "sorry.txt", "other": "error.html"}},
                "plain": {"bind": "127.0.0.1:0"},
                "cors": {"bind": "127.0.0.1:0", "cors": "https://app.example", "error_pages": {"404": "sorry.txt"}},
            },
            "routes": [
                {"name": "off", "match": {"path_prefix": "/off"}, "pool": "down", "error_pages": "off"},
                {"name": "down", "match": {"path_prefix": "/down"}, "pool": "down"},
                {"name": "forbidden", "match": {"path": "/forbidden"}, "respond": {"status": 403}},
                {
                    "name": "files",
                    "match": {"path_prefix": "/files"},
                    "files": str(folder),
                    "rewrite": {"strip_prefix": "/files"},
                },
                {"name": "app", "match": {"path_prefix": "/app"}, "pool": "app", "error_pages": replacing},
                {"name": "api", "match": {"path_prefix": "/api"}, "pool": "app"},
            ],
            "pools": {
                "app": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "20s"}},
                "down": {"backends": ["127.0.0.1:1"]},
            },
        },
        folder,
    )
    yield scene
    try:
        scene.assert_at_rest(keeps_idle=True)
    finally:
        scene.close()


def fails(origin: Origin, path: str, status: str, *fields: str, chunked: bool = False) -> None:
    """Let the backend answer requests for `path` with an error, and keep the connection open."""
    end = b"Transfer-Encoding: chunked\r\n\r\n3\r\nown\r\n0\r\n\r\n"
    lines = "".join(f"{field}\r\n" for field in fields).encode()
    response = b"HTTP/1.1 %b\r\n%b%b" % (status.encode(), lines, end) if chunked else ok(b"own", *fields, status=status)
    origin.on(path, lambda talk, _: bool(talk.send(response)))


def test_error_pages_contain_values_of_the_request(scene: Scene) -> None:
    found = scene.ask("web", "/down/<i>x")
    line = scene.logged(target="/down/<i>x")
    assert found.status == line["status"] == 502
    assert found.body.decode() == f"<h1>502</h1><a title=/down/&#60;i&#62;x>{line['id']}</a>"
    assert found.field("content-type") == "text/html; charset=utf-8"
    assert found.field("cache-control") == "no-cache"
    assert scene.ask("web", "/forbidden").body.startswith(b"<h1>403</h1>")
    missing = scene.ask("web", "/nothing")
    assert (missing.body, missing.field("content-type")) == (b"first", "text/plain; charset=utf-8")


def test_error_pages_have_the_cors_fields(scene: Scene) -> None:
    found = scene.ask("cors", "/nothing", "Origin: https://app.example")
    assert (found.body, found.field("access-control-allow-origin")) == (b"first", "https://app.example")


def test_caches_do_not_keep_the_page_for_a_missing_file(scene: Scene) -> None:
    found = scene.ask("web", "/files/none")
    assert (found.status, found.body, found.field("cache-control")) == (404, b"first", "no-cache")


def test_a_redirect_to_a_folder_has_no_error_page(scene: Scene) -> None:
    found = scene.ask("web", "/files")
    assert (found.status, found.field("location")) == (301, "/files/")
    assert found.body == b"301 Moved Permanently\n"


def test_clients_that_accept_json_get_errors_as_json(scene: Scene) -> None:
    found = scene.ask("web", "/down/json", "Accept: application/json")
    request_id = scene.logged(target="/down/json")["id"]
    assert json.loads(found.body) == {"error": {"code": 502, "message": "Bad Gateway", "request_id": request_id}}


def test_without_error_pages_clients_get_the_default_errors(scene: Scene) -> None:
    for listener, target, status in (("web", "/off", 502), ("plain", "/nothing", 404), ("plain", "/forbidden", 403)):
        for accept in ("text/html", "application/json"):
            found = scene.ask(listener, target, f"Accept: {accept}")
            date = found.field("date").encode()
            proxy = b"Proxy-Status: balancer; error=connection_refused\r\n" if status == 502 else b""
            body = b"" if status == 403 else None  # a fixed response without a body
            shown = b"".join(re.findall(rb"[0-9a-f]{28}", found.body))
            assert bool(shown) == (body is None)
            json_wanted = accept == "application/json"
            usual = answer(status, json=json_wanted, date=date, fields=proxy, body=body, request_id=shown)
            assert found.raw_head + found.body == usual


def test_a_client_can_send_further_requests_after_an_error_page(scene: Scene) -> None:
    with scene.connect("web") as client:
        client.send(request("/down", method="HEAD") + request("/down") + request("/forbidden"))
        head = client.response("HEAD")
        assert [head.status, client.response().status, client.response().status] == [502, 502, 403]
        assert int(head.field("content-length")) > len("<h1>502</h1>")
        assert client.send(request("/down", "Connection: close")).response().field("connection") == "close"
        assert client.rest() == (b"", "fin")


@pytest.mark.parametrize("begun", ["GET /x y HTTP/1.1\r\n\r\n", "GET /a%00 HTTP/1.1\r\nHost: a\r\n\r\n"])
def test_the_error_page_for_an_unreadable_request_has_no_values_of_the_request(scene: Scene, begun: str) -> None:
    with scene.connect("web") as client:
        found = client.send(begun).response()
        assert (found.status, found.body) == (400, b"<h1>400</h1><a title=></a>")
        assert client.rest() == (b"", "fin")


@pytest.mark.parametrize("chunked", [False, True])
def test_the_backend_connection_stays_open_when_an_error_page_replaces_the_response(
    scene: Scene, origin: Origin, chunked: bool
) -> None:
    path = f"/app/{chunked}"
    fails(origin, path, "401 No", *KEPT, *DROPPED, chunked=chunked)
    before = scene.metric("balancer_requests_total", route="app")
    with scene.connect("web") as client:
        found = [client.send(request(path)).response() for _ in range(3)]
    for each in found:
        assert each.line == "HTTP/1.1 401 Unauthorized"
        assert each.body.startswith(b"<h1>401</h1>")
        assert [f"{name}: {value}" for name, value in each.fields if name.lower() in _names(KEPT)] == list(KEPT)
        assert not _names(DROPPED) - {"cache-control"} & {name.lower() for name, _ in each.fields}
        assert each.all("cache-control") == ["no-cache"]
    assert len({message.connection for message in origin.seen(path)}) == 1
    line = scene.logged(target=path)
    assert (line["status"], line["pool"], line["reason"], line["attempts"]) == (401, "app", "ok", 1)
    assert line["backend"] == f"127.0.0.1:{origin.port}"
    assert eventually(lambda: scene.metric("balancer_requests_total", route="app") == before + 3)


def _names(fields: tuple[str, ...]) -> set[str]:
    return {field.partition(":")[0].lower() for field in fields}


def test_errors_of_backends_are_replaced_only_if_the_file_lists_them(scene: Scene, origin: Origin) -> None:
    fails(origin, "/app/own", "422 No")
    fails(origin, "/api/own", "503 No")
    assert scene.ask("web", "/app/own").body == b"own"
    assert scene.ask("web", "/api/own").body == b"own"


def test_an_error_page_replaces_a_backend_error_with_an_incomplete_body(scene: Scene, origin: Origin) -> None:
    def begin(talk: Talk, _: Message) -> bool:
        talk.send("HTTP/1.1 500 No\r\nContent-Length: 100\r\n\r\nhalf")
        return True

    origin.on("/app/half", begin)
    with scene.connect("web") as client:
        for _ in range(2):
            assert client.send(request("/app/half")).response().body.startswith(b"<h1>500</h1>")
    first, second = origin.seen("/app/half")
    assert first.connection != second.connection


def test_an_error_during_an_upload_has_the_error_page(scene: Scene, origin: Origin) -> None:
    origin.on("/app/upload", lambda talk, _: bool(talk.send(ok(b"own", status="503 No"))), head_only=True)
    with scene.connect("web") as client:
        client.send("POST /app/upload HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\nbegin")
        found = client.response()
        assert (found.status, found.field("connection")) == (503, "close")
        assert found.body.startswith(b"<h1>503</h1>")


@pytest.mark.ci
def test_a_changed_error_page_is_used_without_a_reload_unless_it_is_invalid(scene: Scene, folder: Path) -> None:
    def shown() -> set[bytes]:
        return {scene.ask("web", "/nothing").body for _ in range(8)}  # of both workers

    page = folder / "sorry.txt"
    page.write_text("second")
    assert eventually(lambda: shown() == {b"second"})
    assert eventually(lambda: scene.daemon.events("config.reloaded", changes=[f"error page {page} has changed"]))
    page.write_bytes(b"\xff")
    scene.daemon.process.send_signal(signal.SIGHUP)
    assert eventually(lambda: scene.daemon.events("config.reload_refused"))
    assert "is not UTF-8" in scene.daemon.events("config.reload_refused")[-1]["problems"][0]
    assert shown() == {b"second"}
    page.write_text("third")
    scene.daemon.process.send_signal(signal.SIGHUP)
    assert eventually(lambda: shown() == {b"third"})
