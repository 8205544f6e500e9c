"""Finds the route of a request with the routing table of the workers, and lists the routes that were not chosen.

A table of thousands of routes needs many megabytes, and the supervisor would not give this memory back. So each search
builds small tables, one after the other. The first table with a result decides, because the first matching route wins.
"""

import heapq
import time
from collections.abc import Collection, Iterator, Sequence
from functools import cached_property
from typing import Final

from balancer.config import model
from balancer.diagnosis.explaining.explanation import PassedOver
from balancer.diagnosis.explaining.reasons import Reasons, distance, failures, first_failure, meets
from balancer.diagnosis.explaining.secrecy import Secrecy
from balancer.proxy.gates.route_gates import guards_of
from balancer.routing.case_guards import add_spellings, closed_reading, follow_case, guards_in_any_case, spellings_of
from balancer.routing.condition import Request
from balancer.routing.guards import Guards
from balancer.routing.letter_case import CaseSpellings
from balancer.routing.method_guards import check_unknown_method
from balancer.routing.path_guards import check_readings
from balancer.routing.table import RoutingTable
from balancer.routing.values import RequestValues

SLICE: Final = 16  # routes that are compiled at once; with patterns, this takes about a millisecond
MISSES_MAX: Final = 10  # the limit for listed routes that do not match; with MATCHES_MAX, the list fits on one screen
MATCHES_MAX: Final = 5  # the limit for listed routes that match, but come later or belong to another listener


class RouteSearch:
    """`routes` are the routes that a listener serves, in order. `strict` refuses ambiguous paths. Each method is
    O(routes), and needs memory for SLICE routes.
    """

    def __init__(
        self,
        listener: model.Listener,
        routes: Sequence[model.Route],
        *,
        strict: bool,
        fastcgi_pools: Collection[str] = (),
    ) -> None:
        self._fastcgi_pools = fastcgi_pools
        self._listener = listener
        self._routes = routes
        self._strict = strict

    def find(self, request: RequestValues) -> model.Route | None:
        """Return the first route that matches. Raises ProtocolError, as RoutingTable does."""
        return self._find(request, request.view.address)

    def guards_for(self, request: RequestValues, client: str) -> Guards | None:
        """Like `find`, for another client."""
        route = self._find(request, client)
        return None if route is None else self._guards_of(route)

    def _find(self, request: RequestValues, client: str) -> model.Route | None:
        route = self._first(request, client)
        if route is not None and (others := self._cases.of(request.tested_path)):
            path = follow_case(request, client, self._guards_of(route), others, self._exactly)
            route = self._first(request.with_path(path), client) if path else route
        if route is not None and self._strict and request.unusual_path:
            check_readings(request, client, self._guards_of(route), self._guards_for)
        if route is not None and request.has_unknown_method:
            check_unknown_method(request, client, self._guards_of(route), self._guards_for)
        return route

    def in_maintenance(self, request: RequestValues, route: model.Route, names: Collection[str]) -> str:
        """Return the one of `names` that takes another reading of the request's path, or ""."""
        spellings = spellings_of(self._guards_of(each) for each in self._routes if each.name in names)
        closed = spellings, names.__contains__
        return closed_reading(request, request.view.address, self._guards_of(route), closed, self._exactly)

    def _first(self, request: Request, client: str) -> model.Route | None:
        found = (table.find(request, client) for table in self._tables())
        return next((route for route in found if route is not None), None)

    @cached_property
    def _cases(self) -> CaseSpellings:
        spellings = CaseSpellings()
        for route in _with_pauses(self._routes) if self._strict else ():
            add_spellings(spellings, self._guards_of(route))
        return spellings

    def _guards_for(self, request: Request, client: str) -> Guards | None:
        return guards_in_any_case(request, client, self._cases, self._exactly)

    def _exactly(self, request: Request, client: str) -> Guards | None:
        route = self._first(request, client)
        return None if route is None else self._guards_of(route)

    def _guards_of(self, route: model.Route) -> Guards:
        has_scripts = any(name in self._fastcgi_pools for name in route.answering_pools)
        return guards_of(self._listener, route, has_scripts=has_scripts)

    def allowed_methods(self, request: RequestValues) -> list[bytes]:
        """Return the methods with which a route would take this request, sorted."""
        client = request.view.address
        return sorted({method for table in self._tables() for method in table.allowed_methods(request, client)})

    def passed_over(
        self, request: RequestValues, chosen: model.Route | None, others: Sequence[model.Route], secrecy: Secrecy
    ) -> tuple[list[PassedOver], int]:
        """Return the routes that do not get the request, and the total number of such routes. The list may be
        shortened.

        The routes before `chosen` come first, beginning with the nearest miss. Matching routes follow: those after
        `chosen`, and those in `others`, which are the routes of other listeners.
        """
        routes = self._routes
        place = next((place for place, route in enumerate(routes) if route is chosen), len(routes))

        def how_far(route: model.Route) -> float:
            return sum(distance(failed, request) for failed in failures(route.match, request))

        reasons = Reasons(request, secrecy)
        listed = []
        for route in heapq.nsmallest(MISSES_MAX, _with_pauses(routes[:place]), key=how_far):
            failed = first_failure(route.match, request)
            actual, reason = reasons.actual(failed), reasons.failure(failed)
            listed.append(PassedOver(route=route.name, condition=failed.plain()[0], actual=actual, reason=reason))
        later = "" if chosen is None else f"matches too, but {chosen.name} comes first"
        foreign = f"matches, but this listener does not serve it over {request.view.scheme.decode('ascii')}"
        matches = 0
        for condition, reason, rest in (("order", later, routes[place + 1 :]), ("listener", foreign, others)):
            for route in _with_pauses(rest):
                if meets(route.match, request):
                    matches += 1
                    if matches <= MATCHES_MAX:
                        listed.append(PassedOver(route=route.name, condition=condition, reason=reason))
        return listed, place + matches

    def _tables(self) -> Iterator[RoutingTable[model.Route]]:
        for routes in _slices(self._routes):
            entries = [(match, route) for route in routes for match in guards_of(self._listener, route).spellings()]
            yield RoutingTable(entries)


def _slices(routes: Sequence[model.Route]) -> Iterator[Sequence[model.Route]]:
    """Yield the routes in slices. Between two slices, let the event loop's thread run. Otherwise, that thread would
    wait 5 ms for Python's global lock before each of its callbacks.
    """
    for start in range(0, len(routes), SLICE):
        yield routes[start : start + SLICE]
        time.sleep(0)


def _with_pauses(routes: Sequence[model.Route]) -> Iterator[model.Route]:
    return (route for some in _slices(routes) for route in some)
