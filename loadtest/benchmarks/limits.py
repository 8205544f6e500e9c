"""The gates of the benchmarks: no figure is worse than in the baseline.

Both versions take turns in one run, so the machine cancels out, and no stored figure sets a limit. Each gate judges the
ratio of the two. It is unmet if its whole 95 % interval is more than MARGIN on the worse side.
"""

import math
from collections.abc import Iterator, Mapping

from loadtest.benchmarks import rows
from loadtest.benchmarks.comparisons import RATIO_MARGIN, Measure
from loadtest.benchmarks.page import doubts
from loadtest.benchmarks.records import Record, Row
from loadtest.harness.proxies import EARLIER, OURS
from loadtest.harness.report import shown
from loadtest.harness.statistics import ratio

MARGIN = 1 + RATIO_MARGIN
GROWTH_MARGIN = 1.0  # MB; Python takes memory in steps of this size
GATED: dict[str, dict[str, Measure]] = {
    "usual": {key: measure for key, measure in rows.USUAL.items() if key != "other python"},
    "cpu": rows.CPU | rows.IDLE | rows.BURST,
    "http3": rows.HTTP3,
    "udp": rows.UDP,
    "cluster": rows.CLUSTER,
    "changes": {"change": Measure("A change with many pools, beside one with few", "")},
    "large": rows.LARGE,
}

type Ruling = tuple[bool, str]


def rulings(records: Mapping[str, Record], release: str) -> Iterator[Ruling]:
    """Whether each gate is met, and a line about it. A missing or unreliable row meets none."""
    for part, measures in GATED.items():
        record = records[part]
        if record.earlier.removesuffix(" (compiled)") != release:
            yield False, f"{part}: not measured beside {release}; repeat it with --earlier"
        elif reasons := doubts(part, record):
            yield False, f"{part}: not measured reliably: {', '.join(reasons)}"
        else:
            for key, measure in measures.items():
                yield _judge(f"{part}: {measure.title}", measure, record.samples.beside_earlier.get(key))
            if part == "changes":
                yield _judge_changes(record.samples.facts)


def _judge(title: str, measure: Measure, row: Row | None) -> Ruling:
    if row is None:
        return False, f"{title}: not measured"
    found = ratio(row[OURS], row[EARLIER])
    best = found.high if measure.more_is_better else found.low
    if math.isnan(best):  # a single round has no interval
        best = found.value
    met = best >= 1 / MARGIN if measure.more_is_better else best <= MARGIN
    return _ruling(met, f"{title}: {shown(found, 2)}")


def _judge_changes(facts: Mapping[str, float]) -> Ruling:
    limit = facts["earlier growth"] + GROWTH_MARGIN
    met = not facts["failed"] and facts["growth"] <= limit
    return _ruling(met, f"changes: {facts['failed']:g} failed requests, {facts['growth']:g} MB more, limit {limit:g}")


def _ruling(met: bool, text: str) -> Ruling:
    return met, f"{text}: {'met' if met else 'UNMET'}"
