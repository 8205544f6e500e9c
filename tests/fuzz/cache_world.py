"""Two workers and the store of their cache, in one process and with a clock that the test moves.

The data path, the shared memory and the channels to the index are real. Clients and backends have no sockets.
"""

import asyncio
import os
import selectors
import sys
from collections.abc import Callable
from typing import Any

import pytest

from balancer import clock
from balancer.cache.store.memory import Memory
from balancer.cache.store.open_store import OpenStore
from balancer.config import model
from balancer.proxy.downstream.downstream import Downstream
from balancer.proxy.upstream.connections.upstream import Upstream
from tests.fuzz.in_memory import InMemoryLoop, Proxy, awaits_request, end_wire, wire_of

EPOCH = 1_800_000_000  # the wall clock at the time 0


class _Selector(selectors.DefaultSelector):
    """Never waits. It completes the future `idle` when the loop has nothing to do."""

    idle: asyncio.Future[None] | None = None

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        events = super().select(0)
        if not events and timeout != 0 and self.idle is not None:
            self.idle.set_result(None)
            self.idle = None
        return events


class MovedLoop(InMemoryLoop):
    """`now` is the time. `upstreams` are the connections to backends, and `errors` the exceptions of callbacks."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.upstreams: list[Upstream] = []
        self.errors: list[dict[str, Any]] = []
        self._waits = _Selector()
        super().__init__(self._waits)
        self.set_exception_handler(lambda _, context: self.errors.append(context))

    def time(self) -> float:
        return self.now

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.Protocol], *_: object, **__: object
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        wire, upstream = await super().create_connection(protocol_factory)
        self.upstreams.append(upstream)  # type: ignore[arg-type]
        return wire, upstream

    async def settle(self) -> None:
        """Wait until all work is done that needs no time."""
        self._waits.idle = idle = self.create_future()
        await idle
        assert not self.errors, self.errors

    def replace_clocks(self, monkeypatch: pytest.MonkeyPatch) -> None:
        real = clock.monotonic
        for name, module in list(sys.modules.items()):
            if name.startswith("balancer") and getattr(module, "monotonic", None) is real:
                monkeypatch.setattr(module, "monotonic", self.time)
        monkeypatch.setattr(clock, "wall", lambda: EPOCH + self.now)


class World:
    """Make it inside `loop`. The configuration has the listener `web`."""

    def __init__(self, loop: MovedLoop, config: model.Config) -> None:
        self.loop = loop
        self._store = OpenStore(Memory.create(), config.cache)
        self.workers = [Proxy(config), Proxy(config)]
        for worker in self.workers:
            worker.server.cache.open(Memory(os.dup(self._store.memory.fd)), self._store.connect())
            worker.server.cache.resize(config.cache.size)

    def send(self, number: int, request: bytes) -> Downstream:
        """Send a request to a worker, and return the connection that gets the response."""
        worker = self.workers[number]
        for closed in [each for each in worker.clients if wire_of(each).closed or wire_of(each).ended]:
            worker.gone(closed)
        unused = (each for each in worker.clients if awaits_request(each) and not wire_of(each).written)
        client = next(unused, None) or worker.connect("web")
        client.data_received(request)
        return client

    def arrived(self) -> list[tuple[Upstream, bytes]]:
        """Return the requests that have reached the backend since the last call."""
        for closed in [each for each in self.loop.upstreams if wire_of(each).closed]:
            end_wire(closed)
            self.loop.upstreams.remove(closed)
        return [(upstream, taken(upstream)) for upstream in self.loop.upstreams if wire_of(upstream).written]

    async def close(self) -> None:
        for worker in self.workers:
            for client in list(worker.clients):
                worker.gone(client)
            worker.connections.close_idle()
            worker.server.cache.close()
        self._store.close()
        await self.loop.settle()
        assert [worker.leaks() for worker in self.workers] == [[], []]


def taken(connection: Downstream | Upstream) -> bytes:
    """Return and forget what the balancer has written to a connection."""
    written = wire_of(connection).written
    data = bytes(written)
    written.clear()
    return data
