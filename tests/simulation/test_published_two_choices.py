"""Two random choices give the mean times that Mitzenmacher computed for the supermarket model.

In this model, each server works on one request at a time, for an exponential time with the mean 1. A request goes to
the less loaded of two random servers. `least_connections` follows this rule in pools of more than EXACT_MAX backends.

The table is the limit for very many servers. In this limit, the total number of arrivals and the total work are not
random. So the requests arrive at even intervals here, and each group of them has exactly the mean work. Each server
still gets random requests at random times. This removes most of the noise, which would otherwise need millions of
requests.
"""

import math
from collections.abc import Iterator
from functools import partial
from random import Random
from statistics import fmean

import pytest

from balancer.balancing.strategies.two_choices import EXACT_MAX
from balancer.config import model
from balancer.diagnosis.simulation.engine import simulate
from balancer.diagnosis.simulation.scenario import Request, Scenario
from balancer.diagnosis.simulation.slots import Slots
from balancer.diagnosis.simulation.timeline import Timeline
from balancer.errors import COMPLETED
from tests.support.running.tiers import sampled

SERVERS = 200
GROUP = 100
PUBLISHED = {0.5: 1.2657, 0.7: 1.6145, 0.8: 1.9474, 0.9: 2.6141, 0.95: 3.3830}  # the mean time, by the load
# The times for the warm-up and for the measurement. Near the full load, queues change slowly, so both take longer.
TIMES = {0.5: (15, 150), 0.7: (25, 250), 0.8: (35, 400), 0.9: (80, 500), 0.95: (170, 900)}


def requests(load: float, duration: float, rng: Random) -> Iterator[Request]:
    """The costs of a group are the means of GROUP equally likely parts of the exponential distribution."""
    above = [share * (1 - math.log(share)) for share in (1 - part / GROUP for part in range(GROUP))] + [0.0]
    costs = [(above[part] - above[part + 1]) * GROUP for part in range(GROUP)]
    for number in range(int(duration * load * SERVERS)):
        if number % GROUP == 0:
            rng.shuffle(costs)
        yield Request(number / (load * SERVERS), "all", costs[number % GROUP])


def server(timeline: Timeline, _: Random) -> Slots:
    return Slots(timeline, 1, lambda job: (job.request.cost, COMPLETED, 200))


def mean_time(load: float, seed: int) -> float:
    warm_up, measured = TIMES[load]
    names = [str(number) for number in range(SERVERS)]
    scenario = Scenario(
        requests=partial(requests, load, warm_up + measured), servers=dict.fromkeys(names, server), start=warm_up
    )
    backends = tuple(model.Backend(name=name) for name in names)
    pool = model.Pool(name="market", strategy="least_connections", backends=backends, outlier_detection=None)
    result = simulate(scenario, pool, seed=seed)
    assert result.in_time == 1.0
    return fmean(result.seconds)


@pytest.mark.parametrize(
    "seed",
    [pytest.param(seed, marks=pytest.mark.full) for seed in sampled(range(1, 11), 10)],
)
def test_two_random_choices_give_the_published_times_within_two_percent(seed: int) -> None:
    assert SERVERS > EXACT_MAX
    times = {load: mean_time(load, seed) for load in PUBLISHED}
    print(f"seed {seed}:", ", ".join(f"{time:.4f} ({time / PUBLISHED[load] - 1:+.2%})" for load, time in times.items()))
    assert times == pytest.approx(PUBLISHED, rel=0.02)
