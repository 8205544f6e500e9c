"""The HTTP/2 connections of this worker to one backend.

Servers take a connection for one client, and limit or punish it as a whole. So each connection has an *owner* while it
has streams: one connection of a client, or EVERYBODY with `http2.share`. A request with NO_OWNER is alone on its
connection. Any owner can take an idle connection, the newest first.

    idle -> owned -> idle ...
                  -> reserved for its owner, after a reset -> closed

A request takes the oldest connection of its owner with room, so that the others become idle. A new connection is used
when the backend has sent its settings, and the requests of an owner wait for it together.

Invariant: each open connection is in `open`. If it has an owner, it is in `_owned`, too. `_idle` and `_reserved` have
those without streams, together at most `max_idle`, apart from new ones for which requests wait.
"""

import asyncio
import math
from collections.abc import Callable
from functools import partial
from typing import Final

from balancer.balancing.backend import BackendState
from balancer.clock import monotonic
from balancer.config.model import Keepalive, Pool, PoolHttp2
from balancer.errors import CONNECT_FAILED, CONNECT_TIMEOUT, STREAM_REFUSED, TLS_FAILED, WRONG_PROTOCOL
from balancer.protocols.http2.client_session import UNANNOUNCED
from balancer.protocols.http2.session import ENHANCE_YOUR_CALM
from balancer.proxy.upstream.connections.http1 import Http1Upstream
from balancer.proxy.upstream.connections.http2 import Http2Upstream
from balancer.proxy.upstream.connections.http2_backend_stream import Http2Stream
from balancer.proxy.upstream.connections.http2_liveness import Liveness
from balancer.proxy.upstream.connections.http2_window import WindowBudget
from balancer.proxy.upstream.connections.pool import BackendConnections, ConnectError, Tls
from balancer.proxy.upstream.request import LARGE_HEAD, BackendRequest
from balancer.proxy.upstream.stream import NO_OWNER, BackendStream
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import TimerWheel
from balancer.transport.sockets.proxy_protocol import ConnectionEnds

EVERYBODY: Final = -1
USUAL_LIMIT: Final = 100  # streams; backends should allow at least so many (RFC 9113 section 6.5.2)
OPENINGS_MAX: Final = 5  # connections that one request waits for, if other requests fill each of them first
# After this many resets, a connection is replaced. Netty ends it at 200 in 30 s, and open streams can add to them.
RESETS_MAX: Final = 100
RESERVED: Final = 1.0  # seconds for which a connection without streams waits for the next request of its owner


class _Opening:
    """A connection that is being opened, for `waiting` requests. The result of `task` is None after a success."""

    __slots__ = ("server_name", "task", "waiting")

    def __init__(self, server_name: str | None, task: asyncio.Task[ConnectError | None]) -> None:
        self.server_name = server_name
        self.task = task
        self.waiting = 0

    def has_room(self, room: int) -> bool:
        return self.waiting < room and not self.task.done()

    def join(self) -> None:
        self.waiting += 1


