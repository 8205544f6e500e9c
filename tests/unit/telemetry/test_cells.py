"""The lists of numbers in which a worker keeps its metrics."""

import math
from bisect import bisect_left

from balancer.telemetry.cells import count_status, observe
from balancer.telemetry.metrics import BOUNDS


def test_a_value_counts_in_the_first_bucket_whose_bound_it_does_not_exceed() -> None:
    edges = [math.nextafter(bound, towards) for bound in BOUNDS for towards in (0.0, math.inf)]
    for seconds in (*BOUNDS, *edges, *(number / 4000 for number in range(4400)), 1e6):
        histogram, expected = [0.0] * (len(BOUNDS) + 2), [0.0] * (len(BOUNDS) + 1)
        observe(histogram, seconds)
        expected[bisect_left(BOUNDS, seconds)] = 1
        assert histogram == [*expected, seconds]


def test_statuses_count_by_their_class_and_those_above_599_as_errors() -> None:
    codes = [0.0] * 6
    for status in (0, 101, 200, 299, 304, 404, 500, 999):
        count_status(codes, status)
    assert codes == [1, 1, 2, 1, 1, 2]
