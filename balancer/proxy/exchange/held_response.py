"""A 4xx response that is held back while the other attempt of a hedged request runs.

The other attempt may be the cause of the error, for example if it has used up a one-time code. The client gets the held
response only if the other attempt fails. Meanwhile the body is collected, so that the backend becomes free.

Invariant: a held response owns its attempt until `drop` or `pass_to` is called, or until its body breaks off.
"""

from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import COMPLETED, UPSTREAM_TRUNCATED, Outcome, ProtocolError
from balancer.protocols.http1.message import UNTIL_CLOSE, ResponseHead
from balancer.proxy.exchange.body import ResponseBody
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.upstream import retrying
from balancer.proxy.upstream.local_source import LocalSource
from balancer.proxy.upstream.upstream import IN_BODY, Upstream, deadline_after

if TYPE_CHECKING:
    from balancer.proxy.exchange.hedge import Hedge

# Above this size, the rest of the body waits at the backend. A response for a slow client has the same limit.
COLLECTED_BYTES: Final = 64 * 1024


class HeldResponse(Exchange):
    """Takes over the attempt of `holder`, which has just received `head`. Call `response_data` next."""

    __slots__ = ("_collected", "_hedge", "_response")

    def __init__(self, holder: Exchange, hedge: "Hedge", upstream: Upstream, head: ResponseHead, now: float) -> None:
        super().__init__(holder.downstream, holder.server)
        self._hedge = hedge
        self._response = head
        self._collected = bytearray()  # with the framing of the backend
        self.head, self.route, self.destination = holder.head, holder.route, holder.destination
        self.request_id, self.started = holder.request_id, holder.started
        self.status = head.status
        self.persists = head.keep_alive and upstream.took_all(holder)
        self.response_body = ResponseBody(head)
        self.continue_with(holder)
        self.attempt.set_hedge(None)
        self.attempt.accepted(now)
        self.open_journal().end_attempt(self.attempt, COMPLETED, head.status, until=now)
        upstream.answer_begins(IN_BODY)

    @property
    def is_complete(self) -> bool:
        return self.attempt.upstream is None

    def response_data(self, data: bytes, start: int) -> None:
        body, upstream = self.response_body, self.attempt.upstream
        assert body is not None
        assert upstream is not None
        try:
            end = body.feed(data, start)[1]
        except ProtocolError as error:
            self.fail(error.outcome, error.detail)
            return
        self._collected += data[start:]
        if end >= 0:
            self.complete(end == len(data), monotonic())
            return
        upstream.watch_until(deadline_after(self.attempt.timeouts.body_idle))
        if len(self._collected) > COLLECTED_BYTES:
            upstream.pause_reading()

    def response_eof(self) -> None:
        if self._response.length == UNTIL_CLOSE:
            self.complete(False, monotonic())
        else:
            self.fail(UPSTREAM_TRUNCATED, "the backend closed the connection inside the body")

    def complete(self, clean: bool, now: float, whole: bool = False) -> None:
        self.attempt.complete(self.status, now, clean and self.persists, False)

    def fail(self, outcome: Outcome, detail: str = "", answered: int = 0) -> None:
        self._hedge.held_broke_off()
        retrying.end_failed(self.attempt, outcome, monotonic(), detail=detail, hold=False)
        self.free()

    def drop(self, now: float) -> None:
        self.attempt.give_up()
        self.attempt.end(COMPLETED, self.status, now)
        self.free()

    def pass_to(self, exchange: Exchange, now: float) -> None:
        """Let `exchange`, whose own attempt has ended, continue with this response."""
        attempt, head, data = self.attempt, self._response, bytes(self._collected)
        upstream = attempt.upstream
        if upstream is not None:
            upstream.repeat_head()
        attempt.count_copy(exchange.attempt)
        attempt.set_hedge(self._hedge)
        exchange.continue_with(self)
        if upstream is not None:
            exchange.respond(upstream, head, data, 0)
            return
        source = LocalSource(exchange)
        attempt.read_from(source, now - attempt.first_byte_s)
        exchange.respond(source, head, data, 0)
        if head.length == UNTIL_CLOSE and source.exchange is not None:
            source.exchange.response_eof()
