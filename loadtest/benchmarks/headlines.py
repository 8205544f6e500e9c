"""The statements at the top of the page and in the README. Each number in them is a number of a table."""

from collections.abc import Mapping

from loadtest.benchmarks import rows
from loadtest.benchmarks.comparisons import Measure, number, tally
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


def statements(records: Mapping[str, Record]) -> dict[str, str]:
    """One line for each subject."""
    cpu, cluster = records["cpu"], records["cluster"]
    faults = [*compared(records["faults"], rows.FAULTS).values()]
    faults += compared(records["capacity"], rows.CAPACITY).values()
    uneven = [*rows.compared_workloads(records).values()]
    fail_over = compared(cluster, rows.CLUSTER)["fail-over"]
    hangs = _example(records["capacity"], rows.CAPACITY, "one_hangs", "one of three backends hangs")
    slow = _example(records["uneven"], rows.UNEVEN, "w1 failed", "a backend turns slow")
    return {
        "faults": f"**Failing backends.** Of {len(faults)} faults, compared with the better of nginx and HAProxy, the "
        f"balancer is {tally(faults)}.{hangs}",
        "uneven": f"**Slow backends.** Of {len(uneven)} workloads, compared with the best of nginx, HAProxy and Envoy, "
        f"the balancer is {tally(uneven)}.{slow}",
        "small": f"**CPU time.** Compared with the better of nginx {cpu.peers['nginx']} and HAProxy "
        f"{cpu.peers['haproxy']}, a small request costs {_ratios(cpu, rows.CPU, _SMALL)}.{_burst(cpu)}",
        "large": f"**Large bodies.** A response of 1 MiB costs {_ratios(cpu, rows.CPU, _LARGE)}.",
        "cluster": f"**The cluster.** Compared with etcd, it writes {_ratios(cluster, rows.CLUSTER, _CLUSTER)}"
        f". After the leader is killed, writes resume in {number(fail_over.median('raft'))} ms, and with etcd in "
        f"{number(fail_over.median('etcd'))} ms.",
    }
