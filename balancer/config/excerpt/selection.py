"""Decides which routes and pools an excerpt needs, so that the checks find in it what they find in the whole file.

Checks relate parts in three ways, and each has its rule:

- A route is checked with the pools that it names. So it brings them along, and an edited pool brings its routes.
- Some checks ask whether any part does something, such as using a rate limit. So the first and the last part of each
  shape stand in for the others (see `memo`), and each pool brings one route that uses it.
- Some checks compare two parts: names, routes that take each other's requests, and the `claims` of pools.

Parts with warnings are always loaded, so their positions are current. A check may declare `Scope.RELATED_PARTS` only if
a rule here covers it, and an edit in tests/support/samples/edited_sites.py triggers it.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Set
from typing import Final

from balancer.config.checks.match import PARTS_MAX
from balancer.config.checks.unreachable_routes import covers
from balancer.config.excerpt.chunks import WholeLoadNeededError
from balancer.config.excerpt.memo import Memo, PoolPart, RoutePart

type Part = RoutePart | PoolPart

COMPARED_MAX: Final = 100  # routes that are compared with all others; more would cost as much as a whole load


def select(old: Memo, new: Memo, loaded: Set[Part], used_elsewhere: Set[str]) -> set[Part]:
    """Return the parts of `new` to load. Unchanged parts are the same objects in both memos.

    `loaded` are needed in any case. `used_elsewhere` are the pools that listeners name. Raises WholeLoadNeededError.
    """
    names = {route.written.name for route in new.routes}
    if len(names) < len(new.routes) or sum(route.condition_size for route in new.routes) > PARTS_MAX:
        raise WholeLoadNeededError
    edited_routes = set(old.routes).symmetric_difference(new.routes)
    edited_pools = set(old.pools).symmetric_difference(new.pools)
    edited_names = {pool.written.name for pool in edited_pools}

    routes = {route for route in new.routes if route in loaded or route.is_mentioned}
    affected = {route for route in new.routes if not edited_names.isdisjoint(route.pools)}
    unaffected = (route for route in new.routes if route not in affected)  # the shapes of the others are outdated
    routes.update(affected, _stand_ins(unaffected), _overlapping(old.routes, new.routes))

    pools = {pool for pool in new.pools if pool in loaded or pool.is_mentioned}
    claims = Counter(claim for pool in new.pools for claim in pool.claims)
    pools.update(pool for pool in new.pools for claim in pool.claims if claims[claim] > 1)
    pools.update(_stand_ins(new.pools))
    wanted = {name for pool in pools for name in (pool.written.name, pool.was)}
    wanted.update(used_elsewhere, *(route.pools for route in routes | edited_routes))
    return _with_users(new, routes, wanted)


def _with_users(new: Memo, routes: set[RoutePart], wanted: set[str]) -> set[Part]:
    """Return `routes`, the pools in `wanted` and all unused pools, and for each pool a route that uses it."""
    users = {name: route for route in (*new.routes, *routes) for name in route.pools}
    pending = list(wanted)
    while pending:
        route = users.get(pending.pop())
        if route is not None and route not in routes:
            routes.add(route)
            pending += set(route.pools) - wanted
            wanted.update(route.pools)
    return {*routes, *(pool for pool in new.pools if pool.written.name in wanted or pool.written.name not in users)}


def _stand_ins[Kind: Part](parts: Iterable[Kind]) -> list[Kind]:
    """Return the first and the last unchanged part of each shape, among those without a warning."""
    plain = [part for part in parts if part.shape and not part.is_mentioned]
    first = {part.shape: part for part in reversed(plain)}
    last = {part.shape: part for part in plain}
    return [*first.values(), *last.values()]


def _overlapping(old: list[RoutePart], new: list[RoutePart]) -> Iterator[RoutePart]:
    """Yield the routes that may take all requests of another one, or lose theirs to it."""
    compared = list(_to_compare(old, new))
    if len(compared) > COMPARED_MAX:
        raise WholeLoadNeededError
    for index in compared:
        route = new[index]
        yield route
        if (match := route.match) is None:
            continue
        above = new[:index] if route.is_served else new
        yield from (other for other in above if other.match is not None and covers(other.match, match))
        yield from (other for other in new[index + 1 :] if other.match is not None and covers(match, other.match))


def _to_compare(old: list[RoutePart], new: list[RoutePart]) -> Iterator[int]:
    """Yield the indexes of the routes that were shadowed, are new, have moved, or have other conditions."""
    before = {route.written.name: index for index, route in enumerate(old)}
    last = -1
    for index, route in enumerate(new):
        place = before.get(route.written.name, -1)
        if place <= last or not route.is_served:
            yield index
            continue
        last, was = place, old[place]
        if was.is_shadowed or (was is not route and was.match != route.match):
            yield index
