"""The strategy `adaptive`, one request at a time. tests/simulation/test_adaptive.py tests it under load."""

from collections import Counter
from random import Random

import pytest

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.pool import PoolState
from balancer.balancing.strategies.adaptive import DRAWS, EXACT_MAX, Adaptive
from balancer.balancing.strategies.response_times import ROUTE_KEPT, Question
from balancer.balancing.strategies.track_record import OVERDUE_PAUSE, PAUSE_MAX
from tests.support.samples.backends import make_backends, make_loads, names_of_picks

USUAL = 0.01  # seconds


class Pool:
    """A strategy whose backends have answered some requests in the usual time."""

    def __init__(self, weights: list[int], others: int = 0) -> None:
        self.backends = make_backends(weights)
        self.loads = make_loads(len(weights), others)
        self.strategy = Adaptive(self.loads)
        self.strategy.rebuild(self.backends, weights)
        self.times = self.strategy.times
        self.now = 1000.0
        self.rng = Random(1)
        self.serve(20 * len(weights))

    def pick(self, *exclude: BackendState) -> BackendState:
        backend = self.strategy.pick(now=self.now, key=None, exclude=exclude, rng=self.rng)
        assert backend is not None
        return backend

    def ask(self, backend: BackendState, route: str = "page") -> Question:
        """Send a request to `backend`, as if the strategy had no other choice."""
        assert self.pick(*(each for each in self.backends if each is not backend)) is backend
        return self.times.asked(backend, route, self.now)

    def answer(self, backend: BackendState, seconds: float, route: str = "page") -> None:
        question = self.ask(backend, route)
        self.now += seconds
        self.times.answered(question, self.now)

    def serve(self, count: int, **seconds: float) -> Counter[str]:
        """Send requests one after the other, and count them by backend. `seconds` has the times of slow backends."""
        served: Counter[str] = Counter()
        for _ in range(count):
            backend = self.pick()
            question = self.times.asked(backend, "page", self.now)
            self.now += seconds.get(backend.name, USUAL)
            self.times.answered(question, self.now)
            served[backend.name] += 1
        return served


def test_equal_backends_take_turns() -> None:
    assert Pool([1, 1, 1]).serve(30) == {"a": 10, "b": 10, "c": 10}


def test_workers_begin_at_different_backends() -> None:
    backends, first = make_backends([1] * 4), set()
    for offset in (0.1, 0.35, 0.6, 0.85):
        strategy = Adaptive(make_loads(4), offset)
        strategy.rebuild(backends, [1] * 4)
        first.update(names_of_picks(strategy, 1))
    assert len(first) == 4


@pytest.mark.parametrize("weights", [[5, 1, 1], [95, 5], [1, 2, 4, 8]])
def test_idle_backends_get_their_shares_by_weight(weights: list[int]) -> None:
    pool = Pool(weights)
    served = pool.serve(1000)
    for backend in pool.backends:
        assert served[backend.name] / 1000 == pytest.approx(backend.weight / sum(weights), abs=0.05)


def test_a_backend_in_slow_start_gets_its_share_although_it_is_idle() -> None:
    pool = Pool([1, 1, 1])
    pool.backends[0].share = 0.1
    PoolState("p", pool.strategy, pool.backends, pool.loads)
    pool.loads.others = [[0, 2, 2]]
    assert pool.serve(210)["a"] in range(9, 12)


def test_a_pick_also_considers_the_requests_of_other_workers() -> None:
    pool = Pool([1, 1, 1])
    pool.loads.others = [[1, 0, 0], [0, 0, 1]]
    assert pool.serve(5) == {"b": 5}


def test_a_backend_is_avoided_after_one_very_slow_response() -> None:
    pool = Pool([1, 1, 1])
    pool.answer(pool.backends[0], 50 * USUAL)
    assert "a" not in pool.serve(50)


def test_a_slow_backend_serves_if_the_others_are_excluded() -> None:
    pool = Pool([1, 1])
    pool.serve(100, a=20 * USUAL)
    assert pool.pick(pool.backends[1]).name == "a"


def test_a_slow_backend_is_used_again_if_the_other_backends_become_slow_too() -> None:
    pool = Pool([1, 1])
    pool.serve(3000, a=5 * USUAL)
    assert pool.serve(100, a=5 * USUAL, b=10 * USUAL)["a"] > 50


def test_a_slow_backend_is_tried_less_and_less_often_until_it_answers_quickly() -> None:
    pool = Pool([1, 1])
    assert pool.serve(6000, a=20 * USUAL)["a"] < 10
    pool.now += 1.1 * PAUSE_MAX
    assert pool.serve(20) == {"a": 10, "b": 10}


def test_a_backend_is_avoided_while_its_request_is_overdue() -> None:
    pool = Pool([1, 1, 1])
    pool.ask(pool.backends[0])
    pool.now += 5 * USUAL
    assert "a" not in pool.serve(20)


def test_one_long_poll_excludes_its_backend_only_for_a_moment() -> None:
    pool = Pool([1, 1, 1])
    pool.answer(pool.backends[0], 30.0, "poll")
    pool.answer(pool.backends[0], 30.0, "poll")
    pool.ask(pool.backends[0])  # this long poll has the route of the pages
    pool.now += 1.2 * OVERDUE_PAUSE
    assert pool.serve(30)["a"] == 10


