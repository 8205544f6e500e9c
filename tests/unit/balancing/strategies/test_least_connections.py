"""The strategy `least_connections`. It counts the requests of all workers. In large pools, it compares two random
backends.
"""

from collections import Counter, deque
from random import Random

import pytest

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies.least_connections import LeastConnections
from balancer.balancing.strategies.two_choices import EXACT_MAX
from tests.support.samples.backends import make_backends, make_loads, names_of_picks

SIZES = [3, 9, EXACT_MAX]
LARGE = [EXACT_MAX + 1, 200]


class Pool:
    """A strategy with backends of these weights. The methods call it in the same way as a worker."""

    def __init__(self, weights: list[int], others: int = 0, offset: float = 0.0) -> None:
        self.backends = make_backends(weights)
        self.loads = make_loads(len(weights), others)
        self.strategy = LeastConnections(self.loads, offset)
        self.strategy.rebuild(self.backends, weights)
        self.now = 1000.0
        self.rng = Random(1)

    def pick(self, *exclude: BackendState) -> BackendState | None:
        return self.strategy.pick(now=self.now, key=None, exclude=exclude, rng=self.rng)

    def start(self, backend: BackendState) -> None:
        self.loads.own[backend.slot] += 1

    def finish(self, backend: BackendState) -> None:
        self.loads.own[backend.slot] -= 1


@pytest.mark.parametrize("others", [0, 2])
@pytest.mark.parametrize("count", SIZES)
def test_long_attempts_are_spread_evenly(count: int, others: int) -> None:
    pool = Pool([1] * count, others)
    for row in pool.loads.others:
        assert isinstance(row, list)
        row[:] = [3] * count  # the same number at each backend
    for round_number in range(1, 4):
        for _ in range(count):
            backend = pool.pick()
            assert backend is not None
            pool.start(backend)
        assert set(pool.loads.own) == {round_number}


@pytest.mark.parametrize("count", SIZES)
def test_attempts_spread_in_proportion_to_the_weights(count: int) -> None:
    weights = [1 + slot % 4 for slot in range(count)]
    pool = Pool(weights)
    for _ in range(3 * sum(weights)):
        backend = pool.pick()
        assert backend is not None
        pool.start(backend)
    assert list(pool.loads.own) == [3 * weight for weight in weights]


@pytest.mark.parametrize("count", SIZES)
def test_the_least_recently_picked_backend_wins_if_the_loads_are_equal(count: int) -> None:
    pool = Pool([1] * count)
    first = [pool.pick() for _ in range(count)]
    assert first == pool.backends
    assert [pool.pick() for _ in range(count)] == first


def picks_with(pool: Pool, in_flight: int, picks: int) -> Counter[BackendState]:
    """Make `picks` picks, while `in_flight` requests are always in flight. The requests end in the order of their
    start.
    """
    live: deque[BackendState] = deque()
    picked: Counter[BackendState] = Counter()
    for _ in range(picks):
        if len(live) == in_flight:
            pool.finish(live.popleft())
        backend = pool.pick()
        assert backend is not None
        pool.start(backend)
        live.append(backend)
        picked[backend] += 1
    for backend in live:
        pool.finish(backend)
    return picked


@pytest.mark.parametrize("count", SIZES)
def test_idle_backends_are_picked_in_proportion_to_their_weights(count: int) -> None:
    weights = [5] + [1 + slot % 2 for slot in range(count - 1)]
    picked = picks_with(Pool(weights, offset=0.4), 1, 10 * sum(weights))
    assert [picked[backend] for backend in picked] == [10 * backend.weight for backend in picked]


@pytest.mark.parametrize("in_flight", [2, 3, 4, 6, 10, 20])
def test_an_idle_backend_with_a_low_weight_does_not_get_every_request(in_flight: int) -> None:
    """A backend in slow start has such a low weight. If only the load decided, it would get up to a quarter of the
    requests.
    """
    pool = Pool([20, 20, 20, 2])
    picked = picks_with(pool, in_flight, 2000)
    assert abs(picked[pool.backends[3]] / 2000 - 2 / 62) < 0.002


def test_a_slow_backend_gets_few_requests_despite_a_high_weight() -> None:
    """The requests at the slow backend never end. The other backends get one request at a time."""
    pool = Pool([5, 5, 1])
    slow = pool.backends[0]
    for _ in range(100):
        backend = pool.pick()
        assert backend is not None
        pool.start(backend)
        if backend is not slow:
            pool.finish(backend)
    assert pool.loads.own[0] == 1


def test_a_backend_that_was_busy_for_a_while_gets_no_extra_picks_afterwards() -> None:
    pool = Pool([2, 1, 1])
    busy = pool.backends[1]
    pool.loads.own[1] = 10
    assert busy not in picks_with(pool, 1, 100)
    pool.loads.own[1] = 0
    assert picks_with(pool, 1, 40)[busy] in (10, 11)


