"""Computes the average and the percentiles of a histogram."""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import compress

import msgspec

from balancer.telemetry.metrics import BOUNDS

_LOW = (0.0, *BOUNDS)
_WIDTH = (*(high - low for low, high in zip(_LOW, BOUNDS, strict=False)), 0.0)
_PLACES = range(len(_LOW))


class Latency(msgspec.Struct, frozen=True, kw_only=True):
    """Latency in milliseconds, or None if nothing was measured. Percentiles are estimates, mostly within 20 %."""

    average_ms: float | None = None
    p50_ms: float | None = None
    p90_ms: float | None = None
    p99_ms: float | None = None


def latency_of(cells: Sequence[float]) -> Latency:
    """Estimate the latency from the cells of a histogram (see `telemetry.registry`).

    A histogram has the number of values in each bucket, and the sum of all values. But it does not have the position of
    a value inside of its bucket. We assume the same position for all values, such as the middle of the bucket, and
    choose this position so that the sum is correct. With this method, the percentiles are exact if all requests take
    equally long.
    """
    total = cells[-1]
    filled = []
    reached = []
    number = floor = room = 0.0
    for place in compress(_PLACES, cells):  # most buckets are empty
        count = cells[place]
        if count > 0:
            number += count
            floor += count * _LOW[place]
            room += count * _WIDTH[place]
            filled.append(place)
            reached.append(number)
    if not filled:
        return Latency()
    # The last bucket has no upper bound. If it contains values, we assume that all other values lie in the middle of
    # their buckets. The known sum then shows how far the values in the last bucket are above its lower bound.
    above = cells[-2]
    share = 0.5 if above else min(max((total - floor) / room, 0.0), 1.0)
    beyond = max(total - floor - room * share, 0.0) / above if above else 0.0

    def percentile(part: float) -> float:
        place = filled[bisect_left(reached, part * number)]
        inside = beyond if place == len(BOUNDS) else _WIDTH[place] * share
        return round((_LOW[place] + inside) * 1000, 3)

    return Latency(
        average_ms=round(total / number * 1000, 3),
        p50_ms=percentile(0.5),
        p90_ms=percentile(0.9),
        p99_ms=percentile(0.99),
    )
