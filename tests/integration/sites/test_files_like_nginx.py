"""Sends the same requests for files to the balancer and to a real nginx. Status, fields and body must be equal.

`KEPT` lists the differences that exist on purpose. There are two more. Our redirects have no scheme and no host, as
with `absolute_redirect off`, so they also work behind other proxies. And our entity tags depend on the content.
"""

import os
import re
import socket
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import quote

import pytest

from balancer.proxy.files.disk.media_types import BEYOND_NGINX
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.real_parts.programs import require_program
from tests.support.running.tiers import others_in_ci

pytestmark = pytest.mark.real_part("nginx")

FILES = 1_000
PARTS = 5
LARGE = 1_300_000  # bytes; more than the balancer keeps in memory
EXTENSIONS = ("html", "css", "js", "png", "json", "txt", "svg", "woff2", "pdf", "mp4", "xml", "tar.gz", "unknown", "")
NGINX = """
user root;
daemon off;
worker_processes 1;
pid {folder}/nginx.pid;
events {{ worker_connections 512; }}
http {{
  include /etc/nginx/mime.types;
  default_type application/octet-stream;
  charset utf-8;
  access_log off;
  gzip_static on;
  gzip_vary on;
  absolute_redirect off;
  keepalive_requests 100000;
  client_body_temp_path {folder}/tmp;
  proxy_temp_path {folder}/tmp;
  server {{ listen unix:{folder}/plain; root {site}; location ~ /\\. {{ return 404; }} }}
  server {{ listen unix:{folder}/spa; root {site}; location / {{ try_files $uri $uri/ /index.html; }} }}
  server {{
    listen unix:{folder}/app;
    root {site};
    location / {{ try_files $uri $uri/index.html @app; }}
    location @app {{ proxy_pass http://127.0.0.1:{port}; }}
  }}
  server {{
    listen unix:{folder}/given;
    gzip_static off;
    location / {{ proxy_pass http://127.0.0.1:{port}; }}
    location /private/ {{ internal; alias {site}/; }}
  }}
  server {{ listen unix:{folder}/alias; location /static/ {{ alias {site}/; }} }}
}}
"""
# Our own errors and redirects have another text than those of nginx, and therefore other fields about the text.
ABOUT_TEXT = ("content-type", "content-length")
ABOUT_FILE = (
    "cache-control",
    "expires",
    "content-disposition",
)  # nginx keeps them in errors, and caches keep the error
OF_SERVERS = ("server", "date", "connection", "x-request-id", "via", "keep-alive")
KEPT: dict[tuple[str, str, tuple[str, ...]], tuple[tuple[int, int], str]] = {
    # (listener, target, fields or method): ((status of nginx, our status), reason)
    ("plain", "/page%2Fone.html", ()): ((200, 404), "other routes may protect the path that an escaped slash hides"),
    ("plain", "/outside.txt", ()): ((200, 404), "links do not lead out of the folder"),
    ("spa", "/bare/", ()): ((403, 200), "a folder without an index has no page, so the application shows one"),
    ("spa", "/bare", ()): ((301, 200), "the same"),
    ("plain", "/page/one.html", ("If-Unmodified-Since: yesterday",)): (
        (412, 200),
        "an invalid date must be ignored (RFC 9110 section 13.1.4)",
    ),
    ("plain", "/dated.html", ("If-Modified-Since: Thu, 01 Jan 1970 00:00:01 GMT",)): (
        (304, 200),
        "a program has set the date, so other versions may have the same one",
    ),
    ("app", "/index.html", ("POST",)): ((405, 200), "the pool gets all requests that files cannot answer"),
}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with FILES files and some special cases. Some files are also there in compressed form."""
    rng = Random(14)
    site = tmp_path_factory.mktemp("site")
    for number in range(FILES):
        extension = EXTENSIONS[number % len(EXTENSIONS)]
        name = f"{('plain', 'with blank', 'ümläut', 'a+b&c', '100%')[number % 5]}{number}"
        path = site / f"folder{number % 40}" / (f"{name}.{extension}" if extension else name)
        path.parent.mkdir(exist_ok=True)
        size = LARGE + number if number % 250 == 0 else rng.choice((0, 1, 100, 5_000, 90_000))
        path.write_text(rng.randbytes(size // 2 + 1).hex()[:size])
        if number % 9 == 0:
            path.with_name(path.name + ".gz").write_bytes(rng.randbytes(300))
    (site / "index.html").write_text("the application")
    (site / "page").mkdir()
    (site / "page" / "index.html").write_text("a page")
    (site / "page" / "one.html").write_text("one more page " * 50)
    (site / "dated.html").write_text("as built by Nix")
    os.utime(site / "dated.html", (1, 1))
    (site / "bare").mkdir()
    (site / ".hidden").write_text("secret")
    (site / "inside.txt").symlink_to("page/one.html")
    outside = site.parent / "outside.txt"
    outside.write_text("outside")
    (site / "outside.txt").symlink_to(outside)
    return site


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    with Origin() as origin:
        origin.fallback = lambda talk, message: bool(talk.send(ok(b"" if message.method == "HEAD" else b"application")))
        yield origin


@pytest.fixture(scope="module")
def scene(site: Path, origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    app = {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}}
    routes: list[dict[str, Any]] = [
        {"name": "plain", "files": str(site)},
        {"name": "spa", "files": {"root": str(site), "fallback_file": "/index.html"}},
        {"name": "app", "files": str(site), "pool": "app"},
        {
            "name": "alias",
            "match": {"path_prefix": "/static"},
            "files": str(site),
            "rewrite": {"strip_prefix": "/static"},
        },
        {"name": "given", "pool": "app", "internal_files": {"/private/": str(site)}},
    ]
    listeners = {route["name"]: {"bind": "127.0.0.1:0", "routes": [route["name"]]} for route in routes}
    scene = Scene({"listeners": listeners, "routes": routes, "pools": {"app": app}}, tmp_path_factory.mktemp("files"))
    yield scene
    scene.close()


@pytest.fixture(scope="module")
def nginx(site: Path, origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder with the sockets of an nginx that serves the same files."""
    folder = tmp_path_factory.mktemp("nginx")
    (folder / "nginx.conf").write_text(NGINX.format(folder=folder, site=site, port=origin.port))
    process = subprocess.Popen([require_program("nginx"), "-c", folder / "nginx.conf", "-e", folder / "nginx.log"])
    try:
        assert eventually(lambda: (folder / "alias").exists())
        yield folder
    finally:
        process.terminate()
        process.wait(10)


