"""Active checks of one backend: what changes its state, and when the next check is due."""

from random import Random

import pytest

from balancer.config.model import HealthCheck
from balancer.health.checks import Health, HealthTracker

CHECK = HealthCheck(interval=10.0, fast_interval=1.0, healthy_after=2, unhealthy_after=3)


def tracker(*results: bool, check: HealthCheck = CHECK) -> HealthTracker:
    made = HealthTracker(check)
    for passed in results:
        made.result(passed)
    return made


def test_a_backend_has_the_state_checking_until_the_first_result() -> None:
    assert tracker().state is Health.CHECKING


@pytest.mark.parametrize(("passed", "state"), [(True, Health.HEALTHY), (False, Health.UNHEALTHY)])
def test_the_first_check_result_alone_decides_the_health(passed: bool, state: Health) -> None:
    fresh = tracker()
    assert fresh.result(passed) is state
    assert fresh.state is state


def test_a_healthy_backend_becomes_unhealthy_after_enough_failures_in_a_row() -> None:
    healthy = tracker(True)
    assert [healthy.result(False) for _ in range(4)] == [None, None, Health.UNHEALTHY, None]
    assert healthy.state is Health.UNHEALTHY


def test_an_unhealthy_backend_becomes_healthy_after_enough_passes_in_a_row() -> None:
    unhealthy = tracker(False)
    assert [unhealthy.result(True) for _ in range(3)] == [None, Health.HEALTHY, None]


def test_an_opposite_result_restarts_the_count() -> None:
    healthy = tracker(True)
    for passed in (False, False, True, False, False, True) * 5:
        assert healthy.result(passed) is None
    unhealthy = tracker(False)
    for passed in (True, False) * 5:
        assert unhealthy.result(passed) is None


def test_failures_before_a_change_of_health_do_not_count_for_the_next_change() -> None:
    changed = tracker(True, False, False, False)
    assert [changed.result(True), changed.result(True)] == [None, Health.HEALTHY]
    assert [changed.result(False), changed.result(False)] == [None, None]


def test_the_number_of_equal_results_in_a_row_is_known() -> None:
    assert tracker().in_a_row == 0
    assert tracker(False).in_a_row == 1
    assert tracker(True, True, False, False, False).in_a_row == 3


def delays(made: HealthTracker) -> list[float]:
    """Return the delays after the first one, which is random."""
    rng = Random(1)
    made.next_delay(rng)
    return [made.next_delay(rng) for _ in range(2000)]


def test_after_the_first_result_checks_are_spread_over_the_interval() -> None:
    rng = Random(3)
    first = [tracker(True).next_delay(rng) for _ in range(2000)]
    assert 1.0 <= min(first) < 1.1
    assert 9.9 < max(first) <= 10.0
    assert 4.7 < sum(first) / len(first) < 5.5


def assert_around(values: list[float], middle: float) -> None:
    assert min(values) >= 0.9 * middle
    assert max(values) <= 1.1 * middle
    assert min(values) < 0.91 * middle  # the delays use the whole range
    assert max(values) > 1.09 * middle


@pytest.mark.parametrize(
    "results",
    [(True,), (False,), (True, True), (False, False), (True, False, True), (True, False, False, False)],
)
def test_a_steady_state_is_checked_at_the_interval_with_jitter(results: tuple[bool, ...]) -> None:
    assert_around(delays(tracker(*results)), 10.0)


@pytest.mark.parametrize("results", [(), (True, False), (True, False, False), (False, True)])
def test_checks_are_faster_before_the_first_result_and_while_the_health_changes(results: tuple[bool, ...]) -> None:
    assert_around(delays(tracker(*results)), 1.0)


def test_an_interval_shorter_than_the_fast_interval_is_never_made_longer() -> None:
    assert_around(delays(tracker(check=HealthCheck(interval=0.5, fast_interval=1.0))), 0.5)


def test_delays_are_the_same_under_the_same_seed() -> None:
    assert delays(tracker(True)) == delays(tracker(True))


def test_new_settings_keep_the_state_and_apply_from_the_next_result_on() -> None:
    healthy = tracker(True, False)
    assert healthy.next_delay(Random(1)) < 1.2, "in transition"
    healthy.reconfigure(HealthCheck(interval=60.0, fast_interval=20.0, unhealthy_after=2))
    assert healthy.state is Health.HEALTHY
    assert_around(delays(healthy), 20.0)
    assert healthy.result(False) is Health.UNHEALTHY
    assert_around(delays(healthy), 60.0)


@pytest.mark.parametrize("healthy", [True, False])
def test_the_health_from_an_earlier_process_holds_until_enough_checks_contradict_it(healthy: bool) -> None:
    resumed = tracker()
    resumed.resume(healthy=healthy)
    assert (resumed.state, resumed.in_a_row) == (Health.HEALTHY if healthy else Health.UNHEALTHY, 1)
    assert_around(delays(resumed), 10.0)
    assert resumed.result(healthy) is None
    assert resumed.in_a_row == 2
    needed = CHECK.unhealthy_after if healthy else CHECK.healthy_after
    assert [resumed.result(not healthy) is None for _ in range(needed)] == [True] * (needed - 1) + [False]
