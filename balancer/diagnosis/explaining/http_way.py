"""Follows an HTTP request from its head to its action, in the order of `Exchange.begin` and `Exchange.act`.

A step that refuses the request raises RefusalError, or ProtocolError if the step uses code of the workers.
"""

from functools import partial
from typing import Final, Literal
from urllib.parse import quote

from balancer.config import model
from balancer.config.model.claim_uses import routing_logins
from balancer.config.model.value_names import function_values
from balancer.config.schema.path_pattern import Groups
from balancer.config.schema.scalars import shown
from balancer.diagnosis.explaining.cache import cache_notes
from balancer.diagnosis.explaining.calls import call_at, call_notes, is_stream_at
from balancer.diagnosis.explaining.case import Case, RefusalError
from balancer.diagnosis.explaining.explanation import Action, Client
from balancer.diagnosis.explaining.gates import RouteGates
from balancer.diagnosis.explaining.limits import client_limits, max_body_of, pool_limits, size_text
from balancer.diagnosis.explaining.messages import Messages, unread_refusal
from balancer.diagnosis.explaining.notes import mirror_notes, route_notes
from balancer.diagnosis.explaining.question import UNIX
from balancer.diagnosis.explaining.reasons import meets
from balancer.diagnosis.explaining.route_search import RouteSearch
from balancer.diagnosis.explaining.shares import chosen_share
from balancer.diagnosis.explaining.tokens import callback_or_logout, token_gate
from balancer.errors import (
    BAD_REQUEST,
    BODY_TOO_LARGE,
    COMPLETED,
    DESTINATION_ELSEWHERE,
    HEAD_TOO_LARGE,
    LOOP,
    METHOD_NOT_ROUTED,
    NO_ROUTE,
    URI_TOO_LONG,
    Outcome,
    ProtocolError,
)
from balancer.protocols import grpc
from balancer.protocols.http1.client_fields import Forwarder
from balancer.protocols.http1.host_fields import HostFields
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.partial import LINE_SLACK
from balancer.protocols.http1.request import RequestParser
from balancer.protocols.http1.trusted_proxies import TrustedProxies
from balancer.proxy.exchange.route_plan import SAFE
from balancer.proxy.gates.route_gates import guards_of, has_private_responses
from balancer.proxy.plans.route_edits import cors_of
from balancer.proxy.plans.snapshot_builder import to_https_route
from balancer.proxy.server import loop_mark_of
from balancer.routing.cors import AllowedOrigins, requested_method
from balancer.routing.destinations import destination_paths
from balancer.routing.file_guards import FileGuards
from balancer.routing.guards import follows_reported_host, named_hosts, stops_strangers
from balancer.routing.path_guards import follow_reroutes
from balancer.routing.preflight_routes import PreflightRoutes
from balancer.routing.rewrite import Rewriter
from balancer.routing.route_answer import RouteAnswer
from balancer.routing.values import RequestValues

_PREFLIGHT: Final = model.RespondAction(status=204)
_NO_ROUTE: Final = model.Route(name="-", action=model.RespondAction(status=404))


