"""Pools and their backends, as plain structures."""

from typing import Literal, get_args

import msgspec

from balancer.config.model.base import Struct
from balancer.config.model.fastcgi import FastCgi
from balancer.config.model.pool_tls import PoolTls
from balancer.config.model.resilience import HealthCheck, OutlierDetection, Retry
from balancer.config.model.sticky import SessionPast, Sticky

REGISTERED_MAX = 1000  # backends of one pool from its `backends_from`


class PoolTimeouts(Struct, frozen=True, kw_only=True):
    """Timeouts in seconds; None means off."""

    connect: float = 3.5
    first_byte: float | None = 60.0
    body_idle: float | None = 60.0
    attempt: float | None = None  # from the choice of the backend to the head of its response


class Keepalive(Struct, frozen=True, kw_only=True):
    """Idle connections to backends, per backend and worker."""

    idle: float = 4.0
    max_idle: int = 100
    max_requests: int = 1000
    max_age: float = 3600.0


class PoolHttp2(Struct, frozen=True, kw_only=True):
    """How requests share HTTP/2 connections to backends."""

    share: bool = False  # whether a connection may carry the streams of several clients at the same time
    max_streams: int = 1000


SERVICE = "srv:"
"""A host with this prefix is the name of SRV records."""


class Backend(Struct, frozen=True, kw_only=True):
    """One server in the file: a host and a port, or the path of a Unix socket.

    `service` is the name of its SRV records. If `host` is empty, these records have not been looked up yet.
    """

    name: str
    was: str = ""  # the former name, whose decisions continue here
    host: str = ""
    port: int = 0
    path: str = ""
    service: str = ""
    weight: int = 1
    max_connections: int | None = None
    backup: bool = False  # used only if no other backend of the pool is usable
    check_port: int | None = None  # the port for health checks; None means the port in `health_check`
    terminating: bool = False  # it keeps its sessions, and gets other requests only if no other backend is usable
    uid: str = ""  # of its pod or container, whose successor can have the same name and address; "" if unknown

    @property
    def looked_up(self) -> str:
        """The name that needs a DNS lookup: the host, or `srv:NAME` while the SRV records are unknown."""
        return SERVICE + self.service if self.service and not self.host else self.host


# The classes of the strategies lie in a higher layer. `balancing.pool` checks that they agree with these names.
_IgnoresWeights = Literal["first"]
_HonoursWeights = Literal[
    "round_robin",
    "random",
    "weighted",
    "weighted_random",
    "least_connections",
    "adaptive",
    "consistent_hash",
]
StrategyName = Literal[_HonoursWeights, _IgnoresWeights]
STRATEGY_NAMES: tuple[StrategyName, ...] = get_args(StrategyName)
IGNORE_WEIGHTS: tuple[StrategyName, ...] = get_args(_IgnoresWeights)


def asks_for_limit(strategy: str, adaptive_concurrency: bool | None) -> bool:
    """Whether these two keys of a pool switch `adaptive_concurrency` on."""
    return strategy == "adaptive" if adaptive_concurrency is None else adaptive_concurrency


class KubernetesService(Struct, frozen=True, kw_only=True):
    service: str
    port: str | int | None = None  # the name of the Service's port, or the pods' port; None means the only one
    namespace: str | None = None  # None means that of the service account or the context
    kubeconfig: str | None = None  # None means the service account of the pod
    context: str | None = None
    max_connections: int | None = None  # of each pod
    protocols: tuple[str, ...] = ("TCP",)  # those that the pool gets; ports with other protocols do not count


class BackendsFrom(Struct, frozen=True, kw_only=True):
    """The source of additional backends: either the keys below `prefix` in the cluster, or the pods of a Service."""

    prefix: str = ""
    kubernetes: KubernetesService | None = None
    secret_files: tuple[str, ...] = ()  # tokens and keys for the API server; no setting, `read_config` finds them


VERSION_COOKIE = "balancer-version"
REQUEST_BUFFER = 64 * 1024**2  # bytes for `on`
RESPONSE_BUFFER = 1024**3  # bytes for `auto` and `on`, as `proxy_max_temp_file_size` of nginx


class Rollout(Struct, frozen=True, kw_only=True):
    """What workers know of a deployment under way. Backends appear by name."""

    version: str
    new: tuple[str, ...]
    percent: int
    lenders: tuple[str, ...]  # they may answer a request for which the other version has only 404
    is_final: bool = False  # the last verdict has passed


