"""Errors and clients that left never make a percentile look better."""

import math

from balancer.diagnosis.simulation.result import Result


def test_percentiles_omit_errors_and_rank_late_requests_as_the_slowest() -> None:
    result = Result()
    for seconds in (*range(1, 8), math.inf, None, None):
        result.add(0.0, seconds, "a", 1)
    assert (result.requests, result.errors, result.in_time) == (10, 0.2, 0.7)
    assert [result.percentile(share) for share in (0.5, 0.875, 0.99)] == [4, 7, math.inf]
    assert [result.percentile(share, with_errors=True) for share in (0.5, 0.7, 0.8, 1)] == [5, 7, math.inf, math.inf]
