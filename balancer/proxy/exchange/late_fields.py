"""Changes to header fields that depend on the response of the backend. Few routes need them."""

from typing import TYPE_CHECKING

from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.exchange.local_replies import fill_edits
from balancer.proxy.exchange.route_plan import ResponseFilter
from balancer.proxy.exchange.special_responses import keep_stored_directives
from balancer.proxy.exchange.visitor_version import hidden_from_caches
from balancer.routing.edits import RouteEdits, with_own_cache_fields
from balancer.routing.late_edits import LateEdits
from balancer.routing.private_responses import for_private_errors

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange


class UncachedErrors(ResponseFilter):
    """Prevents the caching of backend errors on routes that add caching headers. Usually, such a route serves scripts
    and images, which may be cached for a year. Without this class, a 404 during a deployment would stay in browsers and
    CDNs for just as long.
    """

    __slots__ = ("_for_errors",)

    def __init__(self, inner: ResponseFilter | None, *, is_private: bool = False) -> None:
        self._for_errors = for_private_errors if is_private else with_own_cache_fields
        super().__init__(inner)

    def intercept(self, exchange: Exchange, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        edits = exchange.edits
        if head.status >= 400 and edits.edit_response is not None:
            edit = self._for_errors(edits.edit_response)
            exchange.replace_edits(RouteEdits(edits.edit_request, edit, edits.edit_error))
            if hidden_from_caches in exchange.admission.changes:  # the backend's own fields are back
                exchange.replace_edits(hidden_from_caches(exchange.edits))
        return super().intercept(exchange, head, content, last, trailers)


class LateFields(ResponseFilter):
    """Chooses the header changes of routes with `LateEdits`."""

    __slots__ = ("_edits",)

    def __init__(self, edits: LateEdits, inner: ResponseFilter | None) -> None:
        self._edits = edits
        super().__init__(inner)

    def intercept(self, exchange: Exchange, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        edits = self._edits.for_response(exchange.head, head)
        if edits is None:
            fill_edits(exchange)
        else:
            exchange.replace_edits(exchange.admission.changed(edits))
        keep_stored_directives(exchange, head.status)
        return super().intercept(exchange, head, content, last, trailers)
