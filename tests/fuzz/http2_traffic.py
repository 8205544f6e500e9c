"""`python -m tests.fuzz.http2_traffic`: HTTP/2 clients and backends that do anything at any moment.

All of them are in memory, and the server of the worker is real. Clients reset requests, send too much, read slowly and
disappear. Backends answer early, in parts or not at all. Meanwhile, deadlines pass, and the configuration changes. What
must hold:
- a response belongs to its request;
- a POST reaches a backend at most once, and the access log has each request at most once;
- no callback raises an exception;
- when all clients are gone, nothing is in flight, and no timer is left.
"""

import asyncio
import logging
import re
import struct
import sys
from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

import structlog
from hpack import Decoder, Encoder

from balancer.clock import monotonic
from balancer.config.model import (
    Backend,
    Bind,
    Compression,
    Config,
    Http2,
    Keepalive,
    Listener,
    ListenerLimits,
    Match,
    Pool,
    PoolAction,
    RespondAction,
    Route,
)
from balancer.proxy.downstream.http2_connection import Http2Connection
from balancer.proxy.downstream.protocol_choice import PriorKnowledge
from balancer.proxy.upstream.connections.upstream import AWAITING_HEAD, IN_BODY, Upstream
from tests.fuzz.findings import check
from tests.fuzz.in_memory import InMemoryLoop, Proxy, Wire, end_wire, wire_of
from tests.fuzz.numbered import Campaign
from tests.support.clients.frames import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PING,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    frame,
)

STEPS = 150
MOST_CLIENTS = 5
OWN = "/own/"  # the balancer itself answers these paths
PATHS = (OWN, "/slow/", "/compressed/", "/buffered/", "/", "/")
REQUEST = re.compile(rb"(GET|POST) (/\S+) HTTP/1.1\r\n")
TARGET = re.compile(rb'"target":"(/[^"]+)"')


def _config(number: int) -> Config:
    """A configuration with two connections for each backend, so that some requests wait. `number` selects some
    settings.
    """
    web = Listener(
        name="web",
        bind=(Bind(host="127.0.0.1", port=8080),),
        routes=("own", "slow", "compressed", "buffered", "all"),
        forwarded=bool(number % 2),
        http2=Http2(),
        limits=ListenerLimits(max_body=30_000, max_requests_per_connection=200),
    )
    routes = (
        Route(name="own", match=Match(path_prefix="/own"), action=RespondAction(body="own")),
        Route(name="slow", match=Match(path_prefix="/slow"), action=PoolAction(pool="plain"), timeout=3.0),
        Route(
            name="compressed",
            match=Match(path_prefix="/compressed"),
            action=PoolAction(pool="plain"),
            compress=Compression(),
        ),
        Route(name="buffered", match=Match(path_prefix="/buffered"), action=PoolAction(pool="buffering")),
        Route(name="all", action=PoolAction(pool="plain")),
    )
    pools = tuple(
        Pool(
            name=name,
            keepalive=Keepalive(idle=3600.0),
            queue_timeout=0.0,  # a request waits only until the next look at the queue
            queue_max=20,
            buffer_requests=20_000 if name == "buffering" else None,
            backends=(Backend(name="b", host="127.0.0.1", port=9001, max_connections=2),),
        )
        for name in ("plain", "buffering")
    )
    return Config(listeners=(web,), routes=routes, pools=pools)


class Loop(InMemoryLoop):
    """Keeps the connections to backends."""

    def __init__(self) -> None:
        super().__init__()
        self.upstreams: list[Upstream] = []

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.Protocol], *_: object, **__: object
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        """Open a connection in a later turn of the loop."""
        await asyncio.sleep(0)
        wire, protocol = await super().create_connection(protocol_factory)
        assert isinstance(protocol, Upstream)
        self.upstreams.append(protocol)
        return wire, protocol


class ClientWire(Wire):
    """A connection whose protocol can change."""

    protocol: Http2Connection | PriorKnowledge

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, Http2Connection)
        self.protocol = protocol


