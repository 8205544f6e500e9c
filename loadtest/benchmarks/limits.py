"""The gates of the benchmarks: no figure is worse than in the last release.

Most figures are ratios to a peer in the same run, so the speed of the machine cancels out. A limit is the worse end of
the release's interval, with a margin for what differs between two days.
"""

import math
import subprocess
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import msgspec

from loadtest.benchmarks import rows
from loadtest.benchmarks.comparisons import Measure
from loadtest.benchmarks.page import RESULTS, doubts
from loadtest.benchmarks.records import Record
from loadtest.daemon.large_site import AS_SHARES
from loadtest.harness.processes import RunError
from loadtest.harness.proxies import OURS
from loadtest.harness.report import shown
from loadtest.harness.statistics import Estimate, mean, ratio

MARGIN = 1.05
GROWTH_MARGIN = 1.0  # MB; Python takes memory in steps of this size
_BESIDE_PEERS = {"usual": rows.USUAL, "cpu": rows.CPU, "udp": rows.UDP, "large": rows.LARGE, "cluster": rows.CLUSTER}
_PARTS = (*_BESIDE_PEERS, "http3", "changes")

Records = Mapping[str, Record]


class _Figure(NamedTuple):
    measure: Measure
    estimate: Estimate


def records_at(commit: str) -> Records:
    """Return the results that a commit has stored. Raises RunError."""
    records = {}
    for part in _PARTS:
        done = subprocess.run(["git", "show", f"{commit}:./{part}.json"], cwd=RESULTS, capture_output=True, check=False)
        if done.returncode:
            raise RunError(f"the gates need a clone with the commit {commit}: {done.stderr.decode().strip()}")
        records[part] = msgspec.json.decode(done.stdout, type=Record)
    return records


def rulings(records: Records, released: Records) -> Iterator[tuple[bool, str]]:
    """Whether each gate is met, and a line about it. A missing or unreliable row meets none."""
    for part in _PARTS:
        figures = {} if doubts(part, records[part]) else _figures(part, records[part])
        for key, (measure, before) in _figures(part, released[part]).items():
            if key not in figures:
                yield False, f"{measure.title}: not measured reliably"
                continue
            now = figures[key].estimate
            limit = _limit(measure, before)
            met = now.value >= limit if measure.more_is_better else now.value <= limit
            yield _ruling(met, f"{measure.title}: {shown(now, 2)}, limit {limit:.2f}")
    facts = records["changes"].samples.facts
    met = not facts["failed"] and facts["growth"] <= released["changes"].samples.facts["growth"] + GROWTH_MARGIN
    yield _ruling(met, f"Changes: {facts['failed']:g} failed requests, {facts['growth']:g} MB more")


def _limit(measure: Measure, released: Estimate) -> float:
    worst = released.low if measure.more_is_better else released.high
    if math.isnan(worst):  # a single round has no interval
        worst = released.value
    return worst / MARGIN if measure.more_is_better else worst * MARGIN


def _ruling(met: bool, text: str) -> tuple[bool, str]:
    return met, f"{text}: {'met' if met else 'UNMET'}"


def _figures(part: str, record: Record) -> dict[str, _Figure]:
    if part == "changes":
        costs = record.samples.rows["change"]
        return {"change": _Figure(Measure("A change with many pools", ""), ratio(costs["many"], costs["few"]))}
    if part == "http3":
        return {
            key: _Figure(Measure(f"HTTP/3 beside Caddy: {rows.HTTP3[key].title}", ""), estimate)
            for key, estimate in rows.beside_caddy(record).items()
        }
    measures = _BESIDE_PEERS[part]
    figures = {}
    for key, compared in rows.compared(record, measures).items():
        is_share = part == "large" and key in AS_SHARES
        figures[key] = _Figure(measures[key], mean(record.samples.rows[key][OURS]) if is_share else compared.ratio())
    return figures
