"""The data path of one worker without sockets. The server is real, and its transports store what it writes.

There are two listeners, and one pool with one backend. The clients of the listener `trusted` are trusted proxies, and
their bodies have a size limit. Those of `plain` have neither. The other limits are low, so that inputs often reach
them. The loop runs only while a connection to a backend is opened.
"""

import asyncio
import logging
import math
import mmap
import socket
from collections.abc import Awaitable, Callable
from typing import Any, cast

import structlog

from balancer.balancing.backend import LoadTable
from balancer.clock import monotonic
from balancer.config.model import (
    Backend,
    Bind,
    Config,
    Keepalive,
    Listener,
    ListenerLimits,
    Match,
    Pool,
    PoolAction,
    ResolvedBackend,
    Route,
)
from balancer.proxy.downstream.downstream import AWAITING_HEAD, Downstream
from balancer.proxy.server import ProxyServer
from balancer.proxy.upstream.connections.http1 import Http1Upstream
from balancer.proxy.upstream.connections.pool import BackendConnections
from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.telemetry.registry import Registry
from tests.fuzz.forwarding_model import EXTRA_METHODS
from tests.fuzz.forwarding_model import Listener as ModelListener

PEER = "192.0.2.7"
PORT = 8080
BACKEND_PORT = 9001
URI_BYTES = 200
HEADER_COUNT = 24
HEAD_BYTES = 2048
MAX_BODY = 1000
UNBOUNDED = 10**9

LISTENERS = {
    name: ModelListener(
        peer=PEER.encode(),
        trusted=name == "trusted",
        forwarded=name == "trusted",
        via=b"edge",
        backend=b"127.0.0.1:%d" % BACKEND_PORT,
        uri_bytes=URI_BYTES,
        header_count=HEADER_COUNT,
        head_bytes=HEAD_BYTES,
        max_body=MAX_BODY if name == "trusted" else None,
    )
    for name in ("plain", "trusted")
}


class MisuseError(AssertionError):
    """The data path did something that would raise an exception or lose data on a real transport."""


_silent = socket.socketpair()  # one whose other end says nothing and never closes


class _Socket:
    """What `get_extra_info("socket")` returns. It stores options, and never has data to read.

    The data path looks for data on a connection that has been idle for a second. In a test, this happens if the machine
    is busy.
    """

    family = socket.AF_UNIX  # which has no options of TCP

    def __init__(self) -> None:
        self.options: list[tuple[object, ...]] = []

    def setsockopt(self, *option: object) -> None:
        self.options.append(option)

    def fileno(self) -> int:
        return _silent[0].fileno()


