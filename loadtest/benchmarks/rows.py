"""The rows that the page shows, in their order: what each one means, and who is compared in it."""

from collections.abc import Mapping

from loadtest.balancing.uneven.contestants import CONTESTANTS
from loadtest.benchmarks.comparisons import Comparison, Measure
from loadtest.benchmarks.records import Record
from loadtest.daemon import large_site
from loadtest.harness.bursts import BUSY_CLIENTS, NEW_CLIENTS
from loadtest.harness.http2_load import KEY_EXCHANGE
from loadtest.harness.proxies import OURS
from loadtest.harness.udp_load import CLIENTS, DATAGRAM, QUERY, SESSION
from loadtest.resilience.capacity.conditions import CONDITIONS, Figure
from loadtest.resilience.capacity.settings import BY_SETTINGS
from loadtest.resilience.capacity.verdicts import TOLERANCE

PRODUCTS = {
    OURS: "balancer",
    "nginx": "nginx",
    "haproxy": "HAProxy",
    "caddy": "Caddy",
    "envoy": "Envoy",
    "etcd": "etcd",
    "gunicorn": "gunicorn",
    "zookeeper": "ZooKeeper",
}
_ENGINES = ("raft", "paxos")
_LARGER_PAGE = 1.1  # times ours; a peer that compresses less does other work
_BEHIND_FACTOR = 10  # of the best median latency; the choice of backends explains a factor of about 2

USUAL = {
    "http1": Measure("HTTP/1.1", "µs"),
    "http2": Measure("HTTP/2", "µs"),
    "http1 gzip": Measure("HTTP/1.1 and gzip", "µs"),
    "http2 gzip": Measure("HTTP/2 and gzip", "µs"),
    "low load": Measure("HTTP/1.1 at 1,000 requests per second", "µs"),
    "other python": Measure("HTTP/1.1 in another Python", "µs"),
}
CPU = {
    key: Measure(title, "µs")
    for key, title in {
        "get64": "GET, 64 B",
        "tls": "GET, 64 B, TLS 1.3",
        "connect": "GET, 64 B, new connection",
        "handshake": f"GET, 64 B, full TLS handshake with {KEY_EXCHANGE}",
        "get64_log": "GET, 64 B, access log",
        "http2_tls": "GET, 64 B, HTTP/2 and TLS",
        "http2_single": "GET, 64 B, HTTP/2, one stream",
        "grpc": "Unary call of gRPC, 64 B, only competitors tuned",
        "grpc shared": "Unary call of gRPC, 64 B, `share: true`",
        "get10k": "GET, 10 KiB",
        "get1m": "GET, 1 MiB",
        "get1m buffers": "GET, 1 MiB, all tuned",
        "put1m": "PUT, 1 MiB",
        "put1m buffers": "PUT, 1 MiB, all tuned",
        "hit": "Cache hit, 10 KiB",
        "cached, 10 KB": "File, 10 KiB",
        "not cached, 10 KB": "One of 20,000 files, 10 KiB",
        "large, 2 MB": "File, 2 MiB, both with `sendfile`",
    }.items()
}
IDLE = {
    "idle": Measure("Connection of HTTP/1.1", "B"),
    "tls_idle": Measure("Connection of HTTP/1.1 with TLS", "B"),
    "http2_idle": Measure("Connection of HTTP/2", "B"),
    "grpc_idle": Measure("Stream of gRPC, only competitors tuned", "B"),
    "grpc_idle shared": Measure("Stream of gRPC, `share: true`", "B"),
}
BURST = {"burst": Measure(f"The last of {NEW_CLIENTS} new clients, beside {BUSY_CLIENTS} busy ones", "ms")}
HTTP3 = {
    "get64": Measure("GET, 64 B", "µs"),
    "single": Measure("GET, 64 B, one stream", "µs"),
    "get1m": Measure("GET, 1 MiB, nginx tuned", "µs"),
}
UDP = {
    SESSION: Measure(f"{CLIENTS} sessions, echo", "µs"),
    QUERY: Measure("Queries, each from a new port", "µs"),
    DATAGRAM: Measure("Single datagrams, no answers", "µs"),
}
LATENCY = {figure: Measure(f"Added to {figure}", "µs", margin=10) for figure in ("p50", "p99")}

FAULTS = {
    key: Measure(title, "%", margin=0.1)
    for key, title in {
        "killed": "One backend is killed",
        "three_killed": "Three backends are killed",
        "refused": "One refuses connections for 2 s",
        "silence": "One never answers",
        "stopped": "One is stopped by SIGSTOP",
        "black_hole": "One always answers 500, least connections",
        "half_500": "One answers 500 half of the time",
        "slow": "One is 30 times slower, least connections",
        "all_half_500": "All answer 500 half of the time",
        "idle_closed": "All close idle connections",
        "reset": "All cut 2 % of their responses",
        "all_down": "All go down, and return",
        "worker_killed": "Workers of the proxy are killed",
    }.items()
}