class Client:
    """One connection, and what it knows of its streams."""

    def __init__(self, proxy: Proxy, rng: Random, names: Callable[[], str]) -> None:
        self._rng = rng
        self._names = names
        self._encoder, self._decoder = Encoder(), Decoder()
        self._read = 0  # bytes of the wire
        self._held = b""  # what waits while the balancer does not read
        self._slow = False
        self.answered = 0
        self.paths: dict[int, str] = {}  # by stream
        self.missing: dict[int, int] = {}  # bytes of unfinished uploads
        self.status: dict[int, int] = {}
        self.content: dict[int, bytes] = {}
        self.open: set[int] = set()
        self.wire = wire = ClientWire()
        wire.protocol = rng.choice((PriorKnowledge, Http2Connection))(
            proxy.server, proxy.server.snapshot.listeners["web"]
        )
        wire.protocol.connection_made(wire)
        window = rng.choice((100, 5000, 65_535, 1_000_000))
        self.send(PREFACE + frame(SETTINGS, payload=struct.pack(">HI", 4, window)))

    def send(self, data: bytes) -> None:
        self._held += data
        if self._held and not self.wire.paused and not self.wire.closed:
            data, self._held = self._held, b""
            self.wire.protocol.data_received(data)

    def act(self) -> None:
        """Take one random step."""
        rng = self._rng
        if self._slow and rng.random() < 0.5:
            self._slow = False
            self.wire.protocol.resume_writing()
        action = rng.choices(
            (self._ask, self._upload, self._reset, self._take, self._rest, self.lose, self._misbehave),
            (35, 15, 12, 18, 5, 3, 3),
        )[0]
        action()

    def _ask(self) -> None:
        self.send(b"".join(self._request() for _ in range(self._rng.choice((1, 1, 2, 5, 25)))))

    def _request(self) -> bytes:
        rng, stream = self._rng, 2 * len(self.paths) + 1
        path = self.paths[stream] = rng.choice(PATHS) + self._names()
        self.open.add(stream)
        fields = [(":method", "GET"), (":scheme", "http"), (":path", path), (":authority", "a")]
        if rng.random() < 0.3:
            fields.append(("accept-encoding", "gzip"))
        if rng.random() < 0.5:
            return frame(HEADERS, END_HEADERS | END_STREAM, stream, self._encoder.encode(fields))
        fields[0] = ":method", "POST"
        self.missing[stream] = size = rng.choice((5, 300, 25_000, 50_000))
        if rng.random() < 0.5:
            fields.append(("content-length", str(size)))
        head = frame(HEADERS, END_HEADERS, stream, self._encoder.encode(fields))
        return head + (self._part(stream) if rng.random() < 0.5 else b"")

    def _upload(self) -> None:
        if self.missing:
            self.send(self._part(self._rng.choice(list(self.missing))))

    def _part(self, stream: int) -> bytes:
        """A part of an upload. Some end too early or are too long."""
        missing = self.missing.pop(stream)
        size = min(missing, self._rng.choice((1, 100, 4000))) + (self._rng.random() < 0.03)
        ends = size >= missing or self._rng.random() < 0.03
        if not ends:
            self.missing[stream] = missing - size
        return frame(DATA, END_STREAM if ends else 0, stream, b"d" * size)

    def _reset(self) -> None:
        streams = sorted(self.open)[: self._rng.choice((1, 30))]
        self.open.difference_update(streams)
        for stream in streams:
            self.missing.pop(stream, None)
        self.send(b"".join(frame(RST_STREAM, 0, stream, struct.pack(">I", 8)) for stream in streams))

    def _take(self) -> None:
        credit = struct.pack(">I", self._rng.choice((100, 20_000)))
        self.send(b"".join(frame(WINDOW_UPDATE, 0, stream, credit) for stream in (0, *self.open)))

    def _rest(self) -> None:
        if not self._slow and not self.wire.closed:
            self._slow = True
            self.wire.protocol.pause_writing()

    def _misbehave(self) -> None:
        self.send(
            self._rng.choice(
                (
                    frame(PING, payload=b"short"),
                    frame(PING, ACK, payload=b"12345678") * 1500,
                    frame(GOAWAY, payload=bytes(8)),
                )
            )
        )

    def lose(self) -> None:
        """The connection is gone."""
        if not self.wire.lost:
            self.wire.lost = self.wire.closed = True
            self.wire.protocol.connection_lost(None)

    def look(self) -> None:
        """Read what the balancer has sent. Raises FindingError."""
        data = self.wire.written
        while self._read < len(data):
            size = int.from_bytes(data[self._read : self._read + 3], "big")
            kind, flags, stream = struct.unpack(">BBI", data[self._read + 3 : self._read + 9])
            payload = bytes(data[self._read + 9 : self._read + 9 + size])
            self._read += 9 + size
            if kind == HEADERS:
                fields = {str(name): str(value) for name, value in self._decoder.decode(payload)}
                self.status[stream] = 0 if "content-encoding" in fields else int(fields[":status"])
            elif kind == DATA:
                self.content[stream] = self.content.get(stream, b"") + payload
            if kind in (HEADERS, DATA) and flags & END_STREAM:
                self._judge(stream)
            if kind == RST_STREAM or flags & END_STREAM:
                self.open.discard(stream)
        if self.wire.closed:
            self.lose()
        self.send(b"")

    def _judge(self, stream: int) -> None:
        if self.status[stream] == 200:
            self.answered += 1
            path, content = self.paths[stream], self.content.get(stream, b"")
            expected = b"own" if path.startswith(OWN) else path.encode() + b" "
            check(not content.replace(expected, b""), f"{path} got {content!r:.100}")


