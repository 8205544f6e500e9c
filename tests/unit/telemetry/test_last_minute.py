"""The counts of the last minute contain all requests of this minute, and older ones from at most one period."""

from collections import deque

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import SECONDS, LastMinute
from balancer.telemetry.registry import CELL_COUNTS, Sample

LABELS = ("web", "a")


def counted(aggregate: Aggregate, requests: int, worker: int = 0, labels: tuple[str, str] = LABELS) -> None:
    """Count this number of responses with the status 200, which took 100 ms each."""
    durations = [0.0] * CELL_COUNTS[metrics.Kind.HISTOGRAM]
    durations[metrics.BOUNDS.index(0.1)] = requests
    durations[-1] = requests * 0.1
    codes = [0.0, 0.0, requests, 0.0, 0.0, 0.0]
    samples = [Sample(metrics.BACKEND_REQUESTS, labels, codes), Sample(metrics.BACKEND_DURATION, labels, durations)]
    aggregate.add(worker, samples)


def turn(minute: LastMinute, now: float) -> None:
    for _ in minute.turn(now):
        pass


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 50)), max_size=30))
def test_the_count_covers_the_last_minute_and_at_most_one_more_period(periods: list[tuple[bool, int]]) -> None:
    """In each period, the series may be removed, one after the other. Then two workers count requests."""
    aggregate = Aggregate()
    minute = LastMinute(aggregate, 0.0, metrics.BACKEND_REQUESTS, metrics.BACKEND_DURATION)
    recent = deque([0], maxlen=5)
    now = 0.0
    for is_removed, number in periods:
        for family in (metrics.BACKEND_DURATION, metrics.BACKEND_REQUESTS) if is_removed else ():
            aggregate.remove(family, LABELS)
            assert min(minute.newest(1, *LABELS)) >= 0
        for worker in (0, 1):
            counted(aggregate, number, worker)
        recent[-1] += 2 * number
        cells = minute.of("web", "a")
        assert (cells is None) == (sum(recent) == 0)
        if cells is not None:
            assert cells[2] == sum(cells[6:-1]) == sum(recent)
            assert cells[-1] == pytest.approx(sum(recent) * 0.1, rel=1e-6)
        now += SECONDS
        assert minute.seconds(now) == pytest.approx(len(recent) * SECONDS)
        turn(minute, now)
        recent.append(0)


def test_a_removed_backend_starts_at_zero_when_it_returns() -> None:
    aggregate = Aggregate()
    minute = LastMinute(aggregate, 0.0, metrics.BACKEND_REQUESTS, metrics.BACKEND_DURATION)
    counted(aggregate, 5)
    turn(minute, 10.0)
    for family in (metrics.BACKEND_REQUESTS, metrics.BACKEND_DURATION):
        aggregate.remove(family, LABELS)
    for place in range(8):
        turn(minute, 20.0 + 10 * place)
    counted(aggregate, 3)
    assert (minute.of("web", "a") or [])[2] == 3
    assert minute.of("web", "never") is None


def test_counts_of_an_earlier_process_are_not_counted_as_new_requests() -> None:
    aggregate = Aggregate()
    minute = LastMinute(aggregate, 0.0, metrics.BACKEND_REQUESTS, metrics.BACKEND_DURATION)
    earlier = Aggregate()
    counted(earlier, 1_000_000)
    aggregate.add(-1, earlier.totals())
    minute.count_from(earlier.totals())
    counted(aggregate, 2)
    assert (minute.of("web", "a") or [])[2] == 2
    assert aggregate.values(metrics.BACKEND_REQUESTS, LABELS)[2] == 1_000_002
