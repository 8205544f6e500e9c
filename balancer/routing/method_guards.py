"""Keeps an unknown method from passing a guard for GET or POST. The daemon and `explain` both call this.

A PHP script serves `FOO /admin` like GET or POST, and the author of a guard for these two has not thought of FOO.
Invariant: such a request is served only if neither of them adds a guard, or if the file names its method.
"""

from typing import Final

from balancer.config.model import Match
from balancer.errors import METHOD_UNKNOWN, ProtocolError
from balancer.routing.condition import Request
from balancer.routing.guards import Guards
from balancer.routing.match import needs_values, parts_of
from balancer.routing.path_guards import FindGuards
from balancer.routing.readings import Reader, readings

READ_AS: Final = (b"GET", b"POST")


def may_test_method(match: Match) -> bool:
    return bool(_named_methods(match)) or needs_values(match)


def _named_methods(match: Match) -> set[bytes]:
    return {method.encode("ascii") for method in match.methods}.union(*map(_named_methods, parts_of(match)))


def check_unknown_method(request: Request, client: str, own: Guards, find: FindGuards) -> None:
    """Raise ProtocolError unless the route `own` may serve."""
    if own.answers or request.method in _named_methods(own.match):
        return
    paths = {request.path_with_parameters}
    if request.unusual_path:
        paths.update(reading.path for reading in readings(request.unusual_path, Reader.ROUTES))
    for reading in map(request.with_path, sorted(paths)):
        unaffected = find(reading, client)  # `path_guards` decides about this route
        for method in READ_AS:
            other = find(reading.with_method(method), client)
            if other != unaffected and (other is None or other.exceeds(own)):
                guard = "no route takes" if other is None else f"route {other.name} guards"
                detail = f"{guard} {method.decode()} here, and a backend may treat {request.method.decode()} alike"
                raise ProtocolError(METHOD_UNKNOWN, detail)