class Pair:
    """A connection to the balancer and one to nginx, for the same server."""

    def __init__(self, scene: Scene, nginx: Path, server: str) -> None:
        self.ours = scene.connect(server)
        self._socket = str(nginx / server)
        self._tags: dict[tuple[str, str], str] = {}  # our entity tag for each target and entity tag of nginx
        self.theirs = self._connect()

    def _connect(self) -> Talk:
        sock = socket.socket(socket.AF_UNIX)
        sock.connect(self._socket)
        return Talk(sock)

    def ask(self, target: str, *fields: str, method: str = "GET") -> tuple[Message, Message]:
        """The answer of nginx, and that of the balancer."""
        theirs = self.theirs.send(request(target, *fields, method=method)).response(method)
        for (where, tag), our_tag in self._tags.items():
            fields = tuple(field.replace(tag, our_tag) if where == target else field for field in fields)
        ours = self.ours.send(request(target, *fields, method=method)).response(method)
        if theirs.field("etag"):
            self._tags[target, theirs.field("etag")] = ours.field("etag")
        if theirs.status in (412, 416):  # nginx then closes the connection, although it announced to keep it
            self.theirs.close()
            self.theirs = self._connect()
        return theirs, ours

    def __enter__(self) -> Pair:
        return self

    def __exit__(self, *_: object) -> None:
        self.ours.close()
        self.theirs.close()


def comparable(message: Message) -> tuple[int, dict[str, str], bytes]:
    """The parts of an answer that must be equal. The boundary between ranges is different in each response."""
    fields = {name.lower(): value for name, value in message.fields if name.lower() not in OF_SERVERS}
    fields |= {"etag": "tag"} if fields.get("etag") else {}
    body = message.body
    if message.status >= 300:
        body = b""
        fields = {name: value for name, value in fields.items() if name not in ABOUT_TEXT}
    if message.status in (405, 412, 416):  # nginx also sends Vary here, no Allow, and cookies only with 416
        fields = {name: value for name, value in fields.items() if name not in ("vary", "allow", "set-cookie")}
    if message.status >= 400:
        fields = {name: value for name, value in fields.items() if name not in ABOUT_FILE}
    boundary = re.search("boundary=([0-9]+)", fields.get("content-type", ""))
    if boundary is not None:
        fields["content-type"] = "multipart/byteranges"
        body = body.replace(boundary[1].encode(), b"BOUNDARY")
    return message.status, fields, body