@pytest.mark.parametrize("count", [3, 20])
def test_frequent_weight_changes_give_no_backend_extra_picks(count: int) -> None:
    """In a slow start, weights change 20 times. The light backend must not get a request after each change."""
    pool = Pool([20] * count)
    light = pool.backends[-1]
    picked, share = 0, 0.0
    for step in range(200):
        weights = [20] * (count - 1) + [1 + step % 2]
        pool.strategy.rebuild(pool.backends, weights)
        picked += picks_with(pool, 1, count)[light]
        share += count * weights[-1] / sum(weights)
    assert abs(picked - share) < 2


@pytest.mark.parametrize("count", SIZES)
def test_the_backend_that_finished_a_request_is_picked_next(count: int) -> None:
    pool = Pool([1] * count)
    for backend in pool.backends:
        assert pool.pick() is backend
        pool.start(backend)
    middle = pool.backends[count // 2]
    pool.finish(middle)
    assert pool.pick() is middle
    pool.start(middle)
    assert pool.pick() is pool.backends[0]


@pytest.mark.parametrize("count", SIZES + LARGE)
def test_excluded_backends_are_not_picked(count: int) -> None:
    pool = Pool([1 + slot % 2 for slot in range(count)])
    assert pool.pick(*pool.backends[:-1]) is pool.backends[-1]
    assert pool.pick(*pool.backends) is None
    left = pool.backends[2:]
    assert all(pool.pick(*pool.backends[:2]) in left for _ in range(50))


@pytest.mark.parametrize("count", LARGE)
def test_attempts_in_a_large_pool_spread_nearly_in_proportion_to_the_weights(count: int) -> None:
    weights = [1 + slot % 4 for slot in range(count)]
    pool = Pool(weights)
    for _ in range(10 * sum(weights)):
        backend = pool.pick()
        assert backend is not None
        pool.start(backend)
    # With one random choice instead of two, the differences would be up to 18.
    assert all(abs(held - 10 * weight) <= 6 for held, weight in zip(pool.loads.own, weights, strict=True))


@pytest.mark.parametrize("count", LARGE)
def test_requests_of_all_workers_decide_which_backend_is_less_loaded(count: int) -> None:
    pool = Pool([1, 3] + [1] * (count - 2), others=2)
    light, heavy = pool.backends[:2]
    rest = pool.backends[2:]
    other = pool.loads.others[1]
    assert isinstance(other, list)
    for held, expected in (((2, 5), heavy), ((1, 5), light)):
        other[:2] = held
        picked = [pool.pick(*rest) for _ in range(100)]
        # Sometimes, both draws give the same backend. The probability is (3/4)**2 for the heavy one, and (1/4)**2 for
        # the light one.
        assert picked.count(expected) > (80 if expected is heavy else 30)


def test_a_busy_backend_of_a_large_pool_gets_very_few_requests() -> None:
    pool = Pool([1] * 100)
    pool.loads.own[7] = 5
    picked = [pool.pick() for _ in range(2000)]
    assert picked.count(pool.backends[7]) <= 2  # only if both draws give it, which has a chance of 1 in 10,000


@pytest.mark.parametrize("count", SIZES)
def test_requests_of_other_workers_count_at_once(count: int) -> None:
    pool = Pool([1] * count, others=2)
    other = pool.loads.others[1]
    assert isinstance(other, list)
    for target in range(count):
        other[:] = [2] * count
        other[target] = 1
        assert pool.pick() is pool.backends[target]


@pytest.mark.parametrize("count", [8, EXACT_MAX])
def test_the_strategy_notices_that_a_request_has_ended_without_a_report(count: int) -> None:
    pool = Pool([1] * count)
    for backend in pool.backends:
        pool.start(backend)
    pool.loads.own[7] -= 1  # its exchange belonged to an older generation
    assert pool.pick() is pool.backends[7]


def test_the_strategy_notices_an_ended_request_even_if_the_total_load_is_unchanged() -> None:
    pool = Pool([1] * 20)
    for backend in pool.backends:
        pool.start(backend)
    pool.pick()
    pool.start(pool.backends[7])
    pool.loads.own[7] -= 1
    picked = [pool.pick() for _ in range(20)]
    assert pool.backends[7] in picked


@pytest.mark.parametrize("gap", [False, True])
@pytest.mark.parametrize("count", [8, 40, 150])
def test_the_picks_are_the_same_with_shared_memory_and_with_lists(count: int, gap: bool) -> None:
    rng = Random(4)
    counts = [[rng.randrange(4) for _ in range(count)] for _ in range(3)]
    rows = [memoryview(bytearray(8 * count)).cast("q") for _ in counts]
    for row, values in zip(rows, counts, strict=True):
        for slot, value in enumerate(values):
            row[slot] = value
    backends = make_backends([1] * count)
    if gap:
        del backends[count // 2]
    picks = []
    for own, *others in (counts, rows):
        strategy = LeastConnections(LoadTable(own, others))
        strategy.rebuild(backends, [1] * len(backends))
        picked = []
        draws = Random(5)
        for step in range(300):
            backend = strategy.pick(now=step * 0.01, key=None, exclude=(), rng=draws)
            assert backend is not None
            own[backend.slot] += 1
            others[0][(step * 7) % count] = step % 3
            picked.append(backend)
        picks.append(picked)
    assert picks[0] == picks[1]


@pytest.mark.parametrize(("before", "after"), [(5, 6), (50, 60), (60, 20), (20, 60), (60, 3), (3, 20)])
def test_a_new_list_of_backends_keeps_the_order_of_picks(before: int, after: int) -> None:
    backends = make_backends([1] * max(before, after))
    strategy = LeastConnections(make_loads(len(backends)))
    strategy.rebuild(backends[:before], [1] * before)
    names_of_picks(strategy, 2)
    strategy.rebuild(backends[:after], [1] * after)
    newcomers = backends[before:after]
    stayed = backends[2 : min(before, after)]
    expected = [backend.name for backend in (*newcomers, *stayed, *backends[:2])]
    assert names_of_picks(strategy, after) == expected


def test_the_offset_decides_which_backend_is_first() -> None:
    assert names_of_picks(Pool([1] * 4, offset=0.5).strategy, 4) == list("cdab")
    pool = Pool([1] * 40, offset=0.25)
    assert pool.pick() is pool.backends[10]


@pytest.mark.parametrize("count", SIZES)
def test_the_first_requests_of_many_workers_follow_the_weights(count: int) -> None:
    weights = [5] + [1] * (count - 1)
    whole = sum(weights)
    pools = [Pool(weights, offset=(worker + 0.5) / whole) for worker in range(whole)]
    first = Counter(backend.name for pool in pools if (backend := pool.pick()))
    assert [first[backend.name] for backend in pools[0].backends] == weights


def test_an_empty_pool_picks_no_backend() -> None:
    strategy = LeastConnections(make_loads(0))
    assert names_of_picks(strategy, 1) == ["-"]
    strategy.rebuild([], [])
    assert names_of_picks(strategy, 1) == ["-"]


@pytest.mark.parametrize("count", [3, 20, 100])
def test_a_removed_backend_may_still_finish_its_requests(count: int) -> None:
    pool = Pool([1] * count)
    gone = pool.backends[0]
    pool.start(gone)
    pool.strategy.rebuild(pool.backends[1:], [1] * (count - 1))
    pool.finish(gone)
    assert pool.pick() in pool.backends[1:]


@pytest.mark.parametrize("sizes", [(100, 20, 100, 3), (3, 100, 20), (20, 100, 0, 100)])
def test_a_pool_of_any_size_uses_all_its_backends(sizes: tuple[int, ...]) -> None:
    pool = Pool([1] * 100)
    for size in sizes:
        pool.strategy.rebuild(pool.backends[:size], [1] * size)
        picked = {pool.pick() for _ in range(20 * size)}
        assert picked == set(pool.backends[:size])


class Draws(Random):
    """Random numbers with which a large pool draws the backends at these places, one after the other."""

    def __init__(self, count: int, *places: int) -> None:
        super().__init__()
        self._numbers = iter([(place + 0.01) / count for place in places])

    def random(self) -> float:
        return next(self._numbers)


@pytest.mark.parametrize(
    ("weights", "loads", "chosen"),
    [
        ((4, 4), (1, 0), 1),
        ((4, 4), (1, 1), 0),
        ((2, 4), (1, 2), 0),  # the loads are equal
        ((4, 2), (1, 0), 1),  # the loads are equal after one more request
        ((4, 1), (2, 0), 0),  # the idle backend would then have the higher load
        ((4, 1), (3, 0), 1),
    ],
)
def test_a_large_pool_picks_the_second_random_backend_only_if_it_is_less_loaded(
    weights: tuple[int, int], loads: tuple[int, int], chosen: int
) -> None:
    pool = Pool([*weights, *[4] * EXACT_MAX])
    pool.loads.own[0], pool.loads.own[1] = loads
    pool.rng = Draws(len(pool.backends), 0, 1)
    assert pool.pick() is pool.backends[chosen]


def test_a_large_pool_picks_nothing_if_all_backends_have_failed() -> None:
    pool = Pool([1] * LARGE[0])
    assert pool.pick(*pool.backends) is None


def test_a_small_pool_keeps_its_order_of_picks_when_weights_change() -> None:
    pool = Pool([1] * 4)
    first = pool.pick()
    pool.strategy.rebuild(pool.backends, [2, 2, 2, 2])
    assert first not in [pool.pick() for _ in range(3)]
    assert pool.pick() is first
