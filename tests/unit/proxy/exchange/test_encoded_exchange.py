"""Responses that are compressed while more data arrives, the client leaves or the backend fails."""

import threading

import pytest

from balancer.config import model
from balancer.config.model import Compression
from balancer.errors import CLIENT_GONE_IN_RESPONSE, COMPLETED, ENCODING_FAILED, EXCHANGE_TIMEOUT, UPSTREAM_TRUNCATED
from balancer.protocols.compression import codings
from balancer.protocols.http1.request import parse_request_head
from balancer.proxy.exchange.encoded_response import ResponseEncoding
from balancer.proxy.exchange.encoded_turns import TURN_BYTES
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.upstream.connections.upstream import Upstream
from tests.fuzz.in_memory import Proxy, end_wire, run, wire_of
from tests.support.origins.random_answers import streaming_decoder
from tests.support.running.polling import until
from tests.unit.proxy.fake_client import FakeClient

GET = b"GET /a HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip\r\nTE: trailers\r\nConnection: TE\r\n\r\n"
TEXT = b"".join(b'{"id": %d}\n' % (number * 7919) for number in range(5000))  # more than is compressed in one turn
CHUNKED = b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nTransfer-Encoding: chunked\r\n\r\n"
UNTIL_CLOSE = b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\n"
PATIENCE = 30.0


def with_length(body: bytes) -> bytes:
    return b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: %d\r\n\r\n" % len(body)


def chunk(content: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(content), content)