class HttpWay:
    """The way of one request. `follow` writes it into the explanation of the case."""

    _request: RequestValues
    _search: RouteSearch

    def __init__(self, case: Case) -> None:
        self._case = case
        self._found = case.found
        listener = self._listener = case.listener
        self._strict = listener.ambiguous_path == "reject"
        self._forwarder = Forwarder(
            peer=case.peer,
            hosts=HostFields(b"http" if listener.tls is None else b"https", loop_mark_of(case.config)),
            proxies=TrustedProxies(listener.trusted_proxies, listener.trusted_for),
            forwarded=listener.forwarded,
        )
        self._route: model.Route | None = None
        self._call: grpc.Call | None = None
        self._is_preflight = False
        self._is_private = False  # because of `match.client`
        self._lacks_login = False  # which the conditions of routes need
        self._has_gates = True  # False for the routes that a listener adds itself

    def follow(self) -> None:
        found = self._found
        try:
            head = self._read_head()
        except ProtocolError as error:
            found.action = RefusalError(error.outcome, str(error)).action(error.outcome.status)
            found.response_fields = unread_refusal(self._case, error.outcome)
            return
        view = self._forwarder.view(head)
        found.client = Client(
            address=view.address or UNIX,
            scheme=view.scheme.decode("ascii"),
            host=view.authority.decode("latin-1"),
            proxy=(self._case.peer or UNIX) if self._forwarder.trusted and head.rare.forwarding else None,
        )
        self._request = self._case.values(head, view)
        try:
            answer = follow_reroutes(head, self._choose_route)
            is_routed = not self._is_preflight and answer is None
            self._case.check_restrictions(view.address, self._restricted_route() if is_routed else "")
            found.action = answer or self._serve()
        except ProtocolError as error:
            where = "" if self._route is None else f"route {self._route.name}: "
            if error.outcome is BAD_REQUEST:  # as in `Exchange.refuse`
                self._route = found.route = None
            self._refuse(RefusalError(error.outcome, f"{where}{error}"))
        except RefusalError as refusal:
            self._refuse(refusal)
        if head.received_target:
            found.notes[:] = dict.fromkeys(found.notes)  # each search for the route has added its notes
            path = head.path.decode("latin-1")
            found.notes.append(f"The readings of this path have different guards, so it counts as {path}.")

    def _restricted_route(self) -> str:
        """Return the route whose maintenance would refuse the request."""
        running, route = self._case.running, self._route
        if route is None or running is None or running.restrictions is None:
            return ""
        names = running.restrictions.routes
        return route.name if route.name in names else self._search.in_maintenance(self._request, route, names)

    def _read_head(self) -> RequestHead:
        raw, limits = self._case.asked.head, self._listener.limits
        if len(raw) > limits.head_bytes:
            long_line = raw.find(b"\r\n") > limits.uri_bytes + LINE_SLACK
            raise ProtocolError(URI_TOO_LONG if long_line else HEAD_TOO_LARGE, "the head is longer than head_bytes")
        return RequestParser(limits, self._listener.request_id == "keep").parse(raw)

    def _refuse(self, refusal: RefusalError) -> None:
        status = refusal.outcome.status
        self._found.action = refusal.action(status)
        self._found.response_fields = self._messages().refusal(refusal.outcome, refusal.fields, self._answered_call())
        self._note_status(refusal.outcome, status)

    def _answered_call(self) -> grpc.Call | None:
        """Return the call if our own errors become a status of gRPC, as in `Exchange.send_reply`."""
        head = self._request.head
        return self._call or (grpc.call_of(head, 0.0) if head.rare.te_trailers else None)

    def _note_status(self, outcome: Outcome, status: int) -> None:
        if status >= 300 and self._answered_call() is not None:
            name = grpc.NAMES[grpc.own_status(outcome, status)]
            self._found.notes.append(f"This is a gRPC call, so its client gets 200 with the grpc-status {name}.")

    def _messages(self) -> Messages:
        return Messages(
            self._case, self._route, self._request, preflight=self._is_preflight, is_private=self._is_private
        )

    # The route.

    def _choose_route(self) -> Action | None:
        """Find the route as `PreflightTable` does: a CORS preflight gets the route of the request that it
        asks about. Returns an action if `oidc` answers before all routes.
        """
        listener, request, found = self._listener, self._request, self._found
        to_https = listener.redirect_to_https if request.view.scheme == b"http" else None
        others = {route.name: route for route in self._case.config.routes}
        served = [others.pop(name) for name in (listener.routes if to_https is None else listener.plain_routes)]
        if (action := callback_or_logout(listener, served, request)) is not None:
            return action
        if (logins := routing_logins(listener, served)) is not None:
            request.user = b""
            self._lacks_login = token_gate(self._case, logins, request).verdict == "refuses"
            found.notes.append("Conditions test the user or claims, so a real token may lead to another route.")
        added = [] if to_https is None else [to_https_route(to_https)]
        self._search = self._search_in([*served, *added])
        route, tested = None, request
        if method := requested_method(request.head):
            later = request.with_method(method)
            routes = PreflightRoutes((each.match, cors_of(listener, each), each) for each in served)
            route = routes.find(request, request.view.address, self._search.find)
            self._is_preflight = cors_of(listener, route) is not None
            if route is not None and route is not self._search.find(later):
                found.notes.append("The route is chosen by the names of the fields that the preflight announces.")
                rest = [each for each in served if each is route or not meets(each.match, later)]
                self._search = self._search_in(rest)
            tested = later if self._is_preflight else request
        if not self._is_preflight:
            route, tested = self._with_reported_host(self._search.find(request))
        passed_over = self._search.passed_over(tested, route, list(others.values()), self._case.secrecy)
        found.passed_over, found.passed_over_total = passed_over
        self._has_gates = route is not None and all(route is not each for each in added)
        if route is None and self._is_preflight:
            route = model.Route(name="preflight", action=_PREFLIGHT)
        self._route = route
        if route is not None:
            request.head.allow_upgrades(route.upgrades)
        found.route = None if route is None else route.name
        self._request = self._case.values(request.head, request.view, route)
        return None

    def _search_in(self, routes: list[model.Route]) -> RouteSearch:
        fastcgi_pools = {pool.name for pool in self._case.config.pools if pool.fastcgi is not None}
        return RouteSearch(self._listener, routes, strict=self._strict, fastcgi_pools=fastcgi_pools)

    def _with_reported_host(self, route: model.Route | None) -> tuple[model.Route | None, RequestValues]:
        """Return the route as `Exchange` finds it behind a proxy, and the request that this route has matched."""
        request, host = self._request, self._request.view.host
        if route is None or host == request.host:
            return route, request
        reported = request.of_head(request.head.with_host(host))
        other = self._search.find(reported)
        guards = None if other is None else guards_of(self._listener, other)
        sites = {name for each in self._case.config.routes for name in named_hosts(each.match)}
        if not follows_reported_host(host, guards_of(self._listener, route), guards, sites):
            return route, request
        self._found.notes.append("The host that the proxy reports has more guards than Host, so it chooses the route.")
        return other, reported

    def _note_index_guards(self, route: model.Route, action: model.FilesAction) -> None:
        request = self._request
        own = guards_of(self._listener, route)
        for name in action.index if request.path.endswith(b"/") else ():
            path = request.path + quote(name).encode("ascii")
            other = self._search.find(request.with_path(path))
            is_fallback = path.decode("ascii") == action.fallback_file
            if other is not None and FileGuards(own, [own]).applies(
                guards_of(self._listener, other), request, path, is_fallback=is_fallback
            ):
                self._found.notes.append(f"{index_note(name)} the guards of the route {other.name} apply too.")

    def _without_route(self) -> RefusalError:
        allowed = b", ".join(self._search.allowed_methods(self._request))
        if not allowed:
            return RefusalError(NO_ROUTE, "no route matches")
        text = f"a route matches only with another method: {allowed.decode('ascii')}"
        return RefusalError(METHOD_NOT_ROUTED, text, b"Allow: " + allowed + b"\r\n")

    # The gates and the action.

    def _serve(self) -> Action:
        route, head = self._route, self._request.head
        self._call = call_at(self._case, route, head)
        is_stream = head.length <= 0 and is_stream_at(self._case, route, head)
        self._found.limits = client_limits(self._listener, route, is_stream=is_stream)
        max_body = max_body_of(self._listener, route)
        if head.length and max_body is not None and head.length > max_body:
            raise RefusalError(BODY_TOO_LARGE, f"Content-Length is over max_body, which is {size_text(max_body)}")
        if route is None:
            if self._lacks_login:
                RouteGates(self._case, self._listener, _NO_ROUTE).check(self._request)
            raise self._without_route()
        gates = RouteGates(self._case, self._listener, route)
        if self._has_gates:
            gates.check(self._request, preflight=self._is_preflight)
        action = route.action
        if self._is_preflight:
            return self._answer_preflight(route)
        if self._case.protection(route).beside_client_guard and not has_private_responses(self._listener, route):
            self._is_private = stops_strangers(route.name, partial(self._search.guards_for, self._request))
        if isinstance(action, model.RedirectAction | model.RespondAction):
            return self._answer(route, action)
        if head.rare.max_forwards == 0:
            self._found.response_fields = self._messages().options()
            return Action(kind="respond", status=200, text="the balancer answers OPTIONS with Max-Forwards: 0 itself")
        if isinstance(action, model.FilesAction):
            return self._serve_files(route, action)
        if isinstance(action, model.PoolAction):
            return self._forward(route, gates, "pool", action.pool, f"the pool {action.pool} gets the request")
        if isinstance(action, model.SharesAction):
            groups = Groups(route.match.path_regex).names
            pool, text = chosen_share(action, groups, self._case, self._request)
            return self._forward(route, gates, "split", pool, text)
        pool, kind = (action.read, "read") if head.method in SAFE else (action.write, "write")
        text = f"{head.method.decode('ascii')} is a {kind}, so the pool {pool} gets the request"
        return self._forward(route, gates, "split", pool, text)

    def _answer_preflight(self, route: model.Route) -> Action:
        cors = cors_of(self._listener, route)
        assert cors is not None
        self._found.response_fields = self._messages().answer(RouteAnswer(_PREFLIGHT))
        verdict = "allowed" if AllowedOrigins(cors.origins).allowed(self._request.head) else "not allowed"
        return Action(kind="preflight", status=204, text=f"answer to a CORS preflight request; its origin is {verdict}")

    def _answer(self, route: model.Route, action: model.RedirectAction | model.RespondAction) -> Action:
        answer = RouteAnswer(action, Groups(route.match.path_regex).names)
        self._found.response_fields = self._messages().answer(answer)
        self._note_status(COMPLETED, action.status)
        if isinstance(action, model.RedirectAction):
            to = answer.fields(self._request).partition(b": ")[2].strip().decode("ascii")
            return Action(kind="redirect", status=action.status, text=f"redirect to {to}", location=to)
        body = f"the body {shown(action.body)}" if self._case.secrecy.reveals else f"{len(answer.body):,} bytes"
        text = f"fixed response with {body}" if action.body else "fixed response without a body"
        return Action(kind="respond", status=action.status, text=text)

    def _serve_files(self, route: model.Route, action: model.FilesAction) -> Action:
        path = self._target(route, self._request.head).partition(b"?")[0].decode("latin-1")
        self._found.response_fields = self._messages().response()
        self._found.notes += route_notes(self._listener, route, None)
        if route.cache is not None and (pool := action.php or action.otherwise) is not None:
            self._found.notes += cache_notes(
                self._case.config, self._listener, route, self._case.backends(pool).pool, self._request
            )
        self._note_index_guards(route, action)
        parts = [f"the file {shown(path)} in the folder {action.root}"]
        parts += [] if action.php is None else [f"the pool {action.php} runs PHP scripts"]
        if action.listing is not None:
            formats = {"auto": "HTML or JSON"}.get(action.listing.format, action.listing.format.upper())
            parts.append(f"a folder without an index is listed in {formats}")
        instead = [] if action.fallback_root is None else [f"the folder {action.fallback_root}"]
        instead += [] if action.fallback_file is None else [f"the file {action.fallback_file}"]
        instead.append("404" if action.otherwise is None else f"the pool {action.otherwise}")
        return Action(kind="files", text="; ".join([*parts, f"if it is missing: {', then '.join(instead)}"]))

    def _forward(
        self, route: model.Route, gates: RouteGates, kind: Literal["pool", "split"], name: str, text: str
    ) -> Action:
        found, request = self._found, self._request
        head = request.head
        if self._forwarder.loops(head):
            raise RefusalError(LOOP, "the request has already passed this balancer twice")
        rewrites_copy = head.rare.destination and route.rewrite is not None and route.rewrite_responses != "off"
        if rewrites_copy and None in map(self._path_for, destination_paths(head.raw, request.view.authority)):
            raise RefusalError(DESTINATION_ELSEWHERE, "the route rewrites paths, and does not serve Destination")
        target = self._target(route, head)
        action = Action(kind=kind, text=text)
        backends = self._case.backends(name)
        found.notes += mirror_notes(route, head)
        found.notes += cache_notes(self._case.config, self._listener, route, backends.pool, request)
        unavailable = backends.unavailable(request)
        found.fallback = route.fallback
        if unavailable is not None and route.fallback is not None:
            fallback = self._case.backends(route.fallback)
            if fallback.unavailable(request) is None:
                backends, unavailable, found.fallback = fallback, None, None
                text = f"no backend of the pool {name} is in use, so the pool {route.fallback} gets the request"
                action = Action(kind="fallback", text=text)
        found.pool = backends.shares(request)
        if unavailable is not None:
            also = "" if route.fallback is None else f" or of the fallback pool {route.fallback}"
            found.fallback = None
            raise RefusalError(unavailable, f"no backend of the pool {name}{also} is in use")
        messages = self._messages()
        found.target = target.decode("latin-1")
        found.limits |= pool_limits(backends.pool, route, request, head.method, self._call)
        sent = messages.request(target, backends.pool, self._forwarder.block(head), gates.service)
        if self._call is not None:
            sent.mark_call(self._call.is_web)
        found.request_fields = messages.request_changes(sent, backends.pool, self._path_for)
        found.response_fields = messages.response()
        found.notes += route_notes(self._listener, route, backends.pool, is_call=self._call is not None)
        found.notes += call_notes(self._listener, backends.pool, head)
        return action

    def _target(self, route: model.Route, head: RequestHead) -> bytes:
        """Return the path and the query for the backend. Raises ProtocolError."""
        rewrite = route.rewrite
        if rewrite is None:
            return head.target
        values = {name: f"(python.{name})".encode() for name in function_values(rewrite.to)}
        names_file = isinstance(route.action, model.FilesAction)
        return Rewriter(rewrite, strict=self._strict, names_file=names_file).target(head.target, values)

    def _path_for(self, target: bytes) -> bytes | None:
        """Return the backend's path for a path in a WebDAV field, or None if another route serves it."""
        request = self._request
        head = request.head.as_get(target).with_method(request.method)
        try:
            route = self._search.find(request.of_head(head))
            return self._target(route, head) if route is not None and route is self._route else None
        except ProtocolError:
            return None


def index_note(name: str) -> str:
    """Return the beginning of the note that the index file `name` has further guards."""
    return f"If the index is {name},"
