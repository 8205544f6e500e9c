"""Backends that are much slower than their pool: when their share is reduced, by how much, and how it grows again."""

from math import log
from random import Random

import pytest

from balancer.health.ejection import Decision, Verdict
from balancer.health.latency_outliers import FLOOR, LOT, NO_TIMES, AnswerTimes, LatencyOutliers
from tests.support.running.tiers import others_in_ci

WINDOW = 10.0


class Pool:
    """Backends whose times are reported once per second. Each has 20 requests per second, unless `counts` has another
    number.
    """

    def __init__(self, *, observe: bool = False) -> None:
        self.outliers = LatencyOutliers()
        self.observe = observe
        self.now = 0.0

    def second(self, *times: float | None, counts: dict[int, int] | None = None) -> list[Decision]:
        for slot, mean in enumerate(times):
            if mean is not None:
                count = (counts or {}).get(slot, 20)
                self.outliers.add(slot, AnswerTimes.alike(count, mean * count))
        self.now += 1.0
        return self.outliers.look(self.now, WINDOW, observe=self.observe)

    def seconds(self, count: int, *times: float | None, counts: dict[int, int] | None = None) -> list[Decision]:
        return [decision for _ in range(count) for decision in self.second(*times, counts=counts)]


def verdicts(decisions: list[Decision]) -> list[tuple[int, Verdict]]:
    return [(decision.slot, decision.verdict) for decision in decisions]


def test_three_slow_groups_of_requests_in_a_row_lower_the_share() -> None:
    pool = Pool()
    assert pool.seconds(2, 0.3, 0.01, 0.01, 0.01) == []
    [decision] = pool.second(0.3, 0.01, 0.01, 0.01)
    assert (decision.slot, decision.verdict, decision.cause) == (0, Verdict.SLOWED, "latency")
    assert decision.evidence == "first byte after 300 ms on average, 10 ms at the other backends; share 3%"
    assert pool.outliers.share(0) == pytest.approx(1 / 30)
    assert [pool.outliers.share(slot) for slot in (1, 2, 3)] == [1.0] * 3


def test_a_backend_that_stays_slow_is_reported_once() -> None:
    pool = Pool()
    assert verdicts(pool.seconds(100, 0.3, 0.01, 0.01)) == [(0, Verdict.SLOWED)]


def test_a_share_never_falls_below_its_minimum() -> None:
    pool = Pool()
    pool.seconds(3, 60.0, 0.001, 0.001)
    assert pool.outliers.share(0) == FLOOR


@pytest.mark.parametrize(
    "between", [(0.25, 0.1, 0.1), (0.1, 0.1, 0.1), (None, None, None)], ids=["a little slow", "fine", "alone"]
)
def test_the_share_is_lowered_only_if_a_backend_is_slow_several_times_in_a_row(
    between: tuple[float | None, ...],
) -> None:
    pool = Pool()
    assert pool.seconds(2, 0.4, 0.1, 0.1) == []
    if between[0] is None:  # no other backend is left for a comparison
        pool.outliers.forget(1)
        pool.outliers.forget(2)
        pool.second(0.4)
        pool.outliers.add(1, AnswerTimes.alike(60, 6.0))  # the others have carried their part of the load
        pool.outliers.add(2, AnswerTimes.alike(60, 6.0))
    else:
        pool.second(*between)
    assert pool.seconds(2, 0.4, 0.1, 0.1) == []
    assert verdicts(pool.second(0.4, 0.1, 0.1)) == [(0, Verdict.SLOWED)]


LOTS = dict.fromkeys(range(4), 16)  # so that no mean is rounded


@pytest.mark.parametrize(
    ("others", "limit"), [(0.125, 3 * 0.125), (0.002, 0.002 + 0.020)], ids=["3 times the median", "20 ms above it"]
)
def test_a_group_of_requests_is_slow_only_if_it_exceeds_both_the_ratio_and_the_gap(others: float, limit: float) -> None:
    """At 125 ms the ratio decides, at 2 ms the gap."""
    assert Pool().seconds(10, limit, others, others, others, counts=LOTS) == []
    assert verdicts(Pool().seconds(10, limit + 1e-6, others, others, others, counts=LOTS)) == [(0, Verdict.SLOWED)]


@pytest.mark.parametrize(
    ("others", "limit"), [(0.125, 2 * 0.125), (0.002, 0.002 + 0.010)], ids=["twice the median", "10 ms above it"]
)
def test_a_group_of_requests_is_not_slow_if_it_stays_below_the_ratio_or_the_gap(others: float, limit: float) -> None:
    for own, expected in ((limit, [(0, Verdict.SPED_UP)]), (limit + 1e-6, [])):
        pool = Pool()
        pool.seconds(3, 60.0, others, others, others, counts=LOTS)
        assert verdicts(pool.second(own, others, others, others, counts=LOTS)) == expected


