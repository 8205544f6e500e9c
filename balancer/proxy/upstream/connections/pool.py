"""The connections of this worker to one backend. Idle connections are reused, the newest first."""

import asyncio
import ssl
from collections.abc import Callable
from functools import partial
from typing import Final, Literal, cast

from balancer.balancing.backend import BackendState
from balancer.clock import monotonic
from balancer.config.model import FastCgi, Keepalive, Pool
from balancer.errors import (
    CONNECT_FAILED,
    CONNECT_TIMEOUT,
    NOT_CONNECTED,
    TLS_FAILED,
    TLS_NAME_REFUSED,
    TLS_REFUSED,
    UPSTREAM_RESET,
    Outcome,
)
from balancer.proxy.upstream.backend_kinds import Kind, KindCell
from balancer.proxy.upstream.connections.requested_names import newest_first, refuses_name
from balancer.proxy.upstream.connections.stale_connections import IdleClosings
from balancer.proxy.upstream.connections.tcp import TcpUpstream
from balancer.proxy.upstream.connections.upstream import SILENT_CLOSE, Upstream
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import NO_OWNER, BackendStream
from balancer.telemetry import metrics
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import LATE, TimerWheel
from balancer.transport.sockets.proxy_protocol import ConnectionEnds, header_for
from balancer.transport.sockets.socket_state import is_local_failure
from balancer.transport.sockets.transports import transports
from balancer.transport.tls.contexts import for_http1, lacks_agreement, requested_name

type Tls = tuple[ssl.SSLContext, str, bool]
"""A TLS context, the name that a backend's certificate must have, and `follows_host` (see `PoolTls`)."""
POLL_AFTER: Final = 1.0  # seconds; after a longer idle time, we ask the kernel whether a connection is still open
# Seconds of idle time that always count as safe. A backend that restarts closes connections after any idle time, and a
# busy worker must still reuse its connections.
ALWAYS_REUSED: Final = 0.25
TLS_HANDSHAKE: Final = 5.0  # seconds for the TLS handshake, in addition to the connect timeout


class ConnectError(Exception):
    """No connection could be opened."""

    def __init__(self, outcome: Outcome, detail: str) -> None:
        super().__init__(detail)
        self.outcome = outcome


