"""Sends the content of a file as the body of a response.

A large file goes through `Sendfile` if nothing needs to see its bytes. Otherwise it is read one piece after the other,
so each client needs memory for only one piece. All clients share the file's descriptor.

Invariant: the last byte of each range waits for a check that the file still has it. Otherwise the response is cut.
"""

import asyncio
import os
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer.errors import UPSTREAM_TRUNCATED
from balancer.protocols.http1.ranges import Span
from balancer.proxy.files.disk.stored_file import IN_MEMORY_MAX
from balancer.proxy.files.disk.threads import FileThreads
from balancer.proxy.upstream.local_stream import PIECE, LocalStream, piece_for
from balancer.transport.sockets.sendfile import Sendfile, sendfile_to

if TYPE_CHECKING:
    from balancer.proxy.files.file_responses import FileResponse
    from balancer.transport.scheduling.timers import TimerWheel

# The maximum size of a body that is sent in one write with the head. All data of a write stays in memory until the
# client has received it, so larger bodies are sent in pieces.
FIRST_MAX: Final = 64 * 1024


class FileStream(LocalStream):
    """`_parts` are the literal bytes and the ranges of the file that are still to be sent."""

    __slots__ = ("_busy", "_file", "_last_byte", "_parts", "_sendfile", "_threads", "_zero_copy")

    def __init__(
        self, wheel: TimerWheel, threads: FileThreads, response: FileResponse, zero_copy: bool = False
    ) -> None:
        super().__init__(wheel)
        self._zero_copy = zero_copy
        self._threads = threads
        self._file = file = response.file
        self._parts: deque[bytes | Span] = deque(response.parts)
        first, content = b"", file.content
        if content is not None and response.head.length <= FIRST_MAX:
            first = b"".join([content[slice(*part)] if isinstance(part, tuple) else part for part in self._parts])
            self._parts.clear()
        self.prepare(response.head, first)
        self._busy = False  # whether a thread has the file
        self._sendfile: Sendfile | None = None
        self._last_byte = b""  # of the range that `_sendfile` is sending
        threads.hold(file)

    def free(self) -> None:
        if self._sendfile is not None:
            self._sendfile.cancel()
        if not self._busy:  # otherwise the thread still needs the file
            self._threads.release(self._file)

    def produce(self) -> None:
        if not self._busy:
            asyncio.get_running_loop().call_soon(self._send_next)

    def _send_next(self) -> None:
        if not self.is_wanted or self._busy or not self._parts:
            return
        part = self._parts.popleft()
        if isinstance(part, tuple):
            start, end = part
            content = self._file.content
            if content is None and self._send_directly(start, end):
                return
            # A whole file in memory is shared among its clients. Any other part is a copy.
            is_shared = content is not None and end - start == len(content) <= IN_MEMORY_MAX
            stop = start + piece_for(self.receiver)
            if not is_shared and stop < end:
                self._parts.appendleft((stop, end))
                end = stop
            if content is None:
                self._read(start, end)
                return
            part = content if is_shared else content[start:end]  # in compiled code, a whole slice is a copy too
        self.deliver(part)
        self.produce()

    def _send_directly(self, start: int, end: int) -> bool:
        if self._sendfile is None and end - start > PIECE and self.receiver is not None:
            self._sendfile = sendfile_to(self.receiver.splice_target(), self._zero_copy)
        if self._sendfile is not None:
            self._busy = self._sendfile.begin(end - 1 - start)
        if self._busy:
            send = partial(self._send_in_thread, start, end)
            self._threads.run(send, partial(self._was_sent, start, end), self._file.device)
        return self._busy

    def _send_in_thread(self, start: int, end: int) -> int:
        assert self._sendfile is not None
        if self._file.is_local and not self._last_byte:  # saves a second way through a thread
            self._last_byte = os.pread(self._file.descriptor, 1, end - 1)
        return self._sendfile.send(self._file.descriptor, start)

    def _was_sent(self, start: int, end: int, sent: int | None, error: OSError | None) -> None:
        assert self._sendfile is not None
        size = sent or 0
        self._sendfile.end(size, error)
        self._busy = False
        if self.closed:
            self._threads.release(self._file)
            return
        self._parts.appendleft((start + size, end))
        self.note_spliced(size)
        self._send_next()

    def _read(self, start: int, stop: int) -> None:
        last, self._last_byte = self._last_byte, b""
        if last and stop - start == 1 and _local_size(self._file.descriptor) >= stop:
            self._was_read(start, stop, last, None)
            return
        self._busy = True
        read = partial(os.pread, self._file.descriptor, stop - start, start)
        self._threads.run(read, partial(self._was_read, start, stop), self._file.device)

    def _was_read(self, start: int, stop: int, data: bytes | None, error: OSError | None) -> None:
        self._busy = False
        if self.closed:
            self._threads.release(self._file)
        elif error is not None:
            self.fail(UPSTREAM_TRUNCATED, f"cannot read the file: {error}")
        elif not data:
            self.fail(UPSTREAM_TRUNCATED, "the file became shorter while it was sent")
        else:
            if len(data) < stop - start:
                self._parts.appendleft((start + len(data), stop))
            self._parts.appendleft(data)
            self._send_next()


def _local_size(descriptor: int) -> int:
    """A local file system has the size of an open file in memory."""
    try:
        return os.fstat(descriptor).st_size
    except OSError:
        return 0  # the read that follows reports the error
