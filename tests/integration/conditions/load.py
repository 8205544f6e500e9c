"""The load of one cell: 300 requests of 100 clients, one or several at a time. No client repeats a request."""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from random import Random

from tests.integration.conditions.table import Condition

REQUESTS = 300
_CLIENTS = 100
_REQUESTS_PER_CONNECTION = 5  # so that every worker gets some of the connections
_PATIENCE = 10.0  # for one answer
_SECONDS = 40.0  # for all requests, on a busy machine
_SECONDS_IF_WRONG = 5.0  # a load with more errors than requests at a time ends earlier: errors may take long
_POST_BODY = b"x=1"

type Step = Callable[[], Awaitable[None]]


class Load:
    """`run` sends the requests and counts the results: a status, or what happened to the connection."""

    def __init__(self, port: int, host: str, condition: Condition) -> None:
        self.port = port
        self.host = host
        self.condition = condition
        self.results: Counter[str] = Counter()
        self._cookies: dict[int, str] = {}

    async def run(self, at_once: int, after_a_third: Step | None = None, after_a_drop: Step | None = None) -> None:
        """Send all requests. `after_a_third` is called while they are sent. A client waits for `after_a_drop` after
        each 502, which is the answer to a request that a backend has dropped.
        """
        rng = Random(7)  # the same pages and clients for every proxy
        todo = iter([(rng.choice(self.condition.pages), rng.randrange(_CLIENTS)) for _ in range(REQUESTS)])
        began = time.monotonic()

        async def lane() -> None:
            connection: _Connection | None = None
            for page, client in todo:
                early = began + self.results.total() * self.condition.seconds / REQUESTS - time.monotonic()
                if early > 0:
                    await asyncio.sleep(early)
                wrong = self.results.total() - self.results["200"] > at_once
                if time.monotonic() > began + (_SECONDS_IF_WRONG if wrong else _SECONDS):
                    break
                if connection is None or connection.closed or connection.used == _REQUESTS_PER_CONNECTION:
                    if connection is not None:
                        connection.transport.close()
                    connection = await self._connect()
                result = await connection.ask(self._request(page, client))
                self.results[result] += 1
                if result == "502" and after_a_drop is not None:
                    await after_a_drop()
                if connection.cookie:
                    self._cookies[client] = connection.cookie
            if connection is not None:
                connection.transport.close()

        async with asyncio.TaskGroup() as group:
            for _ in range(at_once):
                group.create_task(lane())
            if after_a_third is not None:
                while self.results.total() < REQUESTS // 3:
                    await asyncio.sleep(0.001)
                await after_a_third()

    async def _connect(self) -> _Connection:
        _, connection = await asyncio.get_running_loop().create_connection(_Connection, "127.0.0.1", self.port)
        return connection

    def _request(self, page: str, client: int) -> bytes:
        cookie = f"Cookie: {self._cookies[client]}\r\n" if client in self._cookies else ""
        body = _POST_BODY if self.condition.method == "POST" else b""
        length = f"Content-Length: {len(body)}\r\n" if body else ""
        head = f"{self.condition.method} {page} HTTP/1.1\r\nHost: {self.host}\r\nX-Forwarded-For: 10.7.{client}.1\r\n"
        return f"{head}{cookie}{length}\r\n".encode() + body


class _Connection(asyncio.Protocol):
    """Sends one request after the other. `cookie` is the cookie that the last answer has set."""

    def __init__(self) -> None:
        self.used = 0
        self.closed = False
        self.cookie = ""
        self._buffer = b""
        self._result: asyncio.Future[str] | None = None

    async def ask(self, request: bytes) -> str:
        """The status of the answer. `closed`, `truncated` or `late` if there is no whole answer."""
        loop = asyncio.get_running_loop()
        self.used += 1
        self.cookie, self._buffer = "", b""
        self._result = loop.create_future()
        timer = loop.call_later(_PATIENCE, self._end, "late")
        self.transport.write(request)
        try:
            return await self._result
        finally:
            timer.cancel()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, end, body = self._buffer.partition(b"\r\n\r\n")
        if not end:
            return
        fields = dict(line.lower().split(b": ", 1) for line in head.split(b"\r\n")[1:])
        if len(body) < int(fields[b"content-length"]):
            return
        self.closed = fields.get(b"connection") == b"close"
        if b"set-cookie" in fields:
            at = head.lower().index(b"\r\nset-cookie: ") + 14
            self.cookie = head[at:].partition(b";")[0].decode()
        self._end(head[9:12].decode())

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed = True
        self._end("truncated" if self._buffer else "closed")

    def _end(self, result: str) -> None:
        if self._result is not None and not self._result.done():
            self._result.set_result(result)
        if result == "late":
            self.transport.abort()
