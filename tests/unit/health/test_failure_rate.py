"""The rule that finds backends with an unusual failure rate: its probabilities, its false alarms and its speed."""

from math import comb
from random import Random

import pytest

from balancer.health.comparison import chance_of
from balancer.health.failure_rate import ANSWERS_MIN, FailureRates, buckets_of
from tests.support.running.rows import failing


def exact_tail(failures: int, requests: int, other_failures: int, other_requests: int) -> float:
    """Return the exact tail of the hypergeometric distribution."""
    failed, all_requests = failures + other_failures, requests + other_requests
    ways = sum(comb(requests, k) * comb(other_requests, failed - k) for k in range(failures, min(requests, failed) + 1))
    return ways / comb(all_requests, failed)


def test_the_computed_probability_is_never_below_the_exact_probability() -> None:
    rng = Random(3)
    close = 0
    for _ in range(3000):
        requests, other_requests = rng.randint(1, 120), rng.randint(1, 300)
        failures, other_failures = rng.randint(0, requests), rng.randint(0, other_requests)
        table = (failures, requests, other_failures, other_requests)
        exact, bound = exact_tail(*table), chance_of(*table)
        assert bound >= exact * (1.0 - 1e-9)
        if failures / requests >= 2 * other_failures / other_requests and failures:
            close += 1
            assert bound <= 2.0 * exact * (1.0 + 1e-9)
    assert close > 300


def test_the_computed_probability_is_exact_if_no_other_backend_failed() -> None:
    assert chance_of(10, 20, 0, 60) == pytest.approx(exact_tail(10, 20, 0, 60), rel=1e-9)


def test_an_average_failure_rate_has_probability_1() -> None:
    assert [chance_of(0, 2, 1, 2), chance_of(5, 10, 5, 10), chance_of(0, 10, 5, 10)] == [1.0] * 3


def test_equal_backends_rarely_get_a_small_probability() -> None:
    rng = Random(5)
    tables = 4000
    below = 0
    for _ in range(tables):
        failures, other_failures = (sum(rng.random() < 0.3 for _ in range(count)) for count in (30, 60))
        below += chance_of(failures, 30, other_failures, 60) <= 0.05
    assert 0 < below / tables <= 0.05 + 3 * (0.05 * 0.95 / tables) ** 0.5


def rates(*tallies: tuple[int, int]) -> FailureRates:
    """Return the counts of the backends 0, 1, ... `tallies` has the (requests, failures) of each backend."""
    made = FailureRates(10.0)
    for slot, (requests, failures) in enumerate(tallies):
        made.add(slot, requests, failures)
    return made


def outliers(made: FailureRates) -> list[int]:
    return [slot for slot in made.suspects() if made.evidence(slot) is not None]


@pytest.mark.parametrize("others", [1, 2, 3, 4, 5, 100])
def test_a_backend_that_fails_half_of_its_requests_is_an_outlier(others: int) -> None:
    assert outliers(rates((200, 100), *[(200, 1)] * others)) == [0]


@pytest.mark.parametrize("backends", [2, 3, 4, 5, 50])
def test_backends_that_fail_equally_often_are_not_outliers(backends: int) -> None:
    def check(failures: int) -> None:
        assert outliers(rates(*[(200, failures)] * backends)) == []

    assert failing(check, [0, 2, 20, 60, 100, 150, 200]) == []


@pytest.mark.parametrize("failures", [1, 5, 10, 19])
def test_a_backend_with_too_few_requests_is_not_an_outlier(failures: int) -> None:
    assert outliers(rates((19, failures), *[(1000, 0)] * 4)) == []


def test_no_outlier_is_found_if_the_other_backends_have_too_few_requests() -> None:
    assert chance_of(900, 1000, 0, 19) < 1e-15
    assert outliers(rates((1000, 900), (19, 0))) == []
    assert outliers(rates((1000, 900), (20, 0))) == [0]
    assert outliers(rates((1000, 500))) == []


@pytest.mark.parametrize(
    ("others", "failing_now", "work"),
    [
        ([(5, 0)], (), True),
        ([(4, 0)], (), False),
        ([(3, 0), (2, 0)], (), True),  # the sum counts
        ([(100, 9)], (), True),
        ([(100, 10)], (), False),
        ([(100, 0)], (1,), False),  # its last request failed
        ([], (), False),
    ],
)
def test_the_other_backends_count_as_working_if_they_answer_and_rarely_fail(
    others: list[tuple[int, int]], failing_now: tuple[int, ...], work: bool
) -> None:
    assert rates((50, 50), *others).others_work(0, failing_now) == work


def test_a_few_failures_among_enough_requests_do_not_make_an_outlier() -> None:
    assert outliers(rates((20, 3), *[(20, 0)] * 4)) == []


