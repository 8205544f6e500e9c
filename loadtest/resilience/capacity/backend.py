"""A mock backend with a limited capacity. It works on `slots` requests at once, and the others wait inside it.

Like a real application, it also works on requests whose client has gone. A fault replaces its `handler`.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from tests.support.origins.faulty_origin import body_of

SLOW_PAGE, SLOW_PAGE_SECONDS = "/report", 1.0
_NUMBER = re.compile(rb"\r\nx-number: (\d+)", re.IGNORECASE)
_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Call:
    """A request that a backend has received. Health checks have no `number`."""

    backend: Backend
    path: str
    number: str
    writer: asyncio.StreamWriter

    def response(self, status: int = 200) -> tuple[bytes, bytes]:
        """The head and the body."""
        body = body_of(self.number)
        close = "" if self.backend.listens else "Connection: close\r\n"
        return f"HTTP/1.1 {status} Mock\r\nContent-Length: {len(body)}\r\n{close}\r\n".encode(), body

    def respond(self, status: int = 200) -> None:
        """Send the whole response, unless the connection has ended."""
        if not self.writer.is_closing():
            self.writer.write(b"".join(self.response(status)))


type Handler = Callable[[Call], Awaitable[None]]


async def work(call: Call) -> None:
    """The handler of a backend without a fault. A health check needs no slot."""
    if call.number:
        async with call.backend.slots:
            await asyncio.sleep(SLOW_PAGE_SECONDS if call.path == SLOW_PAGE else call.backend.seconds)
    call.respond()


class Backend:
    """`seconds` is the time for one request. `crashes` counts the calls of `crash`, `requests` all but checks."""

    def __init__(self, port: int, slots: int, seconds: float) -> None:
        self.port, self.seconds = port, seconds
        self.slots = asyncio.Semaphore(slots)
        self.handler: Handler = work
        self.crashes = 0
        self.requests = 0
        self._server: asyncio.Server | None = None
        self._connections: set[asyncio.StreamWriter] = set()
        self._busy: set[asyncio.StreamWriter] = set()

    @property
    def listens(self) -> bool:
        """Whether it accepts connections."""
        return self._server is not None

    @property
    def in_flight(self) -> int:
        """The requests that have a slot or wait for one."""
        return len(self._busy)

    async def start(self) -> None:
        """Accept connections."""
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self.port, backlog=1024)

    def stop(self) -> None:
        """Stop gracefully: refuse new connections, close the idle ones, and finish the requests in flight."""
        if self._server is not None:
            self._server.close()
            self._server = None
        for writer in self._connections - self._busy:
            writer.close()

    def crash(self) -> None:
        """End all connections at once, as the end of the process would."""
        self.crashes += 1
        self.stop()
        for writer in list(self._connections):
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections.add(writer)
        try:
            while self.listens:
                head = await reader.readuntil(b"\r\n\r\n")
                if length := _LENGTH.search(head):
                    await reader.readexactly(int(length[1]))
                if writer.is_closing():  # a stopped backend must not handle what it had buffered
                    break
                number = _NUMBER.search(head)
                self.requests += number is not None
                self._busy.add(writer)
                await self.handler(Call(self, head.split()[1].decode(), number[1].decode() if number else "", writer))
                self._busy.discard(writer)
        except OSError, EOFError:
            pass
        finally:
            self._busy.discard(writer)
            self._connections.discard(writer)
            writer.close()
