"""The laws for the requests of a worker. After every step, the simulation compares the worker with its connections, its
messages from the supervisor and its queue.

- `eligible`: a worker picks only eligible backends of its generation, so never a drained one, and an ejected one only
  in panic. There are exceptions for the request of a trial, for a request that is sent again because its old connection
  was closed, and for backups after failures.
- `limit`: no pick raises a backend above its `max_connections`, even if two workers pick at the same moment.
- `conservation`: the cells in shared memory equal the numbers of requests at the backends. The row of a killed worker
  keeps its values until the supervisor clears it.
- `whereabouts`: each request without an answer is in the queue, in flight, or awaits a restart. One that was pushed out
  of a full queue is refused at the next tick.
- `order`: requests leave the queue in the order of their arrival, and no later request is served first. But a retry
  does not delay a first attempt that can use a backend at which the retry has failed. And a request that is late (see
  `balancing.queue.patience`) delays no other.
- `exits`: a request leaves the queue because it is served, its time in the queue or the timeout of its route has
  passed, its client is gone, or no backend is eligible any more.
- `patience`: no request waits longer than `queue_timeout` and a tick, or longer than a tick while no backend is
  eligible.
- `idleness`: no request waits longer than a tick while it could use a free backend, and none is refused while there is
  room.
- `trial`: if a trial is older than its patience, and its backend has room, the next request that begins is the trial.
  Only a request that can be repeated is a trial without a patience.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

from balancer.balancing.backend import BackendState
from balancer.config.model import ResolvedBackend
from balancer.daemon.workers.shared_memory import Area
from balancer.health.standing import Standing
from balancer.proxy.upstream import wait_queue
from balancer.proxy.upstream.dispatch import AWAITING_RESTART

if TYPE_CHECKING:
    from balancer.proxy.downstream.downstream import Downstream
    from balancer.proxy.exchange.exchange import Exchange
    from tests.simulation.wires import Client
    from tests.simulation.worker import SimulatedWorker

TICK = wait_queue.TICK + 0.002  # seconds; the loop rounds its timers
CANCELLED = 499
ROUTE_TIMEOUT = 1.5  # seconds for a whole exchange


class RequestLaws:
    """The laws of one worker."""

    def __init__(self, worker: SimulatedWorker) -> None:
        self._worker = worker
        self._world = worker.world
        self._cells = self._world.memory.row(Area.IN_FLIGHT, worker.number)[: self._world.columns]
        self._displaced: dict[object, float] = {}  # attempts, with the time
        self._line: list[Exchange] = []  # the queue after the last step
        self._whose: dict[
            Exchange, Client
        ] = {}  # the clients of `_line`, because the exchanges later serve other clients
        self._retries: set[Exchange] = set()  # the retries in `_line`
        self._held_up = False  # whether a retry that has just left the queue delayed other requests
        self._free_since: float | None = None
        self._nobody_since: float | None = None
        self._planned_at = 0.0
        self._trial_at = 0.0  # when the worker got its latest trial
        # What happened in this step:
        self._newcomer: Client | None = None
        self._served = False  # whether a first attempt began
        self._resent: tuple[int, int] | None = None  # the slot that may get a request again, and its count before that
        self._tried_out = False

    @property
    def waiting(self) -> bool:
        """Whether requests wait, so that time alone may break a law."""
        return bool(self._line)

    # ---- what happens

    def arrives(self, client: Client) -> None:
        """Called when a client sends a request."""
        self._newcomer = client
        client.joined_at = None
        client.status = 0

    def answered(self, client: Client, status: int) -> None:
        """Called when a client has received its answer."""
        client.status = status
        self._world.tell(f"    worker {self._worker.number} answers {status}")
        self._world.happened[f"status {status}"] += 1

    def another_plan(self) -> None:
        """Called when the worker begins to use another generation."""
        self._planned_at = self._world.now

    def to_try_out(self) -> None:
        """Called when the worker gets a trial."""
        self._trial_at = self._world.now

    def may_resend(self, slot: int) -> None:
        """Called when a connection closes at the moment when it gets a request."""
        self._resent = slot, self._world.memory.total(Area.IN_FLIGHT, slot)

    def picked(self, backend: BackendState) -> None:
        """Check the laws `eligible` and `limit`."""
        worker, world, slot = self._worker, self._world, backend.slot
        world.tell(f"    worker {worker.number} sends a request to {backend.name}")
        held = worker.held.get(slot)
        most = worker.ports.get(backend.address.port)
        before = 0
        if self._resent is not None and self._resent[0] == slot:
            before, self._resent = self._resent[1], None
            world.happened["sent again"] += 1
        elif most is None:
            world.broken(f"worker {worker.number} picks {backend.name}, which is removed")
        elif held is not None and held.reserve and held.weight > 0 and self._may_stand_in(backend):
            world.happened["backup stood in"] += 1
        elif held is None or not held.eligible or held.weight <= 0:
            if slot not in worker.trials:
                world.broken(f"worker {worker.number} picks {backend.name}, which is not eligible: {held}")
            if held is not None and held.trial_patience is None and not self._is_repeatable(backend):
                world.broken(f"an early trial of {backend.name} cannot be repeated")
            worker.trials.discard(slot)
            self._tried_out = True
            world.happened["trial"] += 1
        elif slot in worker.trials:
            self._tried_out = True  # the request may be the trial, or panic is the reason for the pick
        if most and held is not None:
            self._look_at_limit(backend, max(before, most))

    def _may_stand_in(self, backend: BackendState) -> bool:
        """Whether a backup may serve: a request has failed or waited elsewhere."""
        return bool(self._line) or self._is_retry(backend)

    def _is_retry(self, backend: BackendState) -> bool:
        """Whether a request at this backend has failed elsewhere before."""
        attempts = [client.protocol.exchange.attempt for client in self._worker.clients if client.protocol.exchange]
        return any(attempt.backend is backend and attempt.number > 1 for attempt in attempts)

    def _is_repeatable(self, backend: BackendState) -> bool:
        """Whether the latest request at this backend can be repeated."""
        attempts = [client.protocol.exchange.attempt for client in self._worker.clients if client.protocol.exchange]
        here = sorted((each for each in attempts if each.backend is backend), key=lambda each: each.started)
        return all(attempt.requester.is_repeatable() for attempt in here[-1:])

    def _look_at_limit(self, backend: BackendState, allowed: int) -> None:
        world = self._world
        total = world.memory.total(Area.IN_FLIGHT, backend.slot)
        # During a reload, the other worker may pick at the same moment, with the limit of another generation.
        limits = {each.ports.get(backend.address.port) for each in world.workers if each is not None and each.ready}
        if total > allowed and not (world.racing and len(limits) > 1):
            world.broken(f"{total} are in flight at {backend.name}, {allowed} may be")

    # ---- after every step

    def look(self) -> None:
        """Check all other laws."""
        worker, world = self._worker, self._world
        self._resent = None
        cells = self._cells.tolist()
        if cells != worker.open:
            world.broken(f"worker {worker.number} counts {cells} in flight, there are {worker.open}")
        if not worker.loop.alive or worker.plan is None:
            return
        # The newest generation may have no queue. A retry of an older generation can still join it until the next tick.
        line = worker.server.live._queues.get("p")
        here = sorted_by_arrival(line) if line else []
        displaced = () if line is None else line._displaced
        self._displaced = {each: self._displaced.get(each, world.now) for each in displaced}
        if any(world.now > since + TICK for since in self._displaced.values()):
            world.broken("somebody who was pushed out has no answer")
        if here or self._line:
            self._look_at_line(here)
        if self._newcomer is not None:
            self._look_at_newcomer(self._newcomer, here, worker.server.snapshot.pools["p"].queue is None)
            self._newcomer = None
        if self._served and not self._tried_out:
            self._look_at_trials()
        self._served = self._tried_out = False
        paused = sum(map(_awaits_restart, worker.clients))
        if len(worker.clients) != len(here) + len(self._displaced) + paused + sum(cells):
            world.broken(f"of {len(worker.clients)} requests {len(here)} wait and {sum(cells)} are in flight")
        self._line = here
        self._whose = {exchange: _client(exchange) for exchange in here}
        self._retries = {
            each for each in here if line and line._order.tickets[each.dispatch].lane is wait_queue.RETRIES
        }

    def _look_at_line(self, here: list[Exchange]) -> None:
        if here != self._line:
            self._look_at_changes(here)
        if not here:
            self._free_since = self._nobody_since = None
            return
        first = _client(here[0])  # the client that has waited longest
        if self._world.now > max(self._due(first), self._planned_at) + TICK:
            self._world.broken(f"somebody waits since {first.joined_at:.3f} s")
        self._free_since = self._lasts(
            self._free_for(here), self._free_since, "somebody waits although a backend is free"
        )
        self._nobody_since = self._lasts(not self._anybody(), self._nobody_since, "somebody waits for nobody")

    def _lasts(self, holds: bool, since: float | None, law: str) -> float | None:
        """`holds` may be true for at most a tick. Return the time since which it is true, or None."""
        if not holds:
            return None
        if since is not None and self._world.now > since + TICK:
            self._world.broken(law)
        return self._world.now if since is None else since

    def _look_at_changes(self, here: list[Exchange]) -> None:
        """Compare the queue with the queue after the last step."""
        still = set(here)
        kept = [exchange for exchange in self._line if exchange in still]
        if here[: len(kept)] != kept:
            self._world.broken("who waits has changed places")
        for exchange in here[len(kept) :]:
            self._world.happened["waits"] += 1
            _client(exchange).joined_at = self._world.now
        overtaken: list[Exchange] = []
        gone = [exchange for exchange in self._line if exchange not in still and not self._whose[exchange].busy]
        self._held_up = not self._retries.isdisjoint(gone)
        if self._held_up:
            self._free_since = None
        for exchange in self._line:
            client = self._whose[exchange]
            if exchange not in still:
                self._look_at_exit(exchange, client, overtaken)
                continue
            overtaken.append(exchange)
            if client.lost:
                self._world.broken("somebody waits whose client is gone")

    def _look_at_exit(self, exchange: Exchange, client: Client, overtaken: list[Exchange]) -> None:
        if client.busy and exchange.dispatch in self._displaced:
            return
        if _awaits_restart(client) and not self._anybody():
            self._world.happened["waited for nobody"] += 1
        elif client.busy:
            self._look_at_turn(exchange, overtaken)
        elif client.status == CANCELLED:
            self._world.happened["cancelled in line"] += 1
        elif client.status == 504 and self._world.now >= client.asked_at + ROUTE_TIMEOUT:
            self._world.happened["route timeout in line"] += 1
        elif client.status != 503:
            self._world.broken(f"somebody who waited is answered {client.status} at once")
        elif not self._anybody():
            self._world.happened["waited for nobody"] += 1
        else:
            self._world.happened["queue timeout"] += 1
            if self._world.now < self._due(client) - 1e-9:
                self._world.broken(f"somebody is sent away who waited only since {client.joined_at:.3f} s")

    def _look_at_turn(self, exchange: Exchange, overtaken: list[Exchange]) -> None:
        attempt = exchange.attempt
        tickets = self._worker.server.live._queues["p"]._order.tickets
        overtaken = [other for other in overtaken if tickets[other.dispatch].level != wait_queue.LATE]
        first_retries = [other for other in overtaken if _failed_at(other)][:1]
        if exchange in self._retries:  # a request that is resent after a stale connection has failed nowhere
            self._world.happened["turn of a retry"] += 1
            if attempt.backend.reserve or attempt.backend in self._unreliable():  # first attempts do not wait for it
                overtaken = list(filter(_failed_at, overtaken))
        else:
            self._world.happened["turn"] += 1
            self._served = True
            overtaken = [other for other in overtaken if not _failed_at(other)]
            if not self._held_up:
                avoided = self._unreliable()
                overtaken += [other for other in first_retries if attempt.backend not in _failed_at(other) | avoided]
        if overtaken and not attempt.account.trial:
            self._world.broken("somebody is served before who came earlier")

    def _look_at_newcomer(self, client: Client, here: list[Exchange], no_line: bool) -> None:
        """Check a request that arrived in this step. It was served or refused, or it waits."""
        if _awaits_restart(client):
            if self._anybody():
                self._world.broken("somebody awaits a restart although a backend is eligible")
        elif client.busy:
            if client.joined_at is None and self._line and self._line[-1] in here and not no_line:
                self._world.broken("somebody who came later is served first")
            self._served = self._served or client.joined_at is None
        elif client.status == 503 and self._anybody():
            assert self._worker.plan is not None
            [pool] = self._worker.plan.config.pools
            self._world.happened["turned away"] += 1
            if self._free() if no_line else len(self._line) < pool.queue_max:
                self._world.broken("somebody is turned away although there is room")

    def _look_at_trials(self) -> None:
        """Called when requests have begun in this step, and none of them is a trial."""
        if not self._worker.trials:
            return
        for backend, held in self._members():
            is_due = held.trial_patience is not None and self._world.now > self._trial_at + held.trial_patience
            if is_due and backend.slot in self._worker.trials and not held.eligible and self._has_room(backend):
                self._world.broken(f"{backend.name} is not tried out although requests come")

    # ---- what the worker may know

    def _due(self, client: Client) -> float:
        """Return the time at which `queue_timeout` of a client has passed."""
        assert self._worker.plan is not None
        assert client.joined_at is not None
        [pool] = self._worker.plan.config.pools
        return client.joined_at + (pool.queue_timeout or 0.0)

    def _anybody(self) -> bool:
        """Whether a backend is eligible."""
        return any(held.eligible and held.weight > 0 for _, held in self._members())

    def _free(self) -> bool:
        """Whether an eligible backend has room."""
        return any(held.eligible and held.weight > 0 and self._has_room(backend) for backend, held in self._members())

    def _free_for(self, here: list[Exchange]) -> bool:
        """Whether the first request in the queue could use a free backend. It may wait if only failing
        ones are free.
        """
        members = [(one, held) for one, held in self._members() if held.eligible and held.weight > 0]
        free = {one.slot for one, held in members if self._has_room(one)}
        tried = {each.slot for each in _failed_at(here[0])} if here and all(map(_failed_at, here)) else set()
        return len(free) == len(members) > 0 or not free <= tried | {each.slot for each in self._unreliable()}

    def _unreliable(self) -> set[BackendState]:
        """Return the backends that a request may avoid by waiting."""
        state = self._worker.server.snapshot.pools["p"].state
        return state.recent_failures.failing(self._world.now) | state.doubtful

    def _has_room(self, backend: ResolvedBackend) -> bool:
        most = backend.max_connections
        return most is None or self._world.memory.total(Area.IN_FLIGHT, backend.slot) < most

    def _members(self) -> Iterator[tuple[ResolvedBackend, Standing]]:
        """Yield the backends of the worker's generation, with the standings that the worker has received."""
        assert self._worker.plan is not None
        for backend in self._worker.plan.backends:
            yield backend, self._worker.held[backend.slot]


def sorted_by_arrival(line: wait_queue.WaitQueue) -> list[Exchange]:
    tickets = line._order.tickets
    return [dispatch.requester for dispatch in sorted(tickets, key=lambda one: tickets[one].since)]


def _failed_at(exchange: Exchange) -> set[BackendState]:
    """Return the backends at which a waiting request has failed. The result is empty for a first attempt."""
    dispatch = getattr(exchange, "dispatch", None)  # `Exchange.free` deletes it when the client is gone
    failover = None if dispatch is None else dispatch.picker.history
    return set() if failover is None else failover.tried


def _awaits_restart(client: Client) -> bool:
    exchange = client.protocol.exchange
    return client.busy and exchange is not None and exchange.dispatch.state == AWAITING_RESTART


def _client(exchange: Exchange) -> Client:
    """Return the client of an exchange, which is the transport of its connection."""
    return cast("Client", cast("Downstream", exchange.downstream).transport)
