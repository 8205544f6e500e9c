"""Runs PHP scripts with a real php-fpm."""

import hashlib
import json
import os
import random
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from balancer.protocols.http1.framing import encode_chunk
from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.scripted import PATIENCE, CutError, Origin, Scene, eventually, request
from tests.support.real_parts.php_fpm import CHILDREN, PhpFpm

pytestmark = pytest.mark.real_part("php-fpm8.2")


@pytest.fixture(scope="module")
def php(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PhpFpm]:
    with PhpFpm(tmp_path_factory.mktemp("php")) as php:
        php.script("index.php", "echo json_encode($_SERVER);")
        yield php


@pytest.fixture(scope="module")
def monkeypatch_module() -> Iterator[pytest.MonkeyPatch]:
    with pytest.MonkeyPatch.context() as patch:
        yield patch


@pytest.fixture(scope="module")
def scene(
    php: PhpFpm, origin: Origin, monkeypatch_module: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Scene]:
    settings = {"root": str(php.root), "params": {"APP_ENV": "test", "VISITOR": "{client}"}}
    strip = {"strip_prefix": "/little"}
    (php.folder / "bodies").mkdir()
    monkeypatch_module.setenv("TMPDIR", str(php.folder / "bodies"))
    scene = Scene(
        {
            "listeners": {"web": {"bind": "127.0.0.1:0", "http2": True}},
            "routes": [
                {
                    "name": "slow",
                    "match": {"path_prefix": "/slow/"},
                    "pool": "php",
                    "timeouts": {"first_byte": "100ms"},
                },
                {"name": "most", "match": {"path": "/little/most"}, "pool": "little", "max_body": "200KiB"},
                {"name": "little", "match": {"path_prefix": "/little"}, "rewrite": strip, "pool": "little"},
                {
                    "name": "kept",
                    "match": {"path_prefix": "/kept"},
                    "pool": "kept",
                    "compress": "on",
                    "timeouts": {"body_idle": "5s"},
                },
                {"name": "sorry", "match": {"path_prefix": "/sorry"}, "pool": "no-php", "fallback": "http"},
                {"name": "sorry-php", "match": {"path_prefix": "/sorry-php"}, "pool": "no-http", "fallback": "php"},
                {
                    "name": "linked",
                    "match": {"path_prefix": "/linked"},
                    "files": {"root": str(php.root), "php": "php", "links": "owner"},
                },
                {"name": "closed", "match": {"path_prefix": "/closed"}, "files": {"root": str(php.root), "php": "php"}},
                {"name": "all", "pool": "php", "internal_files": {"/private": str(php.folder)}},
            ],
            "pools": {
                "php": {"fastcgi": settings, "backends": [php.address], "health_check": "tcp"},
                "little": {"fastcgi": settings, "backends": [php.address], "buffer_requests": "100KiB"},
                "kept": {"fastcgi": settings, "backends": [php.address], "keepalive": {"idle": "4s"}},
                "http": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}},
                "no-php": {"fastcgi": settings, "backends": [{"address": php.address, "weight": 0}]},
                "no-http": {"backends": [{"address": "127.0.0.1:1", "weight": 0}]},
            },
        },
        tmp_path_factory.mktemp("scene"),
    )
    yield scene
    try:
        scene.assert_at_rest(keeps_idle=True)
    finally:
        scene.close()


def server(scene: Scene, target: str, *fields: str) -> dict[str, Any]:
    """The variables that the script finds in $_SERVER."""
    answer = scene.ask("web", target, *fields)
    assert answer.status == 200, answer
    return json.loads(answer.body)


def test_a_script_gets_the_parameters(scene: Scene, php: PhpFpm) -> None:
    seen = server(scene, "/some/page?a=1&b=%20", "Cookie: c=1")
    root = str(php.root)
    address, port = scene.daemon.address("web")
    expected = {
        "SCRIPT_FILENAME": f"{root}/index.php",
        "SCRIPT_NAME": "/index.php",
        "DOCUMENT_ROOT": root,
        "REQUEST_URI": "/some/page?a=1&b=%20",
        "QUERY_STRING": "a=1&b=%20",
        "REQUEST_METHOD": "GET",
        "CONTENT_TYPE": "",
        "CONTENT_LENGTH": "",
        "SERVER_PROTOCOL": "HTTP/1.1",
        "REQUEST_SCHEME": "http",
        "REMOTE_ADDR": "127.0.0.1",
        "SERVER_ADDR": address,
        "SERVER_NAME": "a",
        "HTTP_HOST": "a",
        "HTTP_COOKIE": "c=1",
        "APP_ENV": "test",
        "VISITOR": "127.0.0.1",
    }
    assert {name: seen.get(name) for name in expected} == expected
    assert "HTTPS" not in seen
    assert "PATH_INFO" not in seen
    assert int(seen["REMOTE_PORT"]) != port


