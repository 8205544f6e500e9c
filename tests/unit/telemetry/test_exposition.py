"""The pieces are compared with prometheus-client's own output, and read back with its parsers."""

import re
from collections.abc import Iterator
from datetime import timedelta
from itertools import chain, cycle, islice
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from prometheus_client import Metric, exposition, samples
from prometheus_client.openmetrics import exposition as openmetrics_exposition
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate, Exemplar, Series
from balancer.telemetry.exemplars import add_exemplars
from balancer.telemetry.exposition import DURATIONS_MAX, OPENMETRICS, SAMPLES_PER_PIECE, TEXT, Selection, pieces
from balancer.telemetry.metrics import BOUNDS, CODES, FAMILIES, SHOWN_BOUNDS, Kind
from balancer.telemetry.registry import CELL_COUNTS, Sample
from balancer.telemetry.request_record import QUEUE, Trace, Wait
from tests.support.monitoring.request_records import TRACE, attempt, record


def text_of(aggregate: Aggregate, pool: str | None = None, *, all_durations: bool = False) -> str:
    return b"".join(pieces(aggregate, Selection(() if pool is None else (pool,), all_durations))).decode()


def read(text: str) -> dict[tuple[str, frozenset[tuple[str, str]]], float]:
    """Parse the text. Returns each value by its name and labels."""
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def of_every_family() -> Aggregate:
    aggregate = Aggregate()
    for name, family in FAMILIES.items():
        labels = tuple(f"a {label}" for label in family.labels)
        aggregate.add(0, [Sample(name, labels, [float(cell + 1) for cell in range(CELL_COUNTS[family.kind])])])
    return aggregate


class WholeCollector:
    """Hands every sample to the library."""

    def __init__(self, aggregate: Aggregate) -> None:
        self._aggregate = aggregate

    def collect(self) -> Iterator[Metric]:
        for name, family in FAMILIES.items():
            kind = "counter" if family.kind is Kind.CODES else family.kind.value
            metric = Metric(name.removesuffix("_total") if kind == "counter" else name, family.help, kind)
            for series in chain.from_iterable(self._aggregate.series(name)):
                labels = dict(zip(family.labels, series.labels, strict=True))
                if family.kind is Kind.HISTOGRAM:
                    add_histogram(metric, labels, series)
                elif family.kind is Kind.CODES:
                    for code, count in zip(CODES, series.values, strict=True):
                        metric.add_sample(name, labels | {"code": code}, count)
                else:
                    metric.add_sample(name, labels, series.values[0])
            yield metric


def add_histogram(metric: Metric, labels: dict[str, str], series: Series) -> None:
    *counts, total = series.values
    buckets = {str(bound): sum(counts[: BOUNDS.index(bound) + 1]) for bound in SHOWN_BOUNDS} | {"+Inf": sum(counts)}
    for bucket, (bound, count) in enumerate(buckets.items()):
        kept = (series.exemplars or {}).get(bucket)
        exemplar = None if kept is None else samples.Exemplar({"trace_id": kept.trace_id}, kept.seconds, kept.time)
        metric.add_sample(f"{metric.name}_bucket", labels | {"le": bound}, count, exemplar=exemplar)
    metric.add_sample(f"{metric.name}_sum", labels, total)
    metric.add_sample(f"{metric.name}_count", labels, sum(counts))


@pytest.mark.parametrize("formats", [(TEXT, OPENMETRICS), (OPENMETRICS, TEXT)], ids=["text first", "text second"])
def test_each_scrape_equals_the_whole_output_of_the_library(formats: tuple[str, str]) -> None:
    writers: dict[str, Any] = {TEXT: exposition.generate_latest, OPENMETRICS: openmetrics_exposition.generate_latest}
    numbers = cycle((1.0, 0.125, 999_999.0, 1e6, 12_345_678_901.0, 3.0, 7.5))
    aggregate = Aggregate()
    for scrape, content_type in enumerate(formats):
        for text in ("", ',le="",code=""', "{le=", "\\ # %s {}\n\r\u2028ü", f"new in scrape {scrape}"):
            for name, family in FAMILIES.items():
                labels = (text,) * len(family.labels)
                aggregate.add(scrape, [Sample(name, labels, list(islice(numbers, CELL_COUNTS[family.kind])))])
            for seconds in (1e4, 0.02):
                aggregate.keep_exemplar(metrics.REQUEST_DURATION, (text,), Exemplar(scrape, seconds, str(scrape) * 32))
        aggregate.set(metrics.LOOP_LAG, ("0",), float("inf"))
        expected = writers[content_type](WholeCollector(aggregate))
        assert b"".join(pieces(aggregate, Selection(), content_type)).split(b"\n") == expected.split(b"\n")


