"""Decides where the next attempt of a request goes. No I/O. The daemon and the simulator both call this module.

A first attempt goes to the backend where the client is logged in, or else to the backend of its session. Next comes a
backend that needs a trial. Otherwise the strategy picks. A retry goes to a backend that works, a backup that works, the
fallback pool, a failing backend, in this order. If none accepts a connection, the request may wait out their restart.
Work that a backend has already had is repeated only if the retry budget allows it.

`sessions` says whether a sticky request stays at its backend, its *home*, waits for it, or moves. `restart_wait` times
the wait for a restart, and `retry_costs` pays the budget.

Invariant: a method that returns a backend has reserved room there (`PoolState.claim`), so an attempt must follow. The
strategy is asked only after all other checks, because each pick advances it.
"""

import math
from collections.abc import Collection, Sequence
from enum import Enum
from typing import TYPE_CHECKING, Final, Protocol

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.balancing.restart_wait import RestartWait
from balancer.balancing.retry_costs import RetryCosts
from balancer.balancing.sessions import Course, SessionRules
from balancer.balancing.strategies.consistent_hash import ConsistentHash
from balancer.config import model
from balancer.errors import (
    ATTEMPT_TIMEOUT,
    BACKEND_UNHEALTHY,
    COMPLETED,
    CONNECT_FAILED,
    FIRST_BYTE_TIMEOUT,
    POOL_DOWN,
    POOL_FULL,
    UPSTREAM_RESET,
    Outcome,
    Retryable,
)
from balancer.health.pages import page_of
from balancer.health.retry import RetryRule, may_still_run
from balancer.health.retry_budget import RetryBudget

if TYPE_CHECKING:
    from random import Random

NONE: Final[frozenset[BackendState]] = frozenset()
# Refused connections cost almost nothing, so they do not count as attempts while a backend without failures is left.
# The search is limited in count and in seconds, because a host that is gone may "refuse" only after a while.
REFUSALS_MAX: Final = 100
REFUSALS_SECONDS: Final = 2.0


class GiveUp(Enum):
    """Why no attempt follows a failed one. `balancer why` shows these texts."""

    OFF = "not repeated: the pool has `retry: off`"
    NEVER = "not repeated: no setting allows another attempt after this ending"
    UNLISTED = "not repeated: `retry.when` of the pool does not list this failure"
    UNSAFE = "not repeated: the backend may have processed the request, and its method is not idempotent"
    MAY_RUN = "not repeated: the backend may still carry out this write, and so overwrite a later one"
    NOT_KEPT = "not repeated: the body was too large to keep it for another attempt"
    OVERLOADED = "not repeated: the request timed out, and the other backends were overloaded"
    DROPPED = "not repeated: several backends dropped this request, and may have crashed because of it"
    SESSION = "not repeated: no other backend knows the client's sticky session"
    PINNED = "not repeated: all backends were down just now, so the sticky session awaits the return of its own"
    ATTEMPTS = "not repeated: the request has had all attempts that `retry.attempts` allows"
    BUDGET = "not repeated: the retry budget of the pool was used up"
    NO_BACKEND = "not repeated: no other backend could take the request"
    ANSWERED = "not repeated: the client had already received a part of the response"
    BY_BACKEND = "not repeated: the backend had begun its response to the call, or has asked the client for a pause"
    NO_CLIENT = "not repeated: the client was gone"


class Next(Enum):
    RESEND = "resend"  # on a new connection to the same backend
    FALL_BACK = "fall back"  # to the route's fallback pool


class Retry:
    """Another attempt at `backend`, or a wait in the queue if it is None. `reason` is for metrics, `why` for people."""

    __slots__ = ("backend", "reason", "why")

    def __init__(self, backend: BackendState | None, reason: str, why: str) -> None:
        self.backend = backend
        self.reason = reason
        self.why = why


class WaitFor:
    """The request should wait in the queue for `home`, the backend of its session."""

    __slots__ = ("home",)

    def __init__(self, home: BackendState) -> None:
        self.home = home


type Decision = Retry | Next | GiveUp


