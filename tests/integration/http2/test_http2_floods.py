"""HTTP/2 clients that flood the balancer. Each flood ends soon, and the balancer continues to serve other clients."""

import ssl
import struct
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from balancer.protocols.http2.misuse import PATIENT
from tests.support.clients.frame_client import ENHANCE_YOUR_CALM, FrameClient, credit, reset
from tests.support.clients.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PADDED,
    PING,
    PRIORITY,
    RST_STREAM,
    SETTINGS,
    frame,
)
from tests.support.daemons.queries import peak_memory, reset_peak_memory
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, elapsed_since, eventually, ok
from tests.support.network.certificates import authority, issued

LARGE = b"l" * 1024 * 1024


@pytest.fixture(scope="module")
def silence() -> Iterator[threading.Event]:
    """While this is not set, backends do not answer requests for /silent."""
    event = threading.Event()
    yield event
    event.set()


@pytest.fixture(scope="module")
def origin(silence: threading.Event) -> Iterator[Origin]:
    with Origin() as origin:

        def silent(talk: Talk, request: Message) -> bool:
            silence.wait(60)
            talk.send(ok())
            return True

        def large(talk: Talk, request: Message) -> bool:
            talk.send(ok(LARGE))
            return True

        def unread(talk: Talk, request: Message) -> bool:
            silence.wait(60)
            return False

        origin.on("/silent", silent)
        origin.on("/large", large)
        origin.on("/unread", unread, head_only=True)
        yield origin


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    pair = issued("a.test")
    scene = Scene(
        {
            "listeners": {
                "web": {"bind": "127.0.0.1:0", "http2": True},
                "hasty": {
                    "bind": "127.0.0.1:0",
                    "http2": True,
                    "timeouts": {"head": "500ms", "keepalive_idle": "500ms", "send": "500ms"},
                },
                "secret": {
                    "bind": "127.0.0.1:0",
                    "tls": {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]},
                    "timeouts": {"head": "500ms"},
                },
                "few": {
                    "bind": "127.0.0.1:0",
                    "http2": True,
                    "limits": {"max_connections_per_client": 1},
                    "timeouts": {"head": "500ms"},
                },
            },
            "routes": [
                {"name": "own", "match": {"path": "/own"}, "respond": {"body": "own"}},
                {"name": "all", "pool": "web"},
            ],
            "pools": {"web": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}}},
        },
        tmp_path_factory.mktemp("floods"),
    )
    yield scene
    scene.close()


@pytest.fixture
def neighbour(scene: Scene) -> Iterator[None]:
    """Another client, whose connection still works after a flood."""
    with FrameClient(scene.connect("web")) as client:
        assert client.ask(1)[0] == 200
        yield
        assert client.ask(3)[0] == 200


def connect(scene: Scene, listener: str = "web", window: int = 65_535) -> FrameClient:
    return FrameClient(scene.connect(listener), window)


# Frames without a use.

FRAMES: dict[str, Callable[[FrameClient], bytes]] = {
    "PING": lambda client: frame(PING, payload=b"12345678"),
    "PING answers": lambda client: frame(PING, ACK, payload=b"12345678"),
    "SETTINGS": lambda client: frame(SETTINGS),
    "PRIORITY": lambda client: frame(PRIORITY, stream=1, payload=struct.pack(">IB", 3, 1)),
    "unknown frames": lambda client: frame(99, payload=b"?"),
    "credit": lambda client: credit(0, 1),
    "empty DATA": lambda client: frame(DATA, stream=1),
    "padded empty DATA": lambda client: frame(DATA, PADDED, 1, b"\x03\0\0\0"),
    "resets of closed streams": lambda client: reset(1),
}


@pytest.mark.parametrize("kind", FRAMES)
def test_a_flood_of_useless_frames_ends_the_connection(scene: Scene, neighbour: None, kind: str) -> None:
    before = scene.ended("web", "frame_flood")
    with connect(scene) as client:
        client.send(client.request(1, "/silent", method="POST"))
        if "closed" in kind:
            client.send(reset(1))
        assert client.flood(FRAMES[kind](client) * (1 if kind == "unknown frames" else 50)) == ENHANCE_YOUR_CALM
    assert scene.ended("web", "frame_flood") == before + 1
    assert eventually(lambda: scene.metric("balancer_backend_in_flight") == 0)


