"""What a function sees of a request: the client's header fields, with verified values in place of claimed ones.

Invariant: a function never sees a client's value in a field that the balancer or a login sets, except for a
credential that `headers.request` replaces.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from balancer.config import model
from balancer.config.model.function_fields import is_shown, spelling, stays_as_sent
from balancer.config.model.value_names import is_known
from balancer.protocols.http1.field_lines import field_names, field_values, has_field
from balancer.protocols.http1.forwarding import remaining_lines, replace_host
from balancer.proxy.functions import messages
from balancer.proxy.functions.readings import other_heads
from balancer.routing.edits import RouteEdits
from balancer.routing.host_edits import with_hosts
from balancer.routing.values import RequestValues, Text, unescaped

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

# These end at the balancer, but a function needs them to recognise a WebSocket or an upload.
_OF_CONNECTION: Final = field_names(model.UNEDITABLE_FIELDS)


class Question(NamedTuple):
    """One call that a request must pass. `control` is explained at `OtherHead`."""

    reading: messages.Reading
    control: messages.Reading | None = None


class RequestView:
    """The view of one route. `captures` are the groups of its `path_regex`. `checked` are credentials of the client
    that backends do not get.
    """

    def __init__(
        self, listener: model.Listener, route: model.Route, captures: Sequence[str], checked: Iterable[str] = ()
    ) -> None:
        assert route.python is not None
        self._checked = sorted(name.encode("ascii") for name in checked)
        known = partial(is_known, captures=captures)
        self._texts = {name: Text(text, unescaped, known=known) for name, text in route.python.values.items()}
        self._is_strict = listener.ambiguous_path == "reject"
        self._edits = with_hosts(listener.hosts, route.match.hosts, partial(_visible_edits, listener, route, captures))

    def describe(self, exchange: Exchange) -> list[Question]:
        """Return the request as routes read it, and then its other readings. Raises ProtocolError."""
        request = exchange.values().for_backends()
        heads = other_heads(request.head, request.view.host, strict=self._is_strict)
        questions = [Question(self._describe(exchange, request))]
        for other in heads:
            reading = self._describe(exchange, request.of_head(other.head))
            control = None if other.control is None else self._describe(exchange, request.of_head(other.control))
            questions.append(Question(reading, control))
        return questions

    def _describe(self, exchange: Exchange, request: RequestValues) -> messages.Reading:
        values = {name: text.fill(request).decode(errors="replace") for name, text in self._texts.items()}
        return messages.describe(request, exchange.head.target, values, self._field_lines(exchange, request))

    def _field_lines(self, exchange: Exchange, request: RequestValues) -> bytes:
        head = exchange.head
        lines = remaining_lines(head.raw, head.line_end, head.cuts)
        for start, end in head.cuts:
            if has_field(head.raw[start:end], _OF_CONNECTION):
                lines += head.raw[start:end]
        if head.rare.host_from_target:
            lines = replace_host(lines, head.host_field)
        ours = exchange.proxy_fields()
        edits = self._edits if self._edits.varying is None else self._edits.varying.for_request(request)
        edit = exchange.admission.changed(edits).edit_request
        credentials = [b"\r\n%b: %b" % (name, value) for name in self._checked for value in field_values(lines, name)]
        if edit is not None:
            lines, ours = edit(lines, ours)
        return b"".join((lines, *credentials, ours))


def _visible_edits(
    listener: model.Listener, route: model.Route, captures: Sequence[str], host: model.RouteHeaders | None
) -> RouteEdits:
    steps = [headers.request for headers in (listener.headers, host, route.headers) if headers is not None]
    written = [name for step in steps for name in (*step.set, *step.add, *step.default)]
    replaced = {spelling(name) for name in written if not stays_as_sent(name)}
    visible = []
    for step in steps:
        edits = model.HeaderEdits(
            remove=tuple(name for name in (*step.remove, *step.set) if spelling(name) in replaced),
            set=_shown(step.set),
            add=_shown(step.add),
            default=_shown(step.default),
        )
        visible.append(model.RouteHeaders(request=edits))
    return RouteEdits.of(*visible, captures=captures)


def _shown(fields: dict[str, str]) -> dict[str, str]:
    return {name: text for name, text in fields.items() if is_shown(name, text)}
