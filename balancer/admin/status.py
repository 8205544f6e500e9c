"""The state of pools and backends in the form that /api/v1/pools returns. `pool_statuses` computes it.

Commands import this module, so it needs neither asyncio nor the configuration's model.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import msgspec

from balancer.admin.latency import Latency
from balancer.telemetry.metrics import CODES

if TYPE_CHECKING:
    from balancer.config.model import Config

UP = "up"
UNCHECKED = "unchecked"  # the backend is in use, but no health check and no request has ended there yet
FAILING = "failing"  # the backend is in use, but its last attempts failed, and nothing has succeeded since
CHECKING = "checking"  # the backend waits for its first health check
DRAINING = "draining"
REMOVED = "removed"  # the source of a backend that the configuration no longer has, but that still has work
UNRESOLVED = "unresolved"  # the host name of the backend has no address
PARTLY = "partly"  # some addresses of the backend are in use, and others are not
MIXED = "mixed"  # no address of the backend is in use, and the addresses have different reasons for this
# In these states, a backend has no share of the requests, although the operator has not drained it.
OUT = (UNRESOLVED, "unhealthy", "ejected", MIXED)
OUTAGES_WITHIN = 300.0  # `Faults.outages` counts the outages within this many seconds
TABLES_MAX = 10  # with more pools, `balancer status` shows a line for each instead of a table

BY_DEFAULT = "that is the default"  # `buffers_responses` of a pool with `auto`


class Connections(msgspec.Struct, frozen=True, kw_only=True):
    """Connections to a backend: how many are open now, and how many were opened since the start."""

    active: int = 0
    idle: int = 0
    opened: int = 0
    failed: int = 0  # includes timeouts


class Lately(msgspec.Struct, frozen=True, kw_only=True):
    """The traffic of the last minute. If the daemon started less than a minute ago, this is the traffic since the
    start.

    `errors` counts the failed requests of clients or, for a backend, its failed attempts. `client_errors` counts the
    responses with 4xx. `unanswered` counts those that ended without a response, mostly because the client left.
    `bytes_in` are those of requests and `bytes_out` those of responses. Routes have None.
    """

    seconds: float = 60.0
    requests: int = 0
    per_second: float = 0.0
    errors: int = 0
    client_errors: int = 0
    unanswered: int = 0
    bytes_in: int | None = None
    bytes_out: int | None = None
    latency: Latency = Latency()


class Faults(msgspec.Struct, frozen=True, kw_only=True, order=True):
    """What went wrong at a backend lately. A backend with several addresses shows the highest value among its
    addresses.

    - `outages`, `last_outage`: how often the working backend became unhealthy or was ejected, and the last reason. Both
      are empty if the backend has been stable for a while.
    - `failures_in_a_row`, `last_failure`: the failed attempts since its last success, and the reason of the last one.
    - `failing_since`, `last_failure_at`: the times of the first of these attempts and of the last failure (RFC 3339),
      or "".
    - `slow_ms`, `usual_ms`: its current and its usual time to the first byte. Both are set only if the backend is much
      slower than before, and are otherwise 0.
    - `slowed`: the reason why outlier detection last reduced its share.
    """

    outages: int = 0
    failures_in_a_row: int = 0
    slow_ms: float = 0.0
    usual_ms: float = 0.0
    slowed: str = ""
    last_failure: str = ""
    last_outage: str = ""
    failing_since: str = ""
    last_failure_at: str = ""


NO_FAULTS = Faults()


class LastCheck(msgspec.Struct, frozen=True, kw_only=True):
    """The latest health check of a backend. `result` is a short text, such as "200" or "connection refused"."""

    time: str
    ok: bool
    result: str
    ms: float


class BackendStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one backend.

    - `address`: the address in the configuration file.
    - `addresses`: the addresses that are in use for the backend now.
    - `state`: one word, such as "up" if the backend is in use.
    - `health`: the word that people are shown. It equals `state`, except that "up" needs evidence, and is otherwise
      "unchecked" or "failing".
    - `since`: the time when this state began (RFC 3339, UTC).
    - `evidence`: the reason for the state.
    - `weight`: the weight in use.
    - `file_weight`: the weight in the configuration file, or None if the file does not have this backend.
    - `share`: a factor between 0 and 1 by which slow start and high latency reduce the weight. Workers use a larger
      one if many backends are in slow start, or if the other backends are overloaded.
    - `drained`: whether an operator drains the backend. `state` may show a problem instead.
    - `weight_by`, `drained_by`: whether the live weight or the drain was set for this balancer alone, or for the whole
      cluster.
    - `drained_addresses`: the drained addresses of a host name, each with its number of requests in flight.
    - `keeps_sessions`: whether the backend is drained, but still gets the requests of clients with a session there.
    - `in_flight_elsewhere`: for each other balancer, its number of requests in flight at the backend, or null if the
      number is not known yet. This is only set if the backend is drained in the whole cluster.
    - `requests`, `latency`, `failed_attempts`: values since the start.
    - `last_minute`: the traffic of the last minute.
    - `rejected`: the number of its answers with 4xx in the last minute.
    - `kept_in_use`: usually "". If a failing backend stays in use, for example because of `max_ejected`, this describes
      the failure.
    """

    name: str
    address: str
    addresses: tuple[str, ...] = ()
    state: str = UP
    health: str = ""
    since: str | None = None
    evidence: str = ""
    source: str = "file"  # the origin of the backend: file, api, cluster, container, kubernetes or REMOVED
    deployed: bool = False  # it serves because of a deployment, and not because of the file
    weight: int = 1
    weight_by: str | None = None  # where the live weight was set: "balancer" or "cluster"
    file_weight: int | None = 1
    share: float = 1.0
    drained: bool = False
    drained_by: tuple[str, ...] = ()
    drained_addresses: dict[str, int] = {}
    keeps_sessions: bool = False
    backup: bool = False
    terminating: bool = False
    max_connections: int | None = None
    in_flight: int = 0
    in_flight_elsewhere: dict[str, int | None] = {}
    requests: dict[str, int] = {}
    latency: Latency = Latency()
    failed_attempts: int = 0
    last_minute: Lately = Lately()
    rejected: int = 0
    kept_in_use: str = ""
    faults: Faults = NO_FAULTS
    last_check: LastCheck | None = None
    connections: Connections = Connections()


