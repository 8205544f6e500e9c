"""A real worker passes the requests of HTTP/1.1 clients to a backend that speaks HTTP/2, on shared connections.

For connections that belong to one client, see tests/virtual/test_http2_clients.py.
"""

import asyncio
import contextlib
import gc
import socket
import ssl
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import uvloop
from h2.settings import SettingCodes

from balancer.balancing.backend import LoadTable
from balancer.clock import monotonic
from balancer.config import model
from balancer.errors import (
    CONNECT_FAILED,
    CONNECT_TIMEOUT,
    STALE_CONNECTION,
    STREAM_REFUSED,
    TLS_FAILED,
    WRONG_PROTOCOL,
    Outcome,
)
from balancer.proxy.server import ProxyServer
from balancer.proxy.upstream.connections.http2 import Http2Upstream
from balancer.proxy.upstream.connections.http2_backend_stream import Http2Stream
from balancer.proxy.upstream.connections.http2_pool import EVERYBODY, Http2Connections
from balancer.proxy.upstream.connections.pool import ConnectError
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import BackendStream, ResponseReceiver
from balancer.telemetry.registry import Registry
from balancer.transport.sockets.listening import bind_sockets
from tests.fuzz.http2_frames import literal
from tests.fuzz.http2_responses import goaway, setting
from tests.support.clients.frames import DATA, END_HEADERS, END_STREAM, HEADERS, SETTINGS, frame
from tests.support.clients.raw_messages import Message, read_response
from tests.support.network.certificates import issued
from tests.support.origins.manual_http2 import Http2Call, Http2Origin
from tests.support.running.polling import until
from tests.support.samples.cache_store import DEADLINE

pytestmark = pytest.mark.ci

BIND = model.Bind(host="127.0.0.1", port=0)


class Client(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self, method: str) -> None:
        self.method = method
        self.received = bytearray()
        self.is_closed = False

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.received += data

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_closed = True

    def so_far(self) -> Message | None:
        return read_response(bytes(self.received), 0, self.method, False)

    async def response(self) -> Message:
        """Wait until the response is complete, or the connection is closed."""
        await until(lambda: self.is_closed or ((message := self.so_far()) is not None and message.complete))
        message = self.so_far()
        assert message is not None
        return message


class Failures(ResponseReceiver):
    """Keeps the errors of streams that get no response."""

    def __init__(self) -> None:
        self.found: list[tuple[Outcome, str]] = []

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        self.found.append((outcome, detail))

    def watch(self, stream: BackendStream | None) -> BackendStream:
        assert stream is not None
        stream.send_head(BackendRequest(b"GET", b"/", b"\r\nHost: a"), self, monotonic(), monotonic() + DEADLINE)
        return stream


class Scene:
    """A worker with one backend. `settings` are those of the pool."""

    def __init__(self, origin: Http2Origin, settings: dict[str, Any]) -> None:
        usual = {"protocol": "http2", "http2": model.PoolHttp2(share=True), "keepalive": model.Keepalive(idle=600)}
        self.origin, self.settings = origin, usual | settings
        self.clients: list[Client] = []
        self.server = ProxyServer(
            loads=LoadTable([0]),
            connections=LoadTable([0, 0]),
            registry=Registry(),
            access_log=None,
            connection_budget=1000,
        )

    def load(self, **changes: Any) -> None:
        port = self.origin.port
        backends = (model.Backend(name="b", host=BIND.host, port=port),)
        config = model.Config(
            listeners=(model.Listener(name="web", bind=(BIND,), routes=("all",)),),
            routes=(model.Route(name="all", action=model.PoolAction(pool="p")),),
            pools=(model.Pool(name="p", backends=backends, outlier_detection=None, **self.settings | changes),),
        )
        resolved = model.ResolvedBackend(
            pool="p", name="b", host=BIND.host, address=(BIND.host, port, ""), slot=0, weight=1, max_connections=None
        )
        self.server.commit(self.server.prepare(config, [resolved], {}))

    async def start(self, tls: ssl.SSLContext | None) -> None:
        await self.origin.start(tls)
        self.load()
        [sock] = bind_sockets(BIND, 1)
        self.port = sock.getsockname()[1]
        await self.server.listen("web", sock)

    async def stop(self) -> None:
        for client in self.clients:
            client.transport.abort()
        await self.server.stop_listening()
        await self.server.finish(0, 0)
        self.origin.close()

    @property
    def connections(self) -> Any:
        [backend] = self.server.snapshot.backends.values()
        return backend.connections

    async def send(self, method: str = "GET", lines: bytes = b"Host: a\r\n") -> Client:
        loop = asyncio.get_running_loop()
        transport, client = await loop.create_connection(lambda: Client(method), BIND.host, self.port)
        self.clients.append(client)
        transport.write(b"%b / HTTP/1.1\r\n%b\r\n" % (method.encode(), lines))
        return client

    async def call(self, method: str = "GET", lines: bytes = b"Host: a\r\n") -> tuple[Client, Http2Call]:
        """Return a client whose request waits at the backend, and its stream."""
        before = len(self.origin.calls)
        client = await self.send(method, lines)
        await until(lambda: len(self.origin.calls) > before)
        return client, self.origin.calls[before]

    async def exchange(self, lines: bytes = b"Host: a\r\n") -> Http2Call:
        client, call = await self.call("GET", lines)
        await finish(client, call)
        return call

    async def burst(self, count: int, receiver: Failures) -> list[BackendStream]:
        """Open streams that all ask for a connection in the same turn of the event loop."""

        async def one() -> BackendStream:
            return receiver.watch(await self.connections.connect(DEADLINE, None, owner=EVERYBODY))

        before = len(self.origin.calls)
        streams = await asyncio.gather(*(one() for _ in range(count)))
        await until(lambda: len(self.origin.calls) == before + count)
        return streams

    def pass_time(self, seconds: float) -> None:
        self.server.wheel.advance(monotonic() + seconds)


