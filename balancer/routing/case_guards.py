"""Lets a guard for `/admin` cover `/ADMIN`, which many backends serve alike. The daemon and `explain` both call this.

Invariant: another spelling only adds access rules, and only those of a route that names the path. So the catch-all
route with a login does not close the open `/Shop`, although it takes `/shop`.
"""

from typing import Final

from balancer.config.model import RateLimit
from balancer.errors import BAD_REQUEST, ProtocolError
from balancer.routing.condition import Request
from balancer.routing.guards import Guards
from balancer.routing.letter_case import CaseSpellings, lower_case
from balancer.routing.path_guards import FindGuards, RerouteError

_NO_ROUTE: Final = Guards(name="none", answers=True, refuses=True)


def add_spellings(spellings: CaseSpellings, route: Guards) -> None:
    """Add the paths that a route guards, and those that it leaves to later routes or to none."""
    for match in route.spellings() if route.checks or route.refuses else ():
        spellings.add(match)
    for excluded in route.match.none:
        spellings.add(excluded)


def follow_case(request: Request, client: str, own: Guards, paths: list[bytes], find: FindGuards) -> bytes:
    """Return b"" if `own` may serve, or the path whose route serves the request as it is. Raises ProtocolError."""
    stricter = _stricter_spelling(request, client, own, paths, find)
    if stricter is None:
        return b""
    path, route = stricter
    if own.has_files and (route.action, route.rewrite) == (own.action, own.rewrite):
        return path  # the file `A.ZIP` keeps its name behind a guard for `.zip`
    detail = f"its path has route {route.name} in another letter case (read as {ascii(path)[1:]})"
    raise RerouteError(detail, path, is_sent=route.rewrite not in (None, own.rewrite))


def guards_in_any_case(request: Request, client: str, spellings: CaseSpellings, find: FindGuards) -> Guards | None:
    """Like `find`, but with the route that `follow_case` leads to. Raises ProtocolError."""
    own = find(request, client)
    stricter = own and _stricter_spelling(request, client, own, spellings.of(request.tested_path), find)
    return stricter[1] if stricter else own


def _stricter_spelling(
    request: Request, client: str, own: Guards, paths: list[bytes], find: FindGuards
) -> tuple[bytes, Guards] | None:
    """Return the one of `paths` whose route must serve in place of `own`, with that route. Raises ProtocolError."""
    rivals = []
    for path in () if own.answers else paths:
        reading = request.with_path(path)
        route = find(reading, client) or _NO_ROUTE
        if _adds_guard(route, own) and (own.excludes(reading, client) or _names_path(route, own, request, client)):
            rivals.append((path, route))
    routes = [own, *(route for _, route in rivals)]
    for path, route in rivals:
        if route.refuses or not any(each.refuses or _has_more_access_rules(each, route) for each in routes):
            return path, route
    if rivals:
        path, route = rivals[0]
        problem = f"its path has route {own.name}, and route {route.name} in another letter case"
        raise ProtocolError(BAD_REQUEST, f"{problem}; write it as {ascii(path)[1:]}, or give this spelling a route")
    return None


def _adds_guard(route: Guards, own: Guards) -> bool:
    """A further rate limit is no reason to give up an access rule."""
    if route.refuses or _has_more_access_rules(route, own):
        return True
    return route.checks_more(own) and not _has_more_access_rules(own, route)


def _has_more_access_rules(route: Guards, other: Guards) -> bool:
    return any(check not in other.checks for check in route.checks if not isinstance(check, RateLimit))


def _names_path(route: Guards, own: Guards, request: Request, client: str) -> bool:
    """Whether only the case has kept the request from `route`. With a route for each, `/Docs` is not `/docs`."""
    if route.covers_path(request, client) or route.excludes(request, client):
        return False
    written = [each for each in own.beginnings if request.path.startswith(each)]
    return not any(
        lower_case(mine).startswith(lower_case(theirs)) and not mine.startswith(theirs)
        for mine in written
        for theirs in route.beginnings
    )
