"""Compressed responses of a running daemon."""

import subprocess
import threading
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from tests.support.daemons.scripted import PATIENCE, CutError, Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.origins.random_answers import Answer, decoded, send_apart, streaming_decoder
from tests.support.running.tiers import scaled

JSON = "Content-Type: application/json"
ALL = "Accept-Encoding: gzip, deflate, br, zstd"
TEXT = b"".join(b'{"id": %d, "name": "user %d"}\n' % (number, number * 7919) for number in range(150))
LONG = b"".join(b'{"id": %d, "name": "user %d"}\n' % (number, number * 7919) for number in range(40_000))


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    sizes = {"path": "./sizes.log", "format": "{path} {status} {body_bytes_out}"}
    scene = Scene(
        {
            "listeners": {
                "web": {"bind": "127.0.0.1:0", "compress": "on"},
                "gzip": {"bind": "127.0.0.1:0", "compress": "gzip"},
            },
            "routes": [
                {"name": "never", "match": {"path_prefix": "/never"}, "compress": "off", "pool": "app"},
                {"name": "sizes", "match": {"path_prefix": "/sizes"}, "pool": "app", "access_log": sizes},
                {"name": "all", "pool": "app"},
            ],
            "pools": {"app": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}}},
        },
        tmp_path_factory.mktemp("compression"),
    )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


def answering(*parts: bytes, keep: bool = True) -> partial[bool]:
    """A script for the backend, which sends these parts as its answer."""

    def script(parts: tuple[bytes, ...], talk: Talk, _: Message) -> bool:
        send_apart(talk, parts)
        return keep

    return partial(script, parts)


def test_clients_get_the_coding_that_they_accept(scene: Scene, origin: Origin) -> None:
    origin.on("/a", answering(ok(TEXT, JSON, 'ETag: "1"')))
    for accepted, name in ((ALL, "zstd"), ("Accept-Encoding: br, gzip", "br"), ("Accept-Encoding: gzip", "gzip")):
        answer = scene.ask("web", "/a", accepted)
        assert answer.field("content-encoding") == name
        assert decoded(answer) == TEXT
        assert int(answer.field("content-length")) == len(answer.body) < len(TEXT) / 3
        assert (answer.field("etag"), answer.field("vary")) == ('W/"1"', "Accept-Encoding")
    plain = scene.ask("web", "/a")
    assert (plain.body, plain.field("etag"), plain.field("vary")) == (TEXT, '"1"', "Accept-Encoding")


def test_listeners_and_routes_can_switch_compression_on_or_off(scene: Scene, origin: Origin) -> None:
    for path in ("/a", "/never"):
        origin.on(path, answering(ok(TEXT, JSON)))
    assert scene.ask("gzip", "/a", ALL).field("content-encoding") == "gzip"
    never = scene.ask("web", "/never", ALL)
    assert (never.body, never.field("vary"), never.field("content-encoding")) == (TEXT, "", "")


def test_responses_to_head_and_get_requests_have_the_same_fields(scene: Scene, origin: Origin) -> None:
    origin.on("/head", answering(f"HTTP/1.1 200 OK\r\n{JSON}\r\nContent-Length: {len(TEXT)}\r\n\r\n".encode()))
    with scene.connect("web") as client:
        for _ in range(2):  # the connection stays usable
            answer = client.send(request("/head", ALL, method="HEAD")).response("HEAD")
            assert (answer.field("content-encoding"), answer.field("content-length")) == ("zstd", "")
    origin.on("/head", answering(f"HTTP/1.1 200 OK\r\n{JSON}\r\nContent-Length: 9\r\n\r\n".encode()))
    small = scene.ask("web", "/head", ALL, method="HEAD")
    assert (small.field("content-encoding"), small.field("content-length")) == ("", "9")


def test_a_304_response_has_the_etag_that_the_client_sent(scene: Scene, origin: Origin) -> None:
    origin.on("/304", answering(b'HTTP/1.1 304 Not Modified\r\nETag: "1"\r\n\r\n'))
    assert scene.ask("web", "/304", ALL, 'If-None-Match: W/"1"').field("etag") == 'W/"1"'
    assert scene.ask("web", "/304", 'If-None-Match: "1"').field("etag") == '"1"'


