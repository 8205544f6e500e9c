"""Compares the percentiles that are estimated from buckets with the exact percentiles."""

import bisect
import random
from collections.abc import Callable

import pytest

from balancer.admin.latency import Latency, latency_of
from balancer.telemetry.metrics import BOUNDS
from tests.support.running.rows import failing


def cells_of(seconds: list[float]) -> list[float]:
    cells = [0.0] * (len(BOUNDS) + 2)
    for value in seconds:
        cells[bisect.bisect_left(BOUNDS, value)] += 1
        cells[-1] += value
    return cells


def percentiles(latency: Latency) -> list[float]:
    return [value or 0.0 for value in (latency.p50_ms, latency.p90_ms, latency.p99_ms)]


@pytest.mark.parametrize("count", [1, 2, 1000])
def test_the_percentiles_are_exact_if_all_requests_take_equally_long(count: int) -> None:
    def check(seconds: float) -> None:
        latency = latency_of(cells_of([seconds] * count))
        assert latency.average_ms == pytest.approx(seconds * 1000, abs=0.001)
        assert percentiles(latency) == pytest.approx([seconds * 1000] * 3, abs=0.002)

    assert failing(check, [0.0002, 0.0123, 0.4, 1.0, 1.0015, 3.3, 12.004, 49.0, 70.0]) == []


@pytest.mark.parametrize(
    "draw",
    [
        lambda rng: rng.expovariate(1 / 0.02),
        lambda rng: rng.lognormvariate(-1.2, 0.5),
        lambda rng: rng.lognormvariate(1.4, 0.6),
        lambda rng: rng.choice((0.3, 0.9)),
        lambda rng: 0.4 if rng.random() < 0.05 else 0.002,
        lambda rng: 80.0 if rng.random() < 0.05 else 0.02,
    ],
)
def test_percentiles_are_within_a_third_of_the_exact_values(draw: Callable[[random.Random], float]) -> None:
    rng = random.Random(1)
    seconds = sorted(draw(rng) for _ in range(3000))
    found = percentiles(latency_of(cells_of(seconds)))
    true = [seconds[int(share * len(seconds)) - 1] * 1000 for share in (0.5, 0.9, 0.99)]
    assert found == pytest.approx(true, rel=0.33)
    assert found == sorted(found)


def test_without_measurements_there_is_no_latency() -> None:
    assert latency_of(cells_of([])) == Latency()