class Queue(Protocol):
    """The queue of a pool."""

    seconds: float

    def can_wait(self) -> bool:
        """Whether the queue has room, and a backend may become free in time."""

    def is_busy(self, now: float) -> bool:
        """Whether any request waits."""

    def is_awaited(self, home: BackendState | None = None) -> bool:
        """Whether a waiting request may need the backend `home`. With None, any free backend counts."""


class PoolPolicy:
    """A pool with the settings that decide about its attempts. `budget` and `queue` survive a reload."""

    __slots__ = ("budget", "has_affinity", "queue", "restart_wait", "retry", "sessions", "state")

    def __init__(self, pool: model.Pool, state: PoolState) -> None:
        self.state = state
        self.retry = None if pool.retry is None else RetryRule(pool.retry)
        self.has_affinity = pool.sticky is not None or pool.strategy == "consistent_hash"
        self.sessions = SessionRules(pool.sticky, state)
        has_roles = pool.health_check is not None and pool.health_check.role is not None
        self.restart_wait = 0.0 if self.retry is None or has_roles else self.retry.wait
        self.budget: RetryBudget | None = None
        self.queue: Queue | None = None

    def attach(self, budget: RetryBudget | None, queue: Queue | None) -> None:
        self.budget = budget
        self.queue = queue

    def take_token(self, now: float) -> bool:
        """Pay for an attempt whose result does not matter to the budget. Return False if the budget is used up."""
        return self.budget is None or self.budget.take(now)

    def loses_race(self, status: int) -> bool:
        """Whether a response yields to a running attempt of the same request, which may have caused a 4xx."""
        return status >= 400

    def could_retry(self, request: Request) -> bool:
        """Whether another attempt can follow, also if the backend hangs."""
        return self.retry is not None and self.retry.attempts > 1 and request.may_overlap and not request.uploading

    def works(self, now: float) -> bool:
        """Whether a backend without recent failures has room."""
        state = self.state
        return state.has_free(exclude=state.recent_failures.failing(now) | state.doubtful)

    def try_admit_retry(self, now: float) -> bool:
        """As a fallback pool that fails too, it must pay for the attempt from its own budget."""
        return self.works(now) or (self.state.has_free(exclude=NONE) and self.take_token(now))

    def has_just_served(self, request: Request, within: float) -> bool:
        """Whether the last response of any backend was for this page, and took less than `within` seconds."""
        quick = [each for each in self.state.backends if each.counters.last_first_byte < within]
        return request.page() in {page_of(request.method, backend.answered_target) for backend in quick}

    # Backends outside `left_out`.

    def has_free(self, left_out: Collection[BackendState]) -> bool:
        """Backups count only if no other backend is left."""
        if self.state.has_free(exclude=left_out):
            return True
        return not self.is_any_left(left_out) and self.state.has_free_reserve(exclude=left_out)

    def has_room_for_copy(self, left_out: Collection[BackendState]) -> bool:
        """A copy never takes room that a waiting request needs, and never goes to a backup."""
        return (self.queue is None or not self.queue.is_awaited()) and self.state.has_free(exclude=left_out)

    def may_wait(self, left_out: Collection[BackendState]) -> bool:
        return self.queue is not None and self.queue.can_wait() and self.is_worth_waiting(left_out)

    def is_worth_waiting(self, left_out: Collection[BackendState]) -> bool:
        """Whether a backend is left that serves the request as soon as it has room."""
        return self.is_any_left(left_out) or self.state.has_ordered_reserve(exclude=left_out)

    def is_any_left(self, left_out: Collection[BackendState]) -> bool:
        """Full backends count too."""
        return any(backend not in left_out for backend in self.state.eligible)


