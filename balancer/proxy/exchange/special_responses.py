"""Examines responses that are not simply passed on: redirects, errors, answers to logins, responses that pass a cache,
and those that name a file with X-Accel-Redirect or X-Sendfile.
"""

from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.protocols.http1.ntlm import needs_ntlm
from balancer.proxy.exchange import local_replies
from balancer.proxy.exchange.route_plan import RoutePlan
from balancer.proxy.upstream.connections.login_connections import KEEPS_NONE, asks_for_login
from balancer.proxy.upstream.pool_plan import is_maintenance
from balancer.routing.private_responses import for_status, with_private_responses
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

log: Final = get_logger()
PATH_BYTES: Final = 300
_unlogged: Final = LineLimit(5)


def try_replace(exchange: Exchange, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
    """Return True if a retry, an error page or a file replaces the response."""
    route = exchange.route
    assert route is not None
    request = exchange.head
    attempt = exchange.attempt
    status = head.status
    passed_on = exchange.cached is None or exchange.cached.passed_on
    if exchange.cached is not None and passed_on and route.on_uncached is not None and attempt.running:
        route.on_uncached(exchange, head)
    if status < 400 and (status >= 300 or request.rare.login or head.names_file):
        # If a redirect points to the address of a backend, the client gets the URL that it used.
        if route.redirects is not None and route.redirects.for_response(request, head) is None:
            edits = route.redirects.for_request(exchange.values())
            exchange.replace_edits(exchange.admission.changed(edits))
        exchange.server.redirect_loops.watch(exchange, head)
        keep_stored_directives(exchange, status)
    if request.rare.login:
        # The streams of one connection can have different users, so the login of a stream ends with it.
        logins = exchange.downstream.begin_login(request) if exchange.downstream.may_log_in else KEEPS_NONE
        logins.reserve(attempt.stream)
    if asks_for_login(head):
        if attempt.running and attempt.backend is not None:
            attempt.backend.connections.expect_logins()
        if not exchange.downstream.may_log_in and needs_ntlm(head.raw):
            exchange.dispatch.drop_response(status, monotonic())
            exchange.require_http1()
            return True
    if status >= 400:
        if passed_on and exchange.dispatch.replace_response(head, content, last, trailers):
            return True
        if exchange.call is None and _try_show_page(exchange, route, head):
            return True
    return head.names_file and _try_send_file(exchange, route, head)


def keep_stored_directives(exchange: Exchange, status: int) -> None:
    """Keep the `private` of an access rule from replacing the Cache-Control that a browser has stored."""
    route = exchange.route
    if status != 304 or route is None:
        return
    if route.guards.is_personal or route.guards.has_allowlist or with_private_responses in exchange.admission.changes:
        exchange.replace_edits(for_status(exchange.edits, status))


def _try_show_page(exchange: Exchange, route: RoutePlan, head: ResponseHead) -> bool:
    pages = route.error_pages
    if pages is None or not pages.replaces(head.status) or is_maintenance(exchange.destination, head.status):
        return False
    if exchange.head.rare.login:  # dropping the response could close the connection to which the login is bound
        return False
    exchange.dispatch.drop_response(head.status, monotonic())
    exchange.send_reply(local_replies.with_page(exchange, pages, head))
    return True


def _try_send_file(exchange: Exchange, route: RoutePlan, head: ResponseHead) -> bool:
    """If the route does not allow such files, pass the response on without the internal path. Only a trusted proxy
    gets the path, because it may send the file itself.
    """
    if not _means_file(exchange.head, head):
        head.hide_file()
    elif route.send_file is not None:
        exchange.dispatch.drop_response(head.status, monotonic())
        exchange.dispatch.forget()
        route.send_file(exchange, head)
        return True
    elif not exchange.downstream.trusted:
        _log_not_allowed(route.name, head)
        head.hide_file()
    return False


def _means_file(request: RequestHead, head: ResponseHead) -> bool:
    """Whether a response that names a file means it. An application may set X-Sendfile first and refuse afterwards, so
    Apache acts only on 200. Flask answers a range with 206. nginx follows X-Accel-Redirect with every status.
    """
    by_place, name = head.named_file()
    succeeds = head.status == 200 or (head.status == 206 and bool(request.field(b"range")))
    return not by_place or (succeeds and bool(name))


def _log_not_allowed(route: str, head: ResponseHead) -> None:
    unlogged = _unlogged.admit(route, monotonic())
    if unlogged is not None:
        path = head.named_file()[1][:PATH_BYTES].decode("utf-8", "backslashreplace")
        detail = f"the backend asks the balancer to send it; add its folder to internal_files of route {route}"
        log.warning(events.FILE_NOT_SENT, path=path, detail=detail, unlogged=unlogged)
