"""The schema of listeners."""

import re
from collections.abc import Collection
from typing import Annotated, Any, ClassVar, Self

from pydantic import model_validator

from balancer.config.schema import addresses
from balancer.config.schema.access import BasicAuth, Clients
from balancer.config.schema.access_log import AccessLog
from balancer.config.schema.acme import Acme
from balancer.config.schema.base import Base, OneOrMany, OrOff, key
from balancer.config.schema.compression import Compression
from balancer.config.schema.cors import Cors
from balancer.config.schema.errors import ErrorPages
from balancer.config.schema.fields import (
    Boolean,
    FileOrSecret,
    FilePath,
    Host,
    Kind,
    Mode,
    Reference,
    choice,
    duration,
    duration_or_off,
    integer,
    integer_or_off,
    networks,
    of,
    size,
    size_or_off,
)
from balancer.config.schema.forward_auth import Services
from balancer.config.schema.headers import RouteHeaders
from balancer.config.schema.match import AnyMethod
from balancer.config.schema.scalars import boolean, shown
from balancer.config.schema.tokens import Issuers, Oidc
from balancer.config.schema.udp import Udp

_PROTOCOL = re.compile(r"[!-~]{1,255}")  # RFC 7301 section 3.1 allows any bytes, but all registered names are ASCII


def _tcp(text: str) -> str:
    addresses.bind_address(text)
    return text


def _proxy(text: str) -> str:
    if text in ("unix", "unix:"):
        return "unix"
    if text.startswith("unix:"):
        raise ValueError(f"{shown(text)} is one socket; write unix, which means every peer on a Unix socket")
    return addresses.network(text)


def _reporting(text: str) -> str:
    if text.lower() in ("on", "true", "yes", "all", "any", "v1", "v2"):
        raise ValueError(
            f"{shown(text)} is not a network; write the addresses of the load balancers in front, such as 10.0.0.0/8 "
            "(versions 1 and 2 are both understood)"
        )
    return _proxy(text)


_PORT = integer(1, 65535)
_HTTPS_PORT_SCHEMA = {"anyOf": [{"type": "boolean"}, _PORT.schema]}


def _https_port(text: str) -> int | None:
    if text.isdecimal():
        return int(_PORT.parse(text))
    return 443 if boolean(text) else None


def _protocol(text: str) -> str:
    if _PROTOCOL.fullmatch(text):
        return text
    raise ValueError(f"{shown(text)} is not the name of a protocol; write, for example, postgresql or h2")


def _server_name(text: str) -> str:
    if text == "*":
        raise ValueError("`*` is not possible; all names without an entry go to `pool`")
    return addresses.host_pattern(text)


class Tcp(Base):
    """Forward TCP connections of any protocol to a pool. A single value is the pool."""

    short: ClassVar[str] = "pool"

    pool: Reference | None = key(
        None,
        description="Pool for all connections that have no entry in `server_names`. Unset: these connections are "
        "closed.",
        example="postgres",
    )
    server_names: dict[Annotated[str, of("host", _server_name)], Reference] = key(
        dict,
        description="Pools by the server name that a TLS client sends (SNI). *.example.com matches all names below "
        "example.com, and the most specific entry counts. The connection is decrypted only with `tls`. Empty: none.",
        example="{db.example.com: postgres}",
    )
    alpn: Annotated[list[Annotated[str, of("protocol", _protocol)]], OneOrMany()] = key(
        list,
        description="Protocols that TLS clients can choose in the handshake (ALPN), such as postgresql or h2. Only "
        "possible with `tls`. Empty: none.",
        example="h2",
    )


class BindForm(Base):
    """An address to listen on. A single value is host:port or unix:/path."""

    short: ClassVar[str] = "address"

    address: Annotated[str, of("address", _tcp)] | None = key(None, description="IP address and port. Unset: none.")
    path: FilePath | None = key(None, description="Path of a Unix socket. Unset: none.")
    mode: Mode | None = key(
        None,
        description="File mode of the Unix socket, in octal. Unset: 0666, because clients need write permission; 0600 "
        "for the admin API.",
    )

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        return {"path": text.removeprefix("unix:")} if text.startswith("unix:") else {"address": text}


class Certificate(Base):
    """A certificate with its chain, and its key. Both are PEM files."""

    cert: FileOrSecret = key(
        description="PEM file with the certificate, followed by its chain. Each certificate is followed by that of "
        "its issuer.",
        example="site.pem",
    )
    key: FileOrSecret = key(description="PEM file with the key. It must not be encrypted.", example="site.key")


