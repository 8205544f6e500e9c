"""Sets the cookies of sticky sessions in responses. Only routes to a pool with such cookies use this module."""

from typing import TYPE_CHECKING

from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.exchange.route_plan import ResponseFilter
from balancer.routing.edits import RouteEdits, one_after_the_other

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange


class SessionFields:
    __slots__ = ("_inner",)

    def __init__(self, inner: ResponseFilter | None) -> None:
        self._inner = inner

    def intercept(self, exchange: "Exchange", head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        destination, backend = exchange.destination, exchange.attempt.backend
        affinity = None if destination is None else destination.pool.affinity
        cookies = None if affinity is None else affinity.cookies
        sent = exchange.dispatch.picker.session
        if cookies is not None and backend is not None and cookies.needs_change(sent, backend):
            request = exchange.head
            secure = exchange.downstream.view(request).scheme == b"https"
            edits = exchange.edits
            added = cookies.edit(request, sent, backend, secure=secure, status=head.status)
            edit = one_after_the_other(edits.edit_response, added)
            exchange.replace_edits(RouteEdits(edits.edit_request, edit, edits.edit_error))
        return self._inner is not None and self._inner.intercept(exchange, head, content, last, trailers)
