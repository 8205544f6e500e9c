"""Writes the heads that the balancer would send for a request, and lists their changed header fields.

The functions of the workers write these heads. Texts in parentheses stand for values that only a real request has.
"""

from typing import Final

import msgspec

from balancer.config import model
from balancer.config.model.errors import BUILT_IN
from balancer.config.schema.path_pattern import Groups
from balancer.diagnosis.explaining.case import Case
from balancer.diagnosis.explaining.explanation import FieldChange
from balancer.diagnosis.explaining.field_changes import NEW_ID, FieldChanges
from balancer.diagnosis.explaining.tokens import identity_edit
from balancer.errors import Outcome
from balancer.protocols.grpc import Call
from balancer.protocols.http1.field_lines import in_any_spelling, without_fields
from balancer.protocols.http1.forwarding import OF_BACKEND
from balancer.protocols.http1.message import ALLOW
from balancer.proxy.exchange.grpc_adapter import as_status
from balancer.proxy.exchange.local_replies import NO_CACHE, edited, for_outcome
from balancer.proxy.plans.route_edits import cors_of, edits_of, preflight_edits
from balancer.proxy.upstream.connections.http1 import request_head
from balancer.proxy.upstream.connections.http2_backend_stream import as_grpc, field_lines
from balancer.proxy.upstream.request import BackendRequest, backend_request
from balancer.routing.destinations import PathFor, with_backend_urls
from balancer.routing.error_pages import ErrorPage, ErrorPages
from balancer.routing.private_responses import with_private_responses
from balancer.routing.route_answer import RouteAnswer
from balancer.routing.values import RequestValues

BACKEND_NAME: Final = b"(the backend's address)"
OF_SERVICE: Final = b"(from the login service)"
CORS_OF_BACKEND: Final = FieldChange("remove", "Access-Control-*")


class Messages:
    """The messages for one request. `route` is None if no route matches. `preflight` means that the balancer answers a
    CORS preflight. `is_private` means that `match.client` guards the request.
    """

    def __init__(
        self, case: Case, route: model.Route | None, request: RequestValues, *, preflight: bool, is_private: bool
    ) -> None:
        listener = case.listener
        captures = () if route is None else Groups(route.match.path_regex).names
        edits = preflight_edits(listener, route, captures) if preflight and route is not None else None
        edits = edits or edits_of(listener, route, captures)
        self._edits = edits if edits.varying is None else edits.varying.for_request(request)
        if is_private:
            self._edits = with_private_responses(self._edits)
        self._changes = FieldChanges(listener, route, request.host, case.secrecy)
        self._pages = (None if route is None else route.error_pages) or listener.error_pages
        self._translates = route is not None and route.rewrite_responses != "off"
        self._has_cors = cors_of(listener, route) is not None
        self._request = request
        self._forged, self._identity = (frozenset[str](), b"") if route is None else identity_edit(case, route)
        self._gates = case.found.gates

    def request(
        self, target: bytes, pool: model.Pool, ours: bytes, service: model.ForwardAuth | None
    ) -> BackendRequest:
        """Return the request for a backend of `pool`. `ours` are the fields about the client. `service` is the route's
        first login service. Fields that any of its services may set are replaced.
        """
        head, configured = self._request.head, self._edits.edit_request
        names = [] if service is None else service.copied
        replaced = in_any_spelling(self._forged.union(names))
        asked = any(gate.kind == "forward_auth" and gate.verdict == "assumed" for gate in self._gates)
        copied = b"".join(b"\r\n%b: %b" % (name.encode("ascii"), OF_SERVICE) for name in names if asked)

        def edit(lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
            lines, ours = without_fields(lines, replaced) + self._identity + copied, without_fields(ours, replaced)
            return (lines, ours) if configured is None else configured(lines, ours)

        host = {"keep": None, "backend": OF_BACKEND}.get(pool.host, pool.host.encode("ascii"))
        ours += b"" if head.request_id else b"\r\nX-Request-Id: " + NEW_ID
        request = backend_request(head, target, host, ours, edit)
        request.name_backend(BACKEND_NAME)
        return request

    def request_changes(self, forwarded: BackendRequest, pool: model.Pool, path_for: PathFor) -> list[FieldChange]:
        """Return the changes that lead to `forwarded`. `path_for` translates the paths in fields of WebDAV."""
        request = self._request
        if pool.protocol == "http2" and forwarded.is_grpc_web:
            forwarded = as_grpc(forwarded)[0]
        is_http2 = pool.protocol == "http2" and not forwarded.upgrade
        sent = _http2_head(forwarded) if is_http2 else request_head(forwarded)
        if request.head.rare.destination and self._translates:
            backend = (b"http://" if pool.tls is None else b"https://") + forwarded.host
            sent = with_backend_urls(sent, request.view.authority, backend, path_for)
        return self._changes.of_request(request.head.raw, sent)

    def response(self) -> list[FieldChange]:
        """Return the changes of a response from a backend or a file."""
        return [*([CORS_OF_BACKEND] if self._has_cors else []), *self._changes.of_response(self._edits.edit_response)]

    def answer(self, answer: RouteAnswer) -> list[FieldChange]:
        """Return the fields of a redirect or a fixed response, as `local_replies.by_route` writes them."""
        fields, edit = answer.fields(self._request), self._edits.edit_response
        if answer.body:
            fields = b"Content-Type: " + answer.content_type + b"\r\n" + fields
        elif answer.status >= 400 and _page(self._pages, answer.status, self._request) is not None:
            fields, edit = fields + NO_CACHE, self._edits.edit_error
        return self._changes.of_own_response(edited(fields, edit))

    def options(self) -> list[FieldChange]:
        """Return the fields of the answer to OPTIONS with `Max-Forwards: 0`."""
        return self._changes.of_own_response(edited(b"Allow: " + ALLOW + b"\r\n", self._edits.edit_error))

    def refusal(self, outcome: Outcome, fields: bytes, call: Call | None) -> list[FieldChange]:
        page = _page(self._pages, outcome.status, self._request)
        reply = for_outcome(outcome, None, self._edits.edit_error, fields, page)
        reply = reply if call is None else as_status(reply, call, self._request.head, -1)
        return self._changes.of_own_response(reply.fields)


def unread_refusal(case: Case, outcome: Outcome) -> list[FieldChange]:
    """Return the fields of the response to a request whose head is refused."""
    listener = case.listener
    page = _page(listener.error_pages, outcome.status, None)
    fields = for_outcome(outcome, None, edits_of(listener).edit_error, page=page).fields
    return FieldChanges(listener, None, b"", case.secrecy).of_own_response(fields)


def _http2_head(request: BackendRequest) -> bytes:
    """Return what a backend gets with HTTP/2, in the form of HTTP/1.1."""
    return b"%b %b HTTP/1.1%b\r\n" % (request.method, request.target, field_lines(request))


def _page(settings: model.ErrorPages | None, status: int, request: RequestValues | None) -> ErrorPage | None:
    """Return a page if the error has one.

    This function reads no file. If a file is configured, it returns the built-in page instead.
    """
    if settings is None:
        return None
    pages = {key: page and BUILT_IN for key, page in settings.pages.items()}
    built_in = ErrorPages.of(msgspec.structs.replace(settings, pages=pages), {})
    return None if built_in is None else built_in.page(status, request)
