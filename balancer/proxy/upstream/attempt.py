"""The attempts of one request, one after the other. This is the state machine of the backend side. Hot path.

    first -> [collect the body] -> pick -> [queue] -> [connect] -> send -> head -> body or tunnel -> end
                                    ^                                |
                                    +--- retry, fall back, or wait --+

`Failover` decides where each attempt goes, and whether another one follows. The attempt receives the events of its
`BackendStream`, applies the timeouts, and passes them on to its `Requester`. While either side reads slowly, the other
is paused. One object serves all attempts of a requester, and then its next request.

Invariants:

- Only `_start` opens the `Account` of an attempt. Only `end` closes it, and a second call does nothing.
- `_failover` is None, or it knows all attempts of the present request. A usual request never needs one.
"""

import asyncio
import math
import re
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer import errors
from balancer.balancing.adaptive import OPENS_STREAM
from balancer.balancing.backend import BackendState
from balancer.balancing.failover import NONE, Failover, GiveUp, Next, Request, Retry, WaitFor, takes_any_backend
from balancer.balancing.overload.limiter import WASTED
from balancer.balancing.overload.long_pages import asks_for_events
from balancer.clock import monotonic
from balancer.errors import (
    ATTEMPT_TIMEOUT,
    BAD_RESPONSE,
    BODY_IDLE_TIMEOUT,
    CONNECT_FAILED,
    CONNECT_TIMEOUT,
    DEADLINE_EXCEEDED,
    DEADLINE_IN_RESPONSE,
    EXCHANGE_TIMEOUT,
    GOAWAY_ERROR,
    POOL_DOWN,
    POOL_EMPTY,
    POOL_FULL,
    POOL_RESTING,
    ROLE_LOST,
    ROLE_LOST_IN_CONNECT,
    ROLE_LOST_IN_RESPONSE,
    ROLE_LOST_IN_TUNNEL,
    STALE_CONNECTION,
    STREAM_REFUSED,
    TUNNEL_IDLE,
    UPLOAD_NOT_STORED,
    UPSTREAM_RESET,
    UPSTREAM_TRUNCATED,
    Outcome,
    Retryable,
)
from balancer.health.outage import POLL
from balancer.health.retry import IDEMPOTENT, SAFE
from balancer.protocols import grpc
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.upstream.accounting import TUNNEL, Account
from balancer.proxy.upstream.affinity import client_key
from balancer.proxy.upstream.buffered_upload import BufferedUpload
from balancer.proxy.upstream.connections.pool import BackendConnections, ConnectError
from balancer.proxy.upstream.connections.upstream import CUT_HEAD
from balancer.proxy.upstream.context import UpstreamContext
from balancer.proxy.upstream.pool_plan import LOCAL, AttemptTimeouts, Destination, PoolPlan, needs_buffer
from balancer.proxy.upstream.queue_keys import client_number, client_of, priority_in
from balancer.proxy.upstream.request import LARGE_HEAD, BackendRequest, ScriptClient
from balancer.proxy.upstream.stream import NO_OWNER, BackendStream, ResponseReceiver, deadline_after
from balancer.proxy.upstream.wait_queue import RETRIES, WaitQueue
from balancer.telemetry import metrics
from balancer.telemetry.cells import observe
from balancer.telemetry.request_record import QUEUE, RESTART, UPLOAD

if TYPE_CHECKING:
    from collections.abc import Collection

    from balancer.proxy.upstream.hedge import Hedge
    from balancer.proxy.upstream.requester import Requester

COMPLETED: Final = errors.COMPLETED  # compiled code would look up an imported constant at each use
AWAY: Final = 0.5  # a client that sends or reads nothing for this number of seconds counts as away
REPLAY_BYTES: Final = 64 * 1024  # of a body are kept for a retry; Pingora and Linkerd have the same limit
RESENDS_MAX: Final = 2  # of a refused request to the same backend, which may only be replacing its connection
INTERIM_MAX: Final = 20  # interim responses that one request may have
HASTY: Final = 0.1  # a deadline of fewer seconds says nothing about a backend
_NUMBER_LINE: Final = re.compile(rb"\r\nX-Balancer-Attempt:[^\r]*", re.IGNORECASE)
_FORMER_ROLE: Final = "the backend has lost the role that its pool requires"


