"""The parts of the benchmarks. Each one runs a measurement of loadtest/ at a size that fits into a few minutes.

A part returns its raw values, round by round, and judges nothing. Each may raise RunError.
"""

import asyncio
import multiprocessing
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import click

from loadtest.balancing import predictions
from loadtest.balancing.uneven import runs as uneven_runs
from loadtest.balancing.uneven.contestants import CONTESTANTS
from loadtest.balancing.uneven.figures import Figures
from loadtest.balancing.uneven.program import compile_load_program
from loadtest.balancing.uneven.workloads import WORKLOADS as UNEVEN_WORKLOADS
from loadtest.balancing.uneven.workloads import load_of
from loadtest.benchmarks.records import Samples
from loadtest.cluster import coordination, engines, grpc_puts, zookeeper
from loadtest.cluster.trio import GET, PUT, etcd, load, ours
from loadtest.daemon import changes, large_site
from loadtest.harness.processes import RunError, come_first
from loadtest.harness.proxies import EARLIER, NAMES, OURS, PEERS, Site
from loadtest.harness.sites import build_at, running_site
from loadtest.harness.statistics import in_turn
from loadtest.proxy import cache, files, http3, latency, udp, workers
from loadtest.proxy.cpu.rounds import Plan, Row, measure_waits, valid_rows
from loadtest.proxy.cpu.workloads import HEADLINES, IDLE_WORKLOADS, WORKLOADS, Workload
from loadtest.proxy.instructions import command as instructions
from loadtest.proxy.instructions.features import FEATURES
from loadtest.proxy.usual import rounds as usual_site
from loadtest.resilience.busy_site import run as busy_site
from loadtest.resilience.busy_site import slow_visitors
from loadtest.resilience.capacity import side_by_side
from loadtest.resilience.capacity.conditions import CONDITIONS, Condition, Figure
from loadtest.resilience.capacity.proxies import Proxy
from loadtest.resilience.capacity.settings import BY_SETTINGS
from loadtest.resilience.faults import AT_ONCE
from loadtest.resilience.steady.load import Size
from loadtest.resilience.steady.run import run_row
from loadtest.resilience.steady.scenarios import SCENARIOS
from loadtest.resilience.steady.summaries import Summary, summarise


@dataclass(frozen=True, slots=True)
class Order:
    """What a part is asked for. `programs` has the path of each peer of the part."""

    balancer: tuple[str, ...]
    programs: Mapping[str, str]
    rounds: int
    quick: bool
    other_python: tuple[str, ...] = ()  # the command of the same balancer in another Python
    earlier: tuple[str, ...] = ()  # the command of the baseline, for the parts that have gates

    @property
    def versions(self) -> dict[str, tuple[str, ...]]:
        """The command of OURS, and that of EARLIER if there is one."""
        return {OURS: self.balancer, EARLIER: self.earlier} if self.earlier else {OURS: self.balancer}

    @property
    def others(self) -> dict[str, tuple[str, ...]]:
        """The commands of all contestants except OURS."""
        peers: dict[str, tuple[str, ...]] = {peer: (path,) for peer, path in self.programs.items()}
        return peers | {EARLIER: self.earlier} if self.earlier else peers

    def some[T](self, rows: Sequence[T]) -> Sequence[T]:
        """All rows, or only the first one in a quick run."""
        return rows[:1] if self.quick else rows


_USUAL_RUNS = 3  # in a round; each gives one value


def _usual(order: Order) -> Samples:
    requests = usual_site.Load(passes=1) if order.quick else usual_site.Load()
    runs = order.rounds * (1 if order.quick else _USUAL_RUNS)
    other = {usual_site.OTHER_PYTHON: order.other_python} if order.other_python else {}
    with running_site(order.balancer) as started:
        site = replace(started, others=order.others)
        with_other = replace(site, others=order.others | other)
        plain = usual_site.measure(requests, runs, with_other, click.echo, compresses=False)
        with_gzip = usual_site.measure(requests, runs, site, click.echo, compresses=True)
        low = usual_site.measure(usual_site.Load(passes=1, is_low=True), runs, site, click.echo, compresses=False)
        samples = Samples(plain.rows | with_gzip.rows | low.rows, with_gzip.facts, in_slices=True)
        samples.set_earlier_aside()
        if other:
            costs = {key: row.pop(usual_site.OTHER_PYTHON) for key, row in plain.rows.items()}
            samples.rows["other python"] = plain.rows["http1"] | {OURS: costs["http1"]}
            samples.other_python = build_at(replace(site, balancer=order.other_python)).python
    return samples


