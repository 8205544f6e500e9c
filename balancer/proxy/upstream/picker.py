"""Asks `balancer.balancing` where a request goes. Hot path. A picker only answers; its `Dispatch` acts.

A usual request needs only the strategy of its pool. Any other gets a `Failover`, to which the picker describes it.

Invariant: `history` is None, or it knows all attempts of the present request.
"""

from balancer.balancing.backend import BackendState
from balancer.balancing.failover import NONE, Failover, Request, WaitFor, takes_any_backend
from balancer.balancing.overload.long_pages import asks_for_events
from balancer.balancing.strategies.adaptive import OPENS_STREAM
from balancer.clock import monotonic
from balancer.errors import (
    POOL_FULL,
    Outcome,
)
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.context import UpstreamContext
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.proxy.upstream.queue_keys import client_number
from balancer.proxy.upstream.replay import Replay


class Picker:
    """The choice of backends for one request.

    - `pool` is the pool in which the request is now.
    - `history` is what `failover()` returns, or None while nothing has needed it.
    - `session` is the valid code that the client has sent. It is only set in pools with `SessionCodes`.
    """

    __slots__ = ("_attempt", "_context", "_replay", "history", "pool", "session")

    pool: PoolPlan

    def __init__(self, attempt: Attempt, replay: Replay, context: UpstreamContext) -> None:
        self._attempt = attempt
        self._replay = replay
        self._context = context
        self.history: Failover | None = None
        self.session = b""

    def clear(self) -> None:
        self.history = None

    def copy_from(self, other: Picker) -> None:
        self.pool = other.pool
        self.session = other.session
        self.history = other.failover().fork()

    def first(self, pool: PoolPlan, now: float, again: bool) -> BackendState | WaitFor | Outcome:
        """Count the request in `pool`. Return its backend, what it should wait for, or why there is none."""
        self.pool = pool
        budget = pool.policy.budget
        if budget is not None:
            budget.requests += 1
        state = pool.state
        if not state.is_awake:
            state.wake()
        if state.is_limited and self.is_under_limit(now):
            state.limiter.arrived()
        queue = pool.queue
        is_usual = not again and pool.affinity is None and pool.versions is None
        is_usual = is_usual and self._attempt.requester.client.logins is None
        if is_usual and takes_any_backend(state) and (queue is None or not queue.is_busy(now)):
            key = None if pool.times is None else self.stream_key(pool, now)
            backend = state.pick(now, key, NONE, self._context.rng)
            if backend is None:
                return state.explain(now)
            return backend
        choice = self._failover_in(pool).first(now)
        if isinstance(choice, BackendState):
            self.note_session(choice)
        return choice

    def away_from_home(self, now: float) -> BackendState | Outcome:
        """Pick again for a request that cannot wait for the backend of its session."""
        choice = self.failover().first(now, waits_for_home=False)
        if isinstance(choice, WaitFor):
            return POOL_FULL
        if isinstance(choice, BackendState):
            self.note_session(choice)
        return choice

    def from_queue(self, pool: PoolPlan, now: float) -> BackendState | None:
        """`pool` is the newest plan of the pool, but the request keeps the rules with which it began."""
        self.pool = pool
        destination = self._attempt.requester.destination
        return self._failover_in(pool if destination is None else destination.pool).from_queue(now)

    def is_under_limit(self, now: float) -> bool:
        """Whether the limit of the overloaded pool applies to this request."""
        pool = self.pool
        request = self._replay.request
        head = self._attempt.requester.head
        limiter = pool.state.limiter
        if request is None or self._asks_for_stream():
            return False
        if limiter.only_client and limiter.only_client != client_number(pool.fair_by, self._attempt.requester.values()):
            return False
        return not limiter.passes(head.method, head.target, now)

    def note_session(self, backend: BackendState) -> None:
        affinity = self.pool.affinity
        if affinity is not None and affinity.codes is not None:
            self.session = affinity.codes.code_for(self._attempt.requester.head, backend)

    def set_session(self, session: bytes) -> None:
        self.session = session

    # Describing the request.

    def failover(self) -> Failover:
        destination = self._attempt.requester.destination
        return self.history or self._failover_in(self.pool if destination is None else destination.pool)

    def _failover_in(self, pool: PoolPlan) -> Failover:
        """Return `failover()` for a pool that the request enters, or for a newer plan of its pool."""
        failover = self.history
        destination = self._attempt.requester.destination
        fallback = None if destination is None or destination.fallback is None else destination.fallback.pool.policy
        if failover is None:
            failover = self.history = Failover(pool.policy, self._described(pool), fallback, self._context.rng)
            if self._attempt.number and self._attempt.backend is not None:
                failover.began(self._attempt.backend)
        else:
            failover.update(pool.policy, self._described(pool), fallback)
        return failover

    def _described(self, pool: PoolPlan) -> Request:
        requester = self._attempt.requester
        affinity = pool.affinity
        head = requester.head
        destination = requester.destination
        homes: list[BackendState] = []
        if affinity is not None and affinity.codes is not None:
            homes = [home for _, home in affinity.codes.find(head)]
        key = None
        if affinity is not None and affinity.has_keys:
            key = affinity.key(requester.values, is_tunnel=self._asks_for_tunnel())
        if pool.times is not None:
            key = self.stream_key(pool, monotonic())
        return Request(
            head.method,
            head.target,
            repeatable=requester.is_repeatable(),
            may_overlap=requester.may_overlap(),
            uploading=requester.uploading,
            key=key,
            homes=homes,
            is_http=self._replay.request is not None and not self._replay.request.is_tcp,
            login=self._login_backend(pool),
            avoid=NONE if destination is None or destination.side is None else destination.side.others(),
            in_split=destination is not None and destination.can_pass_on(),
        )

    def stream_key(self, pool: PoolPlan, now: float) -> bytes | None:
        """Return the key for the strategy `adaptive`."""
        head = self._attempt.requester.head
        is_stream = self._asks_for_stream() or pool.state.limiter.knows_stream(head.method, head.target, now)
        return OPENS_STREAM if is_stream else None

    def _asks_for_tunnel(self) -> bool:
        request = self._replay.request
        return request is not None and (request.is_tcp or request.upgrade is not None)

    def _asks_for_stream(self) -> bool:
        request = self._replay.request
        return request is not None and (self._asks_for_tunnel() or asks_for_events(request.fields))

    def _login_backend(self, pool: PoolPlan) -> BackendState | None:
        """An unfinished login continues at its backend, even if that backend gets no new requests."""
        state = pool.state
        logins = self._attempt.requester.client.logins
        backend = None if logins is None else logins.backend(state.name)
        if backend is None or backend not in state.backends:
            return None
        return backend if (backend.eligible and backend.weight) or self._attempt.requester.head.rare.login else None
