"""The sum of all workers' metrics, kept by the supervisor.

Totals never decrease. The gauges of a worker are removed when the worker ends. Workers send only the differences since
their last report (`telemetry.registry`). So if a worker is killed and replaced, its counts stay, and the new worker
begins at zero. As in the registries, the configuration limits the number of series.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator
from functools import lru_cache
from itertools import chain, count
from operator import attrgetter
from typing import NamedTuple
from weakref import ref

from balancer.telemetry.metrics import FAMILIES, SHOWN_BOUNDS, Kind
from balancer.telemetry.registry import BACKEND_FAMILIES, CELL_COUNTS, SLICE, Known, Sample

SUPERVISOR = -1  # the worker number for gauges that the supervisor sets itself
_numbers = count()


class Exemplar(NamedTuple):
    """A value in a histogram, with the Unix time at which it was measured and the trace of its request."""

    time: float
    seconds: float
    trace_id: str


class Series:
    """One series. `values` has its totals. For a gauge, it has the sum of the workers' values in `by_worker`."""

    __slots__ = ("by_worker", "exemplars", "label_texts", "labels", "number", "values")

    def __init__(self, labels: tuple[str, ...], values: list[float]) -> None:
        self.number = next(_numbers)
        self.labels = labels
        self.values = values
        self.by_worker: dict[int, float] | None = None  # most series are counters, and need no memory for it
        self.exemplars: dict[int, Exemplar] | None = None  # the latest for each bucket that /metrics shows
        self.label_texts: tuple[str, ...] = ()  # `telemetry.sample_lines` fills this at the first scrape

    def set_gauge(self, worker: int, value: float) -> None:
        if self.by_worker is None:
            self.by_worker = {}
        if self.by_worker.get(worker) != value:
            self.by_worker[worker] = value
            self.values = [sum(self.by_worker.values())]

    def drop_gauge(self, worker: int) -> None:
        assert self.by_worker is not None
        del self.by_worker[worker]
        self.values = [sum(self.by_worker.values())]


@lru_cache(maxsize=256)
def _first_copy[Label: (str, tuple[str, ...])](label: Label) -> Label:
    """Return an equal object that a recent series has, because each decoded sample brings its own copies.

    A worker reports the series of a backend together, so a small cache is enough. `sys.intern` takes no tuples.
    """
    return label


type Changed = set[tuple[str, ...]]  # the labels of series


