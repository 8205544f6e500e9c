"""A request body that is collected before a backend is picked, because the pool has `buffer_requests` or speaks
FastCGI. So a slow client does not occupy a backend.

- A body that arrives together with the head is not collected, unless the client sent chunks. The backend gets every
  collected body with a Content-Length, and without trailers.
- A complete body is kept until the response begins. So the request can be sent again, however large it is.
- If a body is larger than `buffer_requests`, or the disk is full, the backend gets the body as it arrives, as if the
  pool did not buffer. A chunked body for a FastCGI pool is the exception, because PHP needs the length. Such a body is
  always collected completely, and the request fails if the disk is full. Only `max_body` limits the size of this body,
  as for all uploads.
- `buffer_requests: auto` has no size of its own. The backend gets the body as it arrives if `buffer_space` is full, if
  the disk hangs, or if its chunks come as slowly as the messages of a live stream.
- For reloads and drains, see `collecting_uploads`. For clients that leave after their last byte, see `departed_client`.
"""

import asyncio
import errno
import re
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import UPLOAD_NOT_STORED, Outcome
from balancer.protocols.http1.message import CHUNKED
from balancer.proxy.upstream.body_buffer import MEMORY_BYTES, BodyBuffer, folder
from balancer.proxy.upstream.buffer_space import DAEMON, DISK
from balancer.proxy.upstream.client import Client
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import BackendStream
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.proxy.upstream.context import UpstreamContext
    from balancer.proxy.upstream.pool_plan import PoolPlan

log: Final = get_logger()
_unlogged: Final = LineLimit(2)  # one line for each of two events
EXPECT: Final = re.compile(rb"\r\nExpect:[^\r]*", re.IGNORECASE)
# Chunks count as a live stream after LIVE_AFTER seconds, unless they earn more time.
LIVE_AFTER: Final = 0.5
LIVE_RATE: Final = 4096  # bytes that earn one second; a poor mobile link sends more per second
LIVE_AFTER_MAX: Final = 3.0  # the longest pause, because a client may wait for an answer to a large message
TAIL_BYTES: Final = 1024 * 1024  # this much of the end of a body may wait in memory while the disk is busy
DISK_PATIENCE: Final = 5.0  # seconds for one write; a busy disk needs far less
LEAVES_WITHIN: Final = 1.0  # seconds after its last byte, for a client that wants no answer

type Callback = Callable[[], None]
type OnFailure = Callable[[Outcome, str], None]