def test_a_low_share_is_lowered_further_only_in_large_steps() -> None:
    for own, expected in ((1.5, [(0, Verdict.SLOWED)]), (1.4999, [])):
        pool = Pool()
        pool.seconds(3, 1.0, 0.1875, 0.1875, counts=LOTS)
        assert verdicts(pool.second(own, 0.1875, 0.1875, counts=LOTS)) == expected


def test_a_single_very_long_request_does_not_lower_the_share_of_its_backend() -> None:
    pool = Pool()
    for _ in range(20):
        assert pool.seconds(2, 60.0, 0.01, 0.01) == []
        assert pool.second(0.01, 0.01, 0.01) == []


def test_a_slow_backend_must_take_3_times_the_median_and_20_ms_more_than_the_median() -> None:
    assert Pool().seconds(50, 0.299, 0.1, 0.1, 0.1) == []
    assert Pool().seconds(50, 0.0209, 0.001, 0.001, 0.001) == []
    assert verdicts(Pool().seconds(50, 0.0215, 0.001, 0.001, 0.001)) == [(0, Verdict.SLOWED)]


def test_the_much_slower_one_of_two_backends_gets_fewer_requests() -> None:
    pool = Pool()
    assert pool.seconds(20, 0.002, 0.002) == []
    assert pool.seconds(2, 1.5, 0.002) == []
    [decision] = pool.second(1.5, 0.002)
    assert (decision.slot, decision.verdict) == (0, Verdict.SLOWED)
    assert decision.evidence == "first byte after 1500 ms typically, 2 ms at the other backend; share 1%"
    assert pool.seconds(100, 1.5, 0.002) == []
    assert pool.outliers.share(1) == 1.0
    returning = pool.seconds(7, 0.002, 0.002)
    assert verdicts(returning) == [(0, Verdict.SPED_UP)] * 7
    assert returning[0].evidence == "as fast as it was; share 2%"
    assert pool.outliers.share(0) == 1.0


def test_in_a_pool_of_two_a_backend_that_becomes_slow_gets_a_lower_share() -> None:
    pool = Pool()
    assert pool.seconds(300, 0.01, 0.01) == []
    assert verdicts(pool.seconds(3, 0.1, 0.01)) == [(0, Verdict.SLOWED)]


def test_the_evidence_shows_times_of_many_seconds_in_milliseconds() -> None:
    [among_three] = Pool().seconds(3, 20.0, 2.0, 2.0)
    assert among_three.evidence.startswith("first byte after 20000 ms on average, 2000 ms at the other backends")
    [of_two] = Pool().seconds(3, 20.0, 2.0)
    assert of_two.evidence.startswith("first byte after 20000 ms typically, 2000 ms at the other backend")


def test_in_a_pool_of_two_a_backend_that_was_always_slow_gets_fewer_requests() -> None:
    assert verdicts(Pool().seconds(50, 1.5, 0.002)) == [(0, Verdict.SLOWED)]
    assert verdicts(Pool().seconds(50, None, 1.5, None, 0.002)) == [(1, Verdict.SLOWED)]


def test_in_a_pool_of_two_a_backend_that_fails_fast_does_not_affect_the_other() -> None:
    pool = Pool()
    assert pool.seconds(20, 0.2, 0.2) == []
    assert pool.seconds(200, 0.2, 0.0005) == []
    assert pool.seconds(200, 0.4, 0.0005) == [], "also where it now has all of the work"


def test_one_of_two_backends_is_slow_only_if_it_takes_5_times_as_long_and_50_ms_more() -> None:
    assert Pool().seconds(50, 0.49, 0.1) == []
    assert Pool().seconds(50, 0.050, 0.002) == []


def test_in_a_pool_of_two_only_one_backend_gets_a_lower_share() -> None:
    rng = Random(1)
    pool = Pool()
    for _ in range(3000):
        pool.second(*(rng.choice((None, 0.001, 0.01, 1.0, 30.0)) for _ in range(2)))
        assert max(pool.outliers.share(0), pool.outliers.share(1)) == 1.0


def test_a_backend_that_fails_fast_does_not_make_other_backends_count_as_slow() -> None:
    assert Pool().seconds(50, 0.05, 0.05, 0.0005) == []


def test_a_group_with_too_few_requests_waits_for_more_requests() -> None:
    pool = Pool()
    few = {0: 1}
    assert pool.seconds(3 * LOT - 1, 0.3, 0.01, 0.01, counts=few) == []
    assert verdicts(pool.second(0.3, 0.01, 0.01, counts=few)) == [(0, Verdict.SLOWED)]


