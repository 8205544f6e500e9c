"""Files of a folder while they change, for slow clients, and beside a pool. test_files_like_nginx.py has the rest."""

import gzip
import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.daemons.scripted import CutError, Origin, Scene, eventually, ok, request
from tests.support.running.kernel_cache import KERNEL_CACHE

LARGE = 24 * 1024 * 1024  # bytes; more than the buffers of a connection
WARM = {"small": 10_000, "medium": 300_000, "large": 1_100_000}
NAMES = 2000
CHANGED = {"response": {"set": {"Cache-Control": "max-age=60", "X-Path": "{path}"}, "remove": ["ETag"]}}
LISTED = {
    "listed": {"compress": "on", "headers": {"response": {"set": {"X-Listed": "1"}}}},
    "listed-office": {"allow": ["192.0.2.0/24"]},
    "listed-users": {"basic_auth": {"users": ["ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="]}},  # secret
}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    site = tmp_path_factory.mktemp("site")
    (site / "app.js").write_text("let a = 1; " * 20)
    for suffix in ("br", "zst", "gz"):
        (site / f"app.js.{suffix}").write_text(suffix)
    (site / "medium").write_bytes(os.urandom(700_000))
    (site / "warm").mkdir()
    for name, size in WARM.items():
        (site / "warm" / name).write_bytes(os.urandom(size))
        for number in range(NAMES):
            (site / "warm" / f"{name}-{number}").hardlink_to(site / "warm" / name)
    return site


@pytest.fixture(scope="module")
def scene(site: Path, origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    route = {"name": "changed", "match": {"path_prefix": "/changed"}, "rewrite": {"strip_prefix": "/changed"}}
    given = {"/internal": str(site)}
    scene = Scene(
        {
            "listeners": {
                "web": {"bind": "127.0.0.1:0", "http10_keepalive": True, "bypasses": list(LISTED)},
                "inner": {"bind": "127.0.0.1:0", "trusted_proxies": ["127.0.0.1"], "bypasses": list(LISTED)},
            },
            "routes": [
                {**route, "files": str(site), "headers": CHANGED},
                {
                    "name": "given",
                    "match": {"path_prefix": "/given"},
                    "pool": "app",
                    "internal_files": given,
                },
                {
                    "name": "denied",
                    "match": {"path_prefix": "/denied"},
                    "pool": "app",
                    "internal_files": given,
                    "internal_deny": "/internal/denied/.*",
                },
                # Each route logs only a few missing files per minute, so tests that cause more have their own route.
                {"name": "cors", "match": {"path_prefix": "/cors"}, "pool": "app", "internal_files": given},
                *(
                    {
                        "name": name,
                        "match": {"path_prefix": f"/{name}"},
                        "rewrite": {"strip_prefix": f"/{name}"},
                        "files": {"root": str(site), "listing": "on"},
                        **more,
                    }
                    for name, more in LISTED.items()
                ),
                {"name": "hidden", "match": {"path_prefix": "/hidden"}, "pool": "app"},
                {
                    "name": "all",
                    "files": str(site),
                    "pool": "app",
                    "headers": {"response": {"set": {"X-All": "1"}}},
                },
            ],
            "pools": {"app": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}}},
        },
        tmp_path_factory.mktemp("files"),
    )
    yield scene
    assert "Traceback" not in scene.daemon.stderr
    scene.close()


@pytest.mark.ci
def test_a_new_version_of_a_file_is_served_soon(scene: Scene, site: Path) -> None:
    def body() -> bytes:
        return scene.ask("web", "/version.txt").body

    (site / "version.txt").write_text("one")
    assert eventually(lambda: body() == b"one")  # until then, the pool answers
    (site / "next").write_text("two")
    os.replace(site / "next", site / "version.txt")
    assert eventually(lambda: body() == b"two")
    (site / "version.txt").unlink()
    assert eventually(lambda: b"/version.txt" in body())