async def finish(client: Client, call: Http2Call) -> None:
    call.answer(b"hello")
    response = await client.response()
    assert (response.status, response.body, response.complete) == (200, b"hello", True)


def run(
    work: Callable[[Scene], Awaitable[None]],
    origin: Http2Origin | None = None,
    context: ssl.SSLContext | None = None,
    **settings: Any,
) -> None:
    """After `work`, the backend must count no stream."""
    errors: list[dict[str, Any]] = []

    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        scene = Scene(origin or Http2Origin(), settings)
        await scene.start(context)
        try:
            await work(scene)
            await until(lambda: scene.connections.active == 0)
        finally:
            await scene.stop()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main())
    assert errors == []


# How many connections.


def test_another_connection_opens_only_at_the_announced_limit() -> None:
    async def work(scene: Scene) -> None:
        calls = [await scene.call() for _ in range(7)]
        assert [len(peer.calls) for peer in scene.origin.peers] == [3, 3, 1]
        assert scene.connections.counts() == (3, 0)
        for client, call in calls:
            await finish(client, call)
        assert scene.connections.counts() == (0, 3)
        assert (await scene.exchange()).peer is scene.origin.peers[-1]

    run(work, Http2Origin(limit=3))


@pytest.mark.parametrize(
    ("limit", "keepalive", "needed"),
    [(100, {}, 1), (10, {}, 4), (1, {}, 40), (100, {"max_requests": 2}, 20), (100, {"max_age": 0.0}, 1)],
)
def test_a_burst_opens_as_many_connections_as_it_needs(limit: int, keepalive: dict[str, Any], needed: int) -> None:
    async def work(scene: Scene) -> None:
        failures = Failures()
        streams = await scene.burst(40, failures)
        assert len(scene.origin.peers) == needed
        assert failures.found == []
        for stream in streams:
            stream.cancel()

    run(work, Http2Origin(limit), keepalive=model.Keepalive(idle=600, **keepalive))


def test_only_a_connection_without_streams_reaches_the_idle_timeout() -> None:
    async def work(scene: Scene) -> None:
        client, call = await scene.call()
        other = await scene.exchange()
        scene.pass_time(1)
        assert scene.connections.counts() == (1, 1)
        scene.pass_time(21)
        await until(lambda: other.peer.is_closed)
        await finish(client, call)

    run(work, Http2Origin(limit=1), keepalive=model.Keepalive(idle=20))


@pytest.mark.parametrize("max_idle", [0, 2])
def test_max_idle_limits_the_connections_that_stay(max_idle: int) -> None:
    async def work(scene: Scene) -> None:
        for client, call in [await scene.call() for _ in range(4)]:
            await finish(client, call)
        await until(lambda: sum(peer.is_closed for peer in scene.origin.peers) == 4 - max_idle)
        assert scene.connections.counts() == (0, max_idle)

    run(work, Http2Origin(limit=1), keepalive=model.Keepalive(idle=600, max_idle=max_idle))


@pytest.mark.parametrize("keepalive", [{"max_requests": 1}, {"max_age": 0.0}], ids=["max_requests", "max_age"])
def test_a_spent_connection_finishes_its_streams_and_is_replaced(keepalive: dict[str, Any]) -> None:
    async def work(scene: Scene) -> None:
        client, call = await scene.call()
        assert (await scene.exchange()).peer is not call.peer
        await finish(client, call)
        await until(lambda: call.peer.is_closed)

    run(work, keepalive=model.Keepalive(idle=600, **keepalive))


