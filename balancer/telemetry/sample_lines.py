"""The lines of one metric family, in the text format or as OpenMetrics.

prometheus-client writes the headings, the numbers and the exemplars. It would check the names of the labels again for
each line, so a template writes the labels. Each series keeps their text, which is the same in both formats.

A batch of series is written in columns: each column has one part of a line for all series, such as the count of one
bucket. So no Python code runs for a line, unless its number is new.

Invariant: the lines equal those that the library would write for the whole family.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import cache
from operator import add
from typing import TYPE_CHECKING, Any, NamedTuple

from balancer.telemetry.aggregate import Exemplar, Series
from balancer.telemetry.metrics import BOUNDS, CODES, SHOWN_BOUNDS, Family, Kind

if TYPE_CHECKING:
    from prometheus_client import Metric

# Prometheus 2 compares the label `le` as text, so "1.0" must never become "1".
_BUCKETS = (*map(repr, SHOWN_BOUNDS), "+Inf")
_LAST_CELLS = frozenset((*map(BOUNDS.index, SHOWN_BOUNDS), len(BOUNDS)))  # of each of these buckets
# The label that tells the lines of one series apart.
_LINE_LABELS = {Kind.CODES: "code", Kind.HISTOGRAM: "le"}
_GAP = "?"  # the place for that label's value in a template
_HEADING_LINES = 2  # HELP and TYPE
_NUMBERS_MAX = 4096  # less than 1 MB

type _Column = str | list[str]  # a single text is the same for all series


class _Collector(NamedTuple):
    metric: Metric

    def collect(self) -> list[Metric]:
        return [self.metric]


class _LineEnds(dict[float, str]):
    """The text behind the labels, by value. Most values repeat: zeros, weights, and small counts."""

    def __init__(self, number_text: Callable[[float], str]) -> None:
        self._number_text = number_text

    def __missing__(self, value: float) -> str:
        if len(self) >= _NUMBERS_MAX:
            self.clear()
        text = self[value] = f" {self._number_text(value)}\n"
        return text

    def column(self, values: Iterable[float]) -> list[str]:
        return list(map(self.__getitem__, values))


def _template(labels: dict[str, str]) -> str:
    """Return the labels in braces, for `str.format`."""
    pairs = ",".join(f'{name}="{value}"' for name, value in sorted(labels.items()))
    return "{{" + pairs + "}}" if pairs else ""


def _escaped(value: str) -> str:
    return value.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")


def _labelled_lines(
    name: str, batch: Sequence[Series], labels: Sequence[str], ends: Iterable[_Column]
) -> list[_Column]:
    """Return the columns of one line for each of `labels`, which fill the `_GAP`."""
    starts = [name + series.label_texts[1] for series in batch]
    rests = [series.label_texts[2] for series in batch]
    return [column for label, end in zip(labels, ends, strict=True) for column in (starts, label, rests, end)]


def _joined(columns: Sequence[_Column], rows: int) -> str:
    """Return the rows as one text. Slices interleave the columns faster than `zip`."""
    parts = [column if isinstance(column, str) else "" for column in columns] * rows
    for place, column in enumerate(columns):
        if not isinstance(column, str):
            parts[place :: len(columns)] = column
    return "".join(parts)


class SampleLines:
    """Writes the series of a family. For a histogram, `suffixes` selects among _bucket, _sum and _count."""

    def __init__(self, family: Family, suffixes: Sequence[str], *, is_openmetrics: bool) -> None:
        from prometheus_client import exposition, utils
        from prometheus_client.openmetrics import exposition as openmetrics

        self._family = family
        self._suffixes = suffixes
        self._is_openmetrics = is_openmetrics
        self._write: Callable[[Any], bytes] = (
            openmetrics.generate_latest if is_openmetrics else exposition.generate_latest
        )
        self._ends = _LineEnds(utils.floatToGoString)
        self.per_series = {Kind.CODES: len(CODES), Kind.HISTOGRAM: len(_BUCKETS) + 2}.get(family.kind, 1)

    def heading(self, help_text: str) -> str:
        help_line, type_line, *_ = self._library_lines(self._metric(help_text))
        return f"{help_line}\n{type_line}\n"

    def text(self, batch: Sequence[Series]) -> str:
        if not batch:
            return ""
        if new := [series for series in batch if not series.label_texts]:
            self._keep_label_texts(new)
        if self._family.kind is Kind.HISTOGRAM:
            columns = self._histogram_columns(batch)
        elif self._family.kind is Kind.CODES:
            columns = self._code_columns(batch)
        else:
            labels = [series.label_texts[0] for series in batch]
            columns = [self._family.name, labels, self._ends.column([series.values[0] for series in batch])]
        return _joined(columns, len(batch))

    def _code_columns(self, batch: Sequence[Series]) -> list[_Column]:
        cells = zip(*[series.values for series in batch], strict=True)
        return _labelled_lines(self._family.name, batch, CODES, map(self._ends.column, cells))

    def _histogram_columns(self, batch: Sequence[Series]) -> list[_Column]:
        name = self._family.name
        *cells, sums = zip(*[series.values for series in batch], strict=True)
        labels = [series.label_texts[0] for series in batch]
        counts = self._cumulative_counts(cells)
        columns: list[_Column] = []
        if "_bucket" in self._suffixes:
            ends = self._with_exemplars(batch, counts) if self._is_openmetrics else counts
            columns += _labelled_lines(f"{name}_bucket", batch, _BUCKETS, ends)
        if "_sum" in self._suffixes:
            columns += f"{name}_sum", labels, self._ends.column(sums)
        if "_count" in self._suffixes:
            columns += f"{name}_count", labels, counts[-1]
        return columns

    def _cumulative_counts(self, cells: Sequence[Sequence[float]]) -> list[list[str]]:
        """Return a column for each shown bucket. Our cells count only the values between two bounds."""
        counts = [0.0] * len(cells[0])
        column: list[str] = []  # empty while it is outdated
        columns = []
        for place, cell in enumerate(cells):
            if any(cell):
                counts = list(map(add, counts, cell, strict=True))
                column = []
            if place in _LAST_CELLS:
                column = column or self._ends.column(counts)
                columns.append(column)
        return columns

    def _with_exemplars(self, batch: Sequence[Series], counts: list[list[str]]) -> list[list[str]]:
        ends = [column.copy() for column in counts]  # buckets with the same counts share a column
        for place, series in enumerate(batch):
            if series.exemplars:
                for bucket, text in self._exemplar_texts(series.exemplars).items():
                    ends[bucket][place] = f"{ends[bucket][place].rstrip()}{text}\n"
        return ends

    def _exemplar_texts(self, exemplars: dict[int, Exemplar]) -> dict[int, str]:
        """Return what follows the value, by bucket."""
        from prometheus_client import samples

        metric = self._metric()
        for bucket, kept in exemplars.items():
            exemplar = samples.Exemplar({"trace_id": kept.trace_id}, kept.seconds, kept.time)
            metric.add_sample(f"{metric.name}_bucket", {"le": _BUCKETS[bucket]}, 0.0, exemplar=exemplar)
        lines = self._sample_lines(metric)
        return {bucket: line[line.index(" # ") :] for bucket, line in zip(exemplars, lines, strict=True)}

    def _keep_label_texts(self, batch: Sequence[Series]) -> None:
        """Keep the text of the labels. Series of several lines also keep the texts before and after `_GAP`."""
        places = {name: f"{{{index}}}" for index, name in enumerate(self._family.labels)}
        templates = [_template(places)]
        if line_label := _LINE_LABELS.get(self._family.kind):
            templates += _template(places | {line_label: _GAP}).split(_GAP)
        escaped = cache(_escaped)
        for series in batch:
            values = list(map(escaped, series.labels))
            series.label_texts = tuple([template.format(*values) for template in templates])

    def _metric(self, help_text: str = "") -> Metric:
        from prometheus_client import Metric

        family = self._family
        kind = "counter" if family.kind is Kind.CODES else family.kind.value
        name = family.name.removesuffix("_total") if kind == "counter" else family.name
        return Metric(name, help_text, kind)

    def _sample_lines(self, metric: Metric) -> list[str]:
        return self._library_lines(metric)[_HEADING_LINES : _HEADING_LINES + len(metric.samples)]

    def _library_lines(self, metric: Metric) -> list[str]:
        return self._write(_Collector(metric)).decode().split("\n")
