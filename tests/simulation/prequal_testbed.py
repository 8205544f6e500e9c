"""A small form of the testbed in "Load is not what you should balance: Introducing Prequal" (NSDI 2024), and its rules.

Numbers in brackets are sections of the paper. A load is a share of the processor time that is allocated to the servers.
Other programs on the same machines, called antagonists, can take the rest. The testbed ran among the real antagonists
of a data center, and the paper has no figures for them. So their constants are assumptions.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from heapq import heappop, heappush
from random import Random
from statistics import NormalDist, fmean, median
from typing import NamedTuple

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies.round_robin import RoundRobin
from balancer.balancing.strategies.strategy import Strategy
from balancer.balancing.strategies.weighted import Weighted
from balancer.config import model
from balancer.diagnosis.simulation.engine import simulate
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import Job, Request, Scenario
from balancer.diagnosis.simulation.timeline import Timeline
from balancer.errors import COMPLETED, Outcome

TIMEOUT = 5.0  # (5.1)

# Derived from the paper.
# Half of the machines are half as fast, as in 5.3. The paper does not say this of figure 7. But there, the p99 of
# WeightedRR at 70 % is 1.82 times its p90. Equal machines would give 1.46, and these give 1.78.
SPEEDS = (1.0, 0.5)
# Seconds on one core of a fast machine. The mean was fitted to the p90 of that row. A negative draw counts as 0 (5).
WORK = NormalDist(0.054, 0.054)
MEAN_WORK = WORK.mean * (NormalDist().cdf(1) + NormalDist().pdf(1))
# The allocation of a server. In 5.1, 56 requests per second use 75 % of it. Their median is 80 ms, so their mean is 87.
CORES = 6.5
MACHINE_CORES = 10 * CORES  # (5)

# Assumptions.
# On this share of the machines, antagonists use all cores outside the allocation (2). Round robin overloads the slow
# half of them. In figure 7 its p90 is near the timeout, so that half is more than a tenth of all machines.
CONTENDED = 0.25
# If a server there has used its whole allocation for one period, it works at a part of its speed in the next one. The
# paper says only that isolation "hobbles" such a server (2).
THROTTLE_PERIOD, THROTTLED_SPEED = 1.0, 0.7


class Size(NamedTuple):
    """There are as many clients as servers. The times are in seconds."""

    servers: int
    warm_up: float
    measured: float


class Machine:
    """A server whose requests share its cores equally. One request can use at most one core."""

    def __init__(self, number: int, timeline: Timeline, rng: Random) -> None:
        self.timeline = timeline
        self._speed = self.full_speed = SPEEDS[number % len(SPEEDS)]
        # The two speeds alternate, so each pair of neighbours has one machine of each.
        is_contended = number // 2 % round(1 / CONTENDED) == 0
        self._cores = CORES if is_contended else MACHINE_CORES
        # A heap: the value of `_progress` at which a request ends, its arrival, and how many requests it met.
        self.running: list[tuple[float, float, int, Job]] = []
        self._progress = self._progress_at = 0.0  # the work that each running request has got, and when
        self._version = 0
        # By a number of requests: the times of recent requests that met about so many others.
        self._latencies: dict[int, deque[float]] = defaultdict(partial(deque, maxlen=45))
        self._medians: dict[int, float] = {}
        self._busy = 0.0  # the processor time in this period
        if is_contended:
            timeline.at(THROTTLE_PERIOD * rng.random(), self._throttle, None)

    def latency(self) -> float:
        """Return the median time of recent requests that arrived at about the present number of requests (4)."""
        count = len(self.running)
        while count and count not in self._latencies:
            count -= 1
        if count not in self._medians:
            self._medians[count] = median(self._latencies[count] or [WORK.mean])
        return self._medians[count]

    def receive(self, job: Job) -> None:
        self._advance()
        heappush(self.running, (self._progress + job.request.cost, self.timeline.now, len(self.running), job))
        self._plan()

    def _pace(self) -> float:
        return self._speed * min(self._cores / max(len(self.running), 1), 1.0)

    def _advance(self) -> None:
        elapsed, self._progress_at = self.timeline.now - self._progress_at, self.timeline.now
        self._progress += elapsed * self._pace()
        self._busy += elapsed * min(len(self.running), self._cores)

    def _plan(self) -> None:
        self._version += 1
        if self.running:
            left = max(self.running[0][0] - self._progress, 0.0)
            self.timeline.at(self.timeline.now + left / self._pace(), self._finish, self._version)

    def _finish(self, version: int) -> None:
        if version != self._version:
            return
        self._advance()
        _, arrived, met, job = heappop(self.running)
        for near in (met - 1, met, met + 1):
            self._latencies[near].append(self.timeline.now - arrived)
            self._medians.pop(near, None)
        self._plan()
        job.reply(COMPLETED, 200)

    def _throttle(self, _: None) -> None:
        self._advance()
        is_throttled = self._busy >= 0.99 * CORES * THROTTLE_PERIOD
        self._speed, self._busy = self.full_speed * (THROTTLED_SPEED if is_throttled else 1.0), 0.0
        self._plan()
        self.timeline.at(self.timeline.now + THROTTLE_PERIOD, self._throttle, None)


class Rule:
    """The base of the rules that the balancer does not have. Each client has its own object."""

    honours_weights = False
    rotates = False

    def __init__(self, machines: Sequence[Machine], loads: LoadTable, rng: Random) -> None:
        self.machines, self.servers = machines, len(machines)
        self.own = loads.own
        self.backends: Sequence[BackendState] = ()

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        self.backends = eligible

    def pick(self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random) -> BackendState:
        return self.backends[self.choose(now, rng)]

    def choose(self, now: float, rng: Random) -> int:
        raise NotImplementedError

    def draw(self, count: int, rng: Random) -> list[int]:
        """Return different random servers. This is faster than `rng.sample`."""
        drawn: list[int] = []
        while len(drawn) < count:
            if (slot := int(rng.random() * self.servers)) not in drawn:
                drawn.append(slot)
        return drawn


class Uniform(Rule):
    """Random: each server is equally likely."""

    def choose(self, now: float, rng: Random) -> int:
        return int(rng.random() * self.servers)


class WeightedBySpeed(Rule):
    """WeightedRR: `weighted` of the balancer. A weight is a server's answers for each second of processor time (2).
    Over a long time, this is the speed of its machine, because a throttled server gets less processor time.
    """

    def __init__(self, machines: Sequence[Machine], loads: LoadTable, rng: Random) -> None:
        super().__init__(machines, loads, rng)
        self._weighted = Weighted()
        self._order = rng.sample(range(self.servers), self.servers)  # or all clients would pick the same servers

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        super().rebuild(eligible, weights)
        speeds = [round(self.machines[slot].full_speed / min(SPEEDS)) for slot in self._order]
        self._weighted.rebuild([eligible[slot] for slot in self._order], speeds)

    def choose(self, now: float, rng: Random) -> int:
        backend = self._weighted.pick(now=now, key=None, exclude=(), rng=rng)
        assert backend is not None
        return backend.slot


class LeastLoaded(Rule):
    """The server with the fewest requests of this client. Of equal servers, the next one after the last pick wins."""

    def __init__(self, machines: Sequence[Machine], loads: LoadTable, rng: Random) -> None:
        super().__init__(machines, loads, rng)
        self._last = rng.randrange(self.servers)

    def choose(self, now: float, rng: Random) -> int:
        first, counts = self._last + 1, list(self.own)
        counts = counts[first:] + counts[:first]
        self._last = (first + counts.index(min(counts))) % self.servers
        return self._last


class TwoChoices(Rule):
    """LL-Po2C: the better of two random servers, by the number of this client's requests."""

    def choose(self, now: float, rng: Random) -> int:
        return min(self.draw(2, rng), key=self.own.__getitem__)


