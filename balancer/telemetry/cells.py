"""Changes the lists of numbers in which a worker keeps its metrics. Hot path.

The layout of a list depends on the kind of its family (`telemetry.metrics`):

- COUNTER and GAUGE: [value].
- CODES: [none, 1xx, 2xx, 3xx, 4xx, 5xx].
- HISTOGRAM: one cell for each bound in BOUNDS, one cell for larger values, and the sum of all values.
"""

import math
from bisect import bisect_left
from typing import Final

from balancer.telemetry import metrics

type Cells = list[float]

_BOUNDS: Final[tuple[float, ...]] = (*metrics.BOUNDS, math.inf)
_FIRST: Final[float] = _BOUNDS[0]
_MILLISECONDS: Final = 1000
# For each whole millisecond, the lowest bucket that its values can have. The half millisecond allows for rounding.
_STARTS: Final = bytes([bisect_left(_BOUNDS, (number - 0.5) / 1000) for number in range(_MILLISECONDS + 1)])


class RouteMark:
    """Is set while a route has new counts. It has no reference to the plan, which a reload must be able to free."""

    __slots__ = ("is_set", "name")

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_set = False

    def touch(self, touched: list[RouteMark]) -> None:
        if not self.is_set:
            self.is_set = True
            touched.append(self)

    def clear(self) -> None:
        self.is_set = False


def add(cells: Cells, index: int, amount: float = 1.0) -> None:
    """Like `cells[index] += amount`, for which mypyc calls the generic addition of two objects."""
    cells[index] = cells[index] + amount


def count_status(codes: Cells, status: int) -> None:
    """Count a status by its class. 0 means that there was none."""
    add(codes, min(status // 100, 5))


def observe(histogram: Cells, seconds: float) -> None:
    """Add a value to a histogram. A table shortens the search, of which each step costs about 25 instructions."""
    bucket = 0
    if seconds > _FIRST:
        bucket = _STARTS[int(seconds * 1000) if seconds < 1.0 else _MILLISECONDS]
        while seconds > _BOUNDS[bucket]:
            bucket += 1
    add(histogram, bucket)
    add(histogram, -1, seconds)