def test_clients_cannot_forge_parameters(scene: Scene) -> None:
    seen = server(scene, "/", "X_Forwarded_For: 6.6.6.6", "X.Forwarded.For: 6.6.6.6", "Proxy: evil:80", "X_Only: 1")
    assert seen["HTTP_X_FORWARDED_FOR"] == "127.0.0.1"
    assert not {"HTTP_PROXY", "HTTP_X_ONLY"} & seen.keys()
    assert scene.ask("web", "/", ":script: /other.php").status == 400


def test_the_path_of_a_request_selects_the_script(scene: Scene, php: PhpFpm) -> None:
    php.script("sub dir/a.php", "echo json_encode($_SERVER);")
    seen = server(scene, "/sub%20dir/a.php/more/x?q")
    assert (seen["SCRIPT_NAME"], seen["PATH_INFO"]) == ("/sub dir/a.php", "/more/x")
    assert seen["PHP_SELF"] == "/sub dir/a.php/more/x"
    missing = scene.ask("web", "/none.php")
    assert (missing.status, missing.body) == (404, b"File not found.\n")
    assert server(scene, "/..%2f..%2fetc/x.php")["SCRIPT_NAME"] == "/index.php"


def test_scripts_behind_links_run_only_if_the_route_allows_it(scene: Scene, php: PhpFpm) -> None:
    php.script("../outside/a.php", "echo json_encode($_SERVER);")
    for name in ("linked", "closed"):
        (php.root / name).symlink_to("../outside")
    seen = server(scene, "/linked/a.php")
    assert (seen["SCRIPT_NAME"], seen["SCRIPT_FILENAME"]) == ("/linked/a.php", f"{php.root}/linked/a.php")
    assert scene.ask("web", "/closed/a.php").status == 404
    assert eventually(lambda: any("links: owner" in event["detail"] for event in scene.daemon.events("file.not_sent")))


def test_forms_and_files_arrive(scene: Scene, php: PhpFpm) -> None:
    php.script("form.php", "echo json_encode([$_POST, $_FILES ? md5_file($_FILES['f']['tmp_name']) : null]);")
    form = "Content-Type: application/x-www-form-urlencoded"
    assert json.loads(scene.ask("web", "/form.php", form, method="POST", body=b"a=1&b=2").body) == [
        {"a": "1", "b": "2"},
        None,
    ]
    file = random.Random(1).randbytes(1_000_000)
    body = b'--x\r\nContent-Disposition: form-data; name="f"; filename="f.bin"\r\n\r\n' + file + b"\r\n--x--\r\n"
    answer = scene.ask("web", "/form.php", "Content-Type: multipart/form-data; boundary=x", method="POST", body=body)
    assert json.loads(answer.body) == [[], hashlib.md5(file).hexdigest()]


@pytest.mark.parametrize("size", [0, 5, 1_000_000])
def test_a_script_gets_a_content_length_for_a_chunked_body(scene: Scene, php: PhpFpm, size: int) -> None:
    php.script("raw.php", "echo $_SERVER['CONTENT_LENGTH'], ' ', md5(file_get_contents('php://input'));")
    content = random.Random(size).randbytes(size)
    with scene.connect("web") as client:
        client.send(request("/raw.php", "Transfer-Encoding: chunked", method="PUT"))
        for start in range(0, size, 300_000):
            client.send(encode_chunk([content[start : start + 300_000]]))
        client.send(b"0\r\n\r\n")
        assert client.response().body.decode() == f"{size} {hashlib.md5(content).hexdigest()}"


@pytest.mark.parametrize("fields", [["Transfer-Encoding: chunked"], ["Content-Length: 300000"]])
def test_uploads_to_scripts_are_limited_only_by_max_body(scene: Scene, php: PhpFpm, fields: list[str]) -> None:
    php.script("size.php", "echo strlen(file_get_contents('php://input'));")
    content = bytes(300_000)
    body = encode_chunk([content]) + b"0\r\n\r\n" if "chunked" in fields[0] else content
    with scene.connect("web") as client:
        assert client.send(request("/little/size.php", *fields, method="PUT")).send(body).response().body == b"300000"
    with scene.connect("web") as client:
        assert client.send(request("/little/most", *fields, method="PUT")).send(body).response().status == 413
    assert eventually(lambda: any("max_body" in each["detail"] for each in scene.daemon.events("request.refused")))