class Request:
    """What the decisions need to know about a request.

    - `repeatable`: it may be repeated although a backend may have processed it (RFC 9110 section 9.2.2).
    - `may_overlap`: a second backend may get it while the first one still works on it.
    - `uploading`: a part of its body has not arrived, so it may become too large to keep.
    - `key`: the key for a strategy that hashes.
    - `homes`: the backends that its session cookies name.
    - `is_http`: it is no TCP connection or datagram, so another backend could overwrite its cookies.
    - `login`: the backend at which its connection is logged in, if that backend may get the request.
    - `avoid`: backends that get it only if no other can, because they run another version than its client has.
    - `in_split`: another pool of its `split` would take it over.
    """

    __slots__ = (
        "avoid",
        "homes",
        "in_split",
        "is_http",
        "key",
        "login",
        "may_overlap",
        "method",
        "repeatable",
        "target",
        "uploading",
    )

    def __init__(
        self,
        method: bytes,
        target: bytes,
        *,
        repeatable: bool,
        may_overlap: bool = False,
        uploading: bool = False,
        key: bytes | None = None,
        homes: Sequence[BackendState] = (),
        is_http: bool = False,
        login: BackendState | None = None,
        avoid: frozenset[BackendState] = NONE,
        in_split: bool = False,
    ) -> None:
        self.method = method
        self.target = target
        self.repeatable = repeatable
        self.may_overlap = may_overlap
        self.uploading = uploading
        self.key = key
        self.homes = homes
        self.is_http = is_http
        self.login = login
        self.avoid = avoid
        self.in_split = in_split

    def page(self) -> bytes:
        return page_of(self.method, self.target)


def takes_any_backend(state: PoolState) -> bool:
    """Whether `Failover.first` would only ask the strategy, for a request without a session, a key or a login. Callers
    then save the object.
    """
    return not state.trials


