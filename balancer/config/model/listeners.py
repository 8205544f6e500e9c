"""Listeners: their addresses, TLS settings, limits and timeouts, as plain structures."""

from typing import Literal

from balancer.config.model.access import BasicAuth
from balancer.config.model.access_log import AccessLog
from balancer.config.model.acme import Acme
from balancer.config.model.base import Struct
from balancer.config.model.compression import Compression
from balancer.config.model.cors import Cors
from balancer.config.model.errors import ErrorPages
from balancer.config.model.forward_auth import ForwardAuth
from balancer.config.model.headers import RouteHeaders
from balancer.config.model.rate_limits import RateLimit
from balancer.config.model.routes import Route
from balancer.config.model.tables import LookupTable
from balancer.config.model.tcp import Tcp
from balancer.config.model.tokens import Jwt, Oidc, TokenLogins, token_logins
from balancer.config.model.udp import Udp

LoginSettings = TokenLogins | BasicAuth | ForwardAuth


class Bind(Struct, frozen=True, kw_only=True):
    """One address to listen on: a host and port of TCP or `udp`, or the path of a Unix socket with its file mode.

    `floats` means that the host is a floating address, which this machine has only at times.
    """

    host: str = ""
    port: int = 0
    path: str = ""
    mode: int = 0o666
    udp: bool = False
    floats: bool = False

    @property
    def text(self) -> str:
        """The address as in the file: `host:port`, `[v6]:port` or `unix:/path`."""
        if self.path:
            return f"unix:{self.path}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Certificate(Struct, frozen=True, kw_only=True):
    """The paths of a certificate with its chain, and of its key. The daemon orders `automatic` certificates."""

    cert: str
    key: str
    automatic: bool = False


class ListenerTls(Struct, frozen=True, kw_only=True):
    """TLS for clients. If a client sends an unknown server name, it gets the first certificate."""

    certificates: tuple[Certificate, ...] = ()
    acme: Acme | None = None
    min_version: Literal["1.2", "1.3"] = "1.2"
    client_ca: str | None = None
    client_auth: Literal["required", "optional"] = "required"
    passthrough: dict[str, str] = {}  # the pools for connections that are not decrypted, by server name
    alpn: tuple[str, ...] = ("http/1.1",)  # the protocols that clients can choose in the handshake


class ListenerLimits(Struct, frozen=True, kw_only=True):
    """Limits for what a client may send or occupy."""

    head_bytes: int = 64 * 1024
    header_count: int = 100
    uri_bytes: int = 8 * 1024
    max_body: int | None = None
    max_connections: int | None = None
    max_connections_per_client: int | None = None
    max_requests_per_connection: int = 10_000
    extra_methods: tuple[str, ...] = ()  # known in addition to METHODS


class ListenerTimeouts(Struct, frozen=True, kw_only=True):
    """Time limits for clients. `head` limits the total time for the head of a request, so it stops clients that send
    one byte at a time (slowloris). The other timeouts limit the time without progress.
    """

    head: float = 10.0
    body_idle: float = 30.0
    keepalive_idle: float = 75.0
    send: float = 60.0


class Http2(Struct, frozen=True, kw_only=True):
    """The limits of each HTTP/2 connection of a client."""

    max_streams: int = 100  # requests at the same time
    max_age: float | None = 3600.0  # after this many seconds, a connection accepts no further requests


class Http3(Http2, frozen=True, kw_only=True):
    """The same limits for HTTP/3, and its public port."""

    port: int | None = None


class Listener(Struct, frozen=True, kw_only=True):
    """One or several addresses with their TLS settings, limits and routes."""

    name: str
    bind: tuple[Bind, ...]
    tls: ListenerTls | None = None
    trusted_proxies: tuple[str, ...] = ()  # CIDRs, and "unix" for connections by Unix sockets
    trusted_for: tuple[str, ...] = ("address", "scheme")  # what these proxies may report
    # The names of the routes that this listener serves, in the order of the file. If the listener has no list in the
    # file, it serves all routes. A listener that only redirects to https serves none.
    routes: tuple[str, ...] = ()
    redirect_to_https: int | None = None  # the port for redirects from http to https; None means that http is served
    plain_routes: tuple[str, ...] = ()  # the routes that are served over http in spite of `redirect_to_https`
    half_close: Literal["cancel", "allow"] = "cancel"
    ambiguous_path: Literal["reject", "keep"] = "reject"
    request_id: Literal["keep", "replace"] = "keep"
    http10_keepalive: bool = False
    http2: Http2 | None = None  # None means that clients cannot use HTTP/2
    http3: Http3 | None = None
    forwarded: bool = False  # whether to send the field Forwarded (RFC 7239)
    tcp: Tcp | None = None
    udp: Udp | None = None
    proxy_protocol: tuple[str, ...] = ()  # networks and "unix", as in `trusted_proxies`
    allow: tuple[str, ...] = ()
    deny: tuple[str, ...] = ()
    rate_limits: tuple[RateLimit, ...] = ()
    basic_auth: BasicAuth | None = None
    forward_auth: ForwardAuth | None = None
    jwt: Jwt | None = None
    oidc: Oidc | None = None
    token_values: tuple[str, ...] = ()  # values with tokens for one of its routes, such as header.authorization
    satisfy: Literal["all", "any"] = "all"
    guarded_paths: Literal["refuse"] | None = None  # as in `Route`, for all its routes
    bypasses: tuple[str, ...] = ()
    headers: RouteHeaders = RouteHeaders()  # applied before the header changes of the route
    hosts: dict[str, RouteHeaders] = {}  # changes for single hosts, applied after `headers`
    maps: dict[str, LookupTable] = {}
    cors: Cors | None = None
    compress: Compression | None = None
    error_pages: ErrorPages | None = None
    access_log: AccessLog | None = None
    limits: ListenerLimits = ListenerLimits()
    timeouts: ListenerTimeouts = ListenerTimeouts()

    @property
    def is_http(self) -> bool:
        return self.tcp is None and self.udp is None


def forward_auth_of(listener: Listener, route: Route) -> ForwardAuth | None:
    """Return the services that must agree to a request: those of the listener, and then those of the route."""
    inherited = None if "forward_auth" in route.lifted else listener.forward_auth
    own = route.forward_auth
    services = own.after(inherited) if own is not None and inherited is not None else own or inherited
    return services if services is not None and services.pool is not None else None


def logins_of(listener: Listener, route: Route) -> list[LoginSettings]:
    """Return the logins that are on for a route, in the order in which they are checked."""
    password = route.basic_auth or listener.basic_auth
    possible: list[LoginSettings | None] = [
        token_logins(listener, route),
        password if password is not None and password.is_on else None,
        forward_auth_of(listener, route),
    ]
    return [login for login in possible if login is not None]
