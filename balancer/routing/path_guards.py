"""Decides about a path whose readings lead to different routes. No I/O. The daemon and `explain` both call this.

The first step that applies decides:

1. No reading adds a guard: the request passes as it is.
2. The path has dot segments or doubled slashes: the backend gets it without them, which ends those readings.
3. One route has the guards of all readings: that route serves.
4. Otherwise the routes are in conflict, and the request is refused.

Invariant: a request is served only after step 1. Steps 2 and 3 raise `RerouteError`, and the routing begins again. A
caller that does not follow it refuses the request.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from balancer.config.model import Match
from balancer.errors import BAD_REQUEST, ProtocolError
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.target import normalise_path, with_one_first_slash
from balancer.routing.condition import Request
from balancer.routing.guards import Guards
from balancer.routing.readings import Kind, Reader, Reading, has_dot_segment, readings, without_parameter_text

REROUTES_MAX: Final = 6  # two for step 2, one for step 3, two for the letter case, and one for a reported host

type FindGuards = Callable[[Request, str], Guards | None]
"""Returns the guards of the route for a request and its client, or None if there is no route."""


class RerouteError(ProtocolError):
    """Routes must see `path`. If it `is_sent`, the backend gets it too."""

    def __init__(self, detail: str, path: bytes, *, is_sent: bool) -> None:
        super().__init__(BAD_REQUEST, detail)
        self.path = path
        self.is_sent = is_sent


class _Rival(NamedTuple):
    """A reading that adds a guard. Having no route is a guard too, because a site may list what is public."""

    path: bytes
    route: Guards | None


def follow_reroutes[T](head: RequestHead, find: Callable[[], T]) -> T:
    """Return the route that `find` gives for `head`, whose path may change. Raises ProtocolError."""
    for _ in range(REROUTES_MAX):
        try:
            return find()
        except RerouteError as reroute:
            head.route_as(normalise_path(reroute.path))
            if reroute.is_sent:
                head.send_as(reroute.path)
    return find()


def check_readings(request: Request, client: str, own: Guards, find: FindGuards) -> None:
    """Raise ProtocolError unless the route `own` may serve the request as it is."""
    rivals = [] if own.answers else _rivals(request, client, own, find)
    if not rivals:
        return
    received = request.unusual_path
    normal = normalise_path(received)
    detail = _describe_conflict(own, rivals, normal)
    if received.startswith(b"//"):  # this is often enough, and spares an inner URL such as in `//resize/https://a/b`
        raise RerouteError(detail, with_one_first_slash(received), is_sent=True)
    if normal.count(b"/") != received.count(b"/") or (has_dot_segment(received) and not has_dot_segment(normal)):
        raise RerouteError(detail, normal, is_sent=True)
    if not has_dot_segment(normal):  # another backend could read `/private/..%2Fshop` as a path below `/private`
        for path, route in rivals:
            if route is not None and _may_serve_all(route, own, rivals):
                # Another rewrite would not find its prefix or pattern in the client's spelling.
                raise RerouteError(detail, path, is_sent=route.rewrite not in (None, own.rewrite))
    raise ProtocolError(BAD_REQUEST, detail)


def _rivals(request: Request, client: str, own: Guards, find: FindGuards) -> list[_Rival]:
    received = request.unusual_path
    rivals = []
    for reading in readings(received, Reader.ROUTES):
        route = find(request.with_path(reading.path), client)
        is_for_other_paths = route is None or route.covers(request, client)
        if is_for_other_paths and reading.kind is Kind.SIGNS and _names_escapes(own.match):
            continue  # a route that asks for escapes gets them
        if reading.kind is Kind.WHOLE_NAMES:
            without_text = request.with_path(without_parameter_text(reading.path))
            if route is not None and route.exceeds(own) and not route.covers(without_text, client):
                rivals.append(_Rival(reading.path, route))
        elif route is None or _adds_guard(route, own, reading):
            rivals.append(_Rival(reading.path, route))
        elif reading.kind is Kind.SEPARATORS and (route.action, route.rewrite) != (own.action, own.rewrite):
            # Routes also protect without a guard. A backend that gets only `/shop` must not see `/shop/..;/manager`,
            # and `/uploads%2Fa.php` must not run if `/uploads` has a route for static files.
            names_file = own.has_files or (route.has_files and not is_for_other_paths)
            if names_file or has_dot_segment(received):
                rivals.append(_Rival(reading.path, route))
    return rivals


def _names_escapes(match: Match) -> bool:
    texts = match.path, match.path_prefix, match.path_regex
    return any("%" in text for text in texts if text) or any(_names_escapes(one) for each in match.any for one in each)


def _adds_guard(route: Guards, own: Guards, reading: Reading) -> bool:
    """A fixed answer may hide a page of the backend. That of the start page does not: many sites redirect it."""
    return route.exceeds(own) or (route.answers and reading.path != b"/")


def _may_serve_all(route: Guards, own: Guards, rivals: list[_Rival]) -> bool:
    if route.answers:  # no backend reads the path
        return True
    others = [own, *(each.route for each in rivals)]
    return all(other is not None and not other.answers and not other.exceeds(route) for other in others)


def _describe_conflict(own: Guards, rivals: list[_Rival], normal: bytes) -> str:
    """The path comes last, because a log may cut a long text."""
    names = dict.fromkeys("no route" if route is None else f"route {route.name}" for _, route in rivals)
    if has_dot_segment(normal):
        remedy = "let the client remove the segment . or .."
    elif any(route is None for _, route in rivals):
        remedy = "let the route match both spellings"
    else:
        remedy = "give one of these routes the guards of all"
    problem = f"its path has route {own.name}, and {' and '.join(names)} in another reading"
    return f"{problem}; {remedy} (read as {ascii(rivals[0].path)[1:]})"
