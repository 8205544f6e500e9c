"""Whoever sends a request to a pool: the exchange of a client, a hedge, a fetch of the cache, or forward auth.

A requester gives its request to its `Dispatch`. It gets the events of one response, however many attempts that takes,
and `on_error` only if no further attempt follows. `on_head` must lead to one of these calls of the dispatch:

- `accept`, if a body follows. `complete` then ends the attempt, in `on_end`.
- `complete`, if the response is whole.
- `replace_response` with the result True, or `drop_response`.
"""

from typing import TYPE_CHECKING, ClassVar

from balancer.balancing.backend import BackendState
from balancer.clock import monotonic
from balancer.errors import EXCHANGE_TIMEOUT, Outcome
from balancer.health.retry import IDEMPOTENT, SAFE
from balancer.protocols.grpc import Call
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.upstream import long_responses
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.client import Client
from balancer.proxy.upstream.context import UpstreamContext
from balancer.proxy.upstream.dispatch import Dispatch
from balancer.proxy.upstream.journal import Journal
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import ResponseSink

if TYPE_CHECKING:
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.routing.values import RequestValues
    from balancer.transport.scheduling.timers import Deadline


class Requester(ResponseSink):
    """All that a dispatch and its attempts know about a request.

    - `head` is the request as the client sent it. `uploading` means that a part of its body is still missing.
    - `attempt` is short for `dispatch.attempt`.
    - `destination` is None while the request goes to no pool.
    - `status` is the status of the response that the requester has accepted, or 0. A tunnel has 101.
    - `call` is None unless the request is a call of gRPC. `status` is then what the status of the call counts as.
    - `journal` has notes for `balancer why` and for traces. It is None for an ordinary request.
    """

    __slots__ = (
        "_body_watch",
        "_timer",
        "attempt",
        "call",
        "client",
        "context",
        "destination",
        "dispatch",
        "head",
        "journal",
        "request_id",
        "started",
        "status",
        "uploading",
    )
    __deletable__ = ("attempt", "dispatch")  # for mypyc

    retries: ClassVar[bool] = True  # whether another attempt may follow a failure

    head: RequestHead

    def __init__(self, context: UpstreamContext, client: Client, spare: Dispatch | None = None) -> None:
        """`spare` is the dispatch of a requester that has ended."""
        self.client = client
        self.context = context
        self.call: Call | None = None
        self.destination: Destination | None = None
        self.journal: Journal | None = None
        self.request_id = b""
        self.started = 0.0
        self.status = 0
        self.uploading = False
        self._timer: Deadline | None = None
        self._body_watch: BodyWatch | None = None
        self.dispatch: Dispatch = Dispatch(self, context) if spare is None else spare.reuse_for(self)
        self.attempt: Attempt = self.dispatch.attempt

    def free(self) -> None:
        """Break the cycles of references, because workers rarely collect garbage. The requester is then unusable."""
        del self.dispatch
        del self.attempt

    # The request.

    def values(self) -> RequestValues:
        """Return the request values that templates in the configuration can use."""
        raise NotImplementedError

    def request_for(self, destination: Destination) -> BackendRequest:
        """Return the head for another pool. Only a requester whose destination has a fallback needs this."""
        raise NotImplementedError

    def translate_urls(self, request: BackendRequest, backend: BackendState) -> None:
        """Adapt the URLs in the fields of a WebDAV request to `backend`."""

    def is_repeatable(self) -> bool:
        """Whether the request may be repeated although a backend may have processed it (RFC 9110 section 9.2.2)."""
        return self.head.method in IDEMPOTENT or (self.destination is not None and self.destination.repeatable)

    def may_overlap(self) -> bool:
        """Whether a second backend may get the request while the first one may still work on it."""
        return self.head.method in SAFE or (self.destination is not None and self.destination.repeatable)

    def may_wait(self) -> bool:
        """Whether waiting out a restart of the backends is better than an error."""
        return self.retries

    def redirect(self, destination: Destination) -> None:
        self.destination = destination

    def holds_body(self) -> bool:
        """Whether the whole body is in memory anyway, so that a retry may keep it at any size."""
        return False

    def open_journal(self) -> Journal:
        if self.journal is None:
            self.journal = Journal(self.started)
        return self.journal

    def adopt(self, other: Requester) -> None:
        """Continue with the dispatch of `other`, which has the same request. Our own attempt must have ended."""
        ended = self.attempt
        self.dispatch = other.dispatch
        self.attempt = other.attempt
        self.journal = other.journal
        self.dispatch.move_to(self)
        if ended.slow_since:
            self.attempt.client_is_slow()

    def invite_body(self) -> None:
        """Ask for the body, if the client waits for a 100 response."""

    # Time.

    def limit_time(self, seconds: float, outcome: Outcome = EXCHANGE_TIMEOUT) -> None:
        """Fail `seconds` after the beginning, unless an earlier limit is set."""
        when = self.started + seconds
        if self._timer is not None:
            if self._timer.when <= when:
                return
            self._timer.cancel()
        self._timer = self.context.deadlines.at(when, self.fail, outcome)

    def fail(self, outcome: Outcome, detail: str = "", status: int = 0) -> None:
        """End the attempt. `on_error` follows, or a retry."""
        self.dispatch.fail(outcome, detail, status)

    def stop_timers(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._body_watch is not None:
            self._body_watch.cancel()
            self._body_watch = None

    def watch_body(self, head: ResponseHead) -> None:
        if long_responses.may_be_long(head):
            self._body_watch = BodyWatch(self, head)

    def bytes_passed_on(self) -> int:
        return 0

    def count_long(self, answered_at: float) -> None:
        """Count a long response or a tunnel now instead of at its end, with the time until its head."""
        attempt = self.attempt
        if attempt.running:
            attempt.account.count_long(self.status, answered_at - attempt.started, answered_at)


class BodyWatch:
    """Finds out whether an unfinished response is a long one, such as a download or an event stream."""

    __slots__ = ("_answered_at", "_head", "_requester", "_timer")

    def __init__(self, requester: Requester, head: ResponseHead) -> None:
        self._requester = requester
        self._head = head
        self._answered_at = now = monotonic()
        self._timer: Deadline | None = None
        if long_responses.is_live(head):
            self._count(now, is_endless=True)
        else:
            self._examine_later(now, -1)

    def _examine_later(self, now: float, sent: int) -> None:
        self._timer = self._requester.context.deadlines.at(now + long_responses.EXAMINE_AFTER, self._examine, sent)

    def _examine(self, sent_before: int) -> None:
        self._timer = None
        now = monotonic()
        sent = self._requester.bytes_passed_on()
        if long_responses.is_long(self._head, now - self._answered_at, sent, sent_before):
            self._count(now, is_endless=long_responses.is_open_ended(self._head))
        else:
            self._examine_later(now, sent)

    def _count(self, now: float, *, is_endless: bool) -> None:
        if is_endless and self._requester.attempt.running:
            self._requester.attempt.account.note_stream(now)
        self._requester.count_long(self._answered_at)

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
