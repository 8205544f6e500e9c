"""The settings that all connections of the small HTTP server share, and the limit for their memory."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

import msgspec

from balancer.transport.api.http_message import Client, RefusedError, Request, Response

type Handler = Callable[[Request], Awaitable[Response]]


class Http2Protocol(Protocol):
    """Serves a connection whose client began with the preface of HTTP/2. The server passes on the transport's calls."""

    def data_received(self, data: bytes) -> None: ...

    def pause_writing(self) -> None: ...

    def resume_writing(self) -> None: ...

    def connection_lost(self, error: Exception | None) -> None: ...

    def drain(self) -> bool:
        """See `Connection.drain`."""

    def end_soon(self) -> None:
        """Close the connection, because the server closes."""


type OpenHttp2 = Callable[[asyncio.Transport, Client, set[asyncio.Task[Any]]], Http2Protocol]
"""Takes over a connection. The set is for its running tasks, which the server waits for when it closes."""

QUIET: Final = 0.2
"""A draining server waits until a connection has been unused for this many seconds.

Before that, an answer or the next request may be on its way, or a free lock may still be granted.
"""

HELD_MAX: Final = 256 * 1024 * 1024
"""The size of the budget for all large bodies together, in bytes.

This is also the maximum size of a cluster's store. So the bodies of clients can at most double a member's memory use.
"""

SMALL: Final = 64 * 1024
"""Bodies up to this size do not count in the budget. So small requests always work, such as writes, lease renewals,
locks and health probes.

The transport of each connection may buffer this many bytes anyway. With 4,096 connections, that is 256 MiB in addition
to the budget.
"""

CROWDED: Final = "too many large requests and answers at once"


class Budget:
    """The memory for large bodies. A request counts until it is answered, and an answer counts until it is sent."""

    __slots__ = ("_freed", "_turn", "held", "size_max")

    def __init__(self, size_max: int = HELD_MAX) -> None:
        self.size_max = size_max
        self.held = 0
        self._turn = asyncio.Lock()
        self._freed = asyncio.Event()

    def has(self, size: int) -> bool:
        """Whether `size` more bytes fit. While nothing is reserved, any size fits. This allows an answer that contains
        the whole store.
        """
        return not self.held or self.held + size <= self.size_max

    def take(self, size: int) -> bool:
        """Reserve `size` bytes. Returns False if they do not fit."""
        if not self.has(size):
            return False
        self.held += size
        return True

    def receive(self, size: int, counted: int) -> int:
        """Reserve memory for a request body that has grown to `size` bytes. `counted` bytes are already reserved.

        Returns the number of bytes that are now reserved. Raises RefusedError if the body does not fit.
        """
        if size <= SMALL:
            return counted
        if not self.take(size - counted):
            raise RefusedError(429, CROWDED)
        return size

    def give_back(self, size: int) -> None:
        self.held -= size
        self._freed.set()

    async def room(self, size: int, free: int = SMALL) -> None:
        """Wait until `size` bytes fit into the budget. Several callers wait in a queue.

        Handlers can call this before they create a large answer. Sizes up to `free` never wait.
        """
        if size <= free:
            return
        async with self._turn:
            while not self.has(size):
                self._freed.clear()
                await self._freed.wait()


class Rules(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a server. Times are in seconds and sizes in bytes."""

    handler: Handler
    streamed: Callable[[Request], bool]
    refusal: Callable[[int, str], Response]
    budget: Budget
    cancel_when_gone: bool
    body_max: int
    keepalive_timeout: float
    head_timeout: float
    body_timeout: float
    send_timeout: float
    linger: float
    http2: OpenHttp2 | None

    def fitting(
        self, request: Request, response: Response, body: tuple[bytes, ...]
    ) -> tuple[Response, tuple[bytes, ...]]:
        """Return `response` and `body`. If `body` does not fit into the budget, return a refusal and its body instead.

        The response is never replaced if the request may have changed something.
        """
        size = sum(map(len, body))
        if size <= SMALL or self.budget.has(size) or not (response.repeatable or request.method == "GET"):
            return response, body
        refusal = self.refusal(429, CROWDED)
        return refusal, (refusal.body,) if isinstance(refusal.body, bytes) else ()
