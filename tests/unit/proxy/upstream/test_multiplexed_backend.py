"""A real worker passes the requests of HTTP/1.1 clients to HTTP/2 backends, with many streams on one connection."""

import asyncio
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import uvloop
from h2.errors import ErrorCodes

from balancer.balancing.backend import LoadTable
from balancer.config import model
from balancer.errors import UPSTREAM_RESET, UPSTREAM_TRUNCATED, Outcome
from balancer.proxy.server import ProxyServer
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.connections import http2_window
from balancer.telemetry.registry import Registry
from balancer.transport.sockets.listening import bind_sockets
from tests.support.clients.frames import DATA, END_STREAM, frame
from tests.support.clients.raw_messages import Message, read_response
from tests.support.origins.manual_http2 import Http2Call, Http2Origin
from tests.support.running.polling import until

BIND = model.Bind(host="127.0.0.1", port=0)
STREAMS = 100
WINDOW_SIZE = 65_535  # of a new stream (RFC 9113 section 6.9.2)
LARGE = bytes(range(256)) * 8192
BUFFER = 64 * 1024  # of the sockets between a client and the worker; left alone, the kernel could take all of LARGE


class Client(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self) -> None:
        self.received = bytearray()
        self.is_closed = False

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER)

    def data_received(self, data: bytes) -> None:
        self.received += data

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_closed = True

    def so_far(self) -> Message | None:
        return read_response(bytes(self.received), 0, "GET", self.is_closed)

    async def response(self) -> Message:
        await until(lambda: (message := self.so_far()) is not None and message.complete)
        message = self.so_far()
        assert message is not None
        assert message.end == len(self.received)
        return message


class Scene:
    """A worker with one pool of HTTP/2 backends."""

    def __init__(self, backends: int) -> None:
        self.origins = [Http2Origin() for _ in range(backends)]
        self.clients: list[Client] = []
        self.server = ProxyServer(
            loads=LoadTable([0] * backends),
            connections=LoadTable([0, 0]),
            registry=Registry(),
            access_log=None,
            connection_budget=1000,
        )

    async def start(self) -> None:
        backends, resolved = [], []
        for slot, origin in enumerate(self.origins):
            await origin.start()
            name, address = f"b{slot}", (BIND.host, origin.port, "")
            backends.append(model.Backend(name=name, host=BIND.host, port=origin.port))
            resolved.append(
                model.ResolvedBackend(
                    pool="p", name=name, host=BIND.host, address=address, slot=slot, weight=1, max_connections=None
                )
            )
        shared = model.PoolHttp2(share=True)
        pool = model.Pool(name="p", backends=tuple(backends), protocol="http2", http2=shared, outlier_detection=None)
        config = model.Config(
            listeners=(model.Listener(name="web", bind=(BIND,), routes=("all",)),),
            routes=(model.Route(name="all", action=model.PoolAction(pool="p")),),
            pools=(pool,),
        )
        self.server.commit(self.server.prepare(config, resolved, {}))
        [sock] = bind_sockets(BIND, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER)
        self.port = sock.getsockname()[1]
        await self.server.listen("web", sock)

    async def stop(self) -> None:
        for client in self.clients:
            client.transport.abort()
        await self.server.stop_listening()
        await self.server.finish(0, 0)
        for origin in self.origins:
            origin.close()

    async def send(self, request: bytes) -> Client:
        transport, client = await asyncio.get_running_loop().create_connection(Client, BIND.host, self.port)
        self.clients.append(client)
        transport.write(request)
        return client

    def calls(self) -> list[Http2Call]:
        return [call for origin in self.origins for call in origin.calls]

    async def open_streams(self, count: int, method: bytes = b"GET") -> list[tuple[Client, Http2Call]]:
        """Return clients whose requests all wait at the backends, each with its call."""
        before = len(self.calls())
        targets = [b"/%d" % number for number in range(before, before + count)]
        clients = await asyncio.gather(
            *(self.send(b"%b %b HTTP/1.1\r\nHost: a\r\n\r\n" % (method, target)) for target in targets)
        )
        await until(lambda: len(self.calls()) == before + count)
        calls = {call.target: call for call in self.calls()}
        return [(client, calls[target]) for client, target in zip(clients, targets, strict=True)]

    def active(self) -> int:
        return sum(backend.connections.active for backend in self.server.snapshot.backends.values())

    def paused(self) -> int:
        exchanges = [exchange for downstream in self.server.downstreams for exchange in downstream.under_way()]
        return sum(each.attempt.stream is not None and each.attempt.stream.paused for each in exchanges)


def run(work: Callable[[Scene], Awaitable[None]], backends: int = 1) -> None:
    """After `work`, no backend may count a request or a stream."""
    errors: list[dict[str, Any]] = []

    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        scene = Scene(backends)
        await scene.start()
        try:
            await work(scene)
            assert list(scene.server.loads.own) == [0] * backends
            assert scene.active() == 0
        finally:
            await scene.stop()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main())
    assert errors == []


async def answer_each(streams: list[tuple[Client, Http2Call]]) -> None:
    """Answer in parts that alternate between the streams, and check that each client gets its own response."""
    for _, call in streams:
        call.head()
        call.send(b"for ")
    for _, call in reversed(streams):
        call.end(call.target)
    for client, call in streams:
        response = await client.response()
        assert (response.status, response.body) == (200, b"for " + call.target)
        assert call.reset is None


def test_a_hundred_streams_share_one_connection() -> None:
    async def work(scene: Scene) -> None:
        streams = await scene.open_streams(STREAMS)
        assert scene.server.in_flight() == scene.active() == STREAMS
        await answer_each(streams)
        await answer_each(await scene.open_streams(1))
        assert len(scene.origins[0].peers) == 1

    run(work)


