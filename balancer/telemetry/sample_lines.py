"""The lines of one metric family, in the text format or as OpenMetrics.

prometheus-client writes the headings, the numbers and the exemplars. It would check the names of the labels again for
each line, so a template writes the labels. Each series keeps their text, which is the same in both formats.

Invariant: the lines equal those that the library would write for the whole family.
"""

from collections.abc import Callable, Sequence
from functools import cache, lru_cache
from itertools import accumulate
from operator import itemgetter
from typing import TYPE_CHECKING, Any, NamedTuple

from balancer.telemetry.aggregate import Exemplar, Series
from balancer.telemetry.metrics import BOUNDS, CODES, SHOWN_BOUNDS, Family, Kind

if TYPE_CHECKING:
    from prometheus_client import Metric

# Prometheus 2 compares the label `le` as text, so "1.0" must never become "1".
_BUCKETS = (*map(repr, SHOWN_BOUNDS), "+Inf")
_shown_buckets = itemgetter(*map(BOUNDS.index, SHOWN_BOUNDS), len(BOUNDS))
# The label that tells the lines of one series apart.
_LINE_LABELS = {Kind.CODES: "code", Kind.HISTOGRAM: "le"}
_GAP = "?"  # the place for that label's value in a template
_HEADING_LINES = 2  # HELP and TYPE


class _Collector(NamedTuple):
    metric: Metric

    def collect(self) -> list[Metric]:
        return [self.metric]


def _template(labels: dict[str, str]) -> str:
    """Return the labels in braces, for `str.format`."""
    pairs = ",".join(f'{name}="{value}"' for name, value in sorted(labels.items()))
    return "{{" + pairs + "}}" if pairs else ""


def _escaped(value: str) -> str:
    return value.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")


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
        # Most values repeat: zeros, weights, and the buckets above the slowest request.
        self._number: Callable[[float], str] = lru_cache(maxsize=1024)(utils.floatToGoString)
        self.per_series = {Kind.CODES: len(CODES), Kind.HISTOGRAM: len(_BUCKETS) + 2}.get(family.kind, 1)

    def heading(self, help_text: str) -> str:
        help_line, type_line, *_ = self._library_lines(self._metric(help_text))
        return f"{help_line}\n{type_line}\n"

    def text(self, batch: Sequence[Series]) -> str:
        if new := [series for series in batch if not series.label_texts]:
            self._keep_label_texts(new)
        if self._family.kind is Kind.HISTOGRAM:
            return "".join(map(self._histogram, batch))
        if self._family.kind is Kind.CODES:
            return "".join(map(self._by_code, batch))
        name = self._family.name
        if self._family.kind is Kind.COUNTER:
            return "".join([f"{name}{series.label_texts[0]} {self._number(series.values[0])}\n" for series in batch])
        return "".join([f"{name}{series.label_texts[0]} {self._number(series.current()[0])}\n" for series in batch])

    def _by_code(self, series: Series) -> str:
        name = self._family.name
        _, before, after = series.label_texts
        counts = zip(CODES, map(self._number, series.values), strict=True)
        return "".join([f"{name}{before}{code}{after} {count}\n" for code, count in counts])

    def _histogram(self, series: Series) -> str:
        name = self._family.name
        labels, before, after = series.label_texts
        # Our cells count only the values between two bounds.
        counts = _shown_buckets(list(accumulate(series.values)))
        lines = []
        if "_bucket" in self._suffixes:
            ends = list(map(self._number, counts))
            if series.exemplars and self._is_openmetrics:
                for bucket, text in self._exemplar_texts(series.exemplars).items():
                    ends[bucket] += text
            start = f"{name}_bucket{before}"
            lines = [f"{start}{bound}{after} {end}\n" for bound, end in zip(_BUCKETS, ends, strict=True)]
        if "_sum" in self._suffixes:
            lines.append(f"{name}_sum{labels} {self._number(series.values[-1])}\n")
        if "_count" in self._suffixes:
            lines.append(f"{name}_count{labels} {self._number(counts[-1])}\n")
        return "".join(lines)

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
