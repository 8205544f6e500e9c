"""The HTTP/2 connections of this worker to one backend.

A request takes the oldest connection with room, so that the others can reach their idle timeout. Another connection
opens only when all are full. It is used when the backend has announced its limit of streams, and all requests that need
it wait for it together.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from balancer.balancing.backend import BackendState
from balancer.clock import monotonic
from balancer.config.model import Keepalive
from balancer.errors import CONNECT_FAILED, CONNECT_TIMEOUT, STREAM_REFUSED, TLS_FAILED, WRONG_PROTOCOL
from balancer.proxy.upstream.connections.http1 import Http1Upstream
from balancer.proxy.upstream.connections.http2 import Http2Stream, Http2Upstream
from balancer.proxy.upstream.connections.pool import BackendConnections, ConnectError, Tls
from balancer.proxy.upstream.stream import BackendStream
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import TimerWheel
from balancer.transport.sockets.proxy_protocol import ConnectionEnds

USUAL_LIMIT: Final = 100  # streams; backends should allow at least so many (RFC 9113 section 6.5.2)
OPENINGS_MAX: Final = 5  # connections that one request waits for, if other requests fill each of them first
UNCLAIMED: Final = 1.0  # seconds for which a new connection stays open at least


class _Opening:
    """A connection that is being opened, for `waiting` requests. The result of `task` is None after a success."""

    __slots__ = ("server_name", "task", "waiting")

    def __init__(self, server_name: str | None, task: "asyncio.Task[ConnectError | None]") -> None:
        self.server_name = server_name
        self.task = task
        self.waiting = 0

    def join(self) -> None:
        self.waiting += 1


class Http2Connections(BackendConnections):
    """`active` counts streams. `age_limit` returns the maximum age for a new connection."""

    __slots__ = ("_age_limit", "_limit", "_open", "_openings", "loop")

    def __init__(
        self,
        backend: BackendState,
        *,
        keepalive: Keepalive,
        tls: Tls | None,
        registry: Registry,
        wheel: TimerWheel,
        age_limit: Callable[[BackendConnections], float],
    ) -> None:
        factory = partial(Http1Upstream, age_limit=-1.0)
        super().__init__(backend, keepalive=keepalive, tls=tls, registry=registry, wheel=wheel, factory=factory)
        self.multiplexes = True
        self.loop = asyncio.get_running_loop()
        self._age_limit = age_limit
        self._open: list[Http2Upstream] = []
        self._openings: list[_Opening] = []
        self._limit = USUAL_LIMIT  # as the backend has announced it last

    def take(self, now: float, server_name: str | None = None, poll: bool = False) -> BackendStream | None:
        """O(connections). A GOAWAY makes it safe to send any request on an idle connection, so `poll` is not needed."""
        for connection in self._open:
            if connection.server_name == server_name and connection.has_room(now):
                self.active += 1
                return Http2Stream(self, connection)
        return None

    async def connect(
        self,
        within: float,
        most: float | None,
        *,
        server_name: str | None = None,
        client: ConnectionEnds | None = None,
        for_tcp: bool = False,
        alone: bool = False,
    ) -> BackendStream:
        if for_tcp:  # a reload has given the pool its protocol while this connection waited
            return await super().connect(within, most, server_name=server_name, for_tcp=True)
        if alone:
            connection = await self._dial(within, most, server_name)
            connection.retire()
            self._open.append(connection)
            self.active += 1
            return Http2Stream(self, connection)
        for _ in range(OPENINGS_MAX):
            stream = self.take(monotonic(), server_name)
            if stream is None:
                error = await asyncio.shield(self._opening(within, most, server_name).task)
                if error is not None:
                    raise ConnectError(error.outcome, str(error))
                stream = self.take(monotonic(), server_name)
            if stream is not None:
                return stream
        raise ConnectError(STREAM_REFUSED, "new connections to the backend have no room for a stream")

    def _opening(self, within: float, most: float | None, server_name: str | None) -> _Opening:
        """Return a connection that is being opened and will have room. Open one if necessary."""
        self._openings = [each for each in self._openings if not each.task.done()]
        room = min(self._limit, self.max_requests)
        found = [each for each in self._openings if each.server_name == server_name and each.waiting < room]
        if not found:
            found = [_Opening(server_name, self.loop.create_task(self._add(within, most, server_name)))]
            self._openings += found
        found[0].join()
        return found[0]

    async def _add(self, within: float, most: float | None, server_name: str | None) -> ConnectError | None:
        try:
            connection = await self._dial(within, most, server_name)
        except ConnectError as error:
            return ConnectError(error.outcome, str(error))  # without the traceback, which would keep its frames
        self._limit = connection.limit
        self._open.append(connection)
        connection.close_after(max(self.idle_seconds if self.keeps_idle() else 0.0, UNCLAIMED))
        return None

    async def _dial(self, within: float, most: float | None, server_name: str | None) -> Http2Upstream:
        """Open a connection, and wait for the settings of the backend for another `within` seconds."""
        make = partial(Http2Upstream, self, server_name, self._age_limit(self))
        connection = await self.dial(make, within, most, server_name=server_name)
        try:
            await asyncio.wait([connection.ready], timeout=within)
            self._check(connection, within)
        except (ConnectError, asyncio.CancelledError):
            connection.close()
            raise
        return connection

    def _check(self, connection: Http2Upstream, waited: float) -> None:
        """Raises ConnectError unless the new connection can take a stream."""
        address = self.backend.address
        if not connection.ready.done():
            raise ConnectError(CONNECT_TIMEOUT, f"{address} sent no settings of HTTP/2 within {waited:g} s")
        if connection.tls_problem:
            raise ConnectError(TLS_FAILED, connection.tls_problem)
        instead = connection.ready.result()
        if instead:
            raise ConnectError(WRONG_PROTOCOL, f"{address} does not speak HTTP/2, it sent {ascii(instead[:20])[1:]}")
        if instead is not None:
            raise ConnectError(CONNECT_FAILED, f"{address} closed the connection instead of beginning HTTP/2")
        if not connection.usable or not connection.limit:
            raise ConnectError(STREAM_REFUSED, f"{address} accepts no streams on a new connection")

    def keeps_idle(self) -> bool:
        """Whether a connection that has just lost its last stream may stay open. O(connections)."""
        return self.max_idle > 0 and (len(self._open) <= self.max_idle or self.counts()[1] <= self.max_idle)

    def forget(self, connection: Http2Upstream) -> None:
        if connection in self._open:
            self._open.remove(connection)

    def counts(self) -> tuple[int, int]:
        idle = len([connection for connection in self._open if connection.is_idle])
        return len(self._open) - idle, idle

    def close_idle(self) -> None:
        for connection in list(self._open):
            if connection.is_idle:
                connection.close()
