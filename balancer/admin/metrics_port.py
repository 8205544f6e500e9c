"""The metrics port: /metrics and the probes, without a token.

Anybody may ask, and the same event loop runs the health checks. So scrapes are throttled, and probes are not.

Invariant: the port has its own table of paths, so a new path of the admin API never appears here.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from weakref import WeakValueDictionary

from msgspec.structs import replace

from balancer.admin.api import READ, Paths
from balancer.admin.tokens import PROBES
from balancer.clock import monotonic
from balancer.transport.api.http_server import Request, Response, error_response

SHARE = 1 / 3  # of the supervisor's time, for all scrapes together
BURST = 3.0  # seconds of work without a pause, so that Prometheus never waits, even with thousands of backends
_STEP_MAX = 0.5  # seconds; in a longer step the machine has stalled, which must not delay later scrapes


class Throttle:
    """A token bucket for time. One step runs at once, and the addresses of clients take turns."""

    def __init__(self) -> None:
        self._running = asyncio.Lock()
        self._by_address: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._refilled_at = 0.0  # when the bucket will be full again

    @asynccontextmanager
    async def step(self, address: str) -> AsyncIterator[None]:
        own_turn = self._by_address.setdefault(address, asyncio.Lock())
        async with own_turn, self._running:
            pause = self._refilled_at - monotonic() - BURST / SHARE
            if pause > 0:
                await asyncio.sleep(pause)
            began = monotonic()
            try:
                yield
            finally:
                seconds = min(monotonic() - began, _STEP_MAX)
                self._refilled_at = max(self._refilled_at, began) + seconds / SHARE


class MetricsPort:
    """Answers the requests of a server. It accepts any Host, because Prometheus often knows its targets by name."""

    def __init__(self, paths: Paths) -> None:
        self._paths = paths
        self._throttle = Throttle()

    async def __call__(self, request: Request) -> Response:
        if request.path not in self._paths:
            known = ", ".join(self._paths)
            return error_response(404, "not_found", f"this is the metrics port, not the admin API; it has only {known}")
        if request.method == "OPTIONS" and request.path in PROBES:  # the default of HAProxy's `option httpchk`
            request = replace(request, method="GET")
        if request.method not in READ:
            return error_response(405, "method_not_allowed", "use GET or HEAD", (("allow", ", ".join(READ)),))
        handler = self._paths[request.path][request.method]
        if request.path in PROBES:
            return await handler(request)
        async with self._throttle.step(request.client.address):
            response = await handler(request)
        if isinstance(response.body, bytes | tuple):
            return response
        return replace(response, body=self._throttled(response.body, request.client.address))

    async def _throttled(self, pieces: AsyncIterator[bytes], address: str) -> AsyncIterator[bytes]:
        """A piece is sent outside of its step, so a client that does not read delays no other."""
        while True:
            async with self._throttle.step(address):
                piece = await anext(pieces, None)
            if piece is None:
                return
            yield piece