class Wire(asyncio.Transport):
    """One end of a connection. It stores what was written, and how the connection was ended."""

    def __init__(self) -> None:
        self.written = bytearray()
        self.unsent = 0
        self.paused = self.ended = self.closed = self.aborted = self.lost = False
        self.socket = _Socket()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return {"peername": (PEER, 50000), "sockname": ("127.0.0.1", PORT), "socket": self.socket}.get(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return self.unsent

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self.ended or self.closed:
            raise MisuseError(f"{bytes(data)[:80]!r} is written to a connection that is ended")
        self.written += data

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if self.closed:
            raise MisuseError("the end is written to a connection that is closed")
        self.ended = True

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Do nothing, because tests call the methods of the protocol themselves."""

    def pause_reading(self) -> None:
        self.paused = True

    def resume_reading(self) -> None:
        self.paused = False

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.closed = self.aborted = True

    @property
    def reset(self) -> bool:
        """Whether the peer sees a reset, and not a normal end of the connection."""
        return self.aborted and bool(self.socket.options)


class InMemoryLoop(asyncio.SelectorEventLoop):
    """A loop that opens connections without sockets."""

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.Protocol], *_: object, **__: object
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        """Return at once a connection that leads nowhere."""
        protocol, wire = protocol_factory(), Wire()
        protocol.connection_made(wire)
        return wire, protocol


class Proxy:
    """A `ProxyServer` and its connections. Make it inside a running InMemoryLoop."""

    def __init__(self, config: Config | None = None) -> None:
        config = config or _config()
        structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.INFO))
        cells = cast("Any", memoryview(mmap.mmap(-1, 4096)).cast("q"))
        self.connections_in_all = LoadTable([0] * 16)
        self.server = ProxyServer(
            loads=LoadTable(cells),
            connections=self.connections_in_all,
            registry=Registry(),
            access_log=None,
            connection_budget=UNBOUNDED,
        )
        self.commit(config)
        backend = next(iter(self.server.snapshot.backends.values()))
        self.connections: BackendConnections = backend.connections
        self.clients: list[Downstream] = []

    def commit(self, config: Config) -> None:
        """Use a configuration. Each pool has one backend, at an address."""
        resolved = [
            ResolvedBackend(
                pool=pool.name,
                name=pool.backends[0].name,
                host=pool.backends[0].host,
                address=(pool.backends[0].host, pool.backends[0].port, ""),
                slot=slot,
                max_connections=pool.backends[0].max_connections,
            )
            for slot, pool in enumerate(config.pools)
        ]
        self.server.commit(self.server.prepare(config, resolved, {}))

    def connect(self, listener: str) -> Downstream:
        """A new client connection."""
        client = Downstream(self.server, self.server.snapshot.listeners[listener])
        client.connection_made(Wire())
        self.clients.append(client)
        return client

    def idle_upstream(self) -> Upstream:
        """The idle connection that the next attempt uses. There is exactly one."""
        idle = self.connections.idle
        self.connections.closings.safe_idle = math.inf  # otherwise a POST avoids it after a pause of the machine
        self.connections.kind_cell = None  # one input must not decide how the next is sent
        if len(idle) == 1:
            return idle[0]
        self.connections.close_idle()
        upstream = Http1Upstream(self.connections, UNBOUNDED)
        upstream.connection_made(Wire())
        upstream.opened = monotonic()
        self.connections.active += 1
        self.connections.give_back(upstream, upstream.opened)
        return upstream

    def gone(self, client: Downstream) -> None:
        """End the connection of the client, whichever side has closed it."""
        end_wire(client)
        self.clients.remove(client)

    def leaks(self) -> list[str]:
        """What is left of exchanges when all clients have gone."""
        server, wheel = self.server, self.server.wheel
        server.free_spares()  # the wheel still has some of them, without a deadline
        found = {
            "in flight": server.in_flight(),
            "connections to the backend in use": self.connections.active,
            "client connections": len(server.downstreams) + self.connections_in_all.own[0],
            "timers beyond those of idle connections": max(len(wheel) - len(self.connections.idle), 0),
            "planned calls": sum(1 for planned in server.deadlines._heap if planned[2]._callback is not None),
        }
        return [f"{count} {what}" for what, count in found.items() if count]


def run(story: Callable[[Proxy], Awaitable[None]], config: Config | None = None) -> None:
    """Run a test on a new proxy. Afterwards nothing may be in flight."""

    async def whole() -> None:
        proxy = Proxy(config)
        await story(proxy)
        for client in list(proxy.clients):
            proxy.gone(client)
        proxy.connections.close_idle()
        assert not proxy.leaks()

    with asyncio.Runner(loop_factory=InMemoryLoop) as runner:
        runner.run(whole())


def _config() -> Config:
    limits = {
        "head_bytes": HEAD_BYTES,
        "header_count": HEADER_COUNT,
        "uri_bytes": URI_BYTES,
        "max_requests_per_connection": UNBOUNDED,
    }
    listeners = tuple(
        Listener(
            name=name,
            bind=(Bind(host="127.0.0.1", port=PORT + number),),
            routes=("some", "all"),
            trusted_proxies=(f"{PEER}/32",) if model.trusted else (),
            trusted_for=("address", "scheme", "host"),
            forwarded=model.forwarded,
            limits=ListenerLimits(max_body=model.max_body, extra_methods=EXTRA_METHODS, **limits),
        )
        for number, (name, model) in enumerate(LISTENERS.items())
    )
    return Config(
        via="edge",
        listeners=listeners,
        routes=(  # the first makes every request's path be looked at
            Route(name="some", match=Match(path_prefix="/some"), action=PoolAction(pool="p")),
            Route(name="all", action=PoolAction(pool="p")),
        ),
        pools=(
            Pool(
                name="p",
                retry=None,  # a fault is judged by what it does to its own exchange
                buffer_requests_is_auto=False,  # each chunk is judged as it passes
                keepalive=Keepalive(idle=3600.0, max_requests=UNBOUNDED),
                backends=(Backend(name="b", host="127.0.0.1", port=BACKEND_PORT),),
            ),
        ),
    )


def wire_of(connection: Downstream | Upstream) -> Wire:
    """The wire of a connection."""
    wire = connection.transport
    assert isinstance(wire, Wire)
    return wire


def end_wire(connection: Downstream | Upstream) -> None:
    """Report the end of the connection to its protocol once, as a loop does after close and abort."""
    wire = wire_of(connection)
    if not wire.lost:
        wire.lost = wire.closed = True
        connection.connection_lost(None)


def awaits_request(client: Downstream) -> bool:
    """Whether the client's connection can take another request, and nothing of this request has arrived."""
    fresh = client._partial is None and not client._empty_lines  # an empty line counts for the next request
    return client.state == AWAITING_HEAD and fresh and not wire_of(client).closed
