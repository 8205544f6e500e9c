"""One HTTP request and its response, from the end of the request's head to the end of the response. Read this first.

The code follows the life of an exchange:

1. `begin` shows the phases of a request: route, early answers, gates, function, and an action such as `forward`.
2. `Dispatch.start` picks a backend. Its `Attempt` gets a stream to it, and sends the request.
3. `request_data` sends the rest of the request's body.
4. `on_head` sends the head of the response to the client, unless `_intercept` replaces the response.
5. `on_data` and `on_end` send its body.
6. `complete` counts and logs. An exchange ends with `on_error` instead if the backend or the balancer failed, or with
   `cancel` if the client is gone.

An exchange knows neither the protocol of its client (`ClientSide`) nor that of its backend (`BackendStream`).
"""

import asyncio
import math
from typing import TYPE_CHECKING, Final

from balancer import errors
from balancer.balancing.backend import BackendState
from balancer.clock import monotonic
from balancer.errors import (
    BAD_REQUEST,
    BODY_TOO_LARGE,
    CLIENT_CONNECTIONS,
    CONNECTION_LOGIN,
    DEADLINE_EXCEEDED,
    DESTINATION_ELSEWHERE,
    LOOP,
    STREAM_REFUSED,
    UPSTREAM_TRUNCATED,
    Outcome,
    ProtocolError,
    Source,
)
from balancer.protocols import grpc
from balancer.protocols.grpc_web import WebResponse, is_grpc
from balancer.protocols.http1.framing import forwardable_trailers
from balancer.protocols.http1.message import CHUNKED, PLAIN, RequestHead, ResponseHead
from balancer.protocols.http1.proxy_fields import URL_FIELDS
from balancer.proxy.exchange import call_errors, local_replies, named_files, webdav
from balancer.proxy.exchange.base_exchange import BaseExchange
from balancer.proxy.exchange.expectation import Expectation
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.proxy.exchange.refusals import log_refusal
from balancer.proxy.exchange.report import report
from balancer.proxy.exchange.route_plan import SAFE, Passage
from balancer.proxy.exchange.session_fields import add_session_code
from balancer.proxy.exchange.tunnel import Tunnel
from balancer.proxy.exchange.visitor_version import choose_version
from balancer.proxy.upstream.buffered_upload import EXPECT
from balancer.proxy.upstream.connections.login_connections import asks_for_login
from balancer.proxy.upstream.mirror import MirrorCopy, MirrorPlan, can_be_copied
from balancer.proxy.upstream.request import BackendRequest, ScriptFile, backend_request
from balancer.proxy.upstream.requester import Requester
from balancer.proxy.upstream.stream import BackendStream, ResponseReceiver
from balancer.routing.guards import Guards, follows_reported_host
from balancer.routing.original_urls import drop_guarded_urls
from balancer.routing.private_responses import for_status

if TYPE_CHECKING:
    from balancer.protocols.http1.client_view import ClientView
    from balancer.proxy.cache.results import Result
    from balancer.proxy.exchange.client_side import ClientSide
    from balancer.proxy.exchange.held_body import HeldBody
    from balancer.proxy.exchange.route_plan import Decided, RoutePlan
    from balancer.proxy.files.file_responses import ReadyFile
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.proxy.worker_context import WorkerContext
    from balancer.routing.edits import RouteEdits

COMPLETED: Final = errors.COMPLETED  # compiled code would look up an imported constant at each use


