"""Handles special responses of backends: redirects, errors, answers to logins, and responses that name a file. On a
route with a cache, all responses are special.
"""

from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.exchange import local_replies
from balancer.proxy.exchange.redirect_loops import RedirectLoops
from balancer.proxy.upstream.local_source import LocalSource
from balancer.proxy.upstream.login_connections import asks_for_login
from balancer.proxy.upstream.retrying import replace_response
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.upstream import Upstream

log: Final = get_logger()
PATH_BYTES: Final = 300
_unlogged: Final = LineLimit(5)
_loops: Final = RedirectLoops()


def take_over(exchange: "Exchange", upstream: "Upstream", head: ResponseHead, data: bytes, end: int) -> bool:
    """Return True if this response is replaced, for example by an error page or by the result of a retry. `data[end:]`
    is the data after the head.
    """
    request, downstream = exchange.head, exchange.downstream
    passed_on = exchange.cached is None or exchange.cached.passed_on
    cache = None if exchange.cached is None or exchange.route is None else exchange.route.cache
    if cache is not None and passed_on and not isinstance(upstream, LocalSource):
        cache.passes(exchange, head)
    if head.status < 400 and (head.status >= 300 or request.rare.login or head.names_file):
        _translate_redirect(exchange, head)
        _loops.watch(exchange, head)
    if request.rare.login:
        upstream.reserve_for(downstream.begin_login(request))
    if exchange.route is not None and asks_for_login(head):  # requests of the balancer itself never log in
        upstream.connections.expect_logins()
        if not downstream.may_log_in:
            _drop(exchange, upstream, head, data, end)
            exchange.require_http1()
            return True
    if head.status >= 400:
        if passed_on and replace_response(exchange.attempt, upstream, head, data[end:], monotonic()):
            return True
        if _show_page(exchange, upstream, head, data, end):
            return True
    return head.names_file and _send_file(exchange, upstream, head, data, end)


def _translate_redirect(exchange: "Exchange", head: ResponseHead) -> None:
    """If a redirect points to the address of a backend, replace that address with the URL that the client used."""
    late = None if exchange.route is None else exchange.route.redirects
    if late is not None and late.for_response(exchange.head, head) is None:
        exchange.fill_edits(late.for_request(exchange.values()))


def _show_page(exchange: "Exchange", upstream: "Upstream", head: ResponseHead, data: bytes, end: int) -> bool:
    """If a page is configured for this error of a backend, send it in place of the response."""
    pages = None if exchange.route is None else exchange.route.error_pages
    if pages is None or not pages.replaces(head.status) or exchange.attempt.is_maintenance(head.status):
        return False
    # Keep this backend connection even if the rest of the body has not arrived, because the login is bound to it.
    if exchange.head.rare.login:
        return False
    _drop(exchange, upstream, head, data, end)
    exchange.send_reply(local_replies.with_page(exchange, pages, head))
    return True


def _send_file(exchange: "Exchange", upstream: "Upstream", head: ResponseHead, data: bytes, end: int) -> bool:
    """Send the file that the backend's response asks for.

    If the route does not allow such files, pass the response on, but remove the field with the internal path. Only a
    trusted proxy gets the path, because the proxy may send the file itself.
    """
    route = exchange.route
    if not _releases_file(exchange, head):
        head.hide_file()
        return False
    if route is not None and route.internal_files is not None:
        _drop(exchange, upstream, head, data, end)
        exchange.attempt.forget()
        route.internal_files.send(exchange, head)
        return True
    if route is None or not exchange.downstream.trusted:
        path = head.named_file()[1][:PATH_BYTES].decode("utf-8", "backslashreplace")
        head.hide_file()
        unlogged = None if route is None else _unlogged.admit(route.name, monotonic())
        if route is not None and unlogged is not None:
            detail = f"the backend asks the balancer to send it; add its folder to internal_files of route {route.name}"
            log.warning(events.FILE_NOT_SENT, path=path, detail=detail, unlogged=unlogged)
    return False


def _releases_file(exchange: "Exchange", head: ResponseHead) -> bool:
    """Whether a response that names a file means it. An application may set X-Sendfile first and refuse afterwards, so
    Apache acts only on 200. Flask answers a range with 206. nginx follows X-Accel-Redirect with every status.
    """
    by_place, name = head.named_file()
    succeeds = head.status == 200 or (head.status == 206 and bool(exchange.head.field(b"range")))
    return not by_place or (succeeds and bool(name))


def _drop(exchange: "Exchange", upstream: "Upstream", head: ResponseHead, data: bytes, end: int) -> None:
    """End the attempt, and drop its response."""
    reuse = head.keep_alive and upstream.took_all(exchange) and local_replies.has_ended(head, data, end)
    now = monotonic()
    exchange.attempt.replace(head.status, now, reuse=reuse)
    exchange.attempt.wake_queue(now)