class Http2Connections(BackendConnections):
    """`active` counts streams, and the connections of HTTP/1.1 for upgrades. `reads` counts what the backend has sent.
    `age_limit` returns the maximum age for a new connection.
    """

    __slots__ = (
        "_age_limit",
        "_has_head_limit",
        "_idle",
        "_limit",
        "_liveness",
        "_openings",
        "_owned",
        "_reserved",
        "_shares",
        "has_checks",
        "loop",
        "max_streams",
        "open",
        "reads",
        "resets_max",
        "windows",
    )

    def __init__(
        self,
        backend: BackendState,
        *,
        keepalive: Keepalive,
        tls: Tls | None,
        registry: Registry,
        wheel: TimerWheel,
        age_limit: Callable[[BackendConnections], float],
        windows: WindowBudget,
    ) -> None:
        factory = partial(Http1Upstream, age_limit=-1.0)
        super().__init__(backend, keepalive=keepalive, tls=tls, registry=registry, wheel=wheel, factory=factory)
        self.multiplexes = True
        self.loop = asyncio.get_running_loop()
        self.windows = windows
        self.max_streams = PoolHttp2().max_streams
        self.has_checks = self._shares = False
        self.reads = 0
        self.resets_max = RESETS_MAX
        self.open: dict[Http2Upstream, None] = {}
        self._age_limit = age_limit
        self._owned: dict[int, list[Http2Upstream]] = {}
        self._idle: list[Http2Upstream] = []
        self._reserved: set[Http2Upstream] = set()
        self._openings: dict[int, list[_Opening]] = {}  # by owner
        self._liveness: Liveness | None = None  # set while `open` is not empty
        self._limit, self._has_head_limit = USUAL_LIMIT, False  # as the backend has announced it last

    def follows(self, pool: Pool) -> bool:
        wanted = pool.http2.share, pool.http2.max_streams, pool.health_check is not None
        return super().follows(pool) and (self._shares, self.max_streams, self.has_checks) == wanted

    def follow(self, pool: Pool) -> None:
        super().follow(pool)
        self._shares, self.max_streams = pool.http2.share, pool.http2.max_streams
        self.has_checks = pool.health_check is not None

    # Giving out streams.

    def owner_for(self, request: BackendRequest, client: int) -> int:
        if not self._has_head_limit and len(request.target) + len(request.fields) > LARGE_HEAD:
            return NO_OWNER
        return EVERYBODY if self._shares else client

    def take(
        self, now: float, server_name: str | None = None, poll: bool = False, owner: int = NO_OWNER
    ) -> BackendStream | None:
        """O(connections of `owner`), with a `server_name` O(max_idle). A GOAWAY makes it safe to send any request on an
        idle connection, so `poll` is not needed.
        """
        owned = self._owned.get(owner)
        if owned is not None:
            for connection in owned:
                if connection.server_name == server_name and connection.has_room(now):
                    if self._reserved:
                        self._reserved.discard(connection)
                    return self._stream_on(connection)
        idle = self._idle
        at = len(idle)
        while at:
            at -= 1
            connection = idle[at]
            if connection.server_name == server_name:
                idle.pop(at)
                if connection.has_room(now):
                    self._give(connection, owner)
                    return self._stream_on(connection)
                connection.retire()
        return None

    def _stream_on(self, connection: Http2Upstream) -> BackendStream:
        self.active += 1
        return Http2Stream(self, connection)

    def _give(self, connection: Http2Upstream, owner: int) -> None:
        connection.belong_to(owner)
        if owner != NO_OWNER:
            owned = self._owned.get(owner)
            if owned is None:
                self._owned[owner] = [connection]
            else:
                owned.append(connection)

    # Opening connections.

    async def connect(
        self,
        within: float,
        most: float | None,
        *,
        server_name: str | None = None,
        client: ConnectionEnds | None = None,
        for_tcp: bool = False,
        upgrade: bool = False,
        alone: bool = False,
        owner: int = NO_OWNER,
    ) -> BackendStream:
        if upgrade or for_tcp:  # TCP: a reload has given the pool its protocol while this connection waited
            return await super().connect(within, most, server_name=server_name, for_tcp=for_tcp, upgrade=upgrade)
        if alone or owner == NO_OWNER:
            connection = await self._dial(within, most, server_name)
            self._admit(connection, NO_OWNER)
            if alone:
                connection.retire()
            return self._stream_on(connection)
        for _ in range(OPENINGS_MAX):
            stream = self.take(monotonic(), server_name, False, owner)
            if stream is None:
                error = await asyncio.shield(self._opening(within, most, server_name, owner).task)
                if error is not None:
                    raise ConnectError(error.outcome, str(error))
                stream = self.take(monotonic(), server_name, False, owner)
            if stream is not None:
                return stream
        raise ConnectError(STREAM_REFUSED, "new connections to the backend have no room for a stream")

    def _opening(self, within: float, most: float | None, server_name: str | None, owner: int) -> _Opening:
        """Return a connection that is being opened and will have room. Open one if necessary."""
        openings = self._openings.setdefault(owner, [])
        room = min(self._limit, self.max_streams, self.max_requests)
        found = [each for each in openings if each.server_name == server_name and each.has_room(room)]
        if not found:
            found = [_Opening(server_name, self.loop.create_task(self._add(within, most, server_name, owner)))]
            found[0].task.add_done_callback(partial(self._opened, owner))
            openings.append(found[0])
        found[0].join()
        return found[0]

    def _opened(self, owner: int, task: asyncio.Task[ConnectError | None]) -> None:
        left = [each for each in self._openings.pop(owner) if each.task is not task]
        if left:
            self._openings[owner] = left

    async def _add(self, within: float, most: float | None, server_name: str | None, owner: int) -> ConnectError | None:
        try:
            connection = await self._dial(within, most, server_name)
        except ConnectError as error:
            return ConnectError(error.outcome, str(error))  # without the traceback, which would keep its frames
        self._admit(connection, owner)
        connection.expire_at(monotonic() + RESERVED)
        return None

    def _admit(self, connection: Http2Upstream, owner: int) -> None:
        self._limit, self._has_head_limit = connection.limit, connection.session.head_limit != UNANNOUNCED
        self.open[connection] = None
        self._give(connection, owner)
        if self._liveness is None:
            self._liveness = Liveness(self)

    async def accepts_connections(self, within: float, server_name: str | None) -> bool:
        try:
            connection = await self._dial(within, within, server_name)
        except ConnectError:
            return False
        connection.close()
        return True

    async def _dial(self, within: float, most: float | None, server_name: str | None) -> Http2Upstream:
        """Open a connection, and wait for the settings of the backend for another `within` seconds."""
        make = partial(Http2Upstream, self, server_name, self._age_limit(self))
        connection = await self.dial(make, within, most, server_name=server_name)
        try:
            await asyncio.wait([connection.ready], timeout=within)
            self._check(connection, within)
        except ConnectError, asyncio.CancelledError:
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

    # For the connections.

    def heard(self, size: int) -> None:
        self.bytes_out += size
        self.reads += 1

    def emptied(self, connection: Http2Upstream) -> None:
        """The last stream has ended. After a reset, the backend may still hold data of it, or count it against the
        connection. So no other client gets the connection.
        """
        if not connection.usable or not self.max_idle:
            connection.retire()
        elif not connection.resets or connection.owner == EVERYBODY:
            self._keep_idle(connection)
        elif connection.owner != NO_OWNER and len(self._idle) + len(self._reserved) < self.max_idle:
            self._reserved.add(connection)
            connection.expire_at(monotonic() + RESERVED)
        else:
            connection.retire()

    def _keep_idle(self, connection: Http2Upstream) -> None:
        self._disown(connection)
        connection.set_idle(monotonic(), self.idle_seconds)
        self._idle.append(connection)
        if len(self._idle) + len(self._reserved) > self.max_idle:
            self._idle.pop(0).retire()  # the oldest one may be for a host that is no longer requested

    def expired(self, connection: Http2Upstream) -> None:
        if connection.owner != NO_OWNER and not connection.requests:  # the requests that waited for it have left
            self.emptied(connection)
        else:
            connection.close()

    def _disown(self, connection: Http2Upstream) -> None:
        owner = connection.owner
        if owner != NO_OWNER:
            owned = self._owned[owner]
            if len(owned) == 1:
                del self._owned[owner]
            else:
                owned.remove(connection)

    def forget(self, connection: Http2Upstream) -> None:
        liveness = self._liveness
        if liveness is None or connection not in self.open:
            return
        del self.open[connection]
        if connection.resets and connection.session.goaway == ENHANCE_YOUR_CALM:  # Tomcat allows only a few resets
            self.resets_max = min(self.resets_max, max(connection.resets // 2, 1))
        self._disown(connection)
        self._reserved.discard(connection)
        if connection.idle_since != math.inf and connection in self._idle:
            self._idle.remove(connection)
        if not self.open:
            liveness.stop()
            self._liveness = None
        elif connection.asked_at != math.inf:
            liveness.doubt()

    # For the worker.

    def counts(self) -> tuple[int, int]:
        streams = [connection.streams for connection in self.open]
        idle = streams.count(0)
        return len(streams) - idle + self.active - sum(streams), idle

    def close_idle(self) -> None:
        for connection in [each for each in self.open if not each.streams]:
            connection.close()

    def close_idle_since(self, since: float) -> None:
        for connection in [each for each in self._idle if each.idle_since <= since]:
            connection.close()
