"""The schema of pools and their backends."""

from typing import Annotated, Any, ClassVar

from pydantic import model_validator

from balancer.config.hints.nginx_haproxy_hints import protocol_here, strategy_here
from balancer.config.model import SERVICE, STRATEGY_NAMES
from balancer.config.model.pools import REQUEST_BUFFER, RESPONSE_BUFFER
from balancer.config.schema import addresses
from balancer.config.schema.base import Base, OrOff, key
from balancer.config.schema.fastcgi import FastCgi
from balancer.config.schema.fields import (
    Boolean,
    Kind,
    Name,
    Text,
    buffer_size,
    choice,
    duration,
    duration_or_off,
    integer,
    integer_or_off,
    of,
    on_off_or_duration,
    or_auto,
    share_or_off,
)
from balancer.config.schema.kubernetes import KubernetesService
from balancer.config.schema.pool_tls import PoolTls
from balancer.config.schema.resilience import HealthCheck, OutlierDetection, Retry
from balancer.config.schema.scalars import shown
from balancer.config.schema.sticky import Sticky
from balancer.config.schema.suggestions import did_you_mean

PREFIX_MAX = 256
_PROTOCOLS = ("http1", "http2")
_STRATEGIES: dict[str, str] = {
    **{spelling: name for name in STRATEGY_NAMES for spelling in (name, name.replace("_", ""))},
    **dict.fromkeys(("least_conn", "leastconn", "least_connection", "least_request"), "least_connections"),
    # HAProxy's `roundrobin` respects weights. Without weights, both of our strategies take turns.
    **dict.fromkeys(("roundrobin", "static_rr", "wrr", "weighted_round_robin", "weightedroundrobin"), "weighted"),
}


def _strategy(text: str) -> str:
    if name := _STRATEGIES.get(text.lower().replace("-", "_").replace(" ", "_")):
        return name
    hint = strategy_here(text) or did_you_mean(text, STRATEGY_NAMES)
    raise ValueError(f"{shown(text)} is not a strategy; {hint}")


def _protocol(text: str) -> str:
    if text.lower() in _PROTOCOLS:
        return text.lower()
    raise ValueError(f"{shown(text)} is not possible; {protocol_here(text) or did_you_mean(text, _PROTOCOLS)}")


def _host(text: str) -> str:
    return text if text in ("keep", "backend") else addresses.authority(text)


def _former_name(text: str) -> str:
    """A backend without `name` was named after its address, so this accepts both."""
    if "://" in text or text.startswith(("[", "unix:")):
        return addresses.normal_name(_backend_address(text))
    return addresses.name(text)


def _backend_address(text: str) -> str:
    scheme, is_url, rest = text.partition("://")
    if is_url and scheme.lower() in ("http", "ws"):
        return _http_address(rest)
    if text.startswith(SERVICE):
        addresses.service(text.removeprefix(SERVICE))
    elif is_url and scheme.lower() in addresses.SCHEMES:
        (port, keys), rest = addresses.SCHEMES[scheme.lower()], rest.partition("/")[0]
        example = rest if ":" in rest.rpartition("]")[2] else f"{rest}:{port}"
        needed = " and ".join(f"`{each}`" for each in keys)
        raise ValueError(f"{shown(text)} is a URL; write host:port, such as {example}, and give the pool {needed}")
    elif not text.startswith("unix:"):
        addresses.backend_address(text)
    return text


def _http_address(rest: str) -> str:
    """Return the host and port of a URL. `rest` follows its `http://` or `ws://`."""
    authority, _, path = rest.partition("/")
    address = authority if ":" in authority.rpartition("]")[2] else f"{authority}:80"
    addresses.backend_address(address)
    if path:
        raise ValueError(
            f"a backend has no path; write {address}, and put {shown('/' + path)} into rewrite of the route"
        )
    return address


def _prefix(text: str) -> str:
    if not text.startswith("/") or not text.endswith("/") or len(text) < 2:
        raise ValueError(f"{shown(text)} must begin and end with a slash; write, for example, /services/api/")
    if text.startswith("/balancer/"):
        raise ValueError(f"{shown(text)} is reserved for the data of balancers; write, for example, /services/api/")
    if len(text) > PREFIX_MAX:
        raise ValueError(f"has more than {PREFIX_MAX} characters; shorten it")
    return text