class BufferedUpload:
    """The body of `request`, which keeps only its head. `source` is paused and resumed.

    - `lacks_length` means that the backend gets chunks, because they were not collected completely.
    - `is_auto` means that only `buffer_requests: auto` asks for the buffer.
    - `delay` is the number of seconds for which `auto` has held the request back.
    """

    __slots__ = (
        "_began",
        "_buffer",
        "_chunked",
        "_collecting",
        "_drained",
        "_end_early",
        "_length",
        "_loop",
        "_sending",
        "_source",
        "_space",
        "_taken",
        "delay",
        "is_auto",
        "lacks_length",
    )

    def __init__(self, context: UpstreamContext, request: BackendRequest, source: Client, is_auto: bool) -> None:
        self.is_auto = is_auto
        self.delay = 0.0
        self._began = monotonic()
        self._collecting = context.collecting
        self._end_early: Callback | None = None
        self._space = context.buffer_space
        self._taken = 0  # bytes of `space`
        self._buffer = BodyBuffer(context.loop)
        self._loop = context.loop
        self._source = source
        self._sending: asyncio.Task[None] | None = None
        self._chunked = request.length == CHUNKED
        self._length = request.length
        self._drained = asyncio.Event()
        self.lacks_length = False
        last = request.ended
        self._buffer.add(request.take_body(), last=last)

    @property
    def is_complete(self) -> bool:
        return self._buffer.complete

    @property
    def is_sending(self) -> bool:
        return self._sending is not None

    def add(self, content: bytes, *, last: bool) -> None:
        self._buffer.add(content, last=last)
        if self._buffer.waiting > MEMORY_BYTES and not last and not self._is_near_end():
            self._source.pause_reading()

    def _is_near_end(self) -> bool:
        """A client may reset its connection or stream after its last byte, which would destroy what is unread."""
        missing = self._length - self._buffer.size
        return self.is_auto and not self._chunked and self._buffer.waiting + missing <= TAIL_BYTES

    def allow_streaming(self, pool: PoolPlan, end_collecting: Callback) -> None:
        """Let `stream_now` call `end_collecting`, unless the backend may depend on a length that is not known yet."""
        if not (self._chunked and pool.stores_bodies):
            self._end_early = end_collecting

    def stream_now(self) -> None:
        if self._end_early is not None:
            self._end_early()

    async def collect(self, pool: PoolPlan) -> None:
        """Wait until a backend of `pool` may get the request. Raises OSError if it never may."""
        needs_all = self._chunked and pool.is_fastcgi
        if self.is_auto and not needs_all:
            await self._collect_for_auto(pool.name)
            return
        buffer = self._buffer
        while not buffer.complete:
            await buffer.more()
            if buffer.size > pool.buffer_max and not needs_all:
                return
            if buffer.waiting > MEMORY_BYTES:
                try:
                    await buffer.save()
                except OSError as error:
                    _log_not_stored(error)
                    if needs_all:
                        raise
                    return
            self._source.resume_reading()

    async def _collect_for_auto(self, pool: str) -> None:
        buffer = self._buffer
        if self._length > MEMORY_BYTES and not self._space.has_room(
            self._length
        ):  # it would only take room from others
            self._space.count_limit(pool, DAEMON)
            return
        patience = min(LIVE_AFTER + buffer.size / LIVE_RATE, LIVE_AFTER_MAX)
        while not buffer.complete:
            if self._chunked:
                patience = await self._await_chunks(patience)
            else:
                await buffer.more()
            if patience <= 0.0:
                return
            if buffer.waiting > MEMORY_BYTES and not await self._try_save(pool):
                return
            self._source.resume_reading()

    async def _await_chunks(self, seconds: float) -> float:
        """Wait at most `seconds` for more of the body. Return the seconds for the next wait, or 0 for a live stream."""
        size = self._buffer.size
        deadline = monotonic() + seconds
        try:
            async with asyncio.timeout(seconds):
                await self._buffer.more()
        except TimeoutError:
            return 0.0
        earned = (self._buffer.size - size) / LIVE_RATE
        return min(deadline - monotonic() + earned, LIVE_AFTER_MAX)

    async def _try_save(self, pool: str) -> bool:
        size = self._buffer.waiting
        if not self._space.try_take(size):
            self._space.count_limit(pool, DAEMON)
            return False
        self._taken += size
        try:
            await self._save_in_time()
        except OSError as error:
            _log_not_stored(error, events.UPLOAD_NOT_BUFFERED)
            self._space.count_limit(pool, DISK)
            return False
        return True

    async def _save_in_time(self) -> None:
        try:
            async with asyncio.timeout(DISK_PATIENCE):
                await self._buffer.save()
        except TimeoutError as error:
            raise OSError(errno.ETIMEDOUT, f"the disk has not answered for {DISK_PATIENCE:g} s") from error

    def end_collecting(self, now: float) -> None:
        self._end_early = None
        if self.is_auto:
            self.delay = now - self._began

    def is_overdue(self, now: float) -> bool:
        """Whether the request has waited for a backend so long that it would still wait if it had not been buffered."""
        waited = now - self._began - self.delay
        return waited > self.delay + LEAVES_WITHIN

    def describe(self, request: BackendRequest) -> None:
        """Adapt the head of `request` to the collected body."""
        request.replace_lines(EXPECT)  # we have already asked the client for the body
        self.lacks_length = self._chunked and not self._buffer.complete
        if self._chunked and self._buffer.complete:
            request.set_length(self._buffer.size)

    def start_sending(self, stream: BackendStream, progress: Callback, sent: Callback, failed: OnFailure) -> None:
        """Send the body at the speed of the backend, and call `progress` after each piece of a complete one. `sent` or
        `failed` follows, unless the stream closes first.
        """
        self._collecting.discard(self)
        self._sending = self._loop.create_task(self._send(stream, progress, sent, failed))

    async def _send(self, stream: BackendStream, progress: Callback, sent: Callback, failed: OnFailure) -> None:
        buffer = self._buffer
        try:
            async for piece in buffer.pieces():
                while stream.congested:
                    self._drained.clear()
                    await self._drained.wait()
                if stream.closed:
                    return
                if piece:
                    stream.send_data(piece)
                if buffer.complete:
                    progress()
                elif not stream.congested:
                    self._source.resume_reading()
        except OSError as error:
            _log_not_stored(error)
            self._sending = None
            failed(UPLOAD_NOT_STORED, str(error))
            return
        if not stream.closed:
            stream.send_end(b"", b"")
            self._sending = None
            sent()

    def stop_sending(self) -> None:
        if self._sending is not None:
            self._sending.cancel()
            self._sending = None

    def backend_caught_up(self) -> None:
        self._drained.set()

    def close(self) -> None:
        self.stop_sending()
        self._end_early = None
        self._collecting.discard(self)
        self._buffer.close(partial(self._space.give_back, self._taken))


def _log_not_stored(error: OSError, event: str = events.UPLOAD_NOT_STORED) -> None:
    unlogged = _unlogged.admit(event, monotonic())
    if unlogged is not None:
        log.warning(event, folder=folder(), error=str(error), unlogged=unlogged)
