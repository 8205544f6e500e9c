"""Checks of networks and passwords."""

from collections.abc import Iterator
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_network

from balancer.config.checks.tokens import logins_of
from balancer.config.model.network_lists import FILE, is_file
from balancer.config.model.value_names import named
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.listeners import Listener
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import shown
from balancer.errors import Problem

_WORDS = ("all", "unix")
_NETWORKS_REMEMBERED = 4096  # each route is compared with the same bans


def check_access(file: File, source: Source) -> Iterator[Problem]:
    for name, listener in file.listeners.items():
        place: Path = ("listeners", name)
        yield from _networks(listener, place, source)
        yield from _passwords(listener, place, source)
        if listener.satisfy == "any":
            yield from _one_is_enough(listener, listener, place, source)
    for index, route in enumerate(file.routes):
        place = ("routes", index)
        yield from _networks(route, place, source)
        yield from _ended_allow(route, file, place, source)
        yield from _ended_bans(route, file, place, source)
        yield from _passwords(route, place, source)
        if route.satisfy == "any":
            for listener in file.listeners.values():
                if listener.serves(route.name):
                    yield from _one_is_enough(route, listener, place, source)
                    break
    yield from _invented(file, source)


def _networks(part: Listener | Route, place: Path, source: Source) -> Iterator[Problem]:
    """Report networks that are both allowed and denied, and routes whose network settings refuse every client."""
    allowed = {network: index for index, network in enumerate(part.allow)}
    for index, network in enumerate(part.deny):
        other = allowed.get(network)
        if other is not None:
            line = source.line((*place, "allow", other), seen_from=place)
            yield source.problem(
                (*place, "deny", index), f"{network} is also allowed in {line}; keep it in one of the two lists"
            )
    if "all" in part.deny and not part.allow and isinstance(part, Route) and part.satisfy != "any":
        yield source.problem(
            (*place, "deny"), "no client may use this route; add `allow` with the networks that may", warning=True
        )


def _ended_allow(route: Route, file: File, place: Path, source: Source) -> Iterator[Problem]:
    """Warn if a route's `deny`, which looks stricter, admits the clients that its listener refuses."""
    if not route.deny or route.allow or "all" in route.deny or source.damaged((*place, "allow")):
        return
    for name, listener in file.listeners.items():
        if not listener.is_http or not listener.serves(route.name) or not listener.allow or "all" in listener.allow:
            continue
        if (route.satisfy or listener.satisfy) != "any" or not has_login(route, listener):
            message = (
                f"replaces the `allow` of listener {shown(name)}, so all other clients may use this route; repeat "
                "that `allow` here, or write allow: all"
            )
            yield source.problem((*place, "deny", KEY), message, warning=True)
            return


def _ended_bans(route: Route, file: File, place: Path, source: Source) -> Iterator[Problem]:
    """Warn if a route's lists admit clients that its listener denies. `allow: all` and `deny: []` ask for that."""
    is_deliberate = "all" in route.allow or ("deny" in route.model_fields_set and not route.deny)
    if is_deliberate or not (route.allow or route.deny) or source.damaged(place):
        return
    key, advice = "deny", "here, or write allow: all"
    if route.allow:
        key, advice = "allow", "to its `deny`"
    if not route.deny:
        advice += ", or write deny: []"
    for name, listener in file.listeners.items():
        if not listener.is_http or not listener.serves(route.name):
            continue
        if ban := next((ban for ban in listener.deny if _lifts(route, ban)), None):
            entry = f"{{file: {ban.removeprefix(FILE)}}}" if is_file(ban) else ban
            message = (
                f"replaces the `deny` of listener {shown(name)}, so its banned clients may use this route; add "
                f"{entry} {advice}"
            )
            yield source.problem((*place, key, KEY), message, warning=True)


def _lifts(route: Route, ban: str) -> bool:
    """Whether the route may admit a client that it would refuse with `ban` in its own `deny`."""
    if ban in _WORDS or ban in route.deny or ban in route.allow:
        return False
    if not route.allow:
        return "all" not in route.deny
    return any(_may_surround(allowed, ban) for allowed in route.allow if allowed not in _WORDS)


def _may_surround(allowed: str, ban: str) -> bool:
    """The smaller network decides, so one that is allowed inside a ban is an exception anyway."""
    if is_file(allowed):
        return True
    outer = _network(allowed)
    if is_file(ban):
        return outer.num_addresses > 1
    inner = _network(ban)
    return inner.prefixlen > outer.prefixlen and inner.network_address in outer


@lru_cache(maxsize=_NETWORKS_REMEMBERED)
def _network(text: str) -> IPv4Network | IPv6Network:
    return ip_network(text, strict=False)


def _passwords(part: Listener | Route, place: Path, source: Source) -> Iterator[Problem]:
    """Report `basic_auth` without users, because it would not ask any client for a password."""
    login, spot = part.basic_auth, (*place, "basic_auth")
    if login is None or login.file is not None or login.users or source.damaged(spot) or source.written(spot):
        return
    yield source.problem(spot, "has no users; add the file that `htpasswd` writes, such as file: ./users, or write off")


def _one_is_enough(part: Listener | Route, listener: Listener, place: Path, source: Source) -> Iterator[Problem]:
    """Warn if `satisfy: any` has no effect, because there are no allowed networks or no login."""
    networks = part.allow if part.allow or part.deny else listener.allow
    login = has_login(part, listener)
    missing = "a login (basic_auth, forward_auth, jwt or oidc)" if not login else "" if networks else "allowed networks"
    if missing and not source.damaged(place):
        message = f"has no effect without {missing}; add what is missing, or remove this"
        yield source.problem((*place, "satisfy", KEY), message, warning=True)


def has_login(part: Listener | Route, listener: Listener) -> bool:
    """Whether clients need a login for `part`, which is `listener` or one of its routes. `off` means no login."""
    password, services = part.basic_auth or listener.basic_auth, part.forward_auth or listener.forward_auth
    by_password = password is not None and bool(password.file or password.users)
    return by_password or any(service.pool is not None for service in services) or bool(logins_of(part, listener))


def _invented(file: File, source: Source) -> Iterator[Problem]:
    """Warn if a route without a login sends `{user}` to backends. Clients of such a route can forge the name.

    Listeners with trusted proxies get no warning: such a proxy may have checked the name.
    """
    of_routes = [(route, list(_with_user(route, ("routes", index)))) for index, route in enumerate(file.routes)]
    with_user = [(route, own) for route, own in of_routes if own]
    warned: set[Path] = set()
    for name, listener in file.listeners.items():
        if listener.trusted_proxies:
            continue
        of_listener = list(_with_user(listener, ("listeners", name)))
        for route, own in of_routes if of_listener else with_user:
            served = route.enabled and listener.serves(route.name)
            places = [place for place in (*of_listener, *own) if place not in warned]
            if not places or not served or route.respond or route.redirect or has_login(route, listener):
                continue
            warned.update(places)
            for place in places:
                yield source.problem(
                    place,
                    f"clients can invent this name at route {shown(route.name)}, because it has no login; add one "
                    "(basic_auth, forward_auth, jwt or oidc), or remove this field",
                    warning=True,
                )


def _with_user(part: Listener | Route, place: Path) -> Iterator[Path]:
    request = part.headers.request
    for key, fields in (("set", request.set), ("add", request.add), ("default", request.default)):
        for name, text in fields.items():
            if "user" in named(text):
                yield (*place, "headers", "request", key, name)
