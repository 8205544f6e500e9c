"""Hedged requests: sends a copy of a late request to another backend, and passes on the first good response.

A request is late after the delay of `hedge`, or when its backend answers no health checks (`rescue`).

A requester has one attempt at a time. So the copy gets a requester of its own, `Copy`, which never answers the client.
The race between the two attempts ends in one of four ways:

- The first attempt gets a good response, or the request ends. `stop` cancels the copy.
- The copy gets a good response. The first attempt is cancelled, and the requester adopts the copy's attempt.
- The first attempt fails. The requester adopts the copy's attempt, instead of a retry.
- The copy fails. This counts against its backend, and the first attempt goes on.

An attempt with a 4xx leaves the race like a failed one, because the other attempt may be the cause, for example if it
has used up a one-time code. But its response becomes a `HeldResponse`, which is passed on if the other attempt fails.

Invariant: a request has at most one copy, and the copy exists only while the client has no response.
"""

import math
from typing import TYPE_CHECKING, ClassVar, Final, Literal

from balancer.balancing.backend import BackendState
from balancer.balancing.failover import GiveUp
from balancer.balancing.hedge_delay import HedgeDelay
from balancer.clock import monotonic
from balancer.errors import BACKEND_UNHEALTHY, COMPLETED, EXCHANGE_TIMEOUT, OVERTAKEN, Outcome
from balancer.health.retry import SAFE, TOO_MANY_REQUESTS
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.client import DetachedClient
from balancer.proxy.upstream.dispatch import Dispatch
from balancer.proxy.upstream.local_stream import LocalStream
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.requester import Requester
from balancer.proxy.upstream.stream import HIGH_WATER
from balancer.telemetry import metrics

if TYPE_CHECKING:
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.routing.values import RequestValues
    from balancer.transport.scheduling.timers import Deadline

_LATE: Final = "late, so another backend got a copy"
_COPY: Final = "this was the copy of a late request"
_UNHEALTHY: Final = "its health checks fail"
_HELD: Final = "held back, because the other attempt was still running"
_REPLACED: Final = "not repeated: the client got the response that was held back"


class HedgePlan:
    """The setting `hedge` for one route and pool."""

    __slots__ = ("delay",)

    def __init__(self, setting: Literal["on"] | float) -> None:
        self.delay = HedgeDelay(None if isinstance(setting, str) else setting)

    def watch(self, requester: Requester, now: float) -> Hedge | None:
        """Watch the first attempt of `requester`, which begins now. Return None if the request must not be copied."""
        destination = requester.destination
        if destination is None or not _may_copy(requester, destination):
            return None
        return Hedge(requester, destination, self.delay, now)


def rescue(dispatch: Dispatch) -> None:
    """Send a copy, because the backend of the running attempt answers no health checks."""
    requester = dispatch.requester
    destination = requester.destination
    if requester.status or dispatch.attempt.stream is None or requester.client.closed:
        return
    if destination is not None and _may_copy(requester, destination):
        hedge = dispatch.hedge or Hedge(requester, destination, HedgeDelay(math.inf), monotonic())
        hedge.rescue()


def _may_copy(requester: Requester, destination: Destination) -> bool:
    head = requester.head
    if head.method not in SAFE and not destination.repeatable:
        return False
    if head.rare.upgrade or head.rare.login:  # these belong to one connection
        return False
    # A body can be sent twice only if it is in memory.
    fallback = destination.fallback
    dispatch = requester.dispatch
    is_stored = dispatch.replay.upload is not None or dispatch.picker.pool.stores_bodies
    may_be_stored = is_stored or (fallback is not None and fallback.pool.stores_bodies)
    return not requester.uploading and not (head.length and may_be_stored)