@pytest.mark.parametrize("fields", [["Transfer-Encoding: chunked"], ["Content-Length: 300000"]])
def test_scripts_can_name_a_file_to_send_after_an_upload(scene: Scene, php: PhpFpm, fields: list[str]) -> None:
    php.script(
        "give.php",
        "header('X-Accel-Redirect: /private/given.txt'); header('Content-Type: application/pdf'); echo 'no';",
    )
    (php.folder / "given.txt").write_text("given")
    content = bytes(300_000)
    body = encode_chunk([content]) + b"0\r\n\r\n" if "chunked" in fields[0] else content
    with scene.connect("web") as client:
        for _ in range(2):
            answer = client.send(request("/give.php", *fields, method="POST")).send(body).response()
            assert (answer.body, answer.field("content-type")) == (b"given", "application/pdf")


@pytest.mark.real_part("curl")
def test_curl_shows_the_refusal_of_an_upload_over_http2(scene: Scene, tmp_path: Path) -> None:
    file = tmp_path / "film"
    file.write_bytes(bytes(5_000_000))
    host, port = scene.daemon.address("web")
    command = ["curl", "-sS", "--http2-prior-knowledge", "-T", "-", f"http://{host}:{port}/little/most"]
    with file.open("rb") as film:
        done = subprocess.run(command, stdin=film, capture_output=True, text=True, timeout=PATIENCE)
    assert (done.stdout.splitlines()[0], done.stderr) == ("413 Content Too Large", "")


def test_chunked_bodies_that_cannot_be_stored_are_refused(scene: Scene, php: PhpFpm) -> None:
    body = encode_chunk([bytes(300_000)]) + b"0\r\n\r\n"
    chunked = "Transfer-Encoding: chunked"
    bodies = php.folder / "bodies"
    bodies.rmdir()
    try:
        with scene.connect("web") as client:
            assert client.send(request("/", chunked, method="PUT")).send(body[:-5]).response().status == 503
    finally:
        bodies.mkdir()
    assert scene.logged(status=503)["reason"] == "upload_not_stored"


def test_slow_uploads_occupy_no_php_process(scene: Scene, php: PhpFpm) -> None:
    php.script("size.php", "echo strlen(file_get_contents('php://input'));")
    clients = [scene.connect("web") for _ in range(2 * CHILDREN)]
    head = "POST /size.php HTTP/1.1\r\nHost: a\r\nContent-Length: 200000\r\n\r\n"
    for client in clients:
        client.send(head).send(b"x" * 100_000)
    assert server(scene, "/")["REQUEST_URI"] == "/"
    for client in clients:
        client.send(b"x" * 100_000)
    for client in clients:
        assert client.response().body == b"200000"
        client.close()


def test_large_answers_arrive_whole(scene: Scene, php: PhpFpm) -> None:
    php.script("large.php", "for ($i = 0; $i < 3000; $i++) echo str_repeat(chr(65 + $i % 26), 1000);")
    answer = scene.ask("web", "/large.php")
    assert answer.body == b"".join(bytes((65 + number % 26,)) * 1000 for number in range(3000))
    assert answer.field("transfer-encoding") == "chunked"
    php.script("known.php", "header('Content-Length: 100000'); echo str_repeat('y', 100000);")
    answer = scene.ask("web", "/known.php")
    assert answer.field("content-length") == "100000"
    assert answer.body == b"y" * 100_000
    head = scene.ask("web", "/known.php", method="HEAD")
    assert (head.status, head.field("content-length"), head.body) == (200, "100000", b"")


def test_output_arrives_as_it_is_flushed(scene: Scene, php: PhpFpm) -> None:
    wait = php.folder / "go-on"
    php.script(
        "flush.php",
        f"echo 'one'; flush(); while (!file_exists('{wait}')) {{ usleep(1000); clearstatcache(); }} echo 'two';",
    )
    with scene.connect("web") as client:
        client.send(request("/flush.php"))
        client.until(b"\r\n\r\n")
        client.until(b"one")
        wait.touch()
        client.until(b"two")


def test_scripts_can_redirect_and_set_the_status(scene: Scene, php: PhpFpm) -> None:
    php.script("away.php", "header('Location: /there');")
    answer = scene.ask("web", "/away.php")
    assert (answer.status, answer.field("location")) == (302, "/there")
    php.script("gone.php", "http_response_code(410); echo 'gone';")
    answer = scene.ask("web", "/gone.php")
    assert (answer.status, answer.body) == (410, b"gone")
    php.script("empty.php", "http_response_code(204);")
    assert scene.ask("web", "/empty.php").status == 204


def test_sessions_of_scripts_are_kept(scene: Scene, php: PhpFpm) -> None:
    php.script("count.php", "session_start(); $_SESSION['n'] = ($_SESSION['n'] ?? 0) + 1; echo $_SESSION['n'];")
    first = scene.ask("web", "/count.php")
    cookie = first.field("set-cookie").partition(";")[0]
    assert first.body == b"1"
    assert scene.ask("web", "/count.php", f"Cookie: {cookie}").body == b"2"