@pytest.mark.parametrize(
    "head",
    [
        f"206 Partial Content\r\nContent-Range: bytes 0-{len(TEXT) - 1}/9999",
        "200 OK\r\nCache-Control: no-transform",
        "200 OK\r\nContent-Encoding: br",
    ],
)
def test_responses_that_must_not_change_are_not_compressed(scene: Scene, origin: Origin, head: str) -> None:
    sent = f"HTTP/1.1 {head}\r\n{JSON}\r\nDate: x\r\nContent-Length: {len(TEXT)}\r\n\r\n".encode()
    origin.on("/same", answering(sent + TEXT))
    answer = scene.ask("web", "/same", ALL)
    assert (answer.raw_head, answer.body) == (sent, TEXT)


def test_events_arrive_one_by_one(scene: Scene, origin: Origin) -> None:
    seen = threading.Semaphore(0)
    events = [b"data: %d\n\n" % number * 3 for number in range(20)]

    def script(talk: Talk, _: Message) -> bool:
        talk.send("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n")
        for event in events:
            assert seen.acquire(timeout=PATIENCE)  # the client has the head or the event before this one
            talk.send(b"%x\r\n%b\r\n" % (len(event), event))
        assert seen.acquire(timeout=PATIENCE)
        talk.send(b"0\r\n\r\n")
        return True

    origin.on("/events", script)
    for accepted, name in ((ALL, "zstd"), ("Accept-Encoding: br", "br"), ("Accept-Encoding: br, gzip", "gzip")):
        decoder = streaming_decoder(name)
        decode = decoder.process if name == "br" else decoder.decompress
        with scene.connect("web") as client:
            head = client.send(request("/events", accepted)).head()
            assert (head.field("content-encoding"), head.field("transfer-encoding")) == (name, "chunked")
            for event in events:
                seen.release()
                got = b""
                while len(got) < len(event):
                    size = int(client.until(b"\r\n"), 16)
                    got += decode(client.exactly(size + 2)[:-2])
                assert got == event
            seen.release()
            client.chunks()


def test_a_compressed_body_that_the_backend_interrupts_ends_with_a_reset(scene: Scene, origin: Origin) -> None:
    head = f"HTTP/1.1 200 OK\r\n{JSON}\r\nContent-Length: {len(LONG)}\r\n\r\n".encode()
    origin.on("/cut", answering(head + TEXT, LONG[len(TEXT) : 100_000], keep=False))
    for fields in ([ALL], ["Accept-Encoding: gzip"], []):
        with scene.connect("web") as client, pytest.raises(CutError) as cut:
            client.send(request("/cut", *fields)).response()
        assert cut.value.how == "reset"
    assert scene.logged(target="/cut")["reason"] == "upstream_truncated"


def test_a_client_that_reads_late_gets_everything(scene: Scene, origin: Origin) -> None:
    noise = Answer(3).content or TEXT
    body = LONG + noise * 20
    origin.on("/late", answering(ok(body, JSON)))
    for accepted in (ALL, "Accept-Encoding: gzip", "Accept-Encoding: identity"):
        with scene.connect("web", small=True) as client:
            client.send(request("/late", accepted))
            assert eventually(lambda: origin.seen("/late"))
            assert decoded(client.response()) == body


def test_disconnected_clients_do_not_affect_later_compressed_responses(scene: Scene, origin: Origin) -> None:
    origin.on("/long", answering(ok(LONG, JSON)))
    for turn in range(20):
        with scene.connect("web") as client:
            client.send(request("/long", "Accept-Encoding: gzip"))
            if turn % 2:
                client.until(b"\r\n\r\n")
            client.reset()
    assert decoded(scene.ask("web", "/long", "Accept-Encoding: gzip")) == LONG


def test_pipelined_requests_get_their_own_responses(scene: Scene, origin: Origin) -> None:
    bodies = [LONG[: 50_000 * number] for number in range(1, 5)]
    for number, body in enumerate(bodies):
        origin.on(f"/{number}", answering(ok(body, JSON)))
    with scene.connect("web") as client:
        client.send(b"".join(request(f"/{number}", ALL) for number in range(4)))
        assert [decoded(client.response()) for _ in bodies] == bodies


