"""The ways into a configuration: each listener with its routes in order, and what each route demands there."""

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import islice, product, takewhile
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from balancer.config import model
from balancer.config.guarded_paths import probes
from balancer.config.guarded_paths.probes import UNNAMED, Branch, Probe
from balancer.config.guarded_paths.route_index import RouteIndex
from balancer.config.model.access_rules import AddressLists, access_rules
from balancer.config.model.listeners import LoginSettings

type Demand = tuple[str, object]  # the key in the file, and what it asks for
type Ways = tuple[frozenset[Demand], ...]
"""A visitor gets in who meets all demands of one way. Only `satisfy: any` gives a second one."""

OPEN: Final[Ways] = (frozenset(),)
_SPARED_MAX: Final = 32
_PLAIN: Final = model.Route(name="", action=model.PoolAction(pool=""))
_EVERYTHING: Final = model.Match()


class Guard(NamedTuple):
    """`route` serves the requests of `match` only to some visitors.

    `name` is that of the route, or of the earlier one that refuses the others. `networks` are those in `match.client`,
    of which one admits a visitor.
    """

    name: str
    route: model.Route
    match: model.Match
    ways: Ways
    networks: frozenset[str] = frozenset()
    is_sealed: bool = False  # the next route answers the same requests of all other clients


class Entrance:
    """A listener with the routes that it serves over one scheme."""

    def __init__(self, listener: model.Listener, routes: Sequence[model.Route]) -> None:
        self.listener = listener
        self.routes = routes
        self._routed: dict[Probe, model.Route | None] = {}
        self.inherited = _ways(listener, _PLAIN)
        self.ways = {route.name: _ways(listener, route) if _has_rules(route) else self.inherited for route in routes}

    @cached_property
    def _index(self) -> RouteIndex:
        return RouteIndex((probes.hosts_of(route.match), probes.beginnings_of(route.match)) for route in self.routes)

    def route_for(self, probe: Probe) -> model.Route | None:
        if probe not in self._routed:
            candidates = (self.routes[position] for position in self._index.for_request(probe.host, probe.path))
            self._routed[probe] = next((route for route in candidates if probes.accepts(route.match, probe)), None)
        return self._routed[probe]

    @cached_property
    def _spared_hosts(self) -> list[str]:
        """A route may refuse all hosts but these, which then reach the later routes without `hosts`."""
        refusals = (route for route in self.routes if route.match.none and not route.answering_pools)
        return [host for route in refusals for part in route.match.none for host in probes.hosts_of(part)]

    def example_hosts(self, hosts: Iterable[str]) -> list[str]:
        return [host.replace("*", UNNAMED) for host in hosts or (UNNAMED, *self._spared_hosts)]

    def of_hosts(self, hosts: Iterable[str]) -> list[model.Route]:
        return [self.routes[position] for position in self._index.overlapping(hosts, ("",))]

    def earlier(self, route: model.Route) -> list[model.Route]:
        """Return the routes that may take requests of `route`."""
        overlapping = self._index.overlapping(probes.hosts_of(route.match), probes.beginnings_of(route.match))
        return list(takewhile(lambda each: each is not route, (self.routes[position] for position in overlapping)))

    def example_paths(self, route: model.Route, branch: Branch, directory: str = "") -> list[str]:
        """The paths that earlier routes leave out by `not` may be the only ones that reach `route`."""
        parts = [part for each in self.earlier(route) for part in each.match.none] if self._has_exceptions else []
        spared = (path for part in parts for each in probes.branches(part) for path in each.paths)
        return [*(branch.paths or (f"{directory}/{UNNAMED}",)), *islice(spared, _SPARED_MAX)]

    @cached_property
    def _has_exceptions(self) -> bool:
        return any(route.match.none for route in self.routes)

    @cached_property
    def tests_methods(self) -> bool:
        return any(probes.names_methods(route.match) for route in self.routes)

    @property
    def may_have_guards(self) -> bool:
        return any(self.ways[each.name] != OPEN or probes.networks_in(each.match) for each in self.routes)

    def guards(self) -> list[Guard]:
        guarded = (route for route in self.routes if self.ways[route.name] != OPEN)
        return [*(self._guard(route) for route in guarded), *self.client_guards()]

    def _guard(self, route: model.Route) -> Guard:
        branches = probes.branches(route.match) if probes.networks_in(route.match) else ()
        networks = frozenset().union(*(each.networks for each in branches))
        return Guard(route.name, route, route.match, self.ways[route.name], networks)

    def client_guards(self) -> Iterator[Guard]:
        """Yield the routes that only some networks reach, while strangers get a fixed answer or meet an access rule."""
        for position, route in enumerate(self.routes):
            match = route.match
            if not (match.client or match.any or match.none) or not (networks := probes.networks_in(match)):
                continue
            if self._admits_only(networks, route, match):
                following = self.routes[position + 1 : position + 2]
                is_sealed = any(is_answer(each) and each.match == replace(match, client=()) for each in following)
                yield self._client_guard(route.name, route, _EVERYTHING, networks)._replace(is_sealed=is_sealed)
            elif any(map(probes.networks_in, match.none)):  # it leaves these networks to later routes
                only = probes.for_any_client(match)
                for later in self._index.overlapping(probes.hosts_of(only), probes.beginnings_of(only)):
                    other = self.routes[later]
                    if later > position and self._admits_only(networks, other, both(other.match, only)):
                        yield self._client_guard(route.name, other, only, networks)

    def _client_guard(self, name: str, route: model.Route, only: model.Match, networks: set[str]) -> Guard:
        demand = "match", frozenset(networks)
        ways = tuple(way | {demand} for way in self.ways[route.name])
        return Guard(name, route, both(route.match, only), ways, frozenset(networks))

    def _admits_only(self, networks: set[str], route: model.Route, match: model.Match) -> bool:
        """Whether one of `networks` gets a request of `match` to `route`, for which a stranger is stopped."""
        if is_answer(route):
            return False
        for branch in probes.branches(match):
            examples = self.example_hosts(branch.hosts), self.example_paths(route, branch), branch.methods or ("GET",)
            for host, path, method in product(*examples):
                stranger = Probe(host, path, method, branch.facts)
                other = self.route_for(stranger)
                is_stopped = other is None or is_answer(other) or self._demands_more(other, route)
                insiders = (stranger._replace(networks=frozenset((each,))) for each in networks)
                if is_stopped and any(self.route_for(each) is route for each in insiders):
                    return True
        return False

    def _demands_more(self, route: model.Route, other: model.Route) -> bool:
        return not all(admits(self.ways[route.name], way) for way in self.ways[other.name])


