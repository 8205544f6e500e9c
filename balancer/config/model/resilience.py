"""Health checks, outlier detection and retries, as plain structures."""

from typing import Literal

from balancer.config.model.base import Struct
from balancer.config.model.pool_tls import PoolTls

UDP_CHECKS = ("udp", "dns")


class HealthCheck(Struct, frozen=True, kw_only=True):
    """Active health checks. Times are in seconds. `expect_status` has ranges that include both ends."""

    type: Literal["http", "tcp", "grpc", "udp", "dns"] = "http"
    service: str = ""  # for grpc; empty means the whole server
    protocol: Literal["http1", "http2"] | None = None  # None means that `Pool.check_protocol` decides
    path: str = "/"
    method: str = "GET"
    host: str | None = None  # the Host field; None means the backend's host
    headers: dict[str, str] = {}
    body: str = ""
    expect_status: tuple[tuple[int, int], ...] = ((200, 399),)
    expect_text: str | None = None  # must be in the first 64 KiB of the content
    send: str | None = None  # for udp and tcp; a check has this or `send_hex`
    send_hex: str | None = None
    expect_hex: str | None = None
    name: str | None = None  # for dns; None means that any answer passes
    port: int | None = None  # None means the port of the backend
    tls: PoolTls | Literal["pool"] | None = "pool"  # "pool" means as the requests of the pool; None means off
    # If `role` is set, a backend that passes the check has this role, such as "primary". Only backends with this role
    # serve, and when a backend loses the role, its connections end. None means that the checks only measure health.
    role: str | None = None
    interval: float = 5.0
    # The shorter interval. It applies in the state `checking`, and after a result that contradicts the current state.
    fast_interval: float = 1.0
    timeout: float = 2.0
    healthy_after: int = 2
    unhealthy_after: int = 3

    @property
    def question(self) -> tuple[object, ...]:
        """All settings that decide whether a check passes. Two checks with equal settings give the same result."""
        answer = self.expect_status, self.expect_text
        # Left out if unset, so that the checksum of a question stays the same across an upgrade.
        further = (self.service, self.protocol) if self.service or self.protocol else ()
        asked = (self.send, self.send_hex, self.expect_hex, self.name) if self.is_udp or self.asks_over_tcp else further
        body = (self.body,) if self.body else ()
        return self.type, self.path, self.method, self.host, self.headers, self.port, self.tls, *answer, *asked, *body

    @property
    def payload(self) -> bytes:
        return bytes.fromhex(self.send_hex) if self.send_hex else (self.send or "").encode()

    @property
    def asks_over_tcp(self) -> bool:
        """Whether a check of the type tcp waits for an answer, instead of only connecting."""
        return self.type == "tcp" and any((self.send, self.send_hex, self.expect_text, self.expect_hex))

    @property
    def is_udp(self) -> bool:
        return self.type in UDP_CHECKS

    @property
    def speaks_http2(self) -> bool:
        return self.type == "grpc" or self.protocol == "http2"


class OutlierDetection(Struct, frozen=True, kw_only=True):
    """Ejection of backends that fail in real traffic. Times are in seconds. `max_ejected` is a share of the pool."""

    mode: Literal["observe", "enforce"] = "enforce"
    consecutive_failures: int | None = 5  # None means off
    # Whether to compare the failure rate of each backend with the failure rate of its pool, during `window`.
    failure_rate: bool = True
    latency: bool = False  # gives slow backends a lower weight
    # If several requests wait at a backend for this number of seconds without any response, the backend gets only
    # single requests. None means off.
    silent_after: float | None = 0.1
    window: float = 10.0
    base_ejection: float = 10.0
    max_ejection: float = 300.0
    max_ejected: float = 0.5


class Retry(Struct, frozen=True, kw_only=True):
    """Further attempts after a failed one. `attempts` includes the first attempt. If `attempts` is None, each backend
    may get one attempt. `when` has words such as connect_failure, and statuses such as 503.
    """

    attempts: int | None = None
    when: tuple[str, ...] = ("connect_failure", "reset", "timeout", "502", "503", "504")
    # The limit for retries that fail, as a share of all requests of the pool. All workers count together. None means no
    # limit.
    budget: float | None = 0.15
    budget_min: float = 3.0  # retries per second that are allowed in addition to `budget`
    wait: float | None = 3.0  # seconds for which a request that was never sent waits for a backend
