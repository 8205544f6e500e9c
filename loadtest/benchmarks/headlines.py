"""The tables at the top of the page, and that of the README. Their numbers come from the rows of the page."""

import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from loadtest.benchmarks import rows
from loadtest.benchmarks.comparisons import BETTER, EQUAL, UNDECIDED, WORSE, Comparison, Measure, number
from loadtest.benchmarks.records import Record
from loadtest.benchmarks.rows import PRODUCTS, compared, product_of
from loadtest.daemon.large_site import AS_RATIOS

VERDICTS = (BETTER, EQUAL, WORSE, UNDECIDED)
_RATES = (
    ("usual", rows.USUAL, "http1", "Requests per second on one core: a usual site, HTTP/1.1, competitors tuned"),
    ("cpu", rows.CPU, "get64", "Requests per second on one core: one bare route, 64 B responses, keep-alive"),
)
_HANGS = [key for key in rows.SETTINGS if key.startswith("hangs ")]  # from the defaults to the most tuned
_COSTS = (
    ("large", rows.LARGE, "one pool memory", "Memory with one pool and one worker"),
    *(("settings", rows.SETTINGS, key, rows.SETTINGS[key].title) for key in _HANGS[:2]),
    ("cluster", rows.CLUSTER, "fail-over", "Key-value store: pause if the Raft leader is killed: default timeouts"),
)
_MEMORY = ("memory", "reload memory", "one pool memory")
_TALLIED = {
    "[CPU time at a usual site](#a-usual-site)": (("usual",), rows.USUAL),
    "[CPU time of a bare route](#cpu-time-and-memory)": (("cpu",), rows.CPU),
    "[CPU time of HTTP/3](#http3)": (("http3",), rows.HTTP3),
    "[CPU time of UDP](#udp)": (("udp",), rows.UDP),
    "[Added latency](#latency)": (("latency",), rows.LATENCY),
    "[Faults, default and tuned](#faults-with-default-and-tuned-settings)": (("settings",), rows.SETTINGS),
    "[Faults, short timeouts](#faults)": (("faults",), rows.FAULTS),
    "[Faults, limited capacity](#faults-with-limited-capacity)": (("capacity",), rows.CAPACITY),
    "[Uneven backends](#uneven-backends)": (("uneven", "retries", "overload"), rows.UNEVEN),
    "[The cluster](#the-cluster)": (("cluster",), rows.CLUSTER | rows.ZOOKEEPER),
    "[CPU time at a large site](#a-large-site)": (("large",), {key: rows.LARGE[key] for key in AS_RATIOS}),
}


def tallies(records: Mapping[str, Record]) -> Iterator[list[str]]:
    """For each subject: its link, how many rows have each of VERDICTS, and how many have no result."""
    for subject, (parts, measures) in _TALLIED.items():
        counts = Counter(one.verdict() for part in parts for one in _of(records, part, measures).values())
        missing = len(measures) - counts.total()
        yield [subject, *(str(counts[verdict]) for verdict in VERDICTS), str(missing)]


def front_rows(records: Mapping[str, Record]) -> Iterator[tuple[str, ...]]:
    """A title, our value, the best peer's, the verdict and our version. `records` has only the reliable parts."""
    for group, cells in ((_RATES, _rates), (_COSTS, _values)):
        for part, measures, key, title in group:
            if one := _of(records, part, measures).get(key):
                version = _brief(records[part].balancer)
                verdict = verdict_cell(one) if len(one.row[one.ours]) > 1 else "measured once"
                yield title, *cells(one), verdict, version


def _brief(version: str) -> str:
    """For example "after 0.9.0" for a build between releases. The sections of the page have the whole version."""
    release, is_later, _ = version.removesuffix(" (compiled)").partition(".post")
    return f"after {release}" if is_later else release


def verdict_cell(one: Comparison) -> str:
    """A loss is bold."""
    return f"**{WORSE}**" if one.verdict() == WORSE else one.verdict()


def _rates(one: Comparison) -> tuple[str, str]:
    """The requests that fit into a second of CPU time, to the nearest hundred."""
    ours, best = (number(round(1e6 / one.average(name), -2)) for name in (one.ours, one.best_peer))
    return ours, f"{best} ({PRODUCTS[product_of(one.best_peer)]})"


def worst_rows(records: Mapping[str, Record]) -> Iterator[tuple[str, str, str, str]]:
    """For each subject, the row with the largest ratio: its title, our value, the best peer's, and that ratio."""
    for subject, one in _worst_by_subject(records).items():
        cost = _cost(one)
        yield f"{subject}: {one.measure.title}", *_values(one), number(cost) if math.isfinite(cost) else "-"


def _worst_by_subject(records: Mapping[str, Record]) -> dict[str, Comparison]:
    faults = _of(records, "faults", rows.FAULTS) | _of(records, "capacity", rows.CAPACITY)
    faults |= _of(records, "settings", rows.SETTINGS)
    for part in ("uneven", "retries", "overload"):
        faults |= _of(records, part, rows.UNEVEN)
    large = _of(records, "large", rows.LARGE)
    cluster = _of(records, "cluster", rows.CLUSTER | rows.ZOOKEEPER).values()
    subjects = {
        "Failed requests": [one for one in faults.values() if one.measure.unit in ("%", "% failed")],
        "CPU time of a request": [
            *_of(records, "cpu", rows.CPU).values(),
            *_labelled("UDP", _of(records, "udp", rows.UDP).values()),
            *_labelled("HTTP/3", _of(records, "http3", rows.HTTP3).values()),
            *_labelled("usual site", _of(records, "usual", rows.USUAL).values()),
            *_labelled("cluster", (one for one in cluster if one.measure.unit == "µs")),
        ],
        "CPU time at a large site": [large[key] for key in AS_RATIOS if key in large],
        "Memory": [*(large[key] for key in _MEMORY if key in large), *_of(records, "cpu", rows.IDLE).values()],
        "Calls of the cluster": [one for one in cluster if one.measure.more_is_better],
    }
    return {subject: max(group, key=_cost) for subject, group in subjects.items() if group}


def _of(records: Mapping[str, Record], part: str, measures: Mapping[str, Measure]) -> dict[str, Comparison]:
    if part not in records:
        return {}
    return compared(records[part], {key: _with_unit(measure) for key, measure in measures.items()})


def _with_unit(measure: Measure) -> Measure:
    """The rows of a large site have their unit at the end of the title."""
    parts = re.fullmatch(r"(.*) \((.*)\)", measure.title)
    return replace(measure, title=parts[1], unit=parts[2]) if parts and not measure.unit else measure


def _labelled(label: str, group: Iterable[Comparison]) -> list[Comparison]:
    return [replace(one, measure=replace(one.measure, title=f"{one.measure.title} ({label})")) for one in group]


def _values(one: Comparison) -> tuple[str, str]:
    """For example "126 µs" and "96.3 µs (nginx)"."""
    unit = one.measure.unit
    peer = PRODUCTS[product_of(one.best_peer)]
    return f"{number(one.average(one.ours))} {unit}", f"{number(one.average(one.best_peer))} {unit} ({peer})"


def _cost(one: Comparison) -> float:
    """The ratio to the best peer. That of a rate is inverted, so that less is always better."""
    if one.measure.margin is None:
        ratio = one.ratio().value
        return 1 / ratio if one.measure.more_is_better else ratio
    # A round without failures has no ratio, so the means are divided.
    if best := one.average(one.best_peer):
        return one.average(one.ours) / best
    return math.inf if one.verdict() == WORSE else 1.0