class Hedge:
    """The race of one request. `is_passing` means that the requester has continued with the held response."""

    __slots__ = (
        "_answered",
        "_copy",
        "_delay",
        "_destination",
        "_held",
        "_is_rescue",
        "_is_timed",
        "_requester",
        "_timer",
        "is_passing",
    )

    def __init__(self, requester: Requester, destination: Destination, delay: HedgeDelay, now: float) -> None:
        self._requester = requester
        self._destination = destination
        self._delay = delay
        self._answered = _answers_of(requester.attempt)
        self._copy: Copy | None = None
        self._held: HeldResponse | None = None
        self._is_timed = True  # the response time of the first attempt is still missing
        self._is_rescue = False
        self.is_passing = False
        self._timer: Deadline | None = None
        if delay.seconds < math.inf:
            self._timer = requester.context.deadlines.at(now + delay.seconds, self._send_copy)

    @property
    def is_racing(self) -> bool:
        return self._copy is not None

    # The copy begins.

    def _send_copy(self) -> None:
        self._timer = None
        if not self._can_race():
            return
        now = monotonic()
        found = self._requester.dispatch.picker.failover().for_copy(now)
        if isinstance(found, GiveUp):
            self._count("no_budget" if found is GiveUp.BUDGET else "no_backend")
        else:
            self._race(found, now)

    def rescue(self) -> None:
        if not self._can_race():
            return
        now = monotonic()
        first = self._requester.dispatch
        is_victim = first.attempt.account.is_behind_another()
        backend = first.picker.failover().for_rescue(now, first.attempt.asked, is_victim=is_victim)
        if backend is None:
            return
        self.stop()  # the planned copy
        first.set_hedge(self)
        self._is_rescue = True
        self._requester.context.count_retry(backend.pool, BACKEND_UNHEALTHY.reason)
        self._race(backend, now)

    def _can_race(self) -> bool:
        requester = self._requester
        first = requester.attempt
        if self._copy is not None or self._held is not None or self._is_rescue:
            return False
        if (
            not first.running
            or requester.dispatch.replay.request is None
            or requester.destination is not self._destination
        ):
            return False
        if first.stream is not None and first.stream.has_unread():
            return False  # the response has arrived, but this worker has not read it yet
        logins = requester.client.logins
        return logins is None or not logins.backend(self._destination.pool.name)  # only that backend knows the login

    def _race(self, backend: BackendState, now: float) -> None:
        self._copy = copy = Copy(self._requester, self)
        copy.dispatch.repeat(self._requester.dispatch, backend, now)

    # The race ends.

    def answered(self, now: float) -> None:
        """Called when the requester accepts the response to its attempt."""
        if self._is_timed:
            self._delay.observe(now - self._requester.attempt.started)
        self.stop()

    def stop(self) -> None:
        """Cancel the copy, whether it is planned or already running, and drop a held response."""
        self._requester.dispatch.set_hedge(None)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._copy is not None:
            _overtake(self._copy, monotonic())
            self.copy_ended("lost")
        held, self._held = self._held, None
        if held is not None:
            held.drop(monotonic())

    def copy_ended(self, result: str) -> None:
        """Called when the copy's attempt has ended before the first attempt."""
        copy, self._copy = self._copy, None
        assert copy is not None
        first = self._requester.dispatch
        journal = copy.open_journal()
        journal.decide(first.attempt.number, _COPY)
        first.count_copy(copy.dispatch)
        if result == "lost":
            journal.decide(first.attempt.number, _LATE)
        self._count(result)
        copy.free()

    def copy_answered(self, now: float) -> Requester:
        """Cancel the first attempt, because the copy has a good response. Return who gets this response."""
        requester = self._requester
        # Record the time only if the first backend has answered other requests meanwhile. Otherwise one hanging backend
        # could increase the hedge delay without limit.
        if _answers_of(requester.attempt) > self._answered:
            self._delay.observe(now - requester.attempt.started)
        if self._is_rescue:
            requester.context.log_failure(
                requester.request_id, requester.attempt.backend, BACKEND_UNHEALTHY, _UNHEALTHY
            )
            _overtake(requester, now, BACKEND_UNHEALTHY)
        else:
            _overtake(requester, now)
        self.continue_with_copy()
        return requester

    def continue_with_copy(self) -> None:
        """Let the requester adopt the copy's attempt. The first attempt must have ended."""
        copy, self._copy = self._copy, None
        assert copy is not None
        requester = self._requester
        first = requester.dispatch
        first.set_hedge(None)
        requester.open_journal().decide(first.attempt.number, _LATE)
        copy.dispatch.picker.failover().merge(first.picker.failover())
        requester.adopt(copy)
        self._count("won")

    # Error responses.

    def takes_error(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        """Called for an error response to the requester's attempt. Return whether the race has replaced it."""
        dispatch = self._requester.dispatch
        now = monotonic()
        if self._copy is None:
            if not self._is_failure(head.status) or not self.has_answer(None):
                return False
            dispatch.drop_response(head.status, now)
            return self.pass_held(None, now)
        if not self._destination.pool.policy.loses_race(head.status):
            return False
        if head.status >= 500:
            dispatch.drop_response(head.status, now)
            self.continue_with_copy()
            return True
        if not self._is_failure(head.status):
            self._delay.observe(now - dispatch.attempt.started)
        self._is_timed = False
        held = self._hold(self._requester, head, now)
        self.continue_with_copy()
        self._requester.dispatch.set_hedge(self)
        held.on_head(head, content, last, trailers)
        return True

    def copy_has_error(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        """Let the first attempt go on alone."""
        copy, now = self._copy, monotonic()
        assert copy is not None
        if head.status >= 500:
            copy.dispatch.drop_response(head.status, now)
            self.copy_ended("failed")
        else:
            held = self._hold(copy, head, now)
            self.copy_ended("failed" if self._is_failure(head.status) else "lost")
            held.on_head(head, content, last, trailers)

    def _hold(self, holder: Requester, head: ResponseHead, now: float) -> HeldResponse:
        holder.open_journal().decide(self._requester.attempt.number, _HELD)
        self._held = held = HeldResponse(holder, self, head, now)
        return held

    def held_broke_off(self) -> None:
        self._held = None

    def has_answer(self, outcome: Outcome | None) -> bool:
        """Whether a held response makes a retry needless, after the last attempt has ended with `outcome`."""
        held = self._usable(outcome)
        return held is not None and not self._is_failure(held.status)

    def pass_held(self, outcome: Outcome | None, now: float) -> bool:
        """Pass on the held response, after the last attempt has ended. Return False if there is none."""
        held, requester = self._usable(outcome), self._requester
        if held is None:
            return False
        self._held, self._is_timed, self.is_passing = None, False, True
        requester.open_journal().decide(requester.attempt.number, _REPLACED)
        requester.dispatch.set_hedge(None)
        requester.redirect(self._destination)  # a retry may have gone to the fallback pool
        held.pass_to(requester, now)
        return True

    def _usable(self, outcome: Outcome | None) -> HeldResponse | None:
        """After the timeout of the route, there is no time to wait for the rest of a body."""
        held = self._held
        if held is None or self._requester.client.closed or (outcome is EXCHANGE_TIMEOUT and not held.is_complete):
            return None
        return held

    def _is_failure(self, status: int) -> bool:
        """Whether the status is about the backend and not about the request, so that a retry may do better."""
        rule = self._destination.pool.policy.retry
        return status >= 500 or status == TOO_MANY_REQUESTS or (rule is not None and status in rule.statuses)

    def _count(self, result: str) -> None:
        if not self._is_rescue:
            self._requester.context.registry.cells(metrics.HEDGES, self._destination.pool.name, result)[0] += 1


class Copy(Requester):
    """The requester of a copy. It has the same request and the same client as `original`."""

    __slots__ = ("_hedge", "_original")

    retries: ClassVar[bool] = False

    def __init__(self, original: Requester, hedge: Hedge) -> None:
        super().__init__(original.context, original.client)
        self._original = original
        self._hedge = hedge
        self.head, self.destination, self.call = original.head, original.destination, original.call
        self.request_id, self.started = original.request_id, original.started
        self.journal = original.open_journal().for_copy()

    def on_interim(self, head: ResponseHead) -> None:
        self._original.on_interim(head)

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        assert self.destination is not None
        now = monotonic()
        if self.destination.pool.policy.loses_race(head.status):
            self.dispatch.back_off(head, now)
            self._hedge.copy_has_error(head, content, last, trailers)
        else:
            self._hedge.copy_answered(now).on_head(head, content, last, trailers)

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        self._hedge.copy_ended("failed")

    def values(self) -> RequestValues:
        return self._original.values()

    def translate_urls(self, request: BackendRequest, backend: BackendState) -> None:
        self._original.translate_urls(request, backend)


class HeldResponse(Requester):
    """Adopts the attempt of `holder`, which has just received `head`. Call `on_head` next.

    It collects the body, so that the backend becomes free. Above HIGH_WATER, the rest waits at the backend. It owns the
    attempt until `drop` or `pass_to` is called, or until the body breaks off.
    """

    __slots__ = ("_collected", "_hedge", "_response", "_trailers")

    retries: ClassVar[bool] = False

    def __init__(self, holder: Requester, hedge: Hedge, head: ResponseHead, now: float) -> None:
        super().__init__(holder.context, DetachedClient())
        self._hedge = hedge
        self._response = head
        self._collected = bytearray()
        self._trailers = b""
        self.head, self.destination = holder.head, holder.destination
        self.request_id, self.started = holder.request_id, holder.started
        self.status = head.status
        self.adopt(holder)
        self.dispatch.set_hedge(None)
        self.dispatch.accept(now)
        self.open_journal().end_attempt(self.attempt, COMPLETED, head.status, until=now)

    @property
    def is_complete(self) -> bool:
        return self.attempt.stream is None

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        if last:
            self.on_end(content, trailers)
        else:
            self.on_data(content)

    def on_data(self, content: bytes) -> None:
        self._collected += content
        if len(self._collected) > HIGH_WATER:
            self.attempt.pause()

    def on_end(self, content: bytes, trailers: bytes) -> None:
        self._collected += content
        self._trailers = trailers
        self.dispatch.complete(monotonic())

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        self._hedge.held_broke_off()
        self.free()

    def drop(self, now: float) -> None:
        self.dispatch.cancel(COMPLETED, now)
        self.free()

    def pass_to(self, requester: Requester, now: float) -> None:
        """Let `requester`, whose own attempt has ended, continue with this response."""
        dispatch = self.dispatch
        attempt = self.attempt
        head = self._response
        content = bytes(self._collected)
        ended = requester.dispatch
        attempt.resume()
        requester.adopt(self)
        dispatch.count_copy(ended)
        dispatch.set_hedge(self._hedge)
        if not self.is_complete:
            requester.on_head(head, content, False, b"")
            return
        stream = LocalStream(self.context.wheel)
        stream.prepare(head, content, whole=True, trailers=self._trailers)
        attempt.read_from(stream, now - attempt.first_byte_s)


def _overtake(requester: Requester, now: float, outcome: Outcome = OVERTAKEN) -> None:
    requester.dispatch.cancel(outcome, now)
    requester.open_journal().end_attempt(requester.attempt, outcome, 0)


def _answers_of(attempt: Attempt) -> int:
    """Return how often this worker has heard from the backend of `attempt`."""
    assert attempt.backend is not None
    return attempt.backend.heard
