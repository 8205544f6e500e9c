"""The word for a backend follows its latest result, in whatever order the workers report."""

from itertools import permutations

import pytest

from balancer.admin.latest_results import USUAL_IN_A_ROW, LatestResults
from balancer.health.streak import NO_STREAK, TIMES_MAX, Streak, one_failure


def failures(reason: str, *times: float) -> Streak:
    streak = NO_STREAK
    for time in times:
        streak = streak.merged(one_failure(reason, time))
    return streak


def test_the_order_of_reports_does_not_matter() -> None:
    reports = [(3.0, NO_STREAK), (1.0, failures("upstream_reset", 2.0, 5.0)), (0.0, failures("connect_failed", 4.0))]
    for order in permutations(reports):
        results = LatestResults()
        for success, streak in order:
            results.add(success, streak, 0.0)
        assert (results.streak.count, results.streak.since, results.reason) == (2, 4.0, "upstream_reset")
        assert results.health(has_checks=False) == "failing"


def test_a_long_streak_keeps_its_count_and_beginning_but_few_times() -> None:
    streak = failures("connect_failed", *range(1, 101))
    assert (streak.count, streak.since, len(streak.times)) == (100, 1, TIMES_MAX)


def test_single_error_responses_do_not_make_a_working_backend_fail() -> None:
    results = LatestResults()
    for time in range(2, 2 + USUAL_IN_A_ROW):
        results.add(1.0, NO_STREAK, 0.0)
        assert results.health(has_checks=False) == "up"
        results.add(1.0, failures("status_500", time), 0.0)
    assert results.health(has_checks=False) == "failing"


@pytest.mark.parametrize(
    ("reason", "checks", "same_port", "word"),
    [
        ("connect_failed", [True], True, "up"),
        ("connect_failed", [True], False, "failing"),
        ("status_500", [True, True], True, "failing"),
        ("status_500", [False, True], False, "up"),
    ],
)
def test_a_check_ends_a_failure_only_if_it_can_see_it(
    reason: str, checks: list[bool], same_port: bool, word: str
) -> None:
    results = LatestResults()
    results.add(0.0, failures(reason, 1.0), 0.0)
    for time, passed in enumerate(checks, start=2):
        results.checked(passed, "", 0.1, time, 0.0, same_port=same_port)
    assert results.health(has_checks=True) == word


def test_removing_a_failing_check_does_not_make_a_backend_up() -> None:
    results = LatestResults()
    results.add(1.0, NO_STREAK, 0.0)
    results.checked(False, "connection refused", 0.1, 2.0, 0.0, same_port=True)
    results.stop_checks()
    assert (results.health(has_checks=False), results.last_check()) == ("unchecked", None)
