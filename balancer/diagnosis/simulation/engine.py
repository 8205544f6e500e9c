"""Runs a scenario through one pool of a simulated balancer, and through its fallback pool.

Invariant: the same arguments give the same result. The requests depend only on the scenario and the seed, so different
settings are compared on the same requests.
"""

import mmap
from array import array
from collections.abc import Callable
from random import Random

from balancer.balancing.backend import LoadTable
from balancer.balancing.overload.limiter import Overload
from balancer.balancing.pool import strategy_of
from balancer.balancing.queue.tables import QueueTables, size_of
from balancer.balancing.strategies.strategy import Strategy
from balancer.config import model
from balancer.diagnosis.simulation.clients import Clients
from balancer.diagnosis.simulation.exchange import Attempt, Exchange
from balancer.diagnosis.simulation.pool_queue import PoolQueue
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import Scenario
from balancer.diagnosis.simulation.supervisor import Supervisor
from balancer.diagnosis.simulation.timeline import Timeline, Timeouts
from balancer.diagnosis.simulation.worker import Worker
from balancer.proxy.upstream.pool_plan import AttemptTimeouts

type MakeStrategy = Callable[[LoadTable, Random], Strategy]


def simulate(
    scenario: Scenario,
    pool: model.Pool,
    *,
    fallback: model.Pool | None = None,
    workers: int = 1,
    seed: int = 1,
    strategy: MakeStrategy | None = None,
) -> Result:
    """Send all requests of `scenario` to `pool`, and wait for their ends. Each backend needs a server in the scenario.
    If `strategy` is given, it creates each worker's strategy, and overrides the pool's setting.
    """
    timeline = Timeline()
    clients = Clients(scenario, timeline)
    machine = Machine(scenario, pool, timeline, workers, seed)
    everyone = machine.start(strategy)
    spares = [None] * workers if fallback is None else Machine(scenario, fallback, timeline, workers, seed).start(None)
    draw = Random(f"connections {seed}").random
    for request in scenario.requests(Random(f"requests {seed}")):
        timeline.run_until(request.time)
        number = int(draw() * workers)
        Exchange(request, clients, everyone[number], spares[number]).begin()
    timeline.run_while(lambda: clients.waiting > 0)
    clients.result.limited_s, clients.result.overload = machine.limited_s, machine.overload
    return clients.result


class Machine:
    """What all workers share for one pool. For `limited_s` and `overload`, see `Result`."""

    def __init__(self, scenario: Scenario, pool: model.Pool, timeline: Timeline, workers: int, seed: int) -> None:
        self.pool = pool
        self.timeline = timeline
        self.servers = [
            scenario.servers[backend.name](timeline, Random(f"server {backend.name} {seed}"))
            for backend in pool.backends
        ]
        checked = self.servers if scenario.answers_checks else ()
        self.supervisor = Supervisor(pool, checked, timeline, Random(f"supervisor {seed}"))
        self.queue = PoolQueue(pool, workers, timeline)
        self.timeouts = AttemptTimeouts(pool.timeouts, {})
        self.head_timeouts: Timeouts[Attempt] = Timeouts(timeline, self.timeouts.head)
        self._workers = workers
        self._seed = seed
        self._memory = memoryview(mmap.mmap(-1, size_of(workers, len(pool.backends))))
        self.limited_s = 0.0
        self.overload: Overload | None = None

    def new_tables(self) -> QueueTables:
        """Return the shared tables as the next worker sees them."""
        own = len(self.supervisor.workers)
        tables = QueueTables(self._memory, rows=self._workers, columns=len(self.pool.backends), own=own)
        tables.use(range(self._workers))
        return tables

    def note_overload(self, overload: Overload, seconds: float) -> None:
        self.limited_s += seconds
        if self.overload is None or (overload.missing_backends or 0) >= (self.overload.missing_backends or 0):
            self.overload = overload

    def start(self, strategy: MakeStrategy | None) -> list[Worker]:
        tables = zip(_load_tables(self._workers, len(self.pool.backends)), _tables(self._workers, 1), strict=True)
        for number, (loads, tokens) in enumerate(tables):
            rng = Random(f"worker {number} {self._seed}")
            chosen = strategy_of(self.pool, loads, rng) if strategy is None else strategy(loads, rng)
            self.supervisor.workers.append(Worker(self, chosen, loads, tokens, rng))
        self.supervisor.publish()
        return self.supervisor.workers


def _load_tables(workers: int, columns: int) -> list[LoadTable]:
    views = zip(_tables(workers, columns), _tables(workers, columns), strict=True)
    return [LoadTable(loads.own, loads.others, abandoned=abandoned) for loads, abandoned in views]


def _tables(workers: int, columns: int) -> list[LoadTable]:
    """Create a shared table, and return one view of it for each worker. The rows have the same type as in the daemon's
    memory.
    """
    rows = [memoryview(array("q", [0] * columns)) for _ in range(workers)]
    return [LoadTable(own, [row for row in rows if row is not own]) for own in rows]  # type: ignore[arg-type]
