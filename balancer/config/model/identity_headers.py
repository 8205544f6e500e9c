"""The request headers that tell a backend who the user is.

Invariant: a header that any authentication of a configuration supplies is removed from clients' requests on all its
routes. A backend cannot tell by which route, pool or listener a request came.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from balancer.config.model import Config, HeaderEdits, Listener, LookupTable, Route
from balancer.config.model.function_fields import spelling
from balancer.config.model.tokens import all_logins, token_logins
from balancer.config.model.value_names import needed_values

USUAL_HEADERS: Final = frozenset(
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
        *("x-remote-group", "x-webauth-role", "x-user", "x-email", "x-groups"),
    )
)
"""Applications behind oauth2-proxy, Authelia and the like believe these, also if the configuration sets others."""
_CREDENTIALS: Final = frozenset(("authorization", "proxy-authorization", "cookie"))  # backends verify them
_OF_REQUEST: Final = frozenset(
    ("host", "x-request-id", "forwarded", *(f"x-forwarded-{name}" for name in ("for", "proto", "host", "port")))
)


def identity_headers(config: Config) -> frozenset[str]:
    """Return the headers that clients cannot send on any route, in lower case and with `-` for `_`. O(config)."""
    parts: tuple[Listener | Route, ...] = (*config.listeners, *config.routes)
    maps = config.listeners[0].maps if config.listeners else {}  # all listeners have the same tables
    tokens = all_logins(parts)
    services = [service for part in parts if part.forward_auth is not None for service in part.forward_auth.chain]
    edits = [part.headers.request for part in parts]
    edits += [host.request for listener in config.listeners for host in listener.hosts.values()]
    edits += [service.headers for service in services]
    written = [header for each in edits for header in _written(each)]
    written += [each for pool in config.pools if pool.fastcgi is not None for each in pool.fastcgi.params.items()]

    supplied = {name for login in tokens for name in login.headers}
    supplied |= {name for service in services for name in service.copied}
    supplied |= {name for name, text in written if _names_user(text, maps)}
    if any(map(_authenticates, parts)):  # such as a fixed `Remote-User: admin` behind a password
        supplied |= {name for name, text in written if spelling(name) in USUAL_HEADERS and "{header." not in text}
    if not supplied and not tokens:
        return frozenset()
    carriers = {name.removeprefix("header.") for listener in config.listeners for name in listener.token_values}
    own = {spelling(name.removeprefix("HTTP_")) for name in supplied}  # the prefix is that of a FastCGI parameter
    return ((USUAL_HEADERS - carriers) | own) - _CREDENTIALS - _OF_REQUEST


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


def _authenticates(part: Listener | Route) -> bool:
    if part.basic_auth is not None and part.basic_auth.is_on:
        return True
    if part.forward_auth is not None and part.forward_auth.chain:
        return True
    if isinstance(part, Route):
        return part.python is not None
    return part.tls is not None and part.tls.client_ca is not None