class Aggregate:
    """All series that /metrics shows, by family and pool, so that one pool can be rendered without the others."""

    def __init__(self) -> None:
        self._series: dict[str, dict[str, dict[tuple[str, ...], Series]]] = {name: {} for name in FAMILIES}
        self._followers: dict[str, list[ref[Changed]]] = {}  # by family
        self._pool_at = {
            name: family.labels.index("pool") if "pool" in family.labels else -1 for name, family in FAMILIES.items()
        }

    def follow(self, family: str) -> Changed:
        """Return a set that gets the labels of each series whose totals change, or that is removed. It begins with all
        series. The caller takes out what it has handled.
        """
        changed = {labels for by_labels in self._series[family].values() for labels in by_labels}
        self._followers.setdefault(family, []).append(ref(changed))
        return changed

    def _note_change(self, family: str, labels: tuple[str, ...]) -> None:
        for follower in self._followers.get(family, ()):
            changed = follower()
            if changed is not None:
                changed.add(labels)

    def select(self, family: str, wanted: Iterable[tuple[str, ...]]) -> list[Series]:
        """Return those of the `wanted` series that exist, the oldest first."""
        found = [self.find(family, labels) for labels in wanted]
        return sorted(filter(None, found), key=attrgetter("number"))

    def find(self, family: str, labels: tuple[str, ...]) -> Series | None:
        by_labels = self._series[family].get(self._pool_of(family, labels))
        return by_labels.get(labels) if by_labels else None

    def add(self, worker: int, samples: list[Sample]) -> None:
        """Add the changes that a worker has reported. O(samples); pass at most a few thousand samples per call.

        Raises ValueError if no family in the table of metrics fits a sample.
        """
        for sample in samples:
            family = FAMILIES.get(sample.family)
            changes = sample.values
            if family is None or len(changes) != CELL_COUNTS[family.kind]:
                raise ValueError(f"worker {worker} sent a sample that no family fits: {sample.family}")
            series = self._at(sample.family, sample.labels)
            if family.kind is Kind.GAUGE:
                series.set_gauge(worker, changes[0])
            elif any(changes):
                self._note_change(sample.family, series.labels)
                cells = series.values
                for index, change in enumerate(changes):
                    if change > 0:
                        cells[index] += change

    def keep_exemplar(self, family: str, labels: tuple[str, ...], exemplar: Exemplar) -> None:
        """Keep `exemplar` if its histogram exists, and if its bucket has no later one."""
        series = self.find(family, labels)
        if series is None:
            return
        kept = series.exemplars = series.exemplars or {}
        bucket = bisect_left(SHOWN_BOUNDS, exemplar.seconds)
        if bucket not in kept or kept[bucket].time <= exemplar.time:
            kept[bucket] = exemplar

    def worker_gone(self, worker: int) -> None:
        """Remove the gauges of a worker that ended. The totals that it has reported stay. O(gauges)."""
        for name, family in FAMILIES.items():
            if family.kind is not Kind.GAUGE:
                continue
            for by_labels in self._series[name].values():
                for series in list(by_labels.values()):
                    if series.by_worker and worker in series.by_worker:
                        series.drop_gauge(worker)
                        if not series.by_worker:
                            del by_labels[series.labels]

    def set(self, family: str, labels: tuple[str, ...], value: float) -> None:
        """Set a value that the supervisor measures itself: a gauge, or the total of a counter.

        If the new total is lower than the present total, nothing changes.
        """
        series = self._at(family, labels)
        if FAMILIES[family].kind is Kind.GAUGE:
            series.set_gauge(SUPERVISOR, value)
        else:
            series.values[0] = max(series.values[0], value)
            self._note_change(family, labels)

    def begin(self, family: str, labels: tuple[str, ...]) -> None:
        """Create a counter at 0, unless it exists."""
        self._at(family, labels)

    def increment(self, family: str, labels: tuple[str, ...]) -> None:
        """Add 1 to a counter of the supervisor."""
        self._at(family, labels).values[0] += 1.0
        self._note_change(family, labels)

    def remove(self, family: str, labels: tuple[str, ...]) -> None:
        """Remove one series, for example because its backend is not configured any more."""
        by_labels = self._series[family].get(self._pool_of(family, labels))
        if by_labels is not None:
            by_labels.pop(labels, None)
            self._note_change(family, labels)

    def forget(self, known: Known) -> Iterator[None]:
        """Remove every series that is not in `known`.

        Yields so that the event loop can run, after every 1000 series.
        """
        visited = 0
        for family, by_pool in self._series.items():
            for pool, by_labels in list(by_pool.items()):
                for labels in list(by_labels):
                    if not known.has(family, labels):
                        by_labels.pop(labels, None)
                        self._note_change(family, labels)
                    visited += 1
                    if visited % SLICE == 0:
                        yield
                if not by_labels and by_pool.get(pool) is by_labels:
                    del by_pool[pool]

    def forget_backends(self, backends: Collection[tuple[str, str]], *, only_gauges: bool = False) -> None:
        """Remove the series of these backends, each given as pool and name. O(series of their pools)."""
        for pool in {pool for pool, _ in backends}:
            for family in BACKEND_FAMILIES:
                if only_gauges and FAMILIES[family].kind is not Kind.GAUGE:
                    continue
                by_labels = self._series[family].get(pool, {})
                for labels in [labels for labels in by_labels if labels[:2] in backends]:
                    del by_labels[labels]
                    self._note_change(family, labels)

    def values(self, family: str, labels: tuple[str, ...]) -> list[float]:
        """Return the values of one series, in the layout that `telemetry.registry` describes. They are 0 if nothing was
        reported.
        """
        found = self.find(family, labels)
        return found.values if found is not None else [0.0] * CELL_COUNTS[FAMILIES[family].kind]

    def of_workers(self, family: str, labels: tuple[str, ...]) -> float:
        """Return the sum of a gauge over all workers, but without the value that the supervisor set itself."""
        found = self.find(family, labels)
        if found is None or found.by_worker is None:
            return 0.0
        return sum(found.by_worker.values()) - found.by_worker.get(SUPERVISOR, 0.0)

    def totals(self) -> list[Sample]:
        """Return the totals of workers and supervisor, without gauges and without the process_* families."""
        return [
            Sample(name, series.labels, list(series.values))
            for name, by_pool in self._series.items()
            if FAMILIES[name].kind is not Kind.GAUGE and not name.startswith("process_")
            for by_labels in by_pool.values()
            for series in by_labels.values()
            if any(series.values)
        ]

    def pools(self) -> frozenset[str]:
        return frozenset(pool for by_pool in self._series.values() for pool in by_pool if pool)

    def series(self, family: str, pool: str | None = None) -> Iterator[list[Series]]:
        """Yield the series of `family`, as one list per pool. With `pool`, yield only the list of this pool.

        A family without the label "pool" has a single list. Each list is copied just before it is yielded, because the
        aggregate may change before the caller asks for the next list.
        """
        by_pool = self._series[family]
        for name in list(by_pool) if pool is None else [pool]:
            found = by_pool.get(name)
            if found:
                yield list(found.values())

    def all_series(self, family: str) -> list[Series]:
        """Like `series` for all pools, but as one list. This takes about 1 ms for 30,000 series."""
        return list(chain.from_iterable(map(dict.values, self._series[family].values())))

    def _pool_of(self, family: str, labels: tuple[str, ...]) -> str:
        at = self._pool_at[family]
        return labels[at] if at >= 0 else ""

    def _at(self, family: str, labels: tuple[str, ...]) -> Series:
        found = self.find(family, labels)
        if found is None:
            expected = FAMILIES[family]
            if len(labels) != len(expected.labels):
                raise ValueError(f"{family} takes the labels {expected.labels}, not {labels}")
            labels = _first_copy(tuple(map(_first_copy, labels)))
            by_labels = self._series[family].setdefault(self._pool_of(family, labels), {})
            found = by_labels[labels] = Series(labels, [0.0] * CELL_COUNTS[expected.kind])
        return found
