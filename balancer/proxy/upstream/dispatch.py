"""The sequence of a request: pick, queue, retry, fall back. Hot path. As a loop, it would be:

    collect the body, if the pool asks for that              enter_pool          COLLECTING
    pick a backend                                           _pick
    loop:
        if all backends are full: wait for one               _try_join_queue     QUEUED
        if there is no backend:                              _try_other_way
            start over when the backends have restarted,     _try_await_restart  AWAITING_RESTART
            or in the fallback pool,                         _try_fall_back
            or return an error
        run an attempt                                       _start              ATTEMPTING
        if the requester accepts the response: return it     accept, complete
        end the attempt                                      fail, replace_response
        if it may not be repeated: return its error          _try_again
        pick the next backend

A task for each request would cost too much. So events call the methods in the middle, and `Dispatch.state` has the
value on the right until the next event. Before, between and after these states, it is IDLE.

A method `_try_x` acts, and returns whether it could. One that returns an `Outcome` or None returns its refusal.

Invariants:

- The requester gets one response, or one `on_error`, or the beginning of a response and then `on_error`.
- No attempt follows `accept` or `cancel`.
- The parts (`Picker`, `Attempt`, `Replay`) have no field for the dispatch. It is reused and adopted together with them.
"""

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer import errors
from balancer.balancing.backend import BackendState
from balancer.balancing.failover import GiveUp, Next, Retry, WaitFor
from balancer.clock import monotonic
from balancer.errors import (
    CONNECT_FAILED,
    DEADLINE_EXCEEDED,
    DEADLINE_IN_RESPONSE,
    EVENT_STREAM_TIMEOUT,
    EXCHANGE_TIMEOUT,
    POOL_DOWN,
    POOL_EMPTY,
    POOL_FULL,
    POOL_RESTING,
    ROLE_LOST,
    ROLE_LOST_IN_CONNECT,
    ROLE_LOST_IN_RESPONSE,
    ROLE_LOST_IN_TUNNEL,
    STALE_CONNECTION,
    UPLOAD_NOT_STORED,
    UPSTREAM_RESET,
    Outcome,
    Retryable,
)
from balancer.health.outage import POLL, Outage
from balancer.protocols import grpc
from balancer.protocols.http1.message import CHUNKED, ResponseHead
from balancer.proxy.upstream.accounting import TUNNEL, reserve
from balancer.proxy.upstream.attempt import CONNECTING, IN_BODY, IN_TUNNEL, Attempt
from balancer.proxy.upstream.buffered_upload import BufferedUpload
from balancer.proxy.upstream.context import UpstreamContext
from balancer.proxy.upstream.picker import Picker
from balancer.proxy.upstream.pool_plan import (
    LOCAL,
    AttemptTimeouts,
    Destination,
    PoolPlan,
    is_maintenance,
    may_buffer,
    needs_buffer,
)
from balancer.proxy.upstream.queue_keys import client_of, priority_in
from balancer.proxy.upstream.replay import REPLAY_BYTES, Replay
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.wait_queue import RETRIES, WaitQueue
from balancer.telemetry import metrics
from balancer.telemetry.cells import observe
from balancer.telemetry.request_record import QUEUE, RESTART, UPLOAD

if TYPE_CHECKING:
    from collections.abc import Collection

    from balancer.proxy.upstream.hedge import Hedge
    from balancer.proxy.upstream.requester import Requester

IDLE: Final = 0
COLLECTING: Final = 1
QUEUED: Final = 2
AWAITING_RESTART: Final = 3
ATTEMPTING: Final = 4

COMPLETED: Final = errors.COMPLETED  # compiled code would look up an imported constant at each use
_FORMER_ROLE: Final = "the backend has lost the role that its pool requires"


