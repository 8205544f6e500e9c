"""Translates the labels of all containers into routes and pools.

If the balancer cannot translate all labels of a router, it reports the problem and answers requests to this router with
403. So a login in these labels is never skipped. The requests also cannot fall through to another router that has no
login.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final
from zlib import crc32

import msgspec

from balancer.config import model
from balancer.config.checks.unreachable_routes import covers
from balancer.config.labels.checked import Checker, Parts, Plain
from balancer.config.labels.conditions import Conditions, both
from balancer.config.labels.container import Container
from balancer.config.labels.definitions import Definition, Definitions, LabelProblem
from balancer.config.labels.draft import Draft, Section
from balancer.config.labels.https_sites import HttpsSites, needs_https
from balancer.config.labels.middlewares import CHAIN, apply, kind_of
from balancer.config.labels.options import LabelError, Options
from balancer.config.labels.rules import conditions_of
from balancer.config.labels.services import address_of, pool_of, weight_of, with_traefik_defaults
from balancer.config.model.containers import SUFFIX
from balancer.config.schema import addresses
from balancer.config.schema.scalars import shown
from balancer.config.schema.suggestions import some_of

_CHAINS_MAX: Final = 10
"""The maximum depth of chains inside other chains. This limit also stops a chain that contains itself."""
_ONLY_HTTP: Final = (
    "it answers only http, because another router for its host has `tls`; add `tls=true` if it must answer https, too"
)
_STUB: Final = {"backends": ["127.0.0.1:1"]}  # this address replaces the containers while the settings are checked


class EntryPoint(msgspec.Struct, frozen=True):
    """The properties of a listener that matter for the translation of labels.

    - `proxied`: a proxy in front of the listener may speak https.
    - `redirects`: the listener redirects all http requests to https.
    - `guarded`: the listener's settings that refuse clients. The key of each setting is the route key that would
      override it.
    - `written`: those of these settings whose written form is known. A router may repeat them.
    """

    listener: str
    tls: bool = False
    proxied: bool = False
    redirects: bool = False
    guarded: dict[str, str] = {}
    written: dict[str, Any] = {}


class Surroundings(msgspec.Struct, frozen=True):
    """The parts of the configuration that determine how labels are translated."""

    settings: model.Containers
    entry_points: tuple[EntryPoint, ...]
    pools: frozenset[str] = frozenset()

    @classmethod
    def of(cls, config: model.Config) -> Surroundings:
        points = tuple(
            EntryPoint(
                one.name,
                tls=one.tls is not None,
                proxied=bool(one.trusted_proxies),
                redirects=one.redirect_to_https is not None,
                guarded=_guarded(one),
                written=_repeatable(one),
            )
            for one in config.listeners
        )
        assert config.containers is not None
        return cls(config.containers, points, frozenset(pool.name for pool in config.pools))


def _guarded(listener: model.Listener) -> dict[str, str]:
    if listener.satisfy == "any":
        return dict.fromkeys(("allow", "basic_auth", "forward_auth"), "satisfy: any")
    password = listener.basic_auth  # `allow` and `forward_auth` of a router add to those of the listener
    return {"basic_auth": "basic_auth"} if password is not None and password.is_on else {}


def _repeatable(listener: model.Listener) -> dict[str, Any]:
    """Return the guards of the listener in the form that labels give them. Repeating one of these changes nothing."""
    password = listener.basic_auth
    if listener.satisfy == "any" or password is None or password.file is not None:
        return {}
    return {"basic_auth": {"users": list(password.users), "realm": password.realm}}


class Placed(msgspec.Struct, frozen=True):
    route: model.Route
    listeners: tuple[str, ...]
    container: str = ""


class Router(msgspec.Struct, frozen=True):
    """A router as it is shown to operators.

    `pool` is "" if the router has none, for example because it only redirects.
    """

    name: str
    rule: str
    priority: int
    listeners: tuple[str, ...] = ()
    pool: str = ""


class Translation(msgspec.Struct, frozen=True):
    routers: tuple[Router, ...] = ()
    routes: tuple[Placed, ...] = ()
    pools: tuple[model.Pool, ...] = ()
    maps: dict[str, model.LookupTable] = {}
    problems: tuple[LabelProblem, ...] = ()


class WrittenRouter(msgspec.Struct, frozen=True):
    """A router in two forms: `parts` has its parts of a configuration file, and `plain` has the same parts as
    structures.

    `listeners` has the listeners of each route. `is_closed` means that the router refuses all requests. `container` is
    the container that defines the router.
    """

    router: Router
    parts: Parts
    listeners: Mapping[str, tuple[str, ...]]
    plain: Plain
    is_closed: bool
    container: str


class _Planned(msgspec.Struct, frozen=True):
    """A router before its settings are checked.

    `service` is "" if the router uses a pool of the file, or no pool. `is_closed` means that the router refuses all
    requests, because its labels cannot be used.
    """

    router: Router
    draft: Draft
    definition: Definition
    points: tuple[EntryPoint, ...]
    action: Section
    service: str = ""
    is_closed: bool = False

    @property
    def is_protected(self) -> bool:
        return self.is_closed or self.draft.is_protected


type _Written = tuple[_Planned, Parts, Mapping[str, tuple[str, ...]]]
"""A router, its parts of a configuration file, and the listeners of each route."""


def translate(containers: Iterable[Container], around: Surroundings, checker: Checker) -> Translation:
    """Translate the labels of all containers. `checker` stores results, so only new routers take time: 1 ms each."""
    settings = around.settings
    known = Definitions(containers, settings)
    problems = list(known.problems)
    routers: list[Router] = []
    routes: list[Placed] = []
    pools: dict[str, model.Pool] = {}
    maps: dict[str, model.LookupTable] = {}
    owners: dict[str, WrittenRouter] = {}
    for one in written_routers(known, around, checker, problems):
        routers += [] if one.is_closed else [one.router]
        routes += [Placed(route, one.listeners[route.name], one.container) for route in one.plain.routes]
        pools |= {pool.name: pool for pool in one.plain.pools if pool.name not in around.pools}
        maps |= one.plain.maps
        owners |= {route.name: one for route in one.plain.routes}
    filled = tuple(_filled(pool, known, settings, problems) for pool in pools.values())
    routes = _with_guards_first(routes, owners, problems)
    return Translation(tuple(routers), tuple(routes), filled, maps, tuple(sorted(set(problems))))


def _with_guards_first(
    routes: list[Placed], owners: Mapping[str, WrittenRouter], problems: list[LabelProblem]
) -> list[Placed]:
    """Put a protected route before an open one that would take all its requests to the same pool.

    A file with this order is refused. Labels cannot be, so the access rule wins over the priority.
    """
    ordered: list[Placed] = []
    open_routes: dict[tuple[str, ...], list[Placed]] = {}  # by their pools
    for one in routes:
        route = one.route
        earlier = open_routes.setdefault(tuple(route.answering_pools), [])
        if not (route.allow or route.basic_auth or route.forward_auth):
            earlier += [one] if route.answering_pools else []
            ordered.append(one)
            continue
        rivals = (each for each in earlier if set(each.listeners) >= set(one.listeners))
        cover = next((each for each in rivals if covers(each.route.match, route.match)), None)
        ordered.insert(len(ordered) if cover is None else ordered.index(cover), one)
        if cover is not None:
            owner, other = owners[route.name], owners[cover.route.name].router.name
            text = f"it comes first, or the open router {other} would take all its requests; give it a higher priority"
            problems.append(LabelProblem(owner.container, f"router {owner.router.name}", text))
    return ordered


def written_routers(
    known: Definitions, around: Surroundings, checker: Checker, problems: list[LabelProblem]
) -> Iterator[WrittenRouter]:
    """Yield the routers in order of priority, and add their problems to `problems`."""
    planned: list[_Planned] = []
    for name, router in known.routers.items():
        try:
            planned.append(_plan(name, router, known, around))
            problems += [_problem(router, name, text) for text in planned[-1].draft.omitted]
        except LabelError as error:
            problems.append(_problem(router, name, error))
            planned += _closed(name, router, around)
    planned = _with_https_apart(planned, problems)
    # Among routers with the same priority, Traefik may choose any. Here, routers that refuse some clients come first.
    planned.sort(key=lambda one: (-one.router.priority, not one.is_protected, one.router.name))
    attempts = _attempts(planned)
    written: list[_Written] = []
    for one in planned:
        try:
            written.append((one, *_parts(one, known, attempts.get(one.service, {}))))
        except LabelError as error:
            problems.append(_problem(one.definition, one.router.name, error))
            written += _written_closed(one, known, around)
    checker.prepare([parts for _, parts, _ in written])
    while written:
        one, parts, listeners = written.pop(0)
        try:
            found = checker.plain(parts)
        except LabelError as error:
            if not one.is_closed:
                problems.append(_problem(one.definition, one.router.name, error))
                written[:0] = _written_closed(one, known, around)
            continue
        yield WrittenRouter(one.router, parts, listeners, found, one.is_closed, one.definition.container.name)


def _with_https_apart(planned: Iterable[_Planned], problems: list[LabelProblem]) -> list[_Planned]:
    """If a host has a router with `tls`, stop its unprotected routers without `tls` from answering https.

    A router is unprotected if it refuses no clients. If such a router can then answer only http, `problems` gets a
    message about it.
    """
    rules: dict[str, list[Conditions]] = {}
    found: list[_Planned] = []
    others: list[_Planned] = []
    for one in planned:
        is_open = not (one.is_protected or needs_https(one.definition.settings))
        (others if is_open else found).append(one)
        for point in one.points if needs_https(one.definition.settings) else ():
            if point.tls:
                rules.setdefault(point.listener, []).append(one.draft.match)
    sites = {listener: HttpsSites(each) for listener, each in rules.items()}
    for one in others:
        match, usual = one.draft.match, []
        for point in one.points:
            rest = sites[point.listener].rest_of(match) if point.listener in sites else match
            if rest == match:
                usual.append(point)
                continue
            if rest is not None:
                found.append(_at(one, [point], f"{one.router.name}:{point.listener}", rest))
            if (rest is None or "hosts" in match) and not any(redirect["plain"] for redirect in one.draft.redirects):
                problems.append(_problem(one.definition, one.router.name, _ONLY_HTTP))
        found += [_at(one, usual, one.router.name, match)] if usual or not one.points else []
    return found


def _at(one: _Planned, points: list[EntryPoint], name: str, match: Conditions) -> _Planned:
    """Return a copy of the router `one` with other entry points, another name and other conditions."""
    listeners = tuple(point.listener for point in points)
    router = msgspec.structs.replace(one.router, name=name, listeners=listeners)
    draft = msgspec.structs.replace(one.draft, name=name, match=match)
    return msgspec.structs.replace(one, router=router, draft=draft, points=tuple(points))


def _closed(name: str, definition: Definition, around: Surroundings) -> list[_Planned]:
    """Return a router that answers with 403 in place of the router `name`, whose labels cannot be used.

    Returns an empty list if the rule of that router cannot be read, or if no listener serves it.
    """
    options = Options(definition.settings)
    known = around.settings.entry_points
    listeners = {known[name] for name in options.words("entrypoints") or known if name in known}
    points = tuple(point for point in around.entry_points if point.listener in listeners)
    rule = options.text("rule")
    try:
        draft = Draft(name, conditions_of(rule))
        router = Router(name, rule, options.number("priority") or len(rule))
    except LabelError:
        return []
    return [_Planned(router, draft, definition, points, {"respond": {"status": 403}}, is_closed=True)] if points else []


def _written_closed(one: _Planned, known: Definitions, around: Surroundings) -> list[_Written]:
    closed = _closed(one.router.name, one.definition, around)
    return [(each, *_parts(each, known, {})) for each in closed]


def _problem(router: Definition, name: str, error: LabelError | str) -> LabelProblem:
    return LabelProblem(router.container.name, f"router {name}", str(error))


def _plan(name: str, definition: Definition, known: Definitions, around: Surroundings) -> _Planned:
    """Read the labels of the router `name`."""
    options = Options(definition.settings)
    rule = options.text("rule")
    options.ignore("rulesyntax")
    priority = options.number("priority") or len(rule)
    points = _entry_points(options, around, secure=needs_https(definition.settings))
    service = options.text("service")
    draft = Draft(name, conditions_of(rule))
    if not options.boolean("observability.accesslogs", default=True):
        draft.route["access_log"] = "off"
    options.below("observability")
    for middleware in options.words("middlewares"):
        _apply(draft, middleware, definition, known)
    options.finish()
    draft.report_client()
    _keep_guards(draft, points)
    bare, _, source = service.partition("@")
    action: Section = {"pool": bare + SUFFIX}
    if source == "file":
        if bare not in around.pools:
            raise LabelError(f"the file has no pool {shown(bare)}")
        action, bare = {"pool": bare}, ""
    elif service == "noop@internal" or (source == "internal" and _only_redirects(draft, points)):
        action, bare = {"respond": {"status": 418}}, ""
    elif service == "ping@internal":
        action, bare = {"respond": {"body": "OK"}}, ""
    elif source == "internal":
        raise LabelError(f"there is no service {shown(service)} here; `balancer status` shows the state")
    elif source not in ("", "docker"):
        raise LabelError(f"there is no service {shown(service)} here")
    elif not bare:
        raise LabelError("the container has several services; name one in the label `service` of the router")
    elif bare not in known.services:
        raise LabelError(f"there is no service {shown(bare)}")
    router = Router(name, rule, priority, tuple(point.listener for point in points), action.get("pool", ""))
    return _Planned(router, draft, definition, points, action, bare)


def _only_redirects(draft: Draft, points: Iterable[EntryPoint]) -> bool:
    """Whether the router redirects all of its requests to https, and so needs no service."""
    return any(redirect["plain"] for redirect in draft.redirects) and not any(
        each.tls or each.proxied for each in points
    )


def _keep_guards(draft: Draft, points: Iterable[EntryPoint]) -> None:
    """Raise LabelError if the router would override an access restriction of its listener.

    In Traefik, both settings apply, because a router adds its middlewares to those of its entry point.
    """
    for point in points:
        for key, setting in point.guarded.items():
            if key in draft.route and draft.route[key] != point.written.get(key):
                raise LabelError(
                    f"the listener {point.listener} has `{setting}`, which `{key}` of this router would change; remove "
                    "one of the two"
                )


def _entry_points(options: Options, around: Surroundings, *, secure: bool) -> tuple[EntryPoint, ...]:
    """Return the listeners of a router. `secure` means that the router answers only https."""
    by_listener = {point.listener: point for point in around.entry_points}
    known = around.settings.entry_points
    names = options.words("entrypoints") or list(known)
    unknown = [name for name in names if name not in known]
    if unknown:
        there = some_of(known) or "none"
        raise LabelError(f"there is no entry point {shown(unknown[0])}; `containers.entry_points` has: {there}")
    listeners = dict.fromkeys(known[name] for name in names)
    points = [by_listener[listener] for listener in listeners if listener in by_listener]
    options.boolean("tls")  # raises LabelError if the value is not a boolean
    tls = Options(options.below("tls"))
    if tls.text("options").partition("@")[0] not in ("", "default"):
        raise LabelError("tls.options is not read from labels; write the settings in `tls` of a listener")
    if secure:
        points = [point for point in points if point.tls]
        if not points:
            raise LabelError(f"it needs https, and no listener of {', '.join(names)} has `tls`")
    return tuple(points)


def _apply(draft: Draft, name: str, router: Definition, known: Definitions, depth: int = 0) -> None:
    """Apply the middleware `name`, or all middlewares of a chain."""
    if depth > _CHAINS_MAX:
        raise LabelError(f"the chain {shown(name)} contains itself, or more than {_CHAINS_MAX} chains")
    settings = known.middleware(name, router)
    kind, options = kind_of(name, settings)
    bare, at, source = name.partition("@")
    if kind != CHAIN:
        # The suffix `/file` avoids name clashes, because labels cannot define such a name.
        apply(draft, f"{bare}/file" if source == "file" else bare, settings)
        return
    for inner in options.words("middlewares"):
        _apply(draft, inner if "@" in inner else f"{inner}{at}{source}", router, known, depth + 1)
    options.finish()


def _attempts(planned: Iterable[_Planned]) -> dict[str, Section]:
    """Return the retry settings of each service. If several routers have such settings, the highest number of attempts
    counts.
    """
    found: dict[str, Section] = {}
    for one in planned:
        if one.draft.retry.get("attempts", 0) > found.get(one.service, {}).get("attempts", 0):
            found[one.service] = one.draft.retry
    return found


def _parts(one: _Planned, known: Definitions, retry: Section) -> tuple[Parts, Mapping[str, tuple[str, ...]]]:
    """Return the parts of a router for a configuration file, and the listeners of each route."""
    routes, listeners = _routes(one)
    pools: dict[str, Any] = {**one.draft.sections.get("pools", {})}
    if not any("pool" in route for route in routes):
        pass  # the router only redirects
    elif one.service:
        settings = pool_of(known.services[one.service].settings)
        if any("loadbalancer.server.weight" in member.settings for member in known.members[one.service]):
            settings.setdefault("strategy", "weighted")
        settings |= {**_STUB, **({"retry": retry} if retry else {})}
        pools[one.service + SUFFIX] = with_traefik_defaults(settings) if known.has_traefik_defaults else settings
    else:
        pools[one.action["pool"]] = _STUB
    return {**one.draft.sections, "routes": routes, "pools": pools}, listeners


def _route_name(name: str) -> str:
    """Return the route name for the router `name`. If the name is not valid, change it and add a checksum."""
    try:
        return addresses.name(name + SUFFIX)
    except ValueError:
        return f"router-{crc32(name.encode()):08x}{SUFFIX}"


def _routes(one: _Planned) -> tuple[list[Section], dict[str, tuple[str, ...]]]:
    """Return the routes of a router for a configuration file, and the listeners of each route. Redirects come first."""
    routes: list[Section] = []
    listeners: dict[str, tuple[str, ...]] = {}
    points = [point for point in one.points if point.tls or point.proxied or not point.redirects]

    def add(name: str, route: Section, places: Iterable[EntryPoint]) -> None:
        routes.append({**route, "name": _route_name(name)})
        listeners[_route_name(name)] = tuple(place.listener for place in places)

    secure = points
    for number, redirect in enumerate(one.draft.redirects, start=1):
        plain = redirect["plain"]
        places = [point for point in points if not plain or not point.tls]
        match = both(one.draft.match, redirect["match"])
        if plain:
            secure = [point for point in points if point.tls or point.proxied]
            if any(point.proxied for point in places):
                match = both(match, {"values": {"{scheme}": "http"}})
        if places:
            route = {key: value for key, value in redirect.items() if key != "plain"}
            add(f"{one.router.name}:{number}", {**route, "match": match}, places)
    if secure or not routes:
        for number, route in enumerate(one.draft.rewritten()):
            name = f"{one.router.name}:path{number}" if number else one.router.name
            add(name, {**route, **one.action}, secure)
    return routes, listeners


def _filled(
    pool: model.Pool, known: Definitions, settings: model.Containers, problems: list[LabelProblem]
) -> model.Pool:
    """Return `pool` with its containers as backends. Containers without a usable address are added to `problems`."""
    name = pool.name.removesuffix(SUFFIX)
    if name not in known.members:
        return pool  # this pool belongs to a login service and already has its address
    backends: dict[str, model.Backend] = {}
    for member in known.members[name]:
        container = member.container
        if container.state != "running":
            continue
        try:
            host, port, problem = address_of(container, member.settings, settings)
            weight = weight_of(member.settings)
        except LabelError as error:
            problems.append(LabelProblem(container.name, f"service {name}", str(error)))
            continue
        if problem:
            problems.append(LabelProblem(container.name, f"service {name}", problem))
        backends[container.name] = model.Backend(
            name=container.name, host=host, port=port, weight=weight, uid=container.id
        )
    return msgspec.structs.replace(pool, backends=tuple(backends.values()))
