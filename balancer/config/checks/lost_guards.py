"""Finds access rules that are written but do not apply, so that what they should protect is open.

Invariant: each error names what to write if the page is open on purpose.
"""

from collections.abc import Iterator, Sequence
from http import HTTPStatus
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec.structs import replace

from balancer.config.checks.match import conditions_fit, own_conditions, parts_in, searching_pattern
from balancer.config.checks.tables import foreign_keys
from balancer.config.checks.unreachable_routes import covers, valid_matches
from balancer.config.model.tokens import is_loopback
from balancer.config.model.value_names import named
from balancer.config.reading.source import Path, Source
from balancer.config.schema import addresses
from balancer.config.schema.access import without_off
from balancer.config.schema.file import File
from balancer.config.schema.listeners import Listener
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import shown
from balancer.errors import Problem

SWITCH_OFF: Final = "if the pages are open on purpose, write enabled: false in this route"
_NAMES_MAX: Final = 20  # in a line to write
_PRIVATE_NETWORKS: Final = tuple(
    map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"))
)

type Rules = dict[str, object]  # by key


def _client_rules(part: Listener | Route) -> Rules:
    """Return the settings of `part` that keep some clients out."""
    allowed, password = without_off(part.allow), part.basic_auth
    is_closed = "all" in part.deny and not allowed
    rules: Rules = {
        "allow": ["nobody"] if is_closed else "all" not in allowed and allowed,
        "deny": [entry for entry in without_off(part.deny) if entry != "all"],
        "basic_auth": password is not None and bool(password.file or password.users) and password,
        "forward_auth": [service for service in part.forward_auth if service.pool is not None],
        "jwt": [login for login in part.jwt if login.issuer],
        "oidc": part.oidc is not None and bool(part.oidc.issuer) and part.oidc,
    }
    return {key: value for key, value in rules.items() if value}


def _rules_of(route: Route) -> Rules:
    status = 0 if route.respond is None else route.respond.status
    further: Rules = {
        "rate_limits": not route.exempt and route.rate_limits,
        "python": route.python,
        "respond": HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR,
    }
    return _client_rules(route) | {key: value for key, value in further.items() if value}


def _lacking(rules: Rules, others: Rules) -> list[str]:
    """Return the keys of `rules` that demand more than `others`."""
    return [key for key, value in rules.items() if not _is_met(key, value, others.get(key))]


def _is_met(key: str, value: object, other: object) -> bool:
    if not isinstance(value, list) or not isinstance(other, list):
        return value == other
    fewer, more = (other, value) if key in ("allow", "jwt") else (value, other)
    return all(each in more for each in fewer)


def bypassed_rules(route: Route, cover: Route) -> str:
    """Return the keys of `route` that its requests skip at `cover`, as text, or ""."""
    if cover.respond is not None or cover.redirect is not None:
        return ""
    if route.respond is not None and not route.match.model_fields_set:
        return ""  # it only answers what no other route takes
    return " and ".join(f"`{key}`" for key in _lacking(_rules_of(route), _rules_of(cover)))


def check_lost_guards(file: File, source: Source, problems: Sequence[Problem]) -> list[Problem]:
    """Return `problems` with the errors of this module. Warnings about the conditions of a guard become errors."""
    guards = {index: _rules_of(route) for index, route in enumerate(file.routes) if route.enabled}
    limiting = {index for index, rules in guards.items() if rules.keys() == {"rate_limits"}}
    closing = {index for index, rules in guards.items() if rules} - limiting
    doubts = dict.fromkeys(_doubtful_conditions(closing, file, source))
    # A rate limit keeps nobody out, so its doubts stay warnings.
    warnings = (each for each in (*problems, *_doubtful_conditions(limiting, file, source)) if each not in doubts)
    found = [*warnings, *(replace(each, warning=False) for each in doubts)]
    if source.damaged(("listeners",)) or source.damaged(("routes",)):
        return found
    return [*found, *_served_by_default(file, source), *_unserved(file, source)]


def _doubtful_conditions(guards: set[int], file: File, source: Source) -> Iterator[Problem]:
    """A condition that matches less than it seems leaves pages open: in a guard, and in `not` of a route before one."""
    seen: set[tuple[str, bool]] = set()
    tables: set[str] = set()
    for index, route in enumerate(file.routes[: max(guards, default=-1) + 1]):
        is_guard = index in guards
        for part, place in parts_in(route.match, ("routes", index, "match"), file, seen, negated=not is_guard):
            doubts = [each for each in own_conditions(part, place, source, file) if each.warning]
            yield from doubts or (searching_pattern(part, place, source) if is_guard else ())
            tables.update(name for text in (*part.values, *part.values_regex) for name in named(text))
    for name, table in file.maps.items():
        if f"map.{name}" in tables:
            yield from foreign_keys(table, ("maps", name), source)


def _is_local(listener: Listener) -> bool:
    return all(form.address is None or is_loopback(addresses.bind_address(form.address)[0]) for form in listener.bind)


def _is_public(listener: Listener) -> bool:
    """Whether `listener` binds to a wildcard, or to an address outside of loopback and the private networks."""
    hosts = (ip_address(addresses.bind_address(form.address)[0]) for form in listener.bind if form.address is not None)
    return not all(host.is_loopback or any(host in network for network in _PRIVATE_NETWORKS) for host in hosts)