class CertificateStatus(msgspec.Struct, frozen=True, kw_only=True):
    """One automatic certificate. `expires` is None if the certificate does not exist yet. `next_order` is the time of
    the next order or renewal. `failures` is the number of failed orders since the last success, and `error` is the
    reason of the last failure. All times are RFC 3339 in UTC.
    """

    host: str
    expires: str | None = None
    next_order: str
    failures: int = 0
    error: str = ""


class PoolStatus(msgspec.Struct, frozen=True, kw_only=True):
    """One pool. `role` is the role that a backend must have in order to serve, or None. In a pool with a role,
    `unhealthy` only means that a backend does not have this role.

    `needed` is true if a route or a listener uses the pool without a fallback. `panic` is true if too few backends
    are usable, so that the pool uses failing backends, too. `affinity` is true if sticky sessions or a hash choose the
    backend, so that the backends get different kinds of requests. `avoids_slow` is true if a slow backend gets fewer
    requests because of its response times. `queued` is the number of requests that wait in the queue now.
    `last_minute` has the requests of clients. `deployment` describes one under way.
    `buffers_requests` and `buffers_responses` say why these bodies are buffered, and are empty if they are not.
    `in_split` is true if the pool is needed only by routes that divide their requests, so others can take its share.
    """

    name: str
    strategy: str
    role: str | None = None
    needed: bool = False
    in_split: bool = False
    panic: bool = False
    affinity: bool = False
    avoids_slow: bool = True
    uses_weights: bool = False
    queued: int = 0
    deployment: str = ""
    buffers_requests: str = ""
    buffers_responses: str = ""
    last_minute: Lately = Lately()
    backends: tuple[BackendStatus, ...] = ()


class Condition(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one address of a backend, as the supervisor has decided it. `since` is in Unix time."""

    state: str = UP
    share: float = 1.0
    since: float | None = None
    evidence: str = ""
    kept: str = ""  # if the address fails but stays in use, this describes the failure
    keeps_sessions: bool = False


def needed_pools(config: Config, *, despite_fallback: bool = False) -> set[str | None]:
    """Return the names of the essential pools. If such a pool fails, clients of a route or listener get errors."""
    from balancer.config import model  # see the header
    from balancer.config.checks.role_advice import pools_of_tcp

    needed = pools_of_tcp(config.listeners) | {each.udp.pool for each in config.listeners if each.udp is not None}
    for route in config.routes:
        match route.action if despite_fallback or route.fallback is None else None:
            case model.PoolAction(pool=pool):
                needed.add(pool)
            case model.SharesAction() as shares:  # the others replace a canary, which is often empty on purpose
                needed.update(shares.serving if despite_fallback else shares.serving[:1])
            case model.SplitAction(read=one, write=other) | model.FilesAction(php=one, otherwise=other):
                needed |= {one, other}
    return needed


def failures_of(codes: Sequence[float], failed: Sequence[float] | None) -> int:
    """Return the failures, from the cells of a counter by status and those of its counter of failures."""
    return round(max(codes[CODES.index("5xx")], failed[0] if failed else 0.0))


def time_text(seconds: float) -> str:
    """Return a Unix time as RFC 3339 text in UTC."""
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def address_text(host: str, port: int, path: str) -> str:
    """Return an address in the form that the configuration file uses."""
    if path:
        return f"unix:{path}"
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