def test_a_client_that_reads_nothing_pauses_only_its_own_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http2_window, "BUDGET", 0)  # otherwise, the timing decides whether the window grows

    async def work(scene: Scene) -> None:
        (slow, call), *others = await scene.open_streams(10)
        slow.transport.pause_reading()
        call.head()
        call.end(LARGE)
        await until(scene.paused)

        await answer_each(others)
        await until(scene.paused)
        assert len(call.unsent) > len(LARGE) // 2
        assert scene.paused() == scene.server.in_flight() == 1

        slow.transport.resume_reading()
        await until(lambda: slow.received.endswith(b"\r\n0\r\n\r\n"))
        assert (await slow.response()).body == LARGE
        assert len(scene.origins[0].peers) == 1

    run(work)


def test_a_backend_that_reads_nothing_of_one_upload_still_gets_the_other_requests() -> None:
    async def work(scene: Scene) -> None:
        client = await scene.send(b"PUT /up HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % len(LARGE))
        await until(scene.calls)
        [call] = scene.calls()
        call.reads = False
        client.transport.write(LARGE)
        await until(lambda: len(call.body) == WINDOW_SIZE)

        await answer_each(await scene.open_streams(10))
        assert len(call.body) == WINDOW_SIZE

        call.read_on()
        await until(lambda: call.trailers is not None)
        assert call.body == LARGE
        await answer_each([(client, call)])

    run(work)


def test_a_client_that_leaves_cancels_only_its_own_stream() -> None:
    async def work(scene: Scene) -> None:
        (leaving, call), *others = await scene.open_streams(10)
        call.head()
        call.send(b"first")
        await until(lambda: b"first" in leaving.received)
        leaving.transport.abort()
        await until(lambda: call.send(b"more") or call.reset)  # only a write shows that the client is gone
        assert scene.server.in_flight() == len(others)
        call.peer.write(frame(DATA, END_STREAM, call.number, b"crosses the reset"))
        await answer_each(others)
        assert len(scene.origins[0].peers) == 1

    run(work)


def test_trailers_pass_both_ways() -> None:
    async def work(scene: Scene) -> None:
        client = await scene.send(
            b"POST / HTTP/1.1\r\nHost: a\r\nTE: trailers\r\nConnection: TE\r\nTransfer-Encoding: chunked\r\n\r\n"
            b"2\r\nup\r\n"
        )
        await until(scene.calls)
        [call] = scene.calls()
        client.transport.write(b"4\r\nload\r\n0\r\nX-Sum: 1\r\nX-Count: 2\r\n\r\n")
        await until(lambda: call.trailers is not None)
        assert (call.body, call.trailers) == (b"upload", b"x-sum: 1\r\nx-count: 2\r\n")
        assert b"transfer-encoding" not in call.fields

        call.head()
        call.send(b"down")
        call.end(b"load", [(b"grpc-status", b"0")])
        assert (await client.response()).body == b"download"
        assert client.received.endswith(b"\r\n0\r\ngrpc-status: 0\r\n\r\n")

    run(work)


@pytest.mark.parametrize("backends", [1, 2])
def test_a_refused_post_is_sent_again_to_the_same_backend(backends: int) -> None:
    async def work(scene: Scene) -> None:
        client = await scene.send(b"POST /order HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody")
        await until(lambda: scene.calls() and scene.calls()[0].trailers is not None)
        [refused] = scene.calls()
        refused.abort(ErrorCodes.REFUSED_STREAM)
        await until(lambda: client.received or sum(call.trailers is not None for call in scene.calls()) == 2)
        assert not client.received
        [second] = [call for call in scene.calls() if call is not refused]
        assert (second.fields[b":method"], second.target, second.body) == (b"POST", b"/order", b"body")
        assert b"x-balancer-attempt" not in second.fields
        await answer_each([(client, second)])
        assert sum(len(origin.peers) for origin in scene.origins) == 1

    run(work, backends)


def test_a_lost_connection_ends_each_stream_once(monkeypatch: pytest.MonkeyPatch) -> None:
    errors: list[tuple[bytes, Outcome]] = []
    on_error = Attempt.on_error

    def noted(attempt: Attempt, outcome: Outcome, detail: str, status: int) -> None:
        errors.append((attempt.requester.head.target, outcome))
        on_error(attempt, outcome, detail, status)

    monkeypatch.setattr(Attempt, "on_error", noted)

    async def work(scene: Scene) -> None:
        streams = await scene.open_streams(STREAMS, b"POST")
        begun, waiting = streams[::2], streams[1::2]
        for _, call in begun:
            call.head()
            call.send(b"first")
        await until(lambda: all(b"first" in client.received for client, _ in begun))
        scene.origins[0].peers[0].cut()

        for client, _ in waiting:
            assert (await client.response()).status == 502
        await until(lambda: all(client.is_closed for client, _ in begun))
        for client, _ in begun:
            response = client.so_far()
            assert response is not None
            assert (response.status, response.body, response.complete) == (200, b"first", False)
        expected = [(call.target, UPSTREAM_TRUNCATED) for _, call in begun]
        expected += [(call.target, UPSTREAM_RESET) for _, call in waiting]
        assert Counter(errors) == Counter(expected)
        assert len(scene.calls()) == STREAMS  # the backend may have processed them, so none is sent again

        await answer_each(await scene.open_streams(2))
        assert len(scene.origins[0].peers) == 2

    run(work)
