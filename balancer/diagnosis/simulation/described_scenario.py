"""The scenario of a described load: random arrivals, and servers that follow their phases.

Invariant: the time 0 of the load is the end of the warm-up on the virtual clock.
"""

import math
from bisect import bisect
from collections.abc import Iterator
from functools import partial
from itertools import accumulate
from random import Random
from statistics import NormalDist

from balancer.config import model
from balancer.diagnosis.simulation.load import FAILS_AFTER, Backend, Load, Phase, Rate
from balancer.diagnosis.simulation.scenario import Job, Request, Scenario
from balancer.diagnosis.simulation.slots import Slots, Work
from balancer.diagnosis.simulation.timeline import Timeline
from balancer.errors import COMPLETED, CONNECT_FAILED

# Seconds of usual traffic before the load. A real balancer has usually been running, and its backends are busy.
WARM_UP = 5.0
CLIENTS = 10_000  # the number of different clients; this is enough for `consistent_hash` to spread them evenly
_LUCK_MIN = 1e-12  # the inverse of the normal distribution is undefined at 0
_score = NormalDist().inv_cdf


def scenario_of(load: Load, factor: float = 1.0, warm_up: float = WARM_UP) -> Scenario:
    """Return the scenario of `load`. All rates are multiplied by `factor`."""
    return Scenario(
        requests=partial(_requests, load, factor, warm_up),
        servers={backend.name: partial(DescribedServer, backend, warm_up) for backend in load.backends},
        start=warm_up,
        deadline=load.deadline or math.inf,
    )


def pool_of(load: Load) -> model.Pool:
    """Return a pool that has the backends of `load`, and the default settings."""
    backends = (
        model.Backend(name=backend.name, weight=backend.weight, max_connections=backend.max_connections)
        for backend in load.backends
    )
    return model.Pool(name="simulated", backends=tuple(backends))


def expected_requests(load: Load) -> float:
    """Return how many requests a simulation of `load` sends on average, including those of the warm-up."""
    return sum((rate.end - rate.start) * rate.per_second for rate in _rates(load, WARM_UP))


def _rates(load: Load, warm_up: float) -> tuple[Rate, ...]:
    return (Rate(-warm_up, 0.0, load.usual_rate), *load.rates)


def _requests(load: Load, factor: float, warm_up: float, rng: Random) -> Iterator[Request]:
    limits = list(accumulate(route.share for route in load.routes))[:-1]
    targets = [f"/{route.name}".encode() for route in load.routes]
    for rate in _rates(load, warm_up):
        per_second = rate.per_second * factor
        time = rate.start
        while per_second and (time := time + rng.expovariate(per_second)) < rate.end:
            place = bisect(limits, rng.random())
            route, client = load.routes[place], b"%d" % (rng.random() * CLIENTS)
            yield Request(warm_up + time, route.name, route.cost, rng.random(), client, target=targets[place])


class DescribedServer:
    """The server of a described backend."""

    __slots__ = ("_later", "_phase", "_rng", "_sigma", "_slots", "_timeline", "_warm_up")

    def __init__(self, backend: Backend, warm_up: float, timeline: Timeline, rng: Random) -> None:
        self._warm_up = warm_up
        self._timeline = timeline
        self._rng = rng
        self._slots = Slots(timeline, backend.usual.slots, self._work)
        self._later = iter(backend.phases)
        self._enter(backend.usual)

    def _enter(self, phase: Phase) -> None:
        self._phase, self._sigma = phase, phase.time.sigma
        if phase.state == "down":
            self._slots.reset()
        self._slots.change(phase.slots, paused=phase.state == "paused")
        following = next(self._later, None)
        if following is not None:
            self._timeline.at(self._warm_up + following.start, self._enter, following)

    def receive(self, job: Job) -> None:
        phase = self._phase
        if phase.state == "down":
            self._timeline.at(self._timeline.now, _refuse, job)
        elif phase.fails and phase.state == "up" and self._rng.random() < phase.fails:
            self._timeline.at(self._timeline.now + FAILS_AFTER, _fail, job)
        else:
            self._slots.receive(job)

    def _work(self, job: Job) -> Work:
        seconds = self._phase.time.median * math.exp(self._sigma * _score(job.luck or _LUCK_MIN))
        return seconds * job.request.cost, COMPLETED, 200


def _refuse(job: Job) -> None:
    job.reply(CONNECT_FAILED, 0)


def _fail(job: Job) -> None:
    job.reply(COMPLETED, 500)