def test_a_file_that_is_replaced_during_a_response_is_sent_completely(scene: Scene, site: Path) -> None:
    old = os.urandom(LARGE)
    (site / "old").write_bytes(old)
    with scene.connect("web", small=True) as client:
        client.send(request("/old"))
        client.head()
        begin = client.exactly(100_000)
        (site / "new").write_bytes(b"new")
        os.replace(site / "new", site / "old")
        assert eventually(lambda: scene.ask("web", "/old").body == b"new")
        assert begin + client.exactly(LARGE - 100_000) == old
        assert client.send(request("/old")).response().body == b"new"


def test_a_file_that_becomes_shorter_ends_the_connection(scene: Scene, site: Path) -> None:
    """The client must not take the shorter content for the complete file."""
    (site / "cut").write_bytes(bytes(LARGE))
    with scene.connect("web", small=True) as client:
        client.send(request("/cut"))
        client.head()
        os.truncate(site / "cut", 1000)
        with pytest.raises(CutError):
            client.exactly(LARGE)
    assert scene.logged(target="/cut")["reason"] == "upstream_truncated"


def test_a_file_is_closed_if_its_client_disconnects(scene: Scene, site: Path) -> None:
    (site / "left").write_bytes(bytes(LARGE))
    for _ in range(20):
        with scene.connect("web", small=True) as client:
            client.send(request("/left"))
            client.exactly(100_000)
    (site / "left").unlink()
    assert eventually(lambda: not any("left" in name for name in open_files(scene)))
    assert scene.logged(target="/left")["status"] == 200


def open_files(scene: Scene) -> list[str]:
    found = []
    for pid in scene.daemon.workers().values():
        for name in os.listdir(f"/proc/{pid}/fd"):
            try:
                found.append(os.readlink(f"/proc/{pid}/fd/{name}"))
            except FileNotFoundError:
                continue
    return found


def test_a_request_body_that_arrives_during_the_answer_is_dropped(scene: Scene, site: Path) -> None:
    (site / "asked").write_bytes(bytes(LARGE))
    with scene.connect("web", small=True) as client:
        client.send(request("/asked", "Content-Length: 4"))
        assert client.head().field("connection") == "close"
        assert client.send("body").exactly(LARGE) == bytes(LARGE)
        assert client.rest() == (b"", "fin")


def test_ranges_of_a_large_file_are_sent(scene: Scene, site: Path) -> None:
    content = os.urandom(LARGE // 8)
    (site / "ranges").write_bytes(content)
    with scene.connect("web") as client:
        one = client.send(request("/ranges", "Range: bytes=5-2000004")).response()
        assert (one.status, one.body == content[5:2_000_005]) == (206, True)
        several = client.send(request("/ranges", "Range: bytes=1-1000000,-3")).response()
        assert several.body.count(content[1:1_000_001]) == 1
        assert several.body.partition(b"\r\n\r\n")[2].endswith(b"--\r\n")


def read_by_event_loops(scene: Scene) -> int:
    """Return the bytes that the main threads of the workers have read (`rchar` in proc(5))."""
    return sum(
        int(Path(f"/proc/{pid}/task/{pid}/io").read_text().split()[1]) for pid in scene.daemon.workers().values()
    )


@KERNEL_CACHE
@pytest.mark.ci
@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="the kernel does not count reads")
@pytest.mark.parametrize("name", WARM)
def test_ranges_and_tags_are_the_same_without_a_thread(scene: Scene, site: Path, name: str) -> None:
    first = scene.ask("web", f"/warm/{name}")
    # Each try has a path that the worker does not know yet.
    paths = (f"warm/{name}-{number}" for number in range(NAMES))

    def is_read_by_event_loop() -> bool:
        path, before = next(paths), read_by_event_loops(scene)
        (site / path).stat()
        assert not any((site / f"{path}.{suffix}").exists() for suffix in ("br", "zst", "gz"))  # the kernel caches this
        answer = scene.ask("web", f"/{path}", "Range: bytes=5-104", f"If-Range: {first.field('etag')}")
        assert (answer.status, answer.body) == (206, first.body[5:105])
        return read_by_event_loops(scene) - before >= WARM["small"]

    assert eventually(is_read_by_event_loop)