def _features(order: Order) -> Samples:
    samples = Samples()
    for _ in range(order.rounds):
        with tempfile.TemporaryDirectory(prefix="features-") as folder:
            counts = instructions.count(order.balancer[0], order.some(list(FEATURES)), Path(folder, "count"))
        for name, count in counts.items():
            samples.add(name, OURS, count)
    return samples


_CPU_SECONDS = 0.9  # many short rounds: what disturbs the machine for seconds is in few of them
_CPU_WORKLOADS = (
    *("get64", "tls", "connect", "handshake", "get10k", "get64_log"),
    *("http2_tls", "http2_single", "grpc", "get1m", "put1m"),
)
# With large bodies, two starts of one program differ by up to 10 %. So each round has new processes.
_LARGE_BODIES = ("get1m", "put1m", "large, 2 MB")


def _rounds_by_start(row: str, rounds: int) -> list[int]:
    """How many rounds each start of the proxies plays."""
    return [1] * rounds if row in _LARGE_BODIES else [rounds]


def _cpu(order: Order) -> Samples:
    samples = Samples(facts={"seconds": _CPU_SECONDS}, in_slices=True)
    with running_site(order.balancer) as started:
        site = replace(started, others=order.others)
        for name in order.some(_CPU_WORKLOADS):
            workload = replace(WORKLOADS[name], modes=WORKLOADS[name].modes[-1:])
            for rounds in _rounds_by_start(name, order.rounds * (2 if name in HEADLINES else 1)):
                add_rows(samples, workload, _valid_rows(workload, rounds, site))
        for name in order.some(IDLE_WORKLOADS):
            rounds = min(order.rounds, 2)  # memory hardly varies
            add_rows(samples, WORKLOADS[name], _valid_rows(WORKLOADS[name], rounds, site))
        for proxy, waits in measure_waits((OURS, *site.others), order.rounds, site).items():
            samples.add("burst", proxy, *waits)
    servers = order.versions | {"nginx": site.command("nginx")}
    for name in order.some(files.PUBLISHED):
        for rounds in _rounds_by_start(name, order.rounds):
            for server, values in files.measured(servers, [name], rounds, _CPU_SECONDS)[name].items():
                samples.add(name, server, *values)
    for server, values in cache.measured(servers, order.rounds, _CPU_SECONDS).items():
        samples.add("hit", server, *values)
    samples.set_earlier_aside()
    return samples


def add_rows(samples: Samples, workload: Workload, rows: Sequence[Row]) -> None:
    """Store a workload, and each further mode as "NAME MODE". A proxy without that mode has its usual costs there."""
    further = workload.peers_also + workload.ours_also
    usual = {row.proxy: row for row in rows if row.mode not in further}
    for proxy, row in usual.items():
        samples.add(workload.name, proxy, *row.costs)
    for mode in further:
        for proxy, row in (usual | {row.proxy: row for row in rows if row.mode == mode}).items():
            samples.add(f"{workload.name} {mode}", proxy, *row.costs)


def _valid_rows(workload: Workload, rounds: int, site: Site) -> list[Row]:
    click.echo(f"  {workload.name}")
    return valid_rows(workload, Plan((OURS, *site.others), rounds, _CPU_SECONDS), site, click.echo)


def _http3(order: Order) -> Samples:
    samples = Samples(in_slices=True)
    with running_site(order.balancer) as started:
        site = replace(started, others=order.others)
        for name in order.some(list(http3.WORKLOADS)):
            click.echo(f"  {name}")
            for proxy, costs in http3.measure(http3.WORKLOADS[name], (OURS, *site.others), order.rounds, site).items():
                samples.add(name, proxy, *costs)
    samples.set_earlier_aside()
    return samples


def _udp(order: Order) -> Samples:
    come_first()  # a proxy that waits for its core finds several datagrams at once, which costs less
    samples = Samples(facts={"rate": udp.RATE, "seconds": udp.SECONDS}, in_slices=True)
    for mode, costs in udp.measure(order.versions, order.programs["nginx"], order.rounds, click.echo).items():
        for proxy, values in costs.items():
            samples.add(mode, proxy, *values)
    samples.set_earlier_aside()
    return samples


