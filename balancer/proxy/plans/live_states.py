"""Keeps what a reload must not reset: the supervisor's standings, the retry budgets, the queues, and the pauses after
Retry-After.

Standings are stored by slot, and everything else by pool name. When a new generation of the configuration is committed,
its plans get this state.
"""

import mmap
from collections.abc import Iterable, Mapping

import msgspec

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.overload.board import AWAY
from balancer.balancing.queue.board import QueueBoard
from balancer.balancing.queue.bounds import QueueBounds
from balancer.balancing.queue.tables import QueueTables, size_of
from balancer.clock import monotonic
from balancer.config import model
from balancer.health.retry_budget import RetryBudget
from balancer.health.standing import SESSION_GRACE, HealthState, Standing
from balancer.proxy.plans.snapshot import Snapshot
from balancer.proxy.upstream.backoffs import Backoffs
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.proxy.upstream.session_codes import share_sessions
from balancer.proxy.upstream.wait_queue import WaitQueue
from balancer.transport.scheduling.timers import Deadlines


def private_tables(columns: int) -> QueueTables:
    """Return tables that no other worker reads. Their unused parts need no physical memory."""
    return QueueTables(memoryview(mmap.mmap(-1, size_of(1, columns))), rows=1, columns=columns, own=0)


def _with_new_names[T](by_pool: Mapping[str, T], names: Mapping[str, str]) -> dict[str, T]:
    removed = {name: each for name, each in by_pool.items() if name not in names}
    return removed | {names[name]: each for name, each in by_pool.items() if name in names}