def test_series_of_one_piece_keep_their_own_counts_and_exemplars() -> None:
    aggregate, rng = Aggregate(), Random(1)
    for route in map(str, range(30)):
        cells = [0.0] * CELL_COUNTS[Kind.HISTOGRAM]
        cells[rng.choice((0, 1, 9, len(BOUNDS)))], cells[-1] = float(rng.randrange(1, 10**8)), rng.random()
        aggregate.add(0, [Sample(metrics.REQUEST_DURATION, (route,), cells)])
        if rng.random() < 0.3:
            exemplar = Exemplar(1.0, rng.choice(SHOWN_BOUNDS), route.zfill(32))
            aggregate.keep_exemplar(metrics.REQUEST_DURATION, (route,), exemplar)
    library: Any = openmetrics_exposition.generate_latest
    expected = [line for line in library(WholeCollector(aggregate)).splitlines() if not line.startswith(b"#")]
    assert b"".join(pieces(aggregate, Selection(), OPENMETRICS)).splitlines()[2:-1] == expected


def test_every_family_is_read_back_with_its_type_and_help() -> None:
    read_back = {family.name: family for family in text_string_to_metric_families(text_of(of_every_family()))}
    for name, family in FAMILIES.items():
        kind = "counter" if family.kind is Kind.CODES else family.kind.value
        parsed = read_back[name.removesuffix("_total") if kind == "counter" else name]
        assert (parsed.type, parsed.documentation) == (kind, family.help)


def test_each_status_class_gets_its_own_value_of_the_label_code() -> None:
    aggregate = Aggregate()
    aggregate.add(0, [Sample(metrics.BACKEND_REQUESTS, ("web", "a"), [1, 2, 3, 4, 5, 6])])
    found = read(text_of(aggregate))
    for value, code in enumerate(CODES, start=1):
        labels = frozenset({("pool", "web"), ("backend", "a"), ("code", code)})
        assert found["balancer_backend_requests_total", labels] == value


def test_a_histogram_is_cumulative_and_its_count_is_the_last_bucket() -> None:
    aggregate = Aggregate()
    cells = [1.0] * len(BOUNDS) + [2.0, 0.25]
    aggregate.add(0, [Sample(metrics.REQUEST_DURATION, ("all",), cells)])
    found = read(text_of(aggregate))
    for bound in SHOWN_BOUNDS:
        position = BOUNDS.index(bound) + 1
        labels = frozenset({("route", "all"), ("le", str(bound))})
        assert found["balancer_request_duration_seconds_bucket", labels] == position
    total = len(BOUNDS) + 2
    route = frozenset({("route", "all")})
    assert found["balancer_request_duration_seconds_bucket", route | {("le", "+Inf")}] == total
    assert found["balancer_request_duration_seconds_count", route] == total
    assert found["balancer_request_duration_seconds_sum", route] == 0.25


@given(st.text(max_size=30))
def test_any_label_value_is_read_back_as_it_was(value: str) -> None:
    # The parser splits text at every line end in Unicode, but in the format, only \n ends a line.
    value = "".join(character for character in value if character == "\n" or len((character + "x").splitlines()) == 1)
    value = value.encode("utf-8", "replace").decode()
    aggregate = Aggregate()
    aggregate.set(metrics.BACKEND_WEIGHT, ("web", value), 1)
    assert read(text_of(aggregate)) == {
        ("balancer_backend_weight", frozenset({("pool", "web"), ("backend", value)})): 1.0
    }


def test_metrics_can_be_limited_to_one_pool() -> None:
    aggregate = Aggregate()
    for pool in ("web", "api"):
        aggregate.set(metrics.BACKEND_WEIGHT, (pool, "a"), 1)
    aggregate.set(metrics.CONFIG_GENERATION, (), 1)
    assert {dict(labels)["pool"] for _, labels in read(text_of(aggregate, "api"))} == {"api"}
    assert len(read(text_of(aggregate))) == 3


@pytest.mark.ci
@pytest.mark.parametrize(("backends", "shown"), [(DURATIONS_MAX, True), (DURATIONS_MAX + 1, False)])
def test_durations_of_large_pools_are_shown_only_when_asked_for(backends: int, shown: bool) -> None:
    aggregate = Aggregate()
    cells = [1.0] * CELL_COUNTS[Kind.HISTOGRAM]
    aggregate.add(0, [Sample(metrics.BACKEND_DURATION, ("web", str(number)), cells) for number in range(backends)])
    aggregate.add(0, [Sample(metrics.BACKEND_DURATION, ("small", "a"), cells)])
    name = "balancer_backend_duration_seconds_count"

    def pools(text: str) -> set[str]:
        return {dict(labels)["pool"] for found, labels in read(text) if found == name}

    assert pools(text_of(aggregate)) == ({"web", "small"} if shown else {"small"})
    assert ("Not shown" in text_of(aggregate)) is not shown
    assert pools(text_of(aggregate, all_durations=True)) == {"web", "small"}


@pytest.mark.parametrize("content_type", [TEXT, OPENMETRICS])
def test_each_family_has_one_heading_and_the_text_is_rendered_in_small_pieces(content_type: str) -> None:
    aggregate = Aggregate()
    for number_ in range(400):
        aggregate.add(0, [Sample(metrics.BACKEND_REQUESTS, (f"pool{number_ % 2}", str(number_)), [1.0] * 6)])
    parts = list(pieces(aggregate, Selection(), content_type))
    assert max(piece.count(b"\n") for piece in parts) <= SAMPLES_PER_PIECE + 20
    text = b"".join(parts).decode()
    assert (text.count("# HELP "), text.count("# TYPE "), text.count("# EOF")) == (1, 1, content_type == OPENMETRICS)
    assert len(read(text)) == 2400