class TwoChoicesOfPolled(Rule):
    """YARP-Po2C: the better of two random servers, by the number of all requests at this client's last poll."""

    POLL_EVERY = 0.5  # (5.2)

    def __init__(self, machines: Sequence[Machine], loads: LoadTable, rng: Random) -> None:
        super().__init__(machines, loads, rng)
        self._counts = [0] * self.servers
        machines[0].timeline.at(rng.random() * self.POLL_EVERY, self._poll, machines[0].timeline)

    def _poll(self, timeline: Timeline) -> None:
        self._counts = [len(machine.running) for machine in self.machines]
        timeline.at(timeline.now + self.POLL_EVERY, self._poll, timeline)

    def choose(self, now: float, rng: Random) -> int:
        return min(self.draw(2, rng), key=self._counts.__getitem__)


class Probe:
    __slots__ = ("count", "latency", "slot", "time", "uses_left")

    def __init__(self, slot: int, machine: Machine, time: float, uses: int) -> None:
        self.slot, self.time, self.uses_left = slot, time, uses
        self.count, self.latency = len(machine.running), machine.latency()


class Probing(Rule):
    """The pool of probes (4), with the settings of the testbed (5). Each request sends three probes, whose answers
    serve later requests. Each request also removes one probe: the oldest one and the worst one in turn.

    A new probe replaces an older one of the same server. The paper does not say so, but its equation 1 counts
    only the probes of servers that are not in the pool.
    """

    POOL, PROBES, AGE = 16, 3, 1.0

    def __init__(self, machines: Sequence[Machine], loads: LoadTable, rng: Random) -> None:
        super().__init__(machines, loads, rng)
        self._pool: dict[int, Probe] = {}  # by server, the oldest one first
        self._removes_worst = False
        self._uses = 2 / ((1 - self.POOL / self.servers) * self.PROBES - 1)  # equation 1

    def choose(self, now: float, rng: Random) -> int:
        pool = self._pool
        while pool and (len(pool) > self.POOL or next(iter(pool.values())).time + self.AGE < now):
            del pool[next(iter(pool))]
        slot = int(rng.random() * self.servers) if len(pool) < 2 else self._use_pool()
        for probed in self.draw(self.PROBES, rng):
            pool.pop(probed, None)
            pool[probed] = probe = Probe(probed, self.machines[probed], now, int(self._uses + rng.random()))
            self.learn(probe)
        return slot

    def _use_pool(self) -> int:
        probes = list(self._pool.values())
        scores = self.scores(probes)
        best = probes[scores.index(min(scores))]
        best.count += 1
        best.uses_left -= 1
        self._removes_worst = not self._removes_worst
        del self._pool[probes[scores.index(max(scores)) if self._removes_worst else 0].slot]
        if not best.uses_left:
            self._pool.pop(best.slot, None)
        return best.slot

    def learn(self, probe: Probe) -> None:
        pass

    def scores(self, probes: Sequence[Probe]) -> list[float]:
        """Return a score for each probe. The lowest one wins."""
        raise NotImplementedError


