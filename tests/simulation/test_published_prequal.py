"""The nine rules in figure 7 of the Prequal paper have nearly the same order on a simulated testbed.

The four columns of the figure order 139 pairs of rules. The test checks the 123 pairs that have the published order
with each of eight seeds. NOT_REPRODUCED and BY_SEED have the others.
"""

import math
from itertools import permutations

import pytest

from tests.simulation.prequal_testbed import Size, run
from tests.support.running.tiers import sampled

SMALL = Size(servers=32, warm_up=2.0, measured=3.0)  # as large as the time for the default tests allows
AS_PUBLISHED = Size(servers=100, warm_up=5.0, measured=5.0)
TIMED_OUT = math.inf
COLUMNS = P90_AT_70, P99_AT_70, P90_AT_90, P99_AT_90 = (0.7, 0.9), (0.7, 0.99), (0.9, 0.9), (0.9, 0.99)
PUBLISHED = {  # milliseconds
    "RoundRobin": (4984, TIMED_OUT, TIMED_OUT, TIMED_OUT),
    "Random": (294, TIMED_OUT, TIMED_OUT, TIMED_OUT),
    "WeightedRR": (173, 314, 1667, TIMED_OUT),
    "LeastLoaded": (343, 1804, 940, 2654),
    "LL-Po2C": (224, 569, 623, 1918),
    "YARP-Po2C": (210, 2642, 213, 1169),
    "Linear": (206, 698, 245, 1036),
    "C3": (161, 299, 164, 304),
    "Prequal": (149, 281, 152, 286),
}
NOT_REPRODUCED = {  # with any of the seeds: the column, the better rule in the paper, and the worse one
    # Linear is much better than in the paper.
    (P90_AT_70, "WeightedRR", "Linear"),
    (P99_AT_70, "WeightedRR", "Linear"),
    (P99_AT_70, "LL-Po2C", "Linear"),
    (P90_AT_90, "YARP-Po2C", "Linear"),
    # In the paper, this p99 of YARP-Po2C is more than twice its p99 at the higher load. Here, it is the lower one.
    (P99_AT_70, "LL-Po2C", "YARP-Po2C"),
    (P99_AT_70, "LeastLoaded", "YARP-Po2C"),
    # The p90 of LeastLoaded is better than in the paper.
    (P90_AT_70, "Random", "LeastLoaded"),
}
BY_SEED = {  # these pairs have the published order with only some of the seeds
    (P90_AT_70, "Random", "RoundRobin"),
    *((column, "LL-Po2C", "LeastLoaded") for column in (P99_AT_70, P90_AT_90, P99_AT_90)),
    # WeightedRR overloads servers at the higher load, but their queues have only a few seconds to grow.
    *((column, better, "WeightedRR") for column in (P90_AT_90, P99_AT_90) for better in ("LL-Po2C", "LeastLoaded")),
    (P90_AT_90, "WeightedRR", "Random"),
}


def simulated(rule: str, size: Size, seed: int) -> dict[tuple[float, float], float]:
    """Return the seconds for each column, which is a load and a percentile. Prints them for docs/how-to/simulate.md."""
    results = {load: run(rule, load, size, seed) for load in (0.7, 0.9)}
    times = {(load, share): results[load].percentile(share) for load, share in COLUMNS}
    print(f"{rule:12}", *(f"{time * 1000:5.0f}" for time in times.values()), " published:", *PUBLISHED[rule])
    return times


@pytest.mark.parametrize(
    "seed",
    [pytest.param(seed, marks=pytest.mark.full) for seed in sampled(range(1, 9), 8)],
)
def test_the_strategies_rank_as_in_the_paper_except_for_the_listed_pairs(seed: int) -> None:
    times = {rule: simulated(rule, SMALL, seed) for rule in PUBLISHED}
    ordered = {
        (column, better, worse)
        for place, column in enumerate(COLUMNS)
        for better, worse in permutations(PUBLISHED, 2)
        if PUBLISHED[better][place] < PUBLISHED[worse][place]
    }
    checked = ordered - NOT_REPRODUCED - BY_SEED
    assert (len(ordered), len(checked)) == (139, 123)
    assert {
        (column, better, worse) for column, better, worse in checked if times[better][column] >= times[worse][column]
    } == set()


@pytest.mark.full
def test_prequal_is_ahead_of_c3_with_as_many_servers_as_in_the_paper() -> None:
    prequal, c3 = (simulated(rule, AS_PUBLISHED, 1) for rule in ("Prequal", "C3"))
    assert [column for column in COLUMNS if prequal[column] >= c3[column]] == []