class Dispatch:
    """Gets one response for `requester`, however many attempts that takes.

    - `picker` says where the request goes, `attempt` tries it there, and `replay` keeps it for the next attempt.
    - `hedge` is set while a hedged request may be sent or is running, or while a response is held back.
    """

    __slots__ = (
        "_context",
        "_queue",
        "_queued_at",
        "_retry_reason",
        "_task",
        "_timeouts",
        "attempt",
        "hedge",
        "picker",
        "replay",
        "requester",
        "state",
    )

    def __init__(self, requester: Requester, context: UpstreamContext) -> None:
        self.state = IDLE
        self.requester = requester
        self.replay = Replay()
        self.attempt = Attempt(requester, self.replay, context)
        self.picker = Picker(self.attempt, self.replay, context)
        self.hedge: Hedge | None = None
        self._context = context
        self._timeouts: AttemptTimeouts = LOCAL
        self._task: asyncio.Task[None] | None = None  # while COLLECTING or AWAITING_RESTART
        self._queue: WaitQueue | None = None  # while QUEUED
        self._queued_at = 0.0
        self._retry_reason = ""  # of a retry that waits in the queue

    def reuse_for(self, requester: Requester) -> Dispatch:
        self.clear()
        self.move_to(requester)
        return self

    def clear(self) -> None:
        """Forget the last request."""
        self.replay.clear()
        self.attempt.clear()
        self.picker.clear()

    # From a request to its attempt.

    def start(self, destination: Destination, request: BackendRequest, now: float) -> None:
        """Get a response to a new request from the pool of `destination`, or from its fallback pool."""
        if self.attempt.number:  # the log would show those of a fetch of the cache
            self.clear()
        unavailable = self.enter_pool(destination, request, now, False)
        if unavailable is not None and not self._try_other_way(unavailable, now):
            self.requester.on_error(unavailable, "", 0)

    def enter_pool(
        self, destination: Destination, request: BackendRequest, now: float, again: bool = False
    ) -> Outcome | None:
        """Begin the first attempt in a pool. Return None if it has started or waits, and otherwise why it cannot.
        `again` means that the request was already sent, or meant for another pool.
        """
        may_need_buffer = destination.pool.stores_bodies or not request.ended or request.length == CHUNKED
        if may_need_buffer or self.replay.upload is not None:
            return self._buffer_and_pick(destination, request, now, again)
        return self._pick(destination, request, now, again)

    def _pick(self, destination: Destination, request: BackendRequest, now: float, again: bool) -> Outcome | None:
        self._timeouts = destination.timeouts if self.requester.call is None else destination.call_timeouts
        self.replay.keep(request)
        if self.attempt.number:
            self.replay.write_number(self.attempt.number)
        choice = self.picker.first(destination.pool, now, again)
        if isinstance(choice, BackendState):
            self._start(choice, now, False)
            return None
        if isinstance(choice, WaitFor):
            return self._wait_for_home(choice, now)
        return self._wait_or_refuse(choice, now)

    def _start(self, backend: BackendState, now: float, fresh: bool) -> None:
        """Each attempt starts here. `fresh` asks for a new connection."""
        self.state = ATTEMPTING
        attempt = self.attempt
        pool = self.picker.pool
        request = self.replay.request
        assert request is not None
        if self.picker.history is not None and not attempt.account.keeps_place:
            attempt.account.set_trial(self.picker.history.began(backend))
        attempt.begin(pool, self._timeouts, backend, request, now)
        if pool.state.is_limited and self.picker.is_under_limit(now):
            attempt.account.take_limited_place(now)
        if pool.watches_times:
            self._watch_time(backend, now)
        attempt.send(backend, request, now, fresh)

    # From a failure to the next attempt.

    def fail(self, outcome: Outcome, detail: str = "", status: int = 0) -> None:
        """End the attempt, because the backend or the balancer has failed. Retry if that is safe, and otherwise inform
        the requester. If a response cannot be passed on, the retry rule for its `status` applies.
        """
        requester = self.requester
        if outcome is DEADLINE_EXCEEDED and requester.status:
            outcome = DEADLINE_IN_RESPONSE
        elif outcome is EXCHANGE_TIMEOUT and self.attempt.carries_events():
            outcome = EVENT_STREAM_TIMEOUT
        # The requester ends a tunnel with `end_tunnel`, because it may still have data to deliver.
        if requester.status == TUNNEL or not self._try_recover(outcome, detail, status, monotonic()):
            requester.on_error(outcome, detail, status)

    def _try_recover(self, outcome: Outcome, detail: str, status: int, now: float) -> bool:
        """End the failed attempt. Return whether another attempt or a held response takes its place."""
        requester = self.requester
        hedge = self.hedge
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
        queue = self._end_failed(outcome, detail, now, hold=requester.status == 0)
        if requester.status:
            self._note(GiveUp.ANSWERED.value)
            return False
        again = self._try_again(outcome, status, now)
        _wake(queue, now)
        return again or (hedge is not None and hedge.pass_held(outcome, now))

    def _end_failed(self, outcome: Outcome, detail: str, now: float, *, hold: bool) -> WaitQueue | None:
        requester = self.requester
        status = requester.status
        blame = outcome if status else self.attempt.blamed(outcome, now - requester.started, now)
        self.give_up()
        if not self.attempt.shows_fault(blame, now):
            self.attempt.account.excuse()
        if blame is UPSTREAM_RESET:  # also if no retry follows, because a hedge still runs
            self.picker.failover().note_drop()
        queue = self.attempt.cancel(blame, now, hold)
        if outcome is not DEADLINE_IN_RESPONSE:
            self._context.log_failure(requester.request_id, self.attempt.backend, outcome, detail)
        requester.open_journal().end_attempt(self.attempt, outcome, status, detail)
        return queue

    def _try_again(self, outcome: Outcome, status: int, now: float) -> bool:
        backend = self.attempt.backend
        if self.requester.destination is None:
            return False
        action = self._after_failure(outcome, status, now)
        if isinstance(action, Retry):
            self._retry(action, now)
            return True
        if action is Next.RESEND and backend is not None:
            self._note("sent again on a new connection; this does not count as a retry")
            self.replay.count_resend()
            self._start_again(backend, monotonic(), fresh=True)
            self._context.count_retry(backend.pool, outcome.reason)
            return True
        if action is not GiveUp.NO_CLIENT and self._try_await_restart(outcome, now):
            return True
        if action is Next.FALL_BACK and self._try_fall_back(POOL_DOWN, now):
            return True
        self._note((action if isinstance(action, GiveUp) else GiveUp.NO_BACKEND).value)
        return False

    def _after_failure(self, outcome: Outcome, status: int, now: float) -> Retry | Next | GiveUp:
        attempt = self.attempt
        if outcome is STALE_CONNECTION and attempt.backend is not None:
            attempt.backend.connections.stale[0] += 1
        elif self.requester.client.closed and not self._is_undelivered(outcome):
            return GiveUp.NO_CLIENT
        failover = self.picker.failover()
        if outcome is STALE_CONNECTION:
            action = failover.after_stale(kept=attempt.account.keeps_place, dropped=self.replay.dropped)
            self.replay.set_dropped(False)
            if action is not Next.RESEND:
                attempt.account.free_place()
            return action
        if attempt.account.keeps_place:  # a refused stream, or a bystander
            return Next.RESEND
        is_kept = self.replay.request is not None
        return failover.after_failure(outcome, now, kept=is_kept, asked=attempt.asked, status=status)

    def _is_undelivered(self, outcome: Outcome) -> bool:
        """An upload that outlives its client may try other backends, but only until one of them has seen it."""
        upload = self.replay.upload
        return upload is not None and upload.is_auto and outcome.retryable is Retryable.ALWAYS

    def _retry(self, retry: Retry, now: float) -> None:
        self._note(f"repeated: {retry.why}")
        if retry.backend is None:
            if not self._try_join_queue(now, retry.reason):
                self.got_no_backend(POOL_FULL, now)
        else:
            self._context.count_retry(retry.backend.pool, retry.reason)
            self.replay.write_number(self.attempt.number)
            self._start_again(retry.backend, now)

    def _start_again(self, backend: BackendState, now: float, *, fresh: bool = False) -> None:
        self.requester.client.resume_reading()  # the last attempt may have paused it
        self._start(backend, now, fresh)

    def _note(self, decision: str) -> None:
        """Record what follows the present attempt. Call this before the next one begins."""
        self.requester.open_journal().decide(self.attempt.number, decision)

    # The queue.

    def _wait_for_home(self, wait: WaitFor, now: float) -> Outcome | None:
        if self._try_join_queue(now, home=wait.home):
            return None
        if self.picker.failover().is_bound_to(wait.home):
            return POOL_FULL
        choice = self.picker.away_from_home(now)
        if isinstance(choice, BackendState):
            self._start(choice, now, False)
            return None
        return self._wait_or_refuse(choice, now)

    def _wait_or_refuse(self, why: Outcome, now: float) -> Outcome | None:
        if why is not POOL_FULL:
            return why
        if self._try_join_queue(now):
            return None
        return POOL_RESTING if self.picker.pool.state.backoff_until else POOL_FULL

    def _try_join_queue(self, now: float, reason: str = "", home: BackendState | None = None) -> bool:
        """Join the pool's queue. Return False if there is none, if it is full, or if the backends back off for longer
        than a request may wait. `reason` is that of a retry. With `home`, wait only for this backend.

        A request to which the limit of an overloaded pool does not apply starts at once.
        """
        pool = self.picker.pool
        requester = self.requester
        queue = pool.queue
        if queue is None and reason and requester.destination is not None:
            # A reload has removed the queue, but `Failover` counts on that of the request's own configuration.
            queue = requester.destination.pool.queue
        if (
            pool.state.is_limited
            and not self.attempt.running
            and (queue is None or not self.picker.is_under_limit(now))
        ):
            backend = self.picker.failover().past_limit(now, home)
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
        lane: object = RETRIES if reason else home
        if not queue.join(self, now, lane=lane, priority=priority, client=client, first_byte=self._timeouts.first_byte):
            return False
        self.picker.failover().began_waiting(now, queue.seconds, for_home=home is not None)
        self.state = QUEUED
        self._queue = queue
        self._queued_at = now
        self._retry_reason = reason
        requester.open_journal().begin_wait(QUEUE, now)
        if not backoff_until:  # this metric shows that backends are at their limits
            self._context.registry.cells(metrics.QUEUED, pool.name)[0] += 1
        if requester.uploading:
            requester.client.pause_reading()
        return True

    def start_from_queue(self, pool: PoolPlan, now: float) -> bool:
        """Start the attempt if a backend is free. `pool` is the newest plan of the pool."""
        backend = self.picker.from_queue(pool, now)
        if backend is None:
            return False
        self._stop_waiting(now)
        self._start_after_wait(backend, now)
        return True

    def _start_after_wait(self, backend: BackendState, now: float) -> None:
        if self._retry_reason:
            self._context.count_retry(backend.pool, self._retry_reason)
            self.replay.write_number(self.attempt.number)
        else:
            self.picker.note_session(backend)
        self._start_again(backend, now)

    def _stop_waiting(self, now: float) -> None:
        self.state = IDLE
        self._queue = None
        seconds = max(now - self._queued_at, 0.0)
        observe(self._context.registry.cells(metrics.QUEUE_WAIT, self.picker.pool.name), seconds)
        self.requester.open_journal().left_queue(seconds)

    def got_no_backend(self, reason: Outcome, now: float) -> None:
        """A wait has ended in vain. Await a restart, try the fallback pool, or fail with `reason`."""
        self.give_up()
        if not self._try_other_way(reason, now):
            self.fail(reason)

    # A pool without a backend.

    def has_fallback(self) -> bool:
        destination = self.requester.destination
        return destination is not None and destination.fallback is not None

    def _try_other_way(self, unavailable: Outcome, now: float) -> bool:
        if self._try_reserved(unavailable, now):
            return True
        return self._try_await_restart(unavailable, now) or self._try_fall_back(unavailable, now)

    def _try_reserved(self, unavailable: Outcome, now: float) -> bool:
        """An upload that began before a drain still goes to the drained backend. See `collecting_uploads`."""
        upload = self.replay.upload
        if upload is None or (unavailable is not POOL_EMPTY and unavailable is not POOL_DOWN):
            return False
        backend = self._context.collecting.reserved_for(upload)
        if backend is None or backend.pool != self.picker.pool.name or self.replay.request is None:
            return False
        if backend.max_connections is not None:  # as a pick does
            reserve(self._context.loads, backend)
        self._start_again(backend, now)
        return True

    def _try_fall_back(self, unavailable: Outcome, now: float) -> bool:
        """If `unavailable` shows that no backend can serve the request, return whether the fallback pool takes it."""
        requester = self.requester
        old = self.replay.request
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
        requester.client.resume_reading()  # an earlier attempt may have paused it
        refusal = self.enter_pool(fallback, request, now, again=True)
        return refusal is None or self._try_fall_back(refusal, now)

    def _try_await_restart(self, reason: Outcome, now: float) -> bool:
        requester = self.requester
        if requester.destination is None or self.replay.request is None or not requester.may_wait():
            return False
        upload = self.replay.upload
        held_back = 0.0 if upload is None else upload.delay
        if not self.picker.failover().join_outage(reason, now, held_back):
            return False
        self._note("repeated after a pause: the backends may be restarting")
        requester.open_journal().begin_wait(RESTART, now)
        if requester.uploading:
            requester.client.pause_reading()
        self.state = AWAITING_RESTART
        self._task = self._context.loop.create_task(self._start_over(requester.destination, self.replay.request))
        self._task.add_done_callback(partial(_leave_outage, self.picker.failover().restart.outage))
        return True

    async def _start_over(self, destination: Destination, request: BackendRequest) -> None:
        await asyncio.sleep(POLL)
        while not self.picker.failover().may_start_over(monotonic()):
            await asyncio.sleep(POLL)
        self.state = IDLE
        self._task = None
        is_retry = self.attempt.number > 0
        now = monotonic()
        self.requester.client.resume_reading()
        unavailable = self.enter_pool(destination, request, now, True)
        if unavailable is not None:
            self.got_no_backend(unavailable, now)
        elif is_retry:
            self._context.count_retry(destination.pool.name, CONNECT_FAILED.reason)

    # The request's body.

    def _buffer_and_pick(
        self, destination: Destination, request: BackendRequest, now: float, again: bool
    ) -> Outcome | None:
        pool = destination.pool
        requester = self.requester
        is_call = requester.call is not None
        upload = self.replay.upload
        if upload is None and needs_buffer(pool, requester.head, request, is_call):
            upload = BufferedUpload(self._context, request, requester.client, pool.buffers_by_auto)
            self.replay.keep_upload(upload)
        if upload is None:
            if request.length == CHUNKED and request.ended and not request.trailers and may_buffer(pool, is_call):
                request.set_length(len(request.body))
        elif may_buffer(pool, is_call) and upload.must_wait_for(pool):
            self._context.collecting.add(upload, requester)
            upload.begin_collecting(pool, partial(self._end_collecting, upload, destination, request, again))
            requester.open_journal().begin_wait(UPLOAD, now)
            self.state = COLLECTING
            self._task = self._context.loop.create_task(self._collect(upload, destination, request, again))
            return None
        else:
            upload.describe(request, destination.pool)
            self._context.collecting.before_pick(upload)
        return self._pick(destination, request, now, again)

    async def _collect(
        self, upload: BufferedUpload, destination: Destination, request: BackendRequest, again: bool
    ) -> None:
        self.requester.invite_body()
        try:
            await upload.collect(destination.pool, request)
        except OSError as error:
            self._task = None
            self.fail(UPLOAD_NOT_STORED, str(error))
            return
        self._task = None
        self._end_collecting(upload, destination, request, again)

    def _end_collecting(
        self, upload: BufferedUpload, destination: Destination, request: BackendRequest, again: bool
    ) -> None:
        """Begin the first attempt with as much of the body as has arrived."""
        if self.state != COLLECTING or self.replay.upload is not upload:  # its cancelled task has not ended yet
            return
        self.give_up()
        self.requester.invite_body()  # the task may not have begun
        upload.describe(request, destination.pool)
        now = monotonic()
        upload.end_collecting(now)
        self._context.collecting.before_pick(upload)
        unavailable = self._pick(destination, request, now, again)
        if unavailable is not None:
            self.got_no_backend(unavailable, now)

    def send_body(self, content: bytes, last: bool, trailers: bytes) -> None:
        """Send more of the request's body, or keep it until there is a stream."""
        attempt = self.attempt
        replay = self.replay
        if last:
            attempt.account.upload_arrived(monotonic())
        if replay.upload is not None:
            replay.upload.add(content, trailers, last=last)
            return
        request = replay.request
        if attempt.stream is None:
            if request is not None and self._awaits_stream():
                request.add_body(content, last, trailers)  # the upload is paused, so this is at most one more read
            return
        if request is not None:
            request.add_body(content, last, trailers)
            if len(request.body) > REPLAY_BYTES:
                replay.discard()
        attempt.send_body(content, last, trailers)

    def splice_body(self, source: asyncio.Transport, most: int) -> int:
        """See `BackendStream.splice_from`. A body that is stored, or kept for a retry, must be read."""
        stream = self.attempt.stream
        if stream is None or stream.closed or self.replay.request is not None or self.replay.upload is not None:
            return 0
        return stream.splice_from(source, most)

    def lacks_pick(self) -> bool:
        """Whether the request waits outside of its pool, so that neither a backend nor the queue counts it."""
        return self.state in (COLLECTING, AWAITING_RESTART)

    def is_delivering(self) -> bool:
        """Whether `buffer_requests: auto` has buffered a complete body, and no backend has all of it yet."""
        upload = self.replay.upload
        if upload is None or not upload.is_auto or not upload.is_complete:
            return False
        stream = self.attempt.stream
        if stream is None:
            return self._awaits_stream()
        return not stream.closed and (upload.is_sending or stream.unsent() > 0)

    def owes_upload(self, now: float) -> bool:
        """Whether the backend could have the whole body by now if we had not buffered it."""
        upload = self.replay.upload
        if upload is None or not self.is_delivering():
            return False
        return self.state in (COLLECTING, ATTEMPTING) or not upload.is_overdue(now)

    def holds_up_upload(self) -> bool:
        """Whether a pause of the upload may be due to `buffer_requests: auto`, and not to a lack of backends."""
        upload = self.replay.upload
        return upload is not None and upload.is_auto and (self.state == COLLECTING or upload.is_sending)

    def will_resume(self) -> bool:
        """Whether the backend side has paused the upload, and will resume it later."""
        upload = self.replay.upload
        if self._awaits_stream() or (upload is not None and upload.is_sending):
            return True
        stream = self.attempt.stream
        return stream is not None and stream.congested and not stream.closed

    def _awaits_stream(self) -> bool:
        if self.state == ATTEMPTING:
            return self.attempt.state == CONNECTING
        return self.state != IDLE

    # What the requester does with a response.

    def accept(self, now: float) -> None:
        """The response that began at `now` is passed on, and its body or tunnel follows. No retry can follow."""
        self.attempt.accept(now)
        if self.picker.history is not None:
            self.picker.history.answered()
        self.replay.discard()
        if self.hedge is not None:
            self.hedge.answered(now)

    def complete(self, now: float, whole: bool = False) -> None:
        """End the attempt, because the requester has its response. `whole` means that all of it came with `on_head` at
        `now`, and replaces `accept`. That saves 8 % of the time per request in interpreted code.
        """
        self.state = IDLE
        if whole and self.hedge is not None:
            self.hedge.answered(now)
        self.attempt.complete(now, whole)
        if self.picker.history is not None:
            self.picker.history.answered()
            self.forget()

    def replace_response(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        """Called from `on_head` with an error status. If `retry.when` lists it, or a hedge does better, drop the
        response, and return True.
        """
        requester = self.requester
        hedge = self.hedge
        status = head.status
        now = monotonic()
        attempt = self.attempt
        destination = requester.destination
        if destination is None or requester.client.closed or is_maintenance(destination, status):
            return False
        if hedge is not None and hedge.is_passing:
            return False
        if status == 404 and destination.side is not None and self._try_borrow(destination, now):
            return True
        in_backoff = self.back_off(head, now)
        if hedge is not None and hedge.takes_error(head, content, last, trailers):
            return True
        if requester.call is not None and not grpc.may_repeat(head, trailers):
            self._note(GiveUp.BY_BACKEND.value)
            self.forget()
            return False
        rule = destination.pool.policy.retry
        if status < 500 and not in_backoff and rule is not None and status in rule.statuses and attempt.running:
            attempt.account.note_listed_status(now)
        is_kept = self.replay.request is not None
        action = self.picker.failover().after_status(
            status, now, kept=is_kept, asked=attempt.asked, in_backoff=in_backoff
        )
        if isinstance(action, GiveUp):
            if status >= 500 or action not in (GiveUp.UNLISTED, GiveUp.OFF):  # a usual 404 needs no explanation
                self._note(action.value)
            self.forget()
            return False
        self.state = IDLE
        # Join the queue before the attempt ends, because ending the attempt starts the next waiting request.
        if isinstance(action, Retry) and action.backend is None:
            self._retry(action, now)
        queue = attempt.drop(status, now)
        if not isinstance(action, Retry):
            if not self._try_fall_back(POOL_DOWN, now):
                requester.on_error(POOL_DOWN, "", 0)
        elif action.backend is not None:
            self._retry(action, now)
        _wake(queue, now)
        return True

    def _try_borrow(self, destination: Destination, now: float) -> bool:
        """During a deployment, drop a 404, and ask the other version. Return False if that is not possible."""
        side = destination.side
        attempt = self.attempt
        if side is None or not side.has(attempt.backend) or self.replay.request is None or self.hedge is not None:
            return False
        lender = side.claim_lender(self.requester.head, self._context.rng) if attempt.running else None
        if lender is None:
            return False
        self.state = IDLE
        queue = attempt.drop(404, now)
        self.requester.redirect(destination.at(side.lender()))
        self._retry(Retry(lender, "status_404", "the other version of the deployment may have it"), now)
        _wake(queue, now)
        return True

    def back_off(self, head: ResponseHead, now: float) -> bool:
        """Pause the traffic to the backend if its response has a Retry-After that the pool respects."""
        destination = self.requester.destination
        backend = self.attempt.backend
        backoffs = None if destination is None else destination.pool.backoffs
        if backoffs is None or backend is None or not backoffs.obey(backend, head, self._context.registry, now):
            return False
        self.attempt.account.excuse()  # an ejection would last longer than the pause that the backend has asked for
        return True

    def drop_response(self, status: int, now: float) -> None:
        """End the attempt without passing on the response that began at `now`."""
        self.state = IDLE
        _wake(self.attempt.drop(status, now), now)

    # Hedged requests.

    def _watch_time(self, backend: BackendState, now: float) -> None:
        """Measure the response time for the strategy, and plan a copy."""
        requester = self.requester
        times = self.picker.pool.times
        destination = requester.destination
        assert destination is not None
        if times is not None:
            is_stream = self.picker.stream_key(self.picker.pool, now) is not None
            self.attempt.account.measure(
                times, destination.route, now, is_sent=not requester.uploading, is_stream=is_stream
            )
        # A trial request to an ejected backend is not hedged: if the hedge won, the trial would have no result.
        if destination.hedge is not None and self.attempt.number == 1 and backend.eligible:
            self.hedge = destination.hedge.watch(requester, now)

    def repeat(self, first: Dispatch, backend: BackendState, now: float) -> None:
        """Send a copy of the request of `first` to `backend`. `first` goes on."""
        self._timeouts = first._timeouts
        self.replay.copy_from(first.replay)
        self.picker.copy_from(first.picker)
        self.attempt.count_after(first.attempt)
        self.replay.write_number(self.attempt.number)
        self._start_again(backend, now)

    def count_copy(self, copy: Dispatch) -> None:
        """Count a finished copy of the request as one of our earlier attempts."""
        self.picker.failover().merge(copy.picker.failover())
        self.attempt.count_after(copy.attempt)

    def move_to(self, requester: Requester) -> None:
        self.requester = requester
        self.attempt.move_to(requester)

    def set_hedge(self, hedge: Hedge | None) -> None:
        self.hedge = hedge

    # Decisions of the supervisor.

    def is_at(self, slots: Collection[int]) -> bool:
        return self.attempt.running and self.attempt.backend is not None and self.attempt.backend.slot in slots

    def leave_former_role(self) -> None:
        """End the attempt at once, because its backend has lost the role that the pool requires.

        A former primary can still accept writes that are lost later, so data on its way is dropped. Otherwise this is
        like a reset by the backend, but does not count against it: its role has changed, not its health.
        """
        attempt = self.attempt
        if attempt.stream is not None:
            attempt.stream.abort()
        if attempt.state == CONNECTING:
            self.fail(ROLE_LOST_IN_CONNECT, _FORMER_ROLE)
        elif attempt.state == IN_BODY:
            self.fail(ROLE_LOST_IN_RESPONSE, _FORMER_ROLE)
        elif attempt.state == IN_TUNNEL:
            self.fail(ROLE_LOST_IN_TUNNEL, _FORMER_ROLE)
        else:
            self.fail(ROLE_LOST, _FORMER_ROLE)

    # The end.

    def cancel(self, outcome: Outcome, now: float) -> None:
        """End the wait or the attempt, because the requester needs nothing more. No other attempt follows."""
        self.give_up()
        self.attempt.cancel(outcome, now)

    def time_out(self, outcome: Outcome, now: float) -> None:
        """End the attempt, because the client has reached its deadline. That can count against the backend."""
        if self.attempt.running:
            self._end_failed(outcome, "", now, hold=False)

    def end_tunnel(self, outcome: Outcome, now: float) -> None:
        self.state = IDLE
        self.attempt.end_tunnel(outcome, now)

    def give_up(self) -> None:
        """Stop waiting for an attempt. A collected body stays, for another attempt."""
        self.state = IDLE
        if self._task is not None:
            self._task.cancel()
            self._task = None
        queue = self._queue
        if queue is not None:
            self._stop_waiting(monotonic())
            queue.leave(self)

    def forget(self) -> None:
        """Release what another attempt would need, because none follows."""
        self.replay.close_upload()
        if self.hedge is not None:
            self.hedge.stop()
        self.replay.forget()
        self.picker.clear()


def _wake(queue: WaitQueue | None, now: float) -> None:
    if queue is not None:
        queue.wake(now)


def _leave_outage(outage: Outage, _task: asyncio.Task[None]) -> None:
    outage.leave()