def test_errors_of_scripts_are_logged(scene: Scene, php: PhpFpm) -> None:
    php.script("fatal.php", "trigger_error('careful', E_USER_WARNING); nothing();")
    assert scene.ask("web", "/fatal.php").status == 500
    assert eventually(lambda: "careful" in str(scene.daemon.events("script.reported_errors")))
    event = next(each for each in scene.daemon.events("script.reported_errors") if "careful" in each["message"])
    assert "undefined function nothing()" in event["message"]
    assert event["pool"] == "php"


def test_a_script_that_dies_counts_as_a_failure_of_the_backend(scene: Scene, php: PhpFpm) -> None:
    php.script("die.php", "posix_kill(posix_getpid(), 9);")
    assert scene.ask("web", "/die.php").status == 502
    php.script("half.php", "echo str_repeat('x', 100000); flush(); posix_kill(posix_getpid(), 9);")
    with scene.connect("web") as client, pytest.raises(CutError):
        client.send(request("/half.php")).response()
    php.script("short.php", "header('Content-Length: 10'); echo 'x';")
    with scene.connect("web") as client, pytest.raises(CutError):
        client.send(request("/short.php")).response()
    assert scene.ended("web", "upstream_truncated") == 2


def test_a_compressed_response_is_aborted_at_once_if_the_script_sends_too_little(scene: Scene, php: PhpFpm) -> None:
    php.script("kept/short.php", "header('Content-Length: 9000'); echo str_repeat('x', 2000);")
    with scene.connect("web") as client, pytest.raises(CutError):
        client.send(request("/kept/short.php", "Accept-Encoding: gzip")).response()
    assert scene.logged(target="/kept/short.php")["reason"] == "upstream_truncated"


def test_a_slow_script_causes_504(scene: Scene, php: PhpFpm) -> None:
    php.script("slow/slow.php", "sleep(1);")
    assert scene.ask("web", "/slow/slow.php").status == 504


def connections(scene: Scene, pool: str) -> float:
    return scene.metric("balancer_upstream_connects_total", pool=pool, result="ok")


def test_connections_to_php_are_reused_only_if_the_pool_has_keepalive(scene: Scene) -> None:
    before, kept = connections(scene, "php"), connections(scene, "kept")
    for _ in range(3):
        server(scene, "/kept")
        server(scene, "/")
    assert connections(scene, "kept") - kept == 1
    assert connections(scene, "php") - before == 3


def test_an_http_pool_and_a_fastcgi_pool_can_be_fallbacks_for_each_other(scene: Scene, origin: Origin) -> None:
    chunked = "Transfer-Encoding: chunked"
    body = encode_chunk([b"abc"]) + b"0\r\n\r\n"
    with scene.connect("web") as client:
        assert client.send(request("/sorry/a.php", chunked, method="PUT")).send(body).response().status == 200
        answer = client.send(request("/sorry-php", chunked, method="PUT")).send(body).response()
    (seen,) = origin.seen("/sorry/a.php")
    assert seen.body == b"abc"
    assert json.loads(answer.body)["CONTENT_LENGTH"] == "3"


def test_scripts_get_the_same_parameters_over_http2(scene: Scene, php: PhpFpm) -> None:
    php.script("same.php", 'echo json_encode([$_SERVER, file_get_contents("php://input")]);')
    path, changing = "/same.php/more?a=b", {"REMOTE_PORT", "REQUEST_TIME", "REQUEST_TIME_FLOAT", "HTTP_X_REQUEST_ID"}
    first = json.loads(scene.ask("web", path, "X-A: 1", method="POST", body=b"hello").body)
    with Http2Client.connect(scene.daemon.address("web")) as client:
        length = ("content-length", "5")
        second = json.loads(client.ask(path, ("x-a", "1"), length, method="POST", body=b"hello").body)
        counted = json.loads(client.ask(path, ("x-a", "1"), method="POST", body=b"hello").body)
    assert first[0].pop("SERVER_PROTOCOL") == "HTTP/1.1"
    for server, body in (second, counted):
        assert server.pop("SERVER_PROTOCOL") == "HTTP/2.0"
        assert body == "hello"
        assert {name: server[name] for name in server if name not in changing} == {
            name: first[0][name] for name in first[0] if name not in changing
        }


def test_a_reload_can_change_the_folder_of_the_scripts(scene: Scene, php: PhpFpm) -> None:
    php.script("next/new.php", "echo 'new';")
    scene.daemon.forget()
    file = scene.daemon.config_path
    file.write_text(file.read_text().replace(str(php.root), f"{php.root}/next"))
    os.kill(scene.daemon.pid, signal.SIGHUP)
    assert eventually(lambda: scene.daemon.events("config.reloaded"))
    assert scene.ask("web", "/new.php").body == b"new"
