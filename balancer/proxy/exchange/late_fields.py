"""Changes to header fields that depend on the response of the backend. Few routes need them."""

from typing import TYPE_CHECKING

from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.exchange.route_plan import ResponseFilter
from balancer.routing.edits import RouteEdits, with_own_cache_fields
from balancer.routing.late_edits import LateEdits
from balancer.routing.private_responses import for_private_errors

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange


class UncachedErrors:
    """Prevents the caching of backend errors on routes that add caching headers. Usually, such a route serves scripts
    and images, which may be cached for a year. Without this class, a 404 during a deployment would stay in browsers and
    CDNs for just as long.
    """

    __slots__ = ("_for_errors", "_inner")

    def __init__(self, inner: ResponseFilter | None, *, is_private: bool = False) -> None:
        self._for_errors = for_private_errors if is_private else with_own_cache_fields
        self._inner = inner

    def intercept(self, exchange: "Exchange", head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        edits = exchange.edits
        if head.status >= 400 and edits.edit_response is not None:
            edit = self._for_errors(edits.edit_response)
            exchange.replace_edits(RouteEdits(edits.edit_request, edit, edits.edit_error))
        return self._inner is not None and self._inner.intercept(exchange, head, content, last, trailers)


class LateFields:
    """Chooses the header changes of routes with `LateEdits`."""

    __slots__ = ("_edits", "_inner")

    def __init__(self, edits: LateEdits, inner: ResponseFilter | None) -> None:
        self._edits = edits
        self._inner = inner

    def intercept(self, exchange: "Exchange", head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        exchange.fill_edits(self._edits.for_response(exchange.head, head))
        exchange.keep_stored_directives(head.status)
        return self._inner is not None and self._inner.intercept(exchange, head, content, last, trailers)
