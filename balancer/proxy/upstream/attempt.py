"""One try of a request at one backend: connect, send, head, body, deadlines. Hot path. Its states are:

    IDLE --begin--> PICKED --send--> [CONNECTING] --> AWAITING_HEAD --on_head----> IN_BODY ----complete, drop--> IDLE
                                                                    --on_tunnel--> IN_TUNNEL --end_tunnel------> IDLE
    from each state: cancel --> IDLE

The attempt receives the events of its `BackendStream`, and passes them on to its `Requester`. While either side reads
slowly, the other is paused, unless a `BufferedResponse` takes over the stream. The request's body is sent as it
arrives, even after the response has begun.

Invariants:

- An attempt never decides what follows it. It reports each failure to `Requester.fail`, and the dispatch ends it.
- Only `begin` opens the `Account`. Only `end` and `end_tunnel` close it, and a second call does nothing.
- An event can end the attempt and begin the next one, in this object. So passing it on is the last step of a method.
"""

import asyncio
import math
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer import errors
from balancer.balancing.backend import BackendState
from balancer.balancing.overload.limiter import WASTED
from balancer.clock import monotonic
from balancer.errors import (
    ATTEMPT_TIMEOUT,
    BAD_RESPONSE,
    BODY_IDLE_TIMEOUT,
    CONNECT_TIMEOUT,
    DEADLINE_EXCEEDED,
    EVENT_STREAM_TIMEOUT,
    EXCHANGE_TIMEOUT,
    GOAWAY_ERROR,
    STALE_CONNECTION,
    TUNNEL_IDLE,
    UPSTREAM_RESET,
    UPSTREAM_TRUNCATED,
    Outcome,
    Retryable,
    Source,
)
from balancer.health.retry import IDEMPOTENT
from balancer.protocols import grpc
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.upstream.accounting import TUNNEL, Account
from balancer.proxy.upstream.buffered_response import BufferedResponse
from balancer.proxy.upstream.buffering import response_limit, suits_buffer
from balancer.proxy.upstream.call_attempt import HASTY, CallAttempt
from balancer.proxy.upstream.connections.pool import BackendConnections, ConnectError
from balancer.proxy.upstream.connections.upstream import CUT_HEAD
from balancer.proxy.upstream.context import UpstreamContext
from balancer.proxy.upstream.long_responses import is_event_stream
from balancer.proxy.upstream.pool_plan import LOCAL, AttemptTimeouts, PoolPlan, is_maintenance, is_own_request
from balancer.proxy.upstream.queue_keys import client_number
from balancer.proxy.upstream.replay import REPLAY_BYTES, Replay
from balancer.proxy.upstream.request import LARGE_HEAD, BackendRequest, ScriptClient
from balancer.proxy.upstream.response_buffer import ResponseBuffer
from balancer.proxy.upstream.stream import NO_OWNER, BackendStream, ResponseReceiver, deadline_after
from balancer.proxy.upstream.wait_queue import WaitQueue

if TYPE_CHECKING:
    from balancer.proxy.upstream.requester import Requester
    from balancer.transport.scheduling.timers import Deadline

IDLE: Final = 0
PICKED: Final = 1
CONNECTING: Final = 2
AWAITING_HEAD: Final = 3
IN_BODY: Final = 4
IN_TUNNEL: Final = 5

COMPLETED: Final = errors.COMPLETED  # compiled code would look up an imported constant at each use
AWAY: Final = 0.5  # a client that sends or reads nothing for this number of seconds counts as away
UNSENT_CHECK: Final = 1.0  # most seconds between two checks whether the backend has read more of the request
# After so many seconds of pauses, a response is buffered. Even a fast client falls behind for a moment, and the disk
# would only slow it down.
PATIENCE: Final = 0.05
PATIENCE_IN_KERNEL: Final = 10.0  # replaces PATIENCE while the backend loses nothing by the pauses
INTERIM_MAX: Final = 20  # interim responses that one request may have