class ListenerTls(Base):
    """TLS for clients."""

    least: ClassVar[str] = "{certificates: [{cert: site.pem, key: site.key}]}, or {acme: {agree_to_terms: true}}"

    certificates: list[Certificate] = key(
        list,
        description=(
            "The client's server name (SNI) chooses the certificate, and an unknown name gets the first. A name may "
            "have both RSA and ECDSA. Replaced files are used without a reload. Empty: only possible with `acme`."
        ),
        example="[{cert: site.pem, key: site.key}]",
    )
    acme: Acme | None = key(
        None,
        description="Get a certificate automatically, for example from Let's Encrypt. Unset: none.",
    )
    min_version: Annotated[str, choice("1.2", "1.3")] = key(
        "1.2",
        description="The oldest accepted version of TLS. 1.2: some clients lack 1.3.",
    )
    client_ca: FileOrSecret | None = key(
        None,
        description=(
            "PEM file with the CAs for client certificates (mTLS). The names of the CAs are not sent to clients. "
            "Unset: clients are not asked for a certificate."
        ),
    )
    client_auth: Annotated[str, choice("required", "optional")] = key(
        "required",
        description="Whether clients must have a certificate. required: this is the usual purpose of client_ca.",
    )
    passthrough: dict[Host, Reference] = key(
        dict,
        description="Pools that get the connections for these server names (SNI) undecrypted. *.example.com matches "
        "all names below example.com. Empty: none.",
        example="{vpn.example.com: vpn}",
    )


class ListenerLimits(Base):
    """Limits for what a client may send or occupy."""

    head_bytes: Annotated[int, size("1KiB", "1MiB")] = key(
        "64KiB",
        description="Size of the request line and the headers. Larger requests get 431. 64KiB: more than most "
        "applications accept.",
    )
    header_count: Annotated[int, integer(1, 10_000)] = key(
        100,
        description="Number of headers in a request. Requests with more get 431. 100: normal clients send fewer than "
        "40.",
    )
    uri_bytes: Annotated[int, size("64B", "1MiB")] = key(
        "8KiB",
        description="Length of the request target. Requests with a longer one get 414. 8KiB: RFC 9112 recommends at "
        "least 8,000 bytes.",
    )
    max_body: Annotated[int | None, size_or_off("1B", "1024TiB")] = key(
        "off",
        description="Size of the request body. Larger requests get 413. off: bodies need no memory here.",
    )
    max_connections: Annotated[int | None, integer_or_off(1, 10_000_000)] = key(
        "off",
        description="Connections to this listener, in all workers together. Further ones replace idle ones, or get "
        "503. off: only the global limit applies.",
    )
    max_connections_per_client: Annotated[int | None, integer_or_off(1, 10_000_000)] = key(
        "off",
        description="Connections per client address, in each worker. Further ones get 429. A trusted proxy's "
        "connection counts for the client whose request it carries. off: many users may share one address.",
    )
    max_requests_per_connection: Annotated[int, integer(1, 1_000_000_000)] = key(
        10_000,
        description="Requests after which a connection is closed. 10000: clients then spread over the workers again.",
    )
    extra_methods: Annotated[list[AnyMethod], OneOrMany()] = key(
        list,
        description="Further methods that count as known, such as BAN (see docs/how-to/routing.md). CONNECT and TRACE "
        "are always refused. Empty: none.",
    )


class ListenerTimeouts(Base):
    """Time limits for clients. Time in which a client waits for the balancer does not count."""

    head: Annotated[float, duration("1ms", "1h")] = key(
        "10s",
        description="Time from the first byte of a request to the end of its head. A TLS handshake has this time for "
        "its first byte, and again for the rest. 10s: a total limit stops slowloris attacks.",
    )
    body_idle: Annotated[float, duration("1ms", "24h")] = key(
        "30s",
        description="Time without data inside a request body. 30s: slow uploads still work.",
    )
    keepalive_idle: Annotated[float, duration("1ms", "24h")] = key(
        "75s",
        description="Time after which an idle connection is closed. 75s: longer than the 60 s of common load "
        "balancers in front, so that they close first.",
    )
    send: Annotated[float, duration("1ms", "24h")] = key(
        "60s",
        description="Time during which a client accepts no data of a response. 60s: as in nginx.",
    )


class Http2(Base):
    """How clients may use HTTP/2. A mapping also switches it on."""

    max_streams: Annotated[int, integer(1, 1000)] = key(
        100,
        description="Requests that a client may have under way on one connection. Further ones wait at the client. "
        "100: the least that RFC 9113 recommends.",
    )
    max_age: Annotated[float | None, duration_or_off("1s", "24h")] = key(
        "1h",
        description="Age at which a connection gets no further requests. No request fails. 1h: clients that never "
        "disconnect would otherwise stay at one worker and balancer.",
    )

    @model_validator(mode="before")
    @classmethod
    def _expand_short_form(cls, value: Any) -> Any:
        if isinstance(value, str):  # `OrOff` has already converted `on` and `off`
            raise ValueError(f"{shown(value)} is not possible; write on, off, or a mapping such as {{max_streams: 50}}")  # noqa: TRY004
        return value