def conditions(etag: str, modified: str) -> Sequence[tuple[str, ...]]:
    """Conditional header fields for a file with this entity tag and date."""
    early, late = "Sun, 06 Nov 1994 08:49:37 GMT", "Thu, 31 Dec 2099 08:49:37 GMT"
    return [
        (),
        ("Accept-Encoding: gzip, deflate, br",),
        ("Accept-Encoding: gzip;q=0",),
        ("Accept-Encoding: gzip", f"If-None-Match: {etag}"),
        ("Accept-Encoding: gzip", "Range: bytes=0-9"),
        (f"If-None-Match: {etag}",),
        (f'If-None-Match: "other", W/{etag}',),
        ('If-None-Match: "other"',),
        ("If-None-Match: *",),
        (f"If-Modified-Since: {modified}",),
        (f"If-Modified-Since: {early}",),
        (f"If-Modified-Since: {late}",),
        (f"If-None-Match: {etag}", f"If-Modified-Since: {modified}"),
        ('If-None-Match: "other"', f"If-Modified-Since: {modified}"),
        (f"If-Match: {etag}",),
        (f"If-Match: W/{etag}",),
        ('If-Match: "other"',),
        (f"If-Unmodified-Since: {modified}",),
        (f"If-Unmodified-Since: {early}",),
        ("Range: bytes=0-0",),
        ("Range: bytes=10-",),
        ("Range: bytes=-7",),
        ("Range: bytes=-0",),
        ("Range: bytes=-99999999",),
        ("Range: bytes=5-3",),
        ("Range: bytes=99999999-",),
        ("Range: bytes=0-1,3-4, 90-95",),
        ("Range: bytes=0-1,99999999-",),
        ("Range: bytes=0-,0-",),
        ("Range: bytes=1-2,",),
        ("Range: BYTES= 1 - 2 ",),
        ("Range: bytes=a-b",),
        ("Range: lines=1-2",),
        ("Range: bytes=0-99999999999999999999",),
        ("Range: bytes=1-5", f"If-Range: {etag}"),
        ("Range: bytes=1-5", 'If-Range: "other"'),
        ("Range: bytes=1-5", f"If-Range: {modified}"),
        ("Range: bytes=1-5", f"If-Range: {late}"),
        ("Range: bytes=1-5", f"If-None-Match: {etag}"),
        ("Range: bytes=1-5", 'If-Match: "other"'),
    ]


def differences(pair: Pair, target: str, *fields: str, method: str = "GET") -> list[str]:
    theirs, ours = (comparable(message) for message in pair.ask(target, *fields, method=method))
    if theirs == ours:
        return []
    parts = [f"{one!r:.300} != {other!r:.300}" for one, other in zip(theirs, ours, strict=True) if one != other]
    return [f"{method} {target} {fields}: nginx, ours: {'; '.join(parts)}"]


@pytest.mark.parametrize("part", others_in_ci(range(PARTS)))
def test_every_file_is_served_as_by_nginx(scene: Scene, nginx: Path, site: Path, part: int) -> None:
    """Each file is requested with some of the conditions, and all conditions occur with many files."""
    found: list[str] = []
    paths = sorted(path for path in site.rglob("*") if path.is_file() and "folder" in path.parent.name)
    assert len(paths) >= FILES
    with Pair(scene, nginx, "plain") as pair:
        for number, path in list(enumerate(paths))[part::PARTS]:
            target = "/" + quote(path.relative_to(site).as_posix())
            theirs, ours = pair.ask(target)
            if comparable(theirs) != comparable(ours):
                found.append(f"{target}: {comparable(theirs)!r:.300} != {comparable(ours)!r:.300}")
            some = conditions(theirs.field("etag"), theirs.field("last-modified"))
            for step in range(3):
                fields = some[(number * 3 + step) % len(some)]
                found += differences(pair, target, *fields, method="HEAD" if number % 7 == 0 else "GET")
    assert not found, f"{len(found)} differences:\n" + "\n".join(found[:20])


@pytest.mark.parametrize("name", ["page/one.html", "folder0/plain0.html"])
def test_conditional_requests_get_the_same_responses_as_from_nginx(scene: Scene, nginx: Path, name: str) -> None:
    """The second file is large, so it is not sent from memory."""
    with Pair(scene, nginx, "plain") as pair:
        theirs, _ = pair.ask(f"/{name}")
        some = conditions(theirs.field("etag"), theirs.field("last-modified"))
        found = [line for fields in some for line in differences(pair, f"/{name}", *fields)]
    assert not found, "\n".join(found)


