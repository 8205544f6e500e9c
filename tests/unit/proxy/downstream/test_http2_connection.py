"""HTTP/2 connections whose streams end at bad moments. The server is real, and transports keep what is written."""

import asyncio
import gc
from typing import Any

import pytest
from hpack import Encoder
from hyperframe.frame import GoAwayFrame
from msgspec.structs import replace

from balancer.clock import monotonic
from balancer.config.model import Backend, Bind, Config, Http2, Listener, Match, Pool, PoolAction, RespondAction, Route
from balancer.errors import SHUTDOWN
from balancer.proxy.downstream.connection_server import LOST_STREAMS
from balancer.proxy.downstream.http2_connection import Http2Connection
from balancer.proxy.downstream.multiplexed_connection import (
    ANNOUNCED_SECONDS,
    LINGER_SECONDS,
    LINGERING,
    LULL,
    SETTLING_SECONDS,
)
from balancer.proxy.downstream.request_turns import AT_ONCE
from balancer.proxy.exchange.exchange import Exchange
from tests.fuzz.in_memory import Proxy, Wire, run
from tests.support.clients.frame_client import credit
from tests.support.clients.frames import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PING,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    frame,
)
from tests.support.clients.session_client import frames_of

CONFIG = Config(
    listeners=(Listener(name="web", bind=(Bind(host="127.0.0.1", port=8080),), routes=("own", "all"), http2=Http2()),),
    routes=(
        Route(name="own", match=Match(path="/own"), action=RespondAction(body="own")),
        Route(name="all", action=PoolAction(pool="p")),
    ),
    pools=(
        Pool(
            name="p",
            queue_timeout=0.0,  # a request waits only until the next look at the queue
            backends=(Backend(name="b", host="127.0.0.1", port=9001, max_connections=1),),
        ),
    ),
)

# Requests wait for the backend as long as necessary.
PATIENT = replace(CONFIG, pools=(replace(CONFIG.pools[0], queue_timeout=60.0),))


class Client:
    """A connection that has sent its preface, and requests for these paths."""

    def __init__(self, proxy: Proxy, *paths: str, padding: int = 0) -> None:
        self.connection = Http2Connection(proxy.server, proxy.server.snapshot.listeners["web"])
        self.wire = Wire()
        self.connection.connection_made(self.wire)
        self._encoder = Encoder()
        self.more = [("x", "x" * padding)] * bool(padding)
        requests = b"".join(self.request(2 * place + 1, path) for place, path in enumerate(paths))
        self.connection.data_received(PREFACE + frame(SETTINGS) + requests)

    def request(self, stream: int, path: str, length: int = 0) -> bytes:
        """Return a GET or, if `length` is not 0, the head of a POST. A negative `length` means that the client does not
        announce it.
        """
        method, end, more = (
            ("POST", 0, [("content-length", str(length))] * (length > 0)) if length else ("GET", END_STREAM, self.more)
        )
        fields = [(":method", method), (":scheme", "http"), (":path", path), (":authority", "a"), *more]
        return frame(HEADERS, END_HEADERS | end, stream, self._encoder.encode(fields, huffman=False))

    def lose(self) -> None:
        self.wire.closed = True
        self.connection.connection_lost(None)


def test_the_end_of_one_stream_can_end_another_stream_of_a_lost_connection() -> None:
    """The first request has the only place at the backend. When it ends, the queue refuses requests that have waited
    too long.
    """

    async def story(proxy: Proxy) -> None:
        client = Client(proxy, "/", "/", "/")
        assert len(client.connection.exchanges) == 3
        client.lose()
        proxy.server.deadlines.advance(monotonic() + 1.0)  # the next look at the queue finds it empty
        assert proxy.server.in_flight() == 0
        other = Client(proxy, "/own", "/own", "/own")  # uses the streams that were kept
        assert other.wire.written.count(b"own") == 3
        other.lose()

    run(story, CONFIG)


def test_a_lost_connection_is_freed_without_a_garbage_collection() -> None:
    def connections() -> int:
        return sum(type(each) is Http2Connection for each in gc.get_objects())

    async def story(proxy: Proxy) -> None:
        before = connections()
        Client(proxy, "/own").lose()
        await asyncio.sleep(0)
        assert connections() == before

    gc.disable()
    try:
        run(story, CONFIG)
    finally:
        gc.enable()


def test_the_streams_of_a_lost_connection_end_over_several_loop_iterations() -> None:
    """So the end of a connection with many streams does not delay other clients."""

    async def story(proxy: Proxy) -> None:
        server = proxy.server
        clients = [Client(proxy, *["/"] * 40) for _ in range(2)]
        while any(client.connection.streams.waiting for client in clients):
            await asyncio.sleep(0)
        for client in clients:
            client.lose()
        left = 80
        while left:
            now = sum(len(client.connection.exchanges) for client in clients)
            assert left - LOST_STREAMS <= now <= left
            left = now
            await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert not server.downstreams
        server.deadlines.advance(monotonic() + 60.0)  # the next look at the queue finds it empty

    run(story, PATIENT)


