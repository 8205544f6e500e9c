"""The other forms in which a backend may read a request. A function must pass each that it can tell apart."""

from balancer.errors import BAD_REQUEST, ProtocolError
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.target import normalise_path, without_parameters
from balancer.routing.readings import Reader, readings, refuse_hidden_dot_segment

READINGS_MAX = 4  # each costs a call; an honest path with both %2F and %40 has three


def other_heads(head: RequestHead, reported_host: bytes, *, strict: bool) -> list[RequestHead]:
    """Without `strict`, only the path as it was sent counts. Raises ProtocolError."""
    heads = [head.read_as(path) for path in _other_paths(head)] if strict else []
    if reported_host != head.host:
        heads += [each.with_host(reported_host) for each in (head, *heads)]
    return heads


def _other_paths(head: RequestHead) -> list[bytes]:
    normal = head.path
    received = head.unusual_path
    if not received:
        return []
    refuse_hidden_dot_segment(head.path_with_parameters, "the route's function")
    paths = {without_parameters(each.path) for each in readings(received, Reader.FUNCTION)}
    if not head.received_target:  # the guard of a script sees that file's path in place of the client's
        paths.discard(without_parameters(normalise_path(received)))
    paths.discard(normal)
    if len(paths) > READINGS_MAX:
        raise ProtocolError(BAD_REQUEST, f"backends may read its path in more than {READINGS_MAX} other ways")
    return sorted(paths)