class Gate:
    """Lets threads compress only when the test allows it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.opened = threading.Event()
        self.error: Exception | None = None
        gzip = codings.coding("gzip")
        assert gzip is not None
        original = gzip.encode, gzip.encoder

        def wait() -> None:
            if threading.current_thread() is not threading.main_thread():
                assert self.opened.wait(PATIENCE)
            if self.error is not None:
                raise self.error

        def encode(data: bytes) -> bytes:
            wait()
            return original[0](data)

        def encoder(length: int) -> codings.Encoder:
            wait()
            return original[1](length)

        monkeypatch.setattr(gzip, "encode", encode)
        monkeypatch.setattr(gzip, "encoder", encoder)


class Scene:
    """One exchange that accepts gzip, and its backend connection."""

    def __init__(self, proxy: Proxy) -> None:
        for route in proxy.server.snapshot.routes.values():
            route.filter = ResponseEncoding(Compression(algorithms=("gzip",)))
        self.upstream: Upstream = proxy.idle_upstream()
        self.client = FakeClient(proxy.server.snapshot.listeners["plain"])
        self.exchange = Exchange(self.client, proxy.server)
        self.exchange.begin(parse_request_head(GET, model.ListenerLimits(uri_bytes=200, header_count=24)))

    @property
    def paused(self) -> bool:
        return wire_of(self.upstream).paused

    @property
    def content(self) -> bytes:
        """Return the content that the client can decode so far."""
        return bytes(streaming_decoder("gzip").decompress(self.client.content))


@pytest.fixture
def gate(monkeypatch: pytest.MonkeyPatch) -> Gate:
    return Gate(monkeypatch)


async def settle(proxy: Proxy) -> None:
    """Wait until no thread compresses any more."""
    await until(lambda: not proxy.server.encoding_turns._busy)


@pytest.mark.parametrize("first", [5000, 100], ids=["one read", "two reads"])
def test_a_short_response_is_compressed_at_once_even_in_a_busy_turn(gate: Gate, first: int) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        assert proxy.server.encoding_turns.take(TURN_BYTES)
        scene.upstream.data_received(with_length(TEXT[:5000]) + TEXT[:first])
        if first < 5000:
            scene.upstream.data_received(TEXT[first:5000])
        assert (scene.content, scene.client.ended) == (TEXT[:5000], True)
        assert scene.exchange.outcome is COMPLETED

    run(story)


def test_a_short_body_that_arrives_in_pieces_is_compressed_and_sent_as_a_whole(gate: Gate) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        scene.upstream.data_received(with_length(TEXT[:5000]))
        scene.upstream.data_received(TEXT[:2000])
        assert scene.client.status == 0
        scene.upstream.data_received(TEXT[2000:5000])
        assert (scene.content, scene.client.ended) == (TEXT[:5000], True)

    run(story)


def test_the_backend_is_free_while_a_thread_compresses_the_rest_of_the_body(gate: Gate) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        scene.upstream.data_received(with_length(TEXT) + TEXT)
        assert proxy.connections.idle == [scene.upstream]
        assert (scene.client.status, scene.client.ended) == (0, False)
        gate.opened.set()
        await until(lambda: scene.client.ended)
        assert scene.content == TEXT

    run(story)


def test_reading_pauses_while_a_thread_compresses(gate: Gate) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        scene.upstream.data_received(CHUNKED + chunk(TEXT))
        assert scene.paused
        gate.opened.set()
        await until(lambda: not scene.paused)
        assert scene.content == TEXT  # it was flushed, although the body is not complete
        scene.upstream.data_received(chunk(b"end") + b"0\r\nX-Sum: 1\r\nDigest: a\r\n\r\n")
        assert (scene.content, scene.client.got_trailers, scene.client.ended) == (TEXT + b"end", b"X-Sum: 1\r\n", True)

    run(story)


def test_reading_from_the_backend_resumes_only_when_a_slow_client_catches_up(gate: Gate) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        scene.upstream.data_received(CHUNKED + chunk(TEXT))
        scene.exchange.attempt.client_is_slow()
        gate.opened.set()
        await until(lambda: scene.client.content)
        assert scene.paused
        scene.exchange.attempt.client_caught_up()
        assert not scene.paused
        scene.upstream.data_received(b"0\r\n\r\n")
        assert (scene.content, scene.client.ended) == (TEXT, True)

    run(story)


def test_data_that_arrives_during_the_compression_keeps_its_order(gate: Gate) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        scene.upstream.data_received(UNTIL_CLOSE + TEXT)
        scene.exchange.attempt.client_is_slow()
        scene.exchange.attempt.client_caught_up()  # resumes reading although the thread is not ready
        scene.upstream.data_received(b"more")
        assert scene.paused
        scene.exchange.attempt.client_caught_up()
        scene.upstream.eof_received()
        end_wire(scene.upstream)
        gate.opened.set()
        await until(lambda: scene.client.ended)
        assert (scene.content, scene.client.aborted) == (TEXT + b"more", False)

    run(story)


@pytest.mark.parametrize("whole", [False, True])
def test_a_client_that_disconnects_gets_no_further_data(gate: Gate, whole: bool) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        scene.upstream.data_received(with_length(TEXT) + TEXT if whole else CHUNKED + chunk(TEXT))
        scene.client.closed = True
        scene.exchange.cancel()
        assert scene.exchange.outcome is CLIENT_GONE_IN_RESPONSE
        gate.opened.set()
        await settle(proxy)
        assert (scene.client.status, scene.client.content, scene.client.ended) == (0, b"", False)

    run(story)


@pytest.mark.parametrize(
    ("sent", "content"),
    [
        pytest.param(CHUNKED + chunk(TEXT), TEXT, id="in a thread"),
        pytest.param(with_length(TEXT) + TEXT[:5000], TEXT[:5000], id="collected"),
        pytest.param(with_length(TEXT) + TEXT[:50_000], TEXT[:50_000], id="collected for a thread"),
        pytest.param(with_length(TEXT[:5000]), b"", id="only a head"),
    ],
)
def test_the_client_gets_what_has_arrived_before_the_backend_died(gate: Gate, sent: bytes, content: bytes) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        scene.upstream.data_received(sent)
        end_wire(scene.upstream)
        gate.opened.set()
        await until(lambda: scene.client.aborted)
        assert (scene.client.status, scene.content, scene.client.ended) == (200, content, False)
        assert scene.exchange.outcome is UPSTREAM_TRUNCATED

    run(story)


def test_the_timeout_of_the_route_does_not_wait_for_the_rest_of_a_broken_body(gate: Gate) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        scene.upstream.data_received(CHUNKED + chunk(TEXT))
        end_wire(scene.upstream)
        scene.exchange.fail(EXCHANGE_TIMEOUT)
        assert (scene.client.aborted, scene.exchange.outcome) == (True, EXCHANGE_TIMEOUT)
        gate.opened.set()
        await settle(proxy)
        assert (scene.client.content, scene.client.ended) == (b"", False)

    run(story)


@pytest.mark.parametrize("end", [b"", b"zz\r\n"], ids=["end of the connection", "invalid chunk"])
def test_an_invalid_body_of_the_backend_aborts_the_response(gate: Gate, end: bytes) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        scene.upstream.data_received(CHUNKED + chunk(b"begin"))
        assert scene.content == b"begin"
        if end:
            scene.upstream.data_received(end)
        else:
            scene.upstream.eof_received()
        assert (scene.client.aborted, scene.client.ended) == (True, False)

    run(story)


def test_the_client_gets_the_chunks_that_are_read_together_with_an_invalid_one(gate: Gate) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        scene.upstream.data_received(CHUNKED + chunk(TEXT))
        scene.exchange.attempt.resume()
        scene.upstream.data_received(chunk(b"more") + b"zz\r\n" + chunk(b"never"))
        gate.opened.set()
        await until(lambda: scene.client.aborted)
        assert (scene.content, scene.client.ended) == (TEXT + b"more", False)

    run(story)


def test_a_failed_compression_aborts_the_response(gate: Gate) -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy)
        gate.error = MemoryError()
        gate.opened.set()
        scene.upstream.data_received(with_length(TEXT) + TEXT)
        await until(lambda: scene.client.aborted)
        assert scene.exchange.outcome is ENCODING_FAILED

    run(story)
