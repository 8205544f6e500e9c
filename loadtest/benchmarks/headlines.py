"""The statements at the top of the page, and the table of the README. Their numbers come from the rows of the page."""

import math
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from loadtest.benchmarks import rows
from loadtest.benchmarks.comparisons import WORSE, Comparison, Measure, number, tally
from loadtest.benchmarks.records import Record
from loadtest.benchmarks.rows import PRODUCTS, compared, product_of
from loadtest.daemon.large_site import RATIO_LIMITS
from loadtest.harness.bursts import NEW_CLIENTS

_SMALL = {
    "get64": "as much with keep-alive",
    "tls": "with TLS",
    "connect": "on a new connection",
    "handshake": "with a full TLS handshake",
    "http2_single": "with one stream of HTTP/2",
}
_LARGE = {"get1m": "the CPU time of the better peer with default buffers", "get1m buffers": "if the peers are tuned"}
_LARGE_SITE = {"memory": "the memory", "reload": "the CPU time for a reload", "status": "for the status"}
_HANGS = "one of three backends hangs, with round robin and no HTTP health checks"
_FRONT = (
    ("usual", rows.USUAL, "http1", "CPU time of a request at a usual site, HTTP/1.1"),
    ("large", rows.LARGE, "one pool memory", "Memory with one pool and one worker"),
    ("capacity", rows.CAPACITY, "one_hangs", f"Failed requests if {_HANGS}"),
    ("uneven", rows.UNEVEN, "w1 failed", "Failed requests if a backend turns slow, with `strategy: adaptive`"),
    ("cluster", rows.CLUSTER, "fail-over", "Pause of the cluster's writes if its leader is killed"),
)
_MEMORY = ("memory", "reload memory", "one pool memory")
_CLUSTER = {"puts 1": "as fast with one connection", "puts 64": "with 64 connections"}


def _listed(texts: list[str]) -> str:
    return f"{', '.join(texts[:-1])} and {texts[-1]}" if len(texts) > 1 else "".join(texts) or "(not measured)"


def _ratios(record: Record, measures: Mapping[str, Measure], cases: Mapping[str, str]) -> str:
    found = compared(record, measures)
    return _listed([f"{found[key].ratio().value:.2f} times {case}" for key, case in cases.items() if key in found])


def _example(record: Record, measures: Mapping[str, Measure], key: str, case: str) -> str:
    one = compared(record, measures).get(key)
    if one is None:
        return ""
    ours, best = number(one.median(one.ours)), number(one.median(one.best_peer))
    return f" If {case}, {ours} % of the requests fail, compared with {best} % behind the best peer."


def _burst(record: Record) -> str:
    one = compared(record, rows.BURST).get("burst")
    if one is None:
        return ""
    ours, best = number(one.median(one.ours)), number(one.median(one.best_peer))
    return f" At a busy worker, {NEW_CLIENTS} new clients are served in {ours} ms, and by the better peer in {best} ms."


def _usual(records: Mapping[str, Record]) -> dict[str, str]:
    cases = {key: f"with {measure.title}" for key, measure in rows.USUAL.items() if key != "other python"}
    cases["http1"] = f"the CPU time {cases['http1']}"
    costs = _ratios(records["usual"], rows.USUAL, cases)
    return {
        "usual": f"**A usual site.** Compared with the better of nginx and HAProxy, a request costs {costs}. "
        "With gzip, only a peer that compresses about as well counts."
    }


