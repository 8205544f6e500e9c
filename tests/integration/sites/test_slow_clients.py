"""Slow clients occupy no worker of a real gunicorn, uWSGI or php-fpm, without any setting."""

import hashlib
import os
import random
import signal
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from balancer.protocols.http1.framing import LAST_CHUNK, encode_chunk
from tests.support.clients.http2_talk import Http2Client
from tests.support.clients.http3_client import Http3Client
from tests.support.clients.visitors import MBIT, Visitor, connect_tls, visit
from tests.support.daemons.daemon import is_alive
from tests.support.daemons.queries import peak_memory, reset_peak_memory
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.network.certificates import issued
from tests.support.network.ports import is_listening
from tests.support.real_parts.php_fpm import CHILDREN, PhpFpm
from tests.support.real_parts.wsgi_servers import GUNICORNS, gunicorn, uwsgi

MIB = 1024 * 1024
EXPORT = random.Random(1).randbytes(12 * MIB)  # more than the kernel's buffers of both connections take
PHOTO = EXPORT[:900_000]
READING = EXPORT[:2000]
APP = Path(__file__).with_name("slow_app.py")
CAPACITY = {"sync": 2, "threads": 2, "uwsgi": 1, "php": CHILDREN}
PHP = """
$name = basename(strtok($_SERVER['REQUEST_URI'], '?'));
if ($name == 'events' || $name == 'html') {
    if ($name == 'events') header('Content-Type: text/event-stream');
    while (ob_get_level()) ob_end_flush();
    echo "data: first\\n\\n";
    flush();
    while (!file_exists($_SERVER['QUERY_STRING'])) usleep(20000);
    exit("data: second\\n\\n");
}
if ($name == 'known') header('Content-Length: ' . filesize('export'));
if ($name == 'known' || $name == 'unknown') readfile('export');
else echo md5(file_get_contents('php://input'));
"""
IN_FLIGHT = "balancer_backend_in_flight"
USED = "balancer_buffer_space_used_bytes"
STORED = "balancer_buffered_response_bytes_total"


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    with ExitStack() as stack:
        php = stack.enter_context(PhpFpm(tmp_path_factory.mktemp("php")))
        php.script("index.php", PHP)
        (php.root / "export").write_bytes(EXPORT)
        pools: dict[str, Any] = {"php": {"fastcgi": str(php.root), "backends": [php.address]}}
        for name, options in GUNICORNS.items():
            pools[name] = {"backends": [stack.enter_context(gunicorn(APP, php.root, options))]}
        pools["uwsgi"] = {"backends": [stack.enter_context(uwsgi(APP, php.root))]}
        pools["single"] = {
            "backends": [{"address": pools["sync"]["backends"][0], "max_connections": 1}],
            "queue_timeout": "30s",
        }
        directory = tmp_path_factory.mktemp("scene")
        pair = issued("localhost")
        tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
        configuration = {
            "workers": 2,
            "listeners": {"web": {"bind": "127.0.0.1:0"}, "secure": {"bind": "127.0.0.1:0", "tls": tls, "http3": "on"}},
            "routes": [{"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in pools],
            "pools": pools,
        }
        scene = Scene(configuration, directory, environ={"TMPDIR": str(tmp_path_factory.mktemp("bodies"))})
        stack.callback(scene.close)
        for name in pools:
            assert scene.ask("web", f"/{name}/page").status == 200
        assert eventually(lambda: "because backends close each connection" in status_of(scene))
        yield scene
        scene.assert_at_rest(keeps_idle=True)


def status_of(scene: Scene) -> str:
    return CliRunner().invoke(main, ["status", "--admin", scene.daemon.admin]).output


def connect(scene: Scene, *, secure: bool) -> Talk:
    if secure:
        return Talk(connect_tls(scene.daemon.address("secure")[1], "localhost", "http/1.1"))
    return scene.connect("web")


@pytest.mark.parametrize("length", ["known", "unknown"])
@pytest.mark.parametrize("pool", CAPACITY)
def test_other_pages_are_served_beside_stalled_downloads(scene: Scene, pool: str, length: str) -> None:
    with ExitStack() as stack:
        clients = [stack.enter_context(connect(scene, secure=number == 0)) for number in range(CAPACITY[pool])]
        heads = [client.send(request(f"/{pool}/{length}")).head() for client in clients]
        assert scene.ask("web", f"/{pool}/page").status == 200
        assert eventually(lambda: scene.metric(IN_FLIGHT, pool=pool) == 0)
        assert scene.metric(USED) > 0
        for client, head in zip(clients, heads, strict=True):
            assert (client.exactly(len(EXPORT)) if head.field("content-length") else client.chunks()) == EXPORT
    assert eventually(lambda: scene.metric(USED) == 0)


@pytest.mark.parametrize(("pool", "length"), [("sync", "known"), ("threads", "unknown"), ("php", "unknown")])
def test_buffered_responses_arrive_over_http2(scene: Scene, pool: str, length: str) -> None:
    before = scene.metric(STORED, pool=pool)
    visitors = [Visitor("http2", 80 * MBIT, {f"/{pool}/{length}": EXPORT})]
    assert visit(scene.daemon.address("secure")[1], "localhost", visitors) == []
    assert scene.metric(STORED, pool=pool) > before


def test_a_buffered_response_arrives_over_http3(scene: Scene) -> None:
    before = scene.metric(STORED, pool="sync")
    visitors = [Visitor("http3", 80 * MBIT, {"/sync/known": EXPORT})]
    assert visit(scene.daemon.address("secure")[1], "localhost", visitors) == []
    assert scene.metric(STORED, pool="sync") > before


@pytest.mark.parametrize("chunked", [False, True])
@pytest.mark.parametrize("pool", CAPACITY)
def test_other_pages_are_served_beside_unfinished_uploads(scene: Scene, pool: str, chunked: bool) -> None:
    framing = "Transfer-Encoding: chunked" if chunked else f"Content-Length: {len(PHOTO)}"
    body = encode_chunk([PHOTO]) + LAST_CHUNK if chunked else PHOTO
    with ExitStack() as stack:
        clients = [stack.enter_context(connect(scene, secure=number == 0)) for number in range(CAPACITY[pool])]
        for client in clients:
            client.send(request(f"/{pool}/photo", framing, method="POST") + body[:-100])
        assert scene.ask("web", f"/{pool}/page").status == 200
        for client in clients:
            assert client.send(body[-100:]).response().body.decode() == hashlib.md5(PHOTO).hexdigest()


@pytest.mark.parametrize("pool", ["sync", "uwsgi", "php"])
def test_an_upload_above_64_mib_is_buffered(scene: Scene, pool: str) -> None:
    body = EXPORT * 6
    with scene.connect("web") as client:
        client.send(request(f"/{pool}/film", f"Content-Length: {len(body)}", method="PUT") + body[:-100])
        assert eventually(lambda: scene.metric(USED) > 70 * MIB)
        assert scene.metric(IN_FLIGHT, pool=pool) == 0
        assert client.send(body[-100:]).response().body.decode() == hashlib.md5(body).hexdigest()
    assert eventually(lambda: scene.metric(USED) == 0)


def test_uwsgi_gets_uploads_that_follow_each_other_at_once(scene: Scene) -> None:
    """It closes a connection only after the application has cleaned up."""
    with scene.connect("web") as client:
        for _ in range(20):
            upload = request("/uwsgi/tidy", f"Content-Length: {len(READING)}", method="POST") + READING
            assert client.send(upload).response().status == 200


def test_a_response_that_waits_in_the_kernel_has_freed_uwsgi(scene: Scene) -> None:
    with scene.connect("web", small=True) as client:
        client.send(request("/uwsgi/script")).head()
        assert scene.ask("web", "/uwsgi/page").status == 200
        assert client.exactly(MIB) == EXPORT[:MIB]


@pytest.mark.parametrize("pool", ["sync", "threads", "uwsgi"])
def test_a_resumable_upload_reaches_the_application_as_it_arrives(scene: Scene, pool: str) -> None:
    fields = f"Content-Length: {len(PHOTO)}", "Upload-Offset: 0"
    with scene.connect("web") as client:
        client.send(request(f"/{pool}/echo", *fields, method="PATCH") + PHOTO[:100_000]).until(b"<got a part>")
        client.send(PHOTO[100_000:]).until(b"<got all>")


@pytest.mark.parametrize("pool", GUNICORNS)
def test_an_incremental_stream_is_answered_before_its_end(scene: Scene, pool: str) -> None:
    fields = "Transfer-Encoding: chunked", "Incremental: ?1"
    with scene.connect("web") as client:
        client.send(request(f"/{pool}/echo", *fields, method="POST") + encode_chunk([READING]))
        client.until(b"<got a part>")
        client.send(LAST_CHUNK).until(b"<got all>")


def is_stored(path: Path) -> bool:
    return eventually(lambda: path.exists() and path.read_bytes() == READING)


@pytest.mark.parametrize("notifies", [False, True])
def test_an_upload_arrives_although_its_tls_client_closes_at_once(scene: Scene, tmp_path: Path, notifies: bool) -> None:
    fields = f"Content-Length: {len(READING)}", "Expect: 100-continue"
    with connect_tls(scene.daemon.address("secure")[1], "localhost", "http/1.1") as sock:
        assert Talk(sock).send(request(f"/sync/store?{tmp_path}/body", *fields, method="POST")).head().status == 100
        sock.sendall(READING)
        if notifies:
            sock.setblocking(False)
            with suppress(ssl.SSLError):  # after its close_notify, it finds either nothing or the response
                sock.unwrap()
    assert is_stored(tmp_path / "body")


def test_an_upload_arrives_although_its_http2_client_closes_at_once(scene: Scene, tmp_path: Path) -> None:
    sock = connect_tls(scene.daemon.address("secure")[1], "localhost", "h2")
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with Http2Client(sock) as client:
        length = "content-length", str(len(READING))
        stream = client.begin(f"/sync/store?{tmp_path}/body", length, method="POST", host="localhost", end=False)
        assert client.ask("/threads/page", host="localhost").status == 200  # so the upload has begun
        client.send(stream, READING, end=True)
    assert is_stored(tmp_path / "body")


def test_a_queued_upload_arrives_although_its_http3_client_has_closed(scene: Scene, tmp_path: Path) -> None:
    with scene.connect("web") as other:
        other.send(request(f"/single/events?{tmp_path}/go")).until(b"data: first")
        with Http3Client(scene.daemon.address("secure")[1]) as client:
            length = b"content-length", b"%d" % len(READING)
            stream = client.begin(f"/single/store?{tmp_path}/body", "POST", [length], last=False)
            assert client.request("/threads/page").status == 200  # so the upload has begun
            client.send(stream, READING)
            sender = client.quic._streams[stream].sender
            client.wait(lambda: sender.is_finished)  # the close of QUIC drops what is not acknowledged
        (tmp_path / "go").touch()
        other.until(b"data: second")
    assert is_stored(tmp_path / "body")


@pytest.mark.parametrize("pool", GUNICORNS)
def test_an_answer_that_ignores_a_buffered_upload_reaches_the_client(scene: Scene, pool: str) -> None:
    assert scene.ask("web", f"/{pool}/refuse", method="POST", body=EXPORT).status == 403


@pytest.mark.parametrize("name", ["events", "html"])
@pytest.mark.parametrize("pool", CAPACITY)
def test_a_part_arrives_before_the_next_one_exists(scene: Scene, pool: str, name: str, tmp_path: Path) -> None:
    with scene.connect("web") as client:
        client.send(request(f"/{pool}/{name}?{tmp_path}/go")).until(b"data: first")
        (tmp_path / "go").touch()
        client.until(b"data: second")


def test_status_says_why_a_pool_is_buffered(scene: Scene) -> None:
    shown = status_of(scene)
    assert "buffered: requests, because backends run gunicorn" in shown
    assert "buffered: requests, because the pool uses FastCGI" in shown


@contextmanager
def exporting(origin: Origin, directory: Path, **settings: object) -> Iterator[Scene]:
    """A daemon whose temporary files are in `directory / "bodies"`."""

    def export(talk: Talk, _: Message) -> bool:
        with suppress(OSError):  # the daemon may be killed meanwhile
            talk.send(response)
        return False

    response = ok(EXPORT, "Connection: close")
    origin.on("/export", export)
    (directory / "bodies").mkdir()
    configuration = {
        "listeners": {"web": {"bind": "127.0.0.1:0", "pool": "app"}},
        "pools": {"app": {"backends": [{"name": "a", "address": f"127.0.0.1:{origin.port}"}]}},
        **settings,
    }
    scene = Scene(configuration, directory, environ={"TMPDIR": str(directory / "bodies")})
    try:
        yield scene
    finally:
        scene.close()


def file_bytes(pids: list[int], directory: Path) -> int:
    """The disk space of the open files in `directory`, which have no names."""
    total = 0
    for link in (link for pid in pids for link in Path(f"/proc/{pid}/fd").iterdir()):
        with suppress(FileNotFoundError):
            if os.readlink(link).startswith(str(directory)):
                total += link.stat().st_size
    return total


def test_200_stalled_downloads_stay_within_the_limits(origin: Origin, tmp_path: Path) -> None:
    space, downloads = 100 * MIB, 200
    with exporting(origin, tmp_path, workers=2, buffer_space="100MiB") as scene, ExitStack() as stack:
        workers = list(scene.daemon.workers().values())
        for pid in workers:
            reset_peak_memory(pid)
        before = sum(map(peak_memory, workers))
        for _ in range(downloads):
            stack.enter_context(scene.connect("web", small=True)).send(request("/export")).head()
        assert eventually(lambda: scene.metric("balancer_buffer_limits_reached_total", limit="buffer_space") > 150)
        assert eventually(lambda: file_bytes(workers, tmp_path / "bodies") > space - MIB)
        assert file_bytes(workers, tmp_path / "bodies") <= space
        assert sum(map(peak_memory, workers)) - before < downloads * 256 * 1024
        for pid in workers:
            os.kill(pid, signal.SIGKILL)
        assert eventually(lambda: not any(map(is_alive, workers)))
        assert not list((tmp_path / "bodies").iterdir())
        assert eventually(lambda: len(set(scene.daemon.workers().values()) - set(workers)) == 2)
        with scene.connect("web", small=True) as client:  # the space of the dead workers is free again
            client.send(request("/export")).head()
            assert eventually(lambda: scene.metric(IN_FLIGHT) == 0)


def test_a_graceful_stop_finishes_a_buffered_response(origin: Origin, tmp_path: Path) -> None:
    with exporting(origin, tmp_path) as scene, scene.connect("web") as client:
        client.send(request("/export")).head()
        assert eventually(lambda: scene.metric(STORED) > 0 and scene.metric(IN_FLIGHT) == 0)
        port = scene.daemon.address("web")[1]
        scene.daemon.process.terminate()
        assert eventually(lambda: not is_listening(port))
        assert client.exactly(len(EXPORT)) == EXPORT
        client.close()
        assert scene.daemon.process.wait(PATIENCE) == 0
