"""Selects the series for a scrape, and yields their text in pieces, so that the event loop can run in between.

Invariant: the pieces together are one valid text, in which each family has one heading. Only a scrape imports
prometheus-client, so workers and commands never do.
"""

from collections.abc import Iterator
from functools import cache
from importlib import import_module
from itertools import chain
from typing import TYPE_CHECKING, NamedTuple

from balancer.telemetry.aggregate import Aggregate, Series
from balancer.telemetry.metrics import BACKEND_DURATION, FAMILIES, REQUESTS, Family, Kind
from balancer.telemetry.sample_lines import SampleLines

if TYPE_CHECKING:
    from prometheus_client import ProcessCollector

TEXT = "text/plain; version=0.0.4; charset=utf-8"
OPENMETRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"

# If a pool has more backends than this, the histograms of its backends are written only on request, because each
# backend adds 19 lines.
DURATIONS_MAX = 200
# A piece has at most this many samples. They take about a millisecond.
SAMPLES_PER_PIECE = 2000

_END = b"# EOF\n"
_HISTOGRAM_PARTS = ("_bucket", "_sum", "_count")


class Selection(NamedTuple):
    """What a scrape asks for. `names` has names of families or of samples. No `pools` or `names` means all of them."""

    pools: tuple[str, ...] = ()
    all_durations: bool = False
    names: frozenset[str] = frozenset()


def import_library() -> None:
    """Call this in a thread. The library imports an HTTP server and a client, which takes dozens of milliseconds."""
    import_module("prometheus_client")


@cache
def _process_collector() -> ProcessCollector:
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
    for family in FAMILIES.values():
        yield from map(str.encode, _family_pieces(aggregate, family, selection, content_type))
    if content_type == OPENMETRICS:
        yield _END


def _family_pieces(aggregate: Aggregate, family: Family, selection: Selection, content_type: str) -> Iterator[str]:
    name, names = family.name, selection.names
    suffixes = _HISTOGRAM_PARTS if family.kind is Kind.HISTOGRAM else ("",)
    is_named = not names.isdisjoint((name, name.removesuffix("_total")))  # OpenMetrics names a family without _total
    wanted = [suffix for suffix in suffixes if not names or is_named or name + suffix in names]
    if not wanted or (selection.pools and "pool" not in family.labels):
        return
    help_text = family.help
    is_limited = name == BACKEND_DURATION and not selection.all_durations
    if selection.pools or is_limited:
        by_pool = [series for pool in selection.pools or (None,) for series in aggregate.series(name, pool)]
        shown = [series for series in by_pool if not is_limited or len(series) <= DURATIONS_MAX]
        selected = list(chain.from_iterable(shown))
        if len(shown) < len(by_pool):  # OpenMetrics has no comments
            help_text += f" Not shown: pools with more than {DURATIONS_MAX} backends; add durations=all to the query."
    else:
        selected = aggregate.all_series(name)
    lines = SampleLines(family, wanted, is_openmetrics=content_type == OPENMETRICS)
    has_heading = help_text != family.help  # the note appears also without samples
    if has_heading:
        yield lines.heading(help_text)
    size = SAMPLES_PER_PIECE // lines.per_series
    for start in range(0, len(selected), size):
        text = lines.text(_shown(family, selected[start : start + size]))
        if text and not has_heading:
            text = lines.heading(help_text) + text
            has_heading = True
        yield text


def _shown(family: Family, batch: list[Series]) -> list[Series]:
    """Return the series that the text has.

    A counter is shown even while it is 0. Otherwise, the function `rate` of Prometheus would miss its first increase.
    Two kinds of series are shown only after their first request: histograms, and the counters for those requests of a
    route that have no pool. With many routes, these series would make up most of the text, although they carry no
    information while they are 0.
    """
    if family.kind is Kind.HISTOGRAM:
        return [series for series in batch if any(series.values)]
    if family.name == REQUESTS:
        return [series for series in batch if series.labels[-1] != "-" or any(series.values)]
    return batch