class Http3(Http2):
    """How clients may use HTTP/3. A mapping also switches it on."""

    port: Annotated[int, _PORT] | None = key(
        None,
        description="The UDP port that `Alt-Svc` announces, if a firewall or container maps it to that of `bind`. "
        "Unset: the port of `bind`. With several ports or port 0, it is the port in the client's URL.",
        example="443",
    )

    @model_validator(mode="before")
    @classmethod
    def _expand_short_form(cls, value: Any) -> Any:
        if isinstance(value, str):
            raise ValueError(f"{shown(value)} is not possible; write on, off, or a mapping such as {{port: 443}}")  # noqa: TRY004
        return value


class Listener(Base):
    """One or several addresses, their TLS settings, and the routes that are served there."""

    bind: Annotated[list[BindForm], OneOrMany()] = key(
        description="Address or list of addresses: host:port, [v6]:port, unix:/path or {path, mode}. Port 0 means "
        "any free port.",
        example="0.0.0.0:8080",
    )
    pool: Reference | None = key(
        None,
        description="Pool for the HTTP requests that no route matches. Their route is named LISTENER-default. Unset: "
        "such requests get 404.",
        example="app",
    )
    tls: ListenerTls | None = key(None, description="Serve HTTPS (TLS termination). Unset: plain HTTP.")
    trusted_proxies: Annotated[list[Annotated[str, networks("CIDR, unix", _proxy)]], OneOrMany()] = key(
        list,
        description="Networks of proxies whose X-Forwarded-*, Forwarded and X-Real-IP are trusted; `unix` means all "
        "Unix sockets. Empty: these headers are removed, because any client could send them.",
    )
    trusted_for: Annotated[list[Annotated[str, choice("address", "scheme", "host")]], OneOrMany()] = key(
        ["address", "scheme"],
        description="What `trusted_proxies` may report. `address` is required. `host` includes the port, and headers "
        "about the URL such as X-Forwarded-Prefix. List only what your proxy sets or removes itself. These: many "
        "proxies pass on a visitor's X-Forwarded-Host.",
    )
    routes: list[Reference] | None = key(
        None,
        description="Names of the routes that this listener serves. Unset: all routes, or none with "
        "`redirect_to_https`. It is an error if a listener with more access rules names one of them.",
    )
    redirect_to_https: Annotated[int | None, Kind("true, false or a port", _https_port, _HTTPS_PORT_SCHEMA)] = key(
        False,
        description="Redirect requests to the same URL with https, at port 443 or the given port. This spares the "
        "listener's `routes`, and requests that a trusted proxy received over https. false: there may be no HTTPS "
        "listener.",
    )
    half_close: Annotated[str, choice("cancel", "allow")] = key(
        "cancel",
        description="What a client's half-close after a complete request means. cancel: the client is gone, as in "
        "other proxies. allow: the client still reads the response. With TLS, this needs the socket layer.",
    )
    request_id: Annotated[str, choice("keep", "replace")] = key(
        "keep",
        description="What happens to the X-Request-Id of a client. keep: a valid one becomes the id of the request. "
        "replace: each request gets a new id, for backends and logs.",
    )
    ambiguous_path: Annotated[str, choice("reject", "keep")] = key(
        "reject",
        description="What to do with a path that backends may read in several ways, such as /admin%2Fx (see "
        "docs/reference/guards.md). reject: it must pass the access rules of each reading. keep: only the path as it "
        "was sent counts, so other spellings bypass access rules.",
    )
    http10_keepalive: Boolean = key(
        False,
        description="Keep connections of HTTP/1.0 clients open if they ask for it. false: some old proxies forward "
        "this wish blindly, and then hang.",
    )
    http2: Annotated[Http2 | None, OrOff()] = key(
        None,
        description="Let clients use HTTP/2 beside HTTP/1.1. Without TLS, they need prior knowledge. Unset: on with "
        "`tls`, or if a route leads to a pool with `protocol: http2`.",
    )
    http3: Annotated[Http3 | None, OrOff()] = key(
        None,
        description="Let clients use HTTP/3. It needs `tls`, and uses the addresses of `bind` with UDP. Responses "
        "announce it in `Alt-Svc`. Unset: off, because firewalls and containers often let only TCP through.",
    )
    forwarded: Boolean = key(
        False,
        description="Also send the Forwarded header (RFC 7239). false: most backends read X-Forwarded-*.",
    )
    tcp: Tcp | None = key(
        None,
        description="Forward TCP connections instead of HTTP requests. Unset: the listener serves HTTP.",
    )
    udp: Udp | None = key(
        None,
        description="Forward UDP datagrams. Another listener may use the same address for TCP. Unset: the listener "
        "uses TCP.",
    )
    proxy_protocol: Annotated[list[Annotated[str, of("CIDR, or unix", _reporting)]], OneOrMany()] = key(
        list,
        description="Load balancers in front that report the client's address with the PROXY protocol, version 1 or "
        "2. Their connections must begin with it. unix means all peers on a Unix socket. Empty: none.",
        example="10.0.0.0/8",
    )
    allow: Annotated[list[Clients], OneOrMany()] = key(
        list,
        description="IP allowlist: networks whose clients are allowed; `all` means every client, and `unix` those of "
        "Unix sockets. The most specific network in `allow` and `deny` that contains the client decides. Other "
        "clients get 403, unless `allow` is empty. Empty: all clients are allowed.",
    )
    deny: Annotated[list[Clients], OneOrMany()] = key(
        list,
        description="IP denylist: networks whose clients get 403, as in `allow`. Empty: all clients are allowed.",
    )
    rate_limits: Annotated[list[Reference], OneOrMany()] = key(
        list,
        description="Names of limits in `rate_limits` of the file. Empty: no limits.",
    )
    basic_auth: BasicAuth | None = key(
        None,
        description="Basic authentication. Unset: no authentication.",
    )
    forward_auth: Services = key(
        list,
        description="Let other services authenticate requests. All must agree, one after the other. Empty: no "
        "authentication.",
    )
    jwt: Issuers = key(list, description="Accept only valid tokens. Empty: no authentication.")
    oidc: Oidc | None = key(
        None,
        description="Single sign-on with OpenID Connect. Beside `jwt`, it applies to requests without a token. Unset: "
        "no authentication.",
    )
    satisfy: Annotated[str, choice("all", "any")] = key(
        "all",
        description="With any, clients in an allowed network skip the listener's authentication, and all others must "
        "authenticate. all: clients need both an allowed address and authentication.",
    )
    guarded_paths: Annotated[str, choice("refuse")] | None = key(
        None, description="Like `guarded_paths` of a route, for all routes at this listener. Unset: the route's."
    )
    bypasses: Annotated[list[Reference], OneOrMany()] = key(
        list, description="Like `bypasses` of a route, for all routes at this listener. Empty: the route's."
    )
    headers: RouteHeaders = key(
        RouteHeaders,
        description="Changes to headers, before those of the route. They also apply to responses without a route.",
    )
    cors: Cors | None = key(None, description="Origins whose pages may read responses (CORS). Unset: none.")
    compress: Compression | None = key(None, description="Compress responses: on, off or a mapping. Unset: none.")
    error_pages: ErrorPages | None = key(None, description="Pages for errors. Unset: none.")
    access_log: AccessLog | None = key(
        None, description="Where and how requests are logged. Unset: `log.access` of the file."
    )
    limits: ListenerLimits = key(ListenerLimits, description="Limits for what clients may send.")
    timeouts: ListenerTimeouts = key(ListenerTimeouts, description="Time limits for clients.")

    _served: dict[str, None] | None = None  # set by `with_routes`; ordered, and quick to search

    def with_routes(self, shared: list[str], default: str | None) -> Self:
        """Return a copy for a file in which some routes belong to single listeners.

        `shared` has the names of the other routes. `default` is the name of the route to this listener's `pool`.
        """
        served = self.served
        names = [*shared, *(self.routes or ())] if served is None else list(served)
        if default is not None and not self.redirects_the_rest:
            names.append(default)
        copy = self.model_copy()
        copy._served = dict.fromkeys(names)
        return copy

    @property
    def redirects_the_rest(self) -> bool:
        """Whether each request outside `routes` is redirected, because none can arrive over https."""
        return self.redirect_to_https is not None and self.tls is None and not self.trusted_proxies

    @property
    def is_http(self) -> bool:
        return self.tcp is None and self.udp is None

    def effective_http2(self, *, carries_calls: bool) -> Http2 | None:
        """Return None if clients cannot use HTTP/2. `carries_calls` means that a pool of the listener speaks it."""
        if not self.is_http:
            return None
        if "http2" in self.model_fields_set:
            return self.http2
        return Http2() if self.tls is not None or carries_calls else None

    @property
    def served(self) -> Collection[str] | None:
        """The names of the routes that requests to this listener can reach. None means all routes."""
        if not self.is_http:
            return []
        if self._served is not None:
            return self._served
        if self.redirect_to_https is None:
            return self.routes
        if not self.redirects_the_rest:
            return None  # requests over https are not redirected, and may use all routes
        return self.routes or []

    def serves(self, route: str) -> bool:
        served = self.served
        return served is None or route in served