def test_a_head_without_end_ends_the_connection(scene: Scene, neighbour: None) -> None:
    with connect(scene) as client:
        client.send(frame(HEADERS, END_STREAM, 1, client.head()))
        assert client.flood(frame(CONTINUATION, 0, 1)) == ENHANCE_YOUR_CALM


def test_a_client_with_many_useful_requests_can_send_many_frames(scene: Scene) -> None:
    """Some clients give new credit for each part that they receive, and also send a PING."""
    with connect(scene) as client:
        for number in range(300):
            stream = 2 * number + 1
            client.send(frame(PING, payload=b"12345678") * 5 + client.request(stream, "/own"))
            assert client.answer(stream)[0] == 200


# Resets.


def test_rapid_resets_end_the_connection(scene: Scene, origin: Origin, neighbour: None) -> None:
    before, seen = scene.ended("web", "reset_flood"), len(origin.seen("/silent"))
    with connect(scene) as client:
        pairs = b"".join(client.request(stream, "/silent") + reset(stream) for stream in range(1, 40_001, 2))
        assert client.flood(pairs, 1) == ENHANCE_YOUR_CALM
    assert scene.ended("web", "reset_flood") == before + 1
    assert len(origin.seen("/silent")) - seen < 500, "a request that was reset at once needs no backend"
    assert eventually(lambda: scene.daemon.events("listener.flood_stopped"))
    line = scene.daemon.events("listener.flood_stopped")[-1]
    assert (line["listener"], line["client"], line["reason"]) == ("web", "127.0.0.1", "reset_flood")
    assert eventually(lambda: scene.metric("balancer_backend_in_flight") == 0)


def test_a_browser_can_cancel_all_its_requests_without_losing_its_connection(scene: Scene) -> None:
    with connect(scene) as client:
        for page in range(2):
            streams = range(200 * page + 1, 200 * page + 201, 2)
            for stream in streams:
                client.send(client.request(stream, "/silent"))
            client.send(b"".join(reset(stream) for stream in streams))
        assert client.ask(401)[0] == 200


def test_a_client_may_reset_many_requests_if_it_also_completes_many(scene: Scene) -> None:
    """A proxy sends requests of many users on one connection, and some of these users leave."""
    with connect(scene) as client:
        for number in range(800):
            client.send(client.request(4 * number + 1, "/silent") + reset(4 * number + 1))
            assert client.ask(4 * number + 3, "/own")[0] == 200


def test_requests_that_reach_their_deadline_at_a_hanging_backend_are_no_flood(scene: Scene, origin: Origin) -> None:
    with connect(scene) as client:
        for wave in range(7):
            streams, seen = range(200 * wave + 1, 200 * wave + 201, 2), len(origin.seen("/silent"))
            client.send(b"".join(client.request(stream, "/silent") for stream in streams))
            assert eventually(lambda: len(origin.seen("/silent")) >= seen + 100)  # noqa: B023
            time.sleep(PATIENT)  # the deadline of this client
            client.send(b"".join(reset(stream) for stream in streams))
        assert client.ask(1401, "/own")[0] == 200


PROVOKED: dict[str, Callable[[int], bytes]] = {
    "credit of 0": lambda stream: credit(stream, 0),
    "too much credit": lambda stream: credit(stream, 2**31 - 1),
    "more content than announced": lambda stream: frame(DATA, 0, stream, b"12"),
}