class Failover:
    """The attempts of one request so far, and the decisions about the next one. Call `began` for each attempt, except
    after `Next.RESEND`.

    `fallback` is the fallback pool of the route, until the request has gone there.
    """

    __slots__ = (
        "_attempts",
        "_costs",
        "_dropped_by",
        "_fallback",
        "_gone",
        "_is_resend",
        "_last",
        "_patient_until",
        "_pool",
        "_refusals",
        "_refused_since",
        "_request",
        "_restart",
        "_rng",
        "_state",
        "_trial",
        "_unanswered_by",
        "_unsent",
        "tried",
    )

    def __init__(self, pool: PoolPolicy, request: Request, fallback: PoolPolicy | None, rng: Random) -> None:
        self._pool = pool
        self._state = pool.state
        self._request = request
        self._fallback = fallback
        self._rng = rng
        self.tried: set[BackendState] = set()
        # Each sticky request has a `Failover`, so these two are created only when they are needed.
        self._restart: RestartWait | None = None
        self._costs: RetryCosts | None = None
        self._last: BackendState | None = None
        self._attempts = 0
        self._unsent = 0
        self._refusals = 0
        self._refused_since = 0.0
        self._dropped_by: frozenset[BackendState] = NONE
        self._is_resend = False  # the attempt has lost a reused connection, and goes on with a new one
        self._gone: frozenset[BackendState] = NONE  # these did not take such a resend, so they may have just died
        self._unanswered_by: frozenset[BackendState] = NONE  # these may still work on the request, or have died of it
        self._trial = False
        # Until this time, a waiting request takes only a preferred backend: that of its session, or one that works.
        self._patient_until = 0.0

    @property
    def restart(self) -> RestartWait:
        if self._restart is None:
            self._restart = RestartWait(self._state.outage)
        return self._restart

    @property
    def costs(self) -> RetryCosts:
        if self._costs is None:
            self._costs = RetryCosts()
        return self._costs

    def update(self, pool: PoolPolicy, request: Request, fallback: PoolPolicy | None) -> None:
        """Continue in the fallback pool, or with what a reload has changed during a wait."""
        if pool.state is not self._state:
            self.costs.drop_permit()
        self._pool, self._state, self._request, self._fallback = pool, pool.state, request, fallback

    def began(self, backend: BackendState) -> bool:
        """Count an attempt. Return whether it is a trial, whose result decides about the backend."""
        trial = self._trial
        if trial or self._costs is not None:
            self.costs.began(is_trial=trial and not self._attempts)
        self._trial = False
        self._is_resend = False
        self._attempts += 1
        self._last = backend
        self.tried.add(backend)
        return trial

    def began_waiting(self, now: float, seconds: float, *, for_home: bool) -> None:
        """Note that the request has joined a queue with this timeout."""
        self._patient_until = now + (seconds if for_home else seconds / 2)

    def fork(self) -> Failover:
        """Return the object for a copy of the request, which runs at the same time."""
        other = Failover(self._pool, self._request, self._fallback, self._rng)
        other.merge(self)
        other.costs.take_permit_of(self.costs)
        return other

    def merge(self, other: Failover) -> None:
        """Count the attempts of `other` as attempts of this request."""
        self._attempts, self._unsent = max(self._attempts, other._attempts), max(self._unsent, other._unsent)
        self._dropped_by |= other._dropped_by
        self._gone |= other._gone
        self.tried |= other.tried

    # The first attempt in a pool.

    def first(self, now: float, *, waits_for_home: bool = True) -> BackendState | WaitFor | Outcome:
        """Return the backend, or the reason why there is none. After POOL_FULL, the request may wait in the queue.

        A request waits for the full backend of its session, because another backend may ask the user to log in again.
        """
        queue = self._pool.queue
        if not self._pool.has_affinity:
            return self._behind_queue(now) if queue is not None and queue.is_busy(now) else self._first_choice(now)
        backend = self._logged_in()
        if backend is not None:
            return backend
        home = self._home(now) if waits_for_home else None
        if home is not None:
            awaited = queue is not None and queue.is_awaited(home)
            if self._trial or (not awaited and self._state.claim(home, self._rng)):
                return home
            return WaitFor(home)
        if self._state.absent and self._awaited_absent_home() is not None:
            return POOL_DOWN
        return self._behind_queue(now) if queue is not None and queue.is_awaited() else self._first_choice(now)

    def _behind_queue(self, now: float) -> BackendState | Outcome:
        """The queue outlasts a silence of all backends. New requests do not join it then, or they would all hang."""
        return POOL_FULL if self._state.eligible else self._first_choice(now)

    def from_queue(self, now: float) -> BackendState | None:
        """Return the backend for a waiting request, or None if it must wait longer."""
        if self._pool.has_affinity and not self._attempts:
            home = self._home(now)
            if home is not None and (self._trial or self._state.claim(home, self._rng)):
                return home
            if home is not None and (now < self._patient_until or self.is_bound_to(home)):
                return None
        if self._attempts:
            backend = self._for_trial(now) or self._for_waiting_retry(now)
        else:
            found = self._first_choice(now)
            backend = found if isinstance(found, BackendState) else None
        if backend is not None or now < self._patient_until:
            return backend
        if self._state.is_ordered and self._pool.is_any_left(self.tried):  # a full server is no reason to fail over
            return None
        return self._state.pick_reserve(exclude=self.tried, rng=self._rng)

    def past_limit(self, now: float, home: BackendState | None) -> BackendState | None:
        """Return the backend for a request that need not wait for a place under the limit of an overloaded pool. `home`
        is the backend for which it would wait.
        """
        if home is None and not self._attempts:
            home = self._request.login
        if home is not None:
            return None if home.backoff_until else home
        state, key, rng = self._state, self._request.key, self._rng
        backend = state.pick_past_limit(now=now, key=key, exclude=self._unreliable(now), rng=rng)
        return backend or state.pick_past_limit(now=now, key=key, exclude=self._unanswered_by, rng=rng)

    def _first_choice(self, now: float) -> BackendState | Outcome:
        return self._logged_in() or self._for_trial(now) or self._pick(NONE, now) or self._state.explain(now)

    def _pick(self, left_out: Collection[BackendState], now: float) -> BackendState | None:
        """Pick outside `left_out`. Backups count only if no other backend is left."""
        avoid = self._request.avoid
        if avoid and self._state.has_free(exclude=avoid.union(left_out)):
            left_out = avoid.union(left_out)
        backend = self._state.pick(now=now, key=self._request.key, exclude=left_out, rng=self._rng)
        if backend is None and not self._pool.is_any_left(left_out):
            return self._state.pick_reserve(exclude=left_out, rng=self._rng)
        return backend

    def _logged_in(self) -> BackendState | None:
        backend = self._request.login
        if backend is None or self._attempts or backend not in self._state.backends:  # it may have left since
            return None
        return backend if self._state.claim(backend, self._rng) else None

    def _home(self, now: float) -> BackendState | None:
        """Return the backend of the client's session, if it may still be used. Room is reserved only for a trial."""
        state, request = self._state, self._request
        home = self._pool.sessions.home_among(request.homes)
        if home is not None:
            return home
        strategy = state.strategy
        if request.key is None or not isinstance(strategy, ConsistentHash) or not strategy.pins(request.key):
            return None
        backend = self._for_trial(now, request.key)
        return backend or state.strategy.pick(now=now, key=request.key, exclude=request.avoid, rng=self._rng)

    def _for_trial(self, now: float, client: bytes | None = None) -> BackendState | None:
        """Return a backend that needs a trial, if this request is suitable.

        With a strict hash, the trial must come from a `client` that belongs to the backend, because other clients
        have their sessions elsewhere.
        """
        state = self._state
        if not state.trials:
            return None
        strategy, is_safe = state.strategy, self._pool.could_retry(self._request) and not self._attempts
        candidates: Collection[BackendState] = state.trials
        if client and isinstance(strategy, ConsistentHash):
            candidates = strategy.attracting(client, candidates)
        for backend in candidates:
            any_from = state.trials[backend]
            if any_from == math.inf and state.loads.total(backend.slot):  # the previous early trial may hang
                continue
            is_fit = is_safe or now >= any_from or self._pool.retry is None
            if is_fit and backend not in self.tried and state.claim(backend, self._rng):
                self._trial = True
                state.withdraw_trial(backend)
                return backend
        return None

    # Retries.

    def after_stale(self, *, kept: bool, dropped: bool) -> Decision:
        """Decide after the loss of a reused connection. `kept` means that the whole request is still in memory, and
        `dropped` that the backend had received it.
        """
        if not self._request.repeatable:
            return GiveUp.UNSAFE
        if not kept:
            return GiveUp.NOT_KEPT
        if dropped:
            self.note_drop()
        if dropped and self._may_crash_backends():
            return GiveUp.DROPPED
        self._is_resend = True
        return Next.RESEND

    def note_drop(self) -> None:
        """Note that the last backend has dropped the request."""
        if self._last is not None:
            self._dropped_by |= {self._last}

    def _may_crash_backends(self) -> bool:
        rule = self._pool.retry
        return rule is not None and len(self._dropped_by | self._gone) >= max(rule.drops, 2)

    def after_failure(self, outcome: Outcome, now: float, *, kept: bool, asked: float, status: int = 0) -> Decision:
        """Decide after an attempt without a usable response. `asked` is the time when the request was sent. If an
        invalid response had a `status`, the rule for this status applies.

        This method and `after_status` rule out unsafe retries. `_choose_retry` then picks the place.
        """
        course = self._record_failure(outcome, now - asked, now)
        veto = self._veto(outcome, status, course, now, kept=kept)
        if veto is not None:
            self.restart.rule_out()
            return veto
        home = self._failed_home()
        if home is not None and course is Course.WAIT:
            is_unsent = self._attempts <= self._unsent
            if is_unsent and self.restart.may_wait_out(home.outage, self._pool.restart_wait, now):
                return GiveUp.SESSION  # unless `join_outage` lets it wait
            if home.pins_sessions:
                return GiveUp.PINNED if self._fallback is None else Next.FALL_BACK
        unsent = outcome.retryable is Retryable.ALWAYS
        why = "nothing was sent to the backend" if unsent else "`retry.when` of the pool lists this failure"
        return self._choose_retry(outcome.reason, why, now)

    def _record_failure(self, outcome: Outcome, seconds: float, now: float) -> Course:
        """Count the failed attempt, and return what it means for the request's session."""
        rule = self._pool.retry
        backend = self._last
        unsent = outcome.retryable is Retryable.ALWAYS
        arrived = not unsent or backend in self._dropped_by  # also before a resend
        # A restart also resets the requests in flight. So after its first reset, a request waits as if unsent.
        is_first_reset = outcome is UPSTREAM_RESET and not self.restart.has_waited and not self._is_resend
        may_restart = unsent or (is_first_reset and self._pool.restart_wait > 0)
        course = self._pool.sessions.after_failure(self._failed_home(), arrived=arrived, may_restart=may_restart)
        if unsent:
            self.costs.set_wasted(None)
        else:
            self.costs.failed(self._pool.budget, seconds, now)
        if outcome is UPSTREAM_RESET:
            self.note_drop()
        # With HTTP/2, or if many connections end together, a crash looks like a stale connection until the resend.
        if unsent and self._is_resend and backend is not None:
            self._gone |= {backend}
        if not arrived or course is Course.WAIT:
            self._unsent += 1
        elif backend is not None and rule is not None and rule.again == 1:
            self._unanswered_by |= {backend}
        if outcome is CONNECT_FAILED:
            self._refused_since = self._refused_since if self._refusals else now
            self._refusals += 1
        return course

    def _veto(self, outcome: Outcome, status: int, course: Course, now: float, *, kept: bool) -> GiveUp | None:
        """Return why the failed request may not be repeated anywhere."""
        rule = self._pool.retry
        if rule is None:
            return GiveUp.OFF
        if not rule.allows(outcome, status, repeatable=True):
            return GiveUp.NEVER if outcome.retryable is Retryable.NEVER and not status else GiveUp.UNLISTED
        if not rule.allows(outcome, status, repeatable=self._request.repeatable):
            return GiveUp.UNSAFE
        if may_still_run(outcome, status) and not self._request.may_overlap:
            return GiveUp.MAY_RUN
        if not kept:
            return GiveUp.NOT_KEPT
        if course is Course.STAY or (course is Course.WAIT and not self._can_afford(outcome.reason, now)):
            return GiveUp.SESSION
        timed_out = outcome is FIRST_BYTE_TIMEOUT or outcome is ATTEMPT_TIMEOUT
        if timed_out and self._state.overloaded:  # the backend may still work on it, and no other has room for that
            return GiveUp.OVERLOADED
        is_drop = outcome is UPSTREAM_RESET or (outcome.retryable is Retryable.ALWAYS and self._is_resend)
        if is_drop and self._may_crash_backends():
            return GiveUp.DROPPED
        return None

    def after_status(self, status: int, now: float, *, kept: bool, asked: float, in_backoff: bool = False) -> Decision:
        """Decide after a response with an error status. `in_backoff`: its Retry-After has paused the backend."""
        rule, reason = self._pool.retry, f"status_{status}"
        if rule is None:
            return GiveUp.OFF
        is_listed = in_backoff or status in rule.statuses
        if is_listed or status >= 500:
            self.costs.failed(self._pool.budget, now - asked, now)
        else:
            self.answered()
        if not is_listed:
            return GiveUp.UNLISTED
        if not self._request.repeatable:
            return GiveUp.UNSAFE
        if may_still_run(COMPLETED, status) and not self._request.may_overlap:
            return GiveUp.MAY_RUN
        if not kept:
            return GiveUp.NOT_KEPT
        if self._pool.sessions.after_failure(self._failed_home()) is Course.STAY:
            return GiveUp.SESSION
        why = (
            "the backend asked for a rest with Retry-After"
            if in_backoff
            else "`retry.when` of the pool lists this failure"
        )
        decision = self._choose_retry(reason, why, now)
        if decision is not Next.FALL_BACK:
            return decision
        if in_backoff and self._attempts < max(rule.again, 2) and self._pool.may_wait(NONE):  # all are in backoff
            return Retry(None, reason, why)
        fallback = self._fallback
        return decision if fallback is not None and fallback.try_admit_retry(now) else GiveUp.NO_BACKEND

    def for_rescue(self, now: float, asked: float, *, is_victim: bool) -> BackendState | None:
        """Return the backend for a copy of a request whose own backend answers no health checks. That backend may only
        be busy with this request, so the running attempt goes on. A request that is a retry already gets no copy.

        `is_victim`: another page was first to get stuck there. Any other request may block a second backend too.
        """
        rule = self._pool.retry
        if rule is None or not rule.after_failure(BACKEND_UNHEALTHY, repeatable=self._request.may_overlap):
            return None
        if self.costs.has_permit or not self._has_attempts_left():
            return None
        left_out = self._unreliable(now)
        if not self._pool.has_room_for_copy(left_out):
            return None
        if self._pool.sessions.after_failure(self._failed_home()) is Course.STAY:
            return None
        if self._state.overloaded:  # checks also time out in an overload, which copies would spread
            return None
        if not is_victim and not self._pool.has_just_served(self._request, within=(now - asked) / 2):
            return None
        self.costs.set_wasted(now - asked)
        if not self._can_afford(BACKEND_UNHEALTHY.reason, now):
            return None
        return self._state.pick_for_copy(now=now, key=self._request.key, exclude=left_out, rng=self._rng)

    def for_copy(self, now: float) -> BackendState | GiveUp:
        """Return the backend for the copy of a late request."""
        left_out = self._unreliable(now)
        if not self._pool.has_room_for_copy(left_out):
            return GiveUp.NO_BACKEND
        if not self._has_attempts_left() or not self._pool.take_token(now):
            return GiveUp.BUDGET
        backend = self._state.pick_for_copy(now=now, key=self._request.key, exclude=left_out, rng=self._rng)
        return backend or GiveUp.NO_BACKEND

    def _choose_retry(self, reason: str, why: str, now: float) -> Decision:
        """Prefer a backend that works, then a fallback pool that works, then any untried backend."""
        rule = self._pool.retry
        assert rule is not None
        decision = self._retry_elsewhere(rule, reason, why, now, must_work=True)
        if decision is not None:
            return decision
        if self._fallback is not None and self._fallback.works(now):
            return Next.FALL_BACK
        decision = self._retry_elsewhere(rule, reason, why, now, must_work=False)
        if decision is not None:
            return decision
        may_repeat = self._attempts < rule.again and not self.restart.has_waited
        if may_repeat and self._pool.has_free(NONE) and self._can_afford(reason, now):
            backend = self._pick(NONE, now)
            if backend is not None or self._pool.may_wait(NONE):
                return Retry(backend, reason, why)
        return Next.FALL_BACK

    def _retry_elsewhere(
        self, rule: RetryRule, reason: str, why: str, now: float, *, must_work: bool
    ) -> Decision | None:
        """Return None if no untried backend has room, and the request cannot wait for one."""
        left_out = self._unreliable(now) if must_work else self.tried
        free = self._pool.has_free(left_out)
        if not free and not self._pool.may_wait(left_out):  # the other backends are full, so a backup may serve
            left_out = left_out.union(self._state.eligible)
            free = self._pool.has_free(left_out)
        if not free and not self._pool.may_wait(left_out):
            return None
        if not self._has_attempts_left() and not (must_work and self._may_search_on(rule, now)):
            return GiveUp.ATTEMPTS
        if not self._can_afford(reason, now):
            return self._beyond_budget(reason, why, now)
        backend = self._pick_for_retry(left_out, now) if free else None
        if backend is None and not self._pool.may_wait(left_out):  # another worker has just filled the backend
            return None
        return Retry(backend, reason, why)

    def _beyond_budget(self, reason: str, why: str, now: float) -> Decision:
        """A backup or a fallback pool that works still gets the request, because no other client needs its time."""
        backup = self._state.pick_reserve(exclude=self._unreliable(now), rng=self._rng)
        if backup is not None:
            return Retry(backup, reason, why)
        return Next.FALL_BACK if self._fallback is not None and self._fallback.works(now) else GiveUp.BUDGET

    def _may_search_on(self, rule: RetryRule, now: float) -> bool:
        if not 0 < self._refusals < REFUSALS_MAX or now > self._refused_since + REFUSALS_SECONDS:
            return False
        sent = self._attempts - self._unsent
        not_refused = self._attempts - self._refusals
        return rule.total > 1 and sent < rule.attempts and not_refused < rule.total

    def _pick_for_retry(self, left_out: Collection[BackendState], now: float) -> BackendState | None:
        """Neighbours in the list often fail together. So after two failures, the choice is random."""
        is_random = self._attempts > 1 and self._request.key is None
        backend = self._state.pick_at_random(exclude=left_out, rng=self._rng) if is_random else None
        return backend or self._pick(left_out, now)

    def _for_waiting_retry(self, now: float) -> BackendState | None:
        """Prefer an untried backend that works, then any untried one, then any that may get the request again."""
        unreliable = self._unreliable(now)
        if now < self._patient_until and self._pool.is_any_left(unreliable):
            return self._pick(unreliable, now)
        backend = self._pick(unreliable, now) or self._pick(self.tried, now)
        if backend is None and not self._pool.is_worth_waiting(self.tried):
            return self._pick(self._unanswered_by, now)
        return backend

    def _has_attempts_left(self) -> bool:
        rule = self._pool.retry
        return rule is not None and self._attempts - self._unsent < rule.attempts and self._attempts < rule.total

    def _unreliable(self, now: float) -> set[BackendState]:
        """Return the backends that have had this request, that fail, or that serve only because too few are usable."""
        if self._state.is_ordered:  # what one worker has seen must not change the order
            return set(self.tried)
        return self.tried | self._state.recent_failures.failing(now) | self._state.doubtful

    # The retry budget.

    def answered(self) -> None:
        """The last attempt has brought a response that is no failure."""
        self._state.outage.end()
        if self._last is not None:
            self._last.outage.end()
        if self._costs is not None:
            self._costs.succeeded(self._pool.budget)

    def _can_afford(self, reason: str, now: float) -> bool:
        return self.costs.try_pay(self._pool.budget, reason, self._request.page(), now)

    # Sticky sessions.

    def is_bound_to(self, backend: BackendState | None) -> bool:
        return self._pool.sessions.is_bound_to(backend, self._request.homes)

    def _failed_home(self) -> BackendState | None:
        """Return the backend of the only attempt so far, if the client's session is at stake there."""
        backend = self._last
        if backend is None or self._attempts != 1:
            return None
        request = self._request
        sessions = self._pool.sessions
        is_at_stake = sessions.is_at_stake(backend, request.homes, is_http=request.is_http, in_split=request.in_split)
        return backend if is_at_stake else None

    def _awaited_absent_home(self) -> BackendState | None:
        """Return the session's backend if it has just left the pool, and the request may still wait for its return."""
        if self._attempts or not self.restart.has_time_left(self._pool.restart_wait):
            return None
        return self._pool.sessions.absent_among(self._request.homes)

    # A restart of all backends, or of the session's.

    def join_outage(self, reason: Outcome, now: float, held_back: float = 0.0) -> bool:
        """Decide when no backend is left. If the request waits, ask `may_start_over` every `outage.POLL` seconds, and
        call `restart.outage.leave` at the end. `held_back` is as in `RestartWait`.
        """
        if self._attempts > self._unsent:  # a backend has received the request
            return False
        restart = self.restart
        limit = self._pool.restart_wait
        home = self._failed_home() or self._awaited_absent_home()
        if home is not None:
            return restart.may_wait_out(home.outage, limit, now) and restart.try_join(home.outage, now)
        if self._request.in_split:
            return False
        if self._fallback is None:  # a fallback pool takes over after the usual time
            restart.held_back = held_back
        if not restart.may_await_pool(self._state, reason, limit, now):
            return False
        # Only a refusal suggests a restart, which should not show a maintenance page.
        prefers_fallback = reason is not CONNECT_FAILED and self._fallback is not None and self._fallback.state.eligible
        return not prefers_fallback and restart.try_join(self._state.outage, now)

    def may_start_over(self, now: float) -> bool:
        """Whether the waiting request should call `first` again. All backends then count as untried."""
        if not self.restart.try_end(self._pool.restart_wait, now):
            return False
        self._attempts = self._refusals = self._unsent = 0
        self.tried.clear()
        return True
