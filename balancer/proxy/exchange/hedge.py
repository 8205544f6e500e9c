"""Sends a copy of a late request to another backend, and gives the client the first good response.

An exchange has one attempt at a time. So the copy gets an exchange of its own, `Copy`, which never answers the client.
The race between the two attempts ends in one of four ways:

- The first attempt gets a good response, or the exchange ends. `stop` cancels the copy.
- The copy gets a good response. The first attempt is cancelled, and the exchange continues with the copy's attempt.
- The first attempt fails. The exchange continues with the copy's attempt, instead of a retry.
- The copy fails. This counts against its backend, and the first attempt goes on.

An attempt with a 4xx leaves the race like a failed one, but its response becomes a `HeldResponse`. The client gets this
response if the other attempt fails.

Invariant: an exchange has at most one copy, and the copy exists only while the client has no response.
"""

import math
from typing import TYPE_CHECKING, Final, Literal

from balancer.balancing.failover import GiveUp
from balancer.balancing.hedge_delay import HedgeDelay
from balancer.clock import monotonic
from balancer.errors import EXCHANGE_TIMEOUT, OVERTAKEN, Outcome
from balancer.health.retry import SAFE, TOO_MANY_REQUESTS
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.exchange.held_response import HeldResponse
from balancer.proxy.upstream import retrying
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.upstream import Upstream
from balancer.telemetry import metrics

if TYPE_CHECKING:
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.transport.scheduling.timers import Deadline

_LATE: Final = "late, so another backend got a copy"
_COPY: Final = "this was the copy of a late request"
_HELD: Final = "held back, because the other attempt was still running"
_REPLACED: Final = "not repeated: the client got the response that was held back"


class HedgePlan:
    """The setting `hedge` for the requests of one route to one pool."""

    __slots__ = ("delay",)

    def __init__(self, setting: Literal["on"] | float) -> None:
        self.delay = HedgeDelay(None if isinstance(setting, str) else setting)

    def watch(self, exchange: Exchange, now: float) -> "Hedge | None":
        """Watch the first attempt of `exchange`, which begins now. Return None if the request must not be copied."""
        head, route = exchange.head, exchange.route
        if route is None or not (head.method in SAFE or route.repeatable):
            return None
        # A WebSocket and a login belong to one connection. A body can be sent twice only if it is in memory.
        if head.rare.upgrade or head.rare.login or exchange.uploading or (head.length and route.stores_bodies):
            return None
        return Hedge(exchange, self.delay, now)