class Exchange(BaseExchange):
    """One request and its response. The object is then reused, possibly for another client.

    - `edits` are the header changes for this request.
    - `script` is the PHP script that the folder of the route has found.
    - `in_parts` means that the response did not arrive at once.
    """

    __slots__ = (
        "_body_limit",
        "_chunked_bytes",
        "_copies",
        "_early",
        "_expectation",
        "_has_length",
        "_held",
        "_proxy_fields",
        "_relay",
        "_trailers",
        "_web",
        "edits",
        "in_parts",
        "script",
    )

    edits: "RouteEdits"

    def __init__(self, downstream: "ClientSide", server: "WorkerContext") -> None:
        super().__init__(downstream, server)
        self.script: ScriptFile | None = None
        self.in_parts = False
        self._has_length = False  # of a response in parts
        self._proxy_fields = b""
        self._body_limit: int | None = None  # `max_body`
        self._chunked_bytes = 0
        self._early = self._trailers = b""  # the part of the body that arrived while no attempt could take it
        self._copies: list[MirrorCopy] | None = None  # those for mirrors that wait for the rest of the body
        self._held: HeldBody | None = None
        self._expectation: Expectation | None = None
        self._relay: ResponseReceiver | None = None  # gets the body instead of the client: an encoder or a tunnel
        self._web: WebResponse | None = None  # translates a response in parts for a client of gRPC-Web

    def free(self) -> None:
        self._expectation = self._relay = None
        super().free()

    # From the request head to an action.

    def begin(self, head: RequestHead) -> None:
        """Process a request. If it cannot be served, raise ProtocolError before anything is sent to a backend."""
        downstream = self.downstream
        listener = downstream.listener
        self.head = head
        self.started = now = monotonic()
        self.status = 0
        self.head_s = -1.0
        self.destination = self.user = self.identity = self.cached = self.script = self.call = self.decided = None
        self.uploading = self.in_parts = False
        self._changes = ()
        self.outcome = COMPLETED
        self.request_id = head.request_id
        tracer = self.server.tracer
        self.journal = None if tracer is None else tracer.journal_for(head, now)

        # The route.
        view = downstream.view(head) if downstream.needs_view else None
        route = listener.table.find(head, downstream.peer) if view is None else self._find_route(view)
        self.route = route
        self.edits = listener.edits if route is None else route.edits
        if route is not None and route.carries_calls:
            self.call = self._find_call(now)

        # Early answers.
        if view is not None and downstream.trusted and not downstream.may_connect(view.address):
            # Read the body, so that the connection can stay open. The proxy may use it for other clients.
            if head.length:
                self._expect_body(None)
            self.reply_at_once(self.refusal(CLIENT_CONNECTIONS))
            return
        if head.length:
            self._expect_body(self._max_body())
        if route is None:
            downstream.forwarder.notice_proxy(head)
            self.reply_at_once(local_replies.without_route(self))
            return

        if route.special:
            if head.rare is not PLAIN:
                downstream.forwarder.notice_proxy(head)
            # The gates of the route. If one of them needs time, `act` is called later.
            if route.gates and not self.pass_gates(route):
                return
            # The action of the route. If only its gates make it `special`, forward as usual.
            if self._needs_action(route):
                self.act()
                return

        # Try to get a response from the pool. When it arrives, `on_head` continues.
        destination = route.destination
        assert destination is not None
        self.forward(destination, now)

    def _needs_action(self, route: "RoutePlan") -> bool:
        return not route.only_forwards or len(self._changes) > 0 or self.head.rare is not PLAIN

    def route_again(self) -> None:
        """Go on with a request whose token had to be verified before its route was known. Raises ProtocolError."""
        self.route = route = self._find_route(self.downstream.view(self.head))
        self.edits = self.downstream.listener.edits if route is None else route.edits
        if route is None:
            self.reply_at_once(local_replies.without_route(self))
            return
        if route.carries_calls:
            self.call = self._find_call(self.started)
        self._limit_body(self._max_body(), "max_body")
        self._pass_rest(route, 0)

    def _limit_body(self, limit: int | None, key: str) -> None:
        self._body_limit = limit
        if limit is not None and (self._chunked_bytes if self.head.length == CHUNKED else self.head.length) > limit:
            raise ProtocolError(BODY_TOO_LARGE, f"the content is over {key}")

    def _max_body(self) -> int | None:
        limit = None if self.route is None else self.route.max_body
        # A call may stream for days, so the limit of the listener applies only if the call has a length.
        if limit is None and (self.head.length != CHUNKED or not self.is_stream()):
            return self.downstream.listener.limits.max_body
        return limit

    def _find_call(self, now: float) -> grpc.Call | None:
        call = grpc.call_of(self.head, now)
        if call is not None:
            self.downstream.note_call(call.is_web)
        return call

    def _find_route(self, view: "ClientView") -> "RoutePlan | None":
        """Return the route. Call this if the choice needs more than the request's head and the peer."""
        downstream = self.downstream
        if downstream.logins is not None:
            downstream.logins.serve(view.address)
        table = downstream.listener.tables[view.scheme]
        head = self.head
        route = table.find(self.values() if table.needs_values else head, view.address)
        if route is not None and view.authority != head.host_field and view.host != head.host:
            route = self._route_for_both_hosts(route, view.host)
        if route is not None and downstream.trusted:
            for name, _, _ in head.rare.forwarding:
                if name in URL_FIELDS:
                    drop_guarded_urls(head, view.host, route.guards, self._guards_for, downstream.listener.sites)
                    break
        return route

    def _route_for_both_hosts(self, route: "RoutePlan", host: bytes) -> "RoutePlan | None":
        """A proxy reports another `host`, and the backend may believe either."""
        other = self._route_for(self.head.with_host(host))
        if other is route:
            return route
        guards = None if other is None else other.guards
        return other if follows_reported_host(host, route.guards, guards, self.downstream.listener.sites) else route

    def _route_for(self, reading: RequestHead) -> "RoutePlan | None":
        view = self.downstream.view(self.head)
        table = self.downstream.listener.tables[view.scheme]
        return table.find(self.values().of_head(reading) if table.needs_values else reading, view.address)

    def _guards_for(self, reading: RequestHead) -> Guards | None:
        route = self._route_for(reading)
        return None if route is None else route.guards

    def act(self, waited: bool = False) -> None:
        head, route = self.head, self.route
        assert route is not None
        if route.ask_function is not None and self.decided is None:
            if not waited:
                self.before_waiting()
            if route.timeout is not None:
                self.limit_time(route.timeout)
            route.ask_function(self)
            return
        if route.edits.varying is not None:
            self.edits = route.edits.varying.for_request(self.values())
        if self._changes:
            self.fill_edits(self.edits)
        if route.answer is not None or head.rare.max_forwards == 0:
            self.reply_at_once(local_replies.by_route(self, route))
            return
        if route.mirrors is not None:
            self._mirror(route.mirrors, waited)
        if route.handler is not None:
            if not waited:
                self.before_waiting()
            route.handler.begin(self)
        else:
            self.forward(self.chosen_pool(route), monotonic() if waited else self.started, waited)

    def follow(self, decided: "Decided") -> None:
        """Begin the action, after the function of the route has agreed. Raises ProtocolError."""
        self.decided = decided
        held, self._held = self._held, None
        self.stop_timers()  # the action starts its own timeouts, but still needs the body
        if held is not None:
            self._held = held
            self._early = held.content
        self.act(True)

    def chosen_pool(self, route: "RoutePlan") -> "Destination":
        if self.decided is not None and self.decided.destination is not None:
            return self.decided.destination
        return route.destination or route.split(self.head.method)

    def _mirror(self, mirrors: list[MirrorPlan], waited: bool) -> None:
        """Begin the copies of a request that has passed the gates."""
        head = self.head
        if head.rare is not PLAIN and (not can_be_copied(head) or self.downstream.forwarder.loops(head)):
            return
        content, trailers = (self._early, self._trailers) if waited and head.length else (b"", b"")
        copies = []
        for mirror in mirrors:
            if mirror.admits(self.context, head.length, is_safe=head.method in SAFE):
                self._proxy_fields = self.proxy_fields()
                try:
                    request = self.request_for(mirror.destination)
                except ProtocolError:  # the action of the route refuses this path, if it needs the rewrite
                    break
                copy = MirrorCopy(self, mirror, request)
                copy.begin(content, not self.uploading, trailers)
                copies.append(copy)
        if self.uploading and copies:
            self._copies = copies

    def _abandon_copies(self) -> None:
        copies, self._copies = self._copies, None
        if copies is not None:
            for copy in copies:
                copy.abandon()

    def before_waiting(self) -> None:
        super().before_waiting()
        if self.head.length:
            self._early = self._received()

    def forward(self, destination: "Destination", now: float, waited: bool = False) -> None:
        """Send the request to a pool. `waited` means that `before_waiting` was called. Raises ProtocolError."""
        head, route = self.head, self.route
        assert route is not None
        if route.carries_calls and self.call is None and grpc.is_connect_stream(head):
            destination = destination.with_call_timeouts()
        if destination.pool.versions is not None:
            destination = self.with_version(destination)
        self.destination = destination
        if head.rare is not PLAIN and self._answers_itself(route):
            return
        self._proxy_fields = self.proxy_fields()
        request = self.request_for(destination)
        if head.length:
            content = self._early if waited else self._received()
            request.add_body(content, not self.uploading, self._trailers)
            self._early = b""
            if waited:
                self.downstream.resume_reading()
        # The code below must not raise an exception, or the attempt that starts now would never be ended.
        if route.timeout is not None:
            self.limit_time(route.timeout)
        if self.call is not None and self.call.timeout < math.inf:
            self.limit_time(self.call.timeout, DEADLINE_EXCEEDED)
        if head.rare.continues:
            if self._held is None:
                self._expectation = Expectation(self.server.deadlines, self._send_continue, now)
            else:
                request.replace_lines(EXPECT)  # `hold_body` has met it
        self.dispatch.start(destination, request, now)

    def with_version(self, destination: "Destination") -> "Destination":
        """During a deployment, narrow `destination` to the version of this visitor."""
        pool = destination.pool
        if pool.versions is None or destination.side is not None:
            return destination
        secure = self.downstream.view(self.head).scheme == b"https"
        side, change = choose_version(self, pool.versions, pool.affinity, secure=secure)
        if change is not None:
            self.change_fields(change)  # for edits that only the response selects
            self.edits = change(self.edits)
        return destination.at(side)

    def _answers_itself(self, route: "RoutePlan") -> bool:
        """Answer a request that no backend may get because of a rare header field. Return whether it was answered."""
        head, downstream = self.head, self.downstream
        if head.rare.max_forwards == 0:
            self.reply_at_once(local_replies.by_route(self, route))
            return True
        loops = downstream.forwarder.loops(head)
        if loops or (head.rare.destination and webdav.copies_elsewhere(self, route)):
            self.dispatch.clear()
            self.reply(LOOP if loops else DESTINATION_ELSEWHERE)
            return True
        if head.rare.login and not downstream.may_log_in:
            self.dispatch.clear()
            self._require_http1()
            return True
        return False

    def proxy_fields(self) -> bytes:
        """Return the field lines that we add for backends."""
        head = self.head
        fields = self.downstream.forwarder.block(head)
        if head.request_id:
            return fields
        made = self.request_id = self.request_id or self.server.next_request_id()
        return b"%b\r\nX-Request-Id: %b" % (fields, made)

    def request_for(self, destination: "Destination") -> BackendRequest:
        head, route = self.head, self.route
        assert route is not None
        target = head.target if route.rewrite is None else route.rewrite(head, self.function_values())
        request = backend_request(head, target, destination.pool.host, self._proxy_fields, self.edits.edit_request)
        if self.script is not None:
            request.set_script(self.script)
        if self.call is not None:
            request.mark_call(self.call.is_web)
        return request

    def translate_urls(self, request: BackendRequest, backend: BackendState) -> None:
        webdav.translate_urls(self, request, backend)

    # For the handlers of routes: files and the cache.

    def answer(self, stream: BackendStream) -> None:
        """Send a response that does not come from a backend."""
        self._early = b""
        self.attempt.read_from(stream, monotonic())

    def hand_over(self, destination: "Destination") -> None:
        """Send the request to a pool after all. Raises ProtocolError."""
        self.forward(destination, monotonic(), True)

    def passage(self) -> Passage:
        return Passage(self.head, self.route, self.edits, self._changes, self.decided)

    def begin_detour(self, route: "RoutePlan", head: RequestHead) -> None:
        """Pass the guards of a second route, which see the request as `head`. Raises ProtocolError."""
        self.head = head
        self.route = route
        self.edits = route.edits
        self._changes = ()
        if route.ask_function is not None:
            self.decided = None
        self._pass_rest(route, 0)

    def end_detour(self, before: Passage, *, keeps_route: bool) -> None:
        """Return to the client's request. With `keeps_route`, the second route stays, with its header changes."""
        self.head = before.head
        self.decided = before.decided or self.decided  # the first route's rewrite may need its values
        if keeps_route:
            for change in before.changes:
                self.edits = change(self.edits)
            self._changes = (*self._changes, *before.changes)
        else:
            self.route = before.route
            self.edits = before.edits
            self._changes = before.changes

    def run_script(self, script: ScriptFile) -> None:
        self.script = script

    def note_cache(self, result: "Result") -> None:
        self.cached = result

    def show_attempts_of(self, other: Requester) -> None:
        """Use the attempts of `other` when the access log and `balancer why` describe this exchange."""
        self.destination, self.journal = other.destination, other.journal
        self.attempt.show(other.attempt, monotonic())
        self.dispatch.picker.set_session(other.dispatch.picker.session)

    # Header changes.

    def fill_edits(self, edits: "RouteEdits | None" = None) -> None:
        """Combine `edits` with the changes from gates. Without `edits`, only fill in the request's values."""
        varying = self.edits.varying
        if edits is not None:
            self.edits = self.with_gate_changes(edits)
        elif varying is not None:
            self.edits = varying.for_request(self.values())

    def with_gate_changes(self, edits: "RouteEdits") -> "RouteEdits":
        for change in self._changes:
            edits = change(edits)
        return edits

    def replace_edits(self, edits: "RouteEdits") -> None:
        """Use these header changes. They already contain the changes that gates have requested."""
        self.edits = edits

    def keep_stored_directives(self, status: int) -> None:
        """Keep the `private` of a login from replacing the Cache-Control that a browser has stored."""
        if status == 304 and self.route is not None and self.route.guards.is_personal:
            self.edits = for_status(self.edits, status)

    # Our own responses.

    def refusal(self, outcome: Outcome, fields: bytes = b"") -> LocalReply:
        return local_replies.refusal(self, outcome, fields)

    def foreign_refusal(self, outcome: Outcome, status: int, lines: bytes, body: bytes) -> LocalReply:
        return local_replies.passed_on(self, outcome, status, lines, body)

    def turn_away(self, refusal: LocalReply) -> None:
        self.reply_at_once(refusal)

    def refuse(self, error: ProtocolError) -> None:
        """Log the error, answer, and close the connection."""
        outcome = error.outcome
        log_refusal(self.server.refusals, self.downstream, self.head, outcome, error.detail)
        if outcome is BAD_REQUEST:  # the path cannot be normalised, so no route was found
            self.route = self.destination = None
            self.edits = self.downstream.listener.edits
        self.uploading = True
        self.dispatch.clear()
        self.reply(outcome)

    def reply(self, outcome: Outcome) -> None:
        """Answer with the status of `outcome`. The rest of the request is not read."""
        self.send_reply(self.refusal(outcome))

    def reply_at_once(self, reply: "LocalReply | ReadyFile") -> None:
        """Answer without an attempt. The connection stays open if the complete request has arrived."""
        self.dispatch.clear()
        if self.head.length:
            self._received()
        self.send_reply(reply)

    def reply_with(self, status: int, fields: bytes = b"") -> None:
        """Answer with a status that does not count as a failure of the exchange, such as 404 for a file."""
        self.reply_at_once(local_replies.with_status(self, status, fields))

    def send_reply(self, reply: "LocalReply | ReadyFile") -> None:
        """Answer with `reply`. No attempt is running."""
        self.outcome = reply.outcome
        self.status = reply.status
        if reply.status >= 300 and isinstance(reply, LocalReply):
            if self.call is None and self.head.rare.te_trailers:  # a call without a route, or with the wrong pool
                self.call = grpc.call_of(self.head, self.started)
            if self.call is not None:
                reply = call_errors.as_status(reply, self.call, self.head, self._reset_code())
        self.downstream.send_reply(reply)
        self._drop_request()
        self.dispatch.forget()
        self.report_response(monotonic())

    def _reset_code(self) -> int:
        return self.attempt.reset_code if self.attempt.number else -1

    def _require_http1(self) -> None:
        """Let the client repeat the request over HTTP/1.1, where a login can apply to its whole connection."""
        self.outcome = CONNECTION_LOGIN
        self._finish(monotonic())
        self.downstream.require_http1()

    # The request's body.

    def _expect_body(self, limit: int | None) -> None:
        """Expect a request body of at most `limit` bytes. None means no limit. Raises ProtocolError."""
        if self._copies is not None:  # of an earlier request, whose response came before the end of its body
            self._abandon_copies()
        self.uploading = True
        self._body_limit = limit
        self._chunked_bytes = 0
        self._trailers = b""
        if limit is not None and self.head.length > limit:
            raise ProtocolError(BODY_TOO_LARGE, "Content-Length is over max_body")

    def _received(self) -> bytes:
        """Return the part of the body that arrived with the head. Raises ProtocolError."""
        content, last = self.downstream.received()
        self._note_content(content, last)
        return content

    def hold_body(self, held: "HeldBody", limit: int) -> None:
        """Collect the whole body in `held`, while the exchange waits. Raises ProtocolError."""
        self._held = held
        if self._body_limit is None or limit < self._body_limit:
            self._limit_body(limit, "python.body")
        held.add(self._early, not self.uploading)
        self._early = b""
        if self.uploading:
            if self.head.rare.continues:
                self._send_continue()
            self.downstream.resume_reading()

    def holds_body(self) -> bool:
        return self._held is not None

    def _release_body(self) -> None:
        if self._held is not None:
            self._held.release()
            self._held = None

    def request_data(self, content: bytes, last: bool) -> None:
        """Called with more of the body. `last` means that the body ends with `content`. Raises ProtocolError."""
        self._note_content(content, last)
        if self._held is not None:
            self._held.add(content, last)
        elif self._wait is not None:
            self._early += content  # reading is paused, so this is at most one more read
        elif content or last:
            self.dispatch.send_body(content, last, self._trailers)

    def splice_request(self, source: asyncio.Transport, most: int) -> int:
        """Like `request_data` with at most `most` bytes of `source`. Return their number, or 0 if they must be read."""
        return self.dispatch.splice_body(source, most) if self._wait is None and self._copies is None else 0

    def _note_content(self, content: bytes, last: bool) -> None:
        if self.head.length == CHUNKED:
            self._chunked_bytes += len(content)
            if self._body_limit is not None and self._chunked_bytes > self._body_limit:
                raise ProtocolError(BODY_TOO_LARGE, "chunked content is over max_body")
            if last and (trailers := self.downstream.trailers):
                self._trailers = forwardable_trailers(trailers, self.head.nominated)
        if self._copies is not None:
            for copy in self._copies:
                copy.add(content, last, self._trailers)
            if last:
                self._copies = None
        if last:
            self.uploading = False

    def upload_silence(self, now: float) -> float:
        return self.downstream.silence(now)

    def invite_body(self) -> None:
        if self._expectation is not None:
            self._expectation.meet()

    def _send_continue(self) -> None:
        if self.status == 0:
            self.downstream.send_continue()

    # The response's head.

    def is_behind(self) -> bool:
        return self.downstream.behind

    def is_throttled(self) -> bool:
        return self.downstream.is_throttled

    def waiting_bytes(self) -> int:
        return self.downstream.waiting_bytes()

    def on_interim(self, head: ResponseHead) -> None:
        # Only status 100 is an answer to `Expect`; 103 is not.
        if head.status != 100 or self._expectation is None or self._expectation.met_by_backend():
            self.downstream.send_interim(head)

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        now, status, route = monotonic(), head.status, self.route
        assert route is not None
        special = status >= 300 or self.head.rare.login or head.names_file or self.cached is not None
        if special and self._intercept(head, content, last, trailers):
            return
        self.status = status
        if route.filter is not None and route.filter.intercept(self, head, content, last, trailers):
            return
        if self.call is not None and self.call.is_web and self._translate(head, content, last, trailers):
            return
        if last:
            self.downstream.send_head(head, self.edits.edit_response, content, True, trailers)
            self.complete(now, True)
            return
        self.accept_body(head, None, now)
        self.downstream.send_head(head, self.edits.edit_response, content, False)

    def _translate(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        """Send a response of gRPC as gRPC-Web. Return False for any other response."""
        if self.destination is None or not self.destination.pool.is_http2 or not is_grpc(head):
            return False
        web, edit = WebResponse(self.head, head), self.edits.edit_response
        content = web.body(content)
        if last and web.is_between_messages:
            content += web.trailers(trailers)
            self.downstream.send_head(web.head(head, len(content)), edit, content, True)
            self.complete(monotonic(), True)
            return True
        translated = web.head(head)
        self.accept_body(translated, None, monotonic())
        self._web = web
        self.downstream.send_head(translated, edit, content, False)
        if last:
            self._end_translation(web, b"", trailers)
        return True

    def accept_body(self, head: ResponseHead, relay: ResponseReceiver | None, now: float) -> None:
        """Accept a response whose body follows. If there is a `relay`, it gets the body instead of the client."""
        self.in_parts = True
        self._has_length = head.length >= 0
        self._relay = relay
        self._web = None
        self._release_body()
        self.dispatch.accept(now)
        self.watch_body(head)

    def _intercept(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        """Look at a redirect, an error, the answer to a login, or a response that names a file or passes a cache.
        Return True if something else replaces it: a retry, an error page, or the file.
        """
        request = self.head
        route = self.route
        attempt = self.attempt
        status = head.status
        assert route is not None
        passed_on = self.cached is None or self.cached.passed_on
        if self.cached is not None and passed_on and route.on_uncached is not None and attempt.running:
            route.on_uncached(self, head)
        if status < 400 and (status >= 300 or request.rare.login or head.names_file):
            # If a redirect points to the address of a backend, the client gets the URL that it used.
            if route.redirects is not None and route.redirects.for_response(request, head) is None:
                self.fill_edits(route.redirects.for_request(self.values()))
            self.server.redirect_loops.watch(self, head)
            self.keep_stored_directives(status)
        if request.rare.login:
            self.begin_login().reserve(attempt.stream)
        if asks_for_login(head):
            if attempt.running and attempt.backend is not None:
                attempt.backend.connections.expect_logins()
            if not self.downstream.may_log_in:
                self.dispatch.drop_response(status, monotonic())
                self._require_http1()
                return True
        if status >= 400:
            if passed_on and self.dispatch.replace_response(head, content, last, trailers):
                return True
            if self.call is None and self._show_page(route, head):
                return True
        return head.names_file and self._send_named_file(route, head)

    def _show_page(self, route: "RoutePlan", head: ResponseHead) -> bool:
        pages = route.error_pages
        if pages is None or not pages.replaces(head.status) or self.is_maintenance(head.status):
            return False
        if self.head.rare.login:  # dropping the response could close the connection to which the login is bound
            return False
        self.dispatch.drop_response(head.status, monotonic())
        self.send_reply(local_replies.with_page(self, pages, head))
        return True

    def _send_named_file(self, route: "RoutePlan", head: ResponseHead) -> bool:
        """If the route does not allow such files, pass the response on without the internal path. Only a trusted proxy
        gets the path, because it may send the file itself.
        """
        if not named_files.is_meant(self.head, head):
            head.hide_file()
        elif route.send_file is not None:
            self.dispatch.drop_response(head.status, monotonic())
            self.dispatch.forget()
            route.send_file(self, head)
            return True
        elif not self.downstream.trusted:
            named_files.log_not_allowed(route.name, head)
            head.hide_file()
        return False

    def on_tunnel(self, head: ResponseHead | None, content: bytes) -> None:
        assert head is not None
        assert self.destination is not None
        self._relay = tunnel = Tunnel(self.downstream, self.attempt, self.destination.pool.tunnel_idle, self.ended)
        self._open_tunnel(tunnel)
        add_session_code(self, head.status)
        tunnel.begin(self.downstream.open_tunnel(head, self.edits.edit_response, content), b"")

    # The response's body.

    def on_data(self, content: bytes) -> None:
        if self._relay is not None:
            self._relay.on_data(content)
        elif content:
            self.downstream.send_body(content if self._web is None else self._web.body(content))

    def splice_target(self) -> asyncio.Transport | None:
        is_unchanged = self.tunnel is not None or (self._relay is None and self._web is None)
        return self.downstream.splice_target() if is_unchanged else None

    def on_end(self, content: bytes, trailers: bytes) -> None:
        if self._relay is not None:
            self._relay.on_end(content, trailers)
        elif self._web is not None:
            self._end_translation(self._web, content, trailers)
        else:
            self.downstream.end_body(content, trailers)
            self.complete(monotonic())

    def _end_translation(self, web: WebResponse, content: bytes, trailers: bytes) -> None:
        content = web.body(content)
        if web.is_between_messages:
            self.downstream.end_body(content + web.trailers(trailers), b"")
            self.complete(monotonic())
        else:
            self.fail(UPSTREAM_TRUNCATED, "the response ends inside a message of gRPC")

    # The end.

    def complete(self, now: float, whole: bool = False) -> None:
        """Called when the response was sent. `whole` means that it came with `on_head`."""
        self.dispatch.complete(now, whole)
        self.report_response(now)

    def report_response(self, now: float) -> None:
        """Count and log a complete response, once the kernel has all of it. Its attempt has ended."""
        self.stop_timers()
        if self.outcome is COMPLETED and self.downstream.defers_report(now):
            return
        report(self, now - self.started)
        self.downstream.exchange_ended(self.uploading, now)

    def report_sent(self, completed_at: float) -> None:
        """The duration leaves out the wait for the client, which says nothing about the route."""
        report(self, completed_at - self.started)

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        if self.tunnel is not None:
            self.tunnel.on_error(outcome, detail, status)
        elif outcome is STREAM_REFUSED and self._client_may_repeat():
            self._refuse_unprocessed()
        elif self.status == 0:
            self.reply(outcome)
        elif self.call is not None and self._can_send_status(self.call):
            self._end_call(self.call, outcome)
        elif self.in_parts and self._relay is not None and outcome.source is Source.UPSTREAM:
            self._relay.on_error(outcome, detail, status)  # it may still have content for the client
        else:
            self.break_off(outcome)

    def break_off(self, outcome: Outcome) -> None:
        """End a response that has begun, so that the client sees that it is incomplete. Its attempt has ended."""
        if self.call is not None:
            self.call.end_with(grpc.own_status(outcome, outcome.status, self._reset_code()))
        self.outcome = outcome
        self._finish(monotonic())
        self.downstream.reset()

    def _client_may_repeat(self) -> bool:
        """A request without a body gains nothing by that, because we have repeated it. It gets our error page."""
        if self.status or not self.head.length or not self.downstream.knows_refusals:
            return False
        return not self.attempt.may_be_processed

    def _refuse_unprocessed(self) -> None:
        self.outcome, self.status = STREAM_REFUSED, STREAM_REFUSED.status
        if self.call is not None:
            self.call.end_with(grpc.UNAVAILABLE)
        self._finish(monotonic())
        self.downstream.refuse_unprocessed()

    def _can_send_status(self, call: grpc.Call) -> bool:
        if self._has_length or self.downstream.closed:
            return False
        return not call.is_web or (self._web is not None and self._web.is_between_messages)

    def _end_call(self, call: grpc.Call, outcome: Outcome) -> None:
        """Send an error as the trailers of a response that has begun."""
        now, unread = monotonic(), self.uploading
        trailers = call_errors.end(call, outcome, outcome.status, self._reset_code())
        if self._web is None:
            self.downstream.end_body(b"", trailers)
        else:
            self.downstream.end_body(self._web.trailers(trailers), b"")
        self.outcome = outcome
        self._finish(now)
        self.downstream.exchange_ended(unread, now)

    def stop_timers(self) -> None:
        super().stop_timers()
        self._release_body()
        if self._expectation is not None:
            self._expectation.stop()
            self._expectation = None

    def _drop_request(self) -> None:
        self._early = b""
        if self._copies is not None:
            self._abandon_copies()

    def _finish(self, now: float) -> None:
        self._drop_request()
        self._relay = None
        super()._finish(now)
