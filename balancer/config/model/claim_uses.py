"""Where a configuration uses the user and the claims from `jwt` or `oidc`: in conditions, and in other texts."""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple, replace

from balancer.config.model import Config, Listener, Route, TokenLogins
from balancer.config.model.listeners import forward_auth_of
from balancer.config.model.tokens import token_logins
from balancer.config.model.value_names import named, needed_values, needs_login

_NUMBERS: Final = frozenset((bool, int, float))
NO_ROUTE: Final = "-"


def receiving_pools(listener: Listener, route: Route) -> list[str]:
    service = forward_auth_of(listener, route)
    return [*route.answering_pools, *(mirror.pool for mirror in route.mirror), *(service.pools if service else ())]


def routing_logins(listener: Listener, routes: Sequence[Route]) -> TokenLogins | None:
    """Return the logins of the listener if the conditions of `routes` need its user."""
    own = token_logins(listener, listener)
    if own and any(needs_login(text, listener.maps) for text in _templates([route.match for route in routes])):
        return own
    return None


def named_claims(config: Config) -> frozenset[str]:
    return _claims(name for text in _templates(config) for name in named(text))


def claims_by_route(config: Config) -> dict[tuple[str, str], frozenset[str]]:
    """Return the claims that texts need from a session, by the names of listener and route.

    The conditions of all routes count for each. Otherwise a session without the claim could slip past an earlier route.
    """
    routes = {route.name: route for route in config.routes}
    pools = {pool.name: pool for pool in config.pools}
    claims: dict[tuple[str, str], frozenset[str]] = {}
    for listener in config.listeners:
        served = [routes[name] for name in (*listener.routes, *listener.plain_routes)]
        conditions = [route.match for route in served]
        shared = _claims_in((replace(listener, maps={}), conditions, config.tracing), listener)
        claims[listener.name, NO_ROUTE] = shared
        for route in served:
            used = [pools.get(name) for name in receiving_pools(listener, route)]
            claims[listener.name, route.name] = shared | _claims_in((route, used), listener)
    return {place: names for place, names in claims.items() if names}


def _claims_in(settings: object, listener: Listener) -> frozenset[str]:
    return _claims(needed_values(" ".join(_templates(settings)), listener.maps))


def _templates(settings: object) -> set[str]:
    """Return the texts that may have placeholders. All fields are visited, so that a new one cannot be forgotten."""
    texts = set()
    parts = [settings]
    for part in filter(None, parts):  # the list grows
        if type(part) in _NUMBERS:  # most parts; this is faster than failing each test below
            continue
        if isinstance(part, str):
            if "{" in part:
                texts.add(part)
        elif isinstance(part, Struct):
            parts += astuple(part)
        elif isinstance(part, dict):
            parts += part.keys()
            parts += part.values()
        elif isinstance(part, (tuple, list, set, frozenset)):
            parts += part
    return texts


def _claims(names: Iterable[str]) -> frozenset[str]:
    return frozenset(name.removeprefix("claim.") for name in names if name.startswith("claim."))