def test_a_medium_file_is_sent_from_memory_in_pieces(scene: Scene, site: Path) -> None:
    with scene.connect("web") as client:
        for method in ("GET", "HEAD", "GET"):
            answer = client.send(request("/medium", method=method)).response(method)
            assert answer.field("content-length") == "700000"
            assert answer.body == ((site / "medium").read_bytes() if method == "GET" else b"")


@pytest.mark.parametrize(
    ("accepts", "coding", "body"),
    [("gzip, deflate, br, zstd", "br", b"br"), ("zstd, gzip", "zstd", b"zst"), ("gzip", "gzip", b"gz")],
)
def test_clients_get_the_best_precompressed_file(scene: Scene, accepts: str, coding: str, body: bytes) -> None:
    for _ in range(2):  # the second answer comes from the cache
        answer = scene.ask("web", "/app.js", f"Accept-Encoding: {accepts}")
        assert (answer.field("content-encoding"), answer.body) == (coding, body)
        assert (answer.field("vary"), answer.field("content-type")) == (
            "Accept-Encoding",
            "application/javascript; charset=utf-8",
        )


def test_a_path_prefix_without_its_final_slash_is_redirected(scene: Scene, site: Path) -> None:
    (site / "index.html").write_text("start")
    assert scene.ask("web", "/changed/").body == b"start"
    answer = scene.ask("web", "/changed?a=b")
    assert (answer.status, answer.field("location")) == (301, "/changed/?a=b")


def test_header_changes_apply_to_files(scene: Scene) -> None:
    for _ in range(2):
        answer = scene.ask("web", "/changed/app.js")
        assert (answer.status, answer.field("x-path"), answer.all("etag")) == (200, "/changed/app.js", [])
        assert scene.ask("web", "/app.js").field("x-all") == "1"


def test_a_request_for_a_missing_file_reaches_the_pool_with_its_body(scene: Scene) -> None:
    for path in ("/orders?id=1", "/app.js", "/orders/1"):
        answer = scene.ask("web", path, method="POST", body=b"content " * 10_000)
        told = json.loads(answer.body)
        assert (told["line"], told["body"]) == (f"POST {path} HTTP/1.1", "content " * 10_000)


def test_files_are_sent_to_http_1_0_clients_and_before_the_connection_closes(scene: Scene) -> None:
    with scene.connect("web") as client:
        client.send("GET /app.js HTTP/1.0\r\nHost: a\r\nConnection: keep-alive\r\n\r\n")
        assert client.response().field("connection") == "keep-alive"
        client.send(request("/app.js") * 3 + request("/app.js", "Connection: close"))
        answers = [client.response() for _ in range(4)]
        assert [answer.field("connection") for answer in answers] == ["", "", "", "close"]
        assert len({answer.body for answer in answers}) == 1
        assert client.rest() == (b"", "fin")
    line = scene.logged(target="/app.js", method="GET")
    assert (line["status"], line["route"], line["reason"], line["backend"]) == (200, "all", "ok", "-")


# ---- files that backends name


def names(origin: Origin, path: str, *fields: str) -> None:
    """Let the backend answer requests for `path` with these fields, which name a file."""
    origin.on(path, lambda talk, message: bool(talk.send(ok(b"", *fields))))


def test_a_backend_can_name_the_file_to_send_by_its_path_on_disk(scene: Scene, origin: Origin, site: Path) -> None:
    """Apache and lighttpd call this X-Sendfile, and keep the other fields of the response."""
    (site / "report 1.php").write_text("a report")
    kept = ["X-Frame-Options: DENY", "Content-Type: text/x", "Set-Cookie: a=b", "X-Accel-Redirect: /secret"]
    names(origin, "/given/report", f"X-SendFile: {site}/report%201.php", *kept)
    answer = scene.ask("web", "/given/report")
    assert (answer.status, answer.body, answer.field("content-type")) == (200, b"a report", "text/x")
    assert (answer.field("x-frame-options"), answer.field("set-cookie")) == ("DENY", "a=b")
    assert answer.all("x-sendfile") + answer.all("x-accel-redirect") == []
    assert len(answer.all("etag")) == len(answer.all("content-length")) == 1
    line = scene.logged(target="/given/report")
    assert (line["pool"], line["attempts"]) == ("app", 1)


