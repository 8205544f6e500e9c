"""Finds the dead HTTP/2 connections to one backend, and notices when the backend freezes.

TCP shows neither: a proxy that has lost a connection, and the kernel of a frozen process, still acknowledge data.
Health checks use new connections. And the pings of clients end at the balancer.

- A connection that brings nothing after a request gets a probe. Without an answer, it takes no more streams.
- Connections are often lost together. So each doubt closes those that have been idle for some time.
- If all connections are quiet and the pool has health checks, a new connection tests the backend. If that fails and
  probes get no answer, the backend is frozen, and its streams end.

Invariant: a quiet stream at a working backend causes at most one probe. Tomcat ends a connection that has many more
control frames than requests.
"""

import asyncio
import math
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.proxy.upstream.connections.http2 import Http2Upstream
from balancer.transport.scheduling.timers import Watched

if TYPE_CHECKING:
    from balancer.proxy.upstream.connections.http2_pool import Http2Connections

# All in seconds.
EVERY: Final = 1.0
PROBE_AFTER: Final = 3.0
PATIENCE: Final = 5.0  # for the answer to a probe or to a new connection
TEST_AFTER: Final = 12.0
FROZEN_AFTER: Final = 24.0  # as late as possible for an end within 30 s, because the backend may only be busy
LOST_AFTER: Final = 60.0  # without an answer to a probe, while the backend answers on other connections


class Liveness(Watched):
    """Looks at the connections of `pool` while it has any. O(connections) per second."""

    __slots__ = ("_has_doubt", "_heard_at", "_is_unreachable", "_pool", "_quiet_since", "_reads", "_test")

    def __init__(self, pool: Http2Connections) -> None:
        super().__init__()
        self._pool = pool
        self._reads = pool.reads
        self._heard_at = -math.inf
        self._quiet_since = monotonic()  # since then, there were streams, and the backend has sent nothing
        self._has_doubt = self._is_unreachable = False
        self._test: asyncio.Task[None] | None = None
        self._look_again(self._quiet_since)

    def doubt(self) -> None:
        self._has_doubt = True

    def stop(self) -> None:
        self._pool.wheel.forget(self)
        if self._test is not None:
            self._test.cancel()

    def _look_again(self, now: float) -> None:
        self.deadline = now + EVERY
        self._pool.wheel.watch(self)

    def on_deadline(self, now: float) -> None:
        self._look_again(now)
        pool = self._pool
        busy = [connection for connection in pool.open if connection.streams]
        if pool.reads != self._reads or not busy:
            if pool.reads != self._reads:
                self._reads, self._heard_at = pool.reads, now
            self._quiet_since, self._is_unreachable = now, False
        elif pool.has_checks and now - self._quiet_since >= TEST_AFTER:
            self._test_backend(busy, now)
        for connection in [each for each in pool.open if now - each.asked_at >= PROBE_AFTER]:
            if not connection.closed and not connection.has_unread():
                self._judge(connection, now)
        if self._has_doubt:
            self._has_doubt = False
            pool.close_idle_since(now - PATIENCE)

    def _judge(self, connection: Http2Upstream, now: float) -> None:
        waited = now - connection.probed_at
        if waited < 0.0:
            connection.probe(now)
            self.doubt()
        elif waited >= PATIENCE:
            if connection.usable:
                connection.retire()
                self.doubt()
            is_frozen = self._is_unreachable and now - self._quiet_since >= FROZEN_AFTER
            if is_frozen or (waited >= LOST_AFTER and self._heard_at > connection.probed_at + LOST_AFTER / 2):
                connection.end_frozen()

    def _test_backend(self, busy: list[Http2Upstream], now: float) -> None:
        if self._is_unreachable:  # it may have closed its port, and still serve its streams
            for connection in busy:
                connection.probe(now)
        elif self._test is None:
            self._test = self._pool.loop.create_task(self._connect(busy[0].server_name))

    async def _connect(self, server_name: str | None) -> None:
        self._is_unreachable = not await self._pool.accepts_connections(PATIENCE, server_name)
        self._test = None
