"""Handles the 1xx responses of backends (RFC 9110 sections 10.1.1, 15.2 and 7.8). Normal requests do not need this."""

from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING

from balancer.clock import monotonic
from balancer.errors import BAD_RESPONSE
from balancer.protocols.http1.message import RequestHead, ResponseHead

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.upstream import Upstream
    from balancer.transport.scheduling.timers import Deadline

# A backend may ignore "Expect: 100-continue". After this number of seconds, we send the 100 response ourselves.
CONTINUE_AFTER = 1.0
INTERIM_MAX = 20  # interim responses that one request may have


class Interim(Enum):
    """What to do with a valid interim response."""

    PASS_ON = "pass on"
    SWALLOW = "swallow"  # we have already sent a 100 response
    OPEN_TUNNEL = "open tunnel"


@dataclass(frozen=True, slots=True)
class BadInterim:
    """The backend violates HTTP. `answered` is the status if the backend has processed the request, or 0."""

    detail: str
    answered: int = 0


class InterimResponses:
    """The interim responses of one exchange. This object is created only when a 1xx response is expected or arrives."""

    __slots__ = ("_continued", "_count", "_exchange", "_timer")

    def __init__(self, exchange: "Exchange") -> None:
        self._exchange = exchange
        self._count = 0
        self._continued = False  # whether we sent a 100 response, because the backend did not send one in time
        self._timer: Deadline | None = None

    def expect_continue(self, now: float) -> None:
        """Record that the client waits for a 100 response before it sends the body."""
        self._timer = self._exchange.server.deadlines.at(now + CONTINUE_AFTER, self.invite_body)

    def invite_body(self) -> None:
        """Send a 100 response if the client waits for it, and the backend has not sent one."""
        if self._timer is not None and self._exchange.status == 0:
            self.stop()
            self._continued = True
            self._exchange.downstream.send_continue()

    def stop(self) -> None:
        """Record that the client does not wait for a 100 response any more."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def arrived(self, upstream: "Upstream", head: ResponseHead, data: bytes, end: int) -> None:
        """Called when an interim response has arrived. `data[end:]` is the data after it."""
        exchange = self._exchange
        if head.status != 101:
            self._count += 1
            if not head.keep_alive:
                upstream.retire()
        action = decide(exchange.head, head, self._count, continued=self._continued)
        if isinstance(action, BadInterim):
            exchange.fail(BAD_RESPONSE, action.detail, action.answered)
            return
        exchange.attempt.responding()
        if action is Interim.OPEN_TUNNEL:
            exchange.open_tunnel(upstream, head, data[end:])
            return
        if head.status == 100:  # only status 100 is an answer to `Expect`; 103 is not
            self._continued = False
            self.stop()
        if action is Interim.PASS_ON:
            exchange.downstream.send_interim(head)
        if not exchange.uploading:
            upstream.watch_until(exchange.attempt.head_deadline(monotonic()))
        if len(data) > end:
            upstream.data_received(data[end:])


def decide(request: RequestHead, head: ResponseHead, count: int, *, continued: bool) -> Interim | BadInterim:
    """Return what to do with the interim response `head`. `count` is the number of interim responses so far.
    `continued` means that we already sent the client a 100 response.
    """
    if head.status == 101:
        if request.rare.upgrade and head.upgrade == b"websocket":
            return Interim.OPEN_TUNNEL
        return BadInterim("a 101 response without an upgrade request", head.status)
    if count > INTERIM_MAX:
        return BadInterim(f"more than {INTERIM_MAX} interim responses")
    return Interim.SWALLOW if head.status == 100 and continued else Interim.PASS_ON