def statements(records: Mapping[str, Record]) -> dict[str, str]:
    """One line for each subject."""
    cpu, cluster = records["cpu"], records["cluster"]
    faults = [*compared(records["faults"], rows.FAULTS).values()]
    faults += compared(records["capacity"], rows.CAPACITY).values()
    uneven = [*rows.compared_workloads(records).values()]
    fail_over = compared(cluster, rows.CLUSTER)["fail-over"]
    hangs = _example(records["capacity"], rows.CAPACITY, "one_hangs", _HANGS)
    if hangs:
        hangs += " A peer with least connections or HTTP checks does far better."
    slow = _example(records["uneven"], rows.UNEVEN, "w1 failed", "a backend turns slow")
    large_site = _ratios(records["large"], rows.LARGE, _LARGE_SITE)
    return _usual(records) | {
        "faults": f"**Failing backends.** Of {len(faults)} faults, compared with the better of nginx and HAProxy, the "
        f"balancer is {tally(faults)}.{hangs}",
        "uneven": f"**Slow backends.** Of {len(uneven)} workloads, compared with the best of nginx, HAProxy and Envoy, "
        f"the balancer is {tally(uneven)}.{slow}",
        "small": f"**One bare route.** Compared with the better of nginx {cpu.peers['nginx']} and HAProxy "
        f"{cpu.peers['haproxy']}, a small request costs {_ratios(cpu, rows.CPU, _SMALL)}.{_burst(cpu)}",
        "large": f"**Large bodies.** A response of 1 MiB costs {_ratios(cpu, rows.CPU, _LARGE)}.",
        "large site": f"**A large site.** Compared with HAProxy, it needs {large_site}.",
        "cluster": f"**The cluster.** Compared with etcd, it writes {_ratios(cluster, rows.CLUSTER, _CLUSTER)}"
        f". After the leader is killed, writes resume in {number(fail_over.median('raft'))} ms, and with etcd in "
        f"{number(fail_over.median('etcd'))} ms.",
    }


def front_rows(records: Mapping[str, Record]) -> Iterator[tuple[str, str, str]]:
    """The README's table: a title, our value and the best peer's. `records` has only the reliable parts."""
    for part, measures, key, title in _FRONT:
        if one := _of(records, part, measures).get(key):
            yield title, *_values(one)


def front_note(records: Mapping[str, Record]) -> str:
    """The README's sentences on the worst of all rows, and on the version that was measured."""
    worst = _worst_by_subject(records)
    if not worst:
        return "No part of the [benchmarks](docs/benchmarks.md) was measured reliably."
    subject = max(worst, key=lambda subject: _cost(worst[subject]))
    ours, theirs = _values(worst[subject])
    versions = _listed(sorted({record.balancer for record in records.values()}))
    return (
        f'Of the [worst rows](docs/benchmarks.md#the-worst-rows), the largest ratio is in "{subject}: '
        f'{worst[subject].measure.title}", with {ours} against {theirs}. The figures describe balancer {versions}.'
    )


def worst_rows(records: Mapping[str, Record]) -> Iterator[tuple[str, str, str, str]]:
    """For each subject, the row with the largest ratio: its title, our value, the best peer's, and that ratio."""
    for subject, one in _worst_by_subject(records).items():
        cost = _cost(one)
        yield f"{subject}: {one.measure.title}", *_values(one), number(cost) if math.isfinite(cost) else "-"


def _worst_by_subject(records: Mapping[str, Record]) -> dict[str, Comparison]:
    faults = _of(records, "faults", rows.FAULTS) | _of(records, "capacity", rows.CAPACITY)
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
        "CPU time at a large site": [large[key] for key in RATIO_LIMITS if key in large],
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
    unit = one.measure.unit.removesuffix(" failed")
    peer = PRODUCTS[product_of(one.best_peer)]
    return f"{number(one.median(one.ours))} {unit}", f"{number(one.median(one.best_peer))} {unit} ({peer})"


def _cost(one: Comparison) -> float:
    """The ratio to the best peer. That of a rate is inverted, so that less is always better."""
    if one.measure.margin is None:
        ratio = one.ratio().value
        return 1 / ratio if one.measure.more_is_better else ratio
    # A round without failures has no ratio, so the medians are divided.
    if best := one.median(one.best_peer):
        return one.median(one.ours) / best
    return math.inf if one.verdict() == WORSE else 1.0