def test_the_access_log_counts_compressed_bytes(scene: Scene, origin: Origin) -> None:
    origin.on("/logged", answering(ok(TEXT, JSON)))
    answer = scene.ask("web", "/logged", ALL)
    line = scene.logged(target="/logged")
    assert (line["status"], line["bytes_out"]) == (200, len(answer.raw_head) + len(answer.body))


def test_a_response_that_ends_before_its_head_is_sent_is_logged_with_size_zero(scene: Scene, origin: Origin) -> None:
    origin.on("/never/later", answering(ok()))
    origin.on("/sizes/whole", answering(ok(b"hello")))
    head = f"HTTP/1.1 200 OK\r\n{JSON}\r\nContent-Length: {len(TEXT)}\r\n\r\n".encode()
    begun = threading.Event()

    def begin(talk: Talk, _: Message) -> None:
        talk.send(head + TEXT[:100])
        begun.set()
        talk.rest()

    origin.on("/sizes/cut", begin)
    with scene.connect("web") as client:
        assert client.send(request("/sizes/whole", ALL)).response().body == b"hello"
        client.send(request("/sizes/cut", ALL))
        assert begun.wait(PATIENCE)
        assert scene.ask("web", "/never/later").status == 200  # the worker has read the head by then
        client.reset()
    log = scene.log_path.parent / "sizes.log"
    assert eventually(lambda: log.exists() and log.read_text().count("\n") == 2)
    assert log.read_text().splitlines() == ["/sizes/whole 200 5", "/sizes/cut 200 0"]


@pytest.mark.real_part("curl")
@pytest.mark.parametrize("accepted", ["gzip", "br", "zstd"])
def test_curl_decodes_the_responses(scene: Scene, origin: Origin, accepted: str, tmp_path: Path) -> None:
    origin.on("/curl", answering(ok(LONG, JSON)))
    host, port = scene.daemon.address("web")
    url, target = f"http://{host}:{port}/curl", tmp_path / "body"
    command = ["curl", "-sS", "--compressed", "-H", f"Accept-Encoding: {accepted}", "-o", str(target), url]
    subprocess.run(command, check=True, timeout=PATIENCE)
    assert target.read_bytes() == LONG


@pytest.mark.ci
@pytest.mark.parametrize("count", [600, pytest.param(scaled(3_000), marks=pytest.mark.full)])
def test_random_responses_decode_to_the_same_bytes(scene: Scene, origin: Origin, count: int) -> None:
    def script(talk: Talk, asked: Message) -> bool:
        answer = Answer(int(asked.target.removeprefix("/random/")))
        send_apart(talk, answer.pieces)
        return answer.framing != "close"

    origin.fallback = script
    ways = 4
    with ThreadPoolExecutor(ways) as threads:
        compressed = sum(threads.map(lambda way: _ask_for(scene, range(way, count, ways)), range(ways)))
    origin.fallback = None
    assert compressed > count / 5


def _ask_for(scene: Scene, numbers: range) -> int:
    """Request these answers, if possible on one connection. Returns how many were compressed."""
    left = deque(numbers)
    compressed = 0
    while left:
        with scene.connect("web") as client:
            closes = False
            while left and not closes:
                message = _ask_for_one(client, left.popleft())
                closes = bool(client.ended) or message.field("connection") == "close"
                compressed += message.field("content-encoding") in ("gzip", "br", "zstd")
    return compressed


def _ask_for_one(client: Talk, number: int) -> Message:
    expected = Answer(number)
    fields = "TE: trailers\r\nConnection: TE, keep-alive\r\n"
    fields += f"Accept-Encoding: {expected.accepted}\r\n" if expected.accepted else ""
    client.send(f"GET /random/{number} HTTP/1.{expected.minor}\r\nHost: a\r\n{fields}\r\n")
    message = client.response()
    assert decoded(message) == expected.content, number
    if message.field("content-encoding") in ("gzip", "br", "zstd"):
        assert message.field("vary").lower().count("accept-encoding") == 1, number
    else:
        assert not expected.must_be_compressed, number
    return message
