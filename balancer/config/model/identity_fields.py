"""Where a configuration uses the identity from `jwt` or `oidc`: in fields for backends, conditions and other texts."""

from collections.abc import Iterator, Sequence

import msgspec

from balancer.config.model import Config, Listener, Route, TokenLogins
from balancer.config.model.tokens import token_logins
from balancer.config.model.value_names import named, needs_login


def fields_by_pool(config: Config) -> dict[str, set[str]]:
    """No route to a pool lets clients send these fields."""
    routes = {route.name: route for route in config.routes}
    fields: dict[str, set[str]] = {}
    for listener in config.listeners:
        for route in (routes[name] for name in listener.routes):
            names = set(_fields(listener, route))
            for pool in receiving_pools(listener, route) if names else ():
                fields.setdefault(pool, set()).update(names)
    return fields


def receiving_pools(listener: Listener, route: Route) -> list[str]:
    service = route.forward_auth or listener.forward_auth
    return [*route.answering_pools, *(mirror.pool for mirror in route.mirror), *(service.pools if service else ())]


def _fields(listener: Listener, route: Route) -> Iterator[str]:
    if (logins := token_logins(listener, route)) is None:
        return
    for login in logins.each:
        yield from login.headers
    for headers in (listener.headers, *listener.hosts.values(), route.headers):
        edits = headers.request
        for name, text in (*edits.set.items(), *edits.add.items(), *edits.default.items()):
            if name.lower() != "host" and needs_login(text, listener.maps):
                yield name


def routing_logins(listener: Listener, routes: Sequence[Route]) -> TokenLogins | None:
    """Return the logins of the listener if the conditions of `routes` need its user."""
    own = token_logins(listener, listener)
    is_needed = own and needs_login(msgspec.json.encode([route.match for route in routes]).decode(), listener.maps)
    return own if is_needed else None


def named_claims(config: Config) -> frozenset[str]:
    names = named(msgspec.json.encode(config).decode())
    return frozenset(name.removeprefix("claim.") for name in names if name.startswith("claim."))
