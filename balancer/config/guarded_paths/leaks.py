"""Finds the open routes that deliver a guarded path to its pool, and closes these paths.

For a guard and an open route with the same pool, the search makes example requests of their conditions. A leak is a
pair of requests that arrive at the pool alike: one is routed to the guard, and a stranger's to the open route. So an
exception before a guard, such as an open /healthz, is no leak: that request never is routed to the guard.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from http import HTTPStatus
from itertools import islice, product
from typing import Final, NamedTuple

from msgspec.structs import replace

from balancer.config import model
from balancer.config.guarded_paths import probes
from balancer.config.guarded_paths.entrances import OPEN, Demand, Entrance, Guard, Ways, admits, entrances_of, is_answer
from balancer.config.guarded_paths.probes import UNNAMED, Branch, Probe
from balancer.config.guarded_paths.rewrites import Move, as_requested, moves_of
from balancer.config.guarded_paths.route_index import RouteIndex
from balancer.config.guarded_paths.servers import twins_of
from balancer.config.model.tokens import covers_host

PROBES_MAX: Final = 200_000  # a few seconds; after them, each remaining pair of a guard and an open route is a leak
_EXCEPTIONS_MAX: Final = 32  # of one refusal; it closes the further ones too
_REFUSAL: Final = model.RespondAction(status=HTTPStatus.FORBIDDEN.value, body="Forbidden\n")
_HEALTH_CHECK: Final = re.compile(
    r"/_?(?:health(?:z|y|[-_]?check)?(?:/|$)|(?:livez?|readyz?|liveness|readiness|ping|up)/?$)"
)

type IsChosen = Callable[[model.Listener, model.Route], bool]
"""Whether the operator has put a route at a listener by name. Its own pages are then meant to be there."""


class Leak(NamedTuple):
    """At `listener`, `route` delivers what `guard` protects at `guarded_at`. `requests` accepts those requests."""

    listener: model.Listener
    route: model.Route
    guarded_at: model.Listener
    guard: Guard
    target: str  # the pool or directory, in words
    missing: list[str]  # keys of the access rules that the route lacks
    example: Probe | None  # None if the search has reached PROBES_MAX
    requests: model.Match
    is_of_all_paths: bool = False  # the guard names no path, so `requests` may be all that `route` serves
    of_guarded_hosts: model.Match | None = None  # the part of these for its hosts, if the backend sees the difference

    @property
    def spares_other_hosts(self) -> bool:
        """Unless the file asks for it, the guard of a whole host must not end all other sites of its pool."""
        return self.of_guarded_hosts is not None and not self.is_refused

    @property
    def is_refused(self) -> bool:
        """Whether the file asks to close it."""
        return "refuse" in (self.route.guarded_paths, self.listener.guarded_paths)


class _Delivery(NamedTuple):
    """One way of a route to a pool. `hosts` are the guarded hosts that it can reach, or () for all."""

    route: model.Route
    move: Move
    hosts: tuple[str, ...]
    beginnings: set[str]


def find_leaks(config: model.Config, is_chosen: IsChosen) -> list[Leak]:
    """O(routes), plus the pairs of a guard and an open route whose pools, hosts and paths overlap."""
    entrances = entrances_of(config)
    if not any(entrance.may_have_guards for entrance in entrances):
        return []
    alike: dict[object, list[Entrance]] = {}  # such as the listeners for http and https
    for entrance in entrances:
        listener = entrance.listener
        chosen = tuple(is_chosen(listener, route) for route in entrance.routes)
        key = tuple(entrance.ways.items()), entrance.inherited, listener.bypasses, chosen
        alike.setdefault(key, []).append(entrance)
    guards = [(first, guard) for first, *_ in alike.values() for guard in first.guards()]
    search = _Search(config, is_chosen)
    leaks = []
    for group in alike.values():
        for leak in search.at(group[0], guards):
            is_at_one = leak.guarded_at is leak.listener
            for listener in (each.listener for each in group):
                leaks.append(leak._replace(listener=listener, guarded_at=listener if is_at_one else leak.guarded_at))
    return leaks


class _Search:
    def __init__(self, config: model.Config, is_chosen: IsChosen) -> None:
        self._is_chosen = is_chosen
        self._sent_hosts = {pool.name: pool.host for pool in config.pools if pool.host not in ("keep", "backend")}
        self._hiding_hosts = {pool.name for pool in config.pools if pool.host != "keep"}
        self._twins = twins_of(config.pools)
        self._probes_left = PROBES_MAX

    def at(self, entrance: Entrance, guards: list[tuple[Entrance, Guard]]) -> Iterator[Leak]:
        by_target: dict[str, list[tuple[Entrance, Guard]]] = {}
        for guarded, guard in guards:
            for target in self._targets(guard.route, with_mirrors=False):
                by_target.setdefault(target, []).append((guarded, guard))
        routes: dict[str, list[model.Route]] = {}
        for route in entrance.routes:
            for target in self._targets(route, with_mirrors=True):
                routes.setdefault(target, []).append(route)
        for target in sorted(by_target.keys() & routes.keys()):
            yield from self._to(target, entrance, routes[target], by_target[target])

    def _targets(self, route: model.Route, *, with_mirrors: bool) -> set[str]:
        action = route.action
        if is_answer(route) and route.python is None:
            return set()
        pools = route.answering_pools
        if with_mirrors:
            pools += [mirror.pool for mirror in route.mirror]
        if not isinstance(action, model.FilesAction):
            return set(map(self._target, pools))
        return {f"directory {action.root}", *(self._target(pool) for pool in pools if pool != action.php)}

    def _target(self, pool: str) -> str:
        return f"the servers of pool `{self._twins[pool]}`" if pool in self._twins else f"pool `{pool}`"

    def _are_apart(self, guarded: model.Route, route: model.Route, target: str) -> bool:
        """Whether the routes share only a pool for errors, or ask the servers for different sites."""
        if all(each.fallback is not None and self._is_only_fallback(each, target) for each in (guarded, route)):
            return True
        own, other = _written_host(guarded), _written_host(route)
        return bool(own and other) and own != other and "{" not in own + other

    def _is_only_fallback(self, route: model.Route, target: str) -> bool:
        return target not in self._targets(replace(route, fallback=None), with_mirrors=True)

    def _to(
        self, target: str, entrance: Entrance, routes: list[model.Route], guards: list[tuple[Entrance, Guard]]
    ) -> Iterator[Leak]:
        """Routes with the same access rules share an index, so a guard skips those that are no weaker at once."""
        by_ways: dict[Ways, list[model.Route]] = {}
        for route in routes:
            by_ways.setdefault(entrance.ways[route.name], []).append(route)
        by_demand: dict[Demand, list[int]] = {}
        for position, (guarded, guard) in enumerate(guards):
            for demand in _known_demands(guarded, guard):
                by_demand.setdefault(demand, []).append(position)
        for ways, alike in by_ways.items():
            rarest = (
                min((by_demand.get(each, ()) for each in way), key=len, default=range(len(guards))) for way in ways
            )
            related = (guards[position] for position in sorted(set().union(*rarest)))
            stricter = [(*each, keys) for each in related if (keys := _missing(*each, entrance, ways))]
            deliveries = [each for route in alike for each in self._deliveries(route)] if stricter else []
            index = RouteIndex((each.hosts, each.beginnings) for each in deliveries)
            for guarded, guard, missing in stricter:
                hosts, beginnings = probes.hosts_of(guard.match), probes.beginnings_of(guard.match)
                for move in moves_of(guard.route.rewrite):
                    for position in index.overlapping(hosts, move.beginnings(beginnings)):
                        pair = _Pair(guarded, guard, move, entrance, deliveries[position])
                        if pair.is_decided_by_order() or self._is_meant(pair):
                            continue
                        if not self._are_apart(guard.route, pair.delivery.route, target):
                            yield from self._leak(pair, target, missing)

    def _deliveries(self, route: model.Route) -> Iterator[_Delivery]:
        hosts = probes.hosts_of(route.match)
        sent = [host] if (host := _written_host(route)) else []
        sent += [self._sent_hosts[pool] for pool in route.answering_pools if pool in self._sent_hosts]
        if hosts:
            hosts += tuple(host.lower().partition(":")[0] for host in sent if "{" not in host)
        beginnings = probes.beginnings_of(route.match)
        return (_Delivery(route, move, hosts, move.beginnings(beginnings)) for move in moves_of(route.rewrite))

    def _is_meant(self, pair: _Pair) -> bool:
        listener, route, guard = pair.entrance.listener, pair.delivery.route, pair.guard
        if guard.name in route.bypasses or guard.name in listener.bypasses:
            return True
        return guard.name == route.name and self._is_chosen(listener, route)

    def _leak(self, pair: _Pair, target: str, missing: list[str]) -> Iterator[Leak]:
        route = pair.delivery.route
        leak = Leak(
            pair.entrance.listener, route, pair.guarded.listener, pair.guard, target, missing, None, model.Match()
        )
        if self._probes_left <= 0:
            yield leak
            return
        for guarded, stranger in pair.probes():
            self._probes_left -= 1
            if pair.leaks(guarded, stranger):
                is_of_all = pair.guards_all_paths(guarded)
                is_of_site = is_of_all and bool(probes.hosts_of(pair.guard.match)) and self._passes_hosts(pair)
                yield leak._replace(
                    example=stranger,
                    requests=pair.requests(stranger),
                    is_of_all_paths=is_of_all,
                    of_guarded_hosts=pair.requests(stranger, keeps_hosts=True) if is_of_site else None,
                )
                return
            if self._probes_left <= 0:
                yield leak
                return

    def _passes_hosts(self, pair: _Pair) -> bool:
        """Whether a backend gets the hosts of both routes, and so can serve different sites."""
        return not pair.delivery.hosts and not any(
            isinstance(route.action, model.FilesAction)
            or _written_host(route)
            or self._hiding_hosts.intersection(route.answering_pools)
            for route in (pair.guard.route, pair.delivery.route)
        )


def _written_host(route: model.Route) -> str:
    """Return the Host that `headers` sends in place of the client's, or ""."""
    written = (value.lower() for name, value in route.headers.request.set.items() if name.lower() == "host")
    return next((value for value in written if value not in ("{host}", "{header.host}")), "")


