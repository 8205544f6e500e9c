"""The accounting of an attempt: all that a pool must know about it. Hot path. HTTP, TCP, UDP and the simulator use it.

    enter -> ask -> [heard -> answered] -> settle -> leave

From `enter` to `leave`, an attempt counts as in flight. From `ask` to `settle`, its backend is being tested. For a
request, both spans are the same. A UDP session stays in flight, and tests its backend only at times. A tunnel
stays in flight until its last data has arrived.

Invariant: apart from `PoolState.claim` and `release`, only this class changes the counts of requests in flight. Only it
tells the strategy, the limiter, the list of waiters and `judge` about an attempt.
"""

import math
from typing import Final

from balancer import errors
from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.pool import PoolState
from balancer.balancing.strategies.response_times import ResponseTimes
from balancer.balancing.waiters import Waiter
from balancer.errors import OVERTAKEN, STALE_CONNECTION, STREAM_REFUSED, Outcome
from balancer.health.pages import page_of
from balancer.proxy.upstream.backend_counters import BackendCounters
from balancer.proxy.upstream.judging import Reports, judge, note_listed_status
from balancer.proxy.upstream.stopwatch import Stopwatch
from balancer.telemetry.cells import observe

COMPLETED: Final = errors.COMPLETED  # compiled code would look up an imported constant at each use
TUNNEL: Final = 101  # the status of all tunnels, also of TCP and UDP