class Attempt(ResponseReceiver):
    """The running attempt of a request, or the last one.

    - `request` is what can be sent again, or None. `stream` is None unless a stream is open.
    - `number` counts the attempts from 1. While it is 0, `backend` is left over from an earlier request.
    - `started` is the time of the pick. `asked` is the time when the whole request was sent, or math.inf until then.
    - `connect_s` and `first_byte_s` are the seconds until the connection and the response head, or negative.
    - `latency` is the duration of the last attempt that ended.
    - `session` is the valid code in the client's cookie. It is only set in pools with session cookies.
    - `reset_code` is the code with which the backend has reset the stream of the last attempt, or -1. Only for calls.
    - `may_be_processed` is False while all attempts that have ended were refused or never sent.
    - `slow_since` is the time at which the client began to read too slowly, or 0.
    - `hedge` is set while a hedged request may be sent or is running, or while a response is held back.
    """

    __slots__ = (
        "_account",
        "_client_was_away",
        "_context",
        "_dropped",
        "_failover",
        "_has_length",
        "_idle_limit",
        "_interims",
        "_is_isolated",
        "_pool",
        "_queued_at",
        "_retry_reason",
        "_sending",
        "_task",
        "_to_wake",
        "_unsent",
        "_upload",
        "asked",
        "backend",
        "connect_s",
        "first_byte_s",
        "hedge",
        "latency",
        "may_be_processed",
        "number",
        "queue",
        "request",
        "requester",
        "resent",
        "reset_code",
        "session",
        "slow_since",
        "started",
        "stream",
        "timeouts",
    )

    _pool: PoolPlan

    def __init__(self, requester: "Requester", context: UpstreamContext) -> None:
        self.requester = requester
        self._context = context
        self._account = Account(context.reports)
        self.request: BackendRequest | None = None
        self.stream: BackendStream | None = None
        self.backend: BackendState | None = None
        self.timeouts: AttemptTimeouts = LOCAL
        self.number = 0
        self.resent = 0  # attempts that only replaced a stale connection or a refused stream, and are no retries
        self.reset_code = -1
        self.session = b""
        self.started = self.asked = self.latency = self.slow_since = 0.0
        self.connect_s = self.first_byte_s = -1.0
        self.hedge: Hedge | None = None
        self.queue: WaitQueue | None = None  # set while the request waits there
        self._queued_at = 0.0
        self._retry_reason = ""  # of a retry that waits in `queue`
        self._to_wake: WaitQueue | None = None  # see `end`
        self._failover: Failover | None = None
        self._task: asyncio.Task[None] | None = None  # collects the body, awaits a restart, or opens a connection
        self._upload: BufferedUpload | None = None
        self._sending: asyncio.Task[None] | None = None  # sends `_upload`
        self._unsent = 0  # bytes of the request that the backend had not read when the deadline was set
        self._interims = 0
        self._idle_limit: float | None = None  # seconds without data, in the body or the tunnel
        self._has_length = True  # of the response
        self._client_was_away = False  # the client once read nothing of the response for AWAY seconds
        self._dropped = False  # the backend had got the request on a stale connection, and it is sent again
        self._is_isolated = False  # the request gets a connection of its own, because it may have broken another one
        self.may_be_processed = False

    @property
    def running(self) -> bool:
        """Whether a backend counts this attempt as in flight."""
        return self._account.running

    @property
    def trial(self) -> bool:
        return self._account.trial

    @property
    def stores_body(self) -> bool:
        return self._upload is not None or self._pool.stores_bodies

    # Beginning.

    def clear(self) -> None:
        """Forget the last request."""
        self.request = None
        self.number = self._interims = 0
        self._failover = None
        self.connect_s = self.first_byte_s = -1.0
        self._client_was_away = self._is_isolated = self.may_be_processed = False

    def start(self, destination: Destination, request: BackendRequest, now: float) -> None:
        """Get a response to a new request from the pool of `destination`, or from its fallback pool."""
        self.clear()
        unavailable = self.first(destination, request, now)
        if unavailable is not None and not self._finds_other_way(unavailable, now):
            self.requester.on_error(unavailable, "", 0)

    def read_from(self, stream: BackendStream, asked: float) -> None:
        """Get the response from a local stream, such as a file. No attempt is running."""
        head = self.requester.head
        self.timeouts, self.stream, self.asked, self.request = LOCAL, stream, asked, None
        stream.send_head(BackendRequest(head.method, head.target), self, asked, math.inf)

    def first(
        self, destination: Destination, request: BackendRequest, now: float, again: bool = False
    ) -> Outcome | None:
        """Begin the first attempt in a pool. Return None if it has started or waits, and otherwise why it cannot.
        `again` means that the request was already sent, or meant for another pool.
        """
        upload = self._upload
        if upload is not None:
            if destination.pool.is_fastcgi and upload.lacks_length:
                return POOL_DOWN
            upload.describe(request)
        elif destination.pool.stores_bodies and needs_buffer(
            destination.pool, request, self.requester.call is not None
        ):
            upload = self._upload = BufferedUpload(self._context.loop, request, self.requester)
            if not upload.is_complete:
                self.requester.open_journal().begin_wait(UPLOAD, now)
                self._task = self._context.loop.create_task(self._collect(upload, destination, request, again))
                return None
            upload.describe(request)
        return self._pick(destination, request, now, again)

    async def _collect(
        self, upload: BufferedUpload, destination: Destination, request: BackendRequest, again: bool
    ) -> None:
        self.requester.invite_body()
        try:
            await upload.collect(destination.pool)
        except OSError as error:
            self._task = None
            self.fail(UPLOAD_NOT_STORED, str(error))
            return
        self._task = None
        upload.describe(request)
        now = monotonic()
        unavailable = self._pick(destination, request, now, again)
        if unavailable is not None:
            self.leave_queue(unavailable, now)

    # Picking a backend.

    def _pick(self, destination: Destination, request: BackendRequest, now: float, again: bool) -> Outcome | None:
        self._pool = pool = destination.pool
        self.timeouts = destination.timeouts if self.requester.call is None else destination.call_timeouts
        self.request = request
        if self.number:
            self._write_number()
        budget = pool.policy.budget
        if budget is not None:
            budget.requests += 1
        state, queue = pool.state, pool.queue
        if not state.is_awake:
            state.wake()
        if state.is_limited and self._is_under_limit(now):
            state.limiter.arrived()
        is_usual = not again and pool.affinity is None and self.requester.logins() is None
        if is_usual and takes_any_backend(state) and (queue is None or not queue.is_busy(now)):
            key = None if pool.times is None else self._stream_key(pool, now)
            backend = state.pick(now, key, NONE, self._context.rng)
            if backend is None:
                return self._wait_or_refuse(state.explain(now), now)
            self._start(backend, now, False, False)
            return None
        failover = self._failover_in(pool)
        found = failover.first(now)
        if isinstance(found, WaitFor):
            if self._wait(now, home=found.home):
                return None
            found = failover.first(now, waits_for_home=False)
        if not isinstance(found, BackendState):
            return self._wait_or_refuse(found if isinstance(found, Outcome) else POOL_FULL, now)
        self._note_session(found)
        self._start(found, now)
        return None

    def failover(self) -> Failover:
        destination = self.requester.destination
        return self._failover or self._failover_in(self._pool if destination is None else destination.pool)

    def _failover_in(self, pool: PoolPlan) -> Failover:
        """Return `failover()` for a pool that the request enters, or for a newer plan of its pool."""
        failover, destination = self._failover, self.requester.destination
        fallback = None if destination is None or destination.fallback is None else destination.fallback.pool.policy
        if failover is None:
            failover = self._failover = Failover(pool.policy, self._described(pool), fallback, self._context.rng)
            if self.number and self.backend is not None:
                failover.began(self.backend)
        else:
            failover.update(pool.policy, self._described(pool), fallback)
        return failover

    def _described(self, pool: PoolPlan) -> Request:
        requester, affinity = self.requester, pool.affinity
        head, destination = requester.head, requester.destination
        homes: list[BackendState] = []
        if affinity is not None and affinity.cookies is not None:
            homes = [home for _, home in affinity.cookies.find(head)]
        key = None if affinity is None else affinity.key(requester.values)
        if pool.times is not None:
            key = self._stream_key(pool, monotonic())
        return Request(
            head.method,
            head.target,
            repeatable=requester.is_repeatable(),
            may_overlap=head.method in SAFE or (destination is not None and destination.repeatable),
            uploading=requester.uploading,
            key=key,
            homes=homes,
            client=partial(client_key, requester.values) if homes else None,
            login=self._login_backend(pool),
        )

    def _stream_key(self, pool: PoolPlan, now: float) -> bytes | None:
        """Return the key for the strategy `adaptive`."""
        head = self.requester.head
        is_stream = self._asks_for_stream() or pool.state.limiter.knows_stream(head.method, head.target, now)
        return OPENS_STREAM if is_stream else None

    def _asks_for_stream(self) -> bool:
        request = self.request
        return request is not None and (request.is_tcp or request.upgrade or asks_for_events(request.fields))

    def _login_backend(self, pool: PoolPlan) -> BackendState | None:
        """An unfinished login continues at its backend, even if that backend gets no new requests."""
        state, logins = pool.state, self.requester.logins()
        backend = None if logins is None else logins.backend(state.name)
        if backend is None or backend not in state.backends:
            return None
        return backend if (backend.eligible and backend.weight) or self.requester.head.rare.login else None

    def _note_session(self, backend: BackendState) -> None:
        affinity = self._pool.affinity
        if affinity is not None and affinity.cookies is not None:
            self.session = affinity.cookies.code_for(self.requester.head, backend)

    # Waiting for a backend.

    def _wait_or_refuse(self, why: Outcome, now: float) -> Outcome | None:
        if why is not POOL_FULL:
            return why
        if self._wait(now):
            return None
        return POOL_RESTING if self._pool.state.backoff_until else POOL_FULL

    def _wait(self, now: float, reason: str = "", home: BackendState | None = None) -> bool:
        """Join the pool's queue. Return False if there is none, if it is full, or if the backends back off for longer
        than a request may wait. `reason` is that of a retry. With `home`, wait only for this backend.

        A request to which the limit of an overloaded pool does not apply starts at once.
        """
        pool, requester = self._pool, self.requester
        queue = pool.queue
        if queue is None and reason and requester.destination is not None:
            # A reload has removed the queue, but `Failover` counts on that of the request's own configuration.
            queue = requester.destination.pool.queue
        if pool.state.is_limited and not self.running and (queue is None or not self._is_under_limit(now)):
            backend = self.failover().past_limit(now, home)
            if backend is not None:
                self._retry_reason = reason
                self._start_after_wait(backend, now)
                return True
        overload = pool.state.limiter.overload
        if overload is not None:
            requester.open_journal().note_limit(overload.limit)
        backoff_until = pool.state.backoff_until if home is None else home.backoff_until
        if queue is None or (not reason and backoff_until > now + queue.seconds):  # `Failover` checks this for retries
            return False
        text = None if requester.destination is None else requester.destination.priority
        priority = 0 if text is None else priority_in(text, requester.values())
        client = None if pool.fair_by is None else client_of(pool.fair_by, requester.values())
        if not queue.join(self, now, lane=RETRIES if reason else home, priority=priority, client=client):
            return False
        self.failover().began_waiting(now, queue.seconds, for_home=home is not None)
        self.queue = queue
        self._queued_at = now
        self._retry_reason = reason
        requester.open_journal().begin_wait(QUEUE, now)
        if not backoff_until:  # this metric shows that backends are at their limits
            self._context.registry.cells(metrics.QUEUED, pool.name)[0] += 1
        if requester.uploading:
            requester.pause_upload()
        return True

    def start_from_queue(self, pool: PoolPlan, now: float) -> bool:
        """Start the attempt if a backend is free. `pool` is the newest plan of the pool."""
        self._pool = pool
        destination = self.requester.destination  # the request keeps the rules with which it began
        backend = self._failover_in(pool if destination is None else destination.pool).from_queue(now)
        if backend is None:
            return False
        self._stop_waiting(now)
        self._start_after_wait(backend, now)
        return True

    def _start_after_wait(self, backend: BackendState, now: float) -> None:
        if self._retry_reason:
            self._context.count_retry(backend.pool, self._retry_reason)
            self._write_number()
        else:
            self._note_session(backend)
        self._start_again(backend, now)

    def _is_under_limit(self, now: float) -> bool:
        """Whether the limit of the overloaded pool applies to this request."""
        pool, request, head = self._pool, self.request, self.requester.head
        limiter = pool.state.limiter
        if request is None or self._asks_for_stream():
            return False
        if limiter.only_client and limiter.only_client != client_number(pool.fair_by, self.requester.values()):
            return False
        return not limiter.passes(head.method, head.target, now)

    def leave_queue(self, reason: Outcome, now: float) -> None:
        """Called when the request got no backend. Try the fallback pool, or fail with `reason`."""
        self.give_up()
        if not self._finds_other_way(reason, now):
            self.fail(reason)

    def _finds_other_way(self, unavailable: Outcome, now: float) -> bool:
        return self._fall_back(unavailable, now) or (unavailable is POOL_DOWN and self._awaits_restart(now))

    def _awaits_restart(self, now: float) -> bool:
        requester = self.requester
        if requester.destination is None or self.request is None or not requester.may_wait():
            return False
        if not self.failover().awaits_restart(now):
            return False
        self._note("repeated after a pause: the backends may be restarting")
        requester.open_journal().begin_wait(RESTART, now)
        if requester.uploading:
            requester.pause_upload()
        self._task = self._context.loop.create_task(self._start_over(requester.destination, self.request))
        return True

    async def _start_over(self, destination: Destination, request: BackendRequest) -> None:
        await asyncio.sleep(POLL)
        while not self.failover().may_start_over(monotonic()):
            await asyncio.sleep(POLL)
        self._task = None
        is_retry = self.number > 0
        now = monotonic()
        self.requester.resume_upload()
        unavailable = self.first(destination, request, now, True)
        if unavailable is not None:
            self.leave_queue(unavailable, now)
        elif is_retry:
            self._context.count_retry(destination.pool.name, CONNECT_FAILED.reason)

    def _stop_waiting(self, now: float) -> None:
        self.queue = None
        seconds = max(now - self._queued_at, 0.0)
        observe(self._context.registry.cells(metrics.QUEUE_WAIT, self._pool.name), seconds)
        self.requester.open_journal().left_queue(seconds)

    # Sending.

    def _start_again(self, backend: BackendState, now: float, *, fresh: bool = False) -> None:
        self.requester.resume_upload()  # the last attempt may have paused it
        self._start(backend, now, fresh)

    def _start(self, backend: BackendState, now: float, fresh: bool = False, may_have_login: bool = True) -> None:
        """`fresh` asks for a new connection."""
        requester, pool, request = self.requester, self._pool, self.request
        assert request is not None
        self.backend = backend
        self.started = self.asked = now
        self.number += 1
        account = self._account
        if self._failover is not None and not account.keeps_place:
            account.set_trial(self._failover.began(backend))
        account.enter(pool.state, backend, now)
        head = requester.head
        account.ask(head.method, head.target, request.fields, math.inf if self._may_stay_quiet() else now)
        if pool.state.is_limited and self._is_under_limit(now):
            account.take_limited_place(now)
        if pool.watches_times:
            self._watch_time(backend, now)
        if requester.journal is not None:
            requester.journal.begin_attempt(request, now)
        request = self._for_backend(request, backend)
        connections: BackendConnections = backend.connections
        name = connections.name_for(request) if connections.follows_host else None
        stream: BackendStream | None = None
        owner = NO_OWNER
        if connections.multiplexes:
            owner = connections.owner_for(request, requester.connection_id())
            fresh = fresh or request.logs_in or request.upgrade
            if request.upgrade:  # many such backends lack HTTP/1.1, and any client can ask for it
                account.excuse()
        if not fresh and not request.is_tcp:
            logins = requester.logins() if may_have_login else None
            if logins is not None:
                stream = logins.take(backend, name)
            if stream is None:
                idempotent = request.method == b"GET" or request.method in IDEMPOTENT  # a comparison needs no hash
                stream = connections.take(now, name, not idempotent or requester.uploading, owner)
        if stream is None:
            if requester.uploading:
                self.asked = math.inf
                requester.pause_upload()
            self._task = self._context.loop.create_task(self._connect(backend, name, owner))
        elif requester.uploading:  # the backend need not answer yet, and the client has a timeout of its own
            self.asked = math.inf
            self._send(stream, connections, request, now, math.inf)
        else:
            self._send(stream, connections, request, now, now + self.timeouts.head)

    def _may_stay_quiet(self) -> bool:
        """A call may be a stream, whose head comes only with its first message."""
        call = self.requester.call
        if call is None:
            return self.running and self._pool.is_http2 and self.requester.is_stream()
        return call.timeout == math.inf or not self._is_unary()

    def _is_unary(self) -> bool:
        return self.running and self._pool.state.unary_methods.has(self.requester.head.target)

    def _watch_time(self, backend: BackendState, now: float) -> None:
        requester, times = self.requester, self._pool.times
        destination = requester.destination
        assert destination is not None
        if times is not None:
            is_stream = self._stream_key(self._pool, now) is not None
            self._account.measure(times, destination.route, now, is_sent=not requester.uploading, is_stream=is_stream)
        # A trial request to an ejected backend is not hedged: if the hedge won, the trial would have no result.
        if destination.hedge is not None and self.number == 1 and backend.eligible:
            self.hedge = destination.hedge.watch(requester, now)

    def _for_backend(self, request: BackendRequest, backend: BackendState) -> BackendRequest:
        """Return `request`, or a copy with the parts that depend on the backend. Most requests have none."""
        pool, requester = self._pool, self.requester
        head = requester.head
        if pool.backend_host or not head.host_field or head.rare.destination:  # HTTP/1.0 may omit Host
            request = request.copy()
            request.name_backend(backend.host_field)
            if head.rare.destination:
                requester.translate_urls(request, backend)
        call = requester.call
        if call is not None:
            self.reset_code = -1
            now = monotonic()
            if call.timeout < math.inf and now - requester.started >= 0.001:
                request = request.copy()
                request.replace_lines(grpc.TIMEOUT_LINE, call.timeout_line(now))
        return request

    async def _connect(self, backend: BackendState, server_name: str | None, owner: int) -> None:
        connections: BackendConnections = backend.connections
        is_private = connections.proxy_protocol != "off"
        assert self.request is not None
        request = self.request
        try:
            stream = await connections.connect(
                self.timeouts.connect,
                self.timeouts.attempt,
                server_name=server_name,
                client=self.requester.client_ends() if is_private else None,
                for_tcp=request.is_tcp,
                upgrade=request.upgrade,
                alone=request.logs_in or self._is_isolated,
                owner=owner,
            )
        except ConnectError as error:
            self._task = None
            self.fail(error.outcome, str(error))
            return
        self._task = None
        self._pool.state.outage.end()
        requester, now = self.requester, monotonic()
        self.connect_s = now - self.started
        if is_private:
            requester.begin_login().reserve(stream)
        deadline = math.inf
        if not requester.uploading:
            self.asked = min(self.asked, now)  # infinite if the rest of the body arrived meanwhile
            deadline = self._head_deadline(now)
        requester.resume_upload()  # sending may pause it again
        self._send(stream, connections, self._for_backend(request, backend), now, deadline)

    def _send(
        self,
        stream: BackendStream,
        connections: BackendConnections,
        request: BackendRequest,
        now: float,
        deadline: float,
    ) -> None:
        requester, upload = self.requester, self._upload
        self.stream = stream
        self._unsent = 0
        if len(request.body) > REPLAY_BYTES:
            self.request = None
        if requester.uploading:
            self._account.owe_from(math.inf)
            self._account.upload_began(now)
        if connections.fastcgi is not None and not request.is_tcp:
            own_address, peer_port = requester.socket_ends()
            request.set_client(ScriptClient(requester.values(), own_address, peer_port))
        stream.send_head(request, self, now, deadline)
        if not self._still_has(stream):
            return
        if requester.is_throttled() or requester.is_behind():
            stream.read_small_parts()
        if upload is not None:
            if not upload.is_complete:
                self.request = None  # the part in memory is sent only once
            self._sending = self._context.loop.create_task(self._send_upload(upload, stream))

    def _still_has(self, stream: BackendStream) -> bool:
        """A method of its own, because mypyc would assume that an attribute is not None after its assignment."""
        return self.stream is stream

    async def _send_upload(self, upload: BufferedUpload, stream: BackendStream) -> None:
        try:
            is_sent = await upload.send(stream, self._await_head)
        except OSError as error:
            self._sending = None
            self.fail(UPLOAD_NOT_STORED, str(error))
            return
        if is_sent:
            self._sending = None
            self._request_sent()

    def send_body(self, content: bytes, last: bool, trailers: bytes) -> None:
        """Send more of the request's body."""
        if last:
            self._account.upload_arrived(monotonic())
        if self._upload is not None:
            self._upload.add(content, last=last)
            return
        request, stream = self.request, self.stream
        if stream is None:
            if request is not None and (self._task is not None or self.queue is not None):
                request.add_body(content, last, trailers)  # the upload is paused, so this is at most one more read
            return
        if request is not None:
            request.add_body(content, last, trailers)
            if len(request.body) > REPLAY_BYTES:
                self.request = None
        if stream.closed:
            return
        if last:
            stream.send_end(content, trailers)
            self._request_sent()
        else:
            stream.send_data(content)

    def splice_body(self, source: asyncio.Transport, most: int) -> int:
        """See `BackendStream.splice_from`. A body that is stored, or kept for a retry, must be read."""
        stream = self.stream
        if stream is None or stream.closed or self.request is not None or self._upload is not None:
            return 0
        return stream.splice_from(source, most)

    def _request_sent(self) -> None:
        if self.requester.status == 0:
            self.asked = monotonic()
            if self.running:
                self._account.upload_sent(self.asked)
            self._await_head()

    def _await_head(self) -> None:
        """Start the timeout for the response head. It starts again while the backend is still reading the request."""
        stream = self.stream
        if stream is not None and self.requester.status == 0:
            now = monotonic()
            self._unsent = stream.unsent()
            stream.watch_until(self._head_deadline(now))
            if not self._may_stay_quiet():
                self._account.owe_from(now)

    def _head_deadline(self, now: float) -> float:
        """`now` is the time of the last progress: the request was sent or read on, or an interim response arrived."""
        timeouts = self.timeouts
        deadline = now + timeouts.first_byte
        if timeouts.attempt is not None:
            deadline = min(deadline, min(self.asked, now) + timeouts.attempt)
        return deadline

    # The events of the stream.

    def on_interim(self, head: ResponseHead) -> None:
        self._count_head()
        self._interims += 1
        if self._interims > INTERIM_MAX:
            self.fail(BAD_RESPONSE, f"more than {INTERIM_MAX} interim responses")
            return
        if self.stream is not None and not self.requester.uploading:
            self.stream.watch_until(self._head_deadline(monotonic()))
        self.requester.on_interim(head)

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        self._count_head()
        if not last:
            self._has_length = head.length >= 0
            self.limit_idle(self.timeouts.body_idle)
        requester = self.requester
        call = requester.call
        if call is not None:
            call.read_head(head, last, trailers)
            if call.status == grpc.LATE and (call.timeout < HASTY or not self._is_unary()):
                self._account.excuse()
            self._learn_method(call, 0.0)
        requester.on_head(head, content, last, trailers)

    def _learn_method(self, call: grpc.Call, since_head: float) -> None:
        if self.running:
            methods = self._pool.state.unary_methods
            methods.answered()
            if call.status == grpc.OK:
                methods.succeeded(self.requester.head.target, since_head)

    def on_tunnel(self, head: ResponseHead | None, content: bytes) -> None:
        self._count_head()
        self.requester.on_tunnel(head, content)

    def _count_head(self) -> None:
        backend = self.backend
        if self.running and backend is not None:
            connections: BackendConnections = backend.connections
            connections.answered += 1
            self._account.head_arrived()

    def on_data(self, content: bytes) -> None:
        self.reset_idle_timer()
        self.requester.on_data(content)

    def splice_target(self) -> asyncio.Transport | None:
        return self.requester.splice_target()

    def on_spliced(self, size: int) -> None:
        self.reset_idle_timer()
        self.requester.on_spliced(size)

    def on_end(self, content: bytes, trailers: bytes) -> None:
        requester = self.requester
        call = requester.call
        if call is not None:
            call.read_trailers(trailers)
            self._learn_method(call, self._account.since_head(monotonic()))
            if requester.status == 200 and not (call.status == grpc.LATE and call.is_due(monotonic())):
                requester.count_as(grpc.AS_HTTP[call.status])
        requester.on_end(content, trailers)

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        call = self.requester.call
        if call is not None and self.stream is not None and self.stream.reset_code >= 0:
            self.reset_code = self.stream.reset_code
            if call.is_due(monotonic()):  # servers reset a stream at its deadline
                outcome = DEADLINE_EXCEEDED
        if self.stream is not None and self.stream.bystander:
            self._is_isolated = True
            self._account.excuse()
        elif self._client_caused(outcome):
            self._account.excuse()
        if outcome is STALE_CONNECTION and self.stream is not None and self.stream.dropped:
            self._dropped = self.request is not None and self.requester.is_repeatable()
            if not self._dropped:
                outcome, detail = UPSTREAM_RESET, CUT_HEAD
        elif status == TUNNEL and self._is_own_request():  # it changes nothing, so it may be repeated
            status = 0
        self.fail(outcome, detail, status)

    def _client_caused(self, outcome: Outcome) -> bool:
        """Whether an HTTP/2 backend has only rejected the request in its own way. Servers of gRPC reset all requests
        that are no calls.
        """
        if outcome is GOAWAY_ERROR:
            return len(self.requester.head.raw) > LARGE_HEAD
        stream = self.stream
        if outcome is not UPSTREAM_RESET or stream is None or stream.reset_code < 0 or self.requester.call is not None:
            return False
        return self._pool.checks_grpc or self._pool.state.unary_methods.has_calls

    def _is_own_request(self) -> bool:
        destination = self.requester.destination
        return destination is None or not destination.route

    def on_timeout(self, now: float) -> None:
        status = self.requester.status
        if status:
            self.fail(TUNNEL_IDLE if status == TUNNEL else BODY_IDLE_TIMEOUT)
        elif not self._backend_read_on(now):
            self.fail(self.timeouts.exceeded())

    def _backend_read_on(self, now: float) -> bool:
        """Whether the backend has read more of the request since the last check. If so, extend the deadline."""
        stream = self.stream
        assert stream is not None
        left = stream.unsent() if self._unsent else 0
        if left >= self._unsent:
            return False
        self._unsent = left
        stream.watch_until(self._head_deadline(now))
        return stream.deadline > now

    def limit_idle(self, seconds: float | None) -> None:
        """Time out after `seconds` without data. None means no limit."""
        self._idle_limit = seconds
        self.reset_idle_timer()

    def reset_idle_timer(self) -> None:
        if self.stream is not None:
            self.stream.watch_until(deadline_after(self._idle_limit))

    # Slow sides.

    def is_throttled(self) -> bool:
        return self.requester.is_throttled()

    def waiting_bytes(self) -> int:
        return self.requester.waiting_bytes()

    def pause_upload(self) -> None:
        self.requester.pause_upload()
        self._await_head()

    def resume_upload(self) -> None:
        requester = self.requester
        requester.resume_upload()
        if self.stream is not None and requester.status == 0 and requester.uploading:
            self.stream.watch_until(math.inf)
            self._account.owe_from(math.inf)
        if self._upload is not None:
            self._upload.backend_caught_up()

    def will_resume(self) -> bool:
        """Whether this attempt has paused the upload, and will resume it later."""
        if self._task is not None or self.queue is not None or self._sending is not None:
            return True
        stream = self.stream
        return stream is not None and stream.congested and not stream.closed

    def client_is_slow(self) -> None:
        self.slow_since = monotonic()
        self.pause()

    def client_caught_up(self) -> None:
        if monotonic() - self.slow_since >= AWAY:
            self._client_was_away = True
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

    def _client_is_away(self, now: float) -> bool:
        """Whether the backend may have given up because the client kept it waiting."""
        requester = self.requester
        return self._client_was_away or (requester.uploading and requester.upload_silence(now) >= AWAY)

    # Responses that the requester accepts.

    def accept(self, now: float) -> None:
        """The response that began at `now` is passed on, and its body or tunnel follows. No retry can follow."""
        self._note_head(now)
        if self.running:
            self._account.answered(self.requester.status, self.first_byte_s, now)
            self._account.stop_waiting(self.requester.status, now)
        if self._failover is not None:
            self._failover.answered()
        self.request = None
        if self.hedge is not None:
            self.hedge.answered(now)

    def _note_head(self, now: float) -> None:
        waited = now - self.asked  # negative if the head arrived before the end of the request
        self.first_byte_s = waited if waited > 0.0 else 0.0

    def note_stream(self, now: float) -> None:
        if self.running:
            self._account.note_stream(now)

    def count_long(self, status: int, answered_at: float) -> None:
        if self.running:
            self._account.count_long(status, answered_at - self.started, answered_at)

    def complete(self, now: float, whole: bool = False) -> None:
        """End the attempt, because the requester has its response. `whole` means that all of it came with `on_head` at
        `now`, and replaces `accept`. That saves 8 % of the time per request in interpreted code.
        """
        requester = self.requester
        if requester.uploading and self._client_is_away(now):
            self._account.excuse()
        self._release(now)
        if self._upload is not None:
            self._free_upload()
        if whole:
            self._note_head(now)
            if self.running:
                self._account.answered(requester.status, self.first_byte_s, now)
            self.request = None
            if self.hedge is not None:
                self.hedge.answered(now)
        self.end(COMPLETED, requester.status, now)
        if self._failover is not None:
            self._failover.answered()
            self.forget()

    def end_tunnel(self, outcome: Outcome, now: float) -> None:
        """The client decides how long a tunnel lasts, so the attempt's latency is only the time until it opened.

        The tunnel stays in flight until the backend has its last data, because a drain must wait for that.
        """
        stream = self.stream
        self._release(now)
        self.started = now - self.first_byte_s
        account = self._account
        if stream is not None and account.running:
            leave = partial(_leave_after_flush, account, self._pool, outcome, self.first_byte_s)
            if stream.call_after_flush(leave):
                self.latency = self.first_byte_s
                account.settle(outcome, TUNNEL, self.latency, self.first_byte_s, now)
                self._account = Account(self._context.reports)  # this object may serve another request meanwhile
                return
        self.end(outcome, TUNNEL, now)

    def set_first_byte(self, seconds: float) -> None:
        self.first_byte_s = seconds

    def expect_logins(self) -> None:
        """The backend has asked for a login that applies to a whole connection."""
        if self.running and self.backend is not None:
            self.backend.connections.expect_logins()

    # Responses that the requester does not get.

    def replace_response(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        """Called from `on_head` with an error status. If `retry.when` lists it, or a hedge does better, drop the
        response, and return True.
        """
        requester, hedge, status, now = self.requester, self.hedge, head.status, monotonic()
        destination = requester.destination
        if destination is None or requester.is_gone() or self.is_maintenance(status):
            return False
        if hedge is not None and hedge.is_passing:
            return False
        in_backoff = self.back_off(head, now)
        if hedge is not None and hedge.takes_error(head, content, last, trailers):
            return True
        if requester.call is not None and not grpc.may_repeat(head, trailers):
            self._note(GiveUp.BY_BACKEND.value)
            self.forget()
            return False
        rule = destination.pool.policy.retry
        if status < 500 and not in_backoff and rule is not None and status in rule.statuses and self.running:
            self._account.note_listed_status(now)
        action = self.failover().after_status(
            status, now, kept=self.request is not None, asked=self.asked, trial=self.trial, in_backoff=in_backoff
        )
        if isinstance(action, GiveUp):
            if status >= 500 or action not in (GiveUp.UNLISTED, GiveUp.OFF):  # a usual 404 needs no explanation
                self._note(action.value)
            self.forget()
            return False
        # Join the queue before the attempt ends, because ending the attempt starts the next waiting request.
        if isinstance(action, Retry) and action.backend is None:
            self._retry(action, now)
        self._drop(status, now)
        if not isinstance(action, Retry):
            if not self._fall_back(POOL_DOWN, now):
                requester.on_error(POOL_DOWN, "", 0)
        elif action.backend is not None:
            self._retry(action, now)
        self._wake_queue(now)
        return True

    def back_off(self, head: ResponseHead, now: float) -> bool:
        """Pause the traffic to the backend if its response has a Retry-After that the pool respects."""
        destination, backend = self.requester.destination, self.backend
        backoffs = None if destination is None else destination.pool.backoffs
        if backoffs is None or backend is None or not backoffs.obey(backend, head, self._context.registry, now):
            return False
        self._account.excuse()  # an ejection would last longer than the pause that the backend has asked for
        return True

    def is_maintenance(self, status: int) -> bool:
        """Whether a response is a maintenance page, which does not count as a failure: a 503 from a fallback pool."""
        destination = self.requester.destination
        return status == 503 and destination is not None and destination.is_fallback

    def drop_response(self, status: int, now: float) -> None:
        """End the attempt without passing on the response that began at `now`."""
        self._drop(status, now)
        self._wake_queue(now)

    def _drop(self, status: int, now: float) -> None:
        if self._client_is_away(now):
            self._account.excuse()
        self._note_head(now)
        self._release(now)
        self.end(COMPLETED, status, now, hold=True)
        self.requester.open_journal().end_attempt(self, COMPLETED, status)

    # Failures and retries.

    def fail(self, outcome: Outcome, detail: str = "", status: int = 0) -> None:
        """End the attempt, because the backend or the balancer has failed. Retry if that is safe, and otherwise inform
        the requester. If a response cannot be passed on, the retry rule for its `status` applies.
        """
        requester = self.requester
        if outcome is DEADLINE_EXCEEDED and requester.status:
            outcome = DEADLINE_IN_RESPONSE
        if requester.status == TUNNEL or not self._recovers(outcome, detail, status, monotonic()):
            requester.on_error(outcome, detail, status)

    def _recovers(self, outcome: Outcome, detail: str, status: int, now: float) -> bool:
        """End the failed attempt. Return whether another attempt or a held response takes its place."""
        requester, hedge = self.requester, self.hedge
        if not requester.retries:
            self._end_failed(outcome, detail, now, hold=False)
            return False
        if hedge is not None and hedge.is_racing and outcome.retryable is not Retryable.NEVER:
            self._end_failed(outcome, detail, now, hold=False)
            hedge.continue_with_copy()
            return True
        if hedge is not None and hedge.has_answer(outcome):
            self._end_failed(outcome, detail, now, hold=False)
            return hedge.pass_held(outcome, now)
        self._end_failed(outcome, detail, now, hold=requester.status == 0)
        if requester.status:
            self._note(GiveUp.ANSWERED.value)
            return False
        again = self._try_again(outcome, status, now)
        self._wake_queue(now)
        return again or (hedge is not None and hedge.pass_held(outcome, now))

    def _end_failed(self, outcome: Outcome, detail: str, now: float, *, hold: bool) -> None:
        requester = self.requester
        status = requester.status
        blame = outcome if status else self._blamed(outcome, now - requester.started, now)
        self.give_up()
        if not self._shows_fault(blame, now):
            self._account.excuse()
        if blame is UPSTREAM_RESET:  # also if no retry follows, because a hedge still runs
            self.failover().note_drop()
        self.end(blame, status, now, hold=hold)
        if outcome is not DEADLINE_IN_RESPONSE:
            self._context.log_failure(requester.request_id, self.backend, outcome, detail)
        requester.open_journal().end_attempt(self, outcome, status, detail)

    def _blamed(self, outcome: Outcome, elapsed: float, now: float) -> Outcome:
        """Return the outcome by which the backend is judged. `elapsed` is the time since the request began.

        A stale connection counts against the backend only if it had received the request. The timeout of the route and
        the deadline of a unary call do only if the request waited at least half of the time for this backend.
        """
        if outcome is STALE_CONNECTION and self._dropped:
            return UPSTREAM_RESET
        if outcome is not EXCHANGE_TIMEOUT and (outcome is not DEADLINE_EXCEEDED or elapsed < HASTY):
            return outcome
        if self._task is not None:
            return CONNECT_TIMEOUT if now - self.started >= elapsed / 2 else outcome
        if outcome is DEADLINE_EXCEEDED and not self._is_unary():
            return outcome
        return ATTEMPT_TIMEOUT if self.stream is not None and now - self.asked >= elapsed / 2 else outcome

    def _shows_fault(self, outcome: Outcome, now: float) -> bool:
        """Two failures are harmless: a timeout in an event stream, where a backend often has nothing to send, and a
        connection that the backend closed because the client was too slow.
        """
        if outcome is BODY_IDLE_TIMEOUT:
            return self._has_length or self._is_own_request()  # these never ask for event streams
        return (outcome is not UPSTREAM_RESET and outcome is not UPSTREAM_TRUNCATED) or not self._client_is_away(now)

    def _try_again(self, outcome: Outcome, status: int, now: float) -> bool:
        requester, backend = self.requester, self.backend
        if requester.destination is None:
            return False
        if outcome is STALE_CONNECTION and backend is not None:
            backend.connections.stale[0] += 1
        elif requester.is_gone():
            self._note(GiveUp.NO_CLIENT.value)
            return False
        failover = self.failover()
        if outcome is STALE_CONNECTION:
            action = failover.after_stale(kept=self._account.keeps_place, dropped=self._dropped)
            self._dropped = False
            if action is not Next.RESEND:
                self._account.free_place()
        elif self._account.keeps_place:  # a refused stream, or a bystander
            action = Next.RESEND
        else:
            action = failover.after_failure(
                outcome, now, kept=self.request is not None, asked=self.asked, status=status
            )
        if isinstance(action, Retry):
            self._retry(action, now)
            return True
        if action is Next.RESEND and backend is not None:
            self._note("sent again on a new connection; this does not count as a retry")
            self.resent += 1
            self._start_again(backend, monotonic(), fresh=True)
            self._context.count_retry(backend.pool, outcome.reason)
            return True
        if action is Next.FALL_BACK and self._fall_back(POOL_DOWN, now):
            return True
        if outcome is CONNECT_FAILED and self._awaits_restart(now):
            return True
        self._note((action if isinstance(action, GiveUp) else GiveUp.NO_BACKEND).value)
        return False

    def _retry(self, retry: Retry, now: float) -> None:
        self._note(f"repeated: {retry.why}")
        if retry.backend is None:
            if not self._wait(now, retry.reason):
                self.leave_queue(POOL_FULL, now)
        else:
            self._context.count_retry(retry.backend.pool, retry.reason)
            self._write_number()
            self._start_again(retry.backend, now)

    def _fall_back(self, unavailable: Outcome, now: float) -> bool:
        """If `unavailable` shows that no backend can serve the request, return whether the fallback pool takes it."""
        requester, old = self.requester, self.request
        destination = requester.destination
        if destination is None or destination.fallback is None or old is None:
            return False
        if unavailable is not POOL_EMPTY and unavailable is not POOL_DOWN and unavailable is not POOL_RESTING:
            return False
        fallback = destination.fallback
        self._note(f"passed on to the fallback pool {fallback.pool.name}")
        requester.open_journal().leave_pool(destination.pool.name)
        requester.redirect(fallback)
        request = requester.request_for(fallback)
        request.add_body(old.body, old.ended, old.trailers)
        requester.resume_upload()  # an earlier attempt may have paused it
        return self.first(fallback, request, now, True) is None

    def _write_number(self) -> None:
        """Tell the backend which attempt this is. A field of this name from the client is removed."""
        assert self.request is not None
        self.request.replace_lines(_NUMBER_LINE, b"\r\nX-Balancer-Attempt: %d" % (self.number + 1 - self.resent))

    def _note(self, decision: str) -> None:
        """Record what follows the present attempt. Call this before the next one begins."""
        self.requester.open_journal().decide(self.number, decision)

    # Decisions of the supervisor.

    def is_at(self, slots: "Collection[int]") -> bool:
        return self.running and self.backend is not None and self.backend.slot in slots

    def backend_for_rescue(self, now: float) -> BackendState | None:
        return self.failover().for_rescue(now, self.asked, is_victim=self._account.is_behind_another())

    def leave_former_role(self) -> None:
        """End the attempt at once, because its backend has lost the role that the pool requires.

        A former primary can still accept writes that are lost later, so data on its way is dropped. Otherwise this is
        like a reset by the backend, but does not count against it: its role has changed, not its health.
        """
        status = self.requester.status
        if self.stream is not None:
            self.stream.abort()
        if status:
            self.fail(ROLE_LOST_IN_TUNNEL if status == TUNNEL else ROLE_LOST_IN_RESPONSE, _FORMER_ROLE)
        else:
            self.fail(ROLE_LOST if self._task is None else ROLE_LOST_IN_CONNECT, _FORMER_ROLE)

    # Several attempts at the same time.

    def repeat(self, first: "Attempt", backend: BackendState, now: float) -> None:
        """Send a copy of the request of `first` to `backend`. `first` goes on."""
        assert first.request is not None
        self._pool, self.timeouts, self.request = first._pool, first.timeouts, first.request.copy()
        self.number, self.resent, self.session = first.number, first.resent, first.session
        self._failover = first.failover().fork()
        self.may_be_processed = True
        self._write_number()
        self._start_again(backend, now)

    def count_copy(self, copy: "Attempt") -> None:
        """Count a finished copy of the request as one of our earlier attempts."""
        self.failover().merge(copy.failover())
        self.number = copy.number
        self.may_be_processed = True

    def move_to(self, requester: "Requester") -> None:
        self.requester = requester

    def set_hedge(self, hedge: "Hedge | None") -> None:
        self.hedge = hedge

    def show(self, other: "Attempt", now: float) -> None:
        """Copy the values for the access log from `other`. No attempt is running."""
        self.number, self.backend, self.session = other.number, other.backend, other.session
        self.connect_s, self.first_byte_s = other.connect_s, other.first_byte_s
        self.started, self.latency = other.started, now - other.started

    # The end.

    def cancel(self, outcome: Outcome, now: float) -> None:
        """End the attempt, because the requester needs nothing more. No other attempt follows."""
        self.give_up()
        self.end(outcome, self.requester.status, now)

    def time_out(self, outcome: Outcome, now: float) -> None:
        """End the attempt, because the client has reached its deadline. That can count against the backend."""
        if self.running:
            self._end_failed(outcome, "", now, hold=False)

    def give_up(self) -> None:
        """Cancel the stream, or stop waiting for one. A collected body stays, for another attempt."""
        stream = self.stream
        if stream is not None:
            self.stream = None
            stream.cancel()
        if self._sending is not None:
            self._stop_sending()
        if self._task is not None:
            self._task.cancel()
            self._task = None
        queue = self.queue
        if queue is not None:
            self._stop_waiting(monotonic())
            queue.leave(self)

    def _release(self, now: float) -> None:
        stream = self.stream
        if stream is not None:
            self.stream = None
            stream.release(now)
        if self._sending is not None:
            self._stop_sending()

    def _stop_sending(self) -> None:
        task, self._sending = self._sending, None
        if task is not None:
            task.cancel()

    def forget(self) -> None:
        """Release what another attempt would need, because none follows."""
        if self._upload is not None:
            self._free_upload()
        if self.hedge is not None:
            self.hedge.stop()
        self.request = None
        self._failover = None
        self.resent = 0

    def _free_upload(self) -> None:
        self._stop_sending()
        upload, self._upload = self._upload, None
        if upload is not None:
            upload.close()

    def end(self, outcome: Outcome, status: int, now: float, hold: bool = False) -> None:
        """Count the attempt, and judge its backend. `status` is that of the response, or 0.

        With `hold`, the queue is not woken before `_wake_queue`, because the next attempt of this request may need the
        place that becomes free.
        """
        account = self._account
        if not account.running:
            return
        if hold and self._is_resent(outcome):
            account.keep_place()
        if outcome is COMPLETED or outcome.retryable is not Retryable.ALWAYS:
            self.may_be_processed = True
        if status >= 500:
            if outcome is COMPLETED and (self._client_is_away(now) or self.is_maintenance(status)):
                account.excuse()
        elif not status and outcome in WASTED and (self.requester.call is None or self._is_unary()):
            self._note_waste(now)
        self.latency = latency = now - self.started
        account.settle(outcome, status, latency, self.first_byte_s, now)
        account.leave(outcome, latency, self.first_byte_s, now)
        queue = self._pool.queue
        if queue is not None and queue.attempt_ended(self, outcome, status, now):
            if hold:
                self._to_wake = queue
            else:
                queue.wake(now)

    def _note_waste(self, now: float) -> None:
        pool, requester = self._pool, self.requester
        is_tcp = self.request is not None and self.request.is_tcp
        if now >= self.asked and not is_tcp:
            client = client_number(pool.fair_by, requester.values())
            self._account.wasted(client, now - self.asked, now)

    def _is_resent(self, outcome: Outcome) -> bool:
        if self._dropped:
            return True
        if outcome is GOAWAY_ERROR:
            return self._is_isolated and not self.resent and self.requester.is_repeatable() and self._may_resend()
        if outcome is STREAM_REFUSED:
            return self._may_resend()
        return outcome is STALE_CONNECTION and self.request is not None and self.requester.is_repeatable()

    def _may_resend(self) -> bool:
        return self.request is not None and self.resent < RESENDS_MAX and not self.requester.is_gone()

    def _wake_queue(self, now: float) -> None:
        queue, self._to_wake = self._to_wake, None
        if queue is not None:
            queue.wake(now)


def _leave_after_flush(account: Account, pool: PoolPlan, outcome: Outcome, latency: float) -> None:
    now = monotonic()
    account.leave(outcome, latency, latency, now)
    if pool.queue is not None and pool.queue.is_busy(now):
        pool.queue.wake(now)