class BackendConnections:
    """Opens connections to a backend, and keeps idle ones within the limits of `keepalive`. There is one object per
    backend and worker. Attempts get their streams from `take` and `connect`, which a subclass overrides, with
    `close_idle`, for a protocol with several streams on a connection.

    - `idle` holds at most `max_idle` connections. The newest connection is used first, so that the older connections
      reach their idle timeout.
    - `private` holds idle connections that only one client may use: either the client logged in on the connection, or
      the connection's PROXY header has the address of the client.
    - `flushing` holds closed connections that still send the last data of a tunnel. All backends of a worker share it,
      because such a connection can outlive its backend.
    - `touched` is that of `ActivePools`. Connections also open and close while their pool has no request.
    - `closes_silently` means that the backend has the kind SILENTLY_CLOSING, as of its last connection to this worker.
    - `has_logins` means that the backend has asked clients to log in. Until then, `max_idle` also limits `private`,
      because any client can send a field that looks like a login.
    - `follows_host` means that the server name of each connection is the host of its first request. `max_idle` then
      limits the idle connections for all hosts together, so clients cannot increase their number with new hosts.
    """

    __slots__ = (
        "active",
        "answered",
        "backend",
        "bytes_in",
        "bytes_out",
        "closes_silently",
        "closings",
        "connects",
        "factory",
        "fastcgi",
        "flushing",
        "follows_host",
        "has_logins",
        "idle",
        "idle_seconds",
        "keepalive",
        "kind_cell",
        "max_age",
        "max_idle",
        "max_requests",
        "multiplexes",
        "private",
        "proxy_protocol",
        "retired",
        "server_hostname",
        "stale",
        "tls",
        "touched",
        "wheel",
    )

    def __init__(
        self,
        backend: BackendState,
        *,
        keepalive: Keepalive,
        tls: Tls | None,
        registry: Registry,
        wheel: TimerWheel,
        factory: Callable[[BackendConnections], Upstream],
        fastcgi: FastCgi | None = None,
        proxy_protocol: Literal["off", "v1", "v2"] = "off",
    ) -> None:
        """`factory` creates a connection that speaks the protocol of the pool."""
        self.backend = backend
        self._configure(keepalive)
        self.tls: ssl.SSLContext | None = None
        self.server_hostname: str | None = None
        self.follows_host = False
        if tls is not None:
            self.tls, self.server_hostname, self.follows_host = tls
        self.idle: list[Upstream] = []
        self.private: set[Upstream] = set()
        self.flushing: dict[Upstream, None] = {}
        self.touched: dict[str, None] = {}
        self.kind_cell: KindCell | None = None
        self.closings = IdleClosings()
        self.has_logins = self.multiplexes = self.closes_silently = False
        self.active = 0
        self.answered = 0  # the number of response heads received since the start
        self.bytes_in = self.bytes_out = 0  # of requests and of responses, since the last `take_bytes`
        self.wheel = wheel
        self.factory = factory
        self.fastcgi = fastcgi
        self.proxy_protocol = proxy_protocol
        self.stale = registry.cells(metrics.STALE_CONNECTIONS, backend.pool)
        self.connects = {
            result: registry.cells(metrics.UPSTREAM_CONNECTS, backend.pool, backend.name, result)
            for result in ("ok", "failed", "timeout")
        }

    def take(
        self, now: float, server_name: str | None = None, poll: bool = False, owner: int = NO_OWNER
    ) -> BackendStream | None:
        """Return a stream on a connection that seems to be open, or None. Remove closed connections from `idle`.
        O(1 + removed connections), with a `server_name` O(max_idle).

        No connection is taken that the backend may close soon. With `poll`, first ask the kernel whether it is still
        open. Set `poll` for requests that may be unsafe to repeat. `owner` comes from `owner_for`.
        """
        idle = self.idle
        if self.closes_silently and self._may_all_close(now) and poll:
            return None
        while idle:
            if server_name is not None and not newest_first(idle, server_name):
                return None
            upstream = idle.pop()
            if upstream.closed:
                continue
            if upstream.is_broken(poll or now - upstream.idle_since > POLL_AFTER):
                upstream.note_idle_end()
                upstream.close()
                self.stale[0] += 1
                continue
            if self._may_close_soon(upstream, now):
                # The other connections are even older. This one stays, to show when the backend closes connections,
                # unless the new connection needs its place.
                if len(idle) + 1 < self.max_idle:
                    idle.append(upstream)
                else:
                    upstream.close()
                return None
            self.active += 1
            return upstream
        return None

    def owner_for(self, request: BackendRequest, client: int) -> int:
        """Return a number that all requests have with which `request` may share a connection at the same time. `client`
        is the `connection_id` of its requester.
        """
        return NO_OWNER

    def _may_all_close(self, now: float) -> bool:
        """uWSGI closes a connection only when the application has cleaned up. A request would be lost in that time."""
        if self.idle and now - self.idle[0].idle_since > SILENT_CLOSE and not self.idle[0].is_broken():
            self.note_kept()
        return self.closes_silently

    def _may_close_soon(self, upstream: Upstream, now: float) -> bool:
        idle = now - upstream.idle_since
        return idle > ALWAYS_REUSED and idle > self.closings.safe_idle

    def name_for(self, request: BackendRequest) -> str:
        """Return the server name for a request. Call this only if `follows_host` is true."""
        return requested_name(request.host, self.server_hostname or "")

    def take_this(self, upstream: Upstream) -> bool:
        """Take a given connection from `private`. If the connection is no longer usable, close it and return False."""
        self.private.discard(upstream)
        # A connection with a login cannot be replaced without the client.
        if self.retired or (self.reports_clients and self._may_close_soon(upstream, monotonic())):
            upstream.close()
        elif not upstream.closed and upstream.is_broken():
            upstream.close()
            self.stale[0] += 1
        if upstream.closed:
            return False
        self.active += 1
        return True

    def give_back(self, upstream: Upstream, now: float) -> None:
        """Keep a connection after its stream ended normally, or close it because of a limit."""
        self.active -= 1
        upstream.set_idle(now, now + min(self.idle_seconds, upstream.idle_limit))
        if upstream.closed:
            return
        spent = upstream.requests >= self.max_requests or now - upstream.opened > upstream.age_limit
        if upstream.logins is not None:
            full = len(self.private) >= self.max_idle and not self.has_logins
            if full or (spent and self.reports_clients) or self.retired or upstream.age_limit < 0:
                upstream.close()
                return
            self.private.add(upstream)
            upstream.logins.keep(upstream)
            return
        if self.follows_host and len(self.idle) >= self.max_idle > 0:
            self.idle.pop(0).close()  # the oldest connection may be for a host that is no longer requested
        if spent or len(self.idle) >= self.max_idle:
            upstream.close()
            return
        self.idle.append(upstream)

    @property
    def reports_clients(self) -> bool:
        """Whether connections are reserved for one client only because of the PROXY header. Logins do not count."""
        return self.proxy_protocol != "off" and not self.has_logins

    def counts(self) -> tuple[int, int]:
        """Return the numbers of active and of idle connections."""
        return self.active, len(self.idle) + len(self.private)

    def may_transfer(self) -> bool:
        """Whether the counts of bytes can change without a new request. Idle HTTP/2 connections exchange frames."""
        active, idle = self.counts()
        return active > 0 or (self.multiplexes and idle > 0)

    def take_bytes(self) -> tuple[int, int]:
        counts = self.bytes_in, self.bytes_out
        self.bytes_in = self.bytes_out = 0
        return counts

    def released(self) -> None:
        self.active -= 1

    def expect_logins(self) -> None:
        self.has_logins = True

    def drop(self, upstream: Upstream) -> None:
        """Forget an unused connection that closed. O(max_idle)."""
        self.touched[self.backend.pool] = None
        self.flushing.pop(upstream, None)
        self.private.discard(upstream)
        if upstream in self.idle:
            self.idle.remove(upstream)

    def share(self, flushing: dict[Upstream, None], touched: dict[str, None]) -> None:
        self.touched = touched
        self.flushing = flushing

    def share_kind(self, cell: KindCell) -> None:
        self.kind_cell = cell

    def kind(self) -> Kind:
        return Kind.UNKNOWN if self.kind_cell is None else self.kind_cell.kind

    def note_kept(self) -> None:
        self.closes_silently = False
        if self.kind_cell is not None:
            self.kind_cell.note_kept()

    def note_silent_close(self) -> None:
        if self.kind_cell is not None:
            self.kind_cell.note_silent_close()
            self.follow_kind()

    def follow_kind(self) -> None:
        self.closes_silently = self.kind() is Kind.SILENTLY_CLOSING

    def follows(self, pool: Pool) -> bool:
        """Whether `follow` would change nothing."""
        return not self.retired and self.keepalive == pool.keepalive

    def follow(self, pool: Pool) -> None:
        """Apply the settings that need no new connections."""
        self._configure(pool.keepalive)

    def _configure(self, keepalive: Keepalive) -> None:
        self.keepalive = keepalive
        self.max_idle = keepalive.max_idle
        self.max_requests = keepalive.max_requests
        self.idle_seconds = keepalive.idle
        self.max_age = keepalive.max_age
        self.retired = False

    def retire(self) -> None:
        """Keep no idle connections from now on. Connections in use are closed when their exchange ends."""
        self.max_idle = 0
        self.retired = True

    def close_idle(self) -> None:
        idle, self.idle = self.idle, []
        for upstream in idle:
            upstream.close()

    def cut_unused(self) -> None:
        """Close every connection that no exchange uses, even if it is reserved for a client or still sends data."""
        self.close_idle()
        for upstream in list(self.private):
            upstream.close()
        for upstream in list(self.flushing):
            if upstream.connections is self:
                upstream.reset()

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
        """Return a stream on a new connection, which counts as active. Raises ConnectError. With `alone`, no other
        stream may ever use the connection. `owner` is as in `take`. The other arguments are those of `dial`.
        """
        make = partial(TcpUpstream if for_tcp else self.factory, self)
        self.active += 1
        try:
            upstream = await self.dial(make, within, most, server_name=server_name, client=client, upgrade=upgrade)
        except ConnectError, asyncio.CancelledError:
            self.active -= 1
            raise
        if upstream.closed:  # before this task ran again
            self.active -= 1
            raise ConnectError(UPSTREAM_RESET, "the backend closed the connection right after it was opened")
        upstream.reserve_for_host(server_name)
        return upstream

    async def dial[P](
        self,
        factory: Callable[[], P],
        within: float,
        most: float | None,
        *,
        server_name: str | None = None,
        client: ConnectionEnds | None = None,
        upgrade: bool = False,
    ) -> P:
        """Open a connection, and return its asyncio protocol. Raises ConnectError.

        `within` is the limit in seconds for TCP, and `most` for TCP and TLS together. `server_name` comes from
        `name_for`. `client` goes into the PROXY header. An `upgrade` needs HTTP/1.1 in any pool.
        """
        loop = asyncio.get_running_loop()
        began = loop.time()
        address = self.backend.address
        name = server_name or self.server_hostname
        limit = within + (TLS_HANDSHAKE if self.tls is not None else 0.0)
        if most is not None:
            limit = min(limit, most)

        make = cast("Callable[[], asyncio.Protocol]", factory)
        tls = for_http1(self.tls) if upgrade and self.tls is not None else self.tls
        header = b"" if self.proxy_protocol == "off" else header_for(self.proxy_protocol, client)
        timeout = asyncio.timeout(None)
        timer = loop.call_later(limit, _expire, timeout, began + limit, limit)
        try:
            async with timeout:
                made = await transports().connect(address, make, tls, name, header)
        except TimeoutError:
            self.connects["timeout"][0] += 1
            late = loop.time() - began > limit + LATE
            outcome = NOT_CONNECTED if late else CONNECT_TIMEOUT
            raise ConnectError(outcome, f"no connection to {address} within {limit:g} s") from None
        except ssl.SSLError as error:
            self.connects["failed"][0] += 1
            if lacks_agreement(error):
                outcome = TLS_REFUSED
            else:
                outcome = TLS_NAME_REFUSED if self.follows_host and refuses_name(error) else TLS_FAILED
            raise ConnectError(outcome, f"TLS with {address} for the name {name}: {error}") from None
        except OSError as error:
            self.connects["failed"][0] += 1
            outcome = NOT_CONNECTED if is_local_failure(error, address.host) else CONNECT_FAILED
            raise ConnectError(outcome, f"cannot connect to {address}: {error}") from None
        finally:
            timer.cancel()
            self.touched[self.backend.pool] = None
        self.connects["ok"][0] += 1
        return cast(P, made)


def _expire(timeout: asyncio.Timeout, deadline: float, limit: float) -> None:
    """End the wait for a connection. A worker that was blocked first makes up for that time, up to `limit` seconds,
    because it may not have seen yet that the connection is open.
    """
    now = asyncio.get_running_loop().time()
    late = now - deadline
    timeout.reschedule(now + min(late, limit) if late > LATE else now)