class Linear(Probing):
    """The latency plus the number of requests, which is scaled by the median time of a request that runs alone."""

    ALONE = 0.075  # (appendix A)

    def scores(self, probes: Sequence[Probe]) -> list[float]:
        return [probe.latency + self.ALONE * probe.count for probe in probes]


class C3(Probing):
    """The formula of 5.2. Its main term is the server's latency times the third power of the expected queue. A client
    expects that all other clients have as many requests at a server as it has itself.
    """

    STEP = 0.3  # of the moving averages, as in Elasticsearch; the paper gives none

    def __init__(self, machines: Sequence[Machine], loads: LoadTable, rng: Random) -> None:
        super().__init__(machines, loads, rng)
        self._queues = [0.0] * self.servers
        self._reported, self._seen = [WORK.mean] * self.servers, [WORK.mean] * self.servers  # latencies

    def learn(self, probe: Probe) -> None:
        self._queues[probe.slot] += self.STEP * (probe.count - self._queues[probe.slot])
        self._reported[probe.slot] += self.STEP * (probe.latency - self._reported[probe.slot])

    def finished(self, backend: BackendState, outcome: Outcome, latency: float, first_byte: float, now: float) -> None:
        self._seen[backend.slot] += self.STEP * (latency - self._seen[backend.slot])

    def scores(self, probes: Sequence[Probe]) -> list[float]:
        own, queues, reported, seen = self.own, self._queues, self._reported, self._seen
        slots, clients = [probe.slot for probe in probes], self.servers
        return [seen[at] - reported[at] + (1 + own[at] * clients + queues[at]) ** 3 * reported[at] for at in slots]


class Prequal(Probing):
    """A probe is hot if its number of requests is among the highest of recent probes. The cold probe with the lowest
    latency wins, or else the hot one with the fewest requests.
    """

    COLD = 0.75  # (5.2)
    HOT = 1e6  # above each latency

    def __init__(self, machines: Sequence[Machine], loads: LoadTable, rng: Random) -> None:
        super().__init__(machines, loads, rng)
        self._counts: deque[int] = deque(maxlen=4 * self.POOL)

    def learn(self, probe: Probe) -> None:
        self._counts.append(probe.count)

    def scores(self, probes: Sequence[Probe]) -> list[float]:
        limit = sorted(self._counts)[int(self.COLD * len(self._counts))]
        return [self.HOT + probe.count if probe.count > limit else probe.latency for probe in probes]


RULES: dict[str, Callable[[Sequence[Machine], LoadTable, Random], Strategy]] = {
    "RoundRobin": lambda machines, loads, rng: RoundRobin(rng.random()),
    "Random": Uniform,
    "WeightedRR": WeightedBySpeed,
    "LeastLoaded": LeastLoaded,
    "LL-Po2C": TwoChoices,
    "YARP-Po2C": TwoChoicesOfPolled,
    "Linear": Linear,
    "C3": C3,
    "Prequal": Prequal,
}


def run(rule: str, load: float, size: Size, seed: int) -> Result:
    """Simulate one rule. Each client is a worker, and no outlier detection helps the rule."""
    machines: list[Machine] = []

    def start(timeline: Timeline, rng: Random) -> Machine:
        machines.append(Machine(len(machines), timeline, rng))
        return machines[-1]

    servers = {str(number): start for number in range(size.servers)}
    scenario = Scenario(requests=partial(_requests, load, size), servers=servers, start=size.warm_up, deadline=TIMEOUT)
    pool = model.Pool(name="testbed", backends=tuple(model.Backend(name=n) for n in servers), outlier_detection=None)
    return simulate(scenario, pool, workers=size.servers, seed=seed, strategy=partial(RULES[rule], machines))


def _requests(load: float, size: Size, rng: Random) -> Iterator[Request]:
    rate = load * size.servers * CORES * fmean(SPEEDS) / MEAN_WORK
    time = 0.0
    while (time := time + rng.expovariate(rate)) < size.warm_up + size.measured:
        yield Request(time, "all", max(rng.gauss(WORK.mean, WORK.stdev), 0.0))
