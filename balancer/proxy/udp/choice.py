"""The backends that one datagram is offered to, one after the other. `Failover` decides, as for HTTP and TCP."""

from typing import Final

from balancer.balancing.backend import BackendState
from balancer.balancing.failover import NONE, Failover, Request, Retry, WaitFor, takes_any_backend
from balancer.errors import POOL_FULL, Outcome
from balancer.proxy.upstream.context import UpstreamContext
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.routing.networks import client_identity

METHOD: Final = b"UDP"
TARGET: Final = b"-"


class Choice:
    """Room is reserved at each returned backend, until the caller calls `release`.

    `is_trial` means that the result decides about the last backend. `last` is set if the datagram went there before.
    """

    __slots__ = ("_client", "_context", "_failover", "_last", "_pool", "is_retry", "is_trial")

    def __init__(self, pool: PoolPlan, client: str, context: UpstreamContext, last: BackendState | None = None) -> None:
        self._pool = pool
        self._client = client
        self._context = context
        self._last = last
        self._failover: Failover | None = None
        self.is_retry = self.is_trial = False

    def first(self, now: float) -> BackendState | Outcome:
        """Return the backend, or the reason why there is none."""
        pool = self._pool
        pool.state.wake()
        budget = pool.policy.budget
        if budget is not None:
            budget.requests += 1
        if pool.affinity is None and takes_any_backend(pool.state):
            backend = pool.state.pick(now, None, NONE, self._context.rng)
            return pool.state.explain(now) if backend is None else self._take(backend)
        found = self._decider().first(now)
        if isinstance(found, WaitFor):
            found = self._decider().first(now, waits_for_home=False)
        if isinstance(found, BackendState):
            return self._take(found)
        return found if isinstance(found, Outcome) else POOL_FULL

    def after(self, outcome: Outcome, asked: float, now: float) -> BackendState | None:
        """Return the next backend, or None. A backend for which the datagram would have to wait does not count."""
        decision = self._decider().after_failure(outcome, now, kept=True, asked=asked)
        if not isinstance(decision, Retry) or decision.backend is None:
            return None
        self._context.count_retry(self._pool.name, decision.reason)
        self.is_retry = True
        return self._take(decision.backend)

    def answered(self) -> None:
        if self._failover is not None:
            self._failover.answered()

    def release(self, backend: BackendState) -> None:
        self._pool.state.release(backend)

    def _take(self, backend: BackendState) -> BackendState:
        self._last = backend
        self.is_trial = self._failover is not None and self._failover.began(backend)
        return backend

    def _decider(self) -> Failover:
        failover = self._failover
        if failover is None:
            key = None if self._pool.affinity is None else client_identity(self._client).encode("ascii")
            request = Request(METHOD, TARGET, repeatable=True, may_overlap=True, key=key)
            failover = self._failover = Failover(self._pool.policy, request, None, self._context.rng)
            if self._last is not None:
                failover.began(self._last)
        return failover
