"""The statements at the top of the page, and the table of the README. Their numbers come from the rows of the page."""

from collections.abc import Iterator, Mapping

from loadtest.benchmarks import rows
from loadtest.benchmarks.comparisons import Comparison, Measure, number, tally
from loadtest.benchmarks.records import Record
from loadtest.benchmarks.rows import compared
from loadtest.harness.bursts import NEW_CLIENTS

_SMALL = {
    "get64": "as much with keep-alive",
    "tls": "with TLS",
    "connect": "on a new connection",
    "handshake": "with a full TLS handshake",
    "http2_single": "with one stream of HTTP/2",
}
_LARGE = {"get1m": "the CPU time of the better peer with default buffers", "get1m buffers": "if the peers are tuned"}
_FAULTS = {"one_hangs": "one of three backends hangs", "w1 failed": "a backend turns slow, with `strategy: adaptive`"}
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
    return _usual(records) | {
        "faults": f"**Failing backends.** Of {len(faults)} faults, compared with the better of nginx and HAProxy, the "
        f"balancer is {tally(faults)}.{hangs}",
        "uneven": f"**Slow backends.** Of {len(uneven)} workloads, compared with the best of nginx, HAProxy and Envoy, "
        f"the balancer is {tally(uneven)}.{slow}",
        "small": f"**One bare route.** Compared with the better of nginx {cpu.peers['nginx']} and HAProxy "
        f"{cpu.peers['haproxy']}, a small request costs {_ratios(cpu, rows.CPU, _SMALL)}.{_burst(cpu)}",
        "large": f"**Large bodies.** A response of 1 MiB costs {_ratios(cpu, rows.CPU, _LARGE)}.",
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

    faults = of("faults", rows.FAULTS) | of("capacity", rows.CAPACITY) | of("uneven", rows.UNEVEN)
    faults = {key: one for key, one in faults.items() if one.measure.unit in ("%", "% failed")}
    for key, case in _FAULTS.items():
        if key in faults:
            yield f"Failed requests if {case}", _of_medians(faults[key])
    if faults:
        worst = max(faults.values(), key=lambda one: one.median(one.ours) - one.median(one.best_peer))
        yield f"Failed requests, **worst row** ({worst.measure.title})", _of_medians(worst)

    costs = of("cpu", rows.CPU)
    for label, others in (("UDP", of("udp", rows.UDP)), ("HTTP/3", of("http3", rows.HTTP3)), ("usual site", usual)):
        costs |= {f"{label}: {one.measure.title}": one for one in others.values()}
    titles = {
        "get64": "CPU time of a small request at one bare route",
        "get1m": "CPU time of a response of 1 MiB, all with default buffers",
    }
    if costs:
        key = max(costs, key=lambda key: costs[key].ratio().value)
        titles[key] = f"CPU time, **worst row** ({costs[key].measure.title if key in rows.CPU else key})"
    titles["fail-over"] = "Pause of the cluster if its leader is killed"
    titles["grpc puts 64"] = "Writes per second of the cluster (more is better)"
    found = costs | of("cluster", rows.CLUSTER)
    yield from ((title, f"{found[key].ratio().value:.2f}") for key, title in titles.items() if key in found)


def _of_medians(one: Comparison) -> str:
    """A round without failures has no ratio."""
    ours, best = one.median(one.ours), one.median(one.best_peer)
    return f"{ours / best:.2f}" if best else f"{number(ours)} % to none"