_LATENCY_RATE, _LATENCY_SECONDS = 5000, 1.5


def _latency(order: Order) -> Samples:
    come_first()
    found = latency.measure(order.balancer, [_LATENCY_RATE], order.rounds, _LATENCY_SECONDS)[0][_LATENCY_RATE]
    samples = Samples(facts={"rate": _LATENCY_RATE, "seconds": _LATENCY_SECONDS})
    for name in NAMES:
        for run, direct in zip(found[name], found[latency.DIRECT], strict=True):
            samples.add("p50", name, run.p50 - direct.p50)
            samples.add("p99", name, run.p99 - direct.p99)
    return samples


def _workers(order: Order) -> Samples:
    come_first()
    samples = Samples(facts={"rate": workers.RATE})
    for strategy, costs in workers.measure(order.balancer, order.rounds, workers.RATE)[0].items():
        samples.add(strategy, workers.TOGETHER, *costs.together)
        samples.add(strategy, workers.APART, *costs.apart)
    return samples


# Runs share the machine, so their latencies are not kept. Their failures depend on timeouts of a second.
_FAULT_SIZE, _FAULTS_AT_ONCE = Size(gets=1_600, posts=400, seconds=5.0), 5


def _faults(order: Order) -> Samples:
    requests = _FAULT_SIZE.gets + _FAULT_SIZE.posts
    samples = Samples(facts={"requests": requests, "seconds": _FAULT_SIZE.seconds})
    jobs = [
        (scenario.name, proxy, number)
        for number in range(order.rounds)
        for scenario in order.some(SCENARIOS)
        for proxy in in_turn(NAMES, number)
    ]
    with ProcessPoolExecutor(_FAULTS_AT_ONCE, multiprocessing.get_context("fork")) as pool:
        summaries = pool.map(_fault, jobs, [order.balancer] * len(jobs))
        for (name, proxy, number), summary in zip(jobs, summaries, strict=True):
            if summary is not None:
                click.echo(f"  round {number + 1}, {name}, {proxy}: {summary.failed} of {requests} failed")
                samples.add(name, proxy, 100 * summary.failed / requests)
                samples.add(f"{name} attempts", proxy, summary.attempts)
                samples.add(f"{name} duplicates", proxy, summary.duplicates)
    return samples


def _fault(job: tuple[str, str, int], balancer: tuple[str, ...]) -> Summary | None:
    name, proxy, seed = job
    scenario = next(one for one in SCENARIOS if one.name == name)
    with tempfile.TemporaryDirectory(prefix="faults-") as folder:
        row = run_row(scenario, proxy, _FAULT_SIZE, Path(folder), seed, balancer=balancer)
    return None if row is None else summarise(scenario, row)


def _capacity(order: Order) -> Samples:
    return _side_by_side(order, order.some(sorted(CONDITIONS, key=lambda one: one.seconds)))


def _settings(order: Order) -> Samples:
    return _side_by_side(order, order.some(BY_SETTINGS))


def _side_by_side(order: Order, conditions: Sequence[Condition]) -> Samples:
    proxies = [Proxy(OURS, order.balancer), *map(Proxy, PEERS)]
    results = side_by_side.run_all(conditions, proxies, order.rounds, AT_ONCE, lambda line: click.echo(f"  {line}"))
    samples = Samples(facts={"runs": 0, "disturbed": 0})
    for condition in conditions:
        is_absolute = condition.figure in (Figure.ENDED, Figure.EXPORT)
        row = results[condition.name]
        for one_round in zip(*row.values(), strict=True):
            disturbed = sum(run.disturbed for run in one_round)
            samples.facts["runs"] += len(one_round)
            samples.facts["disturbed"] += disturbed
            if disturbed and not order.quick:  # the other runs go too, because values are compared round by round
                continue
            for proxy, run in zip(row, one_round, strict=True):
                samples.add(condition.name, proxy, run.count if is_absolute else run.percent)
    return samples