def test_a_reload_keeps_the_connections_unless_it_changes_the_protocol() -> None:
    async def work(scene: Scene) -> None:
        client, call = await scene.call()
        idle = (await scene.exchange()).peer
        scene.load(keepalive=model.Keepalive(idle=500))
        assert (await scene.exchange()).peer is idle
        scene.load(protocol="http1")
        assert not isinstance(scene.connections, Http2Connections)
        await until(lambda: idle.is_closed)
        await finish(client, call)
        await until(lambda: call.peer.is_closed)
        scene.load()
        await scene.exchange()

    run(work, Http2Origin(limit=1))


def test_a_login_gets_a_connection_of_its_own() -> None:
    async def work(scene: Scene) -> None:
        shared = (await scene.exchange()).peer
        client, login = await scene.call("GET", b"Host: a\r\nAuthorization: NTLM TlRMTVNTUAAB\r\n")
        assert login.peer is not shared
        assert scene.connections.counts() == (1, 1)
        held = await scene.call()
        assert (await scene.exchange()).peer not in (shared, login.peer)
        await finish(*held)
        await finish(client, login)
        await until(lambda: login.peer.is_closed)
        assert len(login.peer.calls) == 1

    run(work, Http2Origin(limit=1))


def test_each_requested_host_has_its_own_connection() -> None:
    names: list[str | None] = []
    pair = issued("a.example", "b.example")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    context.set_alpn_protocols(["h2"])
    context.sni_callback = lambda _, name, __: names.append(name)

    async def work(scene: Scene) -> None:
        a, b, again = [await scene.exchange(b"Host: %b.example\r\n" % name) for name in (b"a", b"b", b"a")]
        assert names == ["a.example", "b.example"]
        assert a.peer is again.peer is not b.peer
        assert (b.fields[b":scheme"], b.fields[b":authority"]) == (b"https", b"b.example")
        assert b.peer.transport.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"

    run(work, context=context, tls=model.PoolTls(server_name="{host}", verify=False, http2=True))


