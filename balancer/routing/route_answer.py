"""The response of a route's redirect or respond action."""

from collections.abc import Sequence

from balancer.config import model
from balancer.config.model.value_names import is_known
from balancer.routing.parameters import carries_parameters
from balancer.routing.redirect import Location, keep_parameters
from balancer.routing.values import RequestValues, Text, for_header


class RouteAnswer:
    """The response of a route that sends requests to no pool.

    `captures` are the groups of the route's `path_regex`, which can be used in the texts of the response.
    """

    __slots__ = ("_carries_parameters", "_fields", "_location", "body", "content_type", "status")

    def __init__(self, action: model.RedirectAction | model.RespondAction, captures: Sequence[str] = ()) -> None:
        def known(name: str) -> bool:
            return is_known(name, captures)

        self.status = action.status
        self._location: Location | None = None
        self._fields: list[tuple[bytes, Text]] = []
        self._carries_parameters = False
        self.body = b""
        self.content_type = b""
        if isinstance(action, model.RedirectAction):
            self._location = Location(action.to, known)
            self._carries_parameters = carries_parameters(action.to, captures)
        else:
            self.body = action.body.encode("utf-8")
            self.content_type = action.content_type.encode("utf-8")
            self._fields = [
                (name.encode("ascii"), Text(value, for_header, known=known)) for name, value in action.headers.items()
            ]

    def fields(self, values: RequestValues) -> bytes:
        if self._location is not None:
            return b"Location: " + self._url(self._location, values) + b"\r\n"
        pairs = [(name, text, text.fill(values)) for name, text in self._fields]
        return b"".join([b"%b: %b\r\n" % (name, value) for name, text, value in pairs if value or text.is_constant])

    def _url(self, location: Location, values: RequestValues) -> bytes:
        if b";" not in values.head.target:
            return location.fill(values.get)
        whole, last_segment = values.for_new_url(carries=self._carries_parameters)
        return keep_parameters(location.fill(whole.get), last_segment)
