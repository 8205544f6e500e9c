"""One queue for several workers, on a virtual clock: order, priorities, fair shares, overload and Retry-After."""

from collections import Counter, deque
from collections.abc import Callable, Collection
from itertools import accumulate
from random import Random
from statistics import fmean
from types import SimpleNamespace
from typing import Any

import pytest

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.pool import PoolState, make_strategy
from balancer.balancing.queue.board import AWAY, SPARE_TURN, QueueBoard
from balancer.balancing.queue.bounds import QueueBounds
from balancer.balancing.queue.tables import QueueTables, size_of
from balancer.config import model
from balancer.errors import CLIENT_GONE, COMPLETED, EXCHANGE_TIMEOUT, POOL_FULL, QUEUE_TIMEOUT, Outcome
from balancer.proxy.upstream import wait_queue
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.proxy.upstream.wait_queue import RETRIES, SLACK, TICK, WaitQueue
from balancer.transport.scheduling.timers import Deadlines
from tests.support.samples.backends import make_backends

START = 1000.0  # the monotonic clock is never 0
STEP = 0.001


class Worker:
    """A worker that is `stopped` does nothing."""

    def __init__(self, machine: Machine, number: int, pool: model.Pool, places: list[int]) -> None:
        rows = machine.loads
        self.loads = LoadTable(rows[number], rows[:number] + rows[number + 1 :])
        self.backends = make_backends([1] * len(places))
        for backend, limit in zip(self.backends, places, strict=True):
            backend.max_connections = limit
        strategy = make_strategy("round_robin", self.loads, machine.rng)
        self.plan = PoolPlan(pool, PoolState("p", strategy, self.backends, self.loads), strategy)
        tables = QueueTables(machine.memory, rows=len(rows), columns=1, own=number)
        tables.use(range(len(rows)))
        tables.ring = machine.rung.append
        self.deadlines = Deadlines()
        self.queue = WaitQueue(self.plan, self.deadlines, QueueBoard(tables, 0), QueueBounds(pool))
        self.stopped = False


class Request:
    """An exchange and its attempt. It cannot use the backends in the slots `avoids`."""

    def __init__(self, machine: Machine, worker: Worker, name: object, avoids: Collection[int]) -> None:
        self.machine, self.worker, self.name = machine, worker, name
        self.avoided = {worker.backends[slot] for slot in avoids}
        self.arrived = machine.now
        self.backend: BackendState | None = None
        self.outcome: Outcome | None = None
        self.started = self.latency = self.ended = 0.0

    def start_from_queue(self, pool: PoolPlan, now: float) -> bool:
        self.backend = pool.state.pick(now=now, key=None, exclude=self.avoided, rng=self.machine.rng)
        if self.backend is not None:
            self.started = now
            self.machine.served.append(self)
            self.machine.timers.at(now + self.machine.work, self.end, COMPLETED)
        return self.backend is not None

    def got_no_backend(self, reason: Outcome, now: float) -> None:
        self.outcome = reason

    def end(self, outcome: Outcome) -> None:
        if self.outcome is not None:
            return
        now, queue = self.machine.now, self.worker.queue
        self.outcome, self.ended, self.latency = outcome, now, now - self.started
        if self.backend is None:
            queue.leave(_any(self))
            return
        self.worker.loads.own[self.backend.slot] -= 1
        exchange = SimpleNamespace(journal=True, started=self.arrived)
        attempt = SimpleNamespace(requester=exchange, started=self.started, latency=self.latency)
        if queue.attempt_ended(_any(attempt), outcome, 200 if outcome is COMPLETED else 0, now):
            queue.wake(now)


def _any(fake: object) -> Any:
    return fake


class Machine:
    """Four workers. The backends have these `places`, and need `work` seconds for a request."""

    def __init__(self, places: list[int], work: float, **settings: Any) -> None:
        self.now, self.work, self.rng = START, work, Random(1)
        self.memory = memoryview(bytearray(size_of(4, 1)))
        self.loads = [[0] * len(places) for _ in range(4)]
        self.rung: deque[int] = deque()
        self.timers = Deadlines()
        self.served: list[Request] = []
        pool = model.Pool(name="p", **{"queue_timeout": 60.0, **settings})
        self.workers = [Worker(self, number, pool, places) for number in range(4)]

    def ask(
        self, name: object = "", worker: int | None = None, *, avoids: Collection[int] = (), **keys: Any
    ) -> Request:
        """Let a request arrive. With `fair_by`, its name is its client."""
        at = self.workers[self.rng.randrange(4) if worker is None else worker]
        request = Request(self, at, name, avoids)
        client = None if at.plan.fair_by is None else str(name).encode()
        must_wait = at.queue.is_busy(self.now) or not request.start_from_queue(at.plan, self.now)
        if must_wait and not at.queue.join(_any(request), self.now, client=client, **keys):
            request.outcome = POOL_FULL
        return request

    def run(self, seconds: float, each_step: Callable[[], object] = lambda: None) -> None:
        for _ in range(round(seconds / STEP)):
            self.now += STEP
            self.timers.advance(self.now)
            self.answer_rings()
            each_step()
            for worker in self.workers:
                if not worker.stopped:
                    worker.deadlines.advance(self.now)
            self.answer_rings()

    def answer_rings(self) -> None:
        for _ in range(50):  # waking a real worker takes time, so a step has a limited number of wake-ups
            worker = self.workers[self.rung.popleft()] if self.rung else None
            if worker is not None and not worker.stopped:
                worker.queue.wake(self.now)

    def names(self) -> list[object]:
        return [request.name for request in self.served]