def _inherited(listener: Listener, route: Route) -> Rules:
    """Return the rules of `listener` on which `route` relies, because it neither lifts, replaces nor repeats them."""
    rules = _client_rules(listener)
    if listener.tls is not None and listener.tls.client_ca is not None and listener.tls.client_auth == "required":
        rules["tls.client_ca"] = listener.tls.client_ca
    ended = set(route.lifted)
    if route.basic_auth is not None:
        ended.add("basic_auth")
    for key, is_given in (("jwt", bool(route.jwt)), ("oidc", route.oidc is not None)):
        if is_given:
            ended.update(("jwt", "oidc") if key in _client_rules(route) else (key,))
    return {key: rules[key] for key in _lacking(rules, _client_rules(route)) if key not in ended}


def _missing_at(public: Listener, guarded: Listener, route: Route) -> str:
    """Return a key of `guarded` that protects `route`, if `public` has no protection of its own in its place."""
    theirs, own = _inherited(guarded, route), _inherited(public, route)
    if _is_local(public) and not _is_local(guarded) and theirs.keys() <= {"deny"}:
        return ""  # bans are for strangers
    if set(_lacking(own, theirs)) - {"deny"}:
        return ""
    is_narrower = (_is_local(guarded) and not _is_local(public)) or (_is_public(public) and not _is_public(guarded))
    is_internal = is_narrower and guarded.redirect_to_https is None
    is_hidden = is_internal and own.keys() | _client_rules(route).keys() <= {"deny"}
    return next(iter(_lacking(theirs, own)), "bind" if is_hidden else "")


def _serves_by_default(listener: Listener, route: Route) -> bool:
    if listener.redirect_to_https is not None and listener.tls is None and "scheme" not in listener.trusted_for:
        return False  # no request arrives over https
    return listener.serves(route.name) and route.name not in (listener.routes or ())


def _served_by_default(file: File, source: Source) -> Iterator[Problem]:
    """Report a listener that serves the routes of a guarded one, only because it does not name its own."""
    routes = {route.name: route for route in file.routes if route.enabled and "respond" not in _rules_of(route)}
    for name, public in file.listeners.items():
        if public.routes is not None and public.redirect_to_https is None:
            continue
        leaks = {
            route.name: (other, key)
            for other, guarded in file.listeners.items()
            for route in map(routes.get, guarded.routes or ())
            if route is not None and not route.match.client and _serves_by_default(public, route)
            if (key := _missing_at(public, guarded, route))
        }
        if leaks:
            route_name, (other, key) = next(iter(leaks.items()))
            problem = (
                f"serves all routes by default, so the route {shown(route_name)} is open here, although listener "
                f"{shown(other)} protects it with `{key}`"
            )
            advice = _own_routes(public, leaks, file, source)
            if key == "bind":  # an address is no guard, so `open_paths` would not follow its pages
                advice += f"; to keep other routes from delivering its pages, give {shown(other)} an `allow`"
            yield source.problem(("listeners", name), f"{problem}; {advice}")


def _own_routes(listener: Listener, leaks: dict[str, tuple[str, str]], file: File, source: Source) -> str:
    if listener.redirect_to_https is not None:  # its `routes` are only those for plain http
        return "write that rule in the route too, or remove redirect_to_https and list the `routes` of this listener"
    shared = (route.name for index, route in enumerate(file.routes) if not source.is_listener_pool(("routes", index)))
    names = [name for name in shared if listener.serves(name) and name not in leaks]
    listed = ", ".join(names[:_NAMES_MAX]) + (", ..." if len(names) > _NAMES_MAX else "")
    leaked = ", ".join(list(leaks)[:_NAMES_MAX])
    advice = f"write routes: [{listed}] here, and add {leaked} only if that is public"
    if not names and listener.pool is None:  # an empty list would be refused
        advice = f"if that is public, write routes: [{leaked}] here, and otherwise remove this listener"
    if file.containers is not None and not file.containers.entry_points:
        advice += "; then name this listener in containers.entry_points"
    return advice


def _unserved(file: File, source: Source) -> Iterator[Problem]:
    """Report a guard that no listener names, while another route serves its pages."""
    listeners = file.listeners.values()
    unserved = [
        (index, route)
        for index, route in enumerate(file.routes)
        if not any(listener.serves(route.name) for listener in listeners) and _rules_of(route)
    ]
    if not unserved or not conditions_fit(file):
        return
    matches = dict(valid_matches(file, source))
    valid = [route for route in file.routes if route.name in matches]
    served = [route for route in valid if any(listener.serves(route.name) for listener in listeners)]
    for index, route in unserved:
        own = matches.get(route.name)
        cover = own and next((each for each in served if covers(matches[each.name], own)), None)
        if cover and (keys := bypassed_rules(route, cover)):
            place: Path = ("routes", index)
            yield source.problem(
                place,
                f"no listener serves this route, so {shown(cover.name)} takes its requests without {keys}; add "
                f"{route.name} to `routes` of the listener; {SWITCH_OFF}",
            )
