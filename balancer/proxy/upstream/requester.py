"""Whoever sends a request to a pool: the exchange of a client, a hedge, a fetch of the cache, or forward auth.

A requester gives its request to its `Dispatch`. It gets the events of one response, however many attempts that takes,
and `on_error` only if no further attempt follows. `on_head` must lead to one of these calls of the dispatch:

- `accept`, if a body follows. `complete` then ends the attempt, in `on_end`.
- `complete`, if the response is whole.
- `replace_response` with the result True, or `drop_response`.
"""

import math
from typing import TYPE_CHECKING, ClassVar

from balancer.balancing.backend import BackendState
from balancer.clock import monotonic
from balancer.errors import EXCHANGE_TIMEOUT, Outcome
from balancer.health.retry import IDEMPOTENT
from balancer.protocols.grpc import TIMEOUT_LINE, Call
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.upstream import long_responses
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.connections.login_connections import KEEPS_NONE, LoginConnections
from balancer.proxy.upstream.context import UpstreamContext
from balancer.proxy.upstream.dispatch import Dispatch
from balancer.proxy.upstream.journal import Journal
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import NO_OWNER, ResponseReceiver

if TYPE_CHECKING:
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.routing.values import RequestValues
    from balancer.transport.scheduling.timers import Deadline
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds


