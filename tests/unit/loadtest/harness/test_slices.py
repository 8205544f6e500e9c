"""Turns in slices: what counts for a round, and what a drift of the machine does to a ratio."""

from functools import partial

import pytest

from loadtest.harness import slices
from loadtest.harness.slices import Contestant, take_turns


@pytest.fixture
def spent(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The CPU seconds of the processes 0 and 1."""
    seconds = [0.0, 0.0]
    monkeypatch.setattr(slices, "cpu_seconds", seconds.__getitem__)
    return seconds


def test_work_between_the_slices_counts_and_the_warm_up_does_not(spent: list[float]) -> None:
    def play(pid: int, number: int) -> int:
        spent[pid] += 1000 if number < 0 else 10
        spent[0] += 1  # a timer
        return 5

    found = take_turns([Contestant(pid, partial(play, pid)) for pid in (0, 1)], rounds=2, slices=3, warm_up=1)
    assert [[(cost.cpu_seconds, cost.requests) for cost in own] for own in found] == [[(36, 15)] * 2, [(30, 15)] * 2]


def test_a_machine_that_slows_down_steadily_favours_nobody(spent: list[float]) -> None:
    prices = iter(range(1, 100))

    def play(pid: int, _number: int) -> int:
        spent[pid] += next(prices)
        return 1

    first, second = take_turns([Contestant(pid, partial(play, pid)) for pid in (0, 1)], rounds=3, slices=4, warm_up=0)
    assert [cost.microseconds for cost in first] == [cost.microseconds for cost in second]
