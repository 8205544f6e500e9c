"""A stream whose response comes from the balancer itself: from memory, a file or the cache. It drops the request."""

from typing import TYPE_CHECKING, Final

from balancer.errors import UPSTREAM_TRUNCATED
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.upstream.connections.small_reads import SMALL
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import BackendStream, ResponseReceiver
from balancer.transport.scheduling.timers import TimerWheel

if TYPE_CHECKING:
    from balancer.protocols.compression.codings import Coding

# The most bytes that are read at a time. A client whose socket is nearly full gets fewer.
PIECE: Final = 256 * 1024


def piece_for(receiver: ResponseReceiver | None) -> int:
    if receiver is None:
        return PIECE
    return SMALL if receiver.is_throttled() else min(PIECE, receiver.room())


class LocalStream(BackendStream):
    """Call `prepare` before `send_head`. A subclass sends the rest of the body from `produce`."""

    __slots__ = ("_first", "_head", "_left", "_trailers")

    _head: ResponseHead

    def __init__(self, wheel: TimerWheel) -> None:
        super().__init__(wheel)
        self._first = self._trailers = b""
        self._left = 0  # bytes of the body that are still to follow `_first`, or -1 if that is unknown

    def prepare(self, head: ResponseHead, first: bytes, *, whole: bool = False, trailers: bytes = b"") -> None:
        """The response begins with `head` and `first`. `whole` is needed only if `head` has no length."""
        self._head, self._first, self._trailers = head, first, trailers
        self._left = 0 if whole else head.length - len(first) if head.length >= 0 else -1

    def compressed(self, coding: Coding) -> bytes | None:
        """Return the whole body with this coding, or None if the stream does not have it."""
        return None

    # For subclasses.

    def produce(self) -> None:
        """Called when the receiver can take more of the body. Call `deliver` in a later turn of the event loop."""

    def free(self) -> None:
        """Called once, when the stream has ended."""

    @property
    def is_wanted(self) -> bool:
        return self.receiver is not None and not self.paused and self._left != 0

    def deliver(self, content: bytes) -> None:
        receiver = self.receiver
        assert receiver is not None
        if 0 <= self._left <= len(content):
            if self._left < len(content):  # compiled code would also copy a whole content, which clients may share
                content = content[: self._left]
            self._left = 0
            receiver.on_end(content, b"")
            return
        if self._left > 0:
            self._left -= len(content)
        receiver.on_data(content)

    def note_spliced(self, size: int) -> None:
        """`size` bytes, but not the last one, went to the receiver's `splice_target`."""
        assert self.receiver is not None
        self._left -= size
        self.receiver.on_spliced(size)

    def finish(self) -> None:
        """There is no more content."""
        if self._left > 0:
            self.fail(UPSTREAM_TRUNCATED, "the body is shorter than its length")
        elif self.receiver is not None:
            self._left = 0
            self.receiver.on_end(b"", b"")

    # The interface of streams.

    def send_head(self, request: BackendRequest, receiver: ResponseReceiver, now: float, deadline: float) -> None:
        self.receiver = receiver
        self.watch_until(deadline)
        first, self._first = self._first, b""
        if self._left != 0:  # first, so that the next piece is ready before the client's frames are sent
            self.produce()
        receiver.on_head(self._head, first, self._left == 0, self._trailers)

    def send_data(self, content: bytes) -> None:
        """Drop `content`."""

    def send_end(self, content: bytes, trailers: bytes) -> None:
        """Drop `content`."""

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        if self.paused:
            self.paused = False
            self.produce()

    def release(self, now: float) -> None:
        self.cancel()

    def cancel(self) -> None:
        if not self.closed:
            self.closed = True
            self.receiver = None
            self._wheel.forget(self)
            self.free()
