"""Sends the content of a file as the body of a response. A `FileSource` acts like a backend connection.

Threads read large files, one piece after the other. So each client needs memory for only one piece. All clients share
the file's descriptor.
"""

import asyncio
import os
from collections import deque
from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer.errors import UPSTREAM_TRUNCATED
from balancer.protocols.http1.ranges import Span
from balancer.proxy.files.disk.stored_file import StoredFile
from balancer.proxy.files.disk.threads import FileThreads
from balancer.proxy.upstream.local_source import PIECE, LocalSource
from balancer.proxy.upstream.upstream import IN_BODY

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.files.file_responses import FileResponse

# The maximum size of a body that is sent in one write with the head. All data of a write stays in memory until the
# client has received it, so larger bodies are sent in pieces.
FIRST_MAX: Final = 64 * 1024


class FileSource(LocalSource):
    """The body of one response. `parts` are literal bytes and ranges of `file`, in the order in which they are sent."""

    __slots__ = ("_busy", "_file", "_parts", "_threads")

    def __init__(
        self, exchange: "Exchange", threads: FileThreads, file: StoredFile, parts: Iterable[bytes | Span]
    ) -> None:
        super().__init__(exchange)
        self._threads = threads
        self._file = file
        self._parts = deque(parts)
        self._busy = False  # whether a thread is reading
        threads.hold(file)

    def release(self, exchange: "Exchange") -> None:
        if not self._busy:  # otherwise the thread still needs the file
            self._threads.release(self._file)

    def go_on(self) -> None:
        if not self._busy:
            asyncio.get_running_loop().call_soon(self._send_next)

    def _send_next(self) -> None:
        exchange = self.exchange
        if exchange is None or self._busy or not self.reading or not self._parts or self.state != IN_BODY:
            return
        part = self._parts.popleft()
        if isinstance(part, tuple):
            start, end = part
            if self._file.content is None:
                stop = min(start + PIECE, end)
                if stop < end:
                    self._parts.appendleft((stop, end))
                self._read(start, stop)
                return
            part = self._file.content[start:end]  # a slice of the whole content copies nothing
        exchange.response_data(part, 0)
        self.go_on()

    def _read(self, start: int, stop: int) -> None:
        self._busy = True
        read = partial(os.pread, self._file.descriptor, stop - start, start)
        self._threads.run(read, partial(self._was_read, start, stop))

    def _was_read(self, start: int, stop: int, data: bytes | None, error: OSError | None) -> None:
        self._busy = False
        exchange = self.exchange
        if exchange is None:
            self._threads.release(self._file)
        elif error is not None:
            exchange.fail(UPSTREAM_TRUNCATED, f"cannot read the file: {error}")
        elif not data:
            exchange.fail(UPSTREAM_TRUNCATED, "the file became shorter while it was sent")
        else:
            if len(data) < stop - start:
                self._parts.appendleft((start + len(data), stop))
            self._parts.appendleft(data)
            self._send_next()


def send_file(exchange: "Exchange", response: "FileResponse") -> None:
    """Answer a request with a file."""
    file, parts, first = response.file, response.parts, b""
    if file.content is not None and response.head.length <= FIRST_MAX:
        content = file.content
        first = b"".join([content[slice(*part)] if isinstance(part, tuple) else part for part in parts])
        parts = ()
    exchange.answer(FileSource(exchange, exchange.server.files.threads, file, parts), response.head, first)