@pytest.mark.parametrize(("requests", "looks"), [(10, 3), (9, 6)])
def test_three_slow_groups_of_at_least_ten_requests_lower_the_share(requests: int, looks: int) -> None:
    pool = Pool()
    counts = dict.fromkeys(range(3), requests)
    assert pool.seconds(looks - 1, 0.3, 0.01, 0.01, counts=counts) == []
    assert verdicts(pool.second(0.3, 0.01, 0.01, counts=counts)) == [(0, Verdict.SLOWED)]


def test_two_slow_backends_of_five_both_get_a_lower_share() -> None:
    assert sorted(verdicts(Pool().seconds(20, 0.3, 0.01, 0.3, 0.01, 0.01))) == [
        (0, Verdict.SLOWED),
        (2, Verdict.SLOWED),
    ]


def test_a_recovered_backend_doubles_its_share_with_each_group_of_requests() -> None:
    pool = Pool()
    pool.seconds(3, 0.08, 0.01, 0.01)
    assert pool.outliers.share(0) == pytest.approx(1 / 8)
    shares = []
    for _ in range(3):
        [decision] = pool.second(0.01, 0.01, 0.01)
        assert (decision.slot, decision.verdict, decision.cause) == (0, Verdict.SPED_UP, "latency")
        shares.append(pool.outliers.share(0))
    assert shares == pytest.approx([0.25, 0.5, 1.0])
    assert pool.seconds(20, 0.01, 0.01, 0.01) == []


def test_a_report_without_responses_counts_no_request() -> None:
    pool = Pool()
    for _ in range(5):
        for slot in range(3):
            pool.outliers.add(slot, NO_TIMES)
        assert pool.second(0.3, 0.01, 0.01, counts=dict.fromkeys(range(3), LOT - 1)) == []


def test_a_backend_that_is_neither_slow_nor_fine_keeps_its_share() -> None:
    pool = Pool()
    pool.seconds(3, 0.8, 0.1, 0.1)
    assert pool.seconds(50, 0.25, 0.1, 0.1) == []
    assert pool.outliers.share(0) == pytest.approx(1 / 8)


def test_a_backend_that_becomes_even_slower_gets_an_even_lower_share() -> None:
    pool = Pool()
    pool.seconds(3, 0.1, 0.01, 0.01)
    assert pool.seconds(5, 0.14, 0.01, 0.01) == []  # the difference is too small
    assert verdicts(pool.seconds(5, 0.5, 0.01, 0.01)) == [(0, Verdict.SLOWED)]
    assert pool.outliers.share(0) == pytest.approx(1 / 50)


def test_a_backend_with_a_low_share_is_judged_once_per_window_by_its_few_requests() -> None:
    pool = Pool()
    pool.seconds(3, 1.0, 0.001, 0.001)
    one = {0: 1}
    assert pool.seconds(9, 0.001, 0.001, 0.001, counts=one) == []
    assert verdicts(pool.second(0.001, 0.001, 0.001, counts=one)) == [(0, Verdict.SPED_UP)]
    assert pool.outliers.share(0) == pytest.approx(2 * FLOOR)


def test_the_share_stays_low_while_the_few_requests_of_a_backend_are_slow() -> None:
    pool = Pool()
    pool.seconds(3, 1.0, 0.001, 0.001)
    one = {0: 1}
    for _ in range(20):
        assert pool.second(1.0, 0.001, 0.001, counts=one) == []
        assert pool.seconds(4, None, 0.001, 0.001) == []
    assert pool.outliers.share(0) == FLOOR


def test_a_few_slow_requests_do_not_lower_a_share_further() -> None:
    pool = Pool()
    pool.seconds(3, 0.08, 0.01, 0.01)
    for _ in range(10):
        assert pool.second(60.0, 0.01, 0.01, counts={0: 1}) == []
        assert pool.seconds(4, None, 0.01, 0.01) == []
    assert pool.outliers.share(0) == pytest.approx(1 / 8)


def test_a_backend_without_requests_is_tested_again_but_called_faster_only_on_evidence() -> None:
    pool = Pool()
    pool.seconds(3, 1.0, 0.001, 0.001)
    decisions = pool.seconds(7 * int(WINDOW), None, 0.001, 0.001)
    assert verdicts(decisions) == [(0, Verdict.RETESTED)] * 7
    assert pool.outliers.share(0) == 1.0
    assert verdicts(pool.seconds(3, 0.001, 0.001, 0.001)) == [(0, Verdict.SPED_UP)]


@pytest.mark.parametrize("others", [1, 3])
def test_a_backend_is_not_blamed_for_more_than_its_part_of_the_load_or_for_the_backlog(others: int) -> None:
    pool, times = Pool(), (0.3, *[0.01] * others)
    assert pool.seconds(20, *times, counts={0: 40}) == []
    assert pool.seconds(10, *times) == []
    assert verdicts(pool.seconds(10, *times)) == [(0, Verdict.SLOWED)]