type Make = Callable[..., Machine]


@pytest.fixture
def make(monkeypatch: pytest.MonkeyPatch) -> Make:
    def made(places: list[int], work: float, **settings: Any) -> Machine:
        machine = Machine(places, work, **settings)
        monkeypatch.setattr(wait_queue, "monotonic", lambda: machine.now)
        return machine

    return made


# ---- the order over all workers


def test_requests_of_all_workers_are_served_in_the_order_of_their_arrival(make: Make) -> None:
    machine = make([1, 1], 0.02)
    machine.run(0.2, machine.ask)
    machine.run(2.2)
    arrivals = [request.arrived for request in machine.served]
    assert len(arrivals) == 200
    assert max(latest - each for latest, each in zip(accumulate(arrivals, max), arrivals, strict=True)) <= SLACK + STEP


def test_a_worker_learns_at_once_that_another_worker_freed_a_backend_connection(make: Make) -> None:
    machine = make([1], 1.0)
    served, waits = machine.ask(worker=0), machine.ask(worker=1)
    served.end(COMPLETED)
    late = machine.ask(worker=0)
    machine.answer_rings()
    assert (waits.backend is not None, late.backend) == (True, None)


def test_a_stopped_worker_delays_the_others_only_once(make: Make) -> None:
    machine = make([1], 0.005)
    machine.ask(worker=0)
    stuck = machine.ask(worker=1)
    machine.workers[1].stopped = True
    machine.now += 2 * SLACK
    others = [machine.ask(worker=2) for _ in range(10)]
    machine.run(AWAY + 11 * TICK)
    assert all(request.backend is not None for request in others)
    machine.workers[1].stopped = False
    machine.run(2 * TICK)
    assert stuck.backend is not None


def test_a_worker_with_different_eligible_backends_does_not_block_other_workers(make: Make) -> None:
    machine = make([1, 1], 10.0)
    machine.ask(worker=0, avoids=[1])
    machine.workers[1].backends[1].eligible = False
    machine.workers[1].plan.state.rebuild()
    machine.ask(worker=1)
    machine.run(2 * SLACK)
    waits = machine.ask(worker=2)
    machine.run(AWAY + 2 * TICK)
    assert waits.backend is not None


def test_a_retry_that_skips_a_backend_keeps_its_queue_position_and_blocks_no_request(make: Make) -> None:
    machine = make([1, 1], 10.0)
    wanted = machine.ask(worker=0, avoids=[1])
    retry = machine.ask(worker=1, avoids=[1], lane=RETRIES)
    machine.run(2 * SLACK)
    passes, waits = machine.ask(worker=2), machine.ask(worker=2)
    machine.run(STEP)
    assert (passes.backend is not None, retry.backend) == (True, None)
    passes.end(COMPLETED)
    machine.answer_rings()
    later = machine.ask(worker=0)
    wanted.end(COMPLETED)
    machine.answer_rings()
    assert (waits.backend is not None, retry.backend is not None, later.backend) == (True, True, None)


def test_a_session_that_waits_for_one_backend_does_not_delay_other_sessions(make: Make) -> None:
    machine = make([1, 1], 10.0)
    full = machine.ask(worker=0, avoids=[1])
    machine.ask(worker=1, avoids=[1], lane=machine.workers[1].backends[0])
    machine.run(STEP)
    here = machine.workers[2]
    assert not here.queue.is_awaited(here.backends[1])
    full.end(COMPLETED)
    assert here.queue.is_awaited(here.backends[0])


# ---- priorities


def test_higher_priorities_go_first_in_all_workers(make: Make) -> None:
    machine = make([1], 0.01)
    for worker, priority in enumerate((0, -9, 1, 9, 0)):
        machine.ask(priority, worker % 4, priority=priority)
    machine.run(0.1)
    assert machine.names() == [0, 9, 1, 0, -9]


