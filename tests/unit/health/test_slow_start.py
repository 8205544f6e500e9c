"""Slow start: the share of a new or recovered backend grows in a bounded number of steps, and ends at one."""

import pytest

from balancer.health.slow_start import FLOOR, STEPS, SlowStart, lifted, share
from tests.support.running.rows import failing

WINDOW = 30.0


def test_the_share_is_linear_above_a_floor_of_a_tenth() -> None:
    assert share(0.0, WINDOW) == FLOOR
    assert share(2.9, WINDOW) == FLOOR
    assert share(15.0, WINDOW) == 0.5
    assert share(29.9, WINDOW) == 0.95
    assert share(30.0, WINDOW) == 1.0
    assert share(1e9, WINDOW) == 1.0


def test_the_share_grows_in_steps_and_never_too_early() -> None:
    for tenth in range(300):
        elapsed = tenth / 10
        line = max(FLOOR, elapsed / WINDOW)
        assert line - 1 / STEPS - 1e-9 <= share(elapsed, WINDOW) <= line + 1e-9


@pytest.mark.parametrize("count", [2, 3, 4, 12, 200])
def test_slow_start_withholds_at_most_a_third_of_a_pool_or_one_backend(count: int) -> None:
    for starting in range(1, count):
        found = lifted([FLOOR] * starting + [1.0] * (count - starting))
        assert count - sum(found) == pytest.approx(min(starting * (1 - FLOOR), max(1, count / 3)))
        assert found[starting:] == [1.0] * (count - starting)


def test_lifted_shares_keep_their_order() -> None:
    found = lifted([0.1, 0.3, 0.6, 1.0])
    assert FLOOR < found[0] < found[1] < found[2] < found[3] == 1.0


def test_backends_that_start_together_get_their_whole_share() -> None:
    assert (lifted([]), lifted([FLOOR]), lifted([0.5, 0.5])) == ([], [1.0], [1.0, 1.0])


def shares(slow: SlowStart, slot: int, began: float, every: float) -> list[float]:
    """Return the share of a slot after each call of `due` that returns this slot, until the slow start ends."""
    found = []
    for tick in range(1, 100_000):
        if slot in slow.due(began + tick * every, 99):
            found.append(slow.share(slot))
        if slow.idle:
            return found
    raise AssertionError("it never ends")


@pytest.mark.parametrize("began", [0.0, 1234.567, 1e6 + 1 / 3])
def test_a_slow_start_has_at_most_twenty_steps(began: float) -> None:
    def check(every: float) -> None:
        slow = SlowStart(WINDOW)
        slow.begin(4, began)
        assert slow.share(4) == FLOOR
        found = shares(slow, 4, began, every)
        assert found == sorted(set(found))
        assert len(found) <= STEPS
        assert found[-1] == 1.0
        assert slow.share(4) == 1.0

    assert failing(check, [0.1, 0.01, 1.0, 7.3]) == []


def test_each_step_of_a_slow_start_comes_on_time_for_any_rounding_of_the_clock() -> None:
    for number in range(300):
        began = number / 10
        slow = SlowStart(WINDOW)
        slow.begin(1, began)
        for step in range(3, STEPS + 1):  # earlier steps do not change the share
            assert slow.due(began + WINDOW * step / STEPS - 1e-6, 99) == []
            assert slow.due(began + WINDOW * step / STEPS, 99) == [1]
            assert slow.share(1) == step / 20
        assert slow.idle


def test_the_share_does_not_change_between_two_steps() -> None:
    slow = SlowStart(WINDOW)
    slow.begin(1, 0.0)
    assert slow.due(4.4, 99) == []
    assert slow.due(4.5, 99) == [1]
    assert slow.due(4.6, 99) == []


def test_a_restarted_slow_start_begins_at_the_lowest_share() -> None:
    slow = SlowStart(WINDOW)
    slow.begin(1, 0.0)
    slow.due(20.0, 99)
    assert slow.share(1) == pytest.approx(0.65)
    slow.begin(1, 20.0)
    assert slow.share(1) == FLOOR
    assert slow.due(24.4, 99) == []
    assert slow.due(24.5, 99) == [1]


def test_two_slow_starts_of_a_backend_at_the_same_time_count_once() -> None:
    slow = SlowStart(WINDOW)
    slow.begin(1, 0.0)
    slow.begin(1, 0.0)
    assert slow.due(4.5, 99) == [1]
    assert slow.share(1) == 0.15


def test_a_late_tick_makes_up_for_missed_steps() -> None:
    slow = SlowStart(WINDOW)
    slow.begin(1, 0.0)
    slow.begin(2, 10.0)
    assert sorted(slow.due(25.0, 99)) == [1, 2]
    assert slow.share(1) == pytest.approx(0.8)
    assert slow.share(2) == 0.5


def test_a_tick_returns_a_limited_number_of_backends_and_the_next_tick_the_rest() -> None:
    slow = SlowStart(WINDOW)
    for slot in range(5):
        slow.begin(slot, 0.0)
    assert [sorted(slow.due(4.5 + tick / 10, 2)) for tick in range(4)] == [[0, 1], [2, 3], [4], []]


def test_without_a_slow_start_a_backend_has_its_full_share_at_once() -> None:
    slow = SlowStart(None)
    slow.begin(1, 0.0)
    assert slow.share(1) == 1.0
    assert slow.idle


def test_a_new_slow_start_time_keeps_the_elapsed_time_of_a_backend() -> None:
    slow = SlowStart(WINDOW)
    slow.begin(1, 0.0)
    slow.begin(2, 14.0)
    slow.due(15.0, 99)
    assert slow.reconfigure(WINDOW, 15.0) == []
    assert sorted(slow.reconfigure(20.0, 15.0)) == [1, 2]
    assert slow.share(1) == 0.75
    assert slow.share(2) == FLOOR
    assert slow.due(20.0, 99) == [1, 2]
    assert slow.share(1) == 1.0
    assert slow.reconfigure(None, 21.0) == [2]
    assert slow.share(2) == 1.0
    assert slow.due(100.0, 99) == []


def test_a_window_shorter_than_the_elapsed_time_ends_the_slow_start() -> None:
    slow = SlowStart(WINDOW)
    slow.begin(1, 0.0)
    assert slow.reconfigure(5.0, 6.0) == [1]
    assert slow.idle


def test_removed_backends_are_forgotten() -> None:
    slow = SlowStart(WINDOW)
    slow.begin(1, 0.0)
    slow.begin(2, 0.0)
    slow.keep({2})
    assert slow.share(1) == 1.0
    assert slow.due(100.0, 99) == [2]


def test_the_share_first_changes_at_the_first_step_that_exceeds_the_minimum_share() -> None:
    slow = SlowStart(20.0)
    slow.begin(7, 0.0)
    assert (slow.due(2.9, 99), slow.share(7)) == ([], FLOOR)
    assert (slow.due(3.0, 99), slow.share(7)) == ([7], 0.15)


def test_no_step_is_skipped_after_a_reload_early_in_a_slow_start() -> None:
    slow = SlowStart(WINDOW)
    slow.begin(7, 0.0)
    slow.reconfigure(20.0, 1.0)
    assert (slow.due(3.0, 99), slow.share(7)) == ([7], 0.15)