def test_the_part_of_the_load_follows_the_weight() -> None:
    pool = Pool()
    pool.outliers = LatencyOutliers(lambda slot: 1 if slot else 3)
    assert verdicts(pool.seconds(3, 0.3, 0.01, 0.01, counts={0: 60})) == [(0, Verdict.SLOWED)]


def test_a_low_share_recovers_if_the_pool_is_too_small_for_a_comparison() -> None:
    pool = Pool()
    pool.seconds(3, 1.0, 0.001, 0.001)
    pool.outliers.forget(2)
    pool.outliers.forget(1)
    pool.seconds(7 * int(WINDOW), 1.0, None)
    assert pool.outliers.share(0) == 1.0


@pytest.mark.parametrize(("silent", "slowed"), [(27, True), (28, False)])
def test_times_of_other_backends_count_for_three_windows(silent: int, slowed: bool) -> None:
    pool = Pool()
    pool.second(None, 0.01, 0.01, 0.01, counts={1: 2000})
    pool.seconds(silent, None)
    assert (verdicts(pool.seconds(3, 0.3)) == [(0, Verdict.SLOWED)]) is slowed


def test_old_times_of_other_backends_are_not_used_for_comparison() -> None:
    pool = Pool()
    pool.second(0.001, 0.001, 0.001)
    pool.seconds(3 * int(WINDOW), None, None, None)
    assert pool.seconds(20, 1.0, None) == []


def test_an_observed_slow_backend_is_reported_once_and_keeps_its_share() -> None:
    pool = Pool(observe=True)
    assert verdicts(pool.seconds(50, 1.0, 0.01, 0.01)) == [(0, Verdict.OBSERVED)]
    assert pool.outliers.share(0) == 1.0
    assert pool.seconds(5, 0.01, 0.01, 0.01) == []
    assert verdicts(pool.seconds(50, 1.0, 0.01, 0.01)) == [(0, Verdict.OBSERVED)]


def test_releasing_the_backends_restores_their_shares_and_reports_each_change() -> None:
    pool = Pool()
    pool.seconds(3, 1.0, 0.01, 0.01, 0.01)
    [decision] = pool.outliers.release("latency is off now")
    assert (decision.slot, decision.verdict) == (0, Verdict.SPED_UP)
    assert decision.evidence == "latency is off now; share 100%"
    assert pool.outliers.share(0) == 1.0
    assert pool.outliers.release("again") == []


def test_a_removed_backend_loses_its_lowered_share() -> None:
    pool = Pool()
    pool.seconds(3, 1.0, 0.01, 0.01, 0.01)
    pool.outliers.forget(0)
    pool.outliers.forget(0)
    assert pool.outliers.share(0) == 1.0


@pytest.mark.parametrize("backends", others_in_ci([2, 3, 4, 5]))
def test_equal_backends_with_widely_varying_times_rarely_get_a_lower_share(backends: int) -> None:
    rng = Random(backends)
    pool = Pool()
    slowed = 0
    for _ in range(1500):
        means = [sum(rng.lognormvariate(-4.0, 1.0) for _ in range(20)) / 20 for _ in range(backends)]
        slowed += sum(decision.verdict is Verdict.SLOWED for decision in pool.second(*means))
    assert slowed == 0


def test_a_page_that_is_slow_at_both_backends_lowers_the_share_of_neither() -> None:
    """Every tenth request takes 10 s. So most groups of requests have more or fewer slow requests than those of the
    other backend.
    """
    rng = Random(3)
    pool = Pool()
    for _ in range(3000):
        for slot in (0, 1):
            times = [10.0 if rng.random() < 0.1 else 0.005 for _ in range(LOT)]
            pool.outliers.add(slot, AnswerTimes(LOT, sum(times), sum(map(log, times))))
        pool.now += 1.0
        assert pool.outliers.look(pool.now, WINDOW, observe=False) == []


def test_the_median_excludes_the_compared_backend() -> None:
    for values in ([0.1, 0.2, 0.3, 1.0], [0.1, 0.2, 1.0, 0.3, 0.4], [1.0, 0.1, 0.1]):
        pool = Pool()
        slow = values.index(1.0)
        others = sorted(values[:slow] + values[slow + 1 :])
        median = (others[(len(others) - 1) // 2] + others[len(others) // 2]) / 2
        pool.seconds(3, *values)
        assert pool.outliers.share(slow) == pytest.approx(median)


def test_the_evidence_contains_the_median_of_the_other_backends() -> None:
    pool = Pool()
    pool.seconds(3, 1.0, 0.1, 0.2, 0.3)
    [decision] = pool.second(0.15, 0.1, 0.2, 0.3)
    assert (decision.slot, decision.verdict) == (0, Verdict.SPED_UP)
    assert decision.evidence.startswith("first byte after 150 ms on average, 200 ms at the other backends")
