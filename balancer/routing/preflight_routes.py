"""Finds the route of the request that a CORS preflight announces, if routes test header fields.

A preflight has the method of the later request and the names of its fields, but not their values. So the later request
may match several routes. A route that only may match answers the preflight only if its `cors` permits the request.

Invariant: the choice decides only which `cors` answers the preflight. The later request is routed as any other.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from functools import cached_property
from operator import attrgetter
from typing import Final, NamedTuple, cast

from msgspec.structs import replace

from balancer.config.model import Cors, Match
from balancer.protocols.http1.message import RequestHead
from balancer.routing.condition import Request
from balancer.routing.cors import PreflightFields, requested_fields, requested_method
from balancer.routing.match import compile_match, parts_of
from balancer.routing.named_parts import compile_value_pattern, fields_have, fields_match
from balancer.routing.values import RequestValues

# Most preflights announce Content-Type. The libraries of gRPC-Web announce a field of their own, which implies a type.
_GRPC_WEB: Final = b"x-grpc-web"
_GRPC_WEB_TYPES: Final = [b"application/grpc-web" + end for end in (b"", b"+proto", b"+json", b"-text", b"-text+proto")]


class _Matches(IntEnum):
    NO = 0
    MAYBE = 1
    YES = 2


class _Later(NamedTuple):
    """The later request. `request` has the values of the fields that are not `announced`, such as Origin."""

    request: Request
    client: str
    announced: frozenset[bytes]
    is_routed: bool  # whether a route matches without the announced fields


class _FieldTest:
    def __init__(self, name: str, value: str, *, is_pattern: bool) -> None:
        self._name = name.lower().encode("utf-8")
        self._holds = (fields_match if is_pattern else fields_have)({name: value})
        self._takes_all = value == "*" and not is_pattern
        self._accepts = compile_value_pattern(value) if is_pattern else value.encode("utf-8").__eq__

    def matches(self, later: _Later) -> _Matches:
        if self._name not in later.announced:
            return _Matches.YES if self._holds(later.request, later.client) else _Matches.NO
        if self._takes_all:
            return _Matches.YES
        if self._name != b"content-type":
            return _Matches.MAYBE
        calls = [self._accepts(each) for each in _GRPC_WEB_TYPES]
        if _GRPC_WEB in later.announced and later.request.method == b"POST":
            return _Matches(any(calls) + all(calls))
        only_calls = (any(calls) or self._accepts(b"application/grpc")) and not self._accepts(b"application/json")
        return _Matches.NO if only_calls and later.is_routed else _Matches.MAYBE


class _Test:
    """A `Match` with three results."""

    def __init__(self, match: Match) -> None:
        self._known = compile_match(replace(match, headers={}, headers_regex={}, any=(), none=()))
        self._fields = [_FieldTest(*pair, is_pattern=False) for pair in match.headers.items()]
        self._fields += [_FieldTest(*pair, is_pattern=True) for pair in match.headers_regex.items()]
        self._groups = [[_Test(part) for part in group] for group in match.any]
        self._excluded = [_Test(part) for part in match.none]

    def matches(self, later: _Later) -> _Matches:
        if not self._known(later.request, later.client):
            return _Matches.NO
        results = [field.matches(later) for field in self._fields]
        results += [max(part.matches(later) for part in group) for group in self._groups]
        results += [_Matches(_Matches.YES - part.matches(later)) for part in self._excluded]
        return min(results, default=_Matches.YES)


class _Route[T]:
    """Its tests are compiled at their first use, because most routes never need them."""

    def __init__(self, order: int, match: Match, cors: Cors | None, target: T) -> None:
        self.order = order
        self.match = match
        self.cors = cors
        self.target = target
        self.names = tuple(_tested_names(match))

    @cached_property
    def test(self) -> _Test:
        return _Test(self.match)

    @cached_property
    def answer(self) -> PreflightFields | None:
        return None if self.cors is None else PreflightFields(self.cors)


class PreflightRoutes[T]:
    """The routes of a table in their order, each with its `cors` and its target."""

    def __init__(self, routes: Iterable[tuple[Match, Cors | None, T]]) -> None:
        every = [_Route(order, *route) for order, route in enumerate(routes)]
        self._names = frozenset(name for route in every for name in route.names)
        self._by_host: dict[bytes, list[_Route[T]]] = {}
        self._of_many_hosts: list[_Route[T]] = []
        for route in every if self._names else ():
            hosts = route.match.hosts
            if not hosts or any(host.startswith("*.") for host in hosts):
                self._of_many_hosts.append(route)
            else:
                for host in set(hosts):
                    self._by_host.setdefault(host.encode("utf-8"), []).append(route)

    def find[R: RequestHead | RequestValues](
        self, preflight: R, client: str, find: Callable[[R], T | None]
    ) -> T | None:
        """Return the target of the route that will serve the announced request, as far as this can be known.

        `find` searches the table. O(routes of the host) if a route tests an announced field. Raises ProtocolError.
        """
        head = preflight.head if isinstance(preflight, RequestValues) else preflight
        request = cast(R, preflight.with_method(requested_method(head)))
        found = find(request)
        announced = requested_fields(head)
        if self._names.isdisjoint(announced):
            return found
        possible = list(self._possible(_Later(request, client, announced, found is not None), found))
        chosen = _choose(possible, found, head)
        if chosen is None:
            return found
        own = find(preflight)
        if any(route.target is own and route.match.methods == ("OPTIONS",) for route in self._of(head.host)):
            return found  # the file has a route of its own for such preflights
        return chosen.target

    def _of(self, host: bytes) -> Iterator[_Route[T]]:
        return heapq.merge(self._by_host.get(host, ()), self._of_many_hosts, key=attrgetter("order"))

    def _possible(self, later: _Later, found: T | None) -> Iterator[tuple[_Route[T], _Matches]]:
        """Yield the routes that may get the later request. `found` is the first match without the announced fields."""
        is_before = True
        for route in self._of(later.request.host):
            is_before = is_before and route.target is not found
            if is_before and later.announced.isdisjoint(route.names):
                continue
            result = route.test.matches(later)
            if result:
                yield route, result
            if result is _Matches.YES:
                return


def _choose[T](possible: Sequence[tuple[_Route[T], _Matches]], found: T | None, head: RequestHead) -> _Route[T] | None:
    """Return None unless a route answers better than `found`."""
    willing = [route for route, _ in possible if route.answer is not None and route.answer.permits(head)]
    if any(route.target is found for route in willing):
        return None
    if len(willing) < len(possible):  # no page on the web may use a guess to reach a route that would refuse it
        willing = [route for route in willing if route.cors is not None and "*" not in route.cors.origins]
    if willing:
        return willing[0]
    return next((route for route, result in possible[:1] if result is _Matches.YES and route.cors is not None), None)


def _tested_names(match: Match) -> set[bytes]:
    names = {name.lower().encode("utf-8") for name in (*match.headers, *match.headers_regex)}
    return names.union(*map(_tested_names, parts_of(match)))
