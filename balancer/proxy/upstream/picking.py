"""Describes an exchange to `Failover`, which decides where it goes, and lets the exchange wait in the queue of its
pool. `Attempt` inherits from `Picking`.

Invariant: `_failover` is None, or it knows all attempts of the present exchange. A usual exchange never needs one.
"""

from typing import TYPE_CHECKING

from balancer.balancing.backend import BackendState
from balancer.balancing.failover import Failover, PoolPolicy, Request, WaitFor
from balancer.errors import POOL_FULL, POOL_RESTING, Outcome
from balancer.health.retry import IDEMPOTENT, SAFE
from balancer.proxy.upstream.queue_keys import client_of, priority_of
from balancer.proxy.upstream.wait_queue import RETRIES, WaitQueue
from balancer.telemetry import metrics
from balancer.telemetry.registry import observe
from balancer.telemetry.request_record import QUEUE

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.pool_plan import Destination, PoolPlan
    from balancer.proxy.worker_context import WorkerContext


class Picking:
    """The choice of a backend.

    - `number` counts the attempts of the exchange from 1. While `number` is 0, `backend` is left over from an earlier
      exchange.
    - `session` is the valid code in the cookie of the client, or b"". It is only set in pools with session cookies.
    """

    __slots__ = (
        "_failover",
        "_pool",
        "_queued_at",
        "_reason",
        "_server",
        "backend",
        "exchange",
        "number",
        "queue",
        "session",
    )

    _pool: "PoolPlan"

    def __init__(self, exchange: "Exchange", server: "WorkerContext") -> None:
        self.exchange = exchange
        self._server = server
        self._failover: Failover | None = None
        self._reason = ""  # the reason for a retry that waits in `queue`, or "" for a first attempt
        self.queue: WaitQueue | None = None
        self._queued_at = 0.0
        self.backend: BackendState | None = None
        self.number = 0
        self.session = b""

    def failover(self) -> Failover:
        destination = self.exchange.destination
        return self._failover or self._failover_in(self._pool if destination is None else destination.pool)

    def _failover_in(self, pool: "PoolPlan") -> Failover:
        """Return `failover()` for a pool that the exchange enters, or for a newer plan of its pool."""
        failover = self._failover
        if failover is None:
            failover = self._failover = Failover(pool.policy, self._request(pool), self._fallback(), self._server.rng)
            if self.number and self.backend is not None:
                failover.began(self.backend)
        else:
            failover.update(pool.policy, self._request(pool), self._fallback())
        return failover

    def _request(self, pool: "PoolPlan") -> Request:
        exchange, affinity = self.exchange, pool.affinity
        head = exchange.head
        homes: list[BackendState] = []
        if affinity is not None and affinity.cookies is not None:
            homes = [home for _, home in affinity.cookies.find(head)]
        return Request(
            head.method,
            head.target,
            repeatable=self.repeatable,
            may_overlap=head.method in SAFE or (exchange.route is not None and exchange.route.repeatable),
            uploading=exchange.uploading,
            key=None if affinity is None else affinity.key(exchange),
            homes=homes,
            login=self._login(pool),
        )

    def _login(self, pool: "PoolPlan") -> BackendState | None:
        """An unfinished login continues at its backend, even if that backend gets no new requests."""
        state, logins = pool.state, self.exchange.downstream.logins
        backend = None if logins is None else logins.backend(state.name)
        if backend is None or backend not in state.backends:
            return None
        return backend if (backend.eligible and backend.weight) or self.exchange.head.rare.login else None

    def _choose(self, now: float) -> BackendState | Outcome | None:
        """Return the backend for the first attempt in a pool, or the reason why there is none. Return None if the
        exchange waits.
        """
        failover = self._failover_in(self._pool)
        found = failover.first(now)
        if isinstance(found, WaitFor):
            if self.wait(now, home=found.home):
                return None
            found = failover.first(now, waits_for_home=False)
        if isinstance(found, BackendState):
            return found
        return self.wait_or_refuse(found if isinstance(found, Outcome) else POOL_FULL, now)

    def _note_session(self, backend: BackendState) -> None:
        affinity = self._pool.affinity
        if affinity is not None and affinity.cookies is not None:
            self.session = affinity.cookies.code_for(self.exchange.head, backend)

    def count_copy(self, copy: "Picking") -> None:
        """Count a finished copy of the request as one of the earlier attempts of this exchange."""
        self.failover().merge(copy.failover())
        self.number = copy.number

    @property
    def repeatable(self) -> bool:
        """Whether the request may be repeated although a backend may have processed it (RFC 9110 section 9.2.2)."""
        route = self.exchange.route
        return self.exchange.head.method in IDEMPOTENT or (route is not None and route.repeatable)

    # The fallback pool of the route.

    def untried_fallback(self) -> "Destination | None":
        """Return the fallback pool of the route if there is one and this request was not sent there."""
        route, destination = self.exchange.route, self.exchange.destination
        if route is None or route.fallback is None or destination is None:
            return None
        return None if destination.pool.state is route.fallback.pool.state else route.fallback

    def _fallback(self) -> PoolPolicy | None:
        fallback = self.untried_fallback()
        return None if fallback is None else fallback.pool.policy

    def is_maintenance(self, status: int) -> bool:
        """Whether a response is a maintenance page, which does not count as a failure: a 503 from a fallback pool."""
        route = self.exchange.route
        fallback = None if route is None else route.fallback
        return status == 503 and fallback is not None and self.exchange.destination is fallback

    # Waiting for a backend.

    def wait_or_refuse(self, why: Outcome, now: float) -> Outcome | None:
        """Handle a first attempt that got no backend, for the reason `why`. Return None if the request now waits.
        Otherwise, return its outcome.
        """
        if why is not POOL_FULL:
            return why
        if self.wait(now):
            return None
        return POOL_RESTING if self._pool.state.backoff_until else POOL_FULL

    def wait(self, now: float, reason: str = "", home: BackendState | None = None) -> bool:
        """Join the pool's queue. Return False if there is no queue, the queue is full, or the backends pause
        (Retry-After) for longer than the exchange may wait. `reason` is the reason for a retry, or "" for a first
        attempt. With `home`, the exchange waits only for this backend.
        """
        pool, exchange = self._pool, self.exchange
        queue = pool.queue
        backoff_until = pool.state.backoff_until if home is None else home.backoff_until
        if queue is None or (not reason and backoff_until > now + queue.seconds):  # `Failover` checks this for retries
            return False
        lane = RETRIES if reason else home
        if not queue.join(
            exchange, now, lane=lane, priority=priority_of(exchange), client=client_of(exchange, pool.fair_by)
        ):
            return False
        self.failover().began_waiting(now, queue.seconds, for_home=home is not None)
        self.queue = queue
        self._queued_at = now
        self._reason = reason
        self.exchange.open_journal().begin_wait(QUEUE, now)
        if not backoff_until:  # this metric shows that backends are at their limits
            self._server.registry.cells(metrics.QUEUED, pool.name)[0] += 1
        if self.exchange.uploading:
            self.exchange.downstream.pause_reading()
        return True

    def _stop_waiting(self, now: float) -> None:
        """Called when the exchange leaves the queue, with or without a backend."""
        self.queue = None
        seconds = max(now - self._queued_at, 0.0)
        observe(self._server.registry.cells(metrics.QUEUE_WAIT, self._pool.name), seconds)
        self.exchange.open_journal().left_queue(seconds)
