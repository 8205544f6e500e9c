"""The queue of requests that wait because every backend of their pool is at its limit, or is paused by Retry-After.
The limit is `max_connections`, or the one that an overloaded pool has found (`balancing.overload`).

A pool has one queue for all workers. Each worker keeps its own requests in a `QueueOrder`, and publishes the first of
them on the `QueueBoard`. A "place" is the capacity of a backend for one request, and a "turn" is the start of one
waiting request. When a worker finds a free place, it checks which request is next. If that request is its own, the
worker starts it. Otherwise the worker wakes ("rings") the worker of that request. `queue_max` limits the length of the
queue in each worker, and `queue_timeout` limits the time in the queue (`QueueBounds`).

Invariant: a request in the queue has no place at a backend. It leaves the queue in one of three ways: it is served
(`wake`), it is refused (`wake`), or it ends (`leave`).

First attempts, retries and the sessions of each backend have separate sub-queues ("lanes"), because they wait for
different backends. A retry waits for a backend that has not failed in its request. A session waits only for its own
backend. If the first request of a lane cannot use the free backends, the turn goes to another lane.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from balancer.balancing.backend import BackendState
from balancer.balancing.queue.board import AWAY, END, NO_WORKER, Place, QueueBoard, vacancy_of
from balancer.balancing.queue.bounds import QueueBounds
from balancer.balancing.queue.order import ANY_CLIENT, LATE, QueueOrder, Ticket
from balancer.balancing.queue.patience import Patience
from balancer.clock import monotonic
from balancer.errors import CLIENT_GONE, EXCHANGE_TIMEOUT, POOL_FULL, POOL_RESTING, QUEUE_TIMEOUT, Outcome
from balancer.transport.scheduling.timers import Deadlines

if TYPE_CHECKING:
    from balancer.balancing.queue.tables import QueueTables
    from balancer.proxy.upstream.attempt import Attempt
    from balancer.proxy.upstream.dispatch import Dispatch
    from balancer.proxy.upstream.pool_plan import PoolPlan

# Seconds between two periodic checks of the queue. These checks are needed because two events wake no worker: a
# timeout, and the death of a worker that had requests in flight.
TICK: Final = 0.005
# Without `fair_by`, a worker may serve its own request before an older request of another worker, if the two arrived at
# most this many seconds apart. So workers in a busy pool seldom wait for each other.
SLACK: Final = 0.01
LEARNS: Final = 0.1  # the weight of a new attempt in the moving average of durations
# `_keeps_last_place` uses the next two values. PAUSE is the length of its pause, as a share of the usual time between
# two starts from the queue. MODEST_KEPT says how long the queue remembers a client with few requests, as a multiple of
# the usual duration of an attempt.
PAUSE: Final = 0.75
MODEST_KEPT: Final = 20.0
RETRIES: Final = "retries"  # the lane of retries; sessions use their backend as the lane, and other requests use None


class WaitQueue:
    """This worker's part of the queue of one pool. An operation costs O(workers + lanes), plus the choice of
    a backend.
    """

    __slots__ = (
        "_began",
        "_board",
        "_bounds",
        "_deadlines",
        "_declined",
        "_displaced",
        "_duration",
        "_offer",
        "_offered_at",
        "_order",
        "_patience",
        "_pool",
        "_ticking",
        "_vacancy",
        "_was_stalled",
        "seconds",
    )

    def __init__(self, pool: PoolPlan, deadlines: Deadlines, board: QueueBoard, bounds: QueueBounds) -> None:
        self._deadlines = deadlines
        self._board = board
        self._order: QueueOrder[Dispatch] = QueueOrder(partial(_due, board.tables, bounds.seconds))
        self._displaced: dict[Dispatch, None] = {}  # requests pushed out of the full queue; `wake` will refuse them
        self._patience = Patience()
        self._duration = 0.0  # the average duration of an attempt in seconds, or 0 if it is unknown
        self._began = 0.0  # the time when the queue of this worker stopped being empty
        self._vacancy = 0.0  # the hash of the backends that were free at the last check
        self._declined: set[object] = set()  # the groups whose first request could not use the free backends
        # When this worker first lets another worker take a free backend, it records the turn counter and the time.
        self._offer = -1
        self._offered_at = 0.0
        self._ticking = False
        self._was_stalled = False  # at the last check, all backends were silent behind a backlog
        self.configure(pool, bounds)

    def configure(self, pool: PoolPlan, bounds: QueueBounds) -> None:
        """Apply a new configuration. Its queue timeout also applies to waiting requests."""
        self._pool = pool
        self._bounds = bounds
        self.seconds = bounds.seconds
        self._order.rank_by(partial(_due, self._board.tables, bounds.seconds))

    def move_to(self, board: QueueBoard) -> None:
        """Use `board` from now on, because the workers or the backends have changed. Call `configure` afterwards."""
        self._board.publish((), 0, 0.0, 0.0)
        self._board = board
        self._publish(monotonic())

    # What waits.

    def __len__(self) -> int:
        """The number of requests that wait in this worker."""
        return len(self._order.tickets)

    @property
    def has_room(self) -> bool:
        return len(self) < self._bounds.most(has_windows=self._has_windows)

    @property
    def _has_windows(self) -> bool:
        return bool(self._pool.state.limiter.windows)

    def can_wait(self) -> bool:
        """Whether the queue has room, and a backend may become free before the queue timeout."""
        backoff_until = self._pool.state.backoff_until
        return self.has_room and (not backoff_until or backoff_until < monotonic() + self.seconds)

    def is_busy(self, now: float) -> bool:
        """Whether a request waits in any worker."""
        return len(self._order.tickets) > 0 or self._board.waiting_elsewhere(now) > 0

    def is_awaited(self, home: BackendState | None = None) -> bool:
        """Whether an earlier request may need the backend `home`. If `home` is None, any free backend counts."""
        if self._order.has_lane(home):
            return True
        board, now = self._board, monotonic()
        if not board.waiting_elsewhere(now):
            return False
        return board.rival(vacancy_of(self._pool.state.free()), board.turns(), now)[0] != NO_WORKER

    def longest_wait(self, now: float) -> float:
        """Return the seconds for which the oldest request of this worker has waited."""
        return self._order.longest_wait(now)

    def seconds_until_free(self, now: float) -> float:
        """Estimate the seconds until all waiting requests have left the queue. The result is at least the usual time
        between two starts from the queue.
        """
        between_turns = max(self._between_turns(now), now - max(self._began, self._board.last_turn()))
        waiting = len(self) + self._board.waiting_elsewhere(now)
        return max(min(waiting * between_turns, self.seconds), between_turns)

    def _usual_duration(self, now: float) -> float:
        return self._duration or self._board.duration_elsewhere(now)

    def _between_turns(self, now: float) -> float:
        return self._usual_duration(now) / max(self._pool.state.places, 1)

    # Joining and leaving.

    def join(
        self,
        request: Dispatch,
        now: float,
        *,
        lane: object = None,
        priority: int = 0,
        client: bytes | None = None,
        first_byte: float = 0.0,
    ) -> bool:
        """Let a request wait. `client` is its value of `fair_by`, and `first_byte` its timeout at a backend. If the
        queue is full, the request may push out another one. If it cannot, return False.
        """
        order, board = self._order, self._board
        cell = ANY_CLIENT if client is None else board.tables.client(self._pool.name, client)
        held_for = self._bounds.held_for(first_byte, has_windows=self._has_windows)
        ticket = Ticket(request, now, priority=priority, client=cell, lane=lane, held_for=held_for)
        if not self.has_room:
            displaced = order.displaced_by(ticket)
            if displaced is None:
                return False
            order.remove(displaced.request)
            self._displaced[displaced.request] = None  # refusing that request here could call `join` recursively
        if not order.tickets:
            self._began = now
        self._patience.joined(len(order.tickets), board.waiting_elsewhere(now), now)
        if cell != ANY_CLIENT and not order.line_length(ticket) and not self._is_being_served(cell, now):
            board.note_modest(now)
        self._pool.state.wake()
        order.add(ticket)
        self._publish(now)
        self._keep_ticking(now)  # check at once: a backend may have become free before other workers saw this request
        return True

    def leave(self, request: Dispatch) -> None:
        self._displaced.pop(request, None)
        ticket = self._order.remove(request)
        if ticket is None:
            return
        now = monotonic()
        self._note_loss(ticket, now, was_late=ticket.level == LATE)
        if not len(self):
            self._publish(now)

    def _note_loss(self, ticket: Ticket[Dispatch], now: float, *, was_late: bool) -> None:
        fresh_first = self._pool.state.limiter.serves_fresh_first
        self._patience.left(now - ticket.since, now, was_late=was_late, fresh_first=fresh_first)

    def attempt_ended(self, attempt: Attempt, outcome: Outcome, status: int, now: float) -> bool:
        """Update the queue's statistics after an attempt. Return whether the caller must call `wake`."""
        if 0 < status < 400:  # errors are often faster than real work
            seconds = attempt.latency
            self._duration += (seconds - self._duration) * LEARNS if self._duration else seconds
        if attempt.requester.journal is not None:  # a request that has waited has a journal
            if status:
                self._patience.answered()
            elif outcome is CLIENT_GONE or outcome is EXCHANGE_TIMEOUT:
                self.turn_wasted(attempt, now)
        return self.is_busy(now)

    def turn_wasted(self, attempt: Attempt, now: float) -> None:
        """Record that the client of `attempt` has given up before the response began."""
        started = attempt.requester.started
        self._patience.wasted(attempt.started - started, now - started, now)

    # Turns.

    def wake(self, now: float) -> None:
        """Start the waiting requests that are next in the queue. Then refuse the requests that have waited
        too long.
        """
        rival = self._serve(now)
        self._refuse(now)
        self._publish(now)
        if rival != NO_WORKER:
            self._board.tables.ring(rival)

    def _serve(self, now: float) -> int:
        """Start waiting requests of this worker at free backends. Return the worker to wake next, or NO_WORKER."""
        while True:
            self._declined.clear()
            free, turns = self._pool.state.free(), self._board.turns()
            self._vacancy = vacancy_of(free)
            rival, limit = self._board.rival(self._vacancy, turns, now) if free else (NO_WORKER, END)
            if rival == NO_WORKER:
                self._offer = -1
            elif self._offer != turns:
                self._offer, self._offered_at = turns, now
            elif now - self._offered_at >= AWAY:  # the two workers seem to have different lists of backends
                limit = END
            if not self._serve_one(free, turns, limit, now):
                # Wake the other worker only during the first TICK. Otherwise two workers that disagree would wake each
                # other forever.
                return rival if now - self._offered_at < TICK else NO_WORKER

    def _serve_one(self, free: list[BackendState], turns: int, limit: Place, now: float) -> bool:
        """Start the first request that can use a free backend. Skip requests that are behind `limit` in the queue."""
        board, pool = self._board, self._pool
        slack = SLACK if pool.fair_by is None else 0.0
        firsts = [each for each in self._firsts(now) if free or self._has_other_backends(each, now)]
        places = [board.place(each.level, each.rank - slack, each.since, turns) for each in firsts]
        for place, index in sorted([(place, index) for index, place in enumerate(places)]):
            ticket = firsts[index]
            if place > limit or self._keeps_last_place(ticket, free, now):
                break
            if self._start(ticket, now):
                return True
            if free:
                self._declined.add(ticket.group)
        if self._declined and vacancy_of(pool.state.free()) != self._vacancy:
            self._declined.clear()  # these requests could have used the backends, but another worker was faster
        return False

    def _start(self, ticket: Ticket[Dispatch], now: float) -> bool:
        if not ticket.request.start_from_queue(self._pool, now):
            return False
        self._order.remove(ticket.request)
        self._board.note_turn(ticket.level, now)
        if ticket.client != ANY_CLIENT:
            self._board.tables.note_turn(ticket.client, now)
        return True

    def _has_other_backends(self, ticket: Ticket[Dispatch], now: float) -> bool:
        """Whether a request may start although all backends in use are full: as a trial, at a backup, or at the
        drained backend of its session.
        """
        state, lane = self._pool.state, ticket.lane
        if state.trials or (isinstance(lane, BackendState) and not lane.eligible):
            return True
        has_failures = lane is RETRIES or not state.eligible
        return (has_failures or now >= ticket.since + self.seconds / 2) and state.has_free_reserve(exclude=())

    def _refuse(self, now: float) -> None:
        """Refuse the requests that were pushed out of the queue, or that cannot get a backend before their timeout."""
        while self._displaced:
            self._displaced.popitem()[0].got_no_backend(POOL_FULL, now)
        state, tickets = self._pool.state, self._order.tickets
        is_stalled = not state.eligible and state.may_have_backlog()
        if is_stalled and not self._was_stalled:
            self._refuse_impatient(now)
        self._was_stalled = is_stalled
        while tickets:
            ticket = self._order.next_to_expire(self.seconds)
            if (state.eligible or is_stalled) and ticket.expires_at(self.seconds) > max(now, state.backoff_until):
                break
            if isinstance(ticket.lane, BackendState) and self._start(ticket, now):
                continue  # the session has moved to another backend
            self._order.remove(ticket.request)
            reason = POOL_RESTING if state.backoff_until else QUEUE_TIMEOUT if state.eligible else state.explain(now)
            if reason is QUEUE_TIMEOUT:
                self._note_loss(ticket, now, was_late=False)
            ticket.request.got_no_backend(reason, now)

    def _refuse_impatient(self, now: float) -> None:
        """The pool has fallen silent. Only requests that a window holds back wait on, unless they have a fallback."""
        for ticket in list(self._order.tickets.values()):
            waits_on = ticket.held_for > 0 and not ticket.request.has_fallback()
            if not waits_on and self._order.remove(ticket.request) is not None:
                ticket.request.got_no_backend(self._pool.state.explain(now), now)

    def _firsts(self, now: float) -> list[Ticket[Dispatch]]:
        fresh_first = self._pool.state.limiter.serves_fresh_first
        late = self._patience.late(self._duration, now, fresh_first=fresh_first)
        return self._order.firsts(late, stale_before=self._patience.stale_before(self.seconds, now))

    def _publish(self, now: float) -> None:
        firsts, declined = self._firsts(now), self._declined
        if declined:
            firsts = [ticket for ticket in firsts if ticket.group not in declined]
        self._board.note_duration(self._duration)
        self._board.publish(firsts, len(self), self._vacancy if declined else 0.0, now)

    def _keep_ticking(self, when: float) -> None:
        if not self._ticking:
            self._ticking = True
            self._deadlines.at(when, self._tick)

    def _tick(self) -> None:
        self._ticking = False
        now = monotonic()
        self.wake(now)
        if len(self):
            self._keep_ticking(now + TICK)

    # Fair shares.

    def _is_being_served(self, client: int, now: float) -> bool:
        """Whether the last request of a client is probably still in flight."""
        return now - self._board.tables.last_turn(client) < self._usual_duration(now)

    def _keeps_last_place(self, ticket: Ticket[Dispatch], free: list[BackendState], now: float) -> bool:
        """Whether to delay a request that would fill the pool, because its client already has a request in flight.

        Suppose that one client fills the whole pool at once, with requests of equal duration. These requests then
        always end together, and other clients must wait for up to one request duration. The short pause spreads the
        ends of the requests evenly over time.
        """
        if ticket.client == ANY_CLIENT or len(free) != 1 or self._pool.state.places < 2:
            return False
        board, pause = self._board, self._between_turns(now) * PAUSE
        if pause < TICK or now >= board.last_turn() + pause or not self._is_being_served(ticket.client, now):
            return False
        newest = next(reversed(self._order.tickets.values()))
        if newest.since + self.seconds <= board.last_turn() + pause + TICK:  # all requests would time out in the pause
            return False
        has_modest_clients = now - board.last_modest() < MODEST_KEPT * self._usual_duration(now)
        return has_modest_clients and self._pool.state.is_nearly_full(free[0])


def _due(tables: QueueTables, queue_timeout: float, client: int) -> float:
    """Return the lowest rank that a request of `client` can get: the time when the client was last served, plus a
    delay. All workers must use the same delay.
    """
    turn = tables.last_turn(client)
    return turn + queue_timeout / 2 if turn else 0.0
