"""The settings of a pool in the form that the data path uses. Like a snapshot, a plan never changes.

The members of a pool and their state are not part of its plan: `PoolState` and `BackendState` continue to exist when
the configuration changes.
"""

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from balancer.balancing.failover import PoolPolicy
from balancer.balancing.pool import PoolState, times_of
from balancer.balancing.strategy import Strategy
from balancer.config import model
from balancer.errors import ATTEMPT_TIMEOUT, FIRST_BYTE_TIMEOUT, Outcome
from balancer.health.retry_budget import RetryBudget
from balancer.protocols.http1.forwarding import OF_BACKEND
from balancer.proxy.upstream.affinity import Affinity
from balancer.proxy.upstream.queue_keys import key_text
from balancer.proxy.upstream.wait_queue import WaitQueue
from balancer.telemetry.registry import Cells

if TYPE_CHECKING:
    from balancer.proxy.exchange.hedge import HedgePlan
    from balancer.proxy.upstream.rests import Rests


class AttemptTimeouts:
    """How long a backend may take for an attempt, in seconds. None or math.inf means that a timeout is off.

    `head` is the time limit for the response head in the usual case: the request is complete, and the connection is
    already open.
    """

    __slots__ = ("attempt", "body_idle", "connect", "first_byte", "head")

    def __init__(self, pool: model.PoolTimeouts, route: Mapping[str, float | None]) -> None:
        """The timeouts of `route` replace those of `pool`."""
        timeouts = msgspec.structs.replace(pool, **route)
        self.connect = timeouts.connect
        self.first_byte = math.inf if timeouts.first_byte is None else timeouts.first_byte
        self.body_idle = timeouts.body_idle
        self.attempt = timeouts.attempt
        self.head = self.first_byte if self.attempt is None else min(self.first_byte, self.attempt)

    def exceeded(self) -> Outcome:
        """Return the outcome if no response head has arrived in time."""
        return FIRST_BYTE_TIMEOUT if self.attempt is None or self.attempt > self.first_byte else ATTEMPT_TIMEOUT


LOCAL: Final = AttemptTimeouts(model.PoolTimeouts(), {})
"""The timeouts for responses that do not come from a backend."""


class PoolPlan:
    """The settings of a pool that an attempt needs.

    - `host` is the Host field for the backend, or None to keep the client's Host. If `backend_host` is true, `host` is
      OF_BACKEND, and each backend gets its own name. The header changes of a route can replace the field in each case.
    - `buffer_max` is the largest request body, in bytes, that is collected before a backend is picked.
    - `needs_length` means that all bodies with chunks are collected, because the backends need the length of a body.
    - `stores_bodies` means that bodies are collected because of `buffer_max` or `needs_length`.
    - `reports_clients` means that connections to the backends begin with the address of the client (PROXY protocol).
    - `affinity` is None if any backend may serve any request.
    - `times` is None unless the strategy learns from response times. `hedge` is the pool's `hedge` setting.
    - `watches_times` means that the pool has `times` or `hedge`.
    - `fair_by` is None if requests wait in the order of their arrival.
    - `longest_rest` is `respect_retry_after` in seconds. If that setting is off, `longest_rest` is 0 and `rests` is
      None.
    """

    __slots__ = (
        "affinity",
        "backend_host",
        "buffer_max",
        "counts_attempts",
        "fair_by",
        "hedge",
        "host",
        "longest_rest",
        "name",
        "needs_length",
        "policy",
        "queue",
        "reports_clients",
        "rests",
        "state",
        "stores_bodies",
        "strategy",
        "timeouts",
        "times",
        "tunnel_idle",
        "watches_times",
    )

    def __init__(
        self, pool: model.Pool, state: PoolState, strategy: Strategy, *, affinity: Affinity | None = None
    ) -> None:
        """`state` uses `strategy` as soon as this plan is in use."""
        self.name = pool.name
        self.affinity = affinity
        self.state = state
        self.policy = PoolPolicy(pool, state)
        self.queue: WaitQueue | None = None  # set by `attach`
        self.rests: Rests | None = None
        self.fair_by = None if pool.fair_by is None else key_text(pool.fair_by)
        self.longest_rest = pool.respect_retry_after or 0.0
        self.timeouts = pool.timeouts
        self.strategy = strategy
        self.counts_attempts = strategy.counts_attempts
        self.times = times_of(strategy)
        self.hedge = pool.hedge
        self.watches_times = self.times is not None or pool.hedge is not None
        self.tunnel_idle = pool.tunnel_idle
        self.backend_host = pool.host == "backend"
        self.host = OF_BACKEND if self.backend_host else None if pool.host == "keep" else pool.host.encode("ascii")
        self.buffer_max = pool.buffer_requests or 0
        self.needs_length = pool.fastcgi is not None
        self.reports_clients = pool.proxy_protocol != "off"
        self.stores_bodies = self.buffer_max > 0 or self.needs_length

    def attach(self, budget: RetryBudget | None, queue: WaitQueue | None, rests: "Rests | None" = None) -> None:
        """Attach the retry budget, the queue and the `Rests`. These objects survive a reload."""
        self.policy.attach(budget, queue)
        self.queue = queue
        self.rests = rests if self.longest_rest else None


class Destination:
    """The target pool of a route. `log_head` has the names of the listener, the route and the pool for the default
    access log. It is None if the route does not use this log. `hedge` is None if hedging is off.
    """

    __slots__ = ("hedge", "log_head", "pool", "requests", "timeouts")

    def __init__(
        self,
        pool: PoolPlan,
        timeouts: AttemptTimeouts,
        requests: Cells,
        log_head: bytes | None,
        *,
        hedge: "HedgePlan | None" = None,
    ) -> None:
        self.hedge: Final = hedge
        self.pool: Final = pool
        self.timeouts: Final = timeouts
        self.requests: Final = requests
        self.log_head: Final = log_head
