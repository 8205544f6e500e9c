"""Hands the sums of the metrics to prometheus-client, which writes them in the text format or as OpenMetrics.

The library writes everything that a collector returns in one call. So it gets a few hundred samples at a time, and the
event loop can run between two such pieces.

Invariant: the pieces together are one valid text, in which each family has one heading. Only a scrape imports the
library, so workers and commands never do.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from importlib import import_module
from itertools import accumulate, chain
from typing import TYPE_CHECKING, Any, NamedTuple

from balancer.telemetry.aggregate import Aggregate, Series
from balancer.telemetry.metrics import BACKEND_DURATION, BOUNDS, CODES, FAMILIES, REQUESTS, SHOWN_BOUNDS, Family, Kind

if TYPE_CHECKING:
    from prometheus_client import Metric, ProcessCollector

TEXT = "text/plain; version=0.0.4; charset=utf-8"
OPENMETRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"

# If a pool has more backends than this, the histograms of its backends are written only on request, because each
# backend adds 18 lines.
DURATIONS_MAX = 200
# After this many samples, a piece ends. The library needs a few milliseconds for them, and their objects are too few to
# cause a garbage collection.
SAMPLES_PER_PIECE = 500

_END = b"# EOF\n"
# Prometheus 2 compares the label `le` as text, so "1.0" must never become "1".
_BUCKETS = (*((repr(bound), BOUNDS.index(bound)) for bound in SHOWN_BOUNDS), ("+Inf", len(BOUNDS)))
_HISTOGRAM_PARTS = ("_bucket", "_sum", "_count")


class Selection(NamedTuple):
    """What a scrape asks for. `names` has names of families or of samples. No `pools` or `names` means all of them."""

    pools: tuple[str, ...] = ()
    all_durations: bool = False
    names: frozenset[str] = frozenset()


class _Collector(NamedTuple):
    """A collector in the sense of the library, for one piece."""

    metric: "Metric"

    def collect(self) -> list["Metric"]:
        return [self.metric]


def import_library() -> None:
    """Call this in a thread. The library imports an HTTP server and a client, which takes dozens of milliseconds."""
    import_module("prometheus_client")


@cache
def _process_collector() -> "ProcessCollector":
    from prometheus_client import ProcessCollector

    return ProcessCollector(registry=None)


def read_process(aggregate: Aggregate) -> None:
    """Set the process_* families to the present state of this process. This takes about 100 us."""
    for metric in _process_collector().collect():
        for sample in metric.samples:
            if sample.name in FAMILIES:
                aggregate.set(sample.name, (), float(sample.value))


def pieces(aggregate: Aggregate, selection: Selection, content_type: str = TEXT) -> Iterator[bytes]:
    """Yield the text in pieces, ordered by family and then by pool. A piece may be empty.

    The aggregate may change between two pieces, but never within the lines of one series.
    """
    from prometheus_client import exposition
    from prometheus_client.openmetrics import exposition as openmetrics

    write: Callable[[Any], bytes] = exposition.generate_latest if content_type == TEXT else openmetrics.generate_latest
    for family in FAMILIES.values():
        has_heading = False
        for metric in _parts(aggregate, family, selection):
            if not metric.samples and (has_heading or metric.documentation == family.help):
                yield b""
                continue
            text = write(_Collector(metric)).removesuffix(_END)
            yield text.split(b"\n", 2)[2] if has_heading else text  # the heading has the lines HELP and TYPE
            has_heading = True
    if content_type == OPENMETRICS:
        yield _END


def _parts(aggregate: Aggregate, family: Family, selection: Selection) -> Iterator["Metric"]:
    """Yield the selected samples of a family, in parts for one piece each."""
    from prometheus_client import Metric

    name, names = family.name, selection.names
    suffixes = _HISTOGRAM_PARTS if family.kind is Kind.HISTOGRAM else ("",)
    is_named = not names.isdisjoint((name, name.removesuffix("_total")))  # OpenMetrics names a family without _total
    wanted = [suffix for suffix in suffixes if not names or is_named or name + suffix in names]
    if not wanted or (selection.pools and "pool" not in family.labels):
        return
    help_text = family.help
    by_pool: Iterator[list[Series]] = chain(*(aggregate.series(name, pool) for pool in selection.pools or (None,)))
    if name == BACKEND_DURATION and not selection.all_durations:
        every = list(by_pool)
        by_pool = (series for series in every if len(series) <= DURATIONS_MAX)
        if any(len(series) > DURATIONS_MAX for series in every):  # OpenMetrics has no comments
            help_text += f" Not shown: pools with more than {DURATIONS_MAX} backends; add durations=all to the query."
    kind = "counter" if family.kind is Kind.CODES else family.kind.value
    heading = name.removesuffix("_total") if kind == "counter" else name, help_text, kind
    metric, visited = Metric(*heading), 0
    for series in by_pool:
        for one in series:
            _add_samples(metric, family, one, wanted)
            visited += 1
            if max(len(metric.samples), visited) >= SAMPLES_PER_PIECE:
                yield metric
                metric, visited = Metric(*heading), 0
    yield metric


def _add_samples(metric: "Metric", family: Family, series: Series, suffixes: Sequence[str]) -> None:
    name, values = family.name, series.current()
    if not _is_shown(family, series.labels, values):
        return
    labels = dict(zip(family.labels, series.labels, strict=True))
    if family.kind is Kind.CODES:
        for code, value in zip(CODES, values, strict=True):
            metric.add_sample(name, {**labels, "code": code}, value)
    elif family.kind is Kind.HISTOGRAM:
        counts = list(accumulate(values[:-1]))  # our cells count only the values between two bounds
        if "_bucket" in suffixes:
            _add_buckets(metric, labels, counts, series)
        if "_sum" in suffixes:
            metric.add_sample(name + "_sum", labels, values[-1])
        if "_count" in suffixes:
            metric.add_sample(name + "_count", labels, counts[-1])
    else:
        metric.add_sample(name, labels, values[0])


def _add_buckets(metric: "Metric", labels: dict[str, str], counts: list[float], series: Series) -> None:
    from prometheus_client.samples import Exemplar

    for bucket, (bound, cell) in enumerate(_BUCKETS):
        kept = series.exemplars.get(bucket) if series.exemplars else None
        exemplar = None if kept is None else Exemplar({"trace_id": kept.trace_id}, kept.seconds, kept.time)
        metric.add_sample(metric.name + "_bucket", {**labels, "le": bound}, counts[cell], exemplar=exemplar)


def _is_shown(family: Family, labels: tuple[str, ...], values: list[float]) -> bool:
    """Whether the text has this series.

    A counter is shown even while it is 0. Otherwise, the function `rate` of Prometheus would miss its first increase.
    Two kinds of series are shown only after their first request: histograms, and the counters for those requests of a
    route that have no pool. With many routes, these series would make up most of the text, although they carry no
    information while they are 0.
    """
    if family.kind is Kind.HISTOGRAM or (family.name == REQUESTS and labels[-1] == "-"):
        return any(values)
    return True