class PoolTimeouts(Base):
    """Time limits for backends."""

    connect: Annotated[float, duration("1ms", "10m")] = key(
        "3.5s",
        description="Time for the TCP connection. With TLS the handshake may take 5 s more. 3.5s: enough for two lost "
        "SYN packets.",
    )
    first_byte: Annotated[float | None, duration_or_off("1ms", "24h")] = key(
        "60s",
        description="Time from the end of the request to the first byte of the response. It applies to each attempt, "
        "even if the route's `timeout` is longer. 60s: the usual value of other proxies.",
    )
    body_idle: Annotated[float | None, duration_or_off("1ms", "24h")] = key(
        "60s",
        description="Time without data inside a response body. 60s: a dead backend must be noticed. Without this key, "
        "event streams get `tunnel_idle` if that is longer.",
    )
    attempt: Annotated[float | None, duration_or_off("1ms", "24h")] = key(
        "off",
        description="Time from the choice of a backend, or from the end of the request if that is later, to the head "
        "of the response. off: connect and first_byte already limit it.",
    )


class Keepalive(Base):
    """Idle connections, kept per backend and worker."""

    idle: Annotated[float, duration("1ms", "24h")] = key(
        "4s",
        description="Time after which an idle connection is closed. 4s: common application servers close theirs after "
        "5 s. A shorter `Keep-Alive: timeout=N` of the backend is followed.",
    )
    max_idle: Annotated[int, integer_or_off(1, 100_000, off=0)] = key(
        100,
        description="Number of idle connections to keep, or off for none. 100: a client of HTTP/2 can send so many "
        "requests at once. Write off if each open connection occupies a process of the backend, as with Apache's "
        "prefork.",
    )
    max_requests: Annotated[int, integer(1, 1_000_000_000)] = key(
        1000,
        description="Number of requests after which a connection is replaced. 1000: new connections notice changes "
        "behind the address.",
    )
    max_age: Annotated[float, duration("1ms", "720h")] = key(
        "1h",
        description="Age at which a connection is replaced as soon as it is idle. 1h: like `max_requests`, for quiet "
        "backends.",
    )


class PoolHttp2(Base):
    """How requests share the connections of a pool with `protocol: http2`."""

    share: Boolean = key(
        False,
        description="Let one connection carry the requests of several clients, which saves memory. false: one client "
        "could stall or cut the requests of others.",
    )
    max_streams: Annotated[int, integer(1, 1000)] = key(
        1000,
        description="Requests under way on one connection, if the backend allows so many. Further ones get another "
        "connection. 1000: gRPC servers announce no limit.",
    )

    @model_validator(mode="before")
    @classmethod
    def _refuse_switch(cls, value: Any) -> Any:
        if isinstance(value, str):
            raise ValueError("write protocol: http2; this key takes only a mapping such as {share: true}")  # noqa: TRY004
        return value


class Backend(Base):
    """One server. A single value is its address."""

    short: ClassVar[str] = "address"

    name: Name | None = key(
        None,
        description="Name in metrics, logs and the admin API. It must be unique in the pool. Unset: the address as in "
        "the file.",
    )
    was: Annotated[str, of("name or address", _former_name)] | None = key(
        None,
        description="The former name of a renamed backend, or its former address if it had no name. Its drain and "
        "live weight then continue here. Unset: none.",
    )
    address: Annotated[str, of("address", _backend_address)] = key(
        description="host:port, [v6]:port or unix:/path. Each address of a host name is one server (see "
        "docs/reference/failure-rules.md). With a trailing dot, no search domains are tried. srv:NAME means the "
        "servers in the SRV records of NAME, with their ports and weights. Those with the lowest priority value are "
        "used, and the others are backups.",
        example='"127.0.0.1:9001"',
    )
    weight: Annotated[int, integer(0, 65535)] = key(
        1,
        description="Share of the traffic, relative to the other weights in the pool. 0 means no new traffic, but "
        "sticky sessions by cookie or header stay. 1: equal shares.",
    )
    max_connections: Annotated[int | None, integer_or_off(1, 10_000_000)] = key(
        "off",
        description="Requests and tunnels in progress from this machine, in all workers together. off: its capacity "
        "is unknown.",
    )
    backup: Boolean = key(
        False,
        description="Use this backend only if no other backend of the pool is usable, or for a request that failed at "
        "all others. false: an idle backend hides its failures.",
    )
    check_port: Annotated[int, integer(1, 65535)] | None = key(
        None,
        description="Port for health checks of this backend. Unset: `health_check.port`, or the port of the backend.",
    )


class BackendsFrom(Base):
    """Backends that come and go: those that programs register in the cluster, or the pods of a Service."""

    prefix: Annotated[str, of("prefix of keys", _prefix)] | None = key(
        None,
        description="Each key with this prefix is a backend. The rest of the key is its name. The value is its "
        "address, or a JSON object with address and weight. Each pool needs its own prefix. Unset: only possible with "
        "`kubernetes`.",
        example="/services/api/",
    )
    kubernetes: KubernetesService | None = key(
        None, description="A Service of Kubernetes, whose ready pods are backends. Unset: only possible with `prefix`."
    )


