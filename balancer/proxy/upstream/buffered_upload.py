"""A request body that is collected before a backend is picked. So a slow client does not occupy a backend, and a body
of unknown length gets a Content-Length.

Invariant: no limit and no delay sends chunks to a server that may need the length. Django, for example, would read an
empty body, and answer 200. Such a request waits for the end of its body, or fails.

- With `buffer_requests: auto`, a server that reads chunks gets them as a stream after STREAM_AFTER seconds, or when
  they reach a limit. It also gets the chunks of a body with trailers. `server_probes` finds out which servers do.
- A body with a Content-Length is streamed when it reaches a limit.
- A complete body is kept until the response begins. So the request can be sent again, however large it is.
- For reloads and drains, see `collecting_uploads`. For clients that leave after their last byte, see `departed_client`.
"""

import asyncio
import errno
import math
import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import UPLOAD_NOT_STORED, Outcome
from balancer.protocols.http1.message import CHUNKED
from balancer.proxy.upstream.body_buffer import MEMORY_BYTES, BodyBuffer
from balancer.proxy.upstream.buffer_directory import folder
from balancer.proxy.upstream.buffer_space import DAEMON, DISK
from balancer.proxy.upstream.client import Client
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.server_probes import ANSWER_WITHIN, are_known_to_read_chunks
from balancer.proxy.upstream.stream import BackendStream
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.proxy.upstream.context import UpstreamContext
    from balancer.proxy.upstream.pool_plan import PoolPlan

log: Final = get_logger()
EXPECT: Final = re.compile(rb"\r\nExpect:[^\r]*", re.IGNORECASE)
STREAM_AFTER: Final = 5.0  # seconds; most bodies end sooner, and a live stream can bear this delay
PROBE_AFTER: Final = STREAM_AFTER - ANSWER_WITHIN - 0.5
DECIDE_EVERY: Final = 1.0  # seconds, while the server is not known to read chunks
SPACE_SHARE: Final = 0.25  # of `buffer_space`, for chunks that could also be streamed
TAIL_BYTES: Final = 1024 * 1024  # this much of the end of a body may wait in memory while the disk is busy
DISK_PATIENCE: Final = 5.0  # seconds for one write; a busy disk needs far less
DISK_PATIENCE_MAX: Final = 60.0  # if the request would otherwise fail
LEAVES_WITHIN: Final = 1.0  # seconds after its last byte, for a client that wants no answer

type Callback = Callable[[], None]
type OnFailure = Callable[[Outcome, str], None]


class SpaceFullError(OSError):
    """The body does not fit into `buffer_space`."""


