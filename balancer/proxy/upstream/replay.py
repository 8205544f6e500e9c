"""What a request needs to be sent again, and whether that is safe. Hot path.

A *resend* goes to the same backend, because only a connection or a stream was unusable. It is no retry, so it needs
neither the retry rule nor the budget.

Invariant: `request`, together with `upload`, has all that the client has sent so far. Otherwise it is None.
"""

import re
from typing import TYPE_CHECKING, Final

from balancer.errors import (
    GOAWAY_ERROR,
    STALE_CONNECTION,
    STREAM_REFUSED,
    Outcome,
)
from balancer.proxy.upstream.buffered_upload import BufferedUpload
from balancer.proxy.upstream.request import BackendRequest

if TYPE_CHECKING:
    from balancer.proxy.upstream.requester import Requester

REPLAY_BYTES: Final = 64 * 1024  # of a body are kept for a retry; Pingora and Linkerd have the same limit
# Resends of a refused request to the same backend. Three refusals retire a connection (`http2.REFUSALS_MAX`), so the
# last resend gets another one.
RESENDS_MAX: Final = 3
_NUMBER_LINE: Final = re.compile(rb"\r\nX-Balancer-Attempt:[^\r]*", re.IGNORECASE)


class Replay:
    """The request as the next attempt would send it.

    - `upload` has the body, if a pool collects it before the pick.
    - `resent` counts the resends.
    - `dropped`: the backend had got the request on a stale connection, and it is sent again.
    - `is_isolated`: the request gets a connection of its own, because it may have broken another one.
    """

    __slots__ = ("dropped", "is_isolated", "request", "resent", "upload")

    def __init__(self) -> None:
        self.request: BackendRequest | None = None
        self.upload: BufferedUpload | None = None
        self.resent = 0
        self.dropped = False
        self.is_isolated = False

    def clear(self) -> None:
        self.request = None
        self.is_isolated = False

    def keep(self, request: BackendRequest) -> None:
        self.request = request

    def discard(self) -> None:
        self.request = None

    def copy_from(self, other: Replay) -> None:
        assert other.request is not None
        self.request = other.request.copy()
        self.resent = other.resent

    def write_number(self, earlier_attempts: int) -> None:
        """Tell the backend which attempt this is. A field of this name from the client is removed."""
        assert self.request is not None
        number = earlier_attempts + 1 - self.resent
        self.request.replace_lines(_NUMBER_LINE, b"\r\nX-Balancer-Attempt: %d" % number)

    def forget(self) -> None:
        self.request = None
        self.resent = 0

    # Buffered uploads.

    def keep_upload(self, upload: BufferedUpload) -> None:
        self.upload = upload

    def close_upload(self) -> None:
        upload = self.upload
        if upload is not None:
            self.upload = None
            upload.close()

    # Resends.

    def isolate(self) -> None:
        self.is_isolated = True

    def set_dropped(self, dropped: bool) -> None:
        self.dropped = dropped

    def count_resend(self) -> None:
        self.resent += 1

    def is_resent_after(self, outcome: Outcome, requester: Requester) -> bool:
        if self.dropped:
            return True
        if self.request is None:
            return False
        if outcome is STALE_CONNECTION:
            return requester.is_repeatable()
        if outcome is GOAWAY_ERROR:
            return self.is_isolated and not self.resent and requester.is_repeatable() and not requester.client.closed
        return outcome is STREAM_REFUSED and self.resent < RESENDS_MAX and not requester.client.closed
