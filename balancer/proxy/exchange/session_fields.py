"""Sets the cookies of sticky sessions in responses. Only routes to a pool with such cookies use this module."""

from typing import TYPE_CHECKING

from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.exchange.encoded_response import ResponseEncoding
from balancer.routing.edits import RouteEdits, one_after_the_other

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.upstream import Upstream


class SessionFields:
    """Wraps `RoutePlan.encoding`. The wrapper first adds the cookie to the header changes, and then calls the original
    encoding.
    """

    __slots__ = ("_encoding",)

    def __init__(self, encoding: ResponseEncoding | None) -> None:
        self._encoding = encoding

    def take_over(self, exchange: "Exchange", upstream: "Upstream", head: ResponseHead, data: bytes, end: int) -> bool:
        """Add the cookie if the client needs one. Returns True if the response was compressed and sent."""
        destination, backend = exchange.destination, exchange.attempt.backend
        affinity = None if destination is None else destination.pool.affinity
        cookies = None if affinity is None else affinity.cookies
        sent = exchange.attempt.session
        if cookies is not None and backend is not None and cookies.needs_change(sent, backend):
            request = exchange.head
            secure = exchange.downstream.view(request).scheme == b"https"
            edits = exchange.edits
            added = cookies.edit(request, sent, backend, secure=secure, status=head.status)
            edit = one_after_the_other(edits.edit_response, added)
            exchange.replace_edits(RouteEdits(edits.edit_request, edit, edits.edit_error))
        return self._encoding is not None and self._encoding.take_over(exchange, upstream, head, data, end)
