"""The body of a request, on its way from the client to a dispatch. Only a request with a body has an `Upload`."""

from collections.abc import Callable
from typing import Final

from balancer.errors import BODY_TOO_LARGE, ProtocolError
from balancer.protocols.http1.field_lines import Names, without_fields
from balancer.protocols.http1.framing import forwardable_trailers
from balancer.protocols.http1.message import CHUNKED, RequestHead
from balancer.proxy.exchange.held_body import HeldBody
from balancer.proxy.upstream.buffered_upload import EXPECT
from balancer.proxy.upstream.mirror import MirrorCopy
from balancer.proxy.upstream.request import BackendRequest
from balancer.transport.scheduling.timers import Deadline, Deadlines

CONTINUE_AFTER: Final = 1.0  # seconds; a backend may ignore `Expect`, so we then send the 100 response ourselves


class Upload:
    """Limits a body, shows it to mirrors, and keeps it while no dispatch can take it.

    - `has_begun` means that `count` has seen the part that came with the head.
    - `held` has the whole body, if a function reads it.
    - `mirrors` wait for the rest of the body.
    """

    __slots__ = (
        "_dropped",
        "_early",
        "_head",
        "_invited",
        "_limit",
        "_size",
        "_timer",
        "has_begun",
        "held",
        "mirrors",
        "trailers",
    )

    def __init__(self, head: RequestHead) -> None:
        self.has_begun = False
        self.held: HeldBody | None = None
        self.mirrors: tuple[MirrorCopy, ...] = ()
        self.trailers = b""
        self._head = head
        self._dropped: Names = ()
        self._size = max(head.length, 0)  # as announced, or of the chunks so far
        self._limit: int | None = None
        self._early = b""
        self._timer: Deadline | None = None  # runs while the client waits for a 100 response
        self._invited = False  # we have sent that response, and the backend's is still to come

    def limit_to(self, limit: int | None, key: str) -> None:
        """`key` is the name of the setting. Raises ProtocolError."""
        self._limit = limit
        if limit is not None and self._size > limit:
            subject = "the content" if self.has_begun else "Content-Length"
            raise ProtocolError(BODY_TOO_LARGE, f"{subject} is over {key}")

    def count(self, content: bytes, last: bool, trailers: bytes) -> None:
        """Called with each part of the body. Raises ProtocolError."""
        self.has_begun = True
        if self._head.length == CHUNKED:
            self._size += len(content)
            if self._limit is not None and self._size > self._limit:
                raise ProtocolError(BODY_TOO_LARGE, "chunked content is over max_body")
        if trailers:
            self._set_trailers(forwardable_trailers(trailers, self._head.nominated))
        for mirror in self.mirrors:
            mirror.add(content, last, self.trailers)

    def drop_trailers(self, names: Names) -> None:
        """Remove the trailers with these names, whether they have arrived or not."""
        self._dropped = names
        if self.trailers:
            self._set_trailers(self.trailers)

    def _set_trailers(self, trailers: bytes) -> None:
        self.trailers = without_fields(b"\r\n" + trailers, self._dropped)[2:]

    def keep(self, content: bytes, last: bool) -> None:
        """Raises ProtocolError."""
        if self.held is not None:
            self.held.add(content, last)
        else:  # reading is paused, so this is at most one more read
            self._early = self._early + content if self._early else content

    def hold(self, held: HeldBody, limit: int, is_complete: bool) -> None:
        """Raises ProtocolError."""
        content = self._kept()
        self.release()  # the function of another route may have read the body
        self.held = held
        if self._limit is None or limit < self._limit:
            self.limit_to(limit, "python.body")
        held.add(content, is_complete)

    def _kept(self) -> bytes:
        return self._early if self.held is None else self.held.content

    def copy_to(self, mirror: MirrorCopy, is_complete: bool) -> None:
        mirror.begin(self._kept(), is_complete, self.trailers)
        self.mirrors = (*self.mirrors, mirror)

    def move_to(self, request: BackendRequest, is_complete: bool) -> None:
        request.add_body(self._kept(), is_complete, self.trailers)
        self._early = b""
        if self.held is not None and self._head.rare.continues:
            request.replace_lines(EXPECT)  # we have already asked for the body

    # A client that waits for a 100 response before it sends its body (RFC 9110 section 10.1.1).

    def plan_invitation(self, deadlines: Deadlines, invite: Callable[[], None], now: float) -> None:
        if self.held is None:
            self._timer = deadlines.at(now + CONTINUE_AFTER, invite)

    def try_invite(self) -> bool:
        """Return whether the client still waits, and so gets our own 100 response."""
        if self._timer is None:
            return False
        self._stop_timer()
        self._invited = True
        return True

    def try_pass_invitation(self) -> bool:
        """Return whether the client gets the backend's 100 response, which is needless after ours."""
        is_needed = not self._invited
        self._stop_timer()
        self._invited = False
        return is_needed

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # The end.

    def release(self) -> None:
        """Called when the response begins, so that no retry needs the body. The client may still send more."""
        self._stop_timer()
        self._early = b""
        if self.held is not None:
            self.held.release()
            self.held = None

    def close(self) -> None:
        self.release()
        for mirror in self.mirrors:
            mirror.abandon()
        self.mirrors = ()
