"""Puts the codes of sticky sessions into responses. Only routes to a pool with such codes have this filter."""

from typing import TYPE_CHECKING

from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.exchange.route_plan import ResponseFilter
from balancer.proxy.upstream.accounting import TUNNEL
from balancer.proxy.upstream.session_cookies import SessionCookies
from balancer.proxy.upstream.session_header import SessionHeader
from balancer.routing.edits import RouteEdits, one_after_the_other
from balancer.routing.private_responses import for_status

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange


class SessionFields(ResponseFilter):
    __slots__ = ()

    def before_tunnel(self, exchange: Exchange) -> None:
        _add_session_code(exchange, TUNNEL)
        _add_pin(exchange, TUNNEL)

    def intercept(self, exchange: Exchange, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        _add_session_code(exchange, head.status)
        _add_pin(exchange, head.status)
        return super().intercept(exchange, head, content, last, trailers)


def _add_session_code(exchange: Exchange, status: int) -> None:
    """Add the edit that gives the client the code of its backend, if the response needs one."""
    destination, backend = exchange.destination, exchange.attempt.backend
    affinity = None if destination is None else destination.pool.affinity
    if affinity is None or backend is None:
        return
    if destination is not None and destination.side is not None and destination.side.is_lender:
        return  # a lent file begins no session at the other version
    codes = affinity.codes
    request = exchange.head
    edits = exchange.edits
    sent = exchange.dispatch.picker.session
    if isinstance(codes, SessionHeader):
        edit = one_after_the_other(codes.note_response(request, sent, backend), edits.edit_response)
    elif isinstance(codes, SessionCookies) and codes.needs_change(sent, backend):
        secure = exchange.downstream.view(request).scheme == b"https"
        added = codes.edit(request, sent, backend, secure=secure, status=status)
        edit = one_after_the_other(edits.edit_response, added)
    else:
        return
    exchange.replace_edits(for_status(RouteEdits(edits.edit_request, edit, edits.edit_error), status))


def _add_pin(exchange: Exchange, status: int) -> None:
    """Add the edit that tells the client which pool of a `split` has its session (see `split_pins`)."""
    route, destination, backend = exchange.route, exchange.destination, exchange.attempt.backend
    if route is None or route.shares is None or destination is None or backend is None:
        return
    affinity = destination.pool.affinity
    codes = None if affinity is None else affinity.codes
    cookie = route.shares.pins.missing(exchange.head, destination.pool.name)
    if not cookie or not isinstance(codes, SessionCookies):
        return
    secure = exchange.downstream.view(exchange.head).scheme == b"https"
    added = codes.pin(cookie, exchange.dispatch.picker.session, backend, secure=secure, status=status)
    edits = exchange.edits
    edit = one_after_the_other(edits.edit_response, added)
    exchange.replace_edits(for_status(RouteEdits(edits.edit_request, edit, edits.edit_error), status))
