"""Backends with a small capacity, and crowds of clients that overload them. All run in one thread.

Like most application servers, the backends finish a request even if its client has left.
"""

import asyncio
import threading
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import count
from typing import Any

THREADS = 2  # of a backend
WORK = 0.04  # seconds for a page, so a backend serves 50 pages per second
CROWD_SECONDS = 300  # a crowd that nobody stops ends after this time
_STREAM_HEADS = {
    b"/socket": b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
    b"/events": b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n",
    b"/lines": b"HTTP/1.1 200 OK\r\nContent-Type: application/x-ndjson\r\nTransfer-Encoding: chunked\r\n\r\n",
}
_OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


class Backend:
    """Has the streams /socket, /events and /lines, and /poll?SECONDS, which needs no thread. Any other path is a page.

    `pages` is the number of pages that are not answered yet, and `most_pages` its maximum.
    """

    def __init__(self) -> None:
        self.address = ""
        self.work = WORK
        self.pages = self.most_pages = self.answered = 0
        self._threads = asyncio.Semaphore(THREADS)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError, asyncio.IncompleteReadError, asyncio.CancelledError):
            while True:
                path, _, query = (await reader.readuntil(b"\r\n\r\n")).split(b" ")[1].partition(b"?")
                if path in _STREAM_HEADS:
                    writer.write(_STREAM_HEADS[path])
                    while not reader.at_eof() and not writer.is_closing():
                        writer.write(b"1\r\n\n\r\n")
                        await asyncio.sleep(0.3)
                    return
                await (asyncio.sleep(float(query)) if path == b"/poll" else self._page())
                writer.write(_OK)

    async def _page(self) -> None:
        self.pages += 1
        self.most_pages = max(self.most_pages, self.pages)
        async with self._threads:
            await asyncio.sleep(self.work)
        self.pages -= 1
        self.answered += 1


@dataclass
class Crowd:
    """Sends `rate` requests per second from the `sources` in turn. A client leaves after `patience` seconds.

    `statuses` counts the responses, and has 0 for the clients that got none.
    """

    rate: float
    patience: float = 0.6
    target: str = "/page"
    sources: tuple[str, ...] = tuple(f"127.0.0.{number}" for number in range(10, 41))
    fields: str = ""
    statuses: Counter[int] = field(default_factory=Counter)
    is_stopped: bool = False

    async def run(self, address: tuple[str, int]) -> None:
        async with asyncio.TaskGroup() as visits:
            loop = asyncio.get_running_loop()
            due, end = loop.time(), loop.time() + CROWD_SECONDS
            for number in count():
                if self.is_stopped or due > end:
                    return
                visits.create_task(self._visit(address, self.sources[number % len(self.sources)]))
                due = max(due + 1 / self.rate, loop.time() - 0.1)  # no burst follows a stall of the machine
                await asyncio.sleep(due - loop.time())

    async def _visit(self, address: tuple[str, int], source: str) -> None:
        status = 0
        with suppress(OSError, asyncio.IncompleteReadError):  # includes TimeoutError
            async with asyncio.timeout(self.patience):
                reader, writer = await asyncio.open_connection(*address, local_addr=(source, 0))
                with closing(writer):
                    writer.write(f"GET {self.target} HTTP/1.1\r\nHost: a\r\n{self.fields}\r\n".encode())
                    status = int((await reader.readuntil(b"\r\n\r\n"))[9:12])
        self.statuses[status] += 1


class CrowdedSite:
    def __init__(self, backends: int) -> None:
        self.backends = [Backend() for _ in range(backends)]
        self._started = threading.Event()
        self._crowds: list[Any] = []
        self._thread = threading.Thread(target=asyncio.run, args=[self._serve()], daemon=True)
        self._thread.start()
        self._started.wait()

    async def _serve(self) -> None:
        self._loop, self._closed = asyncio.get_running_loop(), asyncio.Event()
        servers = [await asyncio.start_server(each.serve, "127.0.0.1", 0, backlog=1024) for each in self.backends]
        for backend, server in zip(self.backends, servers, strict=True):
            backend.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        self._started.set()
        await self._closed.wait()
        for server in servers:
            server.close()

    def send(self, crowd: Crowd, address: tuple[str, int]) -> Crowd:
        self._crowds.append(asyncio.run_coroutine_threadsafe(crowd.run(address), self._loop))
        return crowd

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._closed.set)
        self._thread.join()