@pytest.mark.parametrize("kind", PROVOKED)
def test_a_client_that_provokes_many_stream_resets_is_disconnected(scene: Scene, neighbour: None, kind: str) -> None:
    """CVE-2025-8671: the errors of the client make the server reset the requests, but the backends still work."""
    with connect(scene) as client:
        code = -1
        for stream in range(1, 1001, 2):
            client.send(client.request(stream, "/silent", ("content-length", "1"), method="POST"))
            client.send(PROVOKED[kind](stream))
            found = client.next()
            while found.kind not in (RST_STREAM, GOAWAY):
                found = client.next()
            if found.kind == GOAWAY:
                code = struct.unpack(">I", found.payload[4:8])[0]
                break
        assert code in (1, ENHANCE_YOUR_CALM), "nghttp2 ends the connection after a credit of 0"
    assert eventually(lambda: scene.metric("balancer_backend_in_flight") == 0)


# Many small fields (CVE-2026-49975): a few bytes become a large head.


def test_many_small_fields_end_the_connection(scene: Scene, neighbour: None) -> None:
    with connect(scene) as client:
        client.ask(1, "/own")
        once = client.head("/own", ("a", ""))  # the field is in the table now, and takes one byte
        again = client.head("/own", ("a", ""))
        assert len(again) < len(once)
        size = 16_384 - len(again)
        bomb = frame(HEADERS, END_STREAM, 3, once) + frame(CONTINUATION, 4, 3)
        bomb += frame(HEADERS, END_STREAM, 5, again + again[-1:] * size) + frame(CONTINUATION, 4, 5)
        assert client.flood(bomb, 1) == ENHANCE_YOUR_CALM


def test_the_large_request_heads_of_one_connection_share_a_size_limit(
    scene: Scene, origin: Origin, neighbour: None
) -> None:
    seen = len(origin.seen("/silent"))
    with connect(scene) as client:
        fields = [("a", "v" * 6000)] * 10  # fields of this size do not fit into the compression table
        for stream in range(1, 181, 2):
            head = client.head("/silent", *fields)
            client.send(frame(HEADERS, END_STREAM, stream, head[:16_000]))
            client.send(b"".join(frame(CONTINUATION, 0, stream, head[at : at + 16_000]) for at in (16_000, 32_000)))
            client.send(frame(CONTINUATION, END_HEADERS, stream, head[48_000:]))
        assert client.until(RST_STREAM, 179).payload == struct.pack(">I", 7), "REFUSED_STREAM: try again"
        assert client.ask(201, "/own")[0] == 200
        assert len(origin.seen("/silent")) - seen <= 4096 // 58
    assert eventually(lambda: scene.metric("balancer_backend_in_flight") == 0)


def test_a_head_that_repeats_a_large_field_ends_the_connection(scene: Scene, neighbour: None) -> None:
    with connect(scene) as client:
        client.send(client.request(1, "/own", *[("a", "v" * 3000)] * 10))
        assert client.end_code() == ENHANCE_YOUR_CALM


def test_thousands_of_references_to_a_large_field_take_no_more_memory_than_a_head(scene: Scene) -> None:
    """Each reference has one byte, and stands for a field of 3,000 bytes."""
    (worker,) = scene.daemon.workers().values()
    bombs = []
    for _ in range(10):
        client = connect(scene)
        assert client.ask(1, "/own")[0] == 200
        once = client.head("/own", ("a", "v" * 3000))
        again = client.head("/own", ("a", "v" * 3000))
        head = frame(HEADERS, END_STREAM, 3, once) + frame(CONTINUATION, END_HEADERS, 3)
        bombs.append((client, head + frame(HEADERS, END_STREAM | END_HEADERS, 5, again + again[-1:] * 16_000)))
    reset_peak_memory(worker)
    before = peak_memory(worker)
    for client, bomb in bombs:
        assert client.flood(bomb, 1) == ENHANCE_YOUR_CALM
        client.close()
    assert peak_memory(worker) - before < 1024 * 1024, "ten heads may have 640 KiB, and the references stand for 480 MB"


# Answers that wait for the client.


