"""Finds out when the applications in new containers accept connections.

When a container starts, its application does not listen yet. Requests during this time would fail, and the container
would be ejected for seconds. So a new container gets its first request only after a connection to its port has
succeeded.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from balancer.backoff import Backoff
from balancer.transport.probes.open_port import accepts
from balancer.transport.scheduling.containment import keep_running

TIMEOUT: Final = 1.0  # seconds for one connection
PAUSE_FIRST, PAUSE_MAX = 0.02, 1.0  # the first and the longest pause in seconds between two attempts to connect
AT_ONCE: Final = 0.05
"""The routes of new containers wait at most this many seconds for the first results of the port tests.

A longer wait is no use: most applications either already listen, or need much longer to start.
"""


class Port(NamedTuple):
    """A port of a container. If the container restarts, `started` changes, so the port is tested again."""

    container: str
    started: str
    host: str
    port: int


class OpenPorts:
    """Knows which ports of containers are open. It calls `opened()` whenever another port has become open."""

    def __init__(self, opened: Callable[[], None]) -> None:
        self._opened = opened
        self._open: frozenset[Port] = frozenset()
        self._tests: dict[Port, asyncio.Task[None]] = {}

    def trust(self, ports: Collection[Port]) -> None:
        """Treat `ports` as open without a test. Use this for containers that ran before this daemon started."""
        self._open = frozenset(ports)

    def is_open(self, port: Port) -> bool:
        """Whether the port has accepted a connection."""
        return port in self._open

    async def follow(self, ports: Collection[Port]) -> None:
        """Test each port in `ports` that is not open yet. Forget all other ports."""
        wanted = frozenset(ports)
        self._open &= wanted
        for gone in self._tests.keys() - wanted:
            self._tests.pop(gone).cancel()
        untested = wanted - self._open - self._tests.keys()
        new = {port: asyncio.create_task(keep_running("container ports", self._test, port)) for port in untested}
        self._tests |= new
        if new:
            await asyncio.wait(new.values(), timeout=AT_ONCE)

    def close(self) -> None:
        for test in self._tests.values():
            test.cancel()
        self._tests.clear()

    async def _test(self, port: Port) -> None:
        backoff = Backoff(PAUSE_FIRST, PAUSE_MAX)
        while not await accepts(port.host, port.port, TIMEOUT):
            await asyncio.sleep(backoff.next_pause())
        self._open |= {port}
        del self._tests[port]
        self._opened()