def entrances_of(config: model.Config) -> list[Entrance]:
    routes = {route.name: route for route in config.routes}
    if any(each.tls is not None and each.tls.client_ca is not None for each in config.listeners):
        routes = {
            name: replace(route, match=probes.with_certificate_as_network(route.match))
            for name, route in routes.items()
        }
    entrances = []
    for listener in config.listeners:
        lists = dict.fromkeys((listener.routes, listener.plain_routes)) if listener.is_http else {}
        entrances += [Entrance(listener, [routes[name] for name in names]) for names in lists if names]
    return entrances


def admits(ways: Ways, met: frozenset[Demand]) -> bool:
    return any(way <= met for way in ways)


def both(match: model.Match, other: model.Match) -> model.Match:
    return match if other == _EVERYTHING else replace(match, any=(*match.any, (other,)))


def is_answer(route: model.Route) -> bool:
    return isinstance(route.action, model.RespondAction | model.RedirectAction)


def _has_rules(route: model.Route) -> bool:
    logins = route.basic_auth, route.forward_auth, route.jwt, route.oidc, route.python
    return any(logins) or bool(route.allow or route.deny or route.lifted or route.satisfy)


def _ways(listener: model.Listener, route: model.Route) -> Ways:
    rules = access_rules(listener, route)
    always = set(_of_lists(rules.required))
    tls = listener.tls
    if tls is not None and tls.client_ca is not None and tls.client_auth == "required":
        always.add(("tls.client_ca", tls.client_ca))
    if route.python is not None:
        always.add(("python", (route.python.file, route.python.name)))
    by_login = frozenset((*always, *_of_logins(rules.logins)))
    if not rules.sufficient:
        return (by_login,)
    by_address = frozenset((*always, *_of_lists(rules.sufficient), *_of_logins(rules.kept_logins)))
    return (by_address,) if by_address <= by_login else (by_login, by_address)


def _of_lists(lists: list[AddressLists]) -> Iterator[Demand]:
    narrow = (each for each in lists if not each.admits_strangers and "0.0.0.0/0" not in each.allow)
    return (("allow", frozenset(each.allow)) for each in narrow)


def _of_logins(logins: list[LoginSettings]) -> Iterator[Demand]:
    for login in logins:
        if isinstance(login, model.BasicAuth):
            yield "basic_auth", (login.file, frozenset(login.users))
        elif isinstance(login, model.ForwardAuth):
            yield from (("forward_auth", msgspec.json.encode(service.question)) for service in login.chain)
        else:
            yield "oidc" if login.oidc is not None else "jwt", msgspec.json.encode(login)
