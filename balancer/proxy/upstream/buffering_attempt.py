"""Attempts for requests whose body is collected before a backend is picked, because the pool has `buffer_requests` or
speaks FastCGI. So a slow client does not occupy a backend.

- A body that arrives together with the head is not collected, unless the client sent chunks. The backend gets every
  collected body with a Content-Length.
- A complete body is kept until the response begins. So the request can be sent again, however large it is.
- If a body is larger than `buffer_requests`, or the disk is full, the backend gets the body as it arrives, as if the
  pool did not buffer. A chunked body for a FastCGI pool is the exception, because PHP needs the length. Such a body is
  always collected completely, and the request fails if the disk is full. Only `max_body` limits the size of this body,
  as for all uploads.
"""

import asyncio
import re
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import POOL_DOWN, UPLOAD_NOT_STORED, Outcome
from balancer.protocols.http1.framing import LAST_CHUNK, ChunkedDecoder, encode_chunk
from balancer.protocols.http1.message import CHUNKED
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.body_buffer import MEMORY_BYTES, BodyBuffer, folder
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.telemetry.request_record import UPLOAD

if TYPE_CHECKING:
    from balancer.balancing.backend import BackendState
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.pool_plan import Destination, PoolPlan
    from balancer.proxy.upstream.upstream import Upstream
    from balancer.proxy.worker_context import WorkerContext

log: Final = get_logger()
_unlogged: Final = LineLimit(1)
_CHUNKS: Final = b"\r\nTransfer-Encoding: chunked"
_expect_lines: Final = re.compile(rb"\r\nExpect:[^\r]*", re.IGNORECASE)


