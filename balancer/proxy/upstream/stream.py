"""The interface between an attempt and whatever answers it: a backend with any protocol, a file, or the cache.

A `BackendStream` carries one request and its response. It reports to a `ResponseReceiver`, in this order:

    on_interim* -> on_head(last)
                -> on_head -> on_data* -> on_end
                -> on_tunnel -> on_data* -> on_end (the backend's FIN; the other direction goes on)
    in place of on_data: on_spliced
    at any point: on_error

Invariants:

- Content has no framing, in both directions. Trailers are field lines, each ended by CRLF.
- The receiver ends each stream with `release` or `cancel`, also from inside an event, and must forget it then: the
  object may carry another request at once. After `on_error`, the stream has ended itself, and both do nothing.
- A stream that has ended reports nothing more.
- What is done to one stream does not affect others, even on the same connection.

These are classes and no Protocols, because compiled code calls the methods of classes directly.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final

from balancer.clock import monotonic
from balancer.errors import TUNNEL_CLOSED, Outcome
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.upstream.request import BackendRequest
from balancer.transport.scheduling.timers import TimerWheel, Watched
from balancer.transport.sockets.splicing import ALL

HIGH_WATER: Final = 64 * 1024  # bytes that may wait for a slow reader before the other side is paused
NO_OWNER: Final = 0  # stands for a client connection if a request shares its backend connection with no other
PAUSED_CHECK: Final = 1.0  # seconds between two checks of a deadline that has passed during a pause


class ResponseSink:
    """Gets the events of a response. A sink overrides those that can reach it."""

    __slots__ = ()

    def on_interim(self, head: ResponseHead) -> None:
        """A 1xx response other than 101 has arrived."""

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        """The final response begins with `content`. `last` means that it is complete."""
        raise NotImplementedError

    def on_tunnel(self, head: ResponseHead | None, content: bytes) -> None:
        """The stream carries plain bytes from now on. `head` is the response 101, or None for TCP."""
        raise NotImplementedError

    def on_data(self, content: bytes) -> None:
        """More of the body has arrived. `content` is empty if the backend only showed that it is alive."""
        raise NotImplementedError

    def splice_target(self) -> asyncio.Transport | None:
        """Return the transport to which `on_data` would now write its content, unseen and unchanged, if any."""
        return None

    def on_spliced(self, size: int) -> None:
        """The stream itself has sent `size` bytes to `splice_target`."""
        raise NotImplementedError

    def on_end(self, content: bytes, trailers: bytes) -> None:
        raise NotImplementedError

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        """The response cannot be completed. `status` is that of an invalid head, or 0."""
        raise NotImplementedError


class ResponseReceiver(ResponseSink):
    """The owner of a stream, which also sets its pace."""

    __slots__ = ()

    def on_timeout(self, now: float) -> None:
        """The deadline of the stream has passed. The receiver sets a new one, or cancels the stream."""
        raise NotImplementedError

    def is_throttled(self) -> bool:
        """Whether content should come in small parts, because the worker holds too much for its clients."""
        return False

    def room(self) -> int:
        """Return about how many bytes the next content should have at most, because more would wait in our memory. This
        takes a system call.
        """
        return ALL

    def waiting_bytes(self) -> int:
        """Return the bytes that wait for the client, also in the kernel. This takes a system call."""
        return 0

    def pause_upload(self) -> None:
        """The backend reads too slowly."""

    def resume_upload(self) -> None:
        """The backend has caught up."""

    def on_backend_done(self, outcome: Outcome) -> None:
        """The backend is free, but the rest of its response waits in a buffer. The other events still follow."""


class BackendStream(Watched):
    """One request and its response.

    - `receiver` is None unless the stream is open.
    - `closed` means that nothing can be sent any more.
    - `paused` is set by `pause`, and `congested` holds between `pause_upload` and `resume_upload`.
    - `failure` says during `on_head` what is wrong with the body, if that is already known. `on_error` follows.
    - `dropped` is set with the error STALE_CONNECTION if the backend had received the request.
    - `bystander` is set with an error if the backend has ended a connection that other requests used as well.
    - `reset_code` is the error code of HTTP/2 with which the backend has ended the stream, or -1.
    """

    __slots__ = (
        "_late_at",
        "_wheel",
        "bystander",
        "closed",
        "congested",
        "dropped",
        "failure",
        "paused",
        "receiver",
        "reset_code",
    )

    def __init__(self, wheel: TimerWheel) -> None:
        super().__init__()
        self._wheel = wheel
        self.receiver: ResponseReceiver | None = None
        self.failure = ""
        self.reset_code = -1
        self.closed = self.paused = self.congested = self.dropped = self.bystander = False
        self._late_at = math.inf  # the last deadline that was set because the event loop was late

    # The request.

    def send_head(self, request: BackendRequest, receiver: ResponseReceiver, now: float, deadline: float) -> None:
        """Open the stream: send the head, and as much of the body as `request` has. `deadline` is as in `watch_until`.

        The stream must not keep `request`, which goes on changing.
        """
        raise NotImplementedError

    def send_data(self, content: bytes) -> None:
        raise NotImplementedError

    def splice_from(self, source: asyncio.Transport, most: int) -> int:
        """Like `send_data` with at most `most` bytes from `source`. Return their number, or 0 if they must be read."""
        return 0

    def send_end(self, content: bytes, trailers: bytes) -> None:
        """Send the end of the body. In a tunnel, a FIN follows `content` if `can_half_close`."""
        raise NotImplementedError

    def can_half_close(self) -> bool:
        return True

    def close_tunnel(self) -> None:
        """Send what is left, within the deadline, and then end with the error TUNNEL_CLOSED."""
        self.fail(TUNNEL_CLOSED)

    def unsent(self) -> int:
        """Return the bytes of the request that the backend has not taken yet."""
        return 0

    # The response.

    def pause(self) -> None:
        """Let the backend wait. Content that has already been read may still be reported."""
        raise NotImplementedError

    def resume(self) -> None:
        raise NotImplementedError

    def report_to(self, receiver: ResponseReceiver) -> None:
        """Replace the receiver of an open stream."""
        self.receiver = receiver

    def read_small_parts(self) -> None:
        """Read little of the response at first, because the receiver will probably pause the stream."""

    def is_rest_in_kernel(self) -> bool:
        """Whether the backend can finish although the stream is paused, because socket buffers take the rest."""
        return False

    def has_unread(self) -> bool:
        """Whether the backend may have sent something that the event loop has not read yet."""
        return False

    # The end.

    def release(self, now: float) -> None:
        """End the stream in order. A tunnel still has a few seconds for its last data. If the request or the response
        is incomplete, this is the same as `cancel`.
        """
        raise NotImplementedError

    def cancel(self) -> None:
        """End the stream at once, in a way that the backend notices."""
        raise NotImplementedError

    def abort(self) -> None:
        """Like `cancel`, but also drop data that is already on its way to the backend."""
        self.cancel()

    def reset_tunnel(self, now: float) -> None:
        """Like `release`, but the backend gets a reset behind the data."""
        self.abort()

    def call_after_flush(self, callback: Callable[[], None]) -> bool:
        """Call `callback` when the last data of a released tunnel has arrived or is lost. Return False and never call
        it if no data is under way.
        """
        return False

    def fail(self, outcome: Outcome, detail: str = "", status: int = 0) -> None:
        """End the stream with `on_error`, unless it has ended. For implementations."""
        receiver = self.receiver
        if receiver is not None:
            self.cancel()
            receiver.on_error(outcome, detail, status)

    # The deadline.

    def watch_until(self, deadline: float) -> None:
        """Report `on_timeout` at `deadline`, but not during a pause. math.inf means never."""
        self.deadline = deadline
        if deadline < self.slot_at and not self.closed:
            self._wheel.watch(self)

    def on_deadline(self, now: float) -> None:
        receiver = self.receiver
        if receiver is None:
            return
        if self.paused:  # the client is slow, and has its own timeout
            self.deadline = now + PAUSED_CHECK
            self._wheel.watch(self)
        elif self.deadline != self._late_at and self.has_unread():  # the backend was in time, so read first
            self.deadline = self._late_at = now
            self._wheel.watch(self)
        else:
            receiver.on_timeout(now)


def deadline_after(seconds: float | None) -> float:
    """Return the monotonic time in `seconds` from now, or infinity for None."""
    return math.inf if seconds is None else monotonic() + seconds