def test_a_worker_that_stops_ends_all_streams_of_lost_connections() -> None:
    async def story(proxy: Proxy) -> None:
        client = Client(proxy, *["/"] * AT_ONCE)
        client.lose()
        assert client.connection in proxy.server.downstreams
        client.connection.end_now(SHUTDOWN)
        assert not client.connection.exchanges
        await asyncio.sleep(0)
        assert not proxy.server.downstreams
        proxy.server.deadlines.advance(monotonic() + 60.0)  # the next look at the queue finds it empty

    run(story, PATIENT)


def test_a_fin_does_not_overtake_a_response_that_waits_for_the_next_turn() -> None:
    async def story(proxy: Proxy) -> None:
        client = Client(proxy)
        client.connection.send_soon()
        client.connection.data_received(client.request(1, "/own"))
        assert b"own" not in client.wire.written
        assert not client.connection.eof_received()
        assert b"own" in client.wire.written
        client.lose()

    run(story, CONFIG)


def test_no_frame_is_sent_after_a_flood_has_ended_the_connection() -> None:
    """A response waits for the next turn of the event loop when the flood arrives."""

    async def story(proxy: Proxy) -> None:
        errors: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        client = Client(proxy, "/", "/own")
        client.connection.data_received(frame(PING, ACK, payload=b"12345678") * 1500)
        assert client.connection.state == LINGERING
        size = len(client.wire.written)
        await asyncio.sleep(0)
        assert len(client.wire.written) == size
        assert not errors
        client.lose()

    run(story, CONFIG)


def test_the_heads_of_waiting_requests_have_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    limit = 1024 * 1024  # heads that fit into one frame cannot reach the real limit
    monkeypatch.setattr("balancer.proxy.downstream.stream_table.HEADS", limit)

    async def story(proxy: Proxy) -> None:
        client = Client(proxy, *["/own"] * 100, padding=16_000)
        waiting = client.connection.streams.waiting
        assert limit * 0.9 < sum(len(raw) for _, _, raw in waiting.values()) <= limit
        count = len(waiting)
        while waiting:
            await asyncio.sleep(0)
        assert client.wire.written.count(b"own") == AT_ONCE + count
        assert client.wire.written.count(frame(RST_STREAM, 0, 199, b"\0\0\0\x07")) == 1, "REFUSED_STREAM"
        client.lose()

    run(story, CONFIG)