def test_many_routes_without_requests_need_little_text() -> None:
    aggregate = Aggregate()
    for place in range(100):
        route = f"a-route-with-a-usual-name-{place}"
        for pool in ("-", "a-usual-pool"):
            aggregate.add(0, [Sample(metrics.REQUESTS, ("web", route, pool), [0.0] * 6)])
        aggregate.add(0, [Sample(metrics.REQUEST_DURATION, (route,), [0.0] * CELL_COUNTS[Kind.HISTOGRAM])])
    text = text_of(aggregate)
    assert len(text) < 100 * 800
    assert len(read(text)) == 600, "rate() needs the counters from the start"
    aggregate.add(0, [Sample(metrics.REQUESTS, ("web", route, "-"), [0, 0, 1, 0, 0, 0])])
    aggregate.add(0, [Sample(metrics.REQUEST_DURATION, (route,), [1.0] * CELL_COUNTS[Kind.HISTOGRAM])])
    assert len(read(text_of(aggregate))) == 600 + 6 + len(SHOWN_BOUNDS) + 3


def test_series_may_come_and_go_between_two_pieces() -> None:
    aggregate = Aggregate()
    for number_ in range(2 * SAMPLES_PER_PIECE):
        aggregate.add(0, [Sample(metrics.UPSTREAM_CONNECTIONS, ("web", str(number_), "idle"), [1.0])])
    parts = pieces(aggregate, Selection())
    first = next(filter(None, parts))
    aggregate.worker_gone(0)
    aggregate.set(metrics.BACKEND_WEIGHT, ("new", "a"), 1)
    rest = b"".join(parts)
    assert first.count(b'state="idle"') == SAMPLES_PER_PIECE
    assert b'balancer_backend_weight{backend="a",pool="new"}' in rest


def open_samples(aggregate: Aggregate) -> list[Any]:
    """The parser of OpenMetrics is strict: it refuses clashing names, split families and a missing end."""
    text = b"".join(pieces(aggregate, Selection(), OPENMETRICS)).decode()
    families = openmetrics.text_string_to_metric_families(text)  # type: ignore[no-untyped-call]
    return [sample for family in families for sample in family.samples]


def test_both_formats_have_the_same_series() -> None:
    aggregate = of_every_family()
    found = {(each.name, frozenset(each.labels.items())): each.value for each in open_samples(aggregate)}
    assert found == read(text_of(aggregate))
    assert {re.sub("_(bucket|sum|count)$", "", name) for name, _ in found} == set(FAMILIES)
    assert {"0.0005", "1.0", "10.0", "+Inf"} < {dict(labels).get("le") for _, labels in found}


@pytest.mark.parametrize(
    ("names", "found"),
    [
        ({"balancer_requests_total", "balancer_panic", "unknown"}, {"balancer_requests_total", "balancer_panic"}),
        ({"balancer_queue_wait_seconds_count"}, {"balancer_queue_wait_seconds_count"}),
        ({"balancer_queue_wait_seconds"}, {f"balancer_queue_wait_seconds_{end}" for end in ("bucket", "sum", "count")}),
        ({"balancer_requests"}, {"balancer_requests_total"}),
        ({"unknown"}, set()),
    ],
)
def test_metrics_can_be_chosen_by_name(names: set[str], found: set[str]) -> None:
    text = b"".join(pieces(of_every_family(), Selection(names=frozenset(names)))).decode()
    assert {name for name, _ in read(text)} == found


def test_each_bucket_has_the_latest_trace_whose_time_it_counts() -> None:
    aggregate = of_every_family()
    at_backend = attempt(pool="a pool", backend="a backend", at_ms=20.0, duration_ms=60_000.0)
    overtaken = attempt(pool="a pool", backend="a backend", duration_ms=3.0, status=0, reason="overtaken")
    waits = (Wait(QUEUE, 0.0, 20.0),)
    stream = record(route="a route", pool="a pool", status=200, duration_ms=60_020.0, head_ms=90.0, trace=TRACE)
    stream = replace(stream, attempts=(overtaken, at_backend), waits=waits)
    earlier = replace(stream, time=stream.time - timedelta(seconds=1), trace=Trace("e" * 32, "1" * 16))
    add_exemplars(aggregate, [earlier, stream, earlier, record(route="a route"), record(route="gone", trace=TRACE)])
    found = [(each.name, each.labels["le"], *each.exemplar[:2]) for each in open_samples(aggregate) if each.exemplar]
    assert found == [
        ("balancer_request_duration_seconds_bucket", "0.1", {"trace_id": TRACE.trace_id}, 0.09),
        ("balancer_backend_duration_seconds_bucket", "0.1", {"trace_id": TRACE.trace_id}, 0.07),
        ("balancer_queue_wait_seconds_bucket", "0.025", {"trace_id": TRACE.trace_id}, 0.02),
    ]
    assert "trace_id" not in text_of(aggregate)