class LiveStates:
    def __init__(self, tokens: LoadTable, deadlines: Deadlines, tables: QueueTables | None = None) -> None:
        """`tokens` is the table of retry tokens that all workers share, by slot. Without `tables`, queues and
        Retry-After pauses are local to this worker.
        """
        self._tables = tables or private_tables(len(tokens.own))
        self._backoffs = Backoffs(self._tables, deadlines)
        self._tokens = tokens
        self._deadlines = deadlines
        self._standings: dict[int, Standing] = {}
        self._unapplied: set[int] = set()  # the slots of `store_standings`
        self._workers: object = None  # what budgets, limits and queues know about the workers
        self._superseded: set[int] = set()
        self._down: frozenset[str] = frozenset()
        self._budgets: dict[str, tuple[int, RetryBudget]] = {}  # by pool, with the column in the table of tokens
        self._ticking: set[str] = set()  # the pools whose budgets are not at rest
        self._queues: dict[str, WaitQueue] = {}
        self._plans: dict[str, PoolPlan] = {}
        self.settings: dict[str, model.Pool] = {}
        self._backends: dict[int, BackendState] = {}

    def rebind(self, snapshot: Snapshot) -> None:
        """Attach the state to `snapshot`, which is about to serve. O(backends)."""
        names = {plan.state: name for name, plan in snapshot.pools.items()}
        renamed = {name: names[plan.state] for name, plan in self._plans.items() if plan.state in names}
        for name, plan in self._plans.items():
            if plan.state.down and name not in renamed:
                self._reopen(plan, self.settings[name])
        self._budgets = _with_new_names(self._budgets, renamed)
        self._queues = _with_new_names(self._queues, renamed)
        self._plans = dict(snapshot.pools)
        self._backends = {backend.slot: backend for backend in snapshot.backends.values()}
        self._standings = {slot: each for slot, each in self._standings.items() if slot in self._backends}
        self.settings = {pool.name: pool for pool in snapshot.config.pools}
        workers = snapshot.config.workers, tuple(self._tables.others)
        kept = snapshot.kept if workers == self._workers else frozenset()
        self._workers = workers
        for pool in snapshot.config.pools:
            if pool.name not in kept:
                self._attach(pool, snapshot.config.workers)
        self._budgets = {name: each for name, each in self._budgets.items() if name in self._plans}
        self._queues = {name: each for name, each in self._queues.items() if name in self._plans or len(each)}
        for name, plan in self._plans.items():
            plan.state.set_down(name in self._down, monotonic())
        due = (slot for slot in self._standings if slot in self._unapplied or self._backends[slot].pool not in kept)
        self._apply([self._standings[slot] for slot in due], again=True)
        self._unapplied.clear()
        share_sessions([plan.affinity.codes for plan in self._plans.values() if plan.affinity is not None])
        self._backoffs.rebind(self._plans)
        self.look_again()  # there may be free backends now, or the queue may no longer be allowed

    def _reopen(self, removed: PoolPlan, settings: model.Pool) -> None:
        """Let requests that await the restart of a removed pool try its backends, which no check will bring back."""
        if settings.health_check is not None and settings.health_check.role is not None:
            return  # a backend that accepts connections may still have the wrong role
        for backend in removed.state.backends:
            last = self._standings.get(backend.slot)
            if last is not None and (last.fails_checks or last.doubtful) and not last.drained:
                backend.apply(Standing(backend.slot, HealthState.LAST_RESORT, backend.weight))
        removed.state.rebuild()

    def update_pools(self, part: Snapshot, removed: Iterable[BackendState]) -> None:
        """Like `rebind`, for pools that keep their plans and have other backends. O(their backends)."""
        for backend in removed:
            del self._backends[backend.slot]
            self._standings.pop(backend.slot, None)
            self._hold_sessions(backend)
        backends = {backend.slot: backend for backend in part.backends.values()}
        self._backends |= backends
        for pool in part.config.pools:
            self.settings[pool.name] = pool
            self._attach(pool, part.config.workers)
        self._apply([self._standings[slot] for slot in backends if slot in self._standings], again=True)
        for name, plan in part.pools.items():
            self._backoffs.update_pool(plan)
            if (queue := self._queues.get(name)) is not None and len(queue):
                queue.wake(monotonic())

    def _hold_sessions(self, removed: BackendState) -> None:
        """A source also removes a backend that only restarts. One that was drained or terminating has left for good."""
        sticky = self.settings[removed.pool].sticky
        had_sessions = removed.eligible or removed.is_in_grace() or removed.pins_sessions
        if sticky is not None and sticky.has_codes and had_sessions:
            state = self._plans[removed.pool].state
            placeholder = state.begin_absence(removed)
            self._deadlines.at(monotonic() + SESSION_GRACE, state.end_absence, placeholder)

    def _attach(self, pool: model.Pool, workers: int) -> None:
        plan = self._plans[pool.name]
        plan.state.set_sticky(pool.sticky is not None)
        plan.state.set_ordered_backups(pool.ordered_backups)
        plan.state.limiter.configure(pool, self._tables, plan.state.backends, monotonic())
        if plan.state.is_limited:
            plan.state.apply_limits()
        plan.attach(self._budget(pool, plan, workers), self._queue(pool, plan), self._backoffs)

    def limit_changed(self, plan: PoolPlan) -> None:
        """Give an overloaded pool its queue, or take it away. A queue costs each request time, even if it is empty."""
        plan.attach(plan.policy.budget, self._queue(self.settings[plan.name], plan), self._backoffs)

    def look_again(self) -> None:
        """Apply new Retry-After pauses, and start the queued requests that are next. Called when another worker wakes
        this worker. O(queues).
        """
        self._backoffs.look()
        now = monotonic()
        for queue in self._queues.values():
            if len(queue):
                queue.wake(now)

    def limits_elsewhere(self, now: float) -> bool:
        return now < self._tables.last_limit() + AWAY

    def queue_length(self, pool: str) -> int:
        """Return the number of requests that wait in this worker."""
        return len(self._queues.get(pool, ()))

    def _budget(self, pool: model.Pool, plan: PoolPlan, workers: int) -> RetryBudget | None:
        if pool.retry is None or not plan.state.backends:
            self._budgets.pop(pool.name, None)  # its column may go to another pool
            return None
        column = plan.state.backends[0].slot  # no other pool uses this column
        share, reserve = pool.retry.budget, pool.retry.budget_min / workers
        known = self._budgets.get(pool.name)
        if known is not None and known[0] == column:
            known[1].tick(monotonic())  # the new reserve must not apply to the time since the last tick
            known[1].configure(share=share, reserve=reserve)
            return known[1]
        now = monotonic()
        budget = RetryBudget(self._tokens, column, share=share, reserve=reserve, now=now)
        if known is not None:  # the pool's tokens move to another column, because its first backend changed
            known[1].tick(now)
            own = self._tokens.own
            own[column], own[known[0]] = own[known[0]], 0
        self._budgets[pool.name] = (column, budget)
        return budget

    def _queue(self, pool: model.Pool, plan: PoolPlan) -> WaitQueue | None:
        queue = self._queues.get(pool.name)
        if queue is not None:
            queue.move_to(self._board(plan))
            queue.configure(plan, QueueBounds(pool))
        if pool.queue_timeout is None or not (pool.can_be_full or plan.state.is_limited):
            return None  # requests that still wait are forwarded or answered when the generation is committed
        if queue is None:
            queue = WaitQueue(plan, self._deadlines, self._board(plan), QueueBounds(pool))
            self._queues[pool.name] = queue
        return queue

    def _board(self, plan: PoolPlan) -> QueueBoard:
        """Return the board of a pool. The slot of the pool's first backend identifies the board, because that slot is
        unique.
        """
        backends = plan.state.backends
        return QueueBoard(self._tables, backends[0].slot) if backends else QueueBoard(private_tables(1), 0)

    def store_standings(self, changes: Iterable[Standing]) -> None:
        """Let the next commit apply `changes` before it wakes the queues. Only `apply_standings` offers trials."""
        for one in changes:
            self._standings[one.slot] = msgspec.structs.replace(one, trial=False)
            self._unapplied.add(one.slot)

    def take_superseded(self, changes: Iterable[Standing]) -> list[int]:
        """Return the slots of the standbys that were not `superseded` before these changes."""
        slots = []
        for each in changes:
            if not each.superseded:
                self._superseded.discard(each.slot)
            elif each.slot not in self._superseded:
                self._superseded.add(each.slot)
                slots.append(each.slot)
        return slots

    def apply_standings(self, changes: Iterable[Standing], down: Iterable[str]) -> None:
        """Apply the supervisor's decisions about backends. `down` names all pools that are down.

        A standing may arrive before the configuration that adds its backend. Such a standing is stored, and `rebind`
        applies it later.
        """
        changes = list(changes)
        self._standings.update((standing.slot, standing) for standing in changes)
        before, self._down = self._down, frozenset(down)
        for name in before ^ self._down:
            if name in self._plans:
                self._plans[name].state.set_down(name in self._down, monotonic())
        self._apply(changes)

    def failed_elsewhere(self, failures: Iterable[tuple[int, int]]) -> None:
        """Record that other workers have seen these failures, each with a slot and a `url_id`."""
        now = monotonic()
        for slot, _url in failures:
            backend = self._backends.get(slot)
            if backend is not None:
                state = self._plans[backend.pool].state
                state.recent_failures.add(backend, now)

    def _apply(self, changes: Iterable[Standing], *, again: bool = False) -> None:
        """Apply standings to the backends. `again` means that earlier decisions are applied to a new generation."""
        touched: dict[str, None] = {}
        for standing in list(changes):
            backend = self._backends.get(standing.slot)
            if backend is None:
                continue
            state = self._plans[backend.pool].state
            if backend.fails_checks and backend.unanswered:  # its recovery ends a hang
                state.wake()
            if backend.apply(standing):
                touched[backend.pool] = None
            if standing.trial:
                state.offer_trial(backend, monotonic(), standing.trial_patience)
                # A reload applies standings again, but the trial request must not be offered twice.
                self._standings[standing.slot] = msgspec.structs.replace(standing, trial=False)
            elif not again:
                state.withdraw_trial(backend)
        now = monotonic()
        for name in touched:
            plan = self._plans[name]
            plan.state.rebuild()
            if plan.queue is not None and len(plan.queue):
                plan.queue.wake(now)

    def each_second(self, now: float, active: Iterable[str]) -> None:
        """Add the tokens of this second to the retry budgets, and apply Retry-After pauses whose wake-up signal was
        lost. The budgets of `active` pools tick until they are at rest, because other workers read their cells.
        """
        self._backoffs.look()
        due = self._ticking.union(active)
        self._ticking = set()
        for name in due:
            if name in self._budgets:
                budget = self._budgets[name][1]
                budget.tick(now)
                if not budget.is_at_rest():
                    self._ticking.add(name)