class Account(Waiter):
    """One attempt at a time. The object can be used again after `leave`.

    - `running`: the attempt is in flight.
    - `trial`: its result decides whether the backend is used again.
    - `excused`: its result says nothing about the backend.
    - `is_retry`: its request has had an earlier attempt.
    - `is_endless`: its response is a stream of messages, which a client opens again when it ends.
    - `keeps_place`: it has left, but keeps its place under `max_connections` for a resend to the same backend.
    """

    __slots__ = (
        "_answered_at",
        "_answering",
        "_backend",
        "_is_counted",
        "_reports",
        "_state",
        "_stopwatch",
        "_streams",
        "excused",
        "is_endless",
        "is_retry",
        "keeps_place",
        "running",
        "trial",
    )

    _backend: BackendState
    _state: PoolState

    def __init__(self, reports: Reports) -> None:
        super().__init__()
        self._reports = reports
        self.running = self.trial = self.excused = self.is_retry = self.keeps_place = False
        self.is_endless = False
        self._answering = False  # `backend.answering` counts this attempt
        self._answered_at = 0.0
        self._is_counted = False  # the response is a long one, which is already in the metrics
        self._stopwatch: Stopwatch | None = None  # set while the strategy waits for the response time
        self._streams: LoadTable | None = None  # set while it counts this attempt

    # In flight.

    def bind(self, state: PoolState, backend: BackendState) -> None:
        """Use a backend without counting as in flight."""
        state.wake()
        self._state, self._backend = state, backend

    def enter(self, state: PoolState, backend: BackendState, is_picked: bool = True) -> None:
        """If the backend `is_picked` for this attempt, it takes over the room that the pick has reserved."""
        if not state.is_awake:
            state.wake()
        self._state, self._backend = state, backend
        self.running, self.excused = True, False
        if self.keeps_place:
            self.keeps_place = False
        elif backend.max_connections is None or not is_picked:
            state.loads.own[backend.slot] += 1

    def leave(self, outcome: Outcome, seconds: float, first_byte: float, now: float) -> None:
        state, backend = self._state, self._backend
        self.running = False
        if self._answering:
            self._answering = self.is_endless = False
            backend.answering -= 1
            if self._streams is not None:
                self._streams.own[backend.slot] -= 1
                self._streams = None
        if not self.keeps_place:
            state.loads.own[backend.slot] -= 1
        if state.on_finished is not None:
            state.on_finished(backend, outcome, seconds, first_byte, now)

    def keep_place(self) -> None:
        """Call this before `settle`. Afterwards, `enter` or `free_place` must follow."""
        self.keeps_place = True

    def free_place(self) -> None:
        if self.keeps_place:
            self.keeps_place = False
            self._state.loads.own[self._backend.slot] -= 1

    # The request.

    def ask(self, method: bytes, target: bytes, fields: bytes, since: float) -> None:
        """The backend gets a request. `since` is now, or math.inf if it owes no prompt response."""
        self.describe(method, target, fields, since)
        self._state.waiters.add(self, self._backend)

    def owe_from(self, since: float) -> None:
        """Change `since` of `ask`. The earlier time stays, unless the backend waits for the client again."""
        self.since = since if since == math.inf else min(self.since, since)

    def is_behind_another(self) -> bool:
        """Whether the backend fell silent while it had only requests for other pages."""
        return page_of(self.method, self.target) not in self._state.waiters.blocking_pages(self._backend)

    def set_trial(self, trial: bool) -> None:
        self.trial = trial

    def set_retry(self, is_retry: bool) -> None:
        self.is_retry = is_retry

    def excuse(self) -> None:
        self.excused = True

    def take_limited_place(self, now: float) -> None:
        """The limit of the overloaded pool applies to this request."""
        self._state.limiter.started(self, self._backend, now)

    def measure(self, times: ResponseTimes, route: str, now: float, *, is_sent: bool, is_stream: bool = False) -> None:
        """The strategy wants the response time. Unless the whole request `is_sent`, it begins with `upload_arrived`."""
        self._stopwatch = Stopwatch(times, self._backend, route, is_stream)
        if is_sent:
            self._stopwatch.start(now)

    def upload_began(self, now: float) -> None:
        places = self._state.limiter.places
        if places is not None:
            places.upload_began(self, now)

    def upload_arrived(self, now: float) -> None:
        if self._stopwatch is not None:
            self._stopwatch.start(now)

    def upload_sent(self, now: float) -> None:
        places = self._state.limiter.places
        if places is not None:
            places.upload_ended(self, now)

    # The response.

    def head_arrived(self) -> None:
        """A response head has arrived, even if it is an interim one or will be dropped."""
        self._backend.note_heard()
        if self.is_listed:
            self._state.waiters.remove(self)

    def answered(self, status: int, first_byte: float, now: float) -> None:
        """The response goes to the client."""
        if TUNNEL < status < 500:
            self._state.limiter.answered(self, self.method, self.target, first_byte, now)

    def stop_waiting(self, status: int, now: float) -> None:
        """The attempt stays in flight for a body or tunnel, and so is no sign of a slow backend."""
        self.stop_measuring(COMPLETED, status, now)
        if not self._answering:
            self._answering, self._answered_at = True, now
            self._backend.answering += 1

    def since_head(self, now: float) -> float:
        return now - self._answered_at

    def stop_measuring(self, outcome: Outcome, status: int, now: float) -> None:
        if self._stopwatch is not None:
            self._stopwatch.stop(outcome, status, now)
            self._stopwatch = None

    def note_stream(self, now: float) -> None:
        """The response is a stream, so later requests for its page are neither limited nor a sign of silence."""
        self.is_endless = self._answering
        self._state.limiter.streams(self.method, self.target, now)

    def count_long(self, status: int, seconds: float, answered_at: float) -> None:
        """Count the attempt in the metrics of its backend. The backend is still judged at the end."""
        self._is_counted = True
        self._backend.counters.count_stream(status, seconds, answered_at)
        if self.is_retry:
            self._backend.counters.count_retry(status)
        self.count_as_stream()

    def count_as_stream(self) -> None:
        """The attempt is no load for ordinary requests any more. Call this once, after `stop_waiting`."""
        self._streams = self._state.loads.streams
        if self._streams is not None:
            self._streams.own[self._backend.slot] += 1

    def time_late_answer(self, seconds: float) -> None:
        """A response has arrived after `settle` had counted the attempt as UNTIMED."""
        observe(self._backend.counters.duration, seconds)

    def note_listed_status(self, now: float) -> None:
        """The response has a status below 500 that `retry.when` lists."""
        note_listed_status(self._reports, self._state, self._backend, self.target, now)

    # The result.

    def wasted(self, client: int, seconds: float, now: float) -> None:
        """The attempt ends as in WASTED, after the backend had it for `seconds`. Call this before `settle`."""
        if self.is_listed:
            self._state.waiters.lose(self, now)
        request = self.method, self.target, client
        self._state.limiter.wasted(self, request, seconds, now, is_silent=self._backend.heard == self.heard)

    def settle(self, outcome: Outcome, status: int, seconds: float, first_byte: float, now: float) -> None:
        """Count the attempt, which took `seconds`, and judge its backend. `status` is that of the response, or 0."""
        state, backend = self._state, self._backend
        if not state.is_awake:
            state.wake()
        if self.is_listed:
            state.waiters.lose(self, now)
        if self._stopwatch is not None:
            self.stop_measuring(OVERTAKEN if self.excused else outcome, status, now)
        self._count(backend.counters, outcome, status, seconds, now)
        judge(
            self._reports,
            state,
            backend,
            outcome,
            status,
            target=self.target,
            first_byte=first_byte,
            excused=self.excused,
            trial=self.trial,
            now=now,
        )
        self.excused = self.trial = False
        if state.is_limited:
            state.limiter.ended(self)

    def _count(self, counters: BackendCounters, outcome: Outcome, status: int, seconds: float, now: float) -> None:
        if self._is_counted:
            self._is_counted = False
            counters.stream_ended(status)
        elif status or outcome is not OVERTAKEN:  # in the metrics, an overtaken attempt would look like an error
            counters.count(status, seconds)
            if self.is_retry:
                counters.count_retry(status)
        if status < 500 and outcome is COMPLETED:
            counters.succeeded_at = now
            return
        if not status and outcome is errors.CLIENT_GONE:
            self._note_cancelled(now)
        head_at = self._answered_at if self._answering else now
        was_stale = self.keeps_place and (outcome is STALE_CONNECTION or outcome is STREAM_REFUSED)
        if counters.count_unusual(outcome, status, head_at, now, excused=self.excused or was_stale):
            self._backend.note_heard()  # a backend that refuses or closes connections is not silent

    def _note_cancelled(self, now: float) -> None:
        state = self._state
        state.waiters.note_cancelled(self, now)
        was_silent = self.since < now and self._backend.heard == self.heard
        if was_silent and not self.is_long_poll(state.limiter, now):
            state.note_abandoned(self._backend, now - self.since, now)


def reserve(loads: LoadTable, backend: BackendState) -> None:
    """Count a request as in flight before it has an attempt, whatever the backend's limit."""
    loads.own[backend.slot] += 1


def end_reservation(loads: LoadTable, backend: BackendState) -> None:
    loads.own[backend.slot] -= 1