class Pool(Base):
    """A named group of backends with its strategy, limits and health settings."""

    @model_validator(mode="before")
    @classmethod
    def _defaults_for_fastcgi(cls, value: Any) -> Any:
        """Backends such as php-fpm need one process for each connection, so none is kept idle."""
        if isinstance(value, dict) and value.get("fastcgi") is not None:
            return {"keepalive": {"max_idle": "off"}, **value}
        return value

    @model_validator(mode="before")
    @classmethod
    def _defaults_for_http2(cls, value: Any) -> Any:
        """Keep connections for longer. Each replaced connection stays open until its last stream ends."""
        if (
            isinstance(value, dict)
            and value.get("protocol") == "http2"
            and isinstance(value.get("keepalive", {}), dict)
        ):
            return {**value, "keepalive": {"idle": "60s", "max_requests": 1_000_000, **value.get("keepalive", {})}}
        return value

    was: Name | None = key(
        None,
        description="The former name of a renamed pool. Its deployment, drains, live weights and added backends then "
        "continue here. Unset: none.",
    )
    strategy: Annotated[str, Kind(" or ".join(STRATEGY_NAMES), _strategy, {"enum": list(STRATEGY_NAMES)})] = key(
        "round_robin",
        description="How a backend is chosen (see docs/concepts/balancing.md). round_robin: each backend in turn, "
        "which is the simplest to predict. Without this key, the turns follow the weights. A written round_robin, "
        "random or first is refused if the weights differ. adaptive also switches `adaptive_concurrency` on. first "
        "changes the defaults of `retry`, `outlier_detection` and `panic_threshold` (see "
        "docs/reference/failure-rules.md).",
    )
    hash_by: Text = key(
        "{client}",
        description="Text with values of the request, for the strategy consistent_hash, such as {path} or "
        "{header.X-User}. Requests with the same text go to the same backend. {client}: as in other balancers. An "
        "IPv6 /64 is one client.",
    )
    hash_balance_factor: Annotated[int | None, integer_or_off(100, 10_000)] = key(
        "off",
        description="Bound on the load of a backend with consistent_hash, in percent of its share of the requests in "
        "flight, such as 125 for caches. Further requests go to another backend, but tunnels never do. off: the users "
        "of one document or room must meet at one backend.",
    )
    sticky: Annotated[Sticky | None, OrOff()] = key(
        "off",
        description="Session affinity: all requests of a client go to the same backend. off: requests are spread "
        "evenly.",
    )
    protocol: Annotated[str, Kind(" or ".join(_PROTOCOLS), _protocol, {"enum": list(_PROTOCOLS)})] = key(
        "http1",
        description="The protocol of the backends, whatever clients use. gRPC needs http2, which is h2c without "
        "`tls`. WebSockets always use HTTP/1.1. http1: all servers speak it.",
    )
    http2: PoolHttp2 = key(PoolHttp2, description="How requests share connections, with `protocol: http2`.")
    proxy_protocol: Annotated[str, choice("off", "v1", "v2")] = key(
        "off",
        description="Report the client's address to the backends with the PROXY protocol: v1 (text) or v2 (binary). "
        "Each client then has its own connections to the backends. off: a backend that does not expect it would "
        "refuse all requests.",
    )
    host: Annotated[str, of("keep, backend or a host", _host)] = key(
        "keep",
        description="The Host header of requests to backends: keep (the client's), backend (the backend's host) or a "
        "name. keep: applications use it to build links and to choose the site.",
    )
    tls: PoolTls | None = key(
        None,
        description="Use TLS for connections to the backends; {} uses all defaults. Unset: plain TCP.",
    )
    backends: list[Backend] = key(
        list,
        description="The servers, as addresses or mappings. Empty: requests get 503 until there is a backend.",
    )
    backends_from: BackendsFrom | None = key(
        None,
        description="A source of more backends: keys of the cluster, or Kubernetes. Unset: none.",
    )
    ordered_backups: Boolean = key(
        False,
        description="Use only the first usable `backup` in the order of the file, as HAProxy does. `strategy: first` "
        "always does that. false: all backups serve together, as in nginx, because one may not carry the load.",
    )
    close_on_failback: Boolean = key(
        False,
        description="Close the connections to standbys when an earlier backend returns, so that only one server has "
        "clients. Standbys are backups, and the later backends of `strategy: first`. false: no client is interrupted.",
    )
    timeouts: PoolTimeouts = key(PoolTimeouts, description="Time limits for backends.")
    keepalive: Keepalive = key(
        Keepalive,
        description="Idle connections to backends. With `fastcgi`, none are kept unless this section is written, "
        "because each would occupy a process of php-fpm. With `protocol: http2`, `idle` is 60s and `max_requests` "
        "1000000, because a GOAWAY makes it safe to keep connections.",
    )
    tunnel_idle: Annotated[float | None, duration_or_off("1ms", "720h")] = key(
        "1h",
        description="Time without data after which a tunnel (WebSocket), a TCP connection or an event stream is "
        "closed. 1h: quiet sessions survive.",
    )
    health_check: Annotated[HealthCheck | None, OrOff()] = key(
        "off",
        description="Check all backends regularly. off: only the application knows which path proves that it works.",
    )
    outlier_detection: Annotated[OutlierDetection | None, OrOff()] = key(
        OutlierDetection,
        description="Detect failing backends by their real traffic (a circuit breaker), or off. On by default: it "
        "needs no support from the backends.",
    )
    retry: Annotated[Retry | None, OrOff()] = key(
        Retry,
        description="Repeat a request if a backend fails, or off. On by default, with a budget.",
    )
    hedge: Annotated[str | float | None, on_off_or_duration("1ms", "1h")] = key(
        "off",
        description="Hedged requests: if a response is late, send the request to a second backend too (see "
        "docs/concepts/balancing.md). With on, the slowest 5% of each route count as late. off: hedging is additional "
        "work for the backends.",
    )
    slow_start: Annotated[float | None, duration_or_off("1ms", "24h")] = key(
        "off",
        description="Time in which the traffic of a new or recovered backend grows to its full share, such as 30s. It "
        "does not apply when the balancer starts. off: the other backends may have no room for the rest.",
    )
    panic_threshold: Annotated[float | str, or_auto(share_or_off("1%", "100%", off=0.0))] = key(
        "auto",
        description="If fewer backends than this share are usable, backends that only fail their health checks are "
        "used, too; or off. auto: like 50%, but only for backends that still answer requests while their checks "
        "time out, because checks can wait behind work.",
    )
    queue_timeout: Annotated[float | None, duration_or_off("1ms", "1h")] = key(
        "5s",
        description="Time that a request waits at full backends or an overloaded pool, before it gets 503. With off, "
        "it does not wait. 5s: enough for short peaks. Unless this key is written, `timeouts.first_byte` applies "
        "while health checks time out.",
    )
    queue_max: Annotated[int, integer(1, 1_000_000)] = key(
        1000,
        description="Number of waiting requests per worker. Further ones get 503, unless `priority` or `fair_by` lets "
        "them replace other requests. Unless this key is written, 10,000 may wait while health checks time out. 1000: "
        "this limits the memory.",
    )
    adaptive_concurrency: Boolean | None = key(
        None,
        description="Limit the concurrent requests of backends that work mostly for clients that have left (see "
        "docs/concepts/balancing.md). A written false also switches off the limit for backends whose health checks "
        "time out. Unset: true only with `strategy: adaptive`, because a slow dependency looks like an overload.",
    )
    fair_by: Text | None = key(
        None,
        description="Text with values of the request that names its client, such as {client}, {user} or "
        "{header.X-Api-Key}. Waiting clients take turns. Unset: first in, first out.",
    )
    respect_retry_after: Annotated[float | None, duration_or_off("1s", "1h")] = key(
        "off",
        description="Longest pause for a backend that answers 429 or 503 with Retry-After. off: many applications "
        "mean only one client by these answers.",
    )
    fastcgi: FastCgi | None = key(
        None, description="Speak FastCGI with the backends, such as php-fpm; {} uses all defaults. Unset: HTTP."
    )
    buffer_requests: Annotated[int | str | None, buffer_size("1B", "1TiB", on=REQUEST_BUFFER)] = key(
        "auto",
        description="Buffer request bodies up to this Content-Length, and all without one, so that slow clients occupy "
        "no backend (see docs/reference/buffering.md). on means 64MiB. auto: bodies of unknown length, and others for "
        "`fastcgi`, gunicorn and backends that close each connection.",
    )
    buffer_responses: Annotated[int | str | None, buffer_size("64KiB", "1TiB", on=RESPONSE_BUFFER)] = key(
        "auto",
        description="If a client reads slowly, put at most this much of its response into a temporary file, so that "
        "the backend is free. No byte is delayed. auto and on mean 1GiB.",
    )
