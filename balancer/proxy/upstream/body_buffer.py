"""A request body that is collected before a backend gets it: first in memory, then in a temporary file. Buffered
responses use the same files and threads.

Invariant: only threads of this module touch the disk, never the event loop. Each file has one operation at a time.

The file has no name, so the kernel deletes it when it is closed, even if the process is killed.
"""

import asyncio
import errno
import os
import tempfile
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from threading import Lock
from typing import IO

from balancer.proxy.upstream.buffer_directory import folder, usable_bytes

MEMORY_BYTES = 64 * 1024  # bytes of a body that stay in memory; most forms fit, and 10,000 bodies need 640 MB
PIECE_BYTES = 256 * 1024  # bytes per read from the disk; the event loop reads the same amount from a socket

# This module has its own thread pool, so a hanging disk cannot block the default pool, which reloads need. The threads
# start when they are needed.
THREADS = ThreadPoolExecutor(4, "bodies")


class TemporaryFile:
    """A file without a name. All methods but `delete` may wait for the disk, so only threads call them. They raise
    OSError.
    """

    def __init__(self) -> None:
        # Without the lock, `close` could run during an operation. The descriptor could then be reused for another file,
        # and the operation would change that file.
        self._lock = Lock()
        self._file: IO[bytes] | None = None
        self._closed = False

    def append(self, data: bytes) -> None:
        with self._lock:
            if self._closed:
                return
            file = self._with_room_for(len(data))
            view = memoryview(data)
            while view:
                view = view[file.write(view) :]

    def write_blocks(self, offsets: Sequence[int], data: bytes, growth: int) -> None:
        """Write an equal part of `data` at each offset. This makes the file `growth` bytes longer."""
        size = len(data) // len(offsets)
        with self._lock:
            if self._closed:
                return
            descriptor = self._with_room_for(growth).fileno()
            for number, offset in enumerate(offsets):
                rest = memoryview(data)[number * size : (number + 1) * size]
                while rest:
                    rest = rest[os.pwrite(descriptor, rest, offset + size - len(rest)) :]

    def _with_room_for(self, size: int) -> IO[bytes]:
        if self._file is None:
            self._file = tempfile.TemporaryFile(buffering=0, dir=folder())  # noqa: SIM115
        if size and size > usable_bytes(os.fstatvfs(self._file.fileno())):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return self._file

    def read(self, start: int, size: int) -> bytes:
        """Return at most `size` bytes from `start`."""
        with self._lock:
            data = b"" if self._file is None or self._closed else os.pread(self._file.fileno(), size, start)
            if not data:
                raise OSError(errno.EIO, "the temporary file is too short")
            return data

    def read_blocks(self, offsets: Sequence[int], size: int) -> bytes:
        data = b"".join([self.read(offset, size) for offset in offsets])
        if len(data) < size * len(offsets):
            raise OSError(errno.EIO, "the temporary file is too short")
        return data

    def delete(self, loop: asyncio.AbstractEventLoop, then: Callable[[], None]) -> None:
        """A thread does it, because freeing a large file takes time. Then `loop` calls `then`."""
        loop.run_in_executor(THREADS, self._close).add_done_callback(lambda _: then())

    def _close(self) -> None:
        with self._lock:
            self._closed = True
            if self._file is not None:
                self._file.close()


class BodyBuffer:
    """The body of one request. `size` counts its bytes so far. `complete` means that the client has sent all of them.

    `waiting` is the number of bytes in memory. While this number is too high, the owner of the buffer stops reading
    from the client.
    """

    __slots__ = ("_changed", "_file", "_loop", "_memory", "_saved", "complete", "size")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._file: TemporaryFile | None = None
        self._saved = 0
        self._memory = bytearray()
        self._changed = asyncio.Event()
        self.size = 0
        self.complete = False

    @property
    def waiting(self) -> int:
        return len(self._memory)

    def add(self, content: bytes, *, last: bool) -> None:
        """Add a part of the body. `last` means that the body ends with this part."""
        self._memory += content
        self.size += len(content)
        self.complete = last
        self._changed.set()

    async def more(self) -> None:
        """Wait for the next part of the body. If a part was added since the last call, return at once."""
        await self._changed.wait()
        self._changed.clear()

    async def save(self) -> None:
        """Move the content from memory to the disk. If this raises OSError, the content stays in memory."""
        content = bytes(self._memory)
        if self._file is None:
            self._file = TemporaryFile()
        await self._loop.run_in_executor(THREADS, self._file.append, content)
        self._saved += len(content)
        del self._memory[: len(content)]

    async def pieces(self) -> AsyncIterator[bytes]:
        """Yield the body in pieces. Raises OSError.

        A complete body is kept for another attempt. If the body is not complete yet, the part in memory is dropped
        after it was yielded, and the rest follows as it arrives.
        """
        start = 0
        while start < self._saved and self._file is not None:
            size = min(PIECE_BYTES, self._saved - start)
            piece = await self._loop.run_in_executor(THREADS, self._file.read, start, size)
            start += len(piece)
            yield piece
        if self.complete:
            yield bytes(self._memory)
            return
        while self._memory or not self.complete:
            piece = bytes(self._memory)
            self._memory.clear()
            if piece:
                yield piece
            else:
                await self.more()

    def close(self, then: Callable[[], None] = lambda: None) -> None:
        """Delete the file, if there is one, and then call `then`."""
        if self._file is not None:
            self._file.delete(self._loop, then)
            self._file = None
