"""The attempts of one exchange, one after the other: pick a backend, connect, send the request, count the result.

Hot path. Invariant: only `end` lowers the number of a backend's requests in flight, and a second call of `end` does
nothing. If the backend has a `max_connections`, `PoolState.claim` increases the number when the backend is picked.
Otherwise `_start` increases it. One `Attempt` object serves all attempts of an exchange, and then the next exchanges on
the same client connection. `Failover` decides whether another attempt follows.

While the client reads slowly, we pause reading from the backend, and while the backend reads slowly, we pause reading
from the client.
"""

import asyncio
import math
from bisect import bisect_left
from typing import TYPE_CHECKING, Final

from balancer.balancing.backend import BackendState
from balancer.balancing.failover import NONE, takes_any_backend
from balancer.clock import monotonic
from balancer.errors import COMPLETED, OVERTAKEN, STALE_CONNECTION, UPSTREAM_RESET, Outcome, ProtocolError
from balancer.health.retry import IDEMPOTENT
from balancer.protocols.http1.forwarding import numbered
from balancer.proxy.upstream.backend_counters import CODES_CELL, BackendCounters
from balancer.proxy.upstream.backend_heads import for_backend
from balancer.proxy.upstream.connections import BackendConnections, ConnectError
from balancer.proxy.upstream.judging import judge, note_listed_status
from balancer.proxy.upstream.picking import Picking
from balancer.proxy.upstream.pool_plan import LOCAL
from balancer.proxy.upstream.replay import REPLAY_BYTES, is_too_large
from balancer.proxy.upstream.retrying import fall_back
from balancer.proxy.upstream.stale_connections import dropped_request
from balancer.proxy.upstream.stopwatch import Stopwatch
from balancer.proxy.upstream.upstream import IN_BODY, Upstream, deadline_after
from balancer.telemetry.metrics import BOUNDS

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.hedge import Hedge
    from balancer.proxy.upstream.pool_plan import AttemptTimeouts, Destination, PoolPlan
    from balancer.proxy.upstream.wait_queue import WaitQueue
    from balancer.proxy.worker_context import WorkerContext

AWAY: Final = 0.5  # a client that sends or reads nothing for this number of seconds counts as away