def test_an_upgrade_announces_http1_to_a_backend_with_tls() -> None:
    pair = issued("a.example")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    context.set_alpn_protocols(["h2", "http/1.1"])
    origin = Stranger(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")

    async def work(scene: Scene) -> None:
        client = await scene.send("GET", b"Host: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n")
        await until(lambda: client.received)
        assert client.received.startswith(b"HTTP/1.1 101 ")
        assert origin.transport.get_extra_info("ssl_object").selected_alpn_protocol() == "http/1.1"
        assert scene.connections.counts() == (1, 0)
        origin.transport.abort()
        client.transport.abort()

    run(work, origin, context, tls=model.PoolTls(verify=False, http2=True))


# Backends that do not begin HTTP/2.


class Stranger(Http2Origin, asyncio.Protocol):
    """Sends `greeting` on each connection. With None, it closes the connection instead."""

    def __init__(self, greeting: bytes | None) -> None:
        super().__init__()
        self.greeting = greeting

    def new_protocol(self) -> asyncio.Protocol:
        return self

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        if self.greeting is None:
            self.transport.close()
        else:
            self.transport.write(self.greeting)


def refuse_certificate(listener: socket.socket) -> None:
    """The servers of asyncio would close the connection without the alert."""
    pair = issued("a.example")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    context.verify_mode = ssl.CERT_REQUIRED
    listener.settimeout(DEADLINE)
    sock, _ = listener.accept()
    sock.settimeout(DEADLINE)
    with sock.dup() as kept:  # closing with unread data would send a reset
        with pytest.raises(ssl.SSLError):
            context.wrap_socket(sock, server_side=True)
        with contextlib.suppress(ConnectionResetError):
            while kept.recv(4096):
                pass


class Elsewhere(Http2Origin):
    """Stands for a backend that the test runs itself."""

    def __init__(self, port: int) -> None:
        self.port = port

    async def start(self, tls: ssl.SSLContext | None = None) -> None:
        pass

    def close(self) -> None:
        pass


def test_a_refused_client_certificate_is_named() -> None:
    async def work(scene: Scene) -> None:
        with pytest.raises(ConnectError, match="another client certificate") as caught:
            await scene.connections.connect(DEADLINE, None)
        assert caught.value.outcome is TLS_FAILED

    with socket.create_server((BIND.host, 0)) as listener, ThreadPoolExecutor(1) as threads:
        refused = threads.submit(refuse_certificate, listener)
        run(work, Elsewhere(listener.getsockname()[1]), tls=model.PoolTls(verify=False, http2=True))
        refused.result()


def leftovers() -> list[object]:
    return [each for each in gc.get_objects() if isinstance(each, Http2Upstream | Http2Stream)]


@pytest.fixture
def no_collection() -> Any:
    gc.collect()
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_collection")
@pytest.mark.parametrize(
    ("greeting", "outcome", "words"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", WRONG_PROTOCOL, "does not speak HTTP/2, it sent 'HTTP/1.1 400"),
        (b"", CONNECT_TIMEOUT, "within 0.2 s"),
        (None, CONNECT_FAILED, "closed the connection instead of beginning HTTP/2"),
        (setting(SettingCodes.MAX_CONCURRENT_STREAMS, 0), STREAM_REFUSED, "accepts no streams"),
        (frame(SETTINGS) + goaway(0), STREAM_REFUSED, "accepts no streams"),
    ],
    ids=["http1", "silent", "closes", "no streams", "goaway"],
)
def test_a_backend_that_does_not_begin_gets_no_request(greeting: bytes | None, outcome: Outcome, words: str) -> None:
    async def work(scene: Scene) -> None:
        found: tuple[Outcome, str] | None = None
        try:
            await scene.connections.connect(0.2 if greeting == b"" else DEADLINE, None)
        except ConnectError as error:
            found = error.outcome, str(error)
        assert found is not None
        assert words in found[1]
        assert found[0] is outcome or greeting == b""  # a busy machine may be late for TCP already
        await until(lambda: not leftovers())

    run(work, Stranger(greeting))


# Connections that end.


@pytest.mark.usefixtures("no_collection")
@pytest.mark.parametrize("end", ["idle", "cut", "goaway", "garbage"])
def test_an_ended_connection_is_freed_without_a_collection(end: str) -> None:
    async def work(scene: Scene) -> None:
        peer = (await scene.exchange()).peer
        client, call = await scene.call("POST", b"Host: a\r\nContent-Length: 0\r\n")
        if end == "cut":
            peer.cut()
        else:
            peer.write({"idle": b"", "goaway": goaway(call.number), "garbage": frame(DATA)}[end])
            call.answer()
        assert (await client.response()).status == (502 if end in ("cut", "garbage") else 200)
        if end == "idle":
            scene.connections.close_idle()
        await until(lambda: not leftovers())

    run(work)


@pytest.mark.parametrize("how", ["goaway", "refusal"])
def test_a_request_that_the_backend_has_not_processed_is_sent_again(how: str) -> None:
    async def work(scene: Scene) -> None:
        earlier, first = await scene.call()
        client, call = await scene.call("POST", b"Host: a\r\nContent-Length: 0\r\n")
        if how == "goaway":
            call.peer.write(goaway(2**31 - 1) + goaway(first.number))
        else:
            call.abort(7)
        await until(lambda: len(scene.origin.calls) == 3)
        await finish(client, scene.origin.calls[2])
        await finish(earlier, first)

    run(work)


@pytest.mark.parametrize("limit", [0, 1])
def test_a_request_does_not_wait_behind_a_limit_that_was_just_lowered(limit: int) -> None:
    async def work(scene: Scene) -> None:
        failures = Failures()
        [running] = await scene.burst(1, failures)
        [connection] = scene.connections.open
        failures.watch(scene.connections.take(monotonic(), owner=EVERYBODY))
        connection.data_received(setting(SettingCodes.MAX_CONCURRENT_STREAMS, limit))
        await until(lambda: failures.found)
        assert [outcome for outcome, _ in failures.found] == [STREAM_REFUSED]
        assert running.receiver is not None
        running.cancel()
        await scene.exchange()

    run(work)


def test_all_requests_on_a_stale_connection_are_told_so() -> None:
    async def work(scene: Scene) -> None:
        peer = (await scene.exchange()).peer
        failures = Failures()
        await scene.burst(3, failures)
        peer.cut()
        await until(lambda: failures.found)
        assert [outcome for outcome, _ in failures.found] == [STALE_CONNECTION] * 3

    run(work)


def test_the_reason_names_the_error_of_a_goaway() -> None:
    async def work(scene: Scene) -> None:
        failures = Failures()
        await scene.burst(1, failures)
        [peer] = scene.origin.peers
        peer.write(goaway(1, 11))
        peer.transport.close()
        await until(lambda: failures.found)
        assert "ENHANCE_YOUR_CALM" in failures.found[0][1]

    run(work)


# Bodies and their framing.


def padded(name: bytes, value: bytes) -> bytes:
    return frame(HEADERS, END_HEADERS, 1, literal(b":status", b"200") + literal(name, value))


def head(status: int, length: int | None = None, flags: int = 0) -> bytes:
    block = literal(b":status", b"%d" % status) + (
        b"" if length is None else literal(b"content-length", b"%d" % length)
    )
    return frame(HEADERS, END_HEADERS | flags, 1, block)


def data(content: bytes, flags: int = 0) -> bytes:
    return frame(DATA, flags, 1, content)


END = data(b"", END_STREAM)
TRAILERS = frame(HEADERS, END_HEADERS | END_STREAM, 1, literal(b"x-sum", b"1") + literal(b"trailer", b"x"))
SMUGGLED = b"HTTP/1.1 200 OK\r\n\r\n"
# The method, the frames, and the body. None means that the response is malformed.
RESPONSES: dict[str, tuple[str, list[bytes], bytes | None]] = {
    "length": ("GET", [head(200, 2), data(b"ab"), END], b"ab"),
    "length and trailers": ("GET", [head(200, 2), data(b"ab"), TRAILERS], b"ab"),
    "length 0": ("GET", [head(200, 0), END], b""),
    "length 0 and trailers": ("GET", [head(200, 0), TRAILERS], b""),
    "only a head": ("GET", [head(200, None, END_STREAM)], b""),
    "trailers": ("GET", [head(200), data(b"ab"), TRAILERS], b"ab"),
    "HEAD": ("HEAD", [head(200), END], b""),
    "HEAD with a length": ("HEAD", [head(200, 5), TRAILERS], b""),
    "HEAD with trailers": ("HEAD", [head(200), TRAILERS], b""),
    "204": ("GET", [head(204), TRAILERS], b""),
    "205": ("GET", [head(205), END], b""),
    "304": ("GET", [head(304, 5), END], b""),
    "a padded value": ("GET", [padded(b"x-name", b" Ann\t "), data(b"ab"), END], b"ab"),
    "a padded length": ("GET", [padded(b"content-length", b"1 "), data(b"ab"), END], b"ab"),
    "padded chunking": ("GET", [padded(b"transfer-encoding", b"chunked "), data(SMUGGLED), END], None),
    "a padded line break": ("GET", [padded(b"x-name", b"a\r\nb: c "), data(b"ab"), END], None),
    "a padded name": ("GET", [padded(b"x-name ", b"a"), data(b"ab"), END], None),
    "too short": ("GET", [head(200, 3), data(b"ab"), END], None),
    "too short for trailers": ("GET", [head(200, 3), data(b"ab"), TRAILERS], None),
    "missing": ("GET", [head(200, 3, END_STREAM)], None),
    "too long": ("GET", [head(200, 2), data(b"ab" + SMUGGLED), END], None),
    "too long later": ("GET", [head(200, 2), data(b"ab"), data(SMUGGLED), END], None),
    "length 0 with content": ("GET", [head(200, 0), data(SMUGGLED), END], None),
    "HEAD with content": ("HEAD", [head(200), data(SMUGGLED), END], None),
    "204 with content": ("GET", [head(204), data(SMUGGLED), END], None),
    "205 with content": ("GET", [head(205), data(SMUGGLED), END], None),
    "205 with a length": ("GET", [head(205, len(SMUGGLED)), data(SMUGGLED), END], None),
    "304 with content": ("GET", [head(304), data(SMUGGLED), END], None),
    "101": ("GET", [head(101), data(SMUGGLED)], None),
    "two heads": ("GET", [head(200), head(200), END], None),
}


@pytest.mark.parametrize("together", [True, False], ids=["together", "apart"])
@pytest.mark.parametrize("name", RESPONSES)
def test_a_client_gets_no_byte_beyond_the_framing(name: str, together: bool) -> None:
    method, frames, body = RESPONSES[name]

    async def work(scene: Scene) -> None:
        client, _ = await scene.call(method, b"Host: a\r\nTE: trailers\r\nConnection: TE, close\r\n")
        [connection] = scene.connections.open
        for part in [b"".join(frames)] if together else frames:
            connection.data_received(part)
            await asyncio.sleep(0)
        await until(lambda: client.is_closed)
        response = client.so_far()
        assert SMUGGLED not in client.received[1:]
        if response is not None and response.complete:
            assert response.end == len(client.received)
        if body is not None:
            assert response is not None
            assert (response.status < 400, response.body, response.complete) == (True, body, True)
        elif response is not None and response.complete and response.status != 502:
            assert response.body == (b"ab" if name == "too long later" else b"")
            assert "with content" in name or name in ("too long later", "205 with a length")

    run(work, retry=None)
