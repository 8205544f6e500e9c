"""One request and its response, from the end of the request's head to the end of the response. Read this module first.

The code follows the life of an exchange:

1. `begin` shows the phases of a request: route, early answers, gates, action. The usual action is `forward`.
2. `Attempt.first` chooses a backend, uses or opens a connection, and sends the request.
3. `request_data` sends the rest of the request's body.
4. `respond` sends the head of the response to the client.
5. `response_data` sends the body of the response.
6. `complete` releases the connection, counts and logs. An exchange ends with `fail` instead if the backend or the
   balancer failed, or with `cancel` if the client is gone.

The requests of a client connection are served one after the other (RFC 9112 section 9.3.2). Between two requests, the
connection has no exchange.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, ClassVar

from balancer.clock import monotonic
from balancer.errors import (
    BAD_REQUEST,
    BODY_TOO_LARGE,
    CLIENT_CONNECTIONS,
    COMPLETED,
    CONNECTION_LOGIN,
    EXCHANGE_TIMEOUT,
    RESET_BY_BACKEND,
    TUNNEL_CLOSED,
    UPSTREAM_TRUNCATED,
    Outcome,
    ProtocolError,
)
from balancer.protocols.http1.forwarding import request_head
from balancer.protocols.http1.framing import LAST_CHUNK, encode_chunk, last_chunk
from balancer.protocols.http1.message import CHUNKED, PLAIN, RequestHead, ResponseHead
from balancer.proxy.exchange import local_replies, lost_sides, rare_requests, special_responses, streams
from balancer.proxy.exchange.body import ResponseBody
from balancer.proxy.exchange.gate_passage import pass_gates
from balancer.proxy.exchange.interim import InterimResponses
from balancer.proxy.exchange.refusals import log_refusal
from balancer.proxy.exchange.report import count_request, report
from balancer.proxy.exchange.tunnel import Tunnel
from balancer.proxy.upstream import retrying
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.buffering_attempt import BufferingAttempt
from balancer.proxy.upstream.journal import Journal
from balancer.proxy.upstream.upstream import IN_BODY, Upstream, deadline_after
from balancer.routing.values import RequestValues

if TYPE_CHECKING:
    from balancer.protocols.http1.client_view import ClientView
    from balancer.proxy.cache.results import Result
    from balancer.proxy.exchange.client_side import ClientSide
    from balancer.proxy.exchange.encoded_body import EncodedBody
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.files.file_responses import ReadyFile
    from balancer.proxy.plans.snapshot import RoutePlan
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.proxy.worker_context import WorkerContext
    from balancer.routing.edits import RouteEdits
    from balancer.transport.scheduling.timers import Deadline


class Exchange:
    """One request and its response. The object is then reused, possibly for another client.

    - `route` is None if no route matches the request. `destination` is None if the request goes to no pool.
    - `edits` are the header changes for this request. If they are the same for all requests, `edits` is the route
      object itself, which has the same attributes.
    - `uploading` means that a part of the request's body is still missing.
    - `status` is the status that was sent to the client, or 0 if none was sent yet.
    - `persists` means that the backend's connection can be used again after the response.
    - `encoded` is set while the client gets the response in another form than the backend sends it, usually compressed.
    - `journal` has notes for `balancer why` and for traces. It is None for an ordinary request.
    - `cached` is what the cache of the route did with the request. It is None if no cache has seen the request.
    - `head_s` is the time until the head of the response, if the exchange was counted as a stream. Otherwise it is -1.
    - `timer` ends the exchange after the `timeout` of the route.
    - `user` is the name of the logged-in user, and can be empty. It is None if no gate has accepted a login.
    """

    __slots__ = (
        "_body_limit",
        "_changes",
        "_ours",
        "_stream_timer",
        "attempt",
        "cached",
        "chunked_bytes",
        "destination",
        "downstream",
        "edits",
        "encoded",
        "head",
        "head_s",
        "interims",
        "journal",
        "outcome",
        "persists",
        "request_id",
        "response_body",
        "route",
        "server",
        "started",
        "status",
        "timer",
        "tunnel",
        "uploading",
        "user",
    )
    __deletable__ = ("attempt", "downstream")  # for mypyc

    has_client: ClassVar[bool] = True  # False for the balancer's own requests, which count only for their backends

    _body_limit: int | None  # `max_body`, for a request with a body
    _ours: bytes  # the header fields that we add; they are needed again if the request goes to another pool
    edits: "RouteEdits | RoutePlan"
    head: RequestHead
    persists: bool

    def __init__(self, downstream: "ClientSide", server: "WorkerContext") -> None:
        self.downstream = downstream
        self.server = server
        self.attempt = Attempt(self, server)
        self.route: RoutePlan | None = None
        self.destination: Destination | None = None
        self.timer: Deadline | None = None
        self._stream_timer: Deadline | None = None
        self.head_s = -1.0
        self.tunnel: Tunnel | None = None
        self.interims: InterimResponses | None = None
        self.response_body: ResponseBody | None = None
        self.encoded: EncodedBody | None = None
        self.journal: Journal | None = None
        self.cached: Result | None = None
        self.user: bytes | None = None
        self._changes: Sequence[Callable[[RouteEdits], RouteEdits]] = ()  # header changes that gates have requested
        self.outcome = COMPLETED
        self.request_id = b""
        self.started = 0.0
        self.status = 0
        self.uploading = False
        self.chunked_bytes = 0  # the content of a chunked request body so far

    def free(self) -> None:
        """Release the parts that refer to the exchange. The exchange cannot be used afterwards. Without this call, the
        exchange and these parts would stay in memory until a garbage collection, which is rare in a worker.
        """
        self.interims = self.encoded = None
        del self.attempt

    # Step 1: from the request head to an action.

    def begin(self, head: RequestHead) -> None:
        """Process a request. If it cannot be served, raise ProtocolError before anything is sent to a backend."""
        downstream = self.downstream
        listener = downstream.listener
        self.head = head
        self.started = now = monotonic()
        self.status = 0
        self.head_s = -1.0
        self.response_body = self.destination = self.user = self.cached = None
        self.uploading = False
        self._changes = ()
        self.outcome = COMPLETED
        self.request_id = head.request_id
        tracer = self.server.tracer
        self.journal = None if tracer is None else tracer.journal_for(head, now)

        # The route.
        view = downstream.view(head) if downstream.needs_view else None
        route = listener.table.find(head, downstream.peer) if view is None else self._find_route(view)
        self.route = route
        self.edits = listener.edits if route is None else route

        # Early answers.
        if view is not None and downstream.trusted and not downstream.may_connect(view.address):
            # Read the body, so that the connection can stay open. The proxy may use it for other clients.
            if head.length:
                self._expect_body(None)
            self.reply_at_once(self.refusal(CLIENT_CONNECTIONS))
            return
        if head.length:
            self._expect_body(listener.limits.max_body if route is None or route.max_body is None else route.max_body)
        if route is None:
            downstream.forwarder.notice_proxy(head)
            self.reply_at_once(local_replies.without_route(self))
            return

        if route.special:
            if head.rare is not PLAIN:
                downstream.forwarder.notice_proxy(head)
            if head.length and route.stores_bodies:
                self.attempt = BufferingAttempt(self, self.server)
            # The gates of the route. If one of them needs time, `act` is called later.
            if route.gates and not pass_gates(self, route):
                return
            # The action of the route. If the route is `special` only because of a rate limit, forward as usual.
            if route.client_limit is None:
                self.act()
                return

        # Try to get a response from the pool. When it arrives, `respond` continues.
        destination = route.destination
        assert destination is not None
        self.forward(route, destination, now)

    def _find_route(self, view: "ClientView") -> "RoutePlan | None":
        """Return the route. Call this if the choice needs more than the request's head and the peer."""
        downstream = self.downstream
        if downstream.logins is not None:
            downstream.logins.serve(view.address)
        table = downstream.listener.tables[view.scheme]
        return table.find(self.values() if table.needs_values else self.head, view.address)

    def act(self, begun: bytes | None = None) -> None:
        """Begin the action of the route. If the request has waited at a gate, `begun` is the part of the body that
        arrived meanwhile. Otherwise `begun` is None.
        """
        head, route = self.head, self.route
        assert route is not None
        if route.varying is not None:
            self.edits = route.varying.for_request(self.values())
        if self._changes:
            self.fill_edits(self.edits)  # type: ignore[arg-type]  # RoutePlan has the same attributes
        if route.answer is not None or head.rare.max_forwards == 0:
            self.reply_at_once(local_replies.by_route(self, route))
        elif route.handler is not None:
            if begun is None:
                self.keep_body()
            route.handler.begin(self)
        else:
            now = self.started if begun is None else monotonic()
            self.forward(route, route.destination or route.split(head.method), now, begun)

    def values(self) -> RequestValues:
        """Return the request values that templates in the configuration can use."""
        head, route = self.head, self.route
        self.request_id = self.request_id or self.server.next_request_id()
        downstream = self.downstream
        return RequestValues(
            head,
            downstream.view(head),
            self.request_id,
            downstream,
            tables=downstream.listener.lookup_tables,
            capture=None if route is None else route.capture,
            user=self.user,
        )

    def open_journal(self) -> Journal:
        """Return the journal, and create it if necessary. Call this when there is something to note."""
        if self.journal is None:
            self.journal = Journal(self.started)
        return self.journal

    def answer(self, source: Upstream, head: ResponseHead, data: bytes) -> None:
        """Send a response that does not come from a backend. `data` begins its body, and `source` sends the rest."""
        self.attempt.read_from(source, monotonic())
        self.respond(source, head, data, 0)

    def forward(self, route: "RoutePlan", destination: "Destination", now: float, begun: bytes | None = None) -> None:
        """Write the request's head for the backends of `destination`, and start the first attempt. Raises
        ProtocolError.

        `begun` is the part of the body that was received before, in the form for the backend.
        """
        head = self.head
        rare = head.rare
        downstream = self.downstream
        self.destination = destination
        if rare is not PLAIN and rare_requests.take_over(self, route):
            return
        ours = downstream.forwarder.block(head)
        if not head.request_id:
            made = self.request_id = self.request_id or self.server.next_request_id()
            ours += b"\r\nX-Request-Id: " + made
        self._ours = ours
        target = head.target if route.rewrite is None else route.rewrite(head)
        payload = request_head(head, target, destination.pool.host, ours, self.edits.edit_request)
        if head.length:
            if begun is None:
                begun, last = downstream.received()
                # Only chunked bodies go through `_framed`. Using it for all bodies would cost 1.3 % more instructions
                # per upload.
                if head.length == CHUNKED:
                    begun = self._framed(begun, last)
                elif last:
                    self.uploading = False
            else:
                downstream.resume_reading()
            payload += begun
        # The code below must not raise an exception, or the attempt that starts now would never be ended.
        if route.timeout is not None:
            self.limit_time(route.timeout)
        if rare.continues:
            self.interims = InterimResponses(self)
            self.interims.expect_continue(now)
        unavailable = self.attempt.first(destination, payload, now)
        if unavailable is not None and not retrying.fall_back(self.attempt, unavailable, now):
            self.reply(unavailable)

    def redirect(self, destination: "Destination") -> bytes:
        """Send the request to another pool from now on. Return our own fields for the head."""
        self.destination = destination
        return self._ours

    def continue_with(self, other: "Exchange") -> None:
        """Take over the running attempt of `other`, an exchange for the same request. Ours must have ended."""
        ended, self.attempt, self.journal = self.attempt, other.attempt, other.journal
        self.attempt.move_to(self)
        if ended.slow_since:
            self.attempt.client_is_slow()

    def show_attempts_of(self, other: "Exchange") -> None:
        """Use the attempts of `other` when the access log and `balancer why` describe this exchange."""
        self.destination, self.journal = other.destination, other.journal
        self.attempt.show(other.attempt, monotonic())

    def note_cache(self, result: "Result") -> None:
        self.cached = result

    def hand_over(self, destination: "Destination") -> None:
        """Send a request to a pool after a handler of the route has examined it. Raises ProtocolError."""
        assert self.route is not None
        self.forward(self.route, destination, monotonic(), begun=self.attempt.payload)

    # While no attempt is under way.

    def keep_body(self) -> None:
        """Keep the part of the body that has arrived until an attempt begins."""
        self.attempt.clear(self._received() if self.head.length else b"")

    def limit_time(self, seconds: float) -> None:
        """End the exchange `seconds` after its beginning."""
        self.timer = self.server.deadlines.at(self.started + seconds, self.fail, EXCHANGE_TIMEOUT)

    def stop_timers(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        if self._stream_timer is not None:
            self._stream_timer.cancel()
            self._stream_timer = None
        if self.interims is not None:
            self.interims.stop()
            self.interims = None

    # Header changes, and the user.

    def log_in(self, user: bytes) -> None:
        self.user = user

    def change_fields(self, change: "Callable[[RouteEdits], RouteEdits]") -> None:
        """Register `change`, which adds header changes. It runs after the request has passed all gates."""
        self._changes = (*self._changes, change)

    def fill_edits(self, edits: "RouteEdits | None" = None) -> None:
        """Combine `edits` with the changes from gates. Without `edits`, only fill in the request's values."""
        varying = self.edits.varying
        if edits is not None:
            for change in self._changes:
                edits = change(edits)
            self.edits = edits
        elif varying is not None:
            self.edits = varying.for_request(self.values())

    def replace_edits(self, edits: "RouteEdits") -> None:
        """Use these header changes. They already contain the changes that gates have requested."""
        self.edits = edits

    def refuse(self, error: ProtocolError) -> None:
        """Answer a request for which `begin` raised `error`, log the error, and close the connection."""
        outcome = error.outcome
        log_refusal(self.server.refusals, self.downstream, self.head, outcome, error.detail)
        if outcome is BAD_REQUEST:  # the path cannot be normalised, so no route was found
            self.route = self.destination = None
            self.edits = self.downstream.listener.edits
        self.uploading = True
        self.attempt.clear()
        self.reply(outcome)

    # Our own responses.

    def reply(self, outcome: Outcome) -> None:
        """Answer with the status of `outcome`. The rest of the request is not read."""
        self.send_reply(self.refusal(outcome))

    def reply_at_once(self, reply: "LocalReply | ReadyFile") -> None:
        """Answer without an attempt. The connection stays open if the complete request has arrived."""
        self.attempt.clear()
        if self.head.length:
            self._received()
        self.send_reply(reply)

    def reply_with(self, status: int, fields: bytes = b"") -> None:
        """Answer with a status that does not count as a failure of the exchange, such as 404 for a file."""
        self.reply_at_once(local_replies.with_status(self, status, fields))

    def send_reply(self, reply: "LocalReply | ReadyFile") -> None:
        """Answer with `reply`. No attempt is under way."""
        unread = self.uploading
        self.downstream.send_reply(reply)
        self.outcome = reply.outcome
        self.status = reply.status
        now = monotonic()
        self._finish(now)
        self.downstream.exchange_ended(unread, now)

    def refusal(self, outcome: Outcome, fields: bytes = b"") -> "LocalReply":
        """Return our own response for `outcome`. `fields` are additional header fields, each ended by CRLF."""
        return local_replies.refusal(self, outcome, fields)

    def require_http1(self) -> None:
        """Let the client repeat the request over HTTP/1.1, where a login can apply to its whole connection."""
        self.outcome = CONNECTION_LOGIN
        self._finish(monotonic())
        self.downstream.require_http1()

    # Step 3: the request's body.

    def _expect_body(self, limit: int | None) -> None:
        """Expect a request body of at most `limit` bytes. None means no limit. Raises ProtocolError."""
        self.uploading = True
        self._body_limit = limit
        self.chunked_bytes = 0
        if limit is not None and self.head.length > limit:
            raise ProtocolError(BODY_TOO_LARGE, "Content-Length is over max_body")

    def _received(self) -> bytes:
        """Return the part of the body that arrived with the head, in the form for the backend. Raises ProtocolError."""
        return self._framed(*self.downstream.received())

    def request_data(self, content: bytes, last: bool) -> None:
        """Send more of the body. `last` means that the body ends with `content`. Raises ProtocolError."""
        out = self._framed(content, last)
        if out:
            self.attempt.send_more(out, last=last)

    def _framed(self, content: bytes, last: bool) -> bytes:
        """Return `content` with the framing that the request's head announces to the backend. Raises ProtocolError."""
        head = self.head
        if head.length == CHUNKED:
            self.chunked_bytes += len(content)
            if self._body_limit is not None and self.chunked_bytes > self._body_limit:
                raise ProtocolError(BODY_TOO_LARGE, "chunked content is over max_body")
            content = encode_chunk([content])
            if last:
                trailers = self.downstream.trailers
                content += last_chunk(trailers, head.nominated) if trailers else LAST_CHUNK
        if last:
            self.uploading = False
        return content

    # Step 4: the response's head.

    def respond(self, upstream: Upstream, head: ResponseHead, data: bytes, end: int) -> None:
        """Called when a response head has arrived. `data[end:]` is the data after it."""
        status = head.status
        if status < 200:
            self.interims = self.interims or InterimResponses(self)
            self.interims.arrived(upstream, head, data, end)
            return
        now = monotonic()
        request = self.head
        special = status >= 300 or request.rare.login or head.names_file or self.cached is not None
        if special and special_responses.take_over(self, upstream, head, data, end):
            return
        self.status = status
        self.persists = head.keep_alive and (not request.length or upstream.took_all(self))
        encoding = None if self.route is None else self.route.encoding
        if encoding is not None and encoding.take_over(self, upstream, head, data, end):
            return
        length = head.length
        if length >= 0 and len(data) - end == length:
            # The whole response arrived in one read. The general code below would take 38 % more Python time.
            self.downstream.send_head(head, self.edits.edit_response, data[end:] if length else b"", True)
            self.complete(True, now, True)
            return
        self.attempt.accepted(now)
        upstream.answer_begins(IN_BODY)
        self.response_body = body = ResponseBody(head)
        self._first_body(upstream, body, head, data, end)

    def _first_body(self, upstream: Upstream, body: ResponseBody, head: ResponseHead, data: bytes, end: int) -> None:
        edit = self.edits.edit_response
        try:
            content, behind = body.feed(data, end)
        except ProtocolError as error:
            self.downstream.send_head(head, edit, b"", False)
            self.fail(error.outcome, error.detail)
            return
        if behind < 0:
            self.watch_for_stream(head)
            self.downstream.send_head(head, edit, content, False)
            upstream.watch_until(deadline_after(self.attempt.timeouts.body_idle))
        else:
            self.downstream.send_head(head, edit, content, True, body.trailers)
            self.complete(behind == len(data), monotonic())

    def encode_with(self, encoded: "EncodedBody", body: ResponseBody) -> None:
        """Send the response in another form from now on. `encoded` gets the rest of the `body`."""
        self.encoded = encoded
        self.response_body = body

    def open_tunnel(self, upstream: Upstream, head: ResponseHead, early: bytes) -> None:
        """Called when the backend switches to WebSocket. `early` is the data that it sent after its response."""
        now = monotonic()
        self.status = 101
        self.attempt.accepted(now)
        self.count_stream(now)
        self.stop_timers()  # the exchange is answered, and a tunnel has its own timeout
        assert self.destination is not None
        self.tunnel = Tunnel(self.downstream, upstream, self.destination.pool.tunnel_idle, self.ended)
        self.tunnel.open(head, self.edits.edit_response, early)

    def watch_for_stream(self, head: ResponseHead) -> None:
        """Called when the body does not end with the read that brought `head`."""
        if not streams.may_be_stream(head):
            return
        now = monotonic()
        if streams.is_live(head):
            self.count_stream(now)
        else:
            self._stream_timer = self.server.deadlines.at(now + streams.STREAM_AFTER, self._examine_body, now)

    def _examine_body(self, answered_at: float, sent_before: int = -1) -> None:
        """Count the exchange if its unfinished body turns out to be a stream. Otherwise, look again later."""
        assert self.response_body is not None
        now, sent = monotonic(), self.bytes_passed_on()
        if streams.is_stream(self.response_body.head, now - answered_at, sent, sent_before):
            self.count_stream(answered_at)
        else:
            again = now + streams.STREAM_AFTER
            self._stream_timer = self.server.deadlines.at(again, self._examine_body, answered_at, sent)

    def bytes_passed_on(self) -> int:
        return self.downstream.bytes_out if self.has_client else 0

    def count_stream(self, answered_at: float) -> None:
        """Count the request and its attempt now instead of at their end, with the time until the head."""
        self._stream_timer = None
        self.head_s = answered_at - self.started
        self.attempt.count_stream(self.status, answered_at)
        if self.has_client:
            count_request(self, self.head_s)

    # Step 5: the response's body.

    def response_data(self, data: bytes, start: int) -> None:
        """Called when more of the response's body has arrived."""
        body = self.response_body
        upstream = self.attempt.upstream
        assert body is not None
        assert upstream is not None
        try:
            content, end = body.feed(data, start)
        except ProtocolError as error:
            self.fail(error.outcome, error.detail)
            return
        if self.encoded is not None:
            self.encoded.add(content, ended=end >= 0, clean=end == len(data))
            return
        if end >= 0:
            self.downstream.end_body(content, body.trailers)
            self.complete(end == len(data), monotonic())
            return
        if content:
            self.downstream.send_body(content)
        upstream.watch_until(deadline_after(self.attempt.timeouts.body_idle))

    def response_eof(self) -> None:
        """Called when the backend has closed its side in the middle of a body."""
        body = self.response_body
        assert body is not None
        if body.until_close and self.encoded is not None:
            self.encoded.add(b"", ended=True, clean=False)
        elif body.until_close:
            self.downstream.end_body(b"", b"")
            self.complete(False, monotonic())
        else:
            self.fail(UPSTREAM_TRUNCATED, "the backend closed the connection inside the body")

    # Step 6: the three ways to end.

    def complete(self, clean: bool, now: float, whole: bool = False) -> None:
        """Called when the response was sent. `clean` means that the backend sent nothing after the response, and
        `whole` that the response arrived in one read.
        """
        unread = self.uploading
        if unread and self.attempt.client_is_away(now):
            self.attempt.excuse()
        self.attempt.complete(self.status, now, clean and self.persists and not unread, whole)
        if self.timer is not None or self.interims is not None or self._stream_timer is not None:
            self.stop_timers()
        report(self, now - self.started)
        self.downstream.exchange_ended(unread, now)

    def fail(self, outcome: Outcome, detail: str = "", answered: int = 0) -> None:
        """Called when the backend or the balancer has failed. Retry if that is safe. Otherwise send an error response,
        or close the client's connection. `answered` is the status of a response that cannot be passed on.
        """
        now = monotonic()
        if retrying.failed(self.attempt, outcome, now, detail=detail, answered=answered):
            return
        if self.status == 0:
            self.reply(outcome)
            return
        self.outcome = outcome
        self._finish(now)
        self.downstream.abort()

    def upstream_lost(self) -> None:
        """Called when the connection to the backend is lost while the exchange uses it."""
        upstream = self.attempt.upstream
        self.attempt.lost()
        if self.tunnel is not None:
            # After a FIN of either side, a reset only means that the backend has not read the last bytes.
            is_reset = upstream is not None and upstream.error is not None and not self.tunnel.is_ending
            self.tunnel.end(RESET_BY_BACKEND if is_reset else TUNNEL_CLOSED)
        else:
            outcome, detail = lost_sides.without_backend(self, None if upstream is None else upstream.error)
            self.fail(outcome, detail)

    def cancel(self, outcome: Outcome | None = None) -> None:
        """End the attempt without an answer, because the client is gone or reads nothing, or the process stops."""
        if self.tunnel is not None:
            self.tunnel.end(TUNNEL_CLOSED if outcome is None else outcome)
            return
        if outcome is None:
            outcome = lost_sides.without_client(self)
        self.attempt.give_up()
        self.ended(outcome)

    def ended(self, outcome: Outcome) -> None:
        """Finish a tunnel or a cancelled exchange. The client gets nothing more."""
        now = monotonic()
        self.tunnel = None
        if self.status == 101:
            self.attempt.end_tunnel(outcome, now)
        else:
            self.attempt.end(outcome, self.status, now)
        self.outcome = outcome
        self._finish(now)

    def _finish(self, now: float) -> None:
        self.attempt.forget()
        if self.timer is not None or self.interims is not None or self._stream_timer is not None:
            self.stop_timers()
        report(self, now - self.started)