_BY_COUNT = ("adaptive", "nginx-least-conn", "haproxy-leastconn", "envoy-full-scan")
_BY_TIME = ("adaptive", "nginx-least-time", "haproxy-leastconn", "envoy-full-scan")
_BY_AGE = ("adaptive", "nginx-least-time-inflight", "haproxy-leastconn")
_UNEVEN: dict[str, tuple[float, tuple[str, ...]]] = {
    "w9-wrong": (8, (*_BY_AGE, "envoy-bias")),
    "w1": (30, (*_BY_AGE, "envoy-full-scan")),
    "w2": (20, ("round_robin", "least_connections", *_BY_TIME)),
    "w3": (30, _BY_TIME),
    "w4": (10, ("adaptive-hedge", *_BY_AGE, "envoy-hedge")),
    "w7-limits": (10, UNEVEN_WORKLOADS["w7-limits"].contestants),
    "w9": (12, ("round_robin",)),
    "equal": (3, _BY_COUNT),
}
"""Workload -> the seconds of a round, and the contestants. Each peer has the settings that served it best."""
_SIMULATED = ("w1", "w2", "w9", "w9-wrong")
_UNEVEN_RATE_MAX = 7000  # requests per second of all runs together
_UNEVEN_ROUND_SECONDS = 205  # with its repetitions; on a machine that stays busy, more of them would not help


def _uneven_runs(
    order: Order, chosen: Mapping[str, tuple[float, tuple[str, ...]]], round_seconds: int
) -> tuple[Samples, list[tuple[str, str, Figures]]]:
    """Returns samples that have only facts, and the workload, contestant and figures of each run, round by round.
    A workload loses each round in which one of its runs stayed disturbed.
    """
    loads = {name: load_of(name, seconds) for name, (seconds, _) in chosen.items()}
    planned = uneven_runs.shuffled_runs(loads, {name: names for name, (_, names) in chosen.items()}, order.rounds)
    commands = {OURS: order.balancer} | {peer: (path,) for peer, path in order.programs.items()}
    latest, until = {}, time.monotonic() + order.rounds * round_seconds
    with tempfile.TemporaryDirectory(prefix="uneven-") as folder:
        program = compile_load_program(Path(folder))
        for run, figures in uneven_runs.measure_all(planned, program, commands, _UNEVEN_RATE_MAX, until):
            latest[run.round, run.workload, run.contestant] = figures
            note = ", disturbed" if uneven_runs.is_disturbed(figures) else ""
            said = f"{figures.in_time:.1f} % in time, p99 {figures.p99} ms, {figures.busy:.0f} % busy{note}"
            click.echo(f"  round {run.round + 1}, {run.workload}, {run.contestant}: {said}")
    samples = Samples(facts={"runs": len(latest), "disturbed": sum(map(uneven_runs.is_disturbed, latest.values()))})
    spoiled = {key[:2] for key, figures in latest.items() if uneven_runs.is_disturbed(figures) and not order.quick}
    return samples, [(*key[1:], figures) for key, figures in sorted(latest.items()) if key[:2] not in spoiled]


def _uneven(order: Order) -> Samples:
    chosen = {name: _UNEVEN[name] for name in order.some(list(_UNEVEN))}
    samples, runs = _uneven_runs(order, chosen, _UNEVEN_ROUND_SECONDS)
    for name, contestant, figures in runs:
        samples.add(f"{name} failed", contestant, 100 - figures.in_time)
        for figure in ("p50", "p99", "p999"):
            samples.add(f"{name} {figure}", contestant, getattr(figures, figure))
    for name in (name for name in _SIMULATED if f"{name} p50" in samples.rows):
        seconds, contestants = chosen[name]
        for strategy in (one for one in contestants if CONTESTANTS[one].product == OURS):
            predicted = predictions.simulated(name, strategy, seconds)
            for figure in predictions.PERCENTILES:
                samples.add(f"{name} {figure} simulated", strategy, *predicted[figure])
    return samples


_RETRIES_ROUND_SECONDS = 30


def _retries(order: Order) -> Samples:
    """All contestants make three attempts, also after a 500."""
    contestants = ("adaptive-retry-500", *_BY_COUNT[1:])
    samples, runs = _uneven_runs(order, {"w6": (10, contestants)}, _RETRIES_ROUND_SECONDS)
    for name, contestant, figures in runs:
        samples.add(f"{name} failed", contestant, 100 - figures.in_time)
    return samples


_OVERLOAD_QUICK_SECONDS = 6  # the crowd comes after 5 s
_OVERLOAD_ROUND_SECONDS = 190