_CAPACITY_TITLES = {
    "rolling_restart": "A rolling restart",
    "shared_outage": "After an outage of all backends",
    "bad_record": "One page fails on all backends",
    "poison_get": "One GET crashes each backend that gets it",
    "mixed_pages": "A tenth of the pages are slow",
    "dead_neighbours": "100 of 200 backends die",
    "slow_error": "Other pages beside a slow 504",
    "long_export": "An export of 15 s blocks checks",
    "restart_of_two": "Two with checks restart in turn",
    "two_leave": "Two of three leave by their check",
    "bad_posts": "Bad POSTs, and a canary of 5 %",
    "one_hangs": "One of three hangs, without HTTP checks",
    "one_drips_head": "One sends its head very slowly",
    "one_flaps": "One alternates between 503 and 200",
    "one_drips_body": "One sends its body very slowly",
    "overload_queue": "Overload, backends queue",
    "overload_503": "Overload, backends answer 503",
    "overload_drop": "Overload, backends disconnect",
    "overload_limits": "Overload, with `max_connections`",
}
_CAPACITY_UNITS = {
    Figure.FAILED: "% failed",
    Figure.ENDED: "crashes",
    Figure.DELAYED: "% delayed",
    Figure.CAPACITY: "% of capacity used",
    Figure.EXPORT: "s",
    Figure.CANARY: "% at the canary",
}
CAPACITY = {
    one.name: Measure(
        _CAPACITY_TITLES[one.name], _CAPACITY_UNITS[one.figure], TOLERANCE[one.figure], one.figure is Figure.CAPACITY
    )
    for one in CONDITIONS
}
SETTINGS = {one.name: Measure(one.what, "% failed", TOLERANCE[one.figure]) for one in BY_SETTINGS}

UNEVEN = {
    "w1 failed": Measure("w1: One of 11 suddenly needs 2 s", "% failed", margin=0.02),
    "w2 p999": Measure("w2: Two of 16 are 16 times slower", "p99.9, ms"),
    "w3 p99": Measure("w3: The capacity changes", "p99, ms"),
    "w4 p999": Measure("w4: Backends pause for 300 ms", "p99.9, ms"),
    "w6 failed": Measure("w6: One fails a tenth of its requests", "% failed", margin=0.02),
    "w7 failed": Measure("w7: Threefold overload", "% failed", margin=1),
    "w7-limits failed": Measure("w7-limits: Overload with limits", "% failed", margin=1),
    "w9-wrong p99": Measure("w9-wrong: The weights are wrong", "p99, ms"),
    "equal p99": Measure("equal: Equal backends", "p99, ms"),
}

CLUSTER = {
    "puts 1": Measure("Writes, 1 connection", "per s", more_is_better=True),
    "puts 64": Measure("Writes, 64 connections", "per s", more_is_better=True),
    "grpc puts 1": Measure("Writes over gRPC, 1 connection", "per s", more_is_better=True),
    "grpc puts 64": Measure("Writes over gRPC, 64 connections", "per s", more_is_better=True),
    "grpc cpu 64": Measure("CPU time of all members for a write over gRPC, 64 connections", "µs"),
    "reads 64": Measure("Linearizable reads, 64 connections", "per s", more_is_better=True),
    "locks": Measure("Handovers of a lock among 8 clients", "per s", more_is_better=True),
    "fail-over": Measure("From the kill of the leader to the next write", "ms"),
}
ZOOKEEPER = {
    "kazoo locks": Measure("Handovers of a kazoo lock among 8 sessions", "per s", more_is_better=True),
    "blocking locks": Measure(
        "Handovers of our blocking lock, beside kazoo at ZooKeeper", "per s", more_is_better=True
    ),
}
LARGE = {key: Measure(title, "") for key, title in large_site.ROWS.items()}


def product_of(contestant: str) -> str:
    """A key of PRODUCTS."""
    if contestant in CONTESTANTS:
        return CONTESTANTS[contestant].product
    return OURS if contestant in _ENGINES else contestant


def compared(record: Record, measures: Mapping[str, Measure]) -> dict[str, Comparison]:
    """The rows of `measures` that the record has. A quick run has only some."""
    found = {}
    for key, measure in measures.items():
        if row := record.samples.rows.get(key):
            behind = _peers_behind(record, key)
            row = {name: values for name, values in row.items() if name not in behind}
            ours = next(
                name for name in ("adaptive-hedge", "adaptive-retry-500", "adaptive", "raft", OURS) if name in row
            )
            if peers := [name for name in row if product_of(name) != OURS]:
                rivals = _with_small_pages(record, peers) if key.endswith(" gzip") else peers
                found[key] = Comparison(measure, row, ours, rivals)
    return found


def _with_small_pages(record: Record, peers: list[str]) -> list[str]:
    """The peers that compress about as well as the balancer, or all if none does."""
    sizes = record.samples.facts
    return [name for name in peers if name in sizes and sizes[name] <= _LARGER_PAGE * sizes[OURS]] or peers


def _peers_behind(record: Record, key: str) -> set[str]:
    """The peers that fell behind the load of this row's workload in some round. Their times describe the machine.

    The balancer is never among them, so that this rule cannot hide a loss.
    """
    workload = key.partition(" ")[0]
    latencies = record.samples.rows.get(f"{workload} p50", {})
    limit = _BEHIND_FACTOR * min(map(min, latencies.values()), default=0)
    return {name for name, values in latencies.items() if product_of(name) != OURS and max(values) > limit}


def compared_workloads(records: Mapping[str, Record]) -> dict[str, Comparison]:
    """The rows of UNEVEN, which three parts measure."""
    found: dict[str, Comparison] = {}
    for part in ("uneven", "retries", "overload"):
        found |= compared(records[part], UNEVEN)
    return {key: found[key] for key in UNEVEN if key in found}