class BufferingAttempt(Attempt):
    """The attempts of an exchange whose route leads to a pool that collects bodies.

    `_buffer` has the body, from the call of `first` until the exchange ends. `_pouring` is the task that sends the
    body. `_poured` means that the backend has got the whole body.
    """

    __slots__ = ("_buffer", "_decoder", "_in_chunks", "_poured", "_pouring", "_room")

    def __init__(self, exchange: "Exchange", server: "WorkerContext") -> None:
        super().__init__(exchange, server)
        self._buffer: BodyBuffer | None = None
        self._decoder: ChunkedDecoder | None = None  # for a body that the client sends in chunks
        self._in_chunks = False  # whether the backend gets the body in chunks as well
        self._pouring: asyncio.Task[None] | None = None
        self._poured = True
        self._room = asyncio.Event()

    # Collecting.

    def first(self, destination: "Destination", payload: bytes, now: float, fallback: bool = False) -> Outcome | None:
        if self._buffer is None:
            if not self._wants_whole(destination.pool):
                return super().first(destination, payload, now, fallback)
            if not fallback:
                self.clear()
            self._buffer = buffer = BodyBuffer(self._server.loop)
            head, _, begun = payload.partition(b"\r\n\r\n")
            payload = head + b"\r\n\r\n"
            if self.exchange.head.length == CHUNKED:
                self._decoder = ChunkedDecoder()
            self._add(buffer, begun, last=not self.exchange.uploading)
            if not buffer.complete:
                self.exchange.open_journal().begin_wait(UPLOAD, now)
                self._task = self._server.loop.create_task(self._collect(buffer, destination, payload, fallback))
                return None
        elif destination.pool.needs_length and self._in_chunks:
            return POOL_DOWN  # the first pool could not collect the whole body, so its length is unknown
        return super().first(destination, self._with_length(payload), now, fallback)

    def _wants_whole(self, pool: "PoolPlan") -> bool:
        """Whether the body must be complete before a backend of `pool` gets it."""
        length = self.exchange.head.length
        if length == CHUNKED:
            return pool.stores_bodies
        return self.exchange.uploading and length <= pool.buffer_max

    def _add(self, buffer: BodyBuffer, data: bytes, *, last: bool) -> None:
        if self._decoder is not None:
            pieces: list[bytes] = []
            self._decoder.feed(data, 0, pieces)
            data = b"".join(pieces)
        buffer.add(data, last=last)

    def send_more(self, data: bytes, *, last: bool) -> None:
        buffer = self._buffer
        if buffer is None:
            super().send_more(data, last=last)
            return
        if last and self._stopwatch is not None:
            self._stopwatch.start(monotonic())
        self._add(buffer, data, last=last)
        if buffer.waiting > MEMORY_BYTES and not last:
            self.exchange.downstream.pause_reading()

    async def _collect(self, buffer: BodyBuffer, destination: "Destination", payload: bytes, fallback: bool) -> None:
        exchange = self.exchange
        if exchange.interims is not None:
            exchange.interims.invite_body()
        needs_all = self._decoder is not None and destination.pool.needs_length
        problem = ""
        while not buffer.complete and not problem:
            await buffer.more()
            if buffer.size > destination.pool.buffer_max and not needs_all:
                break
            if buffer.waiting > MEMORY_BYTES:
                try:
                    await buffer.save()
                except OSError as error:
                    _log_not_stored(error)
                    problem = str(error)
            if not problem:
                exchange.downstream.resume_reading()
        self._task = None
        if problem and needs_all:
            exchange.fail(UPLOAD_NOT_STORED, problem)
            return
        now = monotonic()
        unavailable = super().first(destination, self._with_length(payload), now, fallback)
        if unavailable is not None:
            self.leave_queue(unavailable, now)

    def _with_length(self, payload: bytes) -> bytes:
        """Return the head `payload` without the field `Expect`, because we have already asked the client for the body.
        If the client sent the body in chunks and the body is complete, Content-Length replaces Transfer-Encoding.
        """
        buffer = self._buffer
        assert buffer is not None
        payload = _expect_lines.sub(b"", payload)
        self._in_chunks = self._decoder is not None and not buffer.complete
        if self._decoder is None or self._in_chunks:
            return payload
        return payload.replace(_CHUNKS, b"\r\nContent-Length: %d" % buffer.size, 1)

    # Sending.

    def _start(self, backend: "BackendState", now: float, fresh: bool = False) -> None:
        super()._start(backend, now, fresh)
        self._pour()

    async def _connect_and_send(self, backend: "BackendState") -> None:
        await super()._connect_and_send(backend)
        self._pour()

    def _pour(self) -> None:
        """Send the body, if a connection to the backend is open and the head was already sent."""
        buffer, upstream = self._buffer, self.upstream
        if buffer is None or upstream is None or self._pouring is not None:
            return
        self._poured = False
        if not buffer.complete:
            self.payload = b""  # the part that was in memory is sent only once
        self._pouring = self._server.loop.create_task(self._send_body(buffer, upstream))

    async def _send_body(self, buffer: BodyBuffer, upstream: "Upstream") -> None:
        exchange = self.exchange
        try:
            async for piece in buffer.pieces():
                while upstream.stalled:
                    self._room.clear()
                    await self._room.wait()
                if upstream.closed:
                    return
                if piece:
                    upstream.write(encode_chunk([piece]) if self._in_chunks else piece)
                if not buffer.complete:
                    if not upstream.stalled:
                        exchange.downstream.resume_reading()
                elif exchange.status == 0:
                    upstream.await_head(self.head_deadline(monotonic()))
        except OSError as error:
            _log_not_stored(error)
            exchange.fail(UPLOAD_NOT_STORED, str(error))
            return
        if upstream.closed:
            return
        if self._in_chunks:
            upstream.write(LAST_CHUNK)
        self._poured = True
        if exchange.status == 0:
            self.asked = now = monotonic()
            upstream.await_head(self.head_deadline(now))

    def backend_caught_up(self) -> None:
        super().backend_caught_up()
        self._room.set()

    def will_resume(self) -> bool:
        return super().will_resume() or not self._poured

    # Ending.

    def give_up(self) -> None:
        """End the attempt, but keep the collected part of the body for another attempt."""
        self._stop_pouring()
        super().give_up()

    def replace(self, status: int, now: float, *, reuse: bool) -> None:
        poured = self._poured
        self._stop_pouring()
        super().replace(status, now, reuse=reuse and poured)

    def complete(self, status: int, now: float, reuse: bool, whole: bool) -> None:
        poured = self._poured
        self._free()
        super().complete(status, now, reuse and poured, whole)

    def forget(self) -> None:
        self._free()
        super().forget()

    def _stop_pouring(self) -> None:
        task, self._pouring = self._pouring, None
        self._poured = True
        if task is not None and task is not asyncio.current_task():
            task.cancel()

    def _free(self) -> None:
        self._stop_pouring()
        buffer, self._buffer = self._buffer, None
        self._decoder = None
        self._in_chunks = False
        if buffer is not None:
            buffer.close()


def _log_not_stored(error: OSError) -> None:
    unlogged = _unlogged.admit(None, monotonic())
    if unlogged is not None:
        log.warning(events.UPLOAD_NOT_STORED, folder=folder(), error=str(error), unlogged=unlogged)