def _overload(order: Order) -> Samples:
    workload = UNEVEN_WORKLOADS["w7"]
    seconds = _OVERLOAD_QUICK_SECONDS if order.quick else workload.seconds
    chosen = {"w7": (seconds, workload.contestants)}
    samples, runs = _uneven_runs(order, chosen, 0 if order.quick else _OVERLOAD_ROUND_SECONDS)
    samples.facts["seconds"] = seconds
    for name, contestant, figures in runs:
        samples.add(f"{name} failed", contestant, 100 - figures.in_time)
        samples.add(f"{name} attempts", contestant, figures.attempts)
        samples.add(f"{name} busy", contestant, figures.busy)
    return samples


_BUSY_QUICK_SECONDS = 3


def _busy(order: Order) -> Samples:
    seconds = _BUSY_QUICK_SECONDS if order.quick else busy_site.SECONDS
    samples = Samples(facts={"seconds": seconds, "possible": busy_site.CAPACITY * seconds})
    for seed in range(order.rounds):
        results = busy_site.measure(order.balancer, order.programs, order.some(busy_site.OVERLOADS), seconds, seed)
        for (overload, contestant), served in results.items():
            click.echo(f"{overload}: {contestant}: {served.pages} of {samples.facts['possible']:.0f} possible pages")
            samples.add(f"{overload} pages", contestant, served.pages)
            samples.add(f"{overload} median", contestant, served.median_seconds)
    return samples


def _slow(order: Order) -> Samples:
    seconds = _BUSY_QUICK_SECONDS if order.quick else slow_visitors.SECONDS
    samples = Samples(facts={"seconds": seconds})
    for _ in range(order.rounds):
        for (transfer, contestant), result in slow_visitors.measure(order.balancer, order.programs, seconds).items():
            click.echo(f"{transfer}: {contestant}: {result.transfers} complete, {result.pages} other pages served")
            samples.add(f"{transfer} complete", contestant, result.transfers)
            samples.add(f"{transfer} pages", contestant, result.pages)
    return samples


_CLUSTER_SECONDS = 2
_CLUSTER_LOADS = {
    "puts 64": ("/v3/kv/put", PUT, 64),
    "puts 1": ("/v3/kv/put", PUT, 1),
    "reads 64": ("/v3/kv/range", GET, 64),
}


def _cluster(order: Order) -> Samples:
    samples = Samples(facts={"seconds": _CLUSTER_SECONDS})
    with ExitStack() as stack:
        trios = engines.start(stack, None, order.balancer)
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cluster-")))
        trios.append(engines.warmed_up(stack, etcd(folder)))
        if order.earlier:
            earlier = ours(folder, command=order.earlier)
            earlier.name = EARLIER
            trios.append(engines.warmed_up(stack, earlier))
        for trio in trios:
            grpc_puts.grpc_puts(trio, 1, _CLUSTER_SECONDS)  # the first connection loads protobuf
        for number in range(order.rounds):
            for name in order.some(list(_CLUSTER_LOADS)):
                for trio in in_turn(trios, number):
                    rate, _, _ = load(trio.leader().port, *_CLUSTER_LOADS[name], _CLUSTER_SECONDS)
                    samples.add(name, trio.name, rate)
            for connections in order.some(grpc_puts.CONNECTIONS):
                for trio in in_turn(trios, number):
                    puts = grpc_puts.grpc_puts(trio, connections, _CLUSTER_SECONDS)
                    samples.add(f"grpc puts {connections}", trio.name, puts.per_second)
                    samples.add(f"grpc cpu {connections}", trio.name, puts.cpu_microseconds)
            for trio in in_turn(trios, number):
                rate = asyncio.run(coordination.hand_overs(trio.leader().port, _CLUSTER_SECONDS))
                samples.add("locks", trio.name, rate)
        for name, times in engines.measure_fail_overs(trios, order.rounds).items():
            samples.add("fail-over", name, *(1000 * seconds for seconds in times))
    samples.set_earlier_aside("raft")
    warm_up = 1 if order.quick else zookeeper.WARM_UP_SECONDS
    rates = zookeeper.measure(order.balancer, 2 * order.rounds, _CLUSTER_SECONDS, warm_up)
    for row, client in (("kazoo locks", OURS), ("blocking locks", zookeeper.BLOCKING)):
        samples.add(row, OURS, *rates[client])
        samples.add(row, "zookeeper", *rates["zookeeper"])
    return samples


_GATE_REPEATS = 3  # for each round; the default rounds alone would hide a loss of 10 % in `changes` and `large`


