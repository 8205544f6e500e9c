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
from balancer.balancing.strategies.strategy import Strategy
from balancer.config import model
from balancer.errors import ATTEMPT_TIMEOUT, FIRST_BYTE_TIMEOUT, Outcome
from balancer.health.retry_budget import RetryBudget
from balancer.protocols.http1.forwarding import OF_BACKEND
from balancer.protocols.http1.message import CHUNKED, RequestHead
from balancer.proxy.upstream.affinity import Affinity
from balancer.proxy.upstream.buffering import has_few_workers, is_marked_as_stream
from balancer.proxy.upstream.queue_keys import key_text
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.versions import Side, Versions
from balancer.telemetry.cells import Cells

if TYPE_CHECKING:
    from balancer.proxy.upstream.backoffs import Backoffs
    from balancer.proxy.upstream.hedge import HedgePlan
    from balancer.proxy.upstream.wait_queue import WaitQueue
    from balancer.routing.values import Text


class AttemptTimeouts:
    """How long a backend may take for an attempt, in seconds. None or math.inf means that a timeout is off.

    `head` is the time limit for the response head in the usual case: the request is complete, and the connection is
    already open. `events_idle` replaces `body_idle` for event streams if it is longer.
    """

    __slots__ = ("attempt", "body_idle", "connect", "events_idle", "first_byte", "head")

    def __init__(self, pool: model.PoolTimeouts, route: Mapping[str, float | None], events_idle: float = 0.0) -> None:
        """The timeouts of `route` replace those of `pool`."""
        timeouts = msgspec.structs.replace(pool, **route)
        self.connect = timeouts.connect
        self.first_byte = math.inf if timeouts.first_byte is None else timeouts.first_byte
        self.body_idle = timeouts.body_idle
        self.events_idle = 0.0 if "body_idle" in route else events_idle
        self.attempt = timeouts.attempt
        self.head = self.first_byte if self.attempt is None else min(self.first_byte, self.attempt)

    def exceeded(self) -> Outcome:
        """Return the outcome if no response head has arrived in time."""
        return FIRST_BYTE_TIMEOUT if self.attempt is None or self.attempt > self.first_byte else ATTEMPT_TIMEOUT


LOCAL: Final = AttemptTimeouts(model.PoolTimeouts(), {})
"""The timeouts for responses that do not come from a backend."""
OF_CALLS: Final[Mapping[str, float | None]] = {"first_byte": None, "body_idle": None}
"""These replace the timeouts of a pool for calls of gRPC. Streams may be silent for days, and clients set deadlines."""


class PoolPlan:
    """The settings of a pool that an attempt needs.

    - `host` is the Host field for the backend, or None to keep the client's Host. If `backend_host` is true, `host` is
      OF_BACKEND, and each backend gets its own name. The header changes of a route can replace the field in each case.
    - `buffer_max` is the largest Content-Length of a request whose body is collected before a backend is picked.
    - `stores_bodies` means that bodies are collected because of `buffer_max` or `is_fastcgi`. Such a pool never gets
      chunks.
    - `buffers_by_auto` means `buffer_requests: auto`, without HTTP/2.
    - `events_idle` is for `AttemptTimeouts`.
    - `reports_clients` means that connections to the backends begin with the address of the client (PROXY protocol).
    - `affinity` is None if any backend may serve any request.
    - `versions` is None unless a deployment is under way. `cache_key` identifies the last finished one.
    - `times` is None unless the strategy learns from response times. `hedge` is the pool's `hedge` setting.
    - `watches_times` means that the pool has `times` or `hedge`.
    - `fair_by` is None if requests wait in the order of their arrival.
    - `backoff_max` is `respect_retry_after` in seconds. If that setting is off, `backoff_max` is 0 and `backoffs`
      is None.
    """

    __slots__ = (
        "affinity",
        "backend_host",
        "backoff_max",
        "backoffs",
        "buffer_max",
        "buffer_responses",
        "buffers_by_auto",
        "cache_key",
        "checks_grpc",
        "events_idle",
        "fair_by",
        "hedge",
        "host",
        "index_script",
        "is_fastcgi",
        "is_http2",
        "name",
        "policy",
        "queue",
        "reports_clients",
        "state",
        "stores_bodies",
        "strategy",
        "timeouts",
        "times",
        "tunnel_idle",
        "versions",
        "watches_times",
    )

    def __init__(
        self, pool: model.Pool, state: PoolState, strategy: Strategy, *, affinity: Affinity | None = None
    ) -> None:
        """`state` uses `strategy` as soon as this plan is in use."""
        self.name = pool.name
        self.affinity = affinity
        self.state = state
        self.cache_key = pool.version.encode()
        self.versions = None if pool.rollout is None else Versions(pool.rollout, self.cache_key, state)
        self.policy = PoolPolicy(pool, state)
        self.queue: WaitQueue | None = None  # set by `attach`
        self.backoffs: Backoffs | None = None
        self.fair_by = None if pool.fair_by is None else key_text(pool.fair_by)
        self.backoff_max = pool.respect_retry_after or 0.0
        self.timeouts = pool.timeouts
        self.strategy = strategy
        self.times = times_of(strategy)
        self.hedge = pool.hedge
        self.watches_times = self.times is not None or pool.hedge is not None
        self.tunnel_idle = pool.tunnel_idle
        self.backend_host = pool.host == "backend"
        named_host = None if pool.host == "keep" else pool.host.encode("ascii")
        self.host = OF_BACKEND if self.backend_host else named_host
        self.buffer_max = pool.buffer_requests or 0
        self.buffer_responses = pool.buffer_responses
        self.is_fastcgi = pool.fastcgi is not None
        self.index_script = b"" if pool.fastcgi is None else pool.fastcgi.index_path
        self.checks_grpc = pool.health_check is not None and pool.health_check.type == "grpc"
        self.is_http2 = pool.protocol == "http2"
        self.reports_clients = pool.proxy_protocol != "off"
        self.stores_bodies = self.buffer_max > 0 or self.is_fastcgi
        self.buffers_by_auto = pool.buffer_requests_is_auto and not self.is_http2
        self.events_idle = 0.0 if pool.body_idle_is_written else pool.tunnel_idle or math.inf

    def attach(self, budget: RetryBudget | None, queue: WaitQueue | None, backoffs: Backoffs | None = None) -> None:
        """Attach the retry budget, the queue and the backoffs. These objects survive a reload."""
        self.policy.attach(budget, queue)
        self.queue = queue
        self.backoffs = backoffs if self.backoff_max else None


