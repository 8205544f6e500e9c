"""A stream between an attempt and the stream of its backend, which lets the backend finish while the client is slow.

While the buffer is empty and the client reads, all events pass through, and the body is spliced. A pause does not reach
the backend: the content goes into the buffer.

Invariant: the receiver gets all content in order, and only then the end or the error.
"""

import asyncio

from balancer.clock import monotonic
from balancer.errors import BUFFER_LOST, COMPLETED, Outcome
from balancer.proxy.upstream.context import UpstreamContext
from balancer.proxy.upstream.local_stream import piece_for
from balancer.proxy.upstream.response_buffer import ResponseBuffer
from balancer.proxy.upstream.stream import PAUSED_CHECK, BackendStream, ResponseReceiver


class BufferedResponse(BackendStream):
    """Takes over `source`, whose request is complete and whose response has begun.

    `_source` is None when the backend has finished. `_outcome` then says how.
    """

    __slots__ = ("_buffer", "_context", "_detail", "_outcome", "_source", "_trailers")

    def __init__(self, source: BackendStream, buffer: ResponseBuffer, context: UpstreamContext) -> None:
        super().__init__(context.wheel)
        self.receiver = source.receiver
        self._source: BackendStream | None = source
        self._buffer = buffer
        self._context = context
        self._outcome = COMPLETED
        self._detail = ""
        self._trailers = b""
        buffer.watch(self._advance)
        source.report_to(_Intake(self))

    # The client's side.

    def pause(self) -> None:
        if self.paused or self.closed:
            return
        self.paused = True
        self._pace_backend()

    def resume(self) -> None:
        if not self.paused or self.closed:
            return
        self.paused = False
        self._pace_backend()
        if self._buffer.size:  # the caller may be in the middle of a write
            self._context.loop.call_soon(self._advance)

    def _advance(self) -> None:
        if self._buffer.error:
            self.fail(BUFFER_LOST, self._buffer.error)
            return
        while self._try_deliver():
            pass
        self._pace_backend()

    def _try_deliver(self) -> bool:
        receiver = self.receiver
        if receiver is None or self.paused:
            return False
        piece = self._buffer.take(piece_for(receiver))
        if not piece:
            return False
        if self._buffer.size or self._source is not None:
            receiver.on_data(piece)
        elif self._outcome is COMPLETED:
            receiver.on_end(piece, self._trailers)
        else:
            receiver.on_data(piece)
            self.fail(self._outcome, self._detail)
        return True

    def _pace_backend(self) -> None:
        source = self._source
        if source is None:
            return
        if self._buffer.has_room:
            source.resume()
        else:
            source.pause()

    def read_small_parts(self) -> None:
        if self._source is not None:
            self._source.read_small_parts()

    def watch_until(self, deadline: float) -> None:
        if self._source is not None:
            self._source.watch_until(deadline)

    # The backend's side.

    def is_direct(self) -> bool:
        """Whether new content goes straight to the receiver."""
        return not self._buffer.size and not self.paused

    def room(self) -> int:
        receiver = self.receiver
        return receiver.room() if receiver is not None and self.is_direct() else self._buffer.room()

    def add(self, content: bytes) -> None:
        receiver = self.receiver
        assert receiver is not None
        if self.is_direct():
            receiver.on_data(content)
        else:
            self._buffer.add(content)
            self._pace_backend()

    def finish(self, content: bytes, trailers: bytes) -> None:
        receiver = self.receiver
        assert receiver is not None
        if not self._buffer.size:
            receiver.on_end(content, trailers)
            return
        self._buffer.add(content)
        self._buffer.end_input()
        self._trailers = trailers
        self._release_source(monotonic())
        receiver.on_backend_done(COMPLETED)

    def break_off(self, outcome: Outcome, detail: str) -> None:
        receiver = self.receiver
        source = self._source
        assert receiver is not None
        assert source is not None
        self.bystander = source.bystander
        self.reset_code = source.reset_code
        self._source = None
        if not self._buffer.size:
            self.fail(outcome, detail)
            return
        self._buffer.end_input()
        self._outcome = outcome
        self._detail = detail
        receiver.on_backend_done(outcome)

    def time_out(self, now: float) -> None:
        """As without a buffer, the time of a backend runs only while the client waits for it."""
        if self.paused or self._buffer.size:
            self.watch_until(now + PAUSED_CHECK)
        elif self.receiver is not None:
            self.receiver.on_timeout(now)

    # The end.

    def release(self, now: float) -> None:
        self._release_source(now)
        self.cancel()

    def _release_source(self, now: float) -> None:
        source = self._source
        if source is not None:
            self._source = None
            source.release(now)

    def abort(self) -> None:
        if self._source is not None:
            self._source.abort()
        self.cancel()

    def cancel(self) -> None:
        if self.closed:
            return
        self.closed = True
        self.receiver = None
        self._buffer.close()
        source = self._source
        if source is not None:
            self._source = None
            source.cancel()


class _Intake(ResponseReceiver):
    """Gets the events of the backend's stream, because a class cannot be both a stream and a receiver."""

    __slots__ = ("_attempt", "_response")

    def __init__(self, response: BufferedResponse) -> None:
        assert response.receiver is not None
        self._response = response
        self._attempt: ResponseReceiver = response.receiver

    def on_data(self, content: bytes) -> None:
        self._response.add(content)

    def splice_target(self) -> asyncio.Transport | None:
        return self._attempt.splice_target() if self._response.is_direct() else None

    def on_spliced(self, size: int) -> None:
        self._attempt.on_spliced(size)

    def on_end(self, content: bytes, trailers: bytes) -> None:
        self._response.finish(content, trailers)

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        self._response.break_off(outcome, detail)

    def on_timeout(self, now: float) -> None:
        self._response.time_out(now)

    def is_throttled(self) -> bool:
        return self._attempt.is_throttled()

    def room(self) -> int:
        return self._response.room()

    def waiting_bytes(self) -> int:
        return self._attempt.waiting_bytes()

    def resume_upload(self) -> None:
        self._attempt.resume_upload()