def _known_demands(guarded: Entrance, guard: Guard) -> frozenset[Demand]:
    return frozenset().union(*guard.ways, *guarded.inherited)


def _missing(guarded: Entrance, guard: Guard, entrance: Entrance, ways: Ways) -> list[str]:
    """Return the keys of the guard that a route with `ways` lacks. With a rule of its own, or one that only its
    listener has, the route is not open.
    """
    of_listener = frozenset().union(*entrance.inherited).difference(*guarded.inherited)
    known = _known_demands(guarded, guard) - of_listener
    for way in ways:
        if way <= known and not admits(guard.ways, way):
            return sorted({key for key, _ in guard.ways[0] - way})
    return []


class _Pair(NamedTuple):
    """A guard and an open route, each with its listener and with one of its rewrites."""

    guarded: Entrance
    guard: Guard
    move: Move
    entrance: Entrance
    delivery: _Delivery

    def is_decided_by_order(self) -> bool:
        """Whether both routes compete for the same URLs at both listeners, so that each URL has only one route."""
        guard, route = self.guard, self.delivery.route
        if not (self.move.keeps_path and self.delivery.move.keeps_path):
            return False
        if guard.networks:
            compete = guard.is_sealed and self.entrance is self.guarded
        else:
            compete = self.entrance.ways.get(guard.name) == guard.ways and route.name in self.guarded.ways
        hosts = probes.hosts_of(route.match)
        return compete and hosts == self.delivery.hosts and (bool(hosts) or not probes.hosts_of(guard.match))

    def probes(self) -> Iterator[tuple[Probe, Probe]]:
        """Yield requests for the guard, each with one for the open route that arrives at the pool alike."""
        for mine, theirs in product(probes.branches(self.guard.match), probes.branches(self.delivery.route.match)):
            if theirs.networks:
                continue
            tests_methods = self.guarded.tests_methods or self.entrance.tests_methods
            methods = (*mine.methods, *theirs.methods) or ("GET", "POST", "DELETE")[: 3 if tests_methods else 1]
            facts = mine.facts | theirs.facts
            for (path, open_path), (host, open_host), method in product(
                self._paths(mine, theirs), self._hosts(mine, theirs), methods
            ):
                yield Probe(host, path, method, mine.facts), Probe(open_host, open_path, method, facts)

    def _hosts(self, mine: Branch, theirs: Branch) -> list[tuple[str, str]]:
        guarded = self.guarded.example_hosts(mine.hosts)
        if not theirs.hosts:
            return [(host, other) for host in guarded for other in (*self.entrance.example_hosts(()), host)]
        named = self.entrance.example_hosts(theirs.hosts)
        shared = [host for host in (*guarded, *named) if _is_among(host, mine.hosts) and _is_among(host, theirs.hosts)]
        sent = self.delivery.hosts[len(probes.hosts_of(self.delivery.route.match)) :]
        renamed = [(host, named[0]) for host in sent if mine.hosts and _is_among(host, mine.hosts)]
        return [*((host, host) for host in dict.fromkeys(shared)), *renamed]

    def _paths(self, mine: Branch, theirs: Branch) -> list[tuple[str, str]]:
        move, other = self.move, self.delivery.move
        paths = [*self.guarded.example_paths(self.guard.route, mine, move.old), *move.examples]
        open_paths = [*self.entrance.example_paths(self.delivery.route, theirs, other.old), *other.examples]
        own_targets = [*filter(None, map(move.target, paths)), f"{move.new}/{UNNAMED}"]
        open_targets = [*filter(None, map(other.target, open_paths)), f"{other.new}/{UNNAMED}"]
        targets = [*own_targets, *open_targets]
        for directories, names in ((own_targets, open_targets), (open_targets, own_targets)):  # such as /app and *.php
            below = [each.removesuffix(f"/{UNNAMED}") for each in directories if each.endswith(UNNAMED)]
            named = [name for name in names if not name.endswith(UNNAMED)]
            ends = dict.fromkeys(name[at:] for name in named for at, sign in enumerate(name) if sign == "/")
            targets += [directory + end for directory in below if directory for end in ends]
        return [
            (path, open_path)
            for target in dict.fromkeys(targets)
            for path in _sources(move, target, paths)
            if probes.may_accept(self.guard.match, path)
            for open_path in _sources(other, target, open_paths)
        ]

    def leaks(self, guarded: Probe, stranger: Probe) -> bool:
        route, guard = self.delivery.route, self.guard
        if not probes.accepts(route.match, stranger):
            path = stranger.path
            stranger = stranger._replace(path=path[:-1] if path.endswith("/") else f"{path}/")
            if self.is_same_url(guarded, stranger) or not probes.accepts(route.match, stranger):
                return False
        if self.entrance.route_for(stranger) is not route or self._is_guard_itself(stranger):
            return False
        if self._is_health_check(stranger.path) and self.guards_all_paths(guarded):
            return False
        if self.guarded is self.entrance and guarded.path == stranger.path:
            guarded = guarded._replace(facts=stranger.facts)  # an earlier route that asks for a header is an exception
        visitors = [guarded, *(guarded._replace(networks=frozenset((each,))) for each in guard.networks)]
        return any(
            probes.accepts(guard.match, each) and self.guarded.route_for(each) is guard.route for each in visitors
        )

    def guards_all_paths(self, guarded: Probe) -> bool:
        """Whether the guard also takes a request like `guarded` whose path nobody names."""
        return probes.accepts(self.guard.match, guarded._replace(path=f"/{UNNAMED}", networks=self.guard.networks))

    def _is_health_check(self, path: str) -> bool:
        """Its route is an exception from the guard of a whole site, even at another listener or after the guard."""
        move = self.delivery.move
        paths = (path, move.new) if move.is_fixed else (move.target(path) or "",)
        return any(map(_HEALTH_CHECK.search, paths))

    def is_same_url(self, guarded: Probe, stranger: Probe) -> bool:
        """At one listener, the routing itself decides about a last slash."""
        same_path = guarded.path.removesuffix("/") == stranger.path.removesuffix("/")
        return self.guarded is self.entrance and guarded.host == stranger.host and same_path

    def _is_guard_itself(self, stranger: Probe) -> bool:
        """A stranger who reaches a route of `match.client` at its own listener uses a part that it does not guard."""
        is_same = self.guarded is self.entrance and self.guard.route is self.delivery.route
        return is_same and probes.accepts(self.guard.match, stranger)

    def requests(self, example: Probe, *, keeps_hosts: bool = False) -> model.Match:
        match = probes.for_any_client(self.guard.match)
        match = replace(match, none=(*match.none, *islice(self._exceptions(), _EXCEPTIONS_MAX)))
        if not keeps_hosts and (not _is_among(example.host, probes.hosts_of(match)) or not self.delivery.hosts):
            match = probes.for_any_host(match)
        return as_requested(match, self.move, self.delivery.move, example.path)

    def _exceptions(self) -> Iterator[model.Match]:
        """Yield the conditions of the open routes before the guard that serve the same pages to all its hosts."""
        guard, hosts = self.guard.route, probes.hosts_of(self.guard.match) or ("*",)
        for route in self.guarded.earlier(guard):
            match = replace(route.match, hosts=())
            is_alike = (route.action, route.rewrite) == (guard.action, guard.rewrite)
            is_open = self.guarded.ways[route.name] == OPEN and not probes.networks_in(match)
            if is_alike and is_open and not match.none and all(_is_among(host, route.match.hosts) for host in hosts):
                yield match