class Destination:
    """A pool, with the settings that one route has for it. `route` is "" for the balancer's own requests.

    - `log_head` has the names of the listener, the route and the pool for the default access log, or is None.
    - `fallback` takes the requests that this pool cannot serve. `is_fallback` marks that destination.
    - `passes_on` means that `fallback` is another pool of the same `split`.
    - `repeatable` means that requests with any method may be repeated.
    - `call_timeouts` replace `timeouts` for calls of gRPC.
    - `priority` is None if all requests have the priority 0.
    - `side` is the version for one request during a deployment.
    """

    __slots__ = (
        "call_timeouts",
        "fallback",
        "hedge",
        "is_fallback",
        "log_head",
        "passes_on",
        "pool",
        "priority",
        "repeatable",
        "requests",
        "route",
        "side",
        "timeouts",
    )

    def __init__(
        self,
        pool: PoolPlan,
        timeouts: AttemptTimeouts,
        requests: Cells,
        log_head: bytes | None,
        *,
        route: str = "",
        call_timeouts: AttemptTimeouts | None = None,
        hedge: HedgePlan | None = None,
        fallback: Destination | None = None,
        is_fallback: bool = False,
        passes_on: bool = False,
        repeatable: bool = False,
        priority: Text | None = None,
        side: Side | None = None,
    ) -> None:
        self.pool: Final = pool
        self.timeouts: Final = timeouts
        self.call_timeouts: Final = call_timeouts or timeouts
        self.requests: Final = requests
        self.log_head: Final = log_head
        self.route: Final = route
        self.hedge: Final = hedge
        self.fallback: Final[Destination | None] = fallback
        self.is_fallback: Final = is_fallback
        self.passes_on: Final = passes_on
        self.repeatable: Final = repeatable
        self.priority: Final = priority
        self.side: Final = side

    def at(self, side: Side) -> Destination:
        """Return this destination for one version. It has no hedges, because the other version could win them."""
        return Destination(
            self.pool,
            self.timeouts,
            self.requests,
            self.log_head,
            route=self.route,
            call_timeouts=self.call_timeouts,
            fallback=self.fallback,
            is_fallback=self.is_fallback,
            passes_on=self.passes_on,
            repeatable=self.repeatable,
            priority=self.priority,
            side=side,
        )

    def in_split(self, fallback: Destination | None, *, passes_on: bool, is_fallback: bool) -> Destination:
        """Return this destination as a link in a chain of fallbacks."""
        return Destination(
            self.pool,
            self.timeouts,
            self.requests,
            self.log_head,
            route=self.route,
            call_timeouts=self.call_timeouts,
            hedge=self.hedge,
            fallback=fallback,
            is_fallback=is_fallback,
            passes_on=passes_on,
            repeatable=self.repeatable,
            priority=self.priority,
        )

    def can_pass_on(self) -> bool:
        """Whether a later pool of the same `split` has a usable backend."""
        other = self.fallback
        if other is None or not self.passes_on:
            return False
        return bool(other.pool.state.eligible) or other.can_pass_on()

    def with_call_timeouts(self) -> Destination:
        """Return this destination for a stream that is no call of gRPC, but may be as quiet."""
        return Destination(
            self.pool,
            self.call_timeouts,
            self.requests,
            self.log_head,
            route=self.route,
            hedge=self.hedge,
            fallback=None if self.fallback is None else self.fallback.with_call_timeouts(),
            is_fallback=self.is_fallback,
            passes_on=self.passes_on,
            repeatable=self.repeatable,
            priority=self.priority,
            side=self.side,
        )


def needs_buffer(pool: PoolPlan, head: RequestHead, request: BackendRequest, is_call: bool) -> bool:
    """Whether the body is collected before a backend of `pool` gets it."""
    if not may_buffer(pool, is_call):
        return False
    if request.length == CHUNKED:
        needs_only_length = request.ended and not request.trailers
        return pool.stores_bodies or not (needs_only_length or is_marked_as_stream(head))
    if request.ended:
        return False
    if pool.stores_bodies:
        return pool.buffers_by_auto or request.length <= pool.buffer_max
    return has_few_workers(pool.state.backends) and not is_marked_as_stream(head)


def may_buffer(pool: PoolPlan, is_call: bool) -> bool:
    """A call of gRPC may never complete its body."""
    if pool.stores_bodies:
        return not (is_call and pool.is_http2)
    return pool.buffers_by_auto and not is_call


def is_maintenance(destination: Destination | None, status: int) -> bool:
    """Whether a response is a maintenance page, which does not count as a failure: a 503 from a fallback pool."""
    return status == 503 and destination is not None and destination.is_fallback


def is_own_request(destination: Destination | None) -> bool:
    return destination is None or not destination.route
