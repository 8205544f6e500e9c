"""Reading many counts at once gives the same numbers as reading them one by one, and includes all current workers."""

from array import array
from random import Random

import pytest

from balancer.balancing.backend import LoadTable
from balancer.balancing.load_reader import LoadReader, counts
from balancer.balancing.pool import PoolState, strategy_of
from balancer.config.model import Pool, StrategyName
from tests.support.samples.backends import make_backends


@pytest.mark.parametrize("slots", [[], [1], [0, 1, 2], [2, 3, 4], [0, 2, 3]])
def test_the_reader_returns_the_same_numbers_from_shared_memory_and_from_lists(slots: list[int]) -> None:
    values = [[3, 1, 4, 1, 5], [9, 2, 6, 5, 3], [5, 8, 9, 7, 9]]
    expected = [[row[slot] for slot in slots] for row in values]
    for own, *others in (values, [memoryview(array("q", row)) for row in values]):
        reader = LoadReader(LoadTable(own, others), slots)  # type: ignore[arg-type]  # as SharedMemory.writable
        assert [counts(reader.own()), *map(counts, reader.others())] == expected


def test_workers_that_start_and_end_are_noticed() -> None:
    loads = LoadTable([0, 0])
    reader = LoadReader(loads, [0, 1])
    for others in ([[1, 2]], [[3, 4], [5, 6]], []):
        loads.others = others
        assert reader.others() == others


@pytest.mark.parametrize("count", [3, 20, 100])
@pytest.mark.parametrize("name", ["least_connections", "consistent_hash"])
def test_workers_that_start_after_a_pool_was_built_count_in_its_picks(name: StrategyName, count: int) -> None:
    backends = make_backends([1 + slot % 3 for slot in range(count)], max_connections=12)
    picks = []
    for late in (False, True):
        rng = Random(2)
        loads = LoadTable([0] * count)
        other = [rng.randrange(12) for _ in range(count)]
        if not late:
            loads.others = [other]
        settings = Pool(name="p", strategy=name, hash_balance_factor=125)
        pool = PoolState("p", strategy_of(settings, loads, Random(1)), backends, loads)
        loads.others = [other]
        picked = []
        for number in range(4 * count):
            backend = pool.pick(now=0.0, key=b"%d" % (number % 5), exclude=(), rng=rng)
            assert backend is not None  # the pick has counted the request, because there is a limit
            picked.append(backend)
        picks.append(picked)
    assert picks[0] == picks[1]
