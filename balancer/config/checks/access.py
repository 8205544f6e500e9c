"""Checks of networks and passwords."""

from collections.abc import Iterator
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_network

from balancer.config.checks.tokens import logins_of
from balancer.config.model.network_lists import FILE, is_file
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.access import OFF, without_off
from balancer.config.schema.file import File
from balancer.config.schema.listeners import Listener
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import shown
from balancer.errors import Problem

_WORDS = ("all", "unix")
_ENTRIES_SHOWN = 8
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
        yield from _beside_listeners(route, file, place, source)
        yield from _passwords(route, place, source)
        if route.satisfy == "any":
            yield from _skipped_service(route, file, place, source)
            for listener in file.listeners.values():
                if listener.serves(route.name):
                    yield from _one_is_enough(route, listener, place, source)
                    break


def _networks(part: Listener | Route, place: Path, source: Source) -> Iterator[Problem]:
    """Report networks that are both allowed and denied, and routes whose network settings refuse every client."""
    allowed = {network: index for index, network in enumerate(part.allow) if network != OFF}
    for index, network in enumerate(part.deny):
        other = allowed.get(network)
        if other is not None:
            line = source.line((*place, "allow", other), seen_from=place)
            yield source.problem(
                (*place, "deny", index), f"{network} is also allowed in {line}; keep it in one of the two lists"
            )
    if "all" in part.deny and not without_off(part.allow) and isinstance(part, Route):
        yield source.problem(
            (*place, "deny"), "no client may use this route; add `allow` with the networks that may", warning=True
        )


def _beside_listeners(route: Route, file: File, place: Path, source: Source) -> Iterator[Problem]:
    """Report entries of a route's `allow` whose clients never arrive, because each of its listeners refuses them."""
    if not route.allow and "deny" not in route.model_fields_set:
        return
    listeners = {name: each for name, each in file.listeners.items() if each.serves(route.name)}
    if not listeners or not route.enabled or source.damaged(place) or source.damaged(("listeners",)):
        return
    first = shown(next(iter(listeners)))
    if not route.allow and not route.deny and any(each.deny for each in listeners.values()):
        message = "has no effect without `allow`; to admit the clients that the listener denies, write deny: off"
        yield source.problem((*place, "deny"), message, warning=True)
    for entry in without_off(route.allow):
        if "allow" not in route.lifted and all(_is_outside(entry, each, route) for each in listeners.values()):
            message = (
                f"{entry} is not in the `allow` of listener {first}, and clients must pass both lists; add it there, "
                f"or write allow: {_with_off(route.allow)} to use only the list of this route"
            )
            # The route only refuses more, and the last release would not accept a shared text with `off`.
            yield source.problem((*place, "allow", KEY), message, may_be_stored=True)
            return
        # Only a warning, because a new ban must never keep a file from loading.
        if "deny" not in route.lifted and all(_is_banned(entry, each) for each in listeners.values()):
            message = (
                f"{entry} is in the `deny` of listener {first}, so it stays refused; to lift that list here, write "
                f"deny: {_with_off(route.deny)}"
            )
            yield source.problem((*place, "allow", KEY), message, warning=True)
            return


def _with_off(entries: list[str]) -> str:
    if len(entries) > _ENTRIES_SHOWN:
        return f"[{OFF}, ...]"
    written = [f"{{file: {entry.removeprefix(FILE)}}}" if is_file(entry) else entry for entry in entries]
    quoted = [f'"{entry}"' if ":" in entry and not entry.startswith("{") else entry for entry in written]
    return f"[{', '.join((OFF, *quoted))}]" if entries else OFF


def _is_outside(entry: str, listener: Listener, route: Route) -> bool:
    """Whether it is certain that the allowlist of `listener` admits no client of `entry`."""
    if not listener.allow:
        return "all" in listener.deny and "deny" not in route.lifted
    if "all" in listener.allow or entry in listener.allow or is_file(entry):
        return False
    if entry == "unix":
        return True
    others = [each for each in listener.allow if each != "unix"]
    return not any(is_file(each) or _network(each).overlaps(_network(entry)) for each in others)


def _is_banned(entry: str, listener: Listener) -> bool:
    """Whether `entry` lies in a denied network to which `listener` makes no exception."""
    if entry in _WORDS or is_file(entry):
        return entry != "all" and entry in listener.deny
    own = _network(entry)
    bans = [ban.prefixlen for ban in _overlapping(listener.deny, own) if ban.prefixlen <= own.prefixlen]
    return bool(bans) and all(each.prefixlen < max(bans) for each in _overlapping(listener.allow, own))


def _overlapping(entries: list[str], network: IPv4Network | IPv6Network) -> Iterator[IPv4Network | IPv6Network]:
    networks = (_network(entry) for entry in entries if entry not in _WORDS and not is_file(entry))
    return (each for each in networks if each.overlaps(network))


@lru_cache(maxsize=_NETWORKS_REMEMBERED)
def _network(text: str) -> IPv4Network | IPv6Network:
    return ip_network(text, strict=False)


def _passwords(part: Listener | Route, place: Path, source: Source) -> Iterator[Problem]:
    """Report `basic_auth` without users, because it would not ask any client for a password."""
    login, spot = part.basic_auth, (*place, "basic_auth")
    if login is None or login.file is not None or login.users or source.damaged(spot) or source.written(spot):
        return
    yield source.problem(spot, "has no users; add the file that `htpasswd` writes, such as file: ./users, or write off")


def _skipped_service(route: Route, file: File, place: Path, source: Source) -> Iterator[Problem]:
    """`satisfy: any` skips all logins. A route that has one of its own may not mean the listener's service too."""
    has_own_login = route.basic_auth or route.jwt or route.oidc or route.forward_auth
    if not has_own_login or "forward_auth" in route.lifted or not route.enabled or source.damaged(place):
        return
    for name, listener in file.listeners.items():
        asks_service = any(service.pool is not None for service in listener.forward_auth)
        if asks_service and listener.satisfy != "any" and listener.serves(route.name):
            lifting = "begin its `forward_auth` with off" if route.forward_auth else "add forward_auth: off"
            message = (
                f"allowed clients would also skip the `forward_auth` of listener {shown(name)}; remove this, or "
                f"{lifting} to use only the logins of this route"
            )
            yield source.problem((*place, "satisfy", KEY), message, may_be_stored=True)
            return


def _one_is_enough(part: Listener | Route, listener: Listener, place: Path, source: Source) -> Iterator[Problem]:
    """Warn if `satisfy: any` has no effect, because there are no allowed networks or no login."""
    networks = without_off(part.allow) if part.allow else listener.allow
    login = has_login(part, listener)
    missing = "a login (basic_auth, forward_auth, jwt or oidc)" if not login else "" if networks else "allowed networks"
    if missing and not source.damaged(place):
        message = f"has no effect without {missing}; add what is missing, or remove this"
        yield source.problem((*place, "satisfy", KEY), message, warning=True)


def has_login(part: Listener | Route, listener: Listener) -> bool:
    """Whether clients need a login for `part`, which is `listener` or one of its routes. `off` means no login."""
    password = part.basic_auth or listener.basic_auth
    is_lifted = isinstance(part, Route) and "forward_auth" in part.lifted
    services = [*part.forward_auth, *(() if is_lifted else listener.forward_auth)]
    by_password = password is not None and bool(password.file or password.users)
    return by_password or any(service.pool is not None for service in services) or bool(logins_of(part, listener))
