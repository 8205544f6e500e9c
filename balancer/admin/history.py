"""The traffic of the last hour, for plots. Each period of 15 s is one point.

The history of one listener, route, pool or backend takes up to 4 KB. It takes no memory if there was no traffic.

Invariant: all curves have the same points in time.
"""

from array import array
from collections import deque
from collections.abc import Iterator
from itertools import chain, takewhile

import msgspec

from balancer.admin.traffic import PARTS, Part, Tallies, Tally, total
from balancer.telemetry.last_minute import SECONDS

HOUR = 3600.0
POINTS = round(HOUR / SECONDS)
ALL_LISTENERS = "*"  # the name of the curve for all traffic; no listener can have it
_VALUES = 4  # values per point: requests per second, errors per second, p50 and p99
_NO_TRAFFIC = array("f", [0.0] * _VALUES)
_PER_TURN = 200  # after this many curves (about 3 ms), other tasks can run
_PER_PIECE = 100  # the number of curves in one message to a successor; the message then has at most 400 KB


class Curves(msgspec.Struct, frozen=True):
    """The values of one listener, route, pool or backend at each point.

    A point without requests has no latency (None).
    """

    per_second: list[float]
    errors_per_second: list[float]
    p50_ms: list[float | None]
    p99_ms: list[float | None]


class Piece(msgspec.Struct, frozen=True):
    """A piece of the history, for the next supervisor. Each curve has its kind (`Part`), its name and its values. The
    last value belongs to the last of the `times`.
    """

    times: list[float]
    curves: list[tuple[str, str, bytes]]


class History:
    """The points of the last hour. `times` has the end of each period, in Unix time."""

    def __init__(self) -> None:
        self.times: deque[float] = deque(maxlen=POINTS)
        self._count = 0  # the number of all points so far
        # For each curve: the value of `_count` at its last point with traffic, and its values up to that point.
        # The curve that has been idle longest comes first.
        self._curves: dict[tuple[Part, str], tuple[int, array[float]]] = {}

    def add(self, time: float, seconds: float, tallies: Tallies) -> Iterator[None]:
        """Add the point for the `seconds` before `time`. Yields often, so that the event loop can run."""
        count = self._count + 1
        busy = ((part, name, tally) for part in PARTS for name, tally in tallies[part].items())
        of_all: list[tuple[Part, str, Tally]] = []
        if tallies["listener"]:
            of_all.append(("listener", ALL_LISTENERS, total(tallies["listener"].values())))
        for place, (part, name, tally) in enumerate(chain(of_all, busy), start=1):
            latency = tally.latency()
            values = self._values((part, name), count - 1, POINTS)
            values.extend((tally.requests / seconds, tally.errors / seconds, latency.p50_ms or 0, latency.p99_ms or 0))
            self._curves.pop((part, name), None)
            self._curves[part, name] = count, values
            if place % _PER_TURN == 0:
                yield
        self._count = count
        self.times.append(time)
        for key in list(takewhile(lambda key: self._curves[key][0] <= count - POINTS, self._curves)):
            del self._curves[key]

    def of(self, part: Part, name: str) -> Curves:
        """Return the curves of a listener, route, pool or backend. Each has one value for each of the `times`."""
        values = self._padded((part, name))
        rates, errors, p50, p99 = ([round(value, 3) for value in values[at::_VALUES]] for at in range(_VALUES))
        return Curves(rates, errors, [value or None for value in p50], [value or None for value in p99])

    def _padded(self, key: tuple[Part, str]) -> array[float]:
        """Return a copy of the values of a curve, with a point for each of the `times`."""
        values = self._values(key, self._count, len(self.times))
        return _NO_TRAFFIC * (len(self.times) - len(values) // _VALUES) + values

    def _values(self, key: tuple[Part, str], count: int, most: int) -> array[float]:
        """Return a copy of the values of at most `most` points. The last of these points has the number `count`."""
        last, values = self._curves.get(key, (count, array("f")))
        values = values[:-_VALUES] if last > count else values + _NO_TRAFFIC * (count - last)
        return values[max(len(values) - most * _VALUES, 0) :]

    # ---- upgrades

    def pieces(self) -> Iterator[Piece]:
        """Yield the whole history."""
        keys = list(self._curves)
        for first in range(0, len(keys) or 1, _PER_PIECE):
            part = keys[first : first + _PER_PIECE]
            curves = [(key[0], key[1], self._values(key, self._count, len(self.times)).tobytes()) for key in part]
            yield Piece(list(self.times), list(curves))

    def continue_from(self, piece: Piece) -> None:
        """Import a piece of the predecessor's history. It replaces the points that this process has recorded so far."""
        if list(self.times) != piece.times[-POINTS:]:
            self.times = deque(piece.times, maxlen=POINTS)
            self._curves = {}
        for part in PARTS:
            for name, values in ((name, values) for kind, name, values in piece.curves if kind == part):
                self._curves[part, name] = self._count, array("f", values)
