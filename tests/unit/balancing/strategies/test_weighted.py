"""Smooth weighted round robin, pick by pick."""

from collections import Counter
from random import Random

import pytest

from balancer.balancing.strategies.weighted import Weighted
from tests.support.samples.backends import make_backends, names_of_picks


def strategy_of(weights: list[int]) -> Weighted:
    strategy = Weighted()
    strategy.rebuild(make_backends(weights), weights)
    return strategy


@pytest.mark.parametrize(
    ("weights", "order"),
    [
        ([5, 1, 1], "aabacaa"),
        ([1, 1, 1], "abc"),
        ([1, 2], "bab"),
        ([2, 1], "aba"),
        ([3, 2, 1], "abacba"),
        ([1], "a"),
    ],
)
def test_backends_are_picked_in_the_order_of_nginx(weights: list[int], order: str) -> None:
    assert "".join(names_of_picks(strategy_of(weights), 3 * len(order))) == order * 3


@pytest.mark.parametrize(
    ("weights", "left_out", "order"),
    [
        ([5, 1, 1], "a a c a b b bc - ac a - bc - a ab - - - - - - - - -", "bcabaaacbbaaabcabacaaaab"),
        ([2, 2, 1], "c a b c - - bc ac - bc ab c - - - a - - - - - - - -", "abcbababaacbcabbacbabacb"),
        ([1, 1, 1, 1], "d d - ad - a b - ad b - - - - - -", "abcbdcabcdacbdac"),
        ([3, 1, 1, 3], "a bc ab d - b ab - - bcd d - - d - b - - - - - - - -", "dadcaddbaacdacdabdadacda"),
    ],
)
def test_picks_follow_the_order_of_nginx_even_if_some_backends_are_excluded(
    weights: list[int], left_out: str, order: str
) -> None:
    """With each pick, the current values of all backends that are not excluded rise by their weights. The backend with
    the highest value is picked, and its value falls by the sum of these weights.
    """
    strategy = Weighted()
    backends = make_backends(weights)
    strategy.rebuild(backends, weights)
    picked = ""
    for names in left_out.split():
        exclude = {backend for backend in backends if backend.name in names}
        backend = strategy.pick(now=0.0, key=None, exclude=exclude, rng=Random(1))
        assert backend is not None
        picked += backend.name
    assert picked == order


def test_a_new_weight_or_backend_applies_from_the_next_pick_on() -> None:
    a, b, c = make_backends([1, 1, 1])
    strategy = Weighted()
    strategy.rebuild([a, b], [1, 1])
    strategy.rebuild([a, b], [3, 1])
    assert names_of_picks(strategy, 4) == list("aaba")
    strategy.rebuild([a, c], [3, 1])
    assert names_of_picks(strategy, 4) == list("aaca")


@pytest.mark.parametrize(
    ("weights", "picks", "order"),
    [((2, 1, 1), "a", "baca"), ((1, 3, 1), "b", "abcbb"), ((1, 1, 1), "ab", "abc")],
    ids=["a is ahead", "b is ahead", "none is ahead"],
)
def test_a_new_backend_does_not_change_the_order_of_the_other_backends(
    weights: tuple[int, ...], picks: str, order: str
) -> None:
    """A backend that has just been picked still has its next turn later. A new backend begins neither ahead of its
    share nor behind it.
    """
    strategy = Weighted()
    backends = make_backends(weights)
    strategy.rebuild(backends[:2], weights[:2])
    assert names_of_picks(strategy, len(picks)) == list(picks)
    strategy.rebuild(backends, weights)
    assert names_of_picks(strategy, len(order)) == list(order)


def test_equal_backends_are_picked_in_the_order_of_the_file() -> None:
    strategy = Weighted()
    a, b, c = make_backends([1, 1, 1])
    strategy.rebuild([b, c], [1, 1])
    assert names_of_picks(strategy, 2) == list("bc")
    strategy.rebuild([a, b, c], [1, 1, 1])
    assert names_of_picks(strategy, 3) == list("abc")


def test_an_empty_pool_picks_no_backend() -> None:
    assert names_of_picks(Weighted(), 1) == ["-"]
    strategy = strategy_of([1])
    strategy.rebuild([], [])
    assert names_of_picks(strategy, 1) == ["-"]


def test_excluded_backends_are_never_picked_even_if_all_are_excluded() -> None:
    strategy = Weighted()
    a, b, c = make_backends([5, 1, 1])
    (stranger,) = make_backends([1])
    strategy.rebuild([a, b, c], [5, 1, 1])
    rng = Random(1)
    picked = [strategy.pick(now=0.0, key=None, exclude=(a, stranger), rng=rng) for _ in range(4)]
    assert picked == [b, c, b, c]
    assert strategy.pick(now=0.0, key=None, exclude={a, b, c}, rng=rng) is None
    assert "".join(names_of_picks(strategy, 7)) == "aabacaa"


def test_a_backend_gets_no_extra_picks_after_a_long_exclusion() -> None:
    strategy = Weighted()
    backends = make_backends([1, 1])
    strategy.rebuild(backends, [1, 1])
    for _ in range(1000):
        assert strategy.pick(now=0.0, key=None, exclude=[backends[0]], rng=Random(1)) is backends[1]
    assert Counter(names_of_picks(strategy, 10)) == {"a": 5, "b": 5}


def test_setting_the_same_backends_again_changes_nothing() -> None:
    strategy = Weighted()
    backends = make_backends([5, 1, 1])
    strategy.rebuild(backends, [5, 1, 1])
    assert names_of_picks(strategy, 3) == list("aab")
    strategy.rebuild(list(backends), [5, 1, 1])
    assert names_of_picks(strategy, 4) == list("acaa")


def test_remaining_backends_get_equal_shares_if_the_list_changes_at_every_pick() -> None:
    strategy = Weighted()
    backends = make_backends([1] * 6)
    counts: Counter[str] = Counter()
    for turn in range(500):
        present = backends if turn % 2 else backends[:5]
        strategy.rebuild(present, [1] * len(present))
        counts.update(names_of_picks(strategy, 1))
    assert min(counts[backend.name] for backend in backends[:5]) >= 90


def test_a_backend_that_is_often_removed_and_added_gets_its_share_while_in_use() -> None:
    strategy = Weighted()
    backends = make_backends([1, 2, 3])
    for _ in range(20):
        strategy.rebuild(backends[1:], [2, 3])
        names_of_picks(strategy, 3)
        strategy.rebuild(backends, [1, 2, 3])
        counts = Counter(names_of_picks(strategy, 12))
        assert 1 <= counts["a"] <= 3
        assert 3 <= counts["b"] <= 5
        assert 5 <= counts["c"] <= 7


def test_a_large_pool_that_shrinks_to_two_backends_alternates_between_them_at_once() -> None:
    strategy = Weighted()
    backends = make_backends([1] * 1000)
    strategy.rebuild(backends, [1] * 1000)
    assert names_of_picks(strategy, 1) == ["a"]
    strategy.rebuild(backends[:2], [1, 1])
    counts = Counter(names_of_picks(strategy, 20))
    assert abs(counts["a"] - counts["b"]) <= 2
