"""The statements at the top of the page, and the table of the README. Their numbers come from the rows of the page."""

import re
from collections.abc import Iterable, Iterator, Mapping

from loadtest.benchmarks import rows
from loadtest.benchmarks.comparisons import Comparison, Measure, number, tally
from loadtest.benchmarks.records import Record
from loadtest.benchmarks.rows import compared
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
_FAULTS = {"one_hangs": "one of three backends hangs", "w1 failed": "a backend turns slow, with `strategy: adaptive`"}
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
    cases = {key: f"with {measure.title}" for key, measure in rows.USUAL.items()}
    cases["http1"] = f"the CPU time {cases['http1']}"
    costs = _ratios(records["usual"], rows.USUAL, cases)
    return {"usual": f"**A usual site.** Compared with the better of nginx and HAProxy, a request costs {costs}."}


def statements(records: Mapping[str, Record]) -> dict[str, str]:
    """One line for each subject."""
    cpu, cluster = records["cpu"], records["cluster"]
    faults = [*compared(records["faults"], rows.FAULTS).values()]
    faults += compared(records["capacity"], rows.CAPACITY).values()
    uneven = [*rows.compared_workloads(records).values()]
    fail_over = compared(cluster, rows.CLUSTER)["fail-over"]
    hangs = _example(records["capacity"], rows.CAPACITY, "one_hangs", "one of three backends hangs")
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


def front_rows(records: Mapping[str, Record]) -> Iterator[tuple[str, str]]:
    """At most ten titles, each with its ratios to the best peer. `records` has only the reliable parts."""

    def of(part: str, measures: Mapping[str, Measure]) -> dict[str, Comparison]:
        return compared(records[part], measures) if part in records else {}

    if usual := of("usual", rows.USUAL):
        for case, keys in (("", ("http1", "http2")), (" with gzip", ("http1 gzip", "http2 gzip"))):
            ratios = " / ".join(f"{usual[key].ratio().value:.2f}" for key in keys)
            yield f"CPU time of a request at **a usual site**{case}, HTTP/1.1 / HTTP/2", ratios

    faults = of("faults", rows.FAULTS) | of("capacity", rows.CAPACITY)
    for part in ("uneven", "retries", "overload"):
        faults |= of(part, rows.UNEVEN)
    faults = {key: one for key, one in faults.items() if one.measure.unit in ("%", "% failed")}
    for key, case in _FAULTS.items():
        if key in faults:
            yield f"Failed requests if {case}", _of_medians(faults[key])
    if faults:
        worst = max(faults.values(), key=lambda one: one.median(one.ours) - one.median(one.best_peer))
        yield f"Failed requests, **worst row** ({worst.measure.title})", _of_medians(worst)

    large, cluster = of("large", rows.LARGE), of("cluster", rows.CLUSTER | rows.ZOOKEEPER)
    requests = {
        "": of("cpu", rows.CPU).values(),
        "UDP: ": of("udp", rows.UDP).values(),
        "HTTP/3: ": of("http3", rows.HTTP3).values(),
        "usual site: ": usual.values(),
        "cluster: ": [one for one in cluster.values() if one.measure.unit == "µs"],
    }
    yield from _worst_row("CPU time of a request", requests)
    yield from _worst_row("CPU time at a large site", {"": [large[key] for key in RATIO_LIMITS if key in large]})
    memory = [large[key] for key in _MEMORY if key in large]
    yield from _worst_row("Memory", {"": [*memory, *of("cpu", rows.IDLE).values()]})
    if "fail-over" in cluster:
        yield "Pause of the cluster if its leader is killed", f"{_cost(cluster['fail-over']):.2f}"
    rates = [one for one in cluster.values() if one.measure.more_is_better]
    yield from _worst_row("Time per call of the cluster", {"": rates})


def _worst_row(subject: str, groups: Mapping[str, Iterable[Comparison]]) -> Iterator[tuple[str, str]]:
    """Yield the row with the highest cost, if there is any. The key of its group comes before its title."""
    costs = [(_cost(one), label + one.measure.title) for label, group in groups.items() for one in group]
    if costs:
        cost, title = max(costs)
        without_unit = re.sub(r" \(.*\)$", "", title)
        yield f"{subject}, **worst row** ({without_unit})", f"{cost:.2f}"


def _cost(one: Comparison) -> float:
    """The ratio to the best peer. That of a rate is inverted, so that less is always better."""
    ratio = one.ratio().value
    return 1 / ratio if one.measure.more_is_better else ratio


def _of_medians(one: Comparison) -> str:
    """A round without failures has no ratio."""
    ours, best = one.median(one.ours), one.median(one.best_peer)
    return f"{ours / best:.2f}" if best else f"{number(ours)} % to none"