def _answer(rng: Random, upstream: Upstream) -> None:
    """Let a backend take one random step to answer its request."""
    found = REQUEST.findall(wire_of(upstream).written)
    if not found:
        return
    content = (found[-1][1] + b" ") * rng.choice((1, 1, 200, 10_000))
    if rng.random() < 0.05:
        end_wire(upstream)
    elif upstream.congested:
        upstream.resume_writing()
    elif upstream.state == IN_BODY:
        chunk = b"%x\r\n%b\r\n" % (len(content), content)
        upstream.data_received(chunk if rng.random() < 0.6 else b"0\r\n\r\n")
    elif upstream.state == AWAITING_HEAD:
        head = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n"
        answers = (
            head + b"Content-Length: %d\r\n\r\n%b" % (len(content), content),
            head + b"Transfer-Encoding: chunked\r\n\r\n",
            b"HTTP/1.1 103 Early Hints\r\n\r\n",
            b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n",
        )
        if rng.random() < 0.1:
            upstream.pause_writing()
        else:
            upstream.data_received(rng.choices(answers, (6, 3, 1, 1))[0])


class Traffic:
    """One input."""

    def __init__(self, rng: Random, loop: Loop) -> None:
        self._rng = rng
        self._loop = loop
        self._errors: list[dict[str, Any]] = []
        self._count = 0
        self.lines: list[bytes] = []  # of the access log
        self.proxy = Proxy(_config(0))
        structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
        self.proxy.server.access_log = self  # type: ignore[assignment]
        self.clients: list[Client] = []
        loop.set_exception_handler(lambda _, context: self._errors.append(context))

    def append(self, line: bytes) -> None:
        """Keep a line of the access log."""
        self.lines.append(line)

    def _name(self) -> str:
        self._count += 1
        return f"{self._count}."

    async def run(self) -> str:
        """Run all steps, and then let all clients disappear. Raises FindingError."""
        for number in range(STEPS):
            await self._step(number)
            self._look()
        for client in self.clients:
            client.lose()
        for _ in range(30):
            await asyncio.sleep(0)
            self.proxy.server.deadlines.advance(monotonic() + 1.0)
            self._look()
        for upstream in self._loop.upstreams:
            end_wire(upstream)
        check(not self.proxy.leaks(), f"left: {self.proxy.leaks()}")
        self._judge_counts()
        return "answered" if any(client.answered for client in self.clients) else "unanswered"

    async def _step(self, number: int) -> None:
        rng, server = self._rng, self.proxy.server
        live = [client for client in self.clients if not client.wire.closed]
        busy = [upstream for upstream in self._loop.upstreams if upstream.receiver is not None]
        choice = rng.random()
        if not live or (choice < 0.05 and len(live) < MOST_CLIENTS):
            self.clients.append(Client(self.proxy, rng, self._name))
        elif choice < 0.5:
            rng.choice(live).act()
        elif choice < 0.85 and busy:
            _answer(rng, rng.choice(busy))
        elif choice < 0.96:
            for _ in range(rng.choice((1, 3, 20))):
                await asyncio.sleep(0)
        elif choice < 0.99:
            rng.choice((server.wheel, server.deadlines)).advance(monotonic() + rng.choice((1, 4, 11, 31, 80)))
        else:
            self.proxy.commit(_config(number))

    def _look(self) -> None:
        for client in self.clients:
            client.look()
        for upstream in self._loop.upstreams:
            if wire_of(upstream).closed:
                end_wire(upstream)
        if self._errors:
            raise self._errors[0].get("exception") or AssertionError(self._errors[0])

    def _judge_counts(self) -> None:
        logged = Counter(target for line in self.lines for target in TARGET.findall(line))
        check(all(count == 1 for count in logged.values()), f"logged more than once: {logged.most_common(3)}")
        wires = [wire_of(upstream) for upstream in self._loop.upstreams]
        posts = Counter(path for wire in wires for method, path in REQUEST.findall(wire.written) if method == b"POST")
        check(all(count == 1 for count in posts.values()), f"sent more than once: {posts.most_common(3)}")


def judge(seed: int, number: int) -> str:
    """Make and run the input with this number. Returns its label. Raises FindingError or any other exception that
    occurs.
    """
    with asyncio.Runner(loop_factory=Loop) as runner:

        async def run() -> str:
            loop = asyncio.get_running_loop()
            assert isinstance(loop, Loop)
            return await Traffic(Random((seed << 64) + number), loop).run()

        return runner.run(run())


CAMPAIGN = Campaign("tests.fuzz.http2_traffic", judge)

if __name__ == "__main__":
    sys.exit(CAMPAIGN.main(__doc__))