def _is_among(host: str, hosts: Collection[str]) -> bool:
    return not hosts or any(covers_host(each, host) for each in hosts)


def _sources(move: Move, target: str, examples: Iterable[str]) -> list[str]:
    candidates = examples if move.is_fixed else filter(None, (move.source(target),))
    return [path for path in candidates if move.target(path) == target]


def with_refusals(config: model.Config, leaks: Iterable[Leak]) -> model.Config:
    """Put a route before each open one that answers the requests of its leaks with 403."""
    by_route: dict[str, dict[str, list[model.Match]]] = {}
    for leak in leaks:
        requests = by_route.setdefault(leak.route.name, {}).setdefault(leak.listener.name, [])
        closed = (leak.spares_other_hosts and leak.of_guarded_hosts) or leak.requests
        requests += [] if closed in requests else [closed]
    if not by_route:
        return config
    taken = {route.name for route in config.routes}
    routes: list[model.Route] = []
    refusals: dict[str, dict[str, str]] = {}  # by listener, and by the open route
    for route in config.routes:
        for listener, requests in by_route.get(route.name, {}).items():
            name = f"{route.name}-guarded-at-{listener}"
            while name in taken:
                name += "_"
            taken.add(name)
            refusals.setdefault(listener, {})[route.name] = name
            match = replace(route.match, any=(tuple(requests), *route.match.any))
            routes.append(model.Route(name=name, match=match, action=_REFUSAL))
        routes.append(route)
    listeners = tuple(_serving(each, refusals.get(each.name, {})) for each in config.listeners)
    return replace(config, listeners=listeners, routes=tuple(routes))


def _serving(listener: model.Listener, refusals: Mapping[str, str]) -> model.Listener:
    def extended(names: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(each for name in names for each in (refusals.get(name), name) if each is not None)

    return replace(listener, routes=extended(listener.routes), plain_routes=extended(listener.plain_routes))
