"""The other forms in which a backend may read a request. A function must pass each that it can tell apart."""

from typing import NamedTuple

from balancer.errors import BAD_REQUEST, ProtocolError
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.target import normalise_path, without_parameters
from balancer.routing.method_guards import READ_AS
from balancer.routing.readings import Kind, Reader, readings, refuse_hidden_dot_segment, without_parameter_text

READINGS_MAX = 4  # each costs a call; an honest path with both %2F and %40 has three


class OtherHead(NamedTuple):
    """A refusal of `head` does not count if the function refuses `control` too (see `without_parameter_text`)."""

    head: RequestHead
    control: RequestHead | None = None

    def with_method(self, method: bytes) -> OtherHead:
        control = None if self.control is None else self.control.with_method(method)
        return OtherHead(self.head.with_method(method), control)

    def with_host(self, host: bytes) -> OtherHead:
        return OtherHead(self.head.with_host(host), None if self.control is None else self.control.with_host(host))


def other_heads(head: RequestHead, reported_host: bytes, *, strict: bool) -> list[OtherHead]:
    """Without `strict`, only the path as it was sent counts. Raises ProtocolError."""
    heads = _with_other_paths(head) if strict else []
    if head.has_unknown_method:
        heads += [each.with_method(method) for each in (OtherHead(head), *heads) for method in READ_AS]
    if reported_host != head.host:
        heads += [each.with_host(reported_host) for each in (OtherHead(head), *heads)]
    return heads


def _with_other_paths(head: RequestHead) -> list[OtherHead]:
    seen = {head.path}
    received = head.unusual_path
    if not received:
        return []
    refuse_hidden_dot_segment(head.path_with_parameters, "the route's function")
    if not head.received_target:  # the guard of a script sees that file's path in place of the client's
        seen.add(without_parameters(normalise_path(received)))
    every = readings(received, Reader.FUNCTION)
    paths = {without_parameters(path) for kind, path in every if kind is not Kind.WHOLE_NAMES} - seen
    whole_names = {path for kind, path in every if kind is Kind.WHOLE_NAMES} - seen - paths
    if max(len(paths), len(whole_names)) > READINGS_MAX:
        raise ProtocolError(BAD_REQUEST, f"backends may read its path in more than {READINGS_MAX} other ways")
    heads = [OtherHead(head.read_as(path)) for path in sorted(paths)]
    heads += [OtherHead(head.read_as(path), head.read_as(without_parameter_text(path))) for path in sorted(whole_names)]
    return heads
