"""One stream of a watch, from one member. It joins the parts of large messages."""

import asyncio
from contextlib import AsyncExitStack
from typing import Any, Self

from balancer.client.calls import Calls
from balancer.client.http import Lines, Server
from balancer.client.json import StreamItem, WatchMessage, decoded, encoded, events_of, refusal_in_stream
from balancer.cluster.store.errors import Code
from balancer.cluster.store.responses import Event
from balancer.transport.api.http_client import ExchangeError

_PATH = "/v3/watch"
_WITH_LEADER = (("grpc-metadata-hasleader", "true"),)
"""With this header, a member ends the watch when it loses its leader."""

ELSEWHERE = frozenset({Code.UNAVAILABLE, Code.CANCELED, Code.DEADLINE_EXCEEDED, Code.UNKNOWN})
"""Refusals that are caused by the member, not by the watch."""


class BrokenError(Exception):
    """The stream ended. Another stream may continue the watch."""


class WatchStream:
    """A stream, opened by `begin` and closed by `close`. `member` is the id of its member, or 0 if it is unknown."""

    def __init__(self, calls: Calls, server: Server, lines: Lines, connection: AsyncExitStack) -> None:
        self.server = server
        self.member = 0
        self.last_received = 0.0
        """The time of the last message, by the clock of the event loop."""
        self._endpoints = calls.endpoints
        self._lines = lines
        self._connection = connection
        self._parts: list[Event] = []  # events of a message whose last part has not arrived yet
        self._reading: asyncio.Task[WatchMessage] | None = None

    @classmethod
    async def begin(cls, calls: Calls, request: dict[str, Any]) -> tuple[Self, WatchMessage]:
        """Open a stream and return it with its first message."""
        connection = AsyncExitStack()
        try:
            opened = calls.endpoints.stream(_PATH, encoded({"create_request": request}), _WITH_LEADER)
            server, lines = await connection.enter_async_context(opened)
            stream = cls(calls, server, lines, connection)
            async with asyncio.timeout(calls.endpoints.timeout):
                message = await stream.next()
            if not message.created:
                raise BrokenError(f"{server.url} did not start the watch as an etcd does")  # noqa: TRY301
        except TimeoutError:
            await connection.aclose()
            raise BrokenError(f"{server.url} did not start the watch") from None
        except BaseException:
            await connection.aclose()
            raise
        stream.member = message.header.member_id
        return stream, message

    async def next(self) -> WatchMessage:
        """Return the next message. Cancelling the call loses no message."""
        if self._reading is None:
            return await self._read()
        await asyncio.wait([self._reading])
        reading, self._reading = self._reading, None
        return reading.result()

    def reading(self) -> asyncio.Task[WatchMessage]:
        """Return a task that ends when `next` can return without waiting."""
        if self._reading is None:
            self._reading = asyncio.create_task(self._read())
        return self._reading

    def whole(self, message: WatchMessage) -> list[Event]:
        """Add one part of a message. Returns all events of the message after its last part, and [] before that."""
        self._parts += events_of(message)
        if message.fragment:  # a part may end in the middle of a revision
            return []
        whole, self._parts = self._parts, []
        return whole

    def avoid(self) -> None:
        self._endpoints.avoid(self.server)

    async def close(self) -> None:
        try:
            if self._reading is not None:
                self._reading.cancel()
                await asyncio.wait([self._reading])
                _ = self._reading.cancelled() or self._reading.exception()  # mark the exception as read
        finally:
            await self._connection.aclose()

    async def _read(self) -> WatchMessage:
        try:
            line = await self._lines.next()
        except ExchangeError as error:
            raise BrokenError(str(error)) from None
        if line is None:
            raise BrokenError("the stream ended")
        self.last_received = asyncio.get_running_loop().time()
        item = decoded(line, StreamItem)
        if item.error is None:
            return decoded(item.result, WatchMessage)
        refused = refusal_in_stream(item.error)
        if refused.code not in ELSEWHERE:
            raise refused
        self.avoid()
        raise BrokenError(str(refused))