class Attempt(ResponseReceiver):
    """The running attempt of a request, or the last one. The object is reused for retries and for later requests.

    - `stream` is None in the states IDLE, PICKED and CONNECTING.
    - `number` counts the attempts from 1. While it is 0, `backend` is left over from an earlier request.
    - `started` is the time of the pick. `asked` is the time when the whole request was sent, or math.inf until then.
    - `connect_s` and `first_byte_s` are the seconds until the connection and the response head, or negative.
    - `latency` is the duration of the last attempt that ended.
    - `call` is None unless the request is a call of gRPC.
    - `may_be_processed` is False while all attempts that have ended were refused or never sent.
    - `slow_since` is the time at which the client began to read too slowly, or 0.
    """

    __slots__ = (
        "_client_was_away",
        "_connecting",
        "_context",
        "_has_length",
        "_head",
        "_idle_limit",
        "_interims",
        "_may_buffer",
        "_patience",
        "_pool",
        "_progress_at",
        "_quiet",
        "_replay",
        "_unsent",
        "_waited",
        "account",
        "asked",
        "backend",
        "call",
        "connect_s",
        "first_byte_s",
        "latency",
        "may_be_processed",
        "number",
        "requester",
        "slow_since",
        "started",
        "state",
        "stream",
        "timeouts",
    )

    _pool: PoolPlan

    def __init__(self, requester: Requester, replay: Replay, context: UpstreamContext) -> None:
        self.state = IDLE
        self.requester = requester
        self.account = Account(context.reports)
        self.stream: BackendStream | None = None
        self.backend: BackendState | None = None
        self.timeouts: AttemptTimeouts = LOCAL
        self.number = 0
        self.call: CallAttempt | None = None
        self.started = self.asked = self.latency = self.slow_since = 0.0
        self.connect_s = self.first_byte_s = -1.0
        self.may_be_processed = False
        self._replay = replay
        self._context = context
        self._connecting: asyncio.Task[None] | None = None
        self._unsent = 0  # bytes of the request that the backend had not read when the deadline was set
        self._progress_at = 0.0  # when the backend was last seen reading them
        self._interims = 0
        self._head: ResponseHead | None = None  # of the response whose body is under way; None for gRPC
        self._has_length = True  # of the response
        self._may_buffer = False  # whether buffering this body is still undecided
        self._waited = 0.0  # seconds of the pauses that have ended in this body
        self._patience: Deadline | None = None  # for the next decision about that
        self._quiet = 0.0  # seconds without data in an event stream, at its last timeout
        self._idle_limit: float | None = None  # seconds without data, in the body or the tunnel
        self._client_was_away = False  # the client once read nothing of the response for AWAY seconds

    @property
    def running(self) -> bool:
        """Whether a backend counts this attempt as in flight."""
        return self.account.running

    def clear(self) -> None:
        """Forget the last request."""
        self.number = self._interims = 0
        self.call = None
        self.connect_s = self.first_byte_s = -1.0
        self._client_was_away = self.may_be_processed = False

    # Connecting and sending.

    def begin(
        self, pool: PoolPlan, timeouts: AttemptTimeouts, backend: BackendState, request: BackendRequest, now: float
    ) -> None:
        """Count as in flight at `backend`."""
        self.state = PICKED
        self._pool = pool
        self.timeouts = timeouts
        self.backend = backend
        self.started = self.asked = now
        self.number += 1
        account = self.account
        account.enter(pool.state, backend)
        account.set_retry(self.number > 1)
        head = self.requester.head
        if self.requester.call is not None:
            self.call = CallAttempt(self.requester.call, head.target, pool.state.unary_methods, account)
        account.ask(head.method, head.target, request.fields, math.inf if self._may_stay_quiet() else now)

    def send(self, backend: BackendState, request: BackendRequest, now: float, fresh: bool) -> None:
        """Send the request on an open connection, or connect first. `fresh` asks for a new connection."""
        requester = self.requester
        if requester.journal is not None:
            requester.journal.begin_attempt(request, now)
        request = self._for_backend(request, backend)
        connections: BackendConnections = backend.connections
        name = connections.name_for(request) if connections.follows_host else None
        owner = NO_OWNER
        if connections.multiplexes:
            owner = connections.owner_for(request, requester.client.connection_id)
            fresh = fresh or request.logs_in or request.upgrade is not None
            if request.upgrade is not None:  # many such backends lack HTTP/1.1, and any client can ask for it
                self.account.excuse()

        stream: BackendStream | None = None
        if not fresh and not request.is_tcp:
            logins = requester.client.logins
            if logins is not None:
                stream = logins.take(backend, name)
            if stream is None:
                idempotent = request.method == b"GET" or request.method in IDEMPOTENT  # a comparison needs no hash
                stream = connections.take(now, name, not idempotent or requester.uploading, owner)

        if stream is None:
            if requester.uploading:
                self.asked = math.inf
                requester.client.pause_reading()
            self.state = CONNECTING
            self._connecting = self._context.loop.create_task(self._connect(backend, name, owner))
        elif requester.uploading:  # the backend need not answer yet, and the client has a timeout of its own
            self.asked = math.inf
            self._send_head(stream, connections, request, now, math.inf)
        else:
            self._send_head(stream, connections, request, now, now + self.timeouts.head)

    def _for_backend(self, request: BackendRequest, backend: BackendState) -> BackendRequest:
        """Return `request`, or a copy with the parts that differ between attempts. Most requests have none."""
        head = self.requester.head
        if self._pool.backend_host or not head.host_field or head.rare.destination:  # HTTP/1.0 may omit Host
            request = request.copy()
            request.name_backend(backend.host_field)
            if head.rare.destination:
                self.requester.translate_urls(request, backend)
        return request if self.call is None else self.call.with_time_left(request, self.requester.started)

    async def _connect(self, backend: BackendState, server_name: str | None, owner: int) -> None:
        connections: BackendConnections = backend.connections
        is_private = connections.proxy_protocol != "off"
        request = self._replay.request
        assert request is not None
        try:
            stream = await connections.connect(
                self.timeouts.connect,
                self.timeouts.attempt,
                server_name=server_name,
                client=self.requester.client.ends_for(self.requester.head) if is_private else None,
                for_tcp=request.is_tcp,
                upgrade=request.upgrade is not None,
                alone=request.logs_in or self._replay.is_isolated,
                owner=owner,
            )
        except ConnectError as error:
            self.state = IDLE
            self._connecting = None
            self.requester.fail(error.outcome, str(error))
            return
        self._connecting = None
        self._pool.state.outage.end()
        backend.outage.end()
        requester = self.requester
        now = monotonic()
        self.connect_s = now - self.started
        if is_private:
            requester.client.begin_login(requester.head).reserve(stream)
        deadline = math.inf
        if not requester.uploading:
            self.asked = min(self.asked, now)  # infinite if the rest of the body arrived meanwhile
            deadline = self._head_deadline(now)
        requester.client.resume_reading()  # sending may pause it again
        request = self._for_backend(request, backend)
        self._send_head(stream, connections, request, now, deadline)

    def _send_head(
        self,
        stream: BackendStream,
        connections: BackendConnections,
        request: BackendRequest,
        now: float,
        deadline: float,
    ) -> None:
        requester = self.requester
        upload = self._replay.upload
        self.state = AWAITING_HEAD
        self.stream = stream
        self._unsent = 0
        if len(request.body) > REPLAY_BYTES and not requester.holds_body():
            self._replay.discard()
        if requester.uploading:
            self.account.owe_from(math.inf)
            self.account.upload_began(now)
        if connections.fastcgi is not None and not request.is_tcp:
            own_address, peer_port = requester.client.ends
            request.set_client(ScriptClient(requester.values(), own_address, peer_port))
        stream.send_head(request, self, now, deadline)
        if not self._still_has(stream):
            return
        if requester.client.is_throttled or requester.client.behind:
            stream.read_small_parts()
        if upload is not None:
            if not upload.is_complete:
                self._replay.discard()  # the part in memory is sent only once
            upload.start_sending(stream, self._await_head, self._request_sent, requester.fail)

    def _still_has(self, stream: BackendStream) -> bool:
        """A method of its own, because mypyc would assume that an attribute is not None after its assignment."""
        return self.stream is stream

    def read_from(self, stream: BackendStream, asked: float) -> None:
        """Get the response from a local stream, such as a file. No attempt is running, and no account is opened."""
        self.state = AWAITING_HEAD
        self.stream = stream
        self.timeouts = LOCAL
        self.asked = asked
        self._replay.discard()
        head = self.requester.head
        stream.send_head(BackendRequest(head.method, head.target), self, asked, math.inf)

    def send_body(self, content: bytes, last: bool, trailers: bytes) -> None:
        stream = self.stream
        if stream is None or stream.closed:
            return
        if last:
            stream.send_end(content, trailers)
            self._request_sent()
        else:
            stream.send_data(content)

    def _request_sent(self) -> None:
        if self.requester.status == 0:
            self.asked = monotonic()
            if self.account.running:
                self.account.upload_sent(self.asked)
            self._await_head()

    # The events of the stream.

    def on_interim(self, head: ResponseHead) -> None:
        self._count_head()
        self._interims += 1
        if self._interims > INTERIM_MAX:
            self.requester.fail(BAD_RESPONSE, f"more than {INTERIM_MAX} interim responses")
            return
        if self.stream is not None and not self.requester.uploading:
            self._progress_at = now = monotonic()
            self._watch_head(self.stream, now)
        self.requester.on_interim(head)

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        self.state = IN_BODY
        self._count_head()
        if not last:
            self._has_length = head.length >= 0
            if self.call is None:  # a call is never buffered, and thousands may stay open
                self._head = head
                self._may_buffer = True
                self._waited = 0.0
            self.limit_idle(self.timeouts.body_idle)
        if self.call is not None:
            self.call.read_head(head, last, trailers)
        self.requester.on_head(head, content, last, trailers)

    def on_tunnel(self, head: ResponseHead | None, content: bytes) -> None:
        self.state = IN_TUNNEL
        self._count_head()
        self.requester.on_tunnel(head, content)

    def _count_head(self) -> None:
        backend = self.backend
        if self.account.running and backend is not None:
            connections: BackendConnections = backend.connections
            connections.answered += 1
            self.account.head_arrived()

    def on_data(self, content: bytes) -> None:
        self.reset_idle_timer()
        self.requester.on_data(content)

    def splice_target(self) -> asyncio.Transport | None:
        return self.requester.splice_target()

    def on_spliced(self, size: int) -> None:
        self.reset_idle_timer()
        self.requester.on_spliced(size)

    def on_backend_done(self, outcome: Outcome) -> None:
        """From now on, the attempt only passes on a local stream, as after `read_from`."""
        now = monotonic()
        is_bystander = self.stream is not None and self.stream.bystander
        if is_bystander or self._client_caused(outcome) or not self.shows_fault(outcome, now):
            self.account.excuse()
        self._replay.close_upload()
        self.end(outcome, self.requester.status, now)

    def on_end(self, content: bytes, trailers: bytes) -> None:
        self._may_buffer = False
        if self.call is not None:
            self.call.read_trailers(trailers)
        self.requester.on_end(content, trailers)

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        if self.call is not None and self.stream is not None and self.stream.reset_code >= 0:
            outcome = self.call.read_reset(self.stream.reset_code, outcome)
        if self.stream is not None and self.stream.bystander:
            self._replay.isolate()
            self.account.excuse()
        elif self._client_caused(outcome):
            self.account.excuse()
        if outcome is STALE_CONNECTION and self.stream is not None and self.stream.dropped:
            self._replay.set_dropped(self._replay.request is not None and self.requester.is_repeatable())
            if not self._replay.dropped:
                outcome = UPSTREAM_RESET
                detail = CUT_HEAD
        elif status == TUNNEL and is_own_request(
            self.requester.destination
        ):  # it changes nothing, so it may be repeated
            status = 0
        self.requester.fail(outcome, detail, status)

    # Deadlines.

    def on_timeout(self, now: float) -> None:
        if self.state == IN_TUNNEL:
            self.requester.fail(TUNNEL_IDLE)
        elif self.state == IN_BODY:
            self._time_out_body()
        elif not self._try_extend_head(now):
            self.requester.fail(self.timeouts.exceeded())

    def _time_out_body(self) -> None:
        if not self.carries_events():
            self.requester.fail(BODY_IDLE_TIMEOUT)
        elif not self._try_extend_quiet():
            self.requester.fail(EVENT_STREAM_TIMEOUT)

    def carries_events(self) -> bool:
        """Whether a client is getting an event stream."""
        head = self._head
        return head is not None and is_event_stream(head) and not is_own_request(self.requester.destination)

    def _try_extend_quiet(self) -> bool:
        """Give a quiet event stream `events_idle`, but in steps of `body_idle`. So it keeps neither a drain waiting,
        nor its client at a backend that has failed.
        """
        stream = self.stream
        backend = self.backend
        step = self._idle_limit
        if stream is None or backend is None or step is None or not (backend.eligible or backend.reserve):
            return False
        self._quiet += step
        left = self.timeouts.events_idle - self._quiet
        if left <= 0.0:
            return False
        stream.watch_until(stream.deadline + min(step, left))
        return True

    def _await_head(self) -> None:
        """Start the timeout for the response head. It starts again while the backend is still reading the request."""
        stream = self.stream
        if stream is not None and self.state == AWAITING_HEAD:
            self._progress_at = now = monotonic()
            self._unsent = stream.unsent()
            self._watch_head(stream, now)
            if not self._may_stay_quiet():
                self.account.owe_from(now)

    def _head_deadline(self, now: float) -> float:
        """`now` is the time of the last progress: the request was sent or read on, or an interim response arrived."""
        timeouts = self.timeouts
        deadline = now + timeouts.first_byte
        if timeouts.attempt is not None:
            deadline = min(deadline, min(self.asked, now) + timeouts.attempt)
        return deadline

    def _watch_head(self, stream: BackendStream, now: float) -> None:
        """No event says that the backend has read the last bytes of a request, so look for that at intervals."""
        deadline = self._head_deadline(self._progress_at)
        upload = self._replay.upload
        if upload is not None and upload.delay:
            # The backend could have read an unbuffered body during the upload. Its kernel hides how far it has got.
            deadline = max(deadline, self.started + upload.delay + self.timeouts.head)
        if self._unsent and deadline < math.inf:
            interval = min(UNSENT_CHECK, self.timeouts.first_byte / 10)
            deadline = min(deadline, now + interval)
        stream.watch_until(deadline)

    def _try_extend_head(self, now: float) -> bool:
        """Set the next deadline, unless the time since the backend's last progress is over."""
        stream = self.stream
        assert stream is not None
        if not self._unsent:
            return False
        left = stream.unsent()
        if left < self._unsent:
            self._unsent = left
            self._progress_at = now
        self._watch_head(stream, now)
        return stream.deadline > now

    def limit_idle(self, seconds: float | None) -> None:
        """Time out after `seconds` without data. None means no limit."""
        self._idle_limit = seconds
        self.reset_idle_timer()

    def reset_idle_timer(self) -> None:
        self._quiet = 0.0
        if self.stream is not None:
            self.stream.watch_until(deadline_after(self._idle_limit))

    # Slow sides.

    def is_throttled(self) -> bool:
        return self.requester.client.is_throttled

    def room(self) -> int:
        return self.requester.client.room()

    def waiting_bytes(self) -> int:
        return self.requester.client.waiting_bytes()

    def pause_upload(self) -> None:
        self.requester.client.pause_reading()
        self._await_head()

    def resume_upload(self) -> None:
        requester = self.requester
        requester.client.resume_reading()
        if self.stream is not None and self.state == AWAITING_HEAD and requester.uploading:
            self.stream.watch_until(math.inf)
            self.account.owe_from(math.inf)
        if self._replay.upload is not None:
            self._replay.upload.backend_caught_up()

    def client_is_slow(self) -> None:
        self.slow_since = monotonic()
        if self._may_buffer and self._patience is None and self.account.running:
            self._be_patient(PATIENCE)
        self.pause()

    def _be_patient(self, seconds: float) -> None:
        """One timer serves all pauses of a response, so a client that keeps up costs nothing else."""
        self._patience = self._context.deadlines.at(self.slow_since + seconds - self._waited, self._check_patience)

    def _check_patience(self) -> None:
        self._patience = None
        stream = self.stream
        backend = self.backend
        if not self.slow_since or not self._may_buffer or stream is None or backend is None:
            return
        is_harmless = backend.max_connections is None and stream.is_rest_in_kernel()
        seconds = PATIENCE_IN_KERNEL if is_harmless else PATIENCE
        if monotonic() < self.slow_since + seconds - self._waited:
            self._be_patient(seconds)
        else:
            self._buffer_response(stream, backend)

    def _stop_patience(self) -> None:
        if self._patience is not None:
            self._patience.cancel()
            self._patience = None

    def _buffer_response(self, stream: BackendStream, backend: BackendState) -> None:
        """Put a buffer before the paused stream, if the pool and the response allow that."""
        head = self._head
        upload = self._replay.upload
        if self.requester.uploading or (upload is not None and upload.is_sending) or not self.requester.status:
            return
        self._may_buffer = False
        limit = response_limit(self._pool.buffer_responses)
        if head is None or not limit or stream.receiver is None or not suits_buffer(head, limit):
            return
        space = self._context.buffer_space
        if space.try_begin_response(backend.pool):
            buffer = ResponseBuffer(self._context.loop, space, backend.pool, limit)
            self.stream = BufferedResponse(stream, buffer, self._context)
            self.pause()

    def client_caught_up(self) -> None:
        pause = monotonic() - self.slow_since
        if pause >= AWAY:
            self._client_was_away = True
        if self.slow_since:
            self._waited += pause
        self.slow_since = 0.0
        self.resume()

    def pause(self) -> None:
        if self.stream is not None:
            self.stream.pause()

    def resume(self) -> None:
        """Read the response again, unless the client is slow. Its time limit starts again."""
        if self.stream is not None and not self.slow_since:
            self.stream.resume()
        if self.requester.status:
            self.reset_idle_timer()

    # Calls of gRPC.

    def _may_stay_quiet(self) -> bool:
        if self.call is not None:
            return self.call.may_stay_quiet()
        return self.account.running and self._pool.is_http2 and grpc.is_connect_stream(self.requester.head)

    def _has_one_response(self) -> bool:
        return self.call is None or self.call.is_unary()

    # Whose fault a failure is.

    def blamed(self, outcome: Outcome, elapsed: float, now: float) -> Outcome:
        """Return the outcome by which the backend is judged. `elapsed` is the time since the request began.

        A stale connection counts against the backend only if it had received the request. The timeout of the route and
        the deadline of a unary call do only if the request waited at least half of the time for this backend.
        """
        if outcome is STALE_CONNECTION and self._replay.dropped:
            return UPSTREAM_RESET
        if outcome is not EXCHANGE_TIMEOUT and (outcome is not DEADLINE_EXCEEDED or elapsed < HASTY):
            return outcome
        if self.state == CONNECTING:
            return CONNECT_TIMEOUT if now - self.started >= elapsed / 2 else outcome
        if outcome is DEADLINE_EXCEEDED and not self._has_one_response():
            return outcome
        return ATTEMPT_TIMEOUT if self.stream is not None and now - self.asked >= elapsed / 2 else outcome

    def shows_fault(self, outcome: Outcome, now: float) -> bool:
        """Two failures are harmless: a timeout in a stream, where a backend often has nothing to send, and a
        connection that the backend closed because the client was too slow.
        """
        if outcome is BODY_IDLE_TIMEOUT:
            return self._has_length or is_own_request(self.requester.destination)  # these never ask for streams
        return (outcome is not UPSTREAM_RESET and outcome is not UPSTREAM_TRUNCATED) or not self._client_is_away(now)

    def _client_caused(self, outcome: Outcome) -> bool:
        """Whether an HTTP/2 backend has only rejected the request in its own way. Servers of gRPC reset all requests
        that are no calls.
        """
        if outcome is GOAWAY_ERROR:
            return len(self.requester.head.raw) > LARGE_HEAD
        stream = self.stream
        if outcome is not UPSTREAM_RESET or stream is None or stream.reset_code < 0 or self.call is not None:
            return False
        return self._pool.checks_grpc or self._pool.state.unary_methods.has_calls

    def _client_is_away(self, now: float) -> bool:
        """Whether the backend may have given up because the client kept it waiting."""
        requester = self.requester
        return self._client_was_away or (requester.uploading and requester.client.silence(now) >= AWAY)

    # The end. The dispatch calls these.

    def accept(self, now: float) -> None:
        """The response that began at `now` is passed on, and its body or tunnel follows."""
        self._note_head(now)
        if self.account.running:
            self.account.answered(self.requester.status, self.first_byte_s, now)
            self.account.stop_waiting(self.requester.status, now)

    def _note_head(self, now: float) -> None:
        waited = now - self.asked  # negative if the head arrived before the end of the request
        self.first_byte_s = waited if waited > 0.0 else 0.0

    def complete(self, now: float, whole: bool) -> None:
        """End with a complete response. `whole` is as in `Dispatch.complete`."""
        requester = self.requester
        if requester.uploading and self._client_is_away(now):
            self.account.excuse()
        self._release(now)
        if self._replay.upload is not None:
            self._replay.close_upload()
        if whole:
            self._note_head(now)
            if self.account.running:
                self.account.answered(requester.status, self.first_byte_s, now)
            self._replay.discard()
        self.end(COMPLETED, requester.status, now)

    def drop(self, status: int, now: float) -> WaitQueue | None:
        """End without passing on the response that began at `now`. Return the queue to wake, as `end` does."""
        if self._client_is_away(now):
            self.account.excuse()
        self._note_head(now)
        self._release(now)
        queue = self.end(COMPLETED, status, now, hold=True)
        self.requester.open_journal().end_attempt(self, COMPLETED, status)
        return queue

    def end_tunnel(self, outcome: Outcome, now: float) -> None:
        """The client decides how long a tunnel lasts, so the attempt's latency is only the time until it opened.

        The tunnel stays in flight until the backend has its last data, because a drain must wait for that.
        """
        stream = self.stream
        self._release(now)
        self.started = now - self.first_byte_s
        account = self.account
        if stream is not None and account.running:
            leave = partial(_leave_after_flush, account, self._pool, outcome, self.first_byte_s)
            if stream.call_after_flush(leave):
                self.latency = self.first_byte_s
                account.settle(outcome, TUNNEL, self.latency, self.first_byte_s, now)
                self.account = Account(self._context.reports)  # this object may serve another request meanwhile
                return
        self.end(outcome, TUNNEL, now)

    def _release(self, now: float) -> None:
        self.state = IDLE
        self._head = None
        if self._patience is not None:  # saves usual requests the call
            self._stop_patience()
        stream = self.stream
        if stream is not None:
            self.stream = None
            stream.release(now)
        if self._replay.upload is not None:
            self._replay.upload.stop_sending()

    def cancel(self, outcome: Outcome, now: float, hold: bool = False) -> WaitQueue | None:
        """Cancel the stream, or stop connecting. `hold` and the result are as in `end`."""
        self.state = IDLE
        self._head = None
        self._stop_patience()
        stream = self.stream
        if stream is not None:
            self.stream = None
            stream.cancel()
        if self._replay.upload is not None:
            self._replay.upload.stop_sending()
        if self._connecting is not None:
            self._connecting.cancel()
            self._connecting = None
        return self.end(outcome, self.requester.status, now, hold=hold)

    def end(self, outcome: Outcome, status: int, now: float, hold: bool = False) -> WaitQueue | None:
        """Count the attempt, and judge its backend. `status` is that of the response, or 0.

        This wakes the pool's queue. With `hold`, it returns the queue for the caller to wake, because the next attempt
        of this request may need the place that becomes free.
        """
        account = self.account
        if not account.running:
            return None
        if hold and self._replay.is_resent_after(outcome, self.requester):
            account.keep_place()
        if outcome is COMPLETED or outcome.retryable is not Retryable.ALWAYS:
            self.may_be_processed = True
        if status >= 500:
            if outcome is COMPLETED and (
                self._client_is_away(now) or is_maintenance(self.requester.destination, status)
            ):
                account.excuse()
        elif not status and outcome in WASTED and self._has_one_response():
            self._note_waste(now)
        if self._pool.versions is not None:
            self._count_for_verdict(outcome, status)
        self.latency = latency = now - self.started
        account.settle(outcome, status, latency, self.first_byte_s, now)
        account.leave(outcome, latency, self.first_byte_s, now)
        queue = self._pool.queue
        if queue is not None and queue.attempt_ended(self, outcome, status, now):
            if hold:
                return queue
            queue.wake(now)
        return None

    def _count_for_verdict(self, outcome: Outcome, status: int) -> None:
        destination = self.requester.destination
        side = None if destination is None else destination.side
        if destination is None or side is None or not side.has(self.backend) or self.account.keeps_place:
            return
        if (status or outcome.source is Source.UPSTREAM) and (side.is_lender or not self.account.is_retry):
            side.count(self._context.registry, destination.route, self.requester.head, status)

    def _note_waste(self, now: float) -> None:
        pool = self._pool
        requester = self.requester
        is_tcp = self._replay.request is not None and self._replay.request.is_tcp
        if now >= self.asked and not is_tcp:
            client = client_number(pool.fair_by, requester.values())
            self.account.wasted(client, now - self.asked, now)

    # Several attempts at the same time, and the access log.

    def move_to(self, requester: Requester) -> None:
        self.requester = requester

    def count_after(self, other: Attempt) -> None:
        """Continue the count of `other`, which has sent the same request."""
        self.number = other.number
        self.may_be_processed = True

    def show(self, other: Attempt, now: float) -> None:
        """Copy the values for the access log from `other`. No attempt is running."""
        self.number = other.number
        self.backend = other.backend
        self.connect_s = other.connect_s
        self.first_byte_s = other.first_byte_s
        self.started = other.started
        self.latency = now - other.started

    def set_first_byte(self, seconds: float) -> None:
        self.first_byte_s = seconds


def _leave_after_flush(account: Account, pool: PoolPlan, outcome: Outcome, latency: float) -> None:
    now = monotonic()
    account.leave(outcome, latency, latency, now)
    if pool.queue is not None and pool.queue.is_busy(now):
        pool.queue.wake(now)
