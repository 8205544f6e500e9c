"""A simulated request on its way through a worker, and its attempts. `Failover` decides where they go.

Invariant: an exchange ends exactly once, and is then counted in the result. An attempt counts as in flight from its
start until `Attempt.end`.
"""

import math
from typing import TYPE_CHECKING
from zlib import crc32

from balancer.balancing import failover
from balancer.balancing.backend import BackendState
from balancer.balancing.failover import NONE, Failover, Next, Retry, WaitFor, takes_any_backend
from balancer.balancing.hedge_delay import HedgeDelay
from balancer.balancing.overload.limiter import WASTED
from balancer.balancing.overload.waste import EVERYONE
from balancer.balancing.sessions import takes_session
from balancer.diagnosis.simulation.clients import Clients
from balancer.diagnosis.simulation.scenario import Request
from balancer.errors import CLIENT_GONE, COMPLETED, OVERTAKEN, POOL_FULL, Outcome
from balancer.health.outage import POLL
from balancer.health.retry import IDEMPOTENT, SAFE
from balancer.proxy.upstream.accounting import Account
from balancer.proxy.upstream.wait_queue import RETRIES

if TYPE_CHECKING:
    from balancer.diagnosis.simulation.worker import Worker

_SCRAMBLE = 997.0


class Exchange:
    """One request. `worker` has the state of its present pool.

    `running` has the attempts under way: two after a copy was sent, and otherwise at most one.
    """

    __slots__ = (
        "_clients",
        "_cookie",
        "_failover",
        "_fallback",
        "_last",
        "attempts",
        "fell_back",
        "over",
        "request",
        "running",
        "worker",
    )

    def __init__(self, request: Request, clients: Clients, worker: Worker, fallback: Worker | None) -> None:
        self.request = request
        self.worker = worker
        self.attempts = 0
        self.running: list[Attempt] = []
        self.over = self.fell_back = False
        self._clients = clients
        self._cookie = clients.cookies.get(request.client)  # as sent; other responses may change the client's meanwhile
        self._fallback = fallback
        self._failover: Failover | None = None
        self._last: BackendState | None = None

    def begin(self) -> None:
        self._clients.begin(self)
        self._enter_pool()

    def _enter_pool(self) -> None:
        worker = self.worker
        state, queue, now = worker.state, worker.machine.queue, worker.machine.timeline.now
        worker.budget.requests += 1
        worker.looks.wake()
        if self.is_under_limit(now):
            state.limiter.arrived()
        found: BackendState | WaitFor | Outcome
        waits = worker.policy.queue is not None and len(queue) > 0
        if not self.fell_back and not worker.policy.has_affinity and takes_any_backend(state) and not waits:
            found = state.pick(now=now, key=self.request.client, exclude=NONE, rng=worker.rng) or state.explain(now)
        else:
            found = self._decisions().first(now)
        if isinstance(found, WaitFor):
            if self._wait(found.home):
                return
            found = self._decisions().first(now, waits_for_home=False)
        if isinstance(found, BackendState):
            self._start(found, now)
        elif found is not POOL_FULL or not self._wait(None):
            self.refuse(full=found is POOL_FULL)

    def _decisions(self) -> Failover:
        if self._failover is None:
            self._failover = Failover(self.worker.policy, self._facts(), self._fallback_policy(), self.worker.rng)
            if self._last is not None:
                self._failover.began(self._last)
        return self._failover

    def _fallback_policy(self) -> failover.PoolPolicy | None:
        return None if self._fallback is None else self._fallback.policy

    def _home(self) -> BackendState | None:
        slot = None if self.fell_back else self._cookie
        return None if slot is None else self.worker.state.backends[slot]

    def _facts(self) -> failover.Request:
        request, home = self.request, self._home()
        homes = () if home is None else (home,)
        repeatable = request.method in IDEMPOTENT
        key = request.client if self.worker.policy.has_affinity else None
        return failover.Request(
            request.method,
            request.target,
            repeatable=repeatable,
            may_overlap=request.method in SAFE,
            key=key,
            homes=homes,
            is_http=True,
        )

    def _start(self, backend: BackendState, now: float) -> None:
        worker = self.worker
        self.attempts += 1
        self._last = backend
        attempt = Attempt(self, backend, now, trial=self._failover is not None and self._failover.began(backend))
        is_hedged = worker.machine.pool.hedge is not None and self.request.method in SAFE
        if is_hedged and self.attempts == 1 and backend.eligible:
            attempt.delay = worker.hedge_delay(self.request.route)
            if attempt.delay.seconds < math.inf:
                worker.machine.timeline.at(now + attempt.delay.seconds, self._copy, attempt)

    def _copy(self, first: Attempt) -> None:
        now = self.worker.machine.timeline.now
        found = None if self.running != [first] else self._decisions().for_copy(now)
        if isinstance(found, BackendState):
            self._start(found, now)

    def rescue(self, first: Attempt) -> None:
        """Called when the backend of `first` answers no health checks."""
        now = self.worker.machine.timeline.now
        if self.running != [first]:
            return
        backend = self._decisions().for_rescue(now, first.started, is_victim=first.account.is_behind_another())
        if backend is not None:
            self._start(backend, now)

    # The queue, the fallback pool, and restarts.

    @property
    def client_number(self) -> int:
        return crc32(self.request.client) + 1

    def is_under_limit(self, now: float) -> bool:
        """Whether the pool is overloaded, and its limit applies to this request."""
        state, request = self.worker.state, self.request
        if not state.is_limited or state.limiter.only_client not in (EVERYONE, self.client_number):
            return False
        return not state.limiter.passes(request.method, request.target, now)

    def _wait(self, lane: object) -> bool:
        machine = self.worker.machine
        now = machine.timeline.now
        if self.worker.state.is_limited and not self.is_under_limit(now):
            backend = self._decisions().past_limit(now, lane if isinstance(lane, BackendState) else None)
            if backend is not None:
                self._start(backend, now)
                return True
        if self.worker.policy.queue is None or not machine.queue.join(self, lane):
            return False
        for_home = isinstance(lane, BackendState)
        self._decisions().began_waiting(now, machine.queue.seconds, for_home=for_home)
        return True

    def start_from_queue(self, now: float) -> bool:
        backend = self._decisions().from_queue(now)
        if backend is not None:
            self._start(backend, now)
        return backend is not None

    def refuse(self, *, full: bool) -> None:
        """Called when the present pool has no backend for the request. A `full` pool does not use its fallback."""
        if full:
            self._end(None, self._last)
            return
        if not self._await_restart(self.worker.state.explain(self.worker.machine.timeline.now)):
            self._fall_back()

    def has_fallback(self) -> bool:
        return self._fallback is not None

    def _fall_back(self) -> None:
        if self._fallback is None:
            self._end(None, self._last)
            return
        decisions = self._decisions()
        self.worker, self._fallback, self.fell_back = self._fallback, None, True
        decisions.update(self.worker.policy, self._facts(), None)
        self._enter_pool()

    def _await_restart(self, reason: Outcome) -> bool:
        timeline = self.worker.machine.timeline
        if not self._decisions().join_outage(reason, timeline.now):
            return False
        timeline.at(timeline.now + POLL, Exchange._start_over, self)
        return True

    def _start_over(self) -> None:
        timeline = self.worker.machine.timeline
        if self.over:
            self._decisions().restart.outage.leave()
        elif self._decisions().may_start_over(timeline.now):
            self._decisions().restart.outage.leave()
            self._enter_pool()
        else:
            timeline.at(timeline.now + POLL, Exchange._start_over, self)

    # Results.

    def replied(self, attempt: Attempt, outcome: Outcome, status: int, now: float) -> None:
        """Called when an attempt has a response head or has failed."""
        worker = self.worker
        if outcome is CLIENT_GONE:  # in the log, the client gave up before this backend answered
            self.expire()
        elif len(self.running) > 1 and (not status or worker.policy.loses_race(status)):
            attempt.end(outcome, status, now)
        elif not status:
            attempt.end(outcome, 0, now)
            decision = self._decisions().after_failure(outcome, now, kept=True, asked=attempt.started)
            waits = not isinstance(decision, Retry) and self._await_restart(outcome)
            if not waits and not self._follow(decision, now):
                self._end(None, self._last)
        elif status < 400 or (self.fell_back and status == 503):
            self._pass_on(attempt, status, now)
        else:
            self._after_status(attempt, status, now)
        worker.machine.queue.wake()

    def _after_status(self, attempt: Attempt, status: int, now: float) -> None:
        rule = self.worker.policy.retry
        if status < 500 and rule is not None and status in rule.statuses:
            attempt.account.note_listed_status(now)
        decision = self._decisions().after_status(status, now, kept=True, asked=attempt.started)
        if isinstance(decision, failover.GiveUp):
            self._pass_on(attempt, status, now)
        else:
            attempt.end(COMPLETED, status, now)
            self._follow(decision, now)

    def _follow(self, decision: failover.Decision, now: float) -> bool:
        if decision is Next.FALL_BACK:
            self._fall_back()
        elif not isinstance(decision, Retry):
            return False
        elif decision.backend is not None:
            self._start(decision.backend, now)
        elif not self._wait(RETRIES):
            self.refuse(full=True)
        return True

    def _pass_on(self, attempt: Attempt, status: int, now: float) -> None:
        if self._failover is not None and attempt is self.running[-1]:
            self._failover.answered()
        for other in [each for each in self.running if each is not attempt]:
            other.end(OVERTAKEN, 0, now)
        transfer, backend, sticky = self.request.transfer, attempt.backend, self.worker.machine.pool.sticky
        if transfer:
            attempt.transfer(status, now + transfer)
        else:
            attempt.end(COMPLETED, status, now)
        sets_cookie = sticky is not None and sticky.has_codes and status < 500 and not self.fell_back
        if sets_cookie and backend.slot != self._cookie and takes_session(self.worker.state, backend, self._home()):
            self._clients.cookies[self.request.client] = backend.slot
        self._end(now + transfer - self.request.time if status < 500 else None, backend)

    def expire(self) -> None:
        """Called when the client leaves."""
        machine = self.worker.machine
        machine.queue.leave(self)
        for attempt in list(self.running):
            attempt.end(CLIENT_GONE, 0, machine.timeline.now)
        self._end(math.inf, self._last)
        machine.queue.wake()

    def _end(self, seconds: float | None, backend: BackendState | None) -> None:
        self.over = True
        self._clients.end(self, seconds, backend)