@pytest.mark.parametrize("status", [201, 206, 302, 401, 403, 404, 500])
def test_x_sendfile_has_no_effect_unless_the_status_is_200(
    scene: Scene, origin: Origin, site: Path, status: int
) -> None:
    """Apache 2.4 with mod_xsendfile 0.12 answers in the same way, but shows the field to the client."""
    response = ok(b"refused", f"X-Sendfile: {site}/app.js", status=f"{status} Other")
    origin.on("/given/refusal", lambda talk, message: bool(talk.send(response)))
    answer = scene.ask("web", "/given/refusal")
    assert (answer.status, answer.body, answer.all("x-sendfile")) == (status, b"refused", [])
    if status == 206:  # as Flask answers
        assert scene.ask("web", "/given/refusal", "Range: bytes=0-1").body == (site / "app.js").read_bytes()[:2]


@pytest.mark.parametrize(
    "field",
    [
        "X-Accel-Redirect: /internal/denied/a",
        "X-Accel-Redirect: /internal//./%64enied/a",
        "X-Sendfile: {site}/%64enied/a",
    ],
)
def test_a_file_in_internal_deny_is_refused_in_every_spelling(
    scene: Scene, origin: Origin, site: Path, field: str
) -> None:
    (site / "denied").mkdir(exist_ok=True)
    (site / "denied" / "a").write_text("secret")
    names(origin, "/denied", field.format(site=site))
    assert scene.ask("web", "/denied").status == 403


@pytest.mark.parametrize("field", ["X-Accel-Redirect: /internal/", "X-Sendfile: {site}/"])
def test_cors_and_security_fields_of_the_application_stay(scene: Scene, origin: Origin, site: Path, field: str) -> None:
    cors = {"access-control-allow-origin": "https://a.test", "access-control-expose-headers": "ETag", "vary": "Origin"}
    every = cors | {"content-security-policy": "sandbox", "x-content-type-options": "nosniff"}
    lines = [f"{name}: {value}" for name, value in every.items()]
    for file, asked, status, kept in (
        ("app.js", [], 200, every),
        ("app.js", ["Range: bytes=0-1"], 206, every),
        ("app.js", ["If-None-Match: *"], 304, every),
        ("missing", [], 404, cors),
    ):
        names(origin, "/cors", field.format(site=site) + file, *lines)
        answer = scene.ask("web", "/cors", *asked)
        assert answer.status == status
        assert [name for name, value in kept.items() if value not in ", ".join(answer.all(name))] == []


def test_an_empty_x_sendfile_names_no_file(scene: Scene, origin: Origin, site: Path) -> None:
    names(origin, "/given/empty", "X-Sendfile:")
    names(origin, "/given/second", "X-Sendfile:", "X-Accel-Redirect: /internal/app.js")
    assert scene.ask("web", "/given/empty").status == 200
    assert scene.ask("web", "/given/second").body == (site / "app.js").read_bytes()


def test_x_sendfile_is_the_name_on_the_disk_before_it_is_an_escaped_name(
    scene: Scene, origin: Origin, site: Path
) -> None:
    for name in ("a b.pdf", "a%20b.pdf", "only%20this.pdf", "only escaped.pdf"):
        (site / name).write_text(name)
    wanted = {
        "a%20b.pdf": b"a%20b.pdf",
        "only%20this.pdf": b"only%20this.pdf",
        "only%20escaped.pdf": b"only escaped.pdf",
    }
    for name, content in (*wanted.items(), *wanted.items()):
        names(origin, "/given/name", f"X-Sendfile: {site}/{name}")
        assert scene.ask("web", "/given/name").body == content
    names(origin, "/given/name", f"X-Sendfile: {site}/folder/%2e%2e/app.js")
    assert scene.ask("web", "/given/name").status == 404


