"""Large bodies, tunnels and files are not copied. Peers, logs and metrics see no difference."""

import gzip
import os
import resource
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random

import pytest

from balancer.proxy.files.disk.threads import THREADS_PER_GROUP
from balancer.transport.sockets.layer.extension import MISSING
from tests.support.daemons.scripted import CutError, Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.daemons.zero_copy_calls import ZeroCopyCalls

pytestmark = pytest.mark.skipif(bool(MISSING), reason=MISSING)

BODY = Random(1).randbytes(3_000_001)
LARGE = BODY * 8  # more than the buffers of a connection


def echo(talk: Talk, asked: Message) -> bool:
    talk.send(ok(asked.body, "Content-Type: text/plain"))
    return True


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    with Origin() as origin:
        origin.fallback = echo
        yield origin


@pytest.fixture(scope="module")
def calls(tmp_path_factory: pytest.TempPathFactory) -> ZeroCopyCalls:
    return ZeroCopyCalls(tmp_path_factory.mktemp("calls"))


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    site = tmp_path_factory.mktemp("site")
    (site / "body").write_bytes(BODY)
    (site / "large").write_bytes(LARGE)
    return site


@pytest.fixture(scope="module")
def scene(origin, calls, site, tmp_path_factory) -> Iterator[Scene]:
    mirror = {"pool": "next", "unsafe_methods": True, "max_body": "4MiB"}
    pool = {"backends": [f"127.0.0.1:{origin.port}"]}
    configuration = {
        "workers": 1,
        "listeners": {
            "web": {"bind": "127.0.0.1:0"},
            "counted": {"bind": "127.0.0.1:0"},
            "impatient": {"bind": "127.0.0.1:0", "timeouts": {"send": "300ms"}},
            "tunnel": {"bind": "127.0.0.1:0", "tcp": "tunnel"},
        },
        "routes": [
            {"name": "counted", "match": {"path_prefix": "/counted"}, "pool": "counted"},
            {"name": "seen", "match": {"path_prefix": "/seen"}, "pool": "app", "mirror": mirror, "compress": "on"},
            {"name": "app", "match": {"path_prefix": "/app"}, "pool": "app"},
            {"name": "copied", "match": {"path_prefix": "/copied"}, "files": str(site)},
            {"name": "files", "files": {"root": str(site), "sendfile": True}},
        ],
        "pools": dict.fromkeys(("app", "next", "counted", "tunnel"), pool),
    }
    scene = Scene(configuration, tmp_path_factory.mktemp("daemon"), environ=calls.environ)
    yield scene
    scene.close()
    assert "Traceback" not in scene.daemon.stderr


def uses(calls: ZeroCopyCalls, name: str, action: Callable[[], object]) -> bool:
    """A worker that is faster than the sender gets only small pieces, so this may repeat the action."""
    before = calls.count(name)
    return eventually(lambda: action() and calls.count(name) > before)


def test_bodies_of_both_directions_are_spliced(scene, origin, calls):
    origin.on("/app/down", lambda talk, _: talk.send(ok(BODY)))
    origin.on("/app/up", lambda talk, _: talk.send(ok()))
    assert uses(calls, "splice", lambda: scene.ask("web", "/app/down"))
    assert uses(calls, "splice", lambda: scene.ask("web", "/app/up", method="PUT", body=BODY))