def test_an_internal_error_in_a_waiting_request_ends_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, the client would wait forever."""

    async def story(proxy: Proxy) -> None:
        errors: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        client = Client(proxy, *["/own"] * (AT_ONCE + 1))
        with monkeypatch.context() as patch:
            patch.setattr(Exchange, "forward", None)
            patch.setattr(Exchange, "act", None)
            await asyncio.sleep(0)
        assert len(errors) == 1
        assert client.wire.aborted
        client.lose()

    run(story, CONFIG)


def test_a_malformed_request_is_also_recorded_while_it_waits() -> None:
    async def story(proxy: Proxy) -> None:
        refused = proxy.server.snapshot.listeners["web"].requests
        client = Client(proxy, *["/own"] * (AT_ONCE + 1))
        client.connection.data_received(client.request(99, "/own", length=1) + frame(DATA, 0, 99, b"12"))
        assert refused[4] == 1
        client.lose()

    run(story, CONFIG)


def test_an_endless_upload_does_not_block_a_stopping_worker() -> None:
    async def story(proxy: Proxy) -> None:
        client = Client(proxy)
        client.connection.data_received(client.request(1, "/own", length=100))
        assert b"own" in client.wire.written
        proxy.server.announce_close(1.0)
        client.connection.close_for_shutdown(0.5)
        proxy.server.wheel.advance(monotonic() + ANNOUNCED_SECONDS + 0.1)
        proxy.server.wheel.advance(monotonic() + 2 * ANNOUNCED_SECONDS + 0.2)
        assert not client.wire.closed, "the client may still send the rest"
        proxy.server.wheel.advance(monotonic() + 2 * ANNOUNCED_SECONDS + LINGER_SECONDS + 0.3)
        assert client.wire.closed
        client.lose()

    run(story, CONFIG)


@pytest.mark.parametrize(
    ("window", "site_closes", "is_kept"),
    [(2**24, False, True), (2**24, True, False), (1, False, False)],
    ids=["httpx", "httpx at the end of the daemon", "another client"],
)
def test_a_stopping_worker_keeps_an_idle_connection_while_httpx_may_write_to_it(
    window: int, site_closes: bool, is_kept: bool
) -> None:
    async def story(proxy: Proxy) -> None:
        client = Client(proxy)
        client.connection.data_received(credit(0, window) + client.request(1, "/own") + credit(1, window))
        proxy.server.announce_close(1.0, site_closes)
        client.connection.close_for_shutdown(0.5)
        began = monotonic()
        for tenths in range(1, 49):
            proxy.server.wheel.advance(began + tenths / 10)
        assert client.connection.state == LINGERING
        assert client.wire.closed != is_kept
        proxy.server.wheel.advance(monotonic() + LINGER_SECONDS + 0.5)
        assert client.wire.closed
        client.lose()

    run(story, CONFIG)


def _after_last_response(proxy: Proxy, window: int = 1) -> tuple[Client, float]:
    """Return a client that has just received the response to request 3 on a connection that must end. Also return the
    time.
    """
    client = Client(proxy)
    client.connection.close_in_order(30.0)
    client.connection.data_received(credit(0, window) + client.request(3, "/own") + credit(3, window))
    now = monotonic() + LULL + 0.05
    proxy.server.wheel.advance(now)
    return client, now


@pytest.mark.parametrize(
    ("window", "length", "last"),
    [(2**24, 0, 3), (2**24, 5, 3), (2**24, -1, 2**31 - 1), (2**25, 0, 2**31 - 1), (6 * 2**20 - 65_535, 0, 3)],
)
def test_late_requests_are_dropped_only_if_their_client_repeats_them(window: int, length: int, last: int) -> None:
    """httpx, whose window grows by 2**24, repeats what a GOAWAY does not name, but no upload of unknown length."""

    async def story(proxy: Proxy) -> None:
        client, now = _after_last_response(proxy, window)
        ended = [one for one in frames_of(bytes(client.wire.written)) if "END_STREAM" in one.flags]
        assert [one.stream_id for one in ended] == [3]
        written = len(client.wire.written)
        client.connection.data_received(
            client.request(5, "/own", length=length) + frame(DATA, END_STREAM, 5, b"x" * abs(length)) * bool(length)
        )
        assert len(client.wire.written) == written, "the request waits"
        proxy.server.wheel.advance(now + SETTLING_SECONDS + 0.05)
        while client.connection.streams.waiting or client.connection._flushing:
            await asyncio.sleep(0)
        after = list(frames_of(bytes(client.wire.written[written:])))
        assert [one.last_stream_id for one in after if isinstance(one, GoAwayFrame)] == [last]
        assert [one.stream_id for one in after if "END_STREAM" in one.flags] == ([5] if last > 3 else [])
        client.lose()

    run(story, CONFIG)


def test_a_client_that_has_sent_its_fin_gets_its_last_response() -> None:
    """This needs `half_close`. The request must be answered, because this client cannot repeat it on another
    connection.
    """

    async def story(proxy: Proxy) -> None:
        client, _ = _after_last_response(proxy)
        written = len(client.wire.written)
        client.connection.data_received(client.request(5, "/own"))
        assert client.connection.eof_received()
        after = list(frames_of(bytes(client.wire.written[written:])))
        assert [one.stream_id for one in after if "END_STREAM" in one.flags] == [5]
        client.lose()

    listener = replace(CONFIG.listeners[0], half_close="allow")
    run(story, replace(CONFIG, listeners=(listener,)))


def test_a_lost_connection_forgets_its_slow_streams() -> None:
    """The stream and the connection would refer to each other, and stay in memory until a garbage collection."""

    async def story(proxy: Proxy) -> None:
        client = Client(proxy, *["/"] * AT_ONCE)
        client.lose()
        for stream in client.connection.streams.running.values():
            client.connection.streams.note_slow(stream)
        assert not client.connection.streams.slow
        client.connection.end_now(SHUTDOWN)
        await asyncio.sleep(0)
        proxy.server.deadlines.advance(monotonic() + 60.0)  # the next look at the queue finds it empty

    run(story, PATIENT)


def test_a_long_response_does_not_delay_the_refusal_of_another_request() -> None:
    async def story(proxy: Proxy) -> None:
        client = Client(proxy, "/")
        client.connection.close_in_order(30.0)
        written = len(client.wire.written)
        client.more = [("x", "")] * 1000  # over header_count
        client.connection.data_received(client.request(3, "/"))
        answer = [one for one in frames_of(bytes(client.wire.written[written:])) if one.stream_id == 3]
        assert "END_STREAM" in answer[-1].flags
        client.lose()

    run(story, CONFIG)


def test_the_first_connection_starts_the_compaction_of_idle_sessions() -> None:
    async def story(proxy: Proxy) -> None:
        client = Client(proxy, "/own")
        assert proxy.server.compaction.busy
        client.lose()

    run(story, CONFIG)
