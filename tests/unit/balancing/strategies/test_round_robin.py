"""The strategy `round_robin`: backends get requests strictly in turn."""

from collections import Counter
from random import Random

import pytest

from balancer.balancing.strategies.round_robin import RoundRobin
from tests.support.samples.backends import make_backends, names_of_picks


def strategy_of(count: int, offset: float = 0.0) -> RoundRobin:
    strategy = RoundRobin(offset)
    strategy.rebuild(make_backends([1] * count), [1] * count)
    return strategy


def test_backends_are_picked_in_the_order_of_the_file() -> None:
    assert names_of_picks(strategy_of(3), 7) == list("abcabca")


@pytest.mark.parametrize("count", [1, 2, 3, 10, 64])
def test_the_numbers_of_picks_differ_by_at_most_one(count: int) -> None:
    strategy = strategy_of(count)
    counts: Counter[str] = Counter({backend.name: 0 for backend in make_backends([1] * count)})
    for _ in range(5 * count + 3):
        counts.update(names_of_picks(strategy, 1))
        assert max(counts.values()) - min(counts.values()) <= 1


def test_the_offset_decides_which_backend_is_first() -> None:
    assert names_of_picks(strategy_of(4, 0.5), 5) == list("cdabc")
    assert names_of_picks(strategy_of(4, 0.999), 2) == list("da")


def test_an_empty_pool_picks_no_backend_and_keeps_the_offset() -> None:
    strategy = RoundRobin(0.5)
    assert names_of_picks(strategy, 1) == ["-"]
    strategy.rebuild([], [])
    assert names_of_picks(strategy, 1) == ["-"]
    strategy.rebuild(make_backends([1, 1]), [1, 1])
    assert names_of_picks(strategy, 1) == ["b"]


def test_an_excluded_backend_is_skipped_in_the_rotation() -> None:
    strategy = strategy_of(3)
    a, b, c = make_backends([1, 1, 1])
    strategy.rebuild([a, b, c], [1, 1, 1])
    rng = Random(1)
    assert strategy.pick(now=0.0, key=None, exclude={a}, rng=rng) is b
    assert strategy.pick(now=0.0, key=None, exclude=[a, c], rng=rng) is b
    assert strategy.pick(now=0.0, key=None, exclude=(a, b, c), rng=rng) is None
    assert strategy.pick(now=0.0, key=None, exclude=(), rng=rng) is c


def test_a_rebuild_does_not_change_which_backend_is_next() -> None:
    a, b, c, d = make_backends([1] * 4)
    strategy = RoundRobin()
    strategy.rebuild([a, b, c], [1] * 3)
    assert names_of_picks(strategy, 1) == ["a"]
    strategy.rebuild([d, a, b, c], [1] * 4)
    assert names_of_picks(strategy, 1) == ["b"]


def test_the_following_backend_is_picked_if_the_next_one_was_removed() -> None:
    a, b, c, d = make_backends([1] * 4)
    strategy = RoundRobin()
    strategy.rebuild([a, b, c], [1] * 3)
    assert names_of_picks(strategy, 1) == ["a"]
    strategy.rebuild([a, c], [1] * 2)
    assert names_of_picks(strategy, 1) == ["c"]
    strategy.rebuild([d], [1])
    assert names_of_picks(strategy, 2) == ["d", "d"]