def test_a_tunnel_after_an_upgrade_is_spliced(scene, origin, calls):
    def upgrade(talk: Talk, _: Message) -> None:
        talk.send("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        talk.send(talk.rest()[0])

    def use() -> bool:
        with scene.connect("web") as client:
            assert client.send(request("/app/ws", "Connection: upgrade", "Upgrade: websocket")).head().status == 101
            client.send(BODY).finish()
            assert client.rest() == (BODY, "fin")
        return True

    origin.on("/app/ws", upgrade)
    assert uses(calls, "splice", use)


@pytest.mark.parametrize("name", ["counted", "tunnel"])
def test_each_byte_is_counted_once(scene, origin, name):
    sent = len(request(f"/{name}", method="PUT", body=BODY))
    answer = scene.ask(name, f"/{name}", method="PUT", body=BODY)
    assert answer.body == BODY
    received = len(answer.raw_head) + len(BODY)
    line = scene.logged(listener=name)
    assert (line["bytes_in"], line["bytes_out"]) == (sent, received)

    def counts(family: str, **labels: str) -> list[float]:
        return [scene.metric(family, direction=direction, **labels) for direction in ("in", "out")]

    at_backend = [len(origin.seen(f"/{name}")[0].raw_head) + len(BODY), len(ok(BODY, "Content-Type: text/plain"))]
    assert eventually(lambda: counts("balancer_bytes_total", listener=name) == [sent, received])
    assert eventually(lambda: counts("balancer_backend_bytes_total", pool=name) == at_backend)


def test_a_request_behind_a_body_is_routed_on_its_own(scene, origin):
    pipelined = request("/app", method="PUT", body=BODY) + request("/body") + request("/app", method="PUT", body=b"x")
    with scene.connect("web") as client:
        client.send(pipelined)
        assert [client.response().body for _ in range(3)] == [BODY, BODY, b"x"]
    assert not origin.seen("/body")


def test_bytes_behind_a_response_do_not_reach_the_client(scene, origin):
    origin.on("/app/surplus", lambda talk, _: talk.send(ok(BODY) + ok(b"surplus")) and False)
    with scene.connect("web") as client:
        assert client.send(request("/app/surplus") + request("/body")).response().body == BODY
        assert client.response().body == BODY


def test_a_response_that_ends_early_is_cut(scene, origin):
    origin.on("/app/short", lambda talk, _: talk.send(ok(BODY)[:-1]) and False)
    with pytest.raises(CutError):
        scene.ask("web", "/app/short")
    assert scene.logged(target="/app/short")["reason"] == "upstream_truncated"


def test_mirrors_and_compression_see_all_bytes(scene, origin):
    answer = scene.ask("web", "/seen", "Accept-Encoding: gzip", method="PUT", body=BODY)
    assert gzip.decompress(answer.body) == BODY
    assert eventually(lambda: [one.body for one in origin.seen("/seen")] == [BODY, BODY])


def test_clients_share_the_pipe_but_no_bytes(scene):
    def exchange(number: int) -> None:
        body = Random(number).randbytes(len(BODY))
        with scene.connect("web", small=number % 2 == 0) as client:
            client.send(request("/app", method="PUT", body=body)).head()
            size = len(body) if number % 3 else len(body) // 2
            assert client.exactly(size) == body[:size]
            client.reset()

    with ThreadPoolExecutor(6) as threads:
        list(threads.map(exchange, range(12)))


@pytest.mark.parametrize("fault", ["refuse-input", "refuse-output"])
def test_bytes_are_copied_if_the_kernel_refuses(scene, calls, fault):
    with calls.fault(fault):
        assert scene.ask("web", "/app", method="PUT", body=BODY).body == BODY
        assert scene.ask("web", "/body").body == BODY


def test_a_large_file_goes_through_sendfile(scene, calls):
    before = calls.count("sendfile")
    answer = scene.ask("web", "/large?counted")
    assert answer.body == LARGE
    assert calls.count("sendfile") - before >= len(LARGE) - 1
    assert scene.logged(target="/large?counted")["bytes_out"] == len(answer.raw_head) + len(LARGE)


def test_a_file_is_copied_if_no_descriptor_is_free(scene):
    [worker] = scene.daemon.workers().values()
    limits = resource.prlimit(worker, resource.RLIMIT_NOFILE)
    with scene.connect("web", small=True) as client, ExitStack() as stack:
        client.send(request("/large")).head()
        stack.callback(resource.prlimit, worker, resource.RLIMIT_NOFILE, limits)
        resource.prlimit(worker, resource.RLIMIT_NOFILE, (3, limits[1]))
        assert client.exactly(len(LARGE)) == LARGE


def test_other_requests_are_served_while_sendfile_waits_for_a_disk(scene, calls, site):
    (site / "small").write_text("small")
    with scene.connect("web") as staying, scene.connect("web") as leaving, ExitStack() as stack:
        with calls.fault("hang"):
            staying.send(request("/body"))
            leaving.send(request("/body?left"))
            assert eventually(lambda: calls.count("hung") >= 2)
            more = [stack.enter_context(scene.connect("web")).send(request("/body")) for _ in range(THREADS_PER_GROUP)]
            assert eventually(lambda: calls.count("hung") >= THREADS_PER_GROUP)
            leaving.reset()
            scene.logged(target="/body?left")
            successor = scene.connect("web")  # it may get the number of the closed descriptor
            assert successor.send(request("/small")).response().body == b"small"
            assert scene.ask("web", "/app", method="PUT", body=BODY).body == BODY
        with successor:
            assert all(client.response().body == BODY for client in (staying, *more))
            assert successor.send(request("/small")).response().body == b"small"


@pytest.mark.parametrize("lost", [1, 100, 600_000])
def test_a_file_that_shrinks_in_the_socket_buffer_is_cut(scene, site, lost):
    """The kernel fills the rest of the file's last page with zeros, also if a socket refers to that page."""
    size = 1_100_000
    (site / f"shrinks{lost}").write_bytes(BODY[:size])
    with scene.connect("web", small=True) as client:
        client.send(request(f"/shrinks{lost}")).head()
        client.exactly(100_000)
        os.truncate(site / f"shrinks{lost}", size - lost)
        with pytest.raises(CutError):
            client.exactly(size - 100_000)
    assert scene.logged(target=f"/shrinks{lost}")["reason"] == "upstream_truncated"


@pytest.mark.parametrize("unread", [5000, 50_000, 1_000_000])
def test_by_default_a_truncation_changes_no_byte_that_has_left(scene, site, calls, unread):
    """With `sendfile`, even the receive queue of a local client refers to the file's pages."""
    size, before = 2 * 1024 * 1024, calls.count("sendfile")
    file = site / "copied" / str(unread)
    file.parent.mkdir(exist_ok=True)
    file.write_bytes(BODY[:size])
    with socket.create_connection(scene.daemon.address("web"), 30) as client, client.makefile("rb", 1024) as body:
        client.sendall(request(f"/copied/{unread}"))
        while body.readline().strip():
            pass
        body.read(size - unread)
        os.truncate(file, size - unread + 2000)
        with suppress(ConnectionResetError):  # a cut is right too
            assert body.read(unread) == BODY[size - unread : size]
    assert calls.count("sendfile") == before


@pytest.mark.parametrize("target", ["/large?stalled", "/app/stalled"])
def test_a_client_that_stops_reading_is_reset(scene, origin, target):
    origin.on("/app/stalled", lambda talk, _: talk.send(ok(LARGE)))
    with scene.connect("impatient", small=True) as client:
        client.send(request(target))
        assert scene.logged(target=target)["reason"] == "client_stalled"
        assert client.rest()[1] == "reset"
