"""A backend counts as slower than before only if most of its newest requests are slow."""

from bisect import bisect_left

from balancer.admin.pool_statuses import MEDIAN_OF, confirmed
from balancer.admin.status import NO_FAULTS, Faults
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import LastMinute
from balancer.telemetry.metrics import BACKEND_DURATION, BACKEND_REQUESTS, BOUNDS
from balancer.telemetry.registry import Sample

LABELS = ("shop", "a")


def answer(counted: Aggregate, count: float, seconds: float) -> None:
    durations = [0.0] * (len(BOUNDS) + 1) + [count * seconds]
    durations[bisect_left(BOUNDS, seconds)] = count
    codes = [0.0, 0.0, count, 0.0, 0.0, 0.0]
    counted.add(0, [Sample(BACKEND_REQUESTS, LABELS, codes), Sample(BACKEND_DURATION, LABELS, durations)])


def test_a_backend_is_slow_only_if_most_of_its_newest_answers_are_slow() -> None:
    counted, slow = Aggregate(), Faults(slow_ms=800.0, usual_ms=5.0)
    attempts = LastMinute(counted, 0.0, BACKEND_REQUESTS, BACKEND_DURATION)
    answer(counted, 600, 0.005)
    answer(counted, 400, 2.0)
    list(attempts.turn(15.0))
    answer(counted, 1, 2.0)
    assert confirmed(slow, attempts.newest(MEDIAN_OF, *LABELS)) == NO_FAULTS
    answer(counted, MEDIAN_OF, 2.0)
    assert confirmed(slow, attempts.newest(MEDIAN_OF, *LABELS)) == slow