def test_an_expensive_route_does_not_make_a_backend_count_as_slow_or_overdue() -> None:
    pool = Pool([1, 1, 1])
    a, b, _ = pool.backends
    pool.answer(a, 100 * USUAL, "report")
    pool.answer(a, 100 * USUAL, "report")
    pool.ask(b, "report")
    assert pool.serve(30) == {"a": 10, "b": 10, "c": 10}


@pytest.mark.parametrize(("has_slow_pages", "picked"), [(False, "b"), (True, "a")])
def test_an_overdue_request_outweighs_the_load_only_in_a_pool_without_slow_pages(
    has_slow_pages: bool, picked: str
) -> None:
    pool = Pool([1, 1])
    for backend in pool.backends if has_slow_pages else ():
        pool.answer(backend, 30 * USUAL)
        pool.serve(20)
    pool.ask(pool.backends[0])
    pool.now += 20 * USUAL
    pool.loads.others = [[1, 2]]
    assert pool.pick().name == picked


def test_an_overdue_request_outweighs_the_load_again_long_after_a_slow_page() -> None:
    pool = Pool([1, 1])
    pool.answer(pool.backends[1], 100 * USUAL)
    pool.serve(2000)
    pool.ask(pool.backends[0])
    pool.now += 20 * USUAL
    pool.loads.others = [[1, 20]]
    assert pool.pick().name == "b"


def test_a_fast_failure_counts_as_a_slow_response() -> None:
    pool = Pool([1, 1, 1])
    for _ in range(10):
        pool.serve(3)
        pool.times.failed(pool.ask(pool.backends[0]), pool.now)
    assert "a" not in pool.serve(10)


def test_fast_rejections_attract_no_requests() -> None:
    pool = Pool([1, 1, 1])
    for _ in range(200):
        pool.times.rejected(pool.ask(pool.backends[0]))
        pool.serve(2)
    assert pool.serve(30) == {"a": 10, "b": 10, "c": 10}


@pytest.mark.parametrize(("waited", "requests"), [(0.0, 10), (50 * USUAL, 0)])
def test_a_cancelled_attempt_counts_only_if_it_was_late(waited: float, requests: int) -> None:
    pool = Pool([1, 1, 1])
    question = pool.ask(pool.backends[0])
    pool.now += waited
    pool.times.withdrawn(question, pool.now)
    pool.times.rejected(pool.ask(pool.backends[0]))  # nothing is overdue after this
    assert pool.serve(30)["a"] == requests


def test_requests_are_spread_evenly_again_after_a_long_failure_of_all_backends() -> None:
    pool = Pool([1, 1, 1])
    for _ in range(2000):
        pool.now += USUAL
        pool.times.failed(pool.times.asked(pool.pick(), "page", pool.now), pool.now)
    pool.serve(500)
    assert pool.serve(30) == {"a": 10, "b": 10, "c": 10}


def test_a_rebuild_keeps_what_was_learned_about_the_backends_that_stay() -> None:
    pool = Pool([1, 1, 1])
    a, b, c = pool.backends
    pool.answer(a, 100 * USUAL)
    pool.answer(b, 100 * USUAL)
    pool.strategy.rebuild([a, c], [1, 1])
    pool.strategy.rebuild([a, b, c], [1, 1, 1])
    assert pool.serve(20) == {"b": 10, "c": 10}


def test_no_records_are_kept_for_attempts_at_removed_backends() -> None:
    pool = Pool([1, 1])
    a, b = pool.backends
    earlier = pool.ask(a)
    pool.strategy.rebuild([b], [1])
    pool.times.answered(earlier, pool.now + 1)
    pool.times.failed(pool.times.asked(a, "page", pool.now), pool.now + 1)
    assert list(pool.times._records) == [b]


def test_routes_without_requests_are_forgotten() -> None:
    pool = Pool([1])
    pool.answer(pool.backends[0], USUAL, "removed")
    pool.now += ROUTE_KEPT + 1
    pool.serve(1)
    pool.answer(pool.backends[0], USUAL, "new")
    assert list(pool.times._routes) == ["page", "new"]


def test_a_large_pool_avoids_its_slow_backends() -> None:
    pool = Pool([1] * 2 * EXACT_MAX)
    slow = dict.fromkeys("abcdef", 20 * USUAL)
    pool.serve(3000, **slow)
    served = pool.serve(1000, **slow)
    assert len(served.keys() - slow.keys()) == 2 * EXACT_MAX - len(slow)
    assert sum(served[name] for name in slow) <= 10  # round robin: 94


def test_a_large_pool_finds_the_only_backend_that_is_not_excluded() -> None:
    pool = Pool([1] * 2 * EXACT_MAX)
    assert pool.pick(*pool.backends[1:]).name == "a"


def test_a_pick_in_a_large_pool_looks_at_few_backends() -> None:
    class Row(list[int]):
        reads = 0

        def __getitem__(self, slot):  # type: ignore[no-untyped-def]
            self.reads += 1
            return 0

    row = Row()
    strategy = Adaptive(LoadTable(row))
    strategy.rebuild(make_backends([1] * 1000), [1] * 1000)
    names_of_picks(strategy, 10)
    assert row.reads == 10 * DRAWS
