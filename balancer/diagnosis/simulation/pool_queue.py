"""The simulated queue of a pool. Requests of all workers wait in it while all backends are full.

`QueueOrder` and `Patience` decide the order, as in `balancer.proxy.upstream.wait_queue`. The workers of the daemon
agree on one order, so the simulated workers simply share one queue object.

Invariant: a request in the queue has no attempt under way.
"""

from typing import TYPE_CHECKING

from balancer.balancing.backend import BackendState
from balancer.balancing.queue.bounds import QueueBounds
from balancer.balancing.queue.order import LATE, QueueOrder, Ticket
from balancer.balancing.queue.patience import Patience
from balancer.config import model
from balancer.diagnosis.simulation.timeline import Ticker, Timeline
from balancer.errors import CLIENT_GONE, Outcome
from balancer.proxy.upstream.wait_queue import LEARNS, TICK

if TYPE_CHECKING:
    from balancer.diagnosis.simulation.exchange import Attempt, Exchange


class PoolQueue:
    """`seconds` is the pool's `queue_timeout`. If no backend can have a limit, the queue's capacity is 0."""

    __slots__ = ("_bounds", "_duration", "_order", "_parts", "_patience", "_ticker", "_timeline", "seconds")

    def __init__(self, pool: model.Pool, workers: int, timeline: Timeline) -> None:
        self._bounds = QueueBounds(pool)
        self.seconds = self._bounds.seconds
        self._parts = workers if self.seconds and (pool.can_be_full or pool.limits_itself) else 0
        self._timeline = timeline
        self._ticker = Ticker(timeline, TICK, self._tick)
        self._order: QueueOrder[Exchange] = QueueOrder(lambda _client: 0.0)
        self._patience = Patience()
        self._duration = 0.0  # the usual duration of an attempt in seconds

    def __len__(self) -> int:
        return len(self._order.tickets)

    def can_wait(self) -> bool:
        oldest = next(iter(self._order.tickets), None)
        has_windows = oldest is not None and bool(oldest.worker.state.limiter.windows)
        return len(self) < self._parts * self._bounds.most(has_windows=has_windows)

    def is_busy(self, now: float) -> bool:
        return bool(self._order.tickets)

    def is_awaited(self, home: BackendState | None = None) -> bool:
        return self._order.has_lane(home)

    def longest_wait(self, now: float) -> float:
        return self._order.longest_wait(now)

    def join(self, exchange: Exchange, lane: object) -> bool:
        """Let a request wait. If the queue is full, the request may push out a late request. If it cannot, return
        False.
        """
        worker = exchange.worker
        has_windows = bool(worker.state.limiter.windows)
        held_for = self._bounds.held_for(worker.machine.timeouts.first_byte, has_windows=has_windows)
        ticket = Ticket(exchange, self._timeline.now, lane=lane, held_for=held_for)
        if not self.can_wait():
            displaced = self._order.displaced_by(ticket)
            if displaced is None:
                return False
            self._refuse(displaced.request, full=True)
        self._patience.joined(len(self), 0, self._timeline.now)
        self._order.add(ticket)
        self._ticker.wake()
        return True

    def leave(self, exchange: Exchange) -> None:
        ticket = self._order.remove(exchange)
        if ticket is not None:
            self._note_loss(ticket, was_late=ticket.level == LATE)

    def _note_loss(self, ticket: Ticket[Exchange], *, was_late: bool) -> None:
        now = self._timeline.now
        fresh_first = ticket.request.worker.state.limiter.serves_fresh_first
        self._patience.left(now - ticket.since, now, was_late=was_late, fresh_first=fresh_first)

    def attempt_ended(self, attempt: Attempt, outcome: Outcome, status: int, now: float) -> None:
        if 0 < status < 400:
            seconds = now - attempt.started
            self._duration += (seconds - self._duration) * LEARNS if self._duration else seconds
        arrived = attempt.request.time
        if attempt.started > arrived and status:
            self._patience.answered()
        elif outcome is CLIENT_GONE:
            self._patience.wasted(attempt.started - arrived, now - arrived, now)

    def wake(self) -> None:
        """Send requests from the queue to backends, as long as a backend is free."""
        while self._order.tickets and self._serve_one():
            pass

    def _serve_one(self) -> bool:
        now = self._timeline.now
        fresh_first = next(iter(self._order.tickets)).worker.state.limiter.serves_fresh_first
        late = self._patience.late(self._duration, now, fresh_first=fresh_first)
        firsts = self._order.firsts(late, stale_before=self._patience.stale_before(self.seconds, now))
        blocked: set[object] = set()
        for ticket in sorted(firsts, key=lambda ticket: (-ticket.level, ticket.rank)):
            if ticket.lane in blocked:
                continue
            if ticket.request.start_from_queue(self._timeline.now):
                self._order.remove(ticket.request)
                return True
            # Another worker may still have the previous limit. In the daemon, it waits for this request too.
            if ticket.request.worker.state.limiter.limit:
                blocked.add(ticket.lane)
        return False

    def _tick(self, now: float) -> bool:
        self.wake()
        while self._order.tickets:
            ticket = self._order.next_to_expire(self.seconds)
            state = ticket.request.worker.state
            full = bool(state.eligible)
            waits_on = ticket.held_for > 0 and not ticket.request.has_fallback()
            if (full or (waits_on and state.may_have_backlog())) and now < ticket.expires_at(self.seconds):
                return True
            if full:
                self._note_loss(ticket, was_late=False)
            self._refuse(ticket.request, full=full)
        return False

    def _refuse(self, exchange: Exchange, *, full: bool) -> None:
        self._order.remove(exchange)
        exchange.refuse(full=full)
