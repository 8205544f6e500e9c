"""Responses of the balancer itself: from a route's action, or because an exchange cannot go on. The functions create
these responses, and the exchange sends them.
"""

import math
import re
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, ClassVar

from balancer.clock import monotonic
from balancer.errors import (
    COMPLETED,
    FUNCTION_REFUSED,
    MAINTENANCE,
    METHOD_NOT_ROUTED,
    METHOD_REFUSED,
    NO_ROUTE,
    POOL_FULL,
    POOL_RESTING,
    QUEUE_TIMEOUT,
    Outcome,
)
from balancer.protocols.http1.answers import answer, prefers_json
from balancer.protocols.http1.forwarding import Edit, remaining_lines
from balancer.protocols.http1.message import ALLOW, RequestHead, ResponseHead
from balancer.routing.error_pages import ErrorPage, ErrorPages

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.route_plan import RoutePlan

TEXT = b"text/plain; charset=utf-8"
# Caches must not use a configured error page for later requests. Without this field, a cache may store a 404 (RFC 9110
# section 15.1).
NO_CACHE = b"Cache-Control: no-cache\r\n"
# When an error page replaces the body of a backend's response, these header fields are kept, because the client needs
# them. They are the fields for logins, for alternatives and retry times, for cookies, and for CORS.
_KEPT = re.compile(
    rb"\r\n(?:www-authenticate|allow|retry-after|set-cookie|access-control-[a-z-]+):[^\r]*", re.IGNORECASE
)


@dataclass(frozen=True, slots=True)
class LocalReply:
    """A complete response. `fields` are header fields, each with its CRLF.

    If `body` is None, the body is the text of the status, such as `Bad Gateway`, and `request_id`. It is JSON if
    `json` is true.
    `content_type` is empty if the response has no Content-Type, or if `fields` already contains that header.
    """

    outcome: Outcome
    status: int
    fields: bytes
    body: bytes | None = None
    content_type: bytes = TEXT
    json: bool = False
    request_id: bytes = b""
    rest: ClassVar[bytes] = b""

    def text(self, date: bytes, *, close: bool, head: bool) -> bytes:
        """Return the response as text. `head` means that the request has the method HEAD."""
        return answer(
            self.status,
            json=self.json,
            close=close,
            head=head,
            date=date,
            fields=self.fields,
            body=self.body,
            content_type=self.content_type,
            request_id=self.request_id,
        )


def fields_for(reason: Outcome, status: int, retry_after: int = 1) -> bytes:
    """Return the header fields for `reason`, each ended by CRLF. A 503 gets `retry_after` as its Retry-After."""
    fields = b""
    if reason.proxy_status:
        fields += b"Proxy-Status: balancer; error=" + reason.proxy_status.encode("ascii") + b"\r\n"
    if status == 503 and reason is not MAINTENANCE:  # it brings its own
        fields += b"Retry-After: %d\r\n" % retry_after
    if reason is METHOD_REFUSED:
        fields += b"Allow: " + ALLOW + b"\r\n"
    return fields


def edited(fields: bytes, edit: Edit | None) -> bytes:
    """Return `fields`, changed by `edit` of the listener or the route."""
    if edit is None:
        return fields
    # An edit expects CRLF before each line, but `fields` has it after each line. Both may be empty.
    return (edit((b"\r\n" + fields)[:-2]) + b"\r\n")[2:]


def for_outcome(
    outcome: Outcome,
    head: RequestHead | None,
    edit: Edit | None,
    fields: bytes = b"",
    page: ErrorPage | None = None,
    *,
    retry_after: int = 1,
    request_id: bytes = b"",
) -> LocalReply:
    """Return the response for `outcome`. `page` replaces the usual text. `head` is None for unreadable requests."""
    status = outcome.status
    fields = fields_for(outcome, status, retry_after) + fields
    if page is not None:
        return LocalReply(outcome, status, edited(fields + NO_CACHE, edit), page.body, page.content_type)
    json = head is not None and prefers_json(head.field(b"accept"))
    return LocalReply(outcome, status, edited(fields, edit), json=json, request_id=request_id)


def refusal(exchange: Exchange, outcome: Outcome, fields: bytes = b"") -> LocalReply:
    """Return the response that ends an exchange with `outcome`. `fields` are header fields, each ended by CRLF."""
    edit, page = _edit(exchange), _page(exchange, outcome.status)
    retry_after = _retry_after(exchange, outcome)
    return for_outcome(
        outcome, exchange.head, edit, fields, page, retry_after=retry_after, request_id=exchange.ensure_id()
    )