PLACES = {
    "plain": ["/", "/page", "/page?a=1", "/page/", "/page//one.html", "/page/../page/%6Fne.html?x", "/bare", "/bare/"],
    "spa": ["/", "/page", "/page/", "/page/one.html", "/users/7", "/users/7/", "/none.js?x=1"],
    "app": ["/", "/page/one.html", "/users/7?x=1", "/bare/", "/none.js"],
    "alias": ["/static/", "/static/page", "/static/page?a=1", "/static/page/one.html", "/static/none"],
}
MORE = [
    "/.hidden",
    "/.hidden/x",
    "/inside.txt",
    "/page/one.html/",
    "/page/one.html/x",
    "/none",
    "/none/none/",
    "/a%0Ab",
]


@pytest.mark.parametrize(
    ("server", "target"),
    [(server, target) for server, targets in PLACES.items() for target in targets] + [("plain", each) for each in MORE],
)
def test_each_path_leads_to_the_same_file_as_in_nginx(scene: Scene, nginx: Path, server: str, target: str) -> None:
    with Pair(scene, nginx, server) as pair:
        for method in ("GET", "HEAD"):
            assert differences(pair, target, method=method) == []


GIVEN = [
    ("page/one.html", []),
    ("folder0/plain0.html", ["Content-Type: video/x", "Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT", 'ETag: "x"']),
    ("folder26/with%20blank26.unknown?x=1", ["Content-Disposition: attachment", "Set-Cookie: a=b", "Set-Cookie: c=d"]),
    ("page/one.html", ["Cache-Control: private", "Expires: 0", "X-Other: dropped", "Content-Encoding: gzip"]),
    (".hidden", []),
    ("none", ["Set-Cookie: a=b"]),
    ("../site0/page/one.html", []),
]


@pytest.mark.parametrize(("name", "fields"), GIVEN)
def test_backends_can_name_the_file_to_send_as_with_nginx(
    scene: Scene, nginx: Path, origin: Origin, name: str, fields: list[str]
) -> None:
    """They use the field X-Accel-Redirect."""

    def names_it(talk: Talk, message: Message) -> bool:
        body = b"" if message.method == "HEAD" else b"not this"
        return bool(talk.send(ok(body, f"x-accel-redirect: /private/{name}", *fields)))

    origin.on("/give", names_it)
    with Pair(scene, nginx, "given") as pair:
        theirs, _ = pair.ask("/give")
        some = conditions(theirs.field("etag"), theirs.field("last-modified")) if theirs.status == 200 else []
        found = [line for each in some for line in differences(pair, "/give", *each)]
        found += [line for method in ("GET", "HEAD", "POST") for line in differences(pair, "/give", method=method)]
    assert not found, "\n".join(found)


@pytest.mark.parametrize("method", ["POST", "PUT", "OPTIONS", "DELETE"])
@pytest.mark.parametrize("target", ["/page/one.html", "/none", "/page"])
def test_other_methods_get_the_status_of_nginx(scene: Scene, nginx: Path, method: str, target: str) -> None:
    with Pair(scene, nginx, "plain") as pair:
        theirs, ours = pair.ask(target, method=method)
    assert theirs.status == ours.status
    assert ours.field("allow") == ("GET, HEAD" if ours.status == 405 else "")


@pytest.mark.parametrize("case", KEPT, ids=str)
def test_only_known_differences_from_nginx_remain(
    scene: Scene, nginx: Path, case: tuple[str, str, tuple[str, ...]]
) -> None:
    server, target, fields = case
    method, fields = ("POST", ()) if fields == ("POST",) else ("GET", fields)
    with Pair(scene, nginx, server) as pair:
        theirs, ours = pair.ask(target, *fields, method=method)
    assert (theirs.status, ours.status) == KEPT[case][0]


def test_media_types_are_those_of_nginx() -> None:
    """The balancer knows all types of the installed nginx. The test lists the additional types."""
    from balancer.proxy.files.disk.media_types import UNKNOWN, media_type

    listed = Path("/etc/nginx/mime.types").read_text()
    for kind, extensions in re.findall(r"^\s+([\w.+-]+/[\w.+-]+)\s+([\w\s]+);", listed, re.MULTILINE):
        for extension in extensions.split():
            assert media_type(f"a.{extension}".encode()).partition(b";")[0] == kind.encode()
            assert extension not in " ".join(BEYOND_NGINX.values()).split()
    assert media_type(b"a/b.c/.png") == media_type(b"png") == UNKNOWN