def test_a_small_response_can_overtake_responses_that_wait_for_flow_control(scene: Scene) -> None:
    """The client gives no credit for 99 responses. The exchanges of these responses have ended or are paused."""
    with connect(scene, "hasty", window=0) as client:
        for stream in range(1, 198, 2):
            client.send(client.request(stream, "/own" if stream % 4 == 1 else "/large"))
        client.send(client.request(199, "/own") + credit(199, 10))
        assert client.answer(199) == (200, b"own")
        start, waiting = time.monotonic(), set(range(1, 198, 2))
        while len(client.reset_streams) < len(waiting):  # on a busy machine, some resets arrive before the answer
            client.next()
        assert client.reset_streams == waiting
        assert elapsed_since(start) < 30, "`timeouts.send` is 0.5 s"
        assert client.send(client.request(201, "/own") + credit(201, 10)).answer(201) == (200, b"own")
    assert scene.logged(listener="hasty", target="/large")["reason"] == "client_stalled"


def test_a_client_can_read_its_responses_late(scene: Scene) -> None:
    """Later, the client gets each response whole."""
    streams = range(1, 41, 2)
    before = scene.ended("web", "unread_flood")
    with connect(scene, window=0) as client:
        client.send(b"".join(client.request(stream, "/large") for stream in streams))
        assert eventually(lambda: scene.metric("balancer_backend_in_flight") == len(streams))
        client.send(client.request(99, "/own") + credit(99, 10))
        assert client.answer(99) == (200, b"own")
        client.send(credit(0, 2**30))
        for stream in streams:
            assert client.send(credit(stream, 2**30)).answer(stream)[1] == LARGE
    assert scene.ended("web", "unread_flood") == before


def test_a_client_that_opens_its_window_one_byte_at_a_time_is_disconnected(scene: Scene, neighbour: None) -> None:
    with connect(scene, window=0) as client:
        client.send(client.request(1, "/large"))
        assert client.flood(credit(1, 1)) == ENHANCE_YOUR_CALM


# Uploads that wait.


def test_an_upload_can_overtake_uploads_that_backends_do_not_read(scene: Scene, origin: Origin) -> None:
    """Ten uploads are not read by their backends, and have used up the credit of their streams."""
    piece = b"u" * 16_384
    with connect(scene) as client:
        for stream in range(1, 21, 2):
            client.send(client.request(stream, "/unread", method="POST"))
            for _ in range(12):
                client.upload(stream, piece)
        client.send(client.request(101, "/read", method="POST"))
        client.upload(101, piece)
        client.upload(101, b"end", END_STREAM)
        assert client.answer(101)[0] == 200
    assert len(origin.seen("/read")[0].body) == len(piece) + 3


# Clients that send nothing, or only a part of a request.


def test_connections_with_an_incomplete_request_are_closed_after_the_timeout(scene: Scene) -> None:
    parts = {
        "preface alone": b"",
        "no end of the head": frame(HEADERS, 0, 1, b"\x82"),
        "part of a frame": frame(HEADERS, END_STREAM, 1, b"\x82" * 9)[:12],
        "part of a frame head": b"\0",
    }
    start = time.monotonic()
    clients = [connect(scene, "hasty").send(part) for part in parts.values()]
    assert [client.end_code() for client in clients] == [0, 0, 0, 0]
    assert elapsed_since(start) < 30, "`timeouts.head` is 0.5 s"
    for client in clients:
        client.close()


def test_a_client_that_sends_nothing_after_the_handshake_is_closed_in_time(scene: Scene) -> None:
    context = ssl.create_default_context(cafile=str(authority().cert_path))
    context.set_alpn_protocols(["h2"])
    with scene.connect("secret") as client:
        client.sock = context.wrap_socket(client.sock, server_hostname="a.test")
        assert client.sock.selected_alpn_protocol() == "h2"
        start = time.monotonic()
        client.rest()
        assert elapsed_since(start) < 30, "`timeouts.head` is 0.5 s"


def test_refused_clients_get_an_answer_and_are_disconnected(scene: Scene) -> None:
    with connect(scene, "few") as client:
        assert client.ask(1, "/own")[0] == 200
        with connect(scene, "few") as second:
            second.send(second.request(1, "/own"))
            assert second.answer(1)[0] == 429
            assert second.end_code() == 0
        start = time.monotonic()
        with connect(scene, "few") as silent:
            silent.end_code()
        assert elapsed_since(start) < 30
