"""Changes to header fields that depend on the response of the backend. Few routes need them."""

from typing import TYPE_CHECKING

from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.exchange.encoded_response import ResponseEncoding
from balancer.proxy.exchange.session_fields import SessionFields
from balancer.routing.edits import RouteEdits, with_own_cache_fields
from balancer.routing.late_edits import LateEdits

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.upstream import Upstream


class UncachedErrors:
    """Prevents the caching of backend errors on routes that add caching headers. Usually, such a route serves scripts
    and images, which may be cached for a year. Without this class, a 404 during a deployment would stay in browsers and
    CDNs for just as long.

    This object wraps `RoutePlan.encoding`: it changes the fields, and then calls the original encoding.
    """

    __slots__ = ("_encoding",)

    def __init__(self, encoding: ResponseEncoding | SessionFields | None) -> None:
        self._encoding = encoding

    def take_over(self, exchange: "Exchange", upstream: "Upstream", head: ResponseHead, data: bytes, end: int) -> bool:
        """Return True if the response was compressed and sent."""
        edits = exchange.edits
        if head.status >= 400 and edits.edit_response is not None:
            edit = with_own_cache_fields(edits.edit_response)
            exchange.replace_edits(RouteEdits(edits.edit_request, edit, edits.edit_error))
        return self._encoding is not None and self._encoding.take_over(exchange, upstream, head, data, end)


class LateFields:
    """Chooses the header changes of routes with `LateEdits`. This object wraps `RoutePlan.encoding`."""

    __slots__ = ("_edits", "_encoding")

    def __init__(self, edits: LateEdits, encoding: ResponseEncoding | SessionFields | UncachedErrors | None) -> None:
        self._edits = edits
        self._encoding = encoding

    def take_over(self, exchange: "Exchange", upstream: "Upstream", head: ResponseHead, data: bytes, end: int) -> bool:
        """Return True if the response was compressed and sent."""
        exchange.fill_edits(self._edits.for_response(exchange.head, head))
        return self._encoding is not None and self._encoding.take_over(exchange, upstream, head, data, end)