@pytest.mark.parametrize("file", ["app.js", "medium"])
def test_x_sendfile_keeps_the_validators_of_the_application(
    scene: Scene, origin: Origin, site: Path, file: str
) -> None:
    date = "Tue, 01 Jan 2019 00:00:00 GMT"

    def ask(tag: str, *fields: str):
        names(origin, "/given/tag", f"X-Sendfile: {site}/{file}", f"ETag: {tag}", f"Last-Modified: {date}")
        return scene.ask("web", "/given/tag", *fields)

    answer = ask('"v1"')
    assert (answer.all("etag"), answer.all("last-modified")) == (['"v1"'], [date])
    assert answer.body == (site / file).read_bytes()
    assert ask('"v1"', f"If-Modified-Since: {date}").status == 304
    for tag, of_range in (('"v1"', 206), ('W/"v1"', 200)):
        assert ask(tag, f"If-None-Match: {tag}").status == 304
        assert ask(tag, f"If-Range: {tag}", "Range: bytes=0-1").status == of_range
    of_nothing = '"d41d8cd98f00b204e9800998ecf8427e"'
    assert ask(of_nothing, f"If-None-Match: {of_nothing}").status == 200


def test_a_client_cannot_choose_the_file_that_rack_names(scene: Scene, origin: Origin) -> None:
    scene.ask("web", "/given/rack", "X-Accel-Mapping: /mine/=/yours/", "X_Sendfile_Type: X-Sendfile", "X-Other: 1")
    [seen] = origin.seen("/given/rack")
    assert (seen.all("x-accel-mapping"), seen.all("x_sendfile_type"), seen.all("x-other")) == ([], [], ["1"])


def test_a_large_file_that_a_backend_names_is_sent_after_an_upload(scene: Scene, origin: Origin, site: Path) -> None:
    names(origin, "/given/large", "X-Accel-Redirect: /internal/medium")
    with scene.connect("web") as client:
        for _ in range(2):
            client.send(request("/given/large", method="POST", body=bytes(100_000)))
            assert client.response().body == (site / "medium").read_bytes()


@pytest.mark.parametrize(
    "field",
    ["X-Sendfile: /etc/hostname", "X-Sendfile: {site}/../x", "X-Accel-Redirect: /intern", "X-Accel-Redirect: @name"],
)
def test_files_outside_of_the_named_folders_are_not_sent(scene: Scene, origin: Origin, site: Path, field: str) -> None:
    names(origin, "/given/other", field.format(site=site))
    answer = scene.ask("web", "/given/other")
    assert (answer.status, answer.all("x-sendfile") + answer.all("x-accel-redirect")) == (404, [])
    path = field.format(site=site).partition(": ")[2]
    assert eventually(lambda: path in [event["path"] for event in scene.daemon.events("file.not_sent")])


def test_internal_paths_are_hidden_from_clients_and_shown_to_trusted_proxies(scene: Scene, origin: Origin) -> None:
    names(origin, "/hidden/a", "X-Accel-Redirect: /secret/a", "X-Other: 1", "X-Sendfile: /secret/b")
    answer = scene.ask("web", "/hidden/a")
    assert (answer.status, answer.field("x-other")) == (200, "1")
    assert answer.all("x-accel-redirect") + answer.all("x-sendfile") == []
    assert eventually(lambda: "internal_files of route hidden" in str(scene.daemon.events("file.not_sent")))
    assert scene.ask("inner", "/hidden/a").field("x-accel-redirect") == "/secret/a"


def test_a_listing_has_the_settings_of_its_route(scene: Scene, site: Path) -> None:
    (site / "many").mkdir()
    names = [f"{number:0100}" for number in range(5100)]  # so large that it is sent in pieces
    for name in names:
        (site / "many" / name).touch()
    answer = scene.ask("web", "/listed/many/", "Accept: application/json")
    assert ([item["name"] for item in json.loads(answer.body)], answer.field("x-listed")) == (names, "1")
    compressed = scene.ask("web", "/listed/many/", "Accept-Encoding: gzip")
    assert {each.strip() for each in ",".join(compressed.all("vary")).split(",")} == {"Accept", "Accept-Encoding"}
    assert names[-1].encode() in gzip.decompress(compressed.body)
    assert scene.ask("web", "/listed-office/many/").status == 403
    assert scene.ask("web", "/listed-users/many/", "Authorization: Basic YW5uOnNlY3JldA==").status == 200
    assert scene.ask("web", "/listed-users/many/").status == 401
