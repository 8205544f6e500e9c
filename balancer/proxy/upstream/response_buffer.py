"""The part of a response that waits for a slow client: a queue of bytes in a temporary file.

    take <-- loaded <-- blocks in the file <-- writing <-- memory <-- add

The file consists of blocks, and a block that was read is written again. So a file that cannot grow still takes as much
from the backend as the client reads.

Memory has room for one block. A few buffers of a worker are *wide*, and take a whole read, which fills them faster.

Invariant: bytes leave the memory only when they are in the file. So a failed write loses nothing.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from balancer.clock import monotonic
from balancer.proxy.upstream.body_buffer import PIECE_BYTES, THREADS, TemporaryFile
from balancer.proxy.upstream.buffer_directory import folder
from balancer.proxy.upstream.buffer_space import DAEMON, DISK, RESPONSE, BufferSpace
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger

log: Final = get_logger()
_unlogged: Final = LineLimit(1)

BLOCK: Final = 32 * 1024  # bytes; with what waits in the transport, a slow client stays below 256 KiB


class ResponseBuffer:
    """`size` is the number of waiting bytes. `error` is set if a part of them is lost.

    The file has at most `limit` bytes. Call `space.try_begin_response` first, and `close` at the end.
    """

    __slots__ = (
        "_blocks",
        "_changed",
        "_file",
        "_file_size",
        "_free",
        "_is_reading",
        "_is_wide",
        "_is_writable",
        "_is_writing",
        "_limit",
        "_loaded",
        "_loop",
        "_memory",
        "_pool",
        "_reached",
        "_space",
        "_writing",
        "error",
        "size",
    )

    def __init__(self, loop: asyncio.AbstractEventLoop, space: BufferSpace, pool: str, limit: int) -> None:
        self._loop = loop
        self._space = space
        self._pool = pool
        self._limit = limit
        self._changed: Callable[[], None] | None = None
        self._file = TemporaryFile()
        self._file_size = 0  # as counted in `space`
        self._blocks: deque[int] = deque()  # the offsets of the blocks with content, in order
        self._free: list[int] = []
        self._memory = bytearray()
        self._writing = b""  # what a thread is writing, unless the client has got it meanwhile
        self._loaded = b""
        self._is_reading = False
        self._is_writing = False
        self._is_writable = True
        self._is_wide = False
        self._reached: set[str] = set()  # the limits that were counted
        self.size = 0
        self.error = ""

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed` after each operation of the disk, until `close`."""
        self._changed = changed

    @property
    def has_room(self) -> bool:
        return len(self._writing) + len(self._memory) < BLOCK

    def room(self) -> int:
        """Return how many bytes the next `add` should bring at most."""
        if not self._is_wide and not self._reached:
            self._is_wide = self._space.try_widen()
        return (PIECE_BYTES if self._is_wide else BLOCK) - len(self._writing) - len(self._memory)

    def end_input(self) -> None:
        """No `add` follows."""
        if self._is_wide:
            self._is_wide = False
            self._space.end_wide()

    # Writing.

    def add(self, content: bytes) -> None:
        self._memory += content
        self.size += len(content)
        self._write()

    def _write(self) -> None:
        if self._is_writing or not self._is_writable or len(self._memory) < BLOCK:
            return
        if not self._space.has_turn():
            self._is_writing = True
            self._space.await_turn(self._take_turn)
            return
        size_before = self._file_size
        offsets: list[int] = []
        while len(offsets) < len(self._memory) // BLOCK and (self._free or self._try_grow()):
            offsets.append(self._free.pop())
        if not offsets:
            return
        self._is_writing = True
        self._space.begin_write()
        size = len(offsets) * BLOCK
        self._writing = content = bytes(memoryview(self._memory)[:size])
        self._memory = self._memory[size:]
        growth = self._file_size - size_before
        writing = self._loop.run_in_executor(THREADS, self._file.write_blocks, offsets, content, growth)
        writing.add_done_callback(partial(self._was_written, offsets, growth))

    def _take_turn(self) -> None:
        self._is_writing = False
        if self._changed is not None:
            self._write()

    def _try_grow(self) -> bool:
        if DISK in self._reached:
            return False
        if self._file_size + BLOCK > self._limit:
            self._count_limit(RESPONSE)
            return False
        if not self._space.try_take(BLOCK):
            self._count_limit(DAEMON)
            return False
        self._free.append(self._file_size)
        self._file_size += BLOCK
        return True

    def _was_written(self, offsets: list[int], growth: int, writing: asyncio.Future[None]) -> None:
        if writing.cancelled():  # the worker ends
            return
        error = writing.exception()
        self._space.end_write()
        self._is_writing = False
        if self._changed is None:
            return
        content, self._writing = self._writing, b""
        if error is not None:
            self._memory[:0] = content
            self._give_up_growing(offsets, growth, error)
        elif not content:
            self._free += offsets
        else:
            self._blocks += offsets
            self._space.count_stored(self._pool, len(offsets) * BLOCK)
        self._write()
        self._changed()

    def _give_up_growing(self, offsets: list[int], growth: int, error: BaseException) -> None:
        """On a full disk, the old blocks can usually be written again. If that has failed, too, stop writing."""
        self._is_writable = growth > 0
        self._file_size -= growth
        self._space.give_back(growth)
        self._free += [offset for offset in offsets if offset < self._file_size]
        self._count_limit(DISK)
        unlogged = _unlogged.admit(None, monotonic())
        if unlogged is not None:
            log.warning(events.RESPONSE_NOT_STORED, folder=folder(), error=str(error), unlogged=unlogged)

    def _count_limit(self, limit: str) -> None:
        if limit not in self._reached:
            self._reached.add(limit)
            self._space.count_limit(self._pool, limit)

    # Reading.

    def take(self, most: int) -> bytes:
        """Return the next piece, or b"" if there is none yet. A read from the file has `most` bytes, or one block."""
        piece = self._loaded
        self._loaded = b""
        if not piece and not self._is_reading:
            if self._blocks:
                self._read(max(most // BLOCK, 1))
            else:
                piece = self._writing + self._memory
                self._writing = b""
                self._memory.clear()
        self.size -= len(piece)
        return piece

    def _read(self, most: int) -> None:
        self._is_reading = True
        offsets = [self._blocks.popleft() for _ in range(min(most, len(self._blocks)))]
        reading = self._loop.run_in_executor(THREADS, self._file.read_blocks, offsets, BLOCK)
        reading.add_done_callback(partial(self._was_read, offsets))

    def _was_read(self, offsets: list[int], reading: asyncio.Future[bytes]) -> None:
        if reading.cancelled():
            return
        error = reading.exception()
        if self._changed is None:
            return
        if error is not None:
            self.error = f"cannot read the temporary file: {error!r}"
        else:
            self._is_reading = False
            self._loaded = reading.result()
            self._free += offsets
            self._write()
        self._changed()

    def close(self) -> None:
        self._changed = None
        self._memory.clear()  # this object may still wait for its turn
        self.end_input()
        self._space.end_response()
        if self._file_size or DISK in self._reached:  # otherwise nothing has opened the file
            self._file.delete(self._loop, partial(self._space.give_back, self._file_size))