class Attempt:
    """One attempt, which starts when the object is created.

    - `over`: the balancer no longer waits for its response head.
    - `delay`: the estimator of the hedge delay, which gets the response time of this attempt.
    """

    __slots__ = (
        "_first_byte",
        "_heads_before",
        "_worker",
        "account",
        "backend",
        "delay",
        "exchange",
        "luck",
        "over",
        "request",
        "started",
    )

    def __init__(self, exchange: Exchange, backend: BackendState, now: float, *, trial: bool) -> None:
        self._worker = worker = exchange.worker
        self.exchange = exchange
        self.request = request = exchange.request
        self.backend = backend
        # A retry has its own luck, but the same one for all settings.
        self.luck = request.luck * _SCRAMBLE ** min(exchange.attempts - 1, 3) % 1.0
        self.over = False
        self.delay: HedgeDelay | None = None
        self.started = now
        self._first_byte = -1.0
        self._heads_before = backend.heard
        exchange.running.append(self)
        self.account = account = Account(worker)
        account.set_trial(trial)
        account.enter(worker.state, backend)
        account.ask(request.method, request.target, b"", now)
        if exchange.is_under_limit(now):
            account.take_limited_place(now)
        if worker.times is not None:
            account.measure(worker.times, request.route, now, is_sent=True)
        worker.looks.wake()
        worker.machine.head_timeouts.start(self)
        worker.machine.servers[backend.slot].receive(self)

    def reply(self, outcome: Outcome, status: int) -> None:
        if self.over:
            return
        now = self._worker.machine.timeline.now
        if status:
            self._first_byte = now - self.started
            self.account.head_arrived()
            self._worker.state.outage.end()
            self.backend.outage.end()
        self.exchange.replied(self, outcome, status, now)

    def expire(self) -> None:
        """Called when no response head has arrived in time."""
        self.reply(self._worker.machine.timeouts.exceeded(), 0)

    def transfer(self, status: int, until: float) -> None:
        """Keep the backend occupied while the response body is transferred."""
        timeline = self._worker.machine.timeline
        self._stop_waiting(COMPLETED, status, timeline.now)
        self.account.stop_waiting(status, timeline.now)
        timeline.at(until, self._transferred, status)

    def _transferred(self, status: int) -> None:
        machine = self._worker.machine
        self.end(COMPLETED, status, machine.timeline.now)
        machine.queue.wake()

    def _stop_waiting(self, outcome: Outcome, status: int, now: float) -> None:
        self.over = True
        self.exchange.running.remove(self)
        if status:
            self.account.answered(status, self._first_byte, now)
        elif outcome in WASTED:
            self.account.wasted(self.exchange.client_number, now - self.started, now)
        # Use the time for the hedge delay only if the backend has answered other requests. A hanging backend would
        # distort the delay.
        if self.delay is not None and (status or outcome is OVERTAKEN) and self.backend.heard > self._heads_before:
            self.delay.observe(now - self.started)

    def end(self, outcome: Outcome, status: int, now: float) -> None:
        worker, account = self._worker, self.account
        if not self.over:
            self._stop_waiting(outcome, status, now)
        if status == 503 and self.exchange.fell_back:
            account.excuse()
        worker.used(self.backend)
        account.settle(outcome, status, now - self.started, self._first_byte, now)
        account.leave(outcome, now - self.started, self._first_byte, now)
        worker.machine.queue.attempt_ended(self, outcome, status, now)
