"""The request headers that tell a backend who the user is, or what the user may do.

Invariant: a header that a guarded route sets is removed from clients' requests on all routes to the same servers. A
backend cannot tell by which route, pool or listener a request came. Other servers lose only PROXY_HEADERS.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from balancer.config.guarded_paths.entrances import Entrance
from balancer.config.guarded_paths.servers import servers_of
from balancer.config.model import Config, HeaderEdits, Listener, LookupTable, Route
from balancer.config.model.claim_uses import receiving_pools
from balancer.config.model.function_fields import spelling, stays_as_sent
from balancer.config.model.listeners import forward_auth_of
from balancer.config.model.tokens import covers_host, token_logins
from balancer.config.model.value_names import needed_values

PROXY_HEADERS: Final = frozenset(
    (
        *(
            f"{prefix}-{name}"
            for prefix in ("x-forwarded", "x-auth-request")
            for name in ("user", "email", "groups", "preferred-username", "access-token")
        ),
        *(
            f"{prefix}-{name}"
            for prefix in ("remote", "x-remote", "x-webauth")
            for name in ("user", "email", "groups", "name")
        ),
        *(f"x-authentik-{name}" for name in ("username", "email", "groups", "name", "uid", "entitlements")),
        *("x-remote-group", "x-webauth-role"),
    )
)
"""Applications behind oauth2-proxy, Authelia and the like believe these, also if the configuration sets others."""
USUAL_HEADERS: Final = PROXY_HEADERS | {"x-user", "x-email", "x-groups"}
"""Honest clients of other applications send the further ones."""
_CREDENTIALS: Final = frozenset(("authorization", "proxy-authorization", "cookie"))  # backends verify them
_STANDARD: Final = _CREDENTIALS | frozenset(
    [
        "accept",
        "accept-charset",
        "accept-encoding",
        "accept-language",
        "access-control-request-headers",
        "access-control-request-method",
        "baggage",
        "cache-control",
        "content-digest",
        "content-disposition",
        "content-encoding",
        "content-language",
        "content-location",
        "content-md5",
        "content-range",
        "content-type",
        "date",
        "depth",
        "destination",
        "dnt",
        "early-data",
        "expect",
        "from",
        "host",
        "idempotency-key",
        "if",
        "if-match",
        "if-modified-since",
        "if-none-match",
        "if-range",
        "if-unmodified-since",
        "last-event-id",
        "lock-token",
        "max-forwards",
        "origin",
        "overwrite",
        "pragma",
        "prefer",
        "priority",
        "range",
        "referer",
        "timeout",
        "traceparent",
        "tracestate",
        "upgrade-insecure-requests",
        "user-agent",
        "via",
        "x-request-id",
        "x-requested-with",
    ]
)
_OF_PROXIES: Final = frozenset(
    [
        "forwarded",
        "x-forwarded-for",
        "x-forwarded-host",
        "x-forwarded-https",
        "x-forwarded-path",
        "x-forwarded-port",
        "x-forwarded-prefix",
        "x-forwarded-proto",
        "x-forwarded-protocol",
        "x-forwarded-scheme",
        "x-forwarded-server",
        "x-forwarded-ssl",
        "x-forwarded-uri",
        "x-forwarded-url",
        "x-real-ip",
        "x-client-ip",
        "true-client-ip",
        "x-original-host",
        "x-original-url",
        "x-rewrite-url",
        "x-scheme",
        "x-url-scheme",
        "front-end-https",
    ]
)  # they describe the request, and `trusted_proxies` decides about them

type RouteKey = tuple[str, str]  # the names of a listener and of a route


class Reserved(NamedTuple):
    """Names are in lower case, with `-` for `_`."""

    removed: frozenset[str]  # clients cannot send these to backends
    checked: frozenset[str]  # the credentials among them, which the function of the route still gets


def identity_headers(config: Config, guarded: Iterable[tuple[Entrance, set[str]]]) -> dict[RouteKey, Reserved]:
    """`guarded` has each entrance with the names of its guarded routes. O(config)."""
    supplies = _Supplies(config)
    uses = [(each.listener, route, route.name in names) for each, names in guarded for route in each.routes]
    for listener, route, is_guarded in uses:
        supplies.add(listener, route, is_guarded=is_guarded)
    if not supplies.are_any:
        return {}
    return {(listener.name, route.name): supplies.reserved_at(listener, route) for listener, route, _ in uses}


class _Supplies:
    """The headers that routes supply, by server."""

    def __init__(self, config: Config) -> None:
        self._pools = {pool.name: pool for pool in config.pools}
        self._carriers = {name.removeprefix("header.") for each in config.listeners for name in each.token_values}
        self._replaced: dict[object, set[str]] = {}
        self._extended: dict[object, set[str]] = {}  # by `add` and `default`, whose own route keeps a client's value
        self._own: dict[RouteKey, set[str]] = {}
        self._of_logins = set(USUAL_HEADERS)
        self._everywhere: frozenset[str] = frozenset()
        self._results: dict[frozenset[str], frozenset[str]] = {}  # so that routes share equal ones

    @property
    def are_any(self) -> bool:
        return bool(self._everywhere or self._replaced or self._extended)

    def add(self, listener: Listener, route: Route, *, is_guarded: bool) -> None:
        edits = _edits_of(listener, route)
        tokens, service = token_logins(listener, route), forward_auth_of(listener, route)
        pools = [*route.answering_pools, *(mirror.pool for mirror in route.mirror)]
        written = [header for each in edits for header in _written(each)]
        params = (self._pools[name].fastcgi for name in pools)
        scripts = [each for fastcgi in params if fastcgi is not None for each in fastcgi.params.items()]
        names = {name.removeprefix("HTTP_") for name, text in (*written, *scripts) if _names_user(text, listener.maps)}
        names.update(name for login in (tokens.each if tokens else ()) for name in login.headers)
        for each in service.chain if service else ():
            own = {name for name, text in _written(each.headers) if _names_user(text, listener.maps)}
            names.update(name.rpartition(">")[2] for name in each.copy_headers)
            self._add_identity(own, [each.pool or ""], is_login=bool(own))
        self._of_logins.update(map(spelling, names))
        has_identity = bool(names) or tokens is not None
        if is_guarded:
            replaced = {name for each in edits for name in _supplied(each.set)}
            extended = {name for each in edits for name in (*_supplied(each.add), *_supplied(each.default))}
            usual = USUAL_HEADERS.intersection(spelling(name) for name, text in written if "{header." not in text)
            has_identity = has_identity or bool(usual)  # such as a fixed `Remote-User: admin`
            names |= replaced | usual
            self._supply(self._extended, extended, pools)
        self._own[listener.name, route.name] = self._add_identity(names, pools, is_login=has_identity)

    def _add_identity(self, names: set[str], pools: list[str], *, is_login: bool) -> set[str]:
        if is_login:
            self._everywhere = PROXY_HEADERS - self._carriers
            names = names | (USUAL_HEADERS - self._carriers)
        return self._supply(self._replaced, names, pools)

    def _supply(self, by_server: dict[object, set[str]], names: set[str], pools: list[str]) -> set[str]:
        reserved = {name for name in map(spelling, names) if not _is_standard(name)}
        for server in self._servers(pools) if reserved else ():
            by_server.setdefault(server, set()).update(reserved)
        return reserved

    def reserved_at(self, listener: Listener, route: Route) -> Reserved:
        servers = list(self._servers(receiving_pools(listener, route)))
        kept = {spelling(name) for each in _edits_of(listener, route) for name in (*each.add, *each.default)}
        names = self._everywhere.union(
            self._own[listener.name, route.name],
            *(self._replaced.get(server, ()) for server in servers),
            *(self._extended[server] - kept for server in servers if server in self._extended),
        )
        checked = () if route.python is None else filter(stays_as_sent, names - self._of_logins)
        return Reserved(self._results.setdefault(names, names), frozenset(checked))

    def _servers(self, pools: list[str]) -> Iterator[object]:
        for name in pools:
            yield name
            yield from servers_of(self._pools[name])


def _is_standard(name: str) -> bool:
    return name in _STANDARD or name in _OF_PROXIES or name.startswith(("sec-", "grpc-"))


def _edits_of(listener: Listener, route: Route) -> list[HeaderEdits]:
    hosts = route.match.hosts
    by_host = [
        headers.request
        for name, headers in listener.hosts.items()
        if not hosts or any(covers_host(name, host) or covers_host(host, name) for host in hosts)
    ]
    return [listener.headers.request, *by_host, route.headers.request]


def _supplied(headers: Mapping[str, str]) -> Iterator[str]:
    """A header that only passes on the client's own value tells the backend nothing."""
    return (name for name, text in headers.items() if spelling(text) != spelling(f"{{header.{name}}}"))


def replaced_credentials(listener: Listener, route: Route) -> frozenset[str]:
    """Return those of Authorization and Cookie into which the `jwt` or `oidc` of a route writes the user."""
    logins = token_logins(listener, route)
    if logins is None:
        return frozenset()
    names = [name for login in logins.each for name in login.headers]
    for headers in (listener.headers, *listener.hosts.values(), route.headers):
        names += [name for name, text in _written(headers.request) if _names_user(text, listener.maps)]
    return _CREDENTIALS.intersection(map(spelling, names))


def _written(edits: HeaderEdits) -> Iterator[tuple[str, str]]:
    for headers in (edits.set, edits.add, edits.default):
        yield from headers.items()


def _names_user(text: str, maps: Mapping[str, LookupTable]) -> bool:
    names = needed_values(text, maps) if "{" in text else ()
    return any(name == "user" or name.startswith(("claim.", "tls.")) for name in names)
