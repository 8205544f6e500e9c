"""One request and its response, from the end of the request's head to its line in the log. Read this first.

An exchange has no task. Its client (`ClientSide`), its `Dispatch` and timers call it, and change its `state`:

    state          event                                              method             next state
    DECIDING       a gate, function, file or cache needs time         wait_for           WAITING
                   a pool or a local stream gets the request          forward, answer    AWAITING_HEAD
                   we answer ourselves, for example with 404          send_reply         FLUSHING
    WAITING        the result is there                                resume             DECIDING
                   the route's `timeout` passes: we answer with 504   fail, on_error     FLUSHING
    AWAITING_HEAD  the response begins                                on_head            RESPONDING
                   it begins with 101                                 on_tunnel          TUNNELLING
                   it names a file that must be looked up             wait_for           WAITING
                   the last attempt fails: we answer with an error    on_error           FLUSHING
    RESPONDING     the response is complete                           complete           FLUSHING
                   it breaks off: the client gets a reset             on_error           ENDED
    FLUSHING       the kernel has all of it, usually at once          report_sent        ENDED
    TUNNELLING     the tunnel closes or breaks                        end                ENDED
    each state     the client is gone                                 cancel             ENDED

The dispatch picks backends, queues and retries, all within AWAITING_HEAD. The request's body can arrive in any state,
as long as `uploading` is true.

Invariants: an exchange serves one request, and is logged once. It frames no message, for neither side.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, Protocol

from balancer import errors
from balancer.balancing.backend import BackendState
from balancer.clock import monotonic
from balancer.errors import Outcome, ProtocolError
from balancer.protocols.http1.message import CHUNKED, PLAIN, RequestHead, ResponseHead
from balancer.protocols.http1.ntlm import needs_ntlm
from balancer.proxy.exchange import local_replies, webdav
from balancer.proxy.exchange.admission import ANONYMOUS, Admission, Change, Decided
from balancer.proxy.exchange.client_side import NO_CLIENT, ClientSide
from balancer.proxy.exchange.grpc_adapter import adapt_reply, cancel_call, find_call, is_stream, limit_call
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.proxy.exchange.refusals import log_refusal
from balancer.proxy.exchange.report import count_request, report
from balancer.proxy.exchange.route_entry import find_route, pass_gates_and_act, reroute, try_pass_gates, try_restrict
from balancer.proxy.exchange.route_plan import SAFE, RoutePlan
from balancer.proxy.exchange.special_responses import try_replace
from balancer.proxy.exchange.tunnel import Tunnel
from balancer.proxy.exchange.upload import Upload
from balancer.proxy.exchange.visitor_version import choose_version, hidden_from_caches
from balancer.proxy.upstream.accounting import TUNNEL
from balancer.proxy.upstream.dispatch import QUEUED, Dispatch
from balancer.proxy.upstream.mirror import MirrorCopy, MirrorPlan, can_be_copied
from balancer.proxy.upstream.pool_plan import Destination
from balancer.proxy.upstream.request import BackendRequest, ScriptFile, backend_request
from balancer.proxy.upstream.requester import Requester
from balancer.proxy.upstream.stream import BackendStream, ResponseSink
from balancer.routing.edits import RouteEdits
from balancer.routing.path_guards import RerouteError
from balancer.routing.values import RequestValues

if TYPE_CHECKING:
    from balancer.proxy.cache.results import Result
    from balancer.proxy.exchange.held_body import HeldBody
    from balancer.proxy.files.file_responses import ReadyFile
    from balancer.proxy.logins.identities import Identity
    from balancer.proxy.worker_context import WorkerContext

DECIDING: Final = 0
WAITING: Final = 1
AWAITING_HEAD: Final = 2
RESPONDING: Final = 3
FLUSHING: Final = 4
TUNNELLING: Final = 5
ENDED: Final = 6

COMPLETED: Final = errors.COMPLETED  # compiled code would look up an imported constant at each use


class Wait(Protocol):
    """What an exchange is WAITING for: a task, a function, or the cache."""

    def cancel(self) -> object: ...


class Exchange(Requester):
    """A client's request. As a `Requester`, it has a `head`, a `dispatch`, the response's `status` and a time limit.

    - `downstream` is the client's side. The dispatch sees a part of the same object as `client`.
    - `route` is None if no route matches. `edits` are the header changes for this request.
    - `upload` is None if the request has no body.
    - `admission` has the results of logins and functions, `cached` that of the cache, and `script` that of a folder.
    - `head_s` is the time until the head of a long response or a tunnel, which is already counted. Otherwise it is -1.
    """

    __slots__ = (
        "_places",
        "_relay",
        "_wait",
        "admission",
        "cached",
        "downstream",
        "edits",
        "head_s",
        "outcome",
        "route",
        "script",
        "server",
        "state",
        "upload",
    )

    edits: RouteEdits

    def __init__(self, downstream: ClientSide, server: WorkerContext, dispatch: Dispatch | None = None) -> None:
        self.state = DECIDING
        self.downstream = downstream
        self.server = server
        self.route: RoutePlan | None = None
        self.upload: Upload | None = None
        self.admission = ANONYMOUS
        self.cached: Result | None = None
        self.script: ScriptFile | None = None
        self.head_s = -1.0
        self.outcome = COMPLETED
        self._places: list[bytes] | None = None  # its tags in the limits for concurrent requests
        self._wait: Wait | None = None
        self._relay: ResponseSink | None = None  # gets the body on its way to the client: a filter, or the tunnel
        super().__init__(server.upstream, downstream, dispatch)

    # DECIDING: the route, its gates, its function, and its action. These methods raise ProtocolError for an invalid
    # request, before anything is sent to a backend. The caller then calls `refuse`.

    def begin(self, head: RequestHead) -> None:
        downstream = self.downstream
        self.head = head
        self.started = now = monotonic()
        self.request_id = head.request_id
        if self.server.tracer is not None:
            self.journal = self.server.tracer.journal_for(head, now)
        if head.length:
            self.upload = Upload(head)
            self.uploading = True

        view = downstream.view(head) if downstream.needs_view else None
        try:
            route = downstream.listener.table.find(head, downstream.peer) if view is None else find_route(self, view)
        except RerouteError:
            route = reroute(self)
        self._set_route(route)
        if self.server.restrictions is not None and try_restrict(self):
            return
        if view is not None and downstream.trusted and not downstream.may_connect(view.address):
            self.reply_at_once(self.refusal(errors.CLIENT_CONNECTIONS))
            return
        if self.upload is not None:
            self._limit_body(self.upload)
        if route is None:
            downstream.forwarder.notice_proxy(head)
            self.reply_at_once(local_replies.without_route(self))
            return

        if route.special:
            if head.rare is not PLAIN:
                downstream.forwarder.notice_proxy(head)
            if not try_pass_gates(self, route):
                return
            if not route.only_forwards or len(self.admission.changes) > 0 or head.rare is not PLAIN:
                self.act(now)
                return
        assert route.destination is not None
        self.forward(route.destination, now)

    def _set_route(self, route: RoutePlan | None) -> None:
        self.route = route
        self.edits = self.downstream.listener.edits if route is None else route.edits
        if route is not None and route.carries_calls:
            self.call = find_call(self)

    def route_again(self) -> None:
        """Go on with a request whose token had to be verified before its route was known."""
        route = reroute(self)
        self._set_route(route)
        if try_restrict(self):
            return
        if route is None:
            self.reply_at_once(local_replies.without_route(self))
            return
        if self.upload is not None:
            self._limit_body(self.upload)
        pass_gates_and_act(self, route)

    def act(self, now: float) -> None:
        """Go on with a request that has passed the gates."""
        route = self.route
        assert route is not None
        if route.ask_function is not None and self.admission.decided is None:
            self.take_first_content()
            if route.timeout is not None:
                self.limit_time(route.timeout)
            route.ask_function(self)
            return
        if route.edits.varying is not None:
            self.edits = route.edits.varying.for_request(self.values())
        self.edits = self.admission.changed(self.edits)
        if route.answer is not None or self.head.rare.max_forwards == 0:
            self.reply_at_once(local_replies.by_route(self, route))
            return
        if route.mirrors is not None:
            self._mirror(route.mirrors)
        if route.handler is not None:
            self.take_first_content()
            route.handler.begin(self)
        else:
            self.forward(self.chosen_pool(route), now)

    def follow(self, decided: Decided) -> None:
        """Go on, because the function of the route has agreed."""
        self.admission = self.admission.with_decision(decided)
        self.stop_timers()  # the action starts its own timeouts
        self.act(monotonic())

    def chosen_pool(self, route: RoutePlan) -> Destination:
        decided = self.admission.decided
        if decided is not None and decided.destination is not None:
            return decided.destination
        if route.shares is not None:
            return route.shares.choose(self.head, self.values, self.context.rng)
        return route.destination or route.split(self.head.method)

    def _mirror(self, plans: list[MirrorPlan]) -> None:
        head = self.head
        if head.rare is not PLAIN and (not can_be_copied(head) or self.downstream.forwarder.loops(head)):
            return
        for plan in plans:
            if not plan.admits(self.context, head.length, is_safe=head.method in SAFE):
                continue
            try:
                mirror = MirrorCopy(self, plan, self.request_for(plan.destination))
            except ProtocolError:  # the action of the route refuses this path, if it needs the rewrite
                return
            if self.upload is None:
                mirror.begin(b"", True, b"")
            else:
                self.upload.copy_to(mirror, not self.uploading)

    def hand_over(self, destination: Destination) -> None:
        """Like `forward`, for a request that may have waited."""
        self.forward(destination, monotonic())

    def forward(self, destination: Destination, now: float) -> None:
        """Send the request to a pool."""
        route = self.route
        assert route is not None
        if route.carries_calls:
            destination = limit_call(self, destination)
        if destination.pool.versions is not None:
            destination = self.choose_version(destination)
        self.destination = destination
        if self.head.rare is not PLAIN and self._try_answer_rare_field(route):
            return
        request = self.request_for(destination)
        if self.upload is not None:
            if self.upload.has_begun:  # a wait may have paused it
                self.downstream.resume_reading()
            self.take_first_content()
            self.upload.move_to(request, not self.uploading)
            if self.head.rare.continues:
                self.upload.plan_invitation(self.server.deadlines, self.invite_body, now)
        if route.timeout is not None:
            self.limit_time(route.timeout)
        self.state = AWAITING_HEAD
        self.dispatch.start(destination, request, now)

    def choose_version(self, destination: Destination) -> Destination:
        """During a deployment, narrow `destination` to the version of this visitor."""
        pool = destination.pool
        if pool.versions is None or destination.side is not None:
            return destination
        secure = self.downstream.view(self.head).scheme == b"https"
        side, changes = choose_version(self, pool.versions, pool.affinity, secure=secure)
        for change in changes:
            self.change_fields(change)  # for edits that only the response selects
            self.edits = change(self.edits)
        return destination.at(side)

    def _try_answer_rare_field(self, route: RoutePlan) -> bool:
        """Answer a request that no backend may get because of a rare header field."""
        rare = self.head.rare
        if rare.max_forwards == 0:
            self.reply_at_once(local_replies.by_route(self, route))
        elif self.downstream.forwarder.loops(self.head):
            self.reply(errors.LOOP)
        elif rare.destination and webdav.copies_elsewhere(self, route):
            self.reply(errors.DESTINATION_ELSEWHERE)
        elif rare.login and not self.downstream.may_log_in and needs_ntlm(self.head.raw):
            self.require_http1()
        else:
            return False
        return True

    def answer(self, stream: BackendStream, delay: float = 0.0) -> None:
        """Get the response from a file or the cache. `delay` is the time that a backend has needed for it."""
        self.state = AWAITING_HEAD
        self.attempt.read_from(stream, monotonic() - delay)

    def adopt(self, other: Requester) -> None:
        self.state = AWAITING_HEAD  # also if `other` is a fetch of the cache
        super().adopt(other)

    # The request, as gates, templates and backends see it.

    def client_address(self) -> str:
        """Return the address of the client, as trusted proxies report it."""
        downstream = self.downstream
        return downstream.view(self.head).address if downstream.trusted else downstream.peer

    def ensure_id(self) -> bytes:
        """Return the id of the request. It is generated only when something needs it."""
        self.request_id = self.request_id or self.server.next_request_id()
        return self.request_id

    def values(self) -> RequestValues:
        downstream = self.downstream
        admission = self.admission
        return RequestValues(
            self.head,
            downstream.view(self.head),
            self.ensure_id(),
            downstream,
            tables=downstream.listener.lookup_tables,
            capture=None if self.route is None else self.route.capture,
            user=admission.user,
            claims=None if admission.identity is None else admission.identity.claims,
            decided=admission.function_values(),
        )

    def proxy_fields(self) -> bytes:
        """Return the field lines that we add for backends."""
        fields = self.downstream.forwarder.block(self.head)
        if self.head.request_id:
            return fields
        self.request_id = self.request_id or self.server.next_request_id()
        return b"%b\r\nX-Request-Id: %b" % (fields, self.request_id)

    def request_for(self, destination: Destination) -> BackendRequest:
        head = self.head
        route = self.route
        assert route is not None
        proxy_fields = self.proxy_fields()
        target = head.target if route.rewrite is None else route.rewrite(head, self.admission.function_values())
        request = backend_request(head, target, destination.pool.host, proxy_fields, self.edits.edit_request)
        if self.script is not None:
            request.set_script(self.script)
        if self.call is not None:
            request.mark_call(self.call.is_web)
        return request

    def translate_urls(self, request: BackendRequest, backend: BackendState) -> None:
        webdav.translate_urls(self, request, backend)

    # What gates, handlers and filters decide.

    def log_in(self, user: bytes, identity: Identity | None = None) -> None:
        self.admission = self.admission.with_login(user, identity)

    def try_take_place(self, tag: bytes, most: int) -> bool:
        """Count as one of at most `most` concurrent requests with this tag, until `flush` or `end`."""
        places = self._places or []
        if tag in places:  # a request can pass the gates of two routes
            return True
        if not self.server.rate_limits.try_take_place(tag, most):
            return False
        self._places = [*places, tag]
        return True

    def change_fields(self, change: Change) -> None:
        """Register `change`, which adds header changes. It runs after the request has passed all gates."""
        self.admission = self.admission.with_changes((*self.admission.changes, change))

    def replace_edits(self, edits: RouteEdits) -> None:
        """Use these header changes. They already contain the changes that gates have requested."""
        self.edits = edits

    def switch_route(self, route: RoutePlan, head: RequestHead, edits: RouteEdits, admission: Admission) -> None:
        """Go to the route that guards a file, or back from it."""
        self.route = route
        self.head = head
        self.edits = edits
        self.admission = admission

    def run_script(self, script: ScriptFile) -> None:
        self.script = script

    def note_cache(self, result: Result) -> None:
        self.cached = result

    def count_as(self, status: int) -> None:
        self.status = status

    def show_attempts_of(self, other: Requester) -> None:
        """Use the attempts of `other` when the access log and `balancer why` describe this exchange."""
        self.destination = other.destination
        self.journal = other.journal
        self.attempt.show(other.attempt, monotonic())
        self.dispatch.picker.set_session(other.dispatch.picker.session)

    # WAITING: no backend is occupied.

    def wait_for(self, wait: Wait) -> None:
        self.state = WAITING
        self._wait = wait

    def prepare(self, step: Awaitable[Callable[[], None]]) -> None:
        """Wait for `step`, and then call the function that it returns. Meanwhile no more of the request is read."""
        if self.uploading:
            self.downstream.pause_reading()
        self.wait_for(self.server.loop.create_task(self._resume_after(step)))

    async def _resume_after(self, step: Awaitable[Callable[[], None]]) -> None:
        self.resume(await step)

    def resume(self, then: Callable[[], None]) -> None:
        """End the wait, and go on with `then`."""
        self.state = DECIDING
        self._wait = None
        try:
            then()
        except ProtocolError as error:
            self.refuse(error)
        except Exception:  # otherwise, nothing would end the request
            self.cancel()
            self.downstream.abort()
            raise

    def stop_waiting(self) -> None:
        wait = self._wait
        if wait is not None:
            self.state = DECIDING
            self._wait = None
            wait.cancel()

    def will_resume(self) -> bool:
        """Whether the exchange has paused reading from the client, and will resume it later."""
        return self.state == WAITING or self.dispatch.will_resume()

    # The request's body. These methods raise ProtocolError if it is invalid or too large.

    def _limit_body(self, upload: Upload) -> None:
        limit = None if self.route is None else self.route.max_body
        # A stream of messages may last for days, so the limit of the listener does not apply to it.
        if limit is None and (self.head.length != CHUNKED or not is_stream(self)):
            limit = self.downstream.listener.limits.max_body
        upload.limit_to(limit, "max_body")

    def take_first_content(self) -> None:
        """Take the part of the body that came with the head, unless that is done."""
        if self.upload is not None and not self.upload.has_begun:
            content, last = self.downstream.received()
            self.request_data(content, last)

    def request_data(self, content: bytes, last: bool) -> None:
        """Called with more of the body. `last` means that the body ends with `content`."""
        upload = self.upload
        assert upload is not None
        has_trailers = last and self.head.length == CHUNKED
        upload.count(content, last, self.downstream.trailers if has_trailers else b"")
        self.uploading = not last
        if self.state in (DECIDING, WAITING):
            upload.keep(content, last)
        elif content or last:
            self.dispatch.send_body(content, last, upload.trailers)

    def splice_request(self, source: asyncio.Transport, most: int) -> int:
        """Like `request_data` with at most `most` bytes of `source`. Return their number, or 0 if they must be read."""
        assert self.upload is not None
        return 0 if self.upload.mirrors else self.dispatch.splice_body(source, most)

    def hold_body(self, held: HeldBody, limit: int) -> None:
        """Collect the whole body in `held`, for a function."""
        assert self.upload is not None
        self.upload.hold(held, limit, not self.uploading)
        if self.uploading:
            if self.head.rare.continues:
                self.downstream.send_continue()
            self.downstream.resume_reading()

    def holds_body(self) -> bool:
        return self.upload is not None and self.upload.held is not None

    def invite_body(self) -> None:
        if self.upload is not None and self.upload.try_invite():
            self.downstream.send_continue()

    # Our own responses. No attempt is running.

    def refusal(self, outcome: Outcome, fields: bytes = b"") -> LocalReply:
        """Return our own response for `outcome`. `fields` are additional header fields, each ended by CRLF."""
        return local_replies.refusal(self, outcome, fields)

    def refuse(self, error: ProtocolError) -> None:
        """Log an invalid request, answer it, and close the connection."""
        log_refusal(self.server.refusals, self.downstream, self.head, error.outcome, error.detail)
        self.open_journal().note_refusal(error.detail)
        if self.route is None or error.outcome is errors.BAD_REQUEST:  # a path that cannot be normalised has no route
            self._set_route(None)
            self.destination = None
        self.uploading = True  # a connection with an unread request is not used again
        self.dispatch.clear()
        self.reply(error.outcome)

    def reply(self, outcome: Outcome) -> None:
        """Answer with the status of `outcome`. The rest of the request is not read."""
        self.send_reply(self.refusal(outcome))

    def reply_with(self, status: int, fields: bytes = b"") -> None:
        """Answer with a status that does not count as a failure of the exchange, such as 404 for a file."""
        self.reply_at_once(local_replies.with_status(self, status, fields))

    def reply_at_once(self, reply: LocalReply | ReadyFile) -> None:
        """Answer without a backend. The connection stays open if the complete request has arrived."""
        if self.upload is not None and self.uploading:
            self.upload.release()
            content, last = self.downstream.received()
            self.request_data(content, last)
        self.send_reply(reply)

    def send_reply(self, reply: LocalReply | ReadyFile) -> None:
        self.outcome = reply.outcome
        self.status = reply.status
        if self.status >= 300 and isinstance(reply, LocalReply):
            self.call, reply = adapt_reply(self, reply)
        self.downstream.send_reply(reply)
        self.dispatch.forget()
        self.flush(monotonic())

    def require_http1(self) -> None:
        """Let the client repeat the request over HTTP/1.1, where a login can apply to its whole connection."""
        self.end(errors.CONNECTION_LOGIN)
        self.downstream.require_http1()

    # AWAITING_HEAD.

    def on_interim(self, head: ResponseHead) -> None:
        # Only status 100 is an answer to `Expect`; 103 is not.
        if head.status != 100 or self.upload is None or self.upload.try_pass_invitation():
            self.downstream.send_interim(head)

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        now = monotonic()
        route = self.route
        assert route is not None
        is_special = head.status >= 300 or self.head.rare.login or head.names_file or self.cached is not None
        if is_special and try_replace(self, head, content, last, trailers):
            return  # the client gets the result of a retry, an error page, or a file
        self.state = RESPONDING
        self.status = head.status
        if self.upload is not None:
            self.upload.release()
        side = None if self.destination is None else self.destination.side
        if side is not None and side.is_on_trial(self.attempt.backend):  # also if it stands in for the old version
            self.change_fields(hidden_from_caches)
            self.edits = hidden_from_caches(self.edits)
        if route.filter is not None and route.filter.intercept(self, head, content, last, trailers):
            return  # the filter sends the response, for example compressed
        if last:
            self.downstream.send_head(head, self.edits.edit_response, content, True, trailers)
            self.complete(now, True)
        else:
            self.accept_body(head, None, now)
            self.downstream.send_head(head, self.edits.edit_response, content, False)

    def accept_body(self, head: ResponseHead, relay: ResponseSink | None, now: float) -> None:
        """Accept a response whose body follows. If there is a `relay`, it gets the body instead of the client."""
        self._relay = relay
        self.dispatch.accept(now)
        self.watch_body(head)

    def on_tunnel(self, head: ResponseHead | None, content: bytes) -> None:
        assert head is not None
        assert self.destination is not None
        tunnel = Tunnel(self.downstream, self.attempt, self.destination.pool.tunnel_idle, self.end)
        self._accept_tunnel(tunnel)
        if self.route is not None and self.route.filter is not None:
            self.route.filter.before_tunnel(self)
        from_client = self.downstream.open_tunnel(head, self.edits.edit_response, content)
        tunnel.begin(from_client, b"")

    def _accept_tunnel(self, tunnel: Tunnel) -> None:
        now = monotonic()
        self.state = TUNNELLING
        self.status = TUNNEL
        self.dispatch.accept(now)
        self.count_long(now)
        self._release()  # a tunnel has its own timeout
        self._relay = tunnel

    # RESPONDING and TUNNELLING.

    @property
    def tunnel(self) -> Tunnel | None:
        return self._relay if isinstance(self._relay, Tunnel) else None

    def on_data(self, content: bytes) -> None:
        if self._relay is not None:
            self._relay.on_data(content)
        elif content:
            self.downstream.send_body(content)

    def splice_target(self) -> asyncio.Transport | None:
        is_unchanged = self._relay is None or self.state == TUNNELLING
        return self.downstream.splice_target() if is_unchanged else None

    def on_spliced(self, size: int) -> None:
        self.downstream.count_out(size)

    def bytes_passed_on(self) -> int:
        return self.downstream.bytes_out

    def count_long(self, answered_at: float) -> None:
        self.head_s = answered_at - self.started
        super().count_long(answered_at)
        count_request(self, self.head_s)

    def on_end(self, content: bytes, trailers: bytes) -> None:
        if self._relay is not None:
            self._relay.on_end(content, trailers)
        else:
            self.downstream.end_body(content, trailers)
            self.complete(monotonic())

    def complete(self, now: float, whole: bool = False) -> None:
        """Free the backend, because the response was sent. `whole` means that all of it came with `on_head`."""
        self.dispatch.complete(now, whole)
        self.flush(now)

    # FLUSHING.

    def flush(self, now: float) -> None:
        """The client's side has the whole response. If it cannot write all now, it calls `report_sent` later."""
        self.state = FLUSHING
        self._release()
        if self._places is not None:  # saves usual requests the call
            self._free_places()
        if self.outcome is not COMPLETED or not self.downstream.defers_report(now):
            self.report_sent(now)
            self.downstream.exchange_ended(self.uploading, now)

    def report_sent(self, completed_at: float) -> None:
        """Count and log. A delivered response ended at `flush`, because a slow client says nothing about a route."""
        self.state = ENDED
        report(self, completed_at - self.started)

    # Failures.

    def fail(self, outcome: Outcome, detail: str = "", status: int = 0) -> None:
        """Called by the attempt, by the time limit, and for an invalid body. The dispatch ends its attempt, if it has
        one. A retry or `on_error` follows.
        """
        if self.state != ENDED:
            self.stop_waiting()
            self.dispatch.fail(outcome, detail, status)

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        if self._relay is not None:
            self._relay.on_error(outcome, detail, status)  # it may still have something to send
        elif self.state in (RESPONDING, FLUSHING):
            self.break_off(outcome)
        elif outcome is errors.STREAM_REFUSED and self._client_may_repeat():
            self.status = outcome.status
            self.cancel(outcome)
            self.downstream.refuse_unprocessed()
        else:
            self.reply(outcome)

    def _client_may_repeat(self) -> bool:
        """A request without a body gains nothing by that, because we have repeated it. It gets our error page."""
        return self.upload is not None and self.downstream.knows_refusals and not self.attempt.may_be_processed

    def break_off(self, outcome: Outcome) -> None:
        """End a response that has begun, so that the client sees that it is incomplete."""
        self.end(outcome)
        self.downstream.reset()

    def cancel(self, outcome: Outcome | None = None) -> None:
        """End without an answer, because the client is gone or reads nothing, or the process stops."""
        tunnel = self.tunnel
        if tunnel is not None:
            tunnel.end(outcome or errors.TUNNEL_CLOSED)
        elif self.state != ENDED:
            outcome = outcome or self._outcome_of_leaving()
            self.stop_waiting()
            self.end(cancel_call(self, outcome))

    def replace_client(self, successor: ClientSide) -> None:
        """Go on although the client is gone."""
        self.downstream = successor
        self.client = successor
        if self.attempt.slow_since:
            self.attempt.client_caught_up()

    def _outcome_of_leaving(self) -> Outcome:
        if self.state in (RESPONDING, FLUSHING):
            return errors.CLIENT_GONE_IN_RESPONSE
        if self.dispatch.state == QUEUED:
            return errors.CLIENT_GONE_IN_QUEUE
        return errors.CLIENT_GONE_IN_REQUEST if self.uploading else errors.CLIENT_GONE

    def end(self, outcome: Outcome) -> None:
        """Free the backend, and log. The client gets nothing more from the exchange."""
        now = monotonic()
        if self.state == TUNNELLING:
            self.dispatch.end_tunnel(outcome, now)
        else:
            self.dispatch.cancel(outcome, now)
        self.dispatch.forget()
        self.outcome = outcome
        self._release()
        self._free_places()
        self.report_sent(now)

    def _release(self) -> None:
        self.stop_timers()
        self._relay = None
        if self.upload is not None:
            self.upload.close()

    def _free_places(self) -> None:
        if self._places is not None:
            self.server.rate_limits.free_places(self._places)
            self._places = None

    # ENDED. A dispatch is costly to create, so the next exchange inherits it.

    def leave_client(self) -> None:
        """An exchange that is kept for its dispatch must not keep a connection in memory."""
        self.downstream = NO_CLIENT
        self.client = NO_CLIENT

    def create_successor(self, downstream: ClientSide) -> Exchange:
        dispatch = self.dispatch
        self.free()
        return Exchange(downstream, self.server, dispatch)