class BufferedUpload:
    """The body of `request`, which keeps only its head. `source` is paused and resumed.

    - `is_auto` means that only `buffer_requests: auto` asks for the buffer.
    - `delay` is the number of seconds for which `auto` has held the request back.
    """

    __slots__ = (
        "_began",
        "_buffer",
        "_chunked",
        "_collecting",
        "_delay_lines",
        "_drained",
        "_end_early",
        "_keeps_chunks",
        "_length",
        "_lines",
        "_loop",
        "_pool",
        "_probes",
        "_sending",
        "_source",
        "_space",
        "_taken",
        "_trailers",
        "delay",
        "is_auto",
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
        self._lines = context.upload_lines
        self._delay_lines = context.delay_lines
        self._probes = context.server_probes
        self._pool: PoolPlan | None = None  # the last one for which the body was collected
        self._trailers = request.trailers
        self._keeps_chunks = False  # for the sake of the trailers, even if the body is complete
        last = request.ended
        self._buffer.add(request.take_body(), last=last)

    @property
    def is_complete(self) -> bool:
        return self._buffer.complete

    @property
    def is_sending(self) -> bool:
        return self._sending is not None

    def add(self, content: bytes, trailers: bytes, *, last: bool) -> None:
        self._trailers = trailers
        self._buffer.add(content, last=last)
        if self._buffer.waiting > MEMORY_BYTES and not last and not self._is_near_end():
            self._source.pause_reading()

    def _is_near_end(self) -> bool:
        """A client may reset its connection or stream after its last byte, which would destroy what is unread."""
        missing = self._length - self._buffer.size
        return self.is_auto and not self._chunked and self._buffer.waiting + missing <= TAIL_BYTES

    def must_wait_for(self, pool: PoolPlan) -> bool:
        """Whether `collect` must run before a backend of `pool` gets the request. A fallback pool may need the length
        of chunks that the first pool would have got as a stream.
        """
        if not self._chunked:
            return self._pool is None and not self._buffer.complete
        may_keep_trailers = bool(self._trailers) and not pool.stores_bodies
        return pool is not self._pool and (not self._buffer.complete or may_keep_trailers)

    def begin_collecting(self, pool: PoolPlan, end_collecting: Callback) -> None:
        """`stream_now` may call `end_collecting`."""
        self._pool = pool
        self._keeps_chunks = False
        self._end_early = None if self._chunked else end_collecting

    def stream_now(self) -> None:
        if self._end_early is not None:
            self._end_early()

    async def collect(self, pool: PoolPlan, request: BackendRequest) -> None:
        """Wait until a backend of `pool` may get `request`. Raises OSError if it never may."""
        if self._chunked:
            await self._collect_chunks(pool, request)
            self._keeps_chunks = bool(self._trailers) and await self._may_stream(pool, request)
        else:
            await self._collect_with_length(pool)

    async def _collect_with_length(self, pool: PoolPlan) -> None:
        if self._length > max(MEMORY_BYTES, pool.buffer_max) and not self._space.has_room(self._length):
            self._space.count_limit(pool.name, DAEMON)  # it would only take room from others
            return
        while not self._buffer.complete:
            await self._buffer.more()
            try:
                await self._save(pool, DISK_PATIENCE)
            except OSError as error:
                self._log_not_stored(error, events.UPLOAD_NOT_BUFFERED)
                return

    async def _collect_chunks(self, pool: PoolPlan, request: BackendRequest) -> None:
        buffer = self._buffer
        stream_at = self._began + STREAM_AFTER
        decide_at = math.inf if pool.stores_bodies else self._began + PROBE_AFTER
        is_large = False
        while not buffer.complete:
            await self._more_until(decide_at)
            if not await self._try_save_chunks(pool, request):
                return
            if not is_large and buffer.size >= self._space.size * SPACE_SHARE:
                is_large = True
                stream_at = decide_at = 0.0
            if buffer.complete or monotonic() < decide_at:
                continue
            if not await self._may_stream(pool, request):
                decide_at = monotonic() + DECIDE_EVERY
            elif monotonic() < stream_at:
                decide_at = stream_at
            else:
                self._report_streaming(pool.name, is_large=is_large)
                return

    async def _may_stream(self, pool: PoolPlan, request: BackendRequest) -> bool:
        return not pool.stores_bodies and await self._probes.can_read_chunks(pool.state, request)

    async def _more_until(self, deadline: float) -> None:
        # The event loop rounds its timers to milliseconds. An early one would make the caller spin.
        seconds = None if deadline == math.inf else deadline - monotonic() + 0.001
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._buffer.more()

    async def _try_save_chunks(self, pool: PoolPlan, request: BackendRequest) -> bool:
        """Return False if the backend gets the body without the disk. Raises OSError if it cannot."""
        if self._buffer.waiting <= MEMORY_BYTES:
            self._source.resume_reading()
            return True
        has_choice = not pool.stores_bodies and are_known_to_read_chunks(pool.state)
        try:
            await self._save(pool, DISK_PATIENCE if has_choice else DISK_PATIENCE_MAX)
        except OSError as error:
            if await self._may_stream(pool, request) or self._buffer.complete:
                self._log_not_stored(error, events.UPLOAD_NOT_BUFFERED)
                return False
            self._log_not_stored(error)
            raise
        return True

    async def _save(self, pool: PoolPlan, patience: float) -> None:
        """Move the content to the disk if the memory is full, and read on. Raises OSError."""
        if self._buffer.waiting > MEMORY_BYTES:
            self._take_space(pool)
            try:
                await self._save_within(patience)
            except OSError:
                self._space.count_limit(pool.name, DISK)
                raise
        self._source.resume_reading()

    def _take_space(self, pool: PoolPlan) -> None:
        """The bytes up to a written size do not count for `buffer_space`."""
        missing = self._buffer.size - pool.buffer_max - self._taken
        if missing <= 0:
            return
        if not self._space.try_take(missing):
            self._space.count_limit(pool.name, DAEMON)
            raise SpaceFullError("`buffer_space` is full")
        self._taken += missing

    async def _save_within(self, seconds: float) -> None:
        try:
            async with asyncio.timeout(seconds):
                await self._buffer.save()
        except TimeoutError as error:
            raise OSError(errno.ETIMEDOUT, f"the disk has not answered for {seconds:g} s") from error

    def _report_streaming(self, pool: str, *, is_large: bool) -> None:
        if is_large:
            self._space.count_limit(pool, DAEMON)
        elif (unlogged := self._delay_lines.admit(pool, monotonic())) is not None:
            log.info(events.UPLOAD_DELAYED, pool=pool, unlogged=unlogged)

    def end_collecting(self, now: float) -> None:
        self._end_early = None
        if self.is_auto:
            self.delay = now - self._began

    def is_overdue(self, now: float) -> bool:
        """Whether the request has waited for a backend so long that it would still wait if it had not been buffered."""
        waited = now - self._began - self.delay
        return waited > self.delay + LEAVES_WITHIN

    def describe(self, request: BackendRequest, pool: PoolPlan) -> None:
        """Adapt the head of `request` for `pool` to the collected body."""
        request.replace_lines(EXPECT)  # we have already asked the client for the body
        keeps_chunks = self._keeps_chunks and pool is self._pool
        if self._chunked and self._buffer.complete and not keeps_chunks:
            self._trailers = b""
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
            self._log_not_stored(error)
            self._sending = None
            failed(UPLOAD_NOT_STORED, str(error))
            return
        if not stream.closed:
            stream.send_end(b"", self._trailers)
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

    def _log_not_stored(self, error: OSError, event: str = events.UPLOAD_NOT_STORED) -> None:
        if isinstance(error, SpaceFullError) and event == events.UPLOAD_NOT_BUFFERED:  # a limit that costs no request
            return
        unlogged = self._lines.admit(event, monotonic())
        if unlogged is not None:
            log.warning(event, folder=folder(), error=str(error), unlogged=unlogged)