class Attempt(Picking):
    """The current attempt of an exchange, or the last one if no attempt is under way.

    - `payload` is what can be sent again: the head, and up to REPLAY_BYTES of the body that has arrived. It is
      b"" if the request cannot be sent again.
    - `started` is the time when the backend was picked. `asked` is the time when the whole request was sent. It is
      math.inf while a part of the body is still missing.
    - `latency` is the duration of the last attempt that ended. `latency_cell` is its cell in a histogram.
    - `connect_s` and `first_byte_s` are the seconds until the connection and the response's first byte. A value below 0
      means that this has not happened.
    - `slow_since` is the time at which the client began to read too slowly, or 0 if the client is not too slow.
    - `_client_was_away` means that the client once read nothing of the response for AWAY seconds.
    - `failed` means that the backend dropped the request on a reused connection, and that the request is sent again.
    - `keeps_place` means that the last attempt ended because its connection was stale, and that `send_again` follows.
      The attempt still counts as in flight, so that it keeps its share of `max_connections`.
    - `hedge` is set while a copy of the request may be sent or is running, or while a response is held back.
    - `_stopwatch` is set while the strategy waits for the response time.
    """

    __slots__ = (
        "_active",
        "_client_was_away",
        "_held",
        "_is_counted",
        "_loads",
        "_stopwatch",
        "_task",
        "asked",
        "connect_s",
        "excused",
        "failed",
        "first_byte_s",
        "hedge",
        "keeps_place",
        "latency",
        "latency_cell",
        "payload",
        "resent",
        "reused",
        "server_name",
        "slow_since",
        "started",
        "target",
        "timeouts",
        "trial",
        "upstream",
    )

    timeouts: "AttemptTimeouts"

    def __init__(self, exchange: "Exchange", server: "WorkerContext") -> None:
        super().__init__(exchange, server)
        self._loads = server.loads.own
        self._active = False
        self._is_counted = False  # the running attempt carries a stream, which is already in the metrics
        self._task: asyncio.Task[None] | None = None  # the task that opens a connection
        self.excused = False  # if true, do not judge the backend by the result of this attempt
        self.target = b""
        self.trial = False  # the result of this attempt decides whether its backend is used again
        self._held: WaitQueue | None = None  # the queue that `wake_queue` must wake, after `end` with `hold`
        self._stopwatch: Stopwatch | None = None
        self.hedge: Hedge | None = None
        self.payload = b""
        self.upstream: Upstream | None = None
        self.resent = 0  # attempts that only replaced a stale connection: they do not count as retries
        self.started = self.asked = 0.0
        self.reused = self.failed = self.keeps_place = False
        self.server_name: str | None = None  # the name for TLS, if the backend `follows_host`
        self.connect_s = self.first_byte_s = -1.0
        self.latency = 0.0
        self.latency_cell = 0
        self.slow_since = 0.0
        self._client_was_away = False

    # Picking.

    def clear(self, begun: bytes = b"") -> None:
        """Prepare for a new exchange, but start no attempt yet. `begun` is the request body received so far."""
        self.payload = begun
        self.number = 0
        self._failover = None
        self.connect_s = self.first_byte_s = -1.0
        self._client_was_away = False

    def prepare(self, step: "Awaitable[Callable[[], None]]") -> None:
        """Wait for `step` before the first attempt, for example until a file was read. Then call the function that
        `step` returned. Meanwhile, the balancer reads no more of the request. `give_up` cancels the wait.
        """
        if self.exchange.uploading:
            self.exchange.downstream.pause_reading()
        self._task = self._server.loop.create_task(self._prepare(step))

    async def _prepare(self, step: "Awaitable[Callable[[], None]]") -> None:
        then = await step
        self._task = None
        exchange = self.exchange
        try:
            then()
        except ProtocolError as error:
            exchange.refuse(error)
        except Exception:  # otherwise, nothing would end the request
            exchange.cancel()
            exchange.downstream.abort()
            raise

    def read_from(self, source: Upstream, now: float) -> None:
        """Record that the response comes from a local `source`, such as a file, instead of a backend."""
        self.timeouts = LOCAL
        self.upstream = source
        self.asked = now
        self.payload = b""

    def first(self, destination: "Destination", payload: bytes, now: float, fallback: bool = False) -> Outcome | None:
        """Pick a backend and send `payload`: the head, and the part of the body that has arrived.

        Returns None if the attempt has started or waits for a backend. Otherwise, returns the reason for the failure.
        `fallback` means that `destination` is the fallback pool, because the first pool could not serve the exchange.
        """
        if not fallback:
            self.number = 0
            self._failover = None
            self.connect_s = self.first_byte_s = -1.0
            self._client_was_away = False
        elif self.number:
            payload = self._numbered(payload)
        self._pool = pool = destination.pool
        self.timeouts = destination.timeouts
        self.payload = payload
        budget = pool.policy.budget
        if budget is not None:
            budget.requests += 1
        state, queue = pool.state, pool.queue
        is_usual = not fallback and pool.affinity is None and self.exchange.downstream.logins is None
        if is_usual and takes_any_backend(state) and (queue is None or not queue.is_busy(now)):
            backend = state.pick(now=now, key=None, exclude=NONE, rng=self._server.rng)
            if backend is None:
                return self.wait_or_refuse(state.explain(now), now)
            self._start(backend, now)
            return None
        found = self._choose(now)
        if not isinstance(found, BackendState):
            return found
        self._note_session(found)
        self._start(found, now)
        return None

    def start_from_queue(self, pool: "PoolPlan", now: float) -> bool:
        """Start the attempt if a backend is free. Otherwise, return False. `pool` is the newest plan of the pool."""
        self._pool = pool
        destination = self.exchange.destination  # the request keeps the rules with which it began
        backend = self._failover_in(pool if destination is None else destination.pool).from_queue(now)
        if backend is None:
            return False
        self._stop_waiting(now)
        if self._reason:  # empty for the first attempt in a pool
            self._server.count_retry(backend.pool, self._reason)
            self.retry(backend, now)
        else:
            self._note_session(backend)
            self._start_again(backend, now)
        return True

    def leave_queue(self, reason: Outcome, now: float) -> None:
        """Called when the exchange got no backend in the queue. Try the fallback pool, or answer with `reason`."""
        self.give_up()
        if not fall_back(self, reason, now):
            self.exchange.fail(reason)

    # Sending.

    def retry(self, backend: BackendState, now: float) -> None:
        """Make the next attempt, at `backend`."""
        self.payload = self._numbered(self.payload)
        self._start_again(backend, now)

    def repeat(self, first: "Attempt", backend: BackendState, now: float) -> None:
        """Send a copy of the request of `first` to `backend`. `first` goes on at the same time."""
        self._pool, self.timeouts, self.payload = first._pool, first.timeouts, first.payload
        self.number, self.resent, self.session = first.number, first.resent, first.session
        self._failover = first.failover().fork()
        self.retry(backend, now)

    def move_to(self, exchange: "Exchange") -> None:
        """Move this attempt to `exchange`."""
        self.exchange = exchange
        if self.upstream is not None:
            self.upstream.move_to(exchange)

    def set_hedge(self, hedge: "Hedge | None") -> None:
        self.hedge = hedge

    def show(self, other: "Attempt", now: float) -> None:
        """Copy the values for the access log from `other`. Call this only while `self` has no running attempt."""
        self.number, self.backend, self.session = other.number, other.backend, other.session
        self.connect_s, self.first_byte_s = other.connect_s, other.first_byte_s
        self.started, self.latency = other.started, now - other.started

    def _numbered(self, payload: bytes) -> bytes:
        return numbered(payload, self.number + 1 - self.resent)

    def note_listed_status(self, now: float) -> None:
        if self.backend is not None:
            note_listed_status(self._server.reports, self._pool.state, self.backend, self.target, now)

    def release_place(self) -> None:
        """Called if `send_again` does not follow after all."""
        if self.keeps_place and self.backend is not None:
            self._loads[self.backend.slot] -= 1
        self.keeps_place = self.failed = False

    def send_again(self) -> None:
        """The old connection was stale, so send the request to the same backend again, on a new connection."""
        assert self.backend is not None
        self.resent += 1
        self.failed = False
        self._start_again(self.backend, monotonic(), fresh=True)

    def _start_again(self, backend: BackendState, now: float, *, fresh: bool = False) -> None:
        # The last attempt may have paused reading from the client. Opening a connection pauses reading again.
        self.exchange.downstream.resume_reading()
        self._start(backend, now, fresh=fresh)

    def _start(self, backend: BackendState, now: float, fresh: bool = False) -> None:
        exchange = self.exchange
        pool = self._pool
        self.backend = backend
        self.started = self.asked = now
        self.number += 1
        self._active = True
        if self.keeps_place:
            self.keeps_place = False
        else:
            if backend.max_connections is None:
                self._loads[backend.slot] += 1
            if self._failover is not None:
                self.trial = self._failover.began(backend)
        if pool.counts_attempts:
            pool.strategy.started(backend, now)
        if pool.watches_times:
            self._watch_time(backend, now)
        head = exchange.head
        self.target = head.target
        if exchange.journal is not None:
            self.payload = exchange.journal.begin_attempt(self.payload, now)
        payload = self.payload
        if pool.backend_host or not head.host_field or head.rare.destination:  # HTTP/1.0 may omit Host
            payload = for_backend(exchange, payload, backend)
        connections: BackendConnections = backend.connections
        name = None
        if connections.follows_host:
            self.server_name = name = connections.name_for(payload)
        upstream = None
        if not fresh:
            if exchange.downstream.logins is not None:
                upstream = exchange.downstream.logins.take(backend, name)
            if upstream is None:
                upstream = connections.take(now, name, head.method not in IDEMPOTENT or exchange.uploading)
        if upstream is None:
            self._connect(backend)
            return
        self.reused = True
        self.upstream = upstream
        if len(payload) > REPLAY_BYTES and is_too_large(payload, self.exchange):
            self.payload = b""
        if exchange.uploading:  # the backend need not answer yet, and the client has a timeout of its own
            self.asked = deadline = math.inf
        else:
            deadline = now + self.timeouts.head
        upstream.send(exchange, payload, deadline)
        if exchange.downstream.behind:
            upstream.read_small_parts()

    def _watch_time(self, backend: BackendState, now: float) -> None:
        exchange, times = self.exchange, self._pool.times
        if times is not None:
            self._stopwatch = Stopwatch(times, backend, "" if exchange.route is None else exchange.route.name)
            if not exchange.uploading:
                self._stopwatch.start(now)
        plan = None if exchange.destination is None else exchange.destination.hedge
        # A trial request to an ejected backend is not hedged: if the copy won, the trial would have no result.
        if plan is not None and self.number == 1 and backend.eligible:
            self.hedge = plan.watch(exchange, now)

    def head_deadline(self, now: float) -> float:
        """Return the time by which the response's head must arrive. `now` is the time of the last progress. Progress
        means that we sent the request, that the backend read more of it, or that an interim response arrived.
        """
        timeouts = self.timeouts
        deadline = now + timeouts.first_byte
        if timeouts.attempt is not None:
            deadline = min(deadline, min(self.asked, now) + timeouts.attempt)
        return deadline

    def send_more(self, data: bytes, *, last: bool) -> None:
        if last and self._stopwatch is not None:
            self._stopwatch.start(monotonic())
        upstream = self.upstream
        if upstream is None:
            if self._task is not None or self.queue is not None:
                self.payload += data  # reading is already paused, so at most one more read arrives here
            return
        if self.payload:
            payload = self.payload + data
            self.payload = b"" if len(payload) > REPLAY_BYTES and is_too_large(payload, self.exchange) else payload
        if not upstream.closed:
            upstream.write(data)
            if last and self.exchange.status == 0:
                self.asked = now = monotonic()
                upstream.await_head(self.head_deadline(now))

    def _connect(self, backend: BackendState) -> None:
        if self.exchange.uploading:
            self.asked = math.inf
            self.exchange.downstream.pause_reading()
        self.reused = False
        self._task = self._server.loop.create_task(self._connect_and_send(backend))

    async def _connect_and_send(self, backend: BackendState) -> None:
        try:
            upstream = await backend.connections.connect(self.exchange, self.timeouts.connect, self.timeouts.attempt)
        except ConnectError as error:
            self._task = None
            self.exchange.fail(error.outcome, str(error))
            return
        self._task = None
        now = monotonic()
        self.connect_s = now - self.started
        if upstream.closed:  # the connection closed before this task ran again
            upstream.connections.released()
            self.exchange.fail(UPSTREAM_RESET, "the backend closed the connection right after it was opened")
            return
        self.upstream = upstream
        exchange = self.exchange
        payload = self.payload
        if self._pool.backend_host or not exchange.head.host_field or exchange.head.rare.destination:
            payload = for_backend(exchange, payload, backend)
        if len(payload) > REPLAY_BYTES and is_too_large(payload, self.exchange):
            self.payload = b""
        if exchange.uploading:
            deadline = math.inf
        else:
            self.asked = min(self.asked, now)  # `asked` is infinite if the rest of the body arrived while we connected
            deadline = self.head_deadline(now)
        exchange.downstream.resume_reading()  # `send` may pause reading again
        upstream.send(exchange, payload, deadline)
        if exchange.downstream.behind:
            upstream.read_small_parts()

    @property
    def connecting(self) -> bool:
        return self._task is not None

    def will_resume(self) -> bool:
        """Whether this attempt has paused reading from the client, and will resume reading later."""
        if self._task is not None or self.queue is not None:
            return True
        upstream = self.upstream
        return upstream is not None and upstream.stalled and not upstream.closed

    # Slow sides.

    def backend_is_slow(self) -> None:
        self.exchange.downstream.pause_reading()
        if self.upstream is not None and self.exchange.status == 0:
            self.upstream.watch_until(self.head_deadline(monotonic()))

    def backend_caught_up(self) -> None:
        exchange = self.exchange
        exchange.downstream.resume_reading()
        if self.upstream is not None and exchange.status == 0 and exchange.uploading:
            self.upstream.watch_until(math.inf)

    def client_is_slow(self) -> None:
        self.slow_since = monotonic()
        if self.upstream is not None:
            self.upstream.pause_reading()

    def client_caught_up(self) -> None:
        """Resume reading from the backend, and start its time limits again."""
        if monotonic() - self.slow_since >= AWAY:
            self._client_was_away = True
        self.slow_since = 0.0
        upstream, tunnel = self.upstream, self.exchange.tunnel
        if upstream is not None:
            upstream.resume_reading()
            if tunnel is not None:
                tunnel.in_use()
            elif upstream.state == IN_BODY:
                upstream.watch_until(deadline_after(self.timeouts.body_idle))

    def client_is_away(self, now: float) -> bool:
        """Whether the backend may have given up because the client kept it waiting."""
        exchange = self.exchange
        return self._client_was_away or (exchange.uploading and exchange.downstream.silence(now) >= AWAY)

    # Ending.

    def answered(self, now: float) -> None:
        """Record how long the response head took, or 0 if it arrived before the end of the request."""
        self.first_byte_s = max(now - self.asked, 0.0)

    def accepted(self, now: float) -> None:
        """Record that the client gets this response, which began at the time `now`. No retry can follow."""
        self.answered(now)
        self.payload = b""
        if self.hedge is not None:
            self.hedge.answered(now)
        if self._stopwatch is not None:
            self._stopwatch.stop(COMPLETED, self.exchange.status, now)
            self._stopwatch = None

    def count_stream(self, status: int, answered_at: float) -> None:
        """Count the running attempt in the metrics of its backend. The backend is still judged at the end."""
        if self._active and self.backend is not None:
            self._is_counted = True
            self.backend.counters.count_stream(status, answered_at - self.started, answered_at)

    def responding(self) -> None:
        """Called when the backend sends the first bytes of a response. So the reused connection was not stale."""
        self.reused = False

    def lost(self) -> None:
        upstream, self.upstream = self.upstream, None
        if self.reused and upstream is not None:
            dropped = dropped_request(upstream, len(self.payload) or REPLAY_BYTES, self.started)
            self.failed = dropped and bool(self.payload) and self.repeatable
            self.reused = self.failed or not dropped

    def excuse(self) -> None:
        """Do not judge the backend by the end of this attempt."""
        self.excused = True

    def is_at(self, slots: "Collection[int]") -> bool:
        return self._active and self.backend is not None and self.backend.slot in slots

    def give_up(self) -> None:
        """Close the connection, or stop opening one, or leave the queue."""
        upstream = self.upstream
        if upstream is not None:
            self.upstream = None
            upstream.discard()
        if self._task is not None:
            self._task.cancel()
            self._task = None
        queue = self.queue
        if queue is not None:
            self._stop_waiting(monotonic())
            queue.leave(self.exchange)

    def forget(self) -> None:
        """Release the data that another attempt would need, because none follows."""
        if self.hedge is not None:
            self.hedge.stop()
        self.payload = b""
        self._failover = None
        self.resent = 0

    def complete(self, status: int, now: float, reuse: bool, whole: bool) -> None:
        """End the attempt after its whole response was passed on. `reuse` means that the backend's connection can be
        used again.

        `whole` means that the response arrived in one read at the time `now`, and that `accepted` was not called.
        Skipping `accepted` saves 8 % of the time per request in interpreted code.
        """
        upstream = self.upstream
        assert upstream is not None
        self.upstream = None
        if reuse:
            upstream.connections.give_back(upstream, now)
        else:
            upstream.discard()
        if whole:
            waited = now - self.asked
            self.first_byte_s = waited if waited > 0.0 else 0.0
            self.payload = b""
            if self.hedge is not None:
                self.hedge.answered(now)
        self.end(COMPLETED, status, now)
        if self._failover is not None:
            self.forget()

    def replace(self, status: int, now: float, *, reuse: bool) -> None:
        """Drop a response that began at the time `now`, because another attempt follows."""
        self.answered(now)
        upstream = self.upstream
        assert upstream is not None
        self.upstream = None
        if reuse:
            upstream.connections.give_back(upstream, now)
        else:
            upstream.discard()
        self.end(COMPLETED, status, now, hold=True)
        self.exchange.open_journal().end_attempt(self, COMPLETED, status)

    def end_tunnel(self, outcome: Outcome, now: float) -> None:
        """End the attempt after its tunnel has ended. The client decides how long a tunnel lasts, so the attempt's
        latency is only the time until the response 101.
        """
        upstream = self.upstream
        if upstream is not None:
            self.upstream = None
            upstream.finish_tunnel()
        self.started = now - self.first_byte_s
        self.end(outcome, 101, now)

    def end(self, outcome: Outcome, status: int, now: float, hold: bool = False) -> None:
        """End the attempt. `status` is the status of the backend's response, or 0 if there was none. A second call does
        nothing.

        With `hold`, the queue is not woken yet, because the next attempt of this exchange may need the freed capacity
        of the backend. Call `wake_queue` afterwards.
        """
        backend = self.backend
        if not self._active or backend is None:
            self.excused = False
            return
        self._active = False
        if hold and (self.failed or (outcome is STALE_CONNECTION and self.payload and self.repeatable)):
            self.keeps_place = True
        else:
            self._loads[backend.slot] -= 1
        pool = self._pool
        self.latency = latency = now - self.started
        if pool.counts_attempts:
            pool.strategy.finished(backend, outcome, latency, self.first_byte_s, now)
        if self._stopwatch is not None:
            self._stopwatch.stop(OVERTAKEN if self.excused else outcome, status, now)
            self._stopwatch = None
        counters: BackendCounters = backend.counters
        self.latency_cell = cell = bisect_left(BOUNDS, latency)
        if self._is_counted:
            self._is_counted = False
            counters.stream_ended()
        elif status or outcome is not OVERTAKEN:
            counters.codes[CODES_CELL[status]] += 1
            duration = counters.duration
            duration[cell] += 1
            duration[-1] += latency
        else:
            counters.count_overtaken()
        if status < 500 and outcome is COMPLETED:
            counters.succeeded_at = now
        else:
            self._count_unusual(counters, outcome, status, now)
        judge(
            self._server.reports,
            pool.state,
            backend,
            outcome,
            status,
            method=self.exchange.head.method,
            target=self.target,
            first_byte=self.first_byte_s,
            excused=self.excused,
            trial=self.trial,
            now=now,
        )
        self.excused = self.trial = False
        queue = pool.queue
        if queue is not None and queue.attempt_ended(self, outcome, status, now):
            if hold:
                self._held = queue
            else:
                queue.wake(now)

    def _count_unusual(self, counters: BackendCounters, outcome: Outcome, status: int, now: float) -> None:
        if outcome is COMPLETED and (self.client_is_away(now) or self.is_maintenance(status)):
            self.excused = True
        head_at = min(self.asked + self.first_byte_s, now)
        was_stale = self.keeps_place and outcome is STALE_CONNECTION
        counters.count_unusual(outcome, status, head_at, now, excused=self.excused or was_stale)

    def wake_queue(self, now: float) -> None:
        """Wake the queue after `end` was called with `hold`, so that waiting exchanges can use the freed capacity."""
        queue, self._held = self._held, None
        if queue is not None:
            queue.wake(now)