def _retry_after(exchange: Exchange, outcome: Outcome) -> int:
    """Return the seconds after which the pool can probably serve a request again, or 1 if that is unknown."""
    if exchange.destination is None:
        return 1
    pool = exchange.destination.pool
    if outcome is POOL_RESTING:
        return max(math.ceil(pool.state.backoff_until - monotonic()), 1)
    if pool.queue is not None and (outcome is POOL_FULL or outcome is QUEUE_TIMEOUT):
        return max(round(pool.queue.seconds_until_free(monotonic())), 1)
    return 1


def passed_on(exchange: Exchange, outcome: Outcome, status: int, lines: bytes, body: bytes) -> LocalReply:
    """Return the refusal of another server. `lines` are its field lines, each preceded by CRLF."""
    return LocalReply(outcome, status, edited((lines + b"\r\n")[2:], _edit(exchange)), body, b"")


def with_page(exchange: Exchange, pages: ErrorPages, head: ResponseHead) -> LocalReply:
    """Return the error page that replaces the backend's response `head`. A page for this status must be configured."""
    page = pages.page(head.status, exchange.values())
    assert page is not None
    lines = b"".join(_KEPT.findall(remaining_lines(head.raw, head.line_end, head.cuts)))
    fields = edited((lines + b"\r\n")[2:] + NO_CACHE, _edit(exchange))
    return LocalReply(COMPLETED, head.status, fields, page.body, page.content_type)


def with_status(exchange: Exchange, status: int, fields: bytes) -> LocalReply:
    """Return a response whose status does not count as a failure of the exchange, such as 404 for a file."""
    page = _page(exchange, status) if status >= 400 else None
    edit = _edit(exchange)
    if page is not None:
        return LocalReply(COMPLETED, status, edited(fields + NO_CACHE, edit), page.body, page.content_type)
    json = prefers_json(exchange.head.field(b"accept"))
    request_id = exchange.ensure_id() if status >= 400 else b""
    return LocalReply(COMPLETED, status, edited(fields, edit), json=json, request_id=request_id)


def without_route(exchange: Exchange) -> LocalReply:
    """Return the response to a request without a route: 405 if routes exist for other methods, and otherwise 404."""
    downstream, head = exchange.downstream, exchange.head
    view = downstream.view(head)
    table = downstream.listener.tables[view.scheme]
    allowed = table.allowed_methods(exchange.values() if table.needs_values else head, view.address)
    if allowed:
        return refusal(exchange, METHOD_NOT_ROUTED, b"Allow: " + b", ".join(allowed) + b"\r\n")
    return refusal(exchange, NO_ROUTE)


def _page(exchange: Exchange, status: int) -> ErrorPage | None:
    pages = (exchange.route or exchange.downstream.listener).error_pages
    return None if pages is None else pages.page(status, exchange.values())


def fill_edits(exchange: Exchange) -> None:
    """Fill the request's values into header changes that still lack them."""
    varying = exchange.edits.varying
    if varying is not None:
        exchange.replace_edits(varying.for_request(exchange.values()))


def _edit(exchange: Exchange) -> Edit | None:
    """Return the change of header fields for our own errors."""
    fill_edits(exchange)
    return exchange.edits.edit_error


def by_function(exchange: Exchange, status: int, fields: bytes, body: bytes) -> LocalReply:
    """Return the `Reply` of a function. An error without a body or its type gets the configured page."""
    fill_edits(exchange)
    exchange.replace_edits(exchange.admission.changed(exchange.edits))  # a login service may have renewed its cookie
    has_type = b"\ncontent-type:" in b"\n" + fields.lower()
    if body and not has_type:
        fields += b"Content-Type: %b\r\n" % TEXT
    if status < 400:
        return LocalReply(COMPLETED, status, edited(fields, exchange.edits.edit_response), body, b"")
    if body or has_type:
        return LocalReply(FUNCTION_REFUSED, status, edited(fields, exchange.edits.edit_error), body, b"")
    return replace(with_status(exchange, status, fields), outcome=FUNCTION_REFUSED)


def by_route(exchange: Exchange, route: RoutePlan) -> LocalReply:
    """Return the response of a route's redirect or respond action. An error without a body gets the configured page.
    For other routes, return the answer to OPTIONS with `Max-Forwards: 0` (RFC 9110 section 7.6.2).
    """
    answer, edits, values = route.answer, exchange.edits, exchange.values()
    if answer is None:
        return LocalReply(COMPLETED, 200, edited(b"Allow: " + ALLOW + b"\r\n", edits.edit_error), b"")
    fields = answer.fields(values)
    if answer.status >= 400 and not answer.body and route.error_pages is not None:
        page = route.error_pages.page(answer.status, values)
        if page is not None:
            fields = edited(fields + NO_CACHE, edits.edit_error)
            return LocalReply(COMPLETED, answer.status, fields, page.body, page.content_type)
    if answer.body:
        fields = b"Content-Type: " + answer.content_type + b"\r\n" + fields
    return LocalReply(COMPLETED, answer.status, edited(fields, edits.edit_response), answer.body, b"")