class Hedge:
    """The race of one exchange. `copy` is the running copy, or None.

    `_is_timed` means that the response time of the first attempt is still missing. `_is_passing` means that the
    exchange has continued with the held response.
    """

    __slots__ = (
        "_answered",
        "_delay",
        "_destination",
        "_exchange",
        "_held",
        "_is_passing",
        "_is_timed",
        "_timer",
        "copy",
    )

    _destination: "Destination"

    def __init__(self, exchange: Exchange, delay: HedgeDelay, now: float) -> None:
        assert exchange.destination is not None
        self._exchange = exchange
        self._destination = exchange.destination
        self._delay = delay
        self._answered = _answers_of(exchange.attempt)  # the first backend's count of responses so far
        self.copy: Copy | None = None
        self._held: HeldResponse | None = None
        self._is_timed = True
        self._is_passing = False
        self._timer: Deadline | None = None
        if delay.seconds < math.inf:
            self._timer = exchange.server.deadlines.at(now + delay.seconds, self._send_copy)

    # The copy begins.

    def _send_copy(self) -> None:
        self._timer = None
        exchange, now = self._exchange, monotonic()
        first = exchange.attempt
        if first.queue is not None or not first.payload or exchange.destination is not self._destination:
            return
        if first.upstream is not None and first.upstream.is_readable():
            return  # the response has arrived, but this worker has not read it yet
        if exchange.downstream.logins is not None and exchange.downstream.logins.backend(self._destination.pool.name):
            return  # only this backend knows the client's login
        found = first.failover().for_copy(now)
        if isinstance(found, GiveUp):
            self._count("no_budget" if found is GiveUp.BUDGET else "no_backend")
        else:
            self.copy = copy = Copy(exchange, self)
            copy.attempt.repeat(first, found, now)

    # The race ends.

    def answered(self, now: float) -> None:
        """Called when the client gets the response to the attempt of the exchange."""
        if self._is_timed:
            self._delay.observe(now - self._exchange.attempt.started)
        self.stop()

    def stop(self) -> None:
        """Cancel the copy, whether it is planned or already running, and drop a held response."""
        self._exchange.attempt.set_hedge(None)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self.copy is not None:
            _cancel(self.copy, monotonic())
            self.copy_ended("lost")
        held, self._held = self._held, None
        if held is not None:
            held.drop(monotonic())

    def copy_ended(self, result: str) -> None:
        """Called when the copy's attempt has ended before the first attempt."""
        copy, self.copy = self.copy, None
        assert copy is not None
        first, journal = self._exchange.attempt, copy.open_journal()
        journal.decide(first.number, _COPY)
        first.count_copy(copy.attempt)
        if result == "lost":
            journal.decide(first.number, _LATE)
        self._count(result)
        copy.free()

    def copy_answered(self, now: float) -> Exchange:
        """Cancel the first attempt, because the copy has a good response. Return the exchange for this response."""
        exchange = self._exchange
        # Record the time only if the first backend has answered other requests meanwhile. Otherwise one hanging backend
        # could increase the hedge delay without limit.
        if _answers_of(exchange.attempt) > self._answered:
            self._delay.observe(now - exchange.attempt.started)
        _cancel(exchange, now)
        self.continue_with_copy()
        return exchange

    def continue_with_copy(self) -> None:
        """Make the copy's attempt the attempt of the exchange. The first attempt must have ended."""
        copy, self.copy = self.copy, None
        assert copy is not None
        exchange = self._exchange
        first = exchange.attempt
        first.set_hedge(None)
        exchange.open_journal().decide(first.number, _LATE)
        copy.attempt.failover().merge(first.failover())
        exchange.continue_with(copy)
        copy.stop_timers()
        self._count("won")

    # Error responses.

    def takes_error(self, upstream: Upstream, head: ResponseHead, rest: bytes, now: float) -> bool:
        """Called for an error response to the attempt of the exchange. Return whether the race has replaced it."""
        attempt = self._exchange.attempt
        if self.copy is None:
            if not self._is_failure(head.status) or not self.has_answer(None):
                return False
            retrying.drop_response(attempt, upstream, head, len(rest), now)
            attempt.wake_queue(now)
            return self.pass_held(None, now)
        if not self._destination.pool.policy.loses_race(head.status):
            return False
        if head.status >= 500:
            retrying.drop_response(attempt, upstream, head, len(rest), now)
            attempt.wake_queue(now)
            self.continue_with_copy()
            return True
        if not self._is_failure(head.status):
            self._delay.observe(now - attempt.started)
        self._is_timed = False
        held = self._hold(self._exchange, upstream, head, now)
        self.continue_with_copy()
        self._exchange.attempt.set_hedge(self)
        held.response_data(rest, 0)
        return True

    def copy_has_error(self, copy: "Copy", upstream: Upstream, head: ResponseHead, rest: bytes, now: float) -> None:
        """Let the first attempt go on alone. `rest` is the data after the head."""
        if head.status >= 500:
            retrying.drop_response(copy.attempt, upstream, head, len(rest), now)
            copy.attempt.wake_queue(now)
            self.copy_ended("failed")
        else:
            held = self._hold(copy, upstream, head, now)
            self.copy_ended("failed" if self._is_failure(head.status) else "lost")
            held.response_data(rest, 0)

    def _hold(self, holder: Exchange, upstream: Upstream, head: ResponseHead, now: float) -> HeldResponse:
        holder.open_journal().decide(self._exchange.attempt.number, _HELD)
        self._held = held = HeldResponse(holder, self, upstream, head, now)
        return held

    def held_broke_off(self) -> None:
        self._held = None

    @property
    def is_passing(self) -> bool:
        return self._is_passing

    def has_answer(self, outcome: Outcome | None) -> bool:
        """Whether a held response makes a retry needless, after the last attempt has ended with `outcome`."""
        held = self._usable(outcome)
        return held is not None and not self._is_failure(held.status)

    def pass_held(self, outcome: Outcome | None, now: float) -> bool:
        """Give the held response to the client, after the last attempt has ended. Return False if there is none."""
        held, exchange = self._usable(outcome), self._exchange
        if held is None:
            return False
        self._held, self._is_timed, self._is_passing = None, False, True
        exchange.open_journal().decide(exchange.attempt.number, _REPLACED)
        exchange.attempt.set_hedge(None)
        exchange.redirect(self._destination)  # a retry may have gone to the fallback pool
        held.pass_to(exchange, now)
        return True

    def _usable(self, outcome: Outcome | None) -> HeldResponse | None:
        """After the timeout of the route, there is no time to wait for the rest of a body."""
        held = self._held
        if held is None or self._exchange.downstream.closed or (outcome is EXCHANGE_TIMEOUT and not held.is_complete):
            return None
        return held

    def _is_failure(self, status: int) -> bool:
        """Whether the status is about the backend and not about the request, so that a retry may do better."""
        rule = self._destination.pool.policy.retry
        return status >= 500 or status == TOO_MANY_REQUESTS or (rule is not None and status in rule.statuses)

    def _count(self, result: str) -> None:
        self._exchange.server.registry.cells(metrics.HEDGES, self._destination.pool.name, result)[0] += 1


class Copy(Exchange):
    """The exchange of a copy. It has the same request and the same client as the original."""

    __slots__ = ("_hedge",)

    def __init__(self, original: Exchange, hedge: Hedge) -> None:
        super().__init__(original.downstream, original.server)
        self._hedge = hedge
        self.head, self.route, self.destination = original.head, original.route, original.destination
        self.request_id, self.user, self.started = original.request_id, original.user, original.started
        self.journal = original.open_journal().for_copy()

    def respond(self, upstream: Upstream, head: ResponseHead, data: bytes, end: int) -> None:
        assert self.destination is not None
        pool, now = self.destination.pool, monotonic()
        if head.status < 200:
            super().respond(upstream, head, data, end)
        elif pool.policy.loses_race(head.status):
            if pool.rests is not None:
                pool.rests.obey(self.attempt, head, now)
            self._hedge.copy_has_error(self, upstream, head, data[end:], now)
        else:
            self._hedge.copy_answered(now).respond(upstream, head, data, end)

    def fail(self, outcome: Outcome, detail: str = "", answered: int = 0) -> None:
        retrying.end_failed(self.attempt, outcome, monotonic(), detail=detail, hold=False)
        self._hedge.copy_ended("failed")


def _cancel(exchange: Exchange, now: float) -> None:
    """End the attempt of `exchange`, because its response is not needed. The backend's connection is closed."""
    attempt = exchange.attempt
    attempt.give_up()
    attempt.end(OVERTAKEN, 0, now)
    exchange.open_journal().end_attempt(attempt, OVERTAKEN, 0)


def _answers_of(attempt: Attempt) -> int:
    """Return the number of response heads that the backend of `attempt` has sent to this worker."""
    assert attempt.backend is not None
    return int(attempt.backend.connections.answered)
