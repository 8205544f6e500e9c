"""Changes the lists of numbers in which a worker keeps its metrics. Hot path.

The layout of a list depends on the kind of its family (`telemetry.metrics`):

- COUNTER and GAUGE: [value].
- CODES: [none, 1xx, 2xx, 3xx, 4xx, 5xx].
- HISTOGRAM: one cell for each bound in BOUNDS, one cell for larger values, and the sum of all values.
"""

from typing import Final

from balancer.telemetry import metrics

Cells = list[float]

_BOUNDS: Final[tuple[float, ...]] = metrics.BOUNDS


def add(cells: Cells, index: int, amount: float = 1.0) -> None:
    """Like `cells[index] += amount`, for which mypyc calls the generic addition of two objects."""
    cells[index] = cells[index] + amount


def count_status(codes: Cells, status: int) -> None:
    """Count a status by its class. 0 means that there was none."""
    add(codes, min(status // 100, 5))


def observe(histogram: Cells, seconds: float) -> None:
    """Add a value to a histogram. The search is linear, because frequent events are short and end in a low bucket."""
    bucket = 0
    for bound in _BOUNDS:
        if seconds <= bound:
            break
        bucket += 1
    add(histogram, bucket)
    add(histogram, -1, seconds)
