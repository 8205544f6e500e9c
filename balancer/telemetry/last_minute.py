"""The increase of counters in the last minute, such as the requests of each backend, added up over all workers.

After each period of SECONDS, the new totals are compared with the earlier totals, and the differences are kept for a
minute. With 10,000 busy backends this takes 1 % of a core and 20 MB. Idle backends cost nothing.

Invariant: totals are subtracted only from the series that they came from. One that returns after its removal is new.
"""

from array import array
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, pairwise
from operator import add, sub
from typing import NamedTuple

from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.metrics import FAMILIES
from balancer.telemetry.registry import CELL_COUNTS, Sample

SECONDS = 15.0  # the length of a period, which is the time between two calls of `turn`
_PARTS = 4
_PER_PAUSE = 200  # after this many metric series (2 ms), other tasks can run

type _Labels = tuple[str, ...]


class _Totals(NamedTuple):
    numbers: tuple[int | None, ...]  # for each family, the `Series.number` from which its cells came
    cells: list[float]


class LastMinute:
    """The counts of the last minute. Call `turn` once in each period of SECONDS.

    All metric `families` must have the same labels. Whenever any family changes, the first family must change, too.
    During the first minute, the counts cover the time since the start.
    """

    def __init__(self, counted: Aggregate, now: float, *families: str) -> None:
        self._counted = counted
        self._families = families
        self._changed = counted.follow(families[0])  # all other series are as in `_totals`
        sizes = [CELL_COUNTS[FAMILIES[family].kind] for family in families]
        self._first = sizes[0]  # the number of cells of the first family
        self._nothing = [0.0] * sum(sizes)
        self._spans = [slice(*ends) for ends in pairwise(accumulate(sizes, initial=0))]  # the cells of each family
        self._totals: dict[_Labels, _Totals] = {}  # the totals when the current period began
        self._parts: deque[dict[_Labels, array[float]]] = deque()
        self._began = deque([now])  # the times when the periods began, including the current period

    def turn(self, now: float) -> Iterator[None]:
        """Begin the next period. O(changed series).

        Yields after every 200 series, so that the event loop can run. The method `of` returns
        correct values even between these steps.
        """
        part: dict[_Labels, array[float]] = {}
        self._parts.append(part)
        self._began.append(now)
        if len(self._parts) > _PARTS:
            self._parts.popleft()
            self._began.popleft()
        for place, labels in enumerate(sorted(self._changed), start=1):
            self._changed.discard(labels)
            totals = self._now(labels)
            increase = self._increase(labels)
            if totals.numbers[0] is None:
                self._totals.pop(labels, None)
            elif any(increase[: self._first]):
                self._totals[labels] = totals
                part[labels] = array("f", increase)
            if place % _PER_PAUSE == 0:
                yield
        if not self._changed:
            self._changed.clear()  # `discard` never shrinks a set

    def count_from(self, samples: list[Sample]) -> None:
        """Begin to count from `samples`, the totals of an earlier process."""
        for sample in samples:
            if sample.family == self._families[0]:
                self._totals[sample.labels] = self._now(sample.labels)

    def seconds(self, now: float) -> float:
        """Return the length of the time that the counts cover."""
        return max(now - self._began[0], 1.0)

    def of(self, *labels: str) -> list[float] | None:
        """Return one list with the cells of all families for the last minute, or None if nothing was counted."""
        parts = [part[labels] for part in self._parts if labels in part]
        if labels in self._changed:
            cells = self._increase(labels)
            if not parts and not any(cells[: self._first]):
                return None
        elif parts:
            cells = parts.pop().tolist()
        else:
            return None
        for part in parts:
            cells = list(map(add, cells, part, strict=False))
        return cells

    def since_start(self, *labels: str) -> list[float]:
        """Like the method `of`, for the whole time since the start."""
        return self._now(labels).cells

    def newest(self, least: int, *labels: str) -> list[float]:
        """Like the method `of`, but go back only as many periods as the first family needs to reach `least` counts."""
        cells = self._increase(labels)
        for part in reversed(self._parts):
            if labels in part and sum(cells[: self._first]) < least:
                cells = list(map(add, cells, part[labels], strict=False))
        return cells

    def active(self) -> set[_Labels]:
        """Return the labels of the series that may have counts in the last minute."""
        return self._changed.union(*self._parts)

    def each(self, also: Iterable[_Labels] = ()) -> Iterator[tuple[_Labels, Sequence[float]]]:
        """Like `every`, but only for the series in `active` and in `also`."""
        for one in self._counted.select(self._families[0], self.active().union(also)):
            yield one.labels, self.of(*one.labels) or ()

    def every(self) -> Iterator[tuple[_Labels, Sequence[float]]]:
        """Yield the labels and the cells of every series. The cells are empty if nothing was counted."""
        for one in self._counted.all_series(self._families[0]):
            yield one.labels, self.of(*one.labels) or ()

    def last_period(self) -> Mapping[_Labels, Sequence[float]]:
        """Return the cells of the series that changed in the last complete period."""
        return self._parts[-1] if self._parts else {}

    def _now(self, labels: _Labels) -> _Totals:
        numbers = []
        cells: list[float] = []
        for family, span in zip(self._families, self._spans, strict=True):
            series = self._counted.find(family, labels)
            numbers.append(None if series is None else series.number)
            cells += self._nothing[span] if series is None else series.values
        return _Totals(tuple(numbers), cells)

    def _increase(self, labels: _Labels) -> list[float]:
        """Return the counts of the current period."""
        before = self._totals.get(labels)
        cells: list[float] = []
        for place, family in enumerate(self._families):
            series = self._counted.find(family, labels)
            if series is None:
                cells += self._nothing[self._spans[place]]
            elif before is not None and before.numbers[place] == series.number:
                cells += map(sub, series.values, before.cells[self._spans[place]], strict=False)
            else:
                cells += series.values
        return cells