def test_under_lasting_overload_every_tenth_request_served_has_a_lower_priority(make: Make) -> None:
    machine = make([2], 0.004, queue_max=40, queue_timeout=1.0)
    machine.run(0.8, lambda: [machine.ask(each, priority=each) for each in (5, 0, -5)])
    turns = Counter(machine.names()[20:320])
    assert turns == {5: 300 - 300 // SPARE_TURN, 0: 150 // SPARE_TURN, -5: 150 // SPARE_TURN}


# ---- fair shares


def test_the_share_of_a_client_does_not_depend_on_how_many_workers_it_uses(make: Make) -> None:
    machine = make([2], 0.004, fair_by="{client}")
    for _ in range(200):
        machine.ask("everywhere")
    for _ in range(200):
        machine.ask("here", 3)
    machine.run(0.3)
    turns = Counter(machine.names()[2:102])
    assert turns == {"everywhere": 50, "here": 50}


@pytest.mark.parametrize("delay", [0.001, 0.049])
def test_one_client_with_500_requests_hardly_delays_twenty_others(make: Make, delay: float) -> None:
    """The busy client sends all its requests at once. After `delay`, the other clients arrive at even intervals."""
    machine = make([2, 2], 0.1, fair_by="{client}")
    for _ in range(500):
        machine.ask("greedy")
    machine.run(delay)
    others = []
    for number in range(60):
        others.append(machine.ask(number % 20))
        machine.run(0.05)
    machine.run(0.2)
    assert fmean(each.ended - each.arrived for each in others[20:]) <= 0.125
    assert len(machine.served) >= 0.95 * 40 * 3.2, "the places stay in use"


@pytest.mark.parametrize(("places", "queue_timeout"), [(1, 60.0), (2, 0.3)], ids=["only place", "short timeout"])
def test_the_last_free_connection_is_not_held_back_while_a_request_could_use_it(
    make: Make, places: int, queue_timeout: float
) -> None:
    """Requests usually take 1 s, but one of them ends early. The next request of the same client is waiting."""
    machine = make([places], 1.0, fair_by="{client}", queue_timeout=queue_timeout)
    for _ in range(places):
        machine.ask("earlier", 0)
    machine.run(0.9)
    for _ in range(places - 1):
        machine.ask("other", 0)
    quick = machine.ask("client", 0)
    machine.run(0.1 + 2 * TICK)
    waits = machine.ask("client", 0)
    quick.end(COMPLETED)
    machine.run(0.31)
    assert (quick.backend is not None, waits.backend is not None) == (True, True)


def test_a_full_queue_refuses_the_client_with_most_requests(make: Make) -> None:
    machine = make([1], 10.0, fair_by="{client}", queue_max=10)
    greedy = [machine.ask("greedy", 0) for _ in range(12)]
    modest = machine.ask("modest", 0)
    machine.run(STEP)
    assert [each.outcome for each in (*greedy[9:], modest)] == [None, POOL_FULL, POOL_FULL, None]


# ---- overload


def overload(machine: Machine, seconds: float, ending: Outcome = CLIENT_GONE) -> list[Request]:
    """Send one request in each step. Its client gives up after 0.2 s."""
    sent: list[Request] = []

    def send() -> None:
        sent.append(machine.ask())
        machine.timers.at(machine.now + 0.2, sent[-1].end, ending)

    machine.run(seconds, send)
    return sent


@pytest.mark.parametrize("ending", [CLIENT_GONE, EXCHANGE_TIMEOUT], ids=["clients leave", "timeout of the route"])
def test_under_lasting_overload_backends_serve_clients_that_have_not_given_up(make: Make, ending: Outcome) -> None:
    machine = make([2, 2], 0.012, queue_timeout=5.0)
    sent = overload(machine, 1.8, ending)
    assert sum(each.outcome is COMPLETED for each in sent[600:1600]) >= 0.9 * 4 / 0.012


def test_an_overload_starves_no_waiting_client_and_arrival_order_returns_afterwards(make: Make) -> None:
    machine = make([2, 2], 0.012, queue_timeout=5.0)
    overload(machine, 0.6)
    patient = [machine.ask() for _ in range(10)]
    overload(machine, 0.5)
    assert [each.outcome for each in patient] == [COMPLETED] * 10
    machine.run(1.5)
    machine.served.clear()
    machine.run(0.2, lambda: machine.ask(machine.now, 0))
    machine.run(0.6)
    assert machine.names() == sorted(each.arrived for each in machine.served)


# ---- Retry-After


def test_the_estimated_wait_includes_the_requests_of_all_workers(make: Make) -> None:
    machine = make([2], 0.1)
    for _ in range(204):
        machine.ask()
    machine.run(0.15)
    assert [worker.queue.seconds_until_free(machine.now) for worker in machine.workers] == [pytest.approx(10, 0.05)] * 4


def test_the_estimated_wait_is_long_if_the_queue_does_not_move(make: Make) -> None:
    machine = make([1], 100.0, queue_timeout=3.0)
    machine.ask(worker=0)
    waits = machine.ask(worker=0)
    machine.now += 3.0
    machine.run(STEP)
    assert waits.outcome is QUEUE_TIMEOUT
    assert machine.workers[0].queue.seconds_until_free(machine.now) == pytest.approx(3, 0.01)