class Requester(ResponseReceiver):
    """The methods about the client have defaults for a requester without one.

    - `head` is the request as the client sent it. `uploading` means that a part of its body is still missing.
    - `attempt` is short for `dispatch.attempt`.
    - `destination` is None while the request goes to no pool.
    - `status` is the status of the response that the requester has accepted, or 0. A tunnel has 101.
    - `call` is None unless the request is a call of gRPC. `status` is then what the status of the call counts as.
    - `journal` has notes for `balancer why` and for traces. It is None for an ordinary request.
    """

    __slots__ = (
        "_body_timer",
        "_timer",
        "attempt",
        "call",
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

    def __init__(self, context: UpstreamContext) -> None:
        self.context = context
        self.call: Call | None = None
        self.destination: Destination | None = None
        self.journal: Journal | None = None
        self.request_id = b""
        self.started = 0.0
        self.status = 0
        self.uploading = False
        self._timer: Deadline | None = None
        self._body_timer: Deadline | None = None
        self.dispatch: Dispatch = Dispatch(self, context)
        self.attempt: Attempt = self.dispatch.attempt

    def free(self) -> None:
        """Break the cycles of references, because workers rarely collect garbage. The requester is then unusable."""
        del self.dispatch
        del self.attempt

    # The request.

    def values(self) -> "RequestValues":
        """Return the request values that templates in the configuration can use."""
        raise NotImplementedError

    def request_for(self, destination: "Destination") -> BackendRequest:
        """Return the head for another pool. Only a requester whose destination has a fallback needs this."""
        raise NotImplementedError

    def for_backend(self, request: BackendRequest, backend: BackendState, backend_host: bool) -> BackendRequest:
        """Return `request`, or a copy with the parts that differ between attempts. Most requests have none."""
        head = self.head
        if backend_host or not head.host_field or head.rare.destination:  # HTTP/1.0 may omit Host
            request = request.copy()
            request.name_backend(backend.host_field)
            if head.rare.destination:
                self.translate_urls(request, backend)
        call = self.call
        if call is not None:
            now = monotonic()
            if call.timeout < math.inf and now - self.started >= 0.001:
                request = request.copy()
                request.replace_lines(TIMEOUT_LINE, call.timeout_line(now))
        return request

    def translate_urls(self, request: BackendRequest, backend: BackendState) -> None:
        """Adapt the URLs in the fields of a WebDAV request to `backend`."""

    def is_repeatable(self) -> bool:
        """Whether the request may be repeated although a backend may have processed it (RFC 9110 section 9.2.2)."""
        return self.head.method in IDEMPOTENT or (self.destination is not None and self.destination.repeatable)

    def may_wait(self) -> bool:
        """Whether waiting out a restart of the backends is better than an error."""
        return self.retries

    def is_stream(self) -> bool:
        """Whether the request may be silent and last for days."""
        return self.call is not None

    def is_own_request(self) -> bool:
        return self.destination is None or not self.destination.route

    def is_maintenance(self, status: int) -> bool:
        """Whether a response is a maintenance page, which does not count as a failure: a 503 from a fallback pool."""
        return status == 503 and self.destination is not None and self.destination.is_fallback

    def redirect(self, destination: "Destination") -> None:
        self.destination = destination

    def count_as(self, status: int) -> None:
        self.status = status

    def holds_body(self) -> bool:
        """Whether the whole body is in memory anyway, so that a retry may keep it at any size."""
        return False

    def open_journal(self) -> Journal:
        if self.journal is None:
            self.journal = Journal(self.started)
        return self.journal

    def adopt(self, other: "Requester") -> None:
        """Continue with the dispatch of `other`, which has the same request. Our own attempt must have ended."""
        ended = self.attempt
        self.dispatch = other.dispatch
        self.attempt = other.attempt
        self.journal = other.journal
        self.dispatch.move_to(self)
        if ended.slow_since:
            self.attempt.client_is_slow()

    # The client.

    def is_gone(self) -> bool:
        return False

    def is_behind(self) -> bool:
        """Whether the response would have to wait, because the client has not read other responses yet."""
        return False

    def connection_id(self) -> int:
        """Return the number of the client's connection, if that can carry several requests at the same time."""
        return NO_OWNER

    def upload_silence(self, now: float) -> float:
        """Return the seconds since the client last sent a part of an incomplete body."""
        return 0.0

    def invite_body(self) -> None:
        """Ask for the body, if the client waits for a 100 response."""

    def logins(self) -> LoginConnections | None:
        """Return the backend connections that only this client may use, or None if it never had one."""
        return None

    def begin_login(self) -> LoginConnections:
        """Return `logins`, and create them if necessary."""
        return KEEPS_NONE

    def client_ends(self) -> "ConnectionEnds | None":
        """Return the addresses for the PROXY protocol, or None if that of the client is unknown."""
        return None

    def socket_ends(self) -> tuple[str, str]:
        """Return the address to which the client connected, and the port of the client."""
        return "", ""

    # Time.

    def limit_time(self, seconds: float, outcome: Outcome = EXCHANGE_TIMEOUT) -> None:
        """Fail `seconds` after the beginning, unless an earlier limit is set."""
        when = self.started + seconds
        if self._timer is not None:
            if self._timer.when <= when:
                return
            self._timer.cancel()
        self._timer = self.context.deadlines.at(when, self.fail, outcome)

    def fail(self, outcome: Outcome, detail: str = "") -> None:
        """End the attempt for a reason that its stream does not know. `on_error` follows, or a retry."""
        self.dispatch.fail(outcome, detail)

    def stop_timers(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._body_timer is not None:
            self._body_timer.cancel()
            self._body_timer = None

    def watch_body(self, head: ResponseHead) -> None:
        """Find out whether an unfinished response is a long one, such as a download or an event stream."""
        if not long_responses.may_be_long(head):
            return
        now = monotonic()
        if long_responses.is_live(head):
            self._note_stream(now)
            self.count_long(now)
        else:
            self._examine_later(head, now, now, -1)

    def _examine_later(self, head: ResponseHead, answered_at: float, now: float, sent: int) -> None:
        when = now + long_responses.EXAMINE_AFTER
        self._body_timer = self.context.deadlines.at(when, self._examine_body, head, answered_at, sent)

    def _examine_body(self, head: ResponseHead, answered_at: float, sent_before: int) -> None:
        self._body_timer = None
        now, sent = monotonic(), self.bytes_passed_on()
        if long_responses.is_long(head, now - answered_at, sent, sent_before):
            if long_responses.is_open_ended(head):
                self._note_stream(now)
            self.count_long(answered_at)
        else:
            self._examine_later(head, answered_at, now, sent)

    def _note_stream(self, now: float) -> None:
        if self.attempt.running:
            self.attempt.account.note_stream(now)

    def bytes_passed_on(self) -> int:
        return 0

    def count_long(self, answered_at: float) -> None:
        """Count a long response or a tunnel now instead of at its end, with the time until its head."""
        attempt = self.attempt
        if attempt.running:
            attempt.account.count_long(self.status, answered_at - attempt.started, answered_at)
