"""Lets a guard for `/admin` cover `/ADMIN` and `/admin/`, which many backends serve alike. So does `maintenance`. The
daemon and `explain` both call this.

Invariant: another spelling only adds access rules, and only those of a route that names the path. So the catch-all
route with a login does not close the open `/Shop`, although it takes `/shop`.
"""

from collections.abc import Callable, Iterable
from typing import Final

from balancer.config.model import Match, RateLimit
from balancer.errors import BAD_REQUEST, ProtocolError
from balancer.routing.condition import Request
from balancer.routing.guards import Guards
from balancer.routing.last_slash import with_other_slash
from balancer.routing.letter_case import CaseSpellings, lower_case
from balancer.routing.path_guards import FindGuards, RerouteError
from balancer.routing.readings import Reader, readings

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
    is_lifted = _has_more_access_rules(own, route) and not route.refuses  # so the backend must get the other page
    if own.has_files and (route.action, route.rewrite) == (own.action, own.rewrite) and not is_lifted:
        return path  # the file `A.ZIP` keeps its name behind a guard for `.zip`
    detail = f"its path has route {route.name} in another spelling (read as {ascii(path)[1:]})"
    raise RerouteError(detail, path, is_sent=is_lifted or route.rewrite not in (None, own.rewrite))


def spellings_of(routes: Iterable[Guards]) -> CaseSpellings:
    spellings = CaseSpellings()
    for route in routes:
        spellings.add(route.match)
    return spellings


def closed_reading(
    request: Request, client: str, own: Guards, closed: tuple[CaseSpellings, Callable[[str], bool]], find: FindGuards
) -> str:
    """Return the name of a route in maintenance that takes another reading of the path, or "". Raises ProtocolError.

    `closed` has the spellings of such routes, and a test for their names.
    """
    spellings, is_closed = closed
    if own.answers or not request.tested_path:
        return ""
    unusual = readings(request.unusual_path, Reader.ROUTES) if request.unusual_path else []
    for path in dict.fromkeys((request.path, *(reading.path for reading in unusual))):
        for other in (path, *spellings.of(path)):
            route = None if other == request.path else find(request.with_path(other), client)
            if route is not None and is_closed(route.name) and _is_same_page(route, own, request, other, client):
                return route.name
    return ""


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
        is_excluded = own.excludes(reading, client)
        if _adds_guard(route, own) and (is_excluded or _is_same_page(route, own, request, path, client)):
            rivals.append((path, route))
    routes = [own, *(route for _, route in rivals)]
    for path, route in rivals:
        if route.refuses or not any(each.refuses or _has_more_access_rules(each, route) for each in routes):
            return path, route
    if rivals:
        path, route = rivals[0]
        if len(rivals) == 1 and path == with_other_slash(request.path):
            return path, route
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


def _is_same_page(route: Guards, own: Guards, request: Request, path: bytes, client: str) -> bool:
    """Whether `request` means the page that `route` has at `path`."""
    if path.endswith(b"/") != request.path.endswith(b"/"):
        if _names_exactly(own.match) and request.path in own.beginnings:
            return False
        if route.refuses and path.endswith(b"/") and b"." in request.path.rpartition(b"/")[2][1:]:
            return False  # a rule against `/index.php/...` spares the script
        if not route.refuses and not _has_more_access_rules(route, own) and route.action != own.action:
            return False  # a rate limit moves no request to another pool
    return _names_path(route, own, request, client)


def _names_exactly(match: Match) -> bool:
    return match.path is not None or any(_names_exactly(part) for group in match.any for part in group)


def _names_path(route: Guards, own: Guards, request: Request, client: str) -> bool:
    """Whether only the spelling has kept the request from `route`. With a route for each, `/Docs` is not `/docs`."""
    if route.covers_path(request, client) or route.excludes(request, client):
        return False
    written = [each for each in own.beginnings if request.path.startswith(each)]
    return not any(
        lower_case(mine).startswith(lower_case(theirs)) and not mine.startswith(theirs)
        for mine in written
        for theirs in route.beginnings
    )