def _changes(order: Order) -> Samples:
    """Each version has its own control, the daemon with few pools. Only a long run shows whether memory grows."""
    samples = _changes_of(*changes.measure([order.balancer], order.rounds))
    if not order.earlier:
        return samples
    earlier = _changes_of(*changes.measure([order.earlier], order.rounds))
    samples.facts["earlier growth"] = earlier.facts["growth"]
    row = samples.beside_earlier["change"] = {name: [] for name in order.versions}
    # Two starts of one version differ by more than the gate's margin, so each round has new daemons.
    for _ in range(order.rounds * (1 if order.quick else _GATE_REPEATS)):
        for name, results in zip(row, changes.measure(order.versions.values(), rounds=1), strict=True):
            row[name] += _many_to_few(_changes_of(results))
    return samples


def _many_to_few(samples: Samples) -> list[float]:
    costs = samples.rows["change"]
    return [many / few for many, few in zip(costs["many"], costs["few"], strict=True)]


def _changes_of(results: Mapping[int, changes.Result]) -> Samples:
    few, many = results[changes.FEW], results[changes.MANY]
    if min(*few.costs, *many.costs) <= 0:
        raise RunError("the daemon needed no more CPU time with changes than without; other load disturbs it")
    if not (few.is_valid() and many.is_valid()):
        raise RunError(f"the run did not reach {changes.RATE} changes per second; use a quiet machine")
    samples = Samples(facts={"few": changes.FEW, "many": changes.MANY, "rate": changes.RATE})
    samples.facts |= {"requests": few.requests + many.requests, "failed": few.failed + many.failed}
    samples.facts["seconds"] = len(few.costs) * changes.SECONDS
    samples.facts["growth"] = round(max(0, few.growth, many.growth), 2)
    samples.add("change", "few", *few.costs)
    samples.add("change", "many", *many.costs)
    return samples


def _large(order: Order) -> Samples:
    """The baseline has its own run with the balancer, because two Pythons share pages, which lowers their PSS."""
    samples = _large_with({OURS: order.balancer, "haproxy": order.others["haproxy"]}, order)
    if order.earlier:
        samples.beside_earlier = _large_with(order.versions, order, 1 if order.quick else _GATE_REPEATS).rows
    return samples


def _large_with(commands: Mapping[str, Sequence[str]], order: Order, repeats: int = 1) -> Samples:
    pools = 10 if order.quick else large_site.POOLS
    period = 1.0 if order.quick else large_site.PERIOD
    samples = Samples(facts={"pools": pools})
    for name, row in large_site.measure(commands, pools, order.rounds, period, repeats).items():
        for proxy, values in row.items():
            samples.add(name, proxy, *values)
    return samples


@dataclass(frozen=True, slots=True)
class Part:
    """`rounds` is the default, and the fewest that the page calls reliable. The seconds are for two quiet cores,
    without the baseline.
    """

    measure: Callable[[Order], Samples]
    peers: tuple[str, ...]
    rounds: int
    fixed_seconds: int
    round_seconds: int


PARTS = {
    "usual": Part(_usual, PEERS, 6, 40, 40),
    "features": Part(_features, (), 1, 5, 130),
    "cpu": Part(_cpu, PEERS, 6, 165, 110),
    "http3": Part(_http3, ("caddy", "nginx"), 6, 30, 15),
    "udp": Part(_udp, ("nginx",), 10, 10, 9),
    "latency": Part(_latency, PEERS, 7, 5, 9),
    "workers": Part(_workers, (), 5, 5, 18),
    "settings": Part(_settings, PEERS, 3, 35, 35),
    "faults": Part(_faults, PEERS, 3, 10, 60),
    "capacity": Part(_capacity, PEERS, 3, 25, 65),
    "uneven": Part(_uneven, (*PEERS, "envoy"), 3, 30, _UNEVEN_ROUND_SECONDS),
    "retries": Part(_retries, (*PEERS, "envoy"), 3, 5, _RETRIES_ROUND_SECONDS),
    "overload": Part(_overload, (*PEERS, "envoy"), 3, 5, _OVERLOAD_ROUND_SECONDS),
    "busy": Part(_busy, (*PEERS, "gunicorn"), 1, 5, 345),
    "slow": Part(_slow, (*PEERS, "gunicorn"), 1, 5, 80),
    "cluster": Part(_cluster, ("etcd", "zookeeper"), 5, 60, 59),
    "changes": Part(_changes, (), 4, 45, 15),
    "large": Part(_large, ("haproxy",), 3, 25, 48),
}