def test_a_small_difference_in_failure_rates_does_not_make_an_outlier() -> None:
    assert chance_of(900, 10_000, 0, 30_000) < 1e-100
    assert outliers(rates((10_000, 900), *[(10_000, 0)] * 3)) == []  # a difference of 9 % is too small
    assert outliers(rates((10_000, 1000), *[(10_000, 0)] * 3)) == [0]
    assert outliers(rates((10_000, 1400), *[(10_000, 600)] * 3)) == []


def test_an_outlier_fails_at_least_twice_as_often_as_the_others() -> None:
    assert outliers(rates((10_000, 7999), *[(10_000, 4000)] * 3)) == []
    assert outliers(rates((10_000, 8000), *[(10_000, 4000)] * 3)) == [0]


def test_two_failing_backends_of_four_are_outliers_and_the_worst_comes_first() -> None:
    assert outliers(rates((200, 1), (200, 100), (200, 0), (200, 120))) == [3, 1]


def test_larger_pools_need_stronger_evidence_for_an_outlier() -> None:
    assert 1e-6 / 51 < chance_of(6, 20, 0, 200) < 1e-6 / 3
    assert outliers(rates((20, 6), *[(100, 0)] * 2)) == [0]
    assert outliers(rates((20, 6), *[(4, 0)] * 50)) == []


def test_the_evidence_contains_the_numbers_of_requests_and_failures() -> None:
    evidence = rates((120, 61), (180, 2), (180, 1)).evidence(0)
    assert evidence == "61 of 120 requests failed (51%) in 10 s, at the other backends 3 of 360 (1%)"


def test_only_backends_with_enough_requests_and_failures_are_suspected() -> None:
    assert rates((20, 2), (20, 1), (19, 19), (30, 3), (0, 0), (200, 30)).suspects() == [5, 3, 0]


def test_requests_older_than_the_window_do_not_count() -> None:
    made = rates((200, 100), (200, 0))
    for _ in range(buckets_of(10.0) - 1):
        made.move_on()
        assert outliers(made) == [0]
    made.move_on()
    assert made.suspects() == []
    made.add(0, 100, 0)
    made.add(1, 100, 100)
    assert outliers(made) == [1]


def test_a_removed_backend_leaves_no_counts() -> None:
    made = rates((200, 100), (200, 0), (200, 0))
    made.move_on()
    made.add(0, 200, 100)
    made.forget(0)
    made.forget(0)
    made.add(1, 200, 100)
    assert made.evidence(1) == "100 of 400 requests failed (25%) in 10 s, at the other backends 0 of 200 (0%)"
    for _ in range(buckets_of(10.0)):
        made.move_on()
    assert made.suspects() == []


@pytest.mark.parametrize(("window", "buckets"), [(0.5, 1), (1.0, 1), (3.0, 3), (10.0, 10), (60.0, 10)])
def test_no_bucket_is_shorter_than_one_second(window: float, buckets: int) -> None:
    assert buckets_of(window) == buckets


SECONDS, RATE = 300, 20


def looks(failing: list[float], seconds: int, seed: int) -> list[list[int]]:
    """Return the outliers of each second. Each backend gets 20 requests/s, and none is ejected."""
    rng = Random(seed)
    made = FailureRates(10.0)
    found = []
    for _ in range(seconds):
        for slot, share in enumerate(failing):
            made.add(slot, RATE, sum(rng.random() < share for _ in range(RATE)))
        found.append(outliers(made))
        made.move_on()
    return found


@pytest.mark.parametrize("backends", [2, 3, 4, 5])
def test_equal_backends_are_never_outliers(backends: int) -> None:
    def check(share: float) -> None:
        assert not any(looks([share] * backends, SECONDS, seed=backends))

    assert failing(check, [0.01, 0.1, 0.3, 0.5, 0.9]) == []


@pytest.mark.parametrize(("others", "seconds"), [(1, 3), (2, 2), (3, 2), (4, 2), (5, 2)])
def test_a_backend_that_fails_half_of_its_requests_is_found_within_seconds(others: int, seconds: int) -> None:
    late = 0
    for seed in range(100):
        found = looks([0.5] + [0.01] * others, seconds + 3, seed)
        assert [0] in found
        assert all(each in ([], [0]) for each in found)
        late += [0] not in found[:seconds]
    assert late <= 5


@pytest.mark.parametrize("others", [1, 2, 3, 4, 5])
def test_a_backend_that_fails_every_fifth_request_is_found_within_two_windows(others: int) -> None:
    for seed in range(10):
        assert any(looks([0.2] + [0.0] * others, 20, seed))


def test_failed_requests_do_not_show_that_the_other_backends_work() -> None:
    assert rates((10, 10), (ANSWERS_MIN, 0)).others_work(0, ())
    assert not rates((10, 10), (ANSWERS_MIN, 1)).others_work(0, ())