class Pool(Struct, frozen=True, kw_only=True):
    name: str
    was: str = ""  # the former name, whose decisions continue here
    strategy: StrategyName = "round_robin"
    strategy_is_default: bool = False  # only a daemon of 0.10.0 reads it, and ignores the weights without it
    hash_by: str = "{client}"
    hash_balance_factor: int | None = None  # a percentage; None means off
    sticky: Sticky | None = None  # None means off
    protocol: Literal["http1", "http2"] = "http1"
    http2: PoolHttp2 = PoolHttp2()
    proxy_protocol: Literal["off", "v1", "v2"] = "off"
    host: str = "keep"  # keep, backend, or a host name
    tls: PoolTls | None = None
    backends: tuple[Backend, ...] = ()
    backends_from: BackendsFrom | None = None
    ordered_backups: bool = False
    close_on_failback: bool = False
    has_detection_of_first: bool = False  # `strategy: first` has chosen `outlier_detection`, which the file lacks
    timeouts: PoolTimeouts = PoolTimeouts()
    body_idle_is_written: bool = False  # it then applies to event streams, too
    keepalive: Keepalive = Keepalive()
    tunnel_idle: float | None = 3600.0
    health_check: HealthCheck | None = None  # None means off
    outlier_detection: OutlierDetection | None = OutlierDetection()  # None means off
    retry: Retry | None = Retry()  # None means off
    # Seconds after which a late request gets a copy. "on" means that the time is learned, and None means off.
    hedge: Literal["on"] | float | None = None
    slow_start: float | None = None  # seconds; None means off
    # If the share of usable backends is below this value, failed health checks no longer exclude a backend. 0 means
    # off.
    panic_threshold: float = 0.5
    # `panic_threshold: auto`. It has its own field, because the wire format has a number in that one.
    panic_is_auto: bool = True
    # Seconds that a request waits while all backends are full. None means that the request does not wait.
    queue_timeout: float | None = 5.0
    queue_max: int = 1000  # waiting requests per worker
    # The file does not write these two keys, so they do not limit the requests that windows hold back.
    queue_timeout_is_default: bool = True
    queue_max_is_default: bool = True
    adaptive_concurrency: bool | None = None  # None leaves it to the strategy; `finds_limit` has the result
    fair_by: str | None = None  # a template that identifies the client of a waiting request; None means off
    respect_retry_after: float | None = None  # the longest Retry-After that is obeyed, in seconds; None means off
    fastcgi: FastCgi | None = None  # None means HTTP
    # A body with at most this Content-Length, or with none, is collected before a backend gets it; None: auto or off.
    buffer_requests: int | None = None
    # Without a size, the kind of the backends decides. The wire format has only a number in that field.
    buffer_requests_is_auto: bool = True
    buffer_responses: Literal["auto"] | int | None = "auto"  # bytes of one response on the disk; None means off
    # Only deployments set these two. `version` identifies the last one in the keys of the cache.
    version: str = ""
    rollout: Rollout | None = None

    @property
    def may_buffer(self) -> bool:
        of_requests = self.buffer_requests_is_auto or self.buffer_requests is not None or self.fastcgi is not None
        return of_requests or self.buffer_responses is not None

    @property
    def check_tls(self) -> PoolTls | None:
        """The TLS of health checks. None means that checks use no TLS, or that the pool has no checks."""
        check = self.health_check
        if check is None or check.tls is None or check.is_udp:
            return None
        return self.tls if check.tls == "pool" else msgspec.structs.replace(check.tls, http=check.type != "tcp")

    def check_protocol(self, *, own_port: bool) -> Literal["http1", "http2"]:
        """The protocol of health checks, at the port that gets the requests or at another one.

        Another port usually belongs to a small server for operators, which speaks HTTP/1.1.
        """
        check = self.health_check
        assert check is not None
        if check.speaks_http2:
            return "http2"
        return check.protocol or (self.protocol if own_port else "http1")

    @property
    def http2_key(self) -> tuple[str, ...]:
        """The path of the first key that needs HTTP/2 to backends, or () if there is none."""
        check = self.health_check
        if self.protocol == "http2":
            return ("protocol",)
        if check is None or not check.speaks_http2:
            return ()
        return "health_check", "type" if check.type == "grpc" else "protocol"

    @property
    def tls_sections(self) -> dict[tuple[str, ...], PoolTls]:
        """All sections `tls` of the pool, by the keys that lead to them."""
        found: dict[tuple[str, ...], PoolTls] = {} if self.tls is None else {("tls",): self.tls}
        if self.health_check is not None and isinstance(self.health_check.tls, PoolTls):
            found["health_check", "tls"] = self.health_check.tls
        return found

    @property
    def is_ordered(self) -> bool:
        return self.strategy == "first"

    @property
    def uses_weights(self) -> bool:
        is_by_address = self.sticky is not None and self.sticky.by == "address"
        return self.strategy not in IGNORE_WEIGHTS or is_by_address

    @property
    def can_be_full(self) -> bool:
        """Whether all backends can be unavailable at once because of `max_connections` or Retry-After."""
        return self.respect_retry_after is not None or any(backend.max_connections for backend in self.backends)

    @property
    def finds_limit(self) -> bool:
        """Whether the pool limits its concurrency when most attempts are wasted."""
        return asks_for_limit(self.strategy, self.adaptive_concurrency) and self._allows_own_limit

    @property
    def has_windows(self) -> bool:
        """Whether the pool limits the requests at its backends when their health checks time out."""
        uses_busy = self.health_check is not None and self.health_check.role is None and self.panic_threshold > 0
        return uses_busy and self.adaptive_concurrency is not False and self._allows_own_limit

    @property
    def limits_itself(self) -> bool:
        return self.finds_limit or self.has_windows

    @property
    def _allows_own_limit(self) -> bool:
        return self.queue_timeout is not None and not any(backend.max_connections for backend in self.backends)


class ResolvedBackend(Struct, frozen=True, kw_only=True):
    """One address of a backend, with the slot that the supervisor assigned. Workers build their pools from these
    structures.

    `host` is the name or address in the file. `address` is (ip, port, "") or ("", 0, path of a Unix socket).
    """

    pool: str
    name: str
    host: str
    address: tuple[str, int, str]
    slot: int
    weight: int = 1
    max_connections: int | None = None
    session_past: SessionPast | None = None
