"""The metrics of one worker: lists of numbers, which the request path changes directly (see `cells`).

Periodic reports visit the series of a route or pool only after `Registry.touch`. A change without it is late, but not
lost: each report has the whole difference since the last one, and the last report of a worker visits all series.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from operator import sub

import msgspec

from balancer.config.model import Config
from balancer.telemetry.cells import Cells
from balancer.telemetry.metrics import BOUNDS, FAMILIES, MIRRORED, PROBLEM_EFFECTS, PROBLEMS, Kind

CELL_COUNTS = {Kind.COUNTER: 1, Kind.GAUGE: 1, Kind.CODES: 6, Kind.HISTOGRAM: len(BOUNDS) + 2}

# The number of lists that are processed before the event loop can run again. This takes one or two milliseconds.
SLICE = 1000
# The series of a removed backend are deleted by its name, but a request that ends later can create one again. So all
# series are checked after this many removals.
FULL_SWEEP_AFTER = 1000
BACKEND_FAMILIES = frozenset(name for name, family in FAMILIES.items() if family.labels[:2] == ("pool", "backend"))

type _Key = tuple[str, tuple[str, ...]]  # a family and the values of its labels
type _Group = tuple[str, str]  # "route" or "pool", and its name
_ALWAYS: _Group = ("", "")  # the series that each report visits


class Sample(msgspec.Struct, frozen=True, array_like=True):
    """The values of one series: differences for counters, codes and histograms, and the current value of a gauge."""

    family: str
    labels: tuple[str, ...]
    values: list[float]


class Known:
    """Decides which metric series belong to a configuration. A series belongs to it if the labels name only listeners,
    routes, pools and backends of the configuration.

    `further` contains the (pool, name) of each backend that was removed from the configuration but is still in use.
    """

    def __init__(self, config: Config, further: Iterable[tuple[str, str]] = ()) -> None:
        self._backends = {(pool.name, backend.name) for pool in config.pools for backend in pool.backends}
        self._backends.update(further)
        values: dict[str, Collection[str]] = {
            "listener": {listener.name for listener in config.listeners},
            "route": {"-", *(route.name for route in config.routes)},
            "pool": {"-", *(pool.name for pool in config.pools), *(pool for pool, _ in self._backends)},
            "rate_limit": {
                *(limit.name for listener in config.listeners for limit in listener.rate_limits),
                *(limit.name for route in config.routes for limit in route.rate_limits),
            },
        }
        self._limits = {
            name: [(index, values[label]) for index, label in enumerate(family.labels) if label in values]
            for name, family in FAMILIES.items()
        }

    def add(self, backends: Iterable[tuple[str, str]]) -> None:
        self._backends.update(backends)

    def has(self, family: str, labels: tuple[str, ...]) -> bool:
        if family in (PROBLEMS, PROBLEM_EFFECTS):  # each scrape replaces these series
            return True
        if family in BACKEND_FAMILIES:
            return labels[:2] in self._backends
        for index, values in self._limits[family]:  # noqa: SIM110 - twice as fast as `all`, and each series is asked
            if labels[index] not in values:
                return False
        return True


def _group_of(family: str, labels: tuple[str, ...]) -> _Group:
    names = FAMILIES[family].labels
    label = "route" if "route" in names else "pool"
    if label not in names or family == MIRRORED:  # a mirrored copy can outlast its request
        return _ALWAYS
    name = labels[names.index(label)]
    return _ALWAYS if name == "-" else (label, name)


class Registry:
    """All series of one process. Their number is limited, because labels never come from traffic."""

    def __init__(self, sent_families: Collection[str] = FAMILIES) -> None:
        """The supervisor knows only `sent_families`, because it can be one version behind."""
        self._sent_families = frozenset(sent_families)
        # For each series: its list of cells, and a copy of that list from the last report. The copy is empty before the
        # first report.
        self._cells: dict[_Key, tuple[Cells, Cells]] = {}
        self._leaving: set[_Key] = set()
        self._of_backend: dict[tuple[str, ...], list[_Key]] = {}  # by pool and name
        self._groups: dict[_Group, dict[_Key, tuple[Cells, Cells]]] = {}  # the items of `_cells`
        self._touched: dict[_Group, None] = {}
        self._due: dict[_Key, tuple[Cells, Cells]] = {}  # shared by reports that overlap, so that each is complete

    def cells(self, family: str, *labels: str) -> Cells:
        """Return the list of cells for a series.

        Callers keep the list, because a call per request would be too slow.
        """
        key = (family, labels)
        found = self._cells.get(key)
        if found is None:
            found = self._cells[key] = [0] * CELL_COUNTS[FAMILIES[family].kind], []
            self._groups.setdefault(_group_of(family, labels), {})[key] = found
            self._due[key] = found
            if family in BACKEND_FAMILIES:
                self._of_backend.setdefault(labels[:2], []).append(key)
        elif key in self._leaving:
            self._leaving.discard(key)
        return found[0]

    def touch(self, label: str, name: str) -> None:
        """Let the next report visit the series of a "route" or "pool". Those with both labels belong to the route."""
        self._touched[label, name] = None

    def forget(self, known: Known) -> Iterator[None]:
        """Mark the series that are not in `known` for removal. A marked series is removed after its last change was
        reported.

        Yields after every SLICE lists.
        """
        for place, key in enumerate(list(self._cells), start=1):
            if not known.has(*key) and key in self._cells:
                self._leaving.add(key)
            if place % SLICE == 0:
                yield

    def forget_backend(self, pool: str, name: str) -> None:
        """Like `forget`, for the series of one backend."""
        self._leaving.update(self._of_backend.get((pool, name), ()))

    def changes(self) -> list[Sample]:
        """Return a sample for each list that has changed since the last call. O(lists)."""
        return [sample for part in self.changes_in_slices() for sample in part]

    def changes_in_slices(self, size: int = SLICE, *, only_touched: bool = False) -> Iterator[list[Sample]]:
        """Yield the samples of `changes` in parts, so that the event loop can run between two parts.

        Each part covers `size` lists and may be empty. As soon as a part was yielded, its changes count as reported. So
        the caller must send every part that it has received.
        """
        leaving = list(self._leaving)
        for start in range(0, len(leaving), size):
            yield self._samples(leaving[start : start + size])
        due = self._due
        for group in [_ALWAYS, *self._touched] if only_touched else self._groups:
            due.update(self._groups.get(group, ()))
        self._touched.clear()
        for _ in range(0, len(due), size):
            part = list(islice(due.items(), size))
            for key, _ in part:
                del due[key]
            if not due:
                due.clear()  # `del` leaves empty entries, which each later iteration would pass
            yield self._samples([key for key, (cells, last_sent) in part if cells != last_sent])

    def _samples(self, keys: list[_Key]) -> list[Sample]:
        samples = [sample for key in keys if (sample := self._change(key)) is not None]
        return [sample for sample in samples if sample.family in self._sent_families]

    def _remove(self, key: _Key) -> None:
        del self._cells[key]
        self._due.pop(key, None)
        group = _group_of(*key)
        del self._groups[group][key]
        if not self._groups[group]:
            del self._groups[group]
        if key[0] in BACKEND_FAMILIES:
            backend = key[1][:2]
            self._of_backend[backend].remove(key)
            if not self._of_backend[backend]:
                del self._of_backend[backend]

    def _change(self, key: _Key) -> Sample | None:
        found = self._cells.get(key)
        if found is None:  # another call of `changes` has already reported this list
            return None
        cells, last_sent = found
        if key in self._leaving:
            self._leaving.discard(key)
            self._remove(key)
            news = last_sent != cells if last_sent else any(cells)
            return self._difference(key, cells, last_sent) if news else None
        if last_sent == cells:
            return None
        sample = self._difference(key, cells, last_sent)
        last_sent[:] = cells
        return sample

    def _difference(self, key: _Key, cells: Cells, last_sent: Cells) -> Sample:
        family, labels = key
        kind = FAMILIES[family].kind
        if not last_sent or kind is Kind.GAUGE:
            values = list(cells)
        else:
            values = list(map(sub, cells, last_sent, strict=False))
        return Sample(family, labels, values)
