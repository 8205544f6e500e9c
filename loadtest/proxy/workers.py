"""Whether two workers on two cores serve twice the requests of one.

The load and the backend need time on the same two cores, so the number of requests per second cannot show it. Instead,
this command compares the CPU time per request of two workers in one daemon with that of two daemons. These have one
worker each and share nothing. Both pairs get the same requests at the same times, and each worker of a pair has its own
core. If a request costs at most 1.05 times as much, two workers serve at least 1.9 times the requests of one.
"""

import math
import os
import re
import sys
from array import array
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from statistics import median

import click
from rich import box
from rich.console import Console
from rich.table import Table

from loadtest.harness import report
from loadtest.harness.builds import Build, balancer_option
from loadtest.harness.load import LOAD_CORE, PROXY_CORE
from loadtest.harness.open_loop import compile_client, planned_times, send
from loadtest.harness.processes import come_first, cpu_seconds_by_process
from loadtest.harness.proxies import OURS, RunningProxy, Site, running_proxy
from loadtest.harness.sites import build_at, running_site
from loadtest.harness.statistics import in_turn, mean, ratio

LIMIT = 1.05  # 2 / 1.05 = 1.9
STRATEGIES = ("round_robin", "least_connections")
TOGETHER, APART = "two workers", "two daemons"
_ROUNDS, RATE = 15, 8000
_SECONDS, _WARM_UP_SECONDS = 2, 1


@dataclass(frozen=True, slots=True)
class Pair:
    """Two workers: both in one daemon, or in one each."""

    name: str
    daemons: tuple[RunningProxy, ...]

    def used(self) -> dict[int, float]:
        """The CPU seconds of each worker so far, by pid."""
        return {
            pid: seconds
            for daemon in self.daemons
            for pid, seconds in cpu_seconds_by_process(daemon.pid).items()
            if re.search(rb"balancer(: |\.daemon\.)worker", Path(f"/proc/{pid}/cmdline").read_bytes())
        }


@dataclass(slots=True)
class Costs:
    """The rounds of a strategy: microseconds of CPU time per request.

    `shares` are the shares of the less busy worker in this time, with both workers in one daemon.
    """

    together: list[float] = field(default_factory=list)
    apart: list[float] = field(default_factory=list)
    shares: list[float] = field(default_factory=list)


def start(stack: ExitStack, site: Site, strategy: str) -> list[Pair]:
    """Start three daemons, with two workers and twice with one, and give each worker of a pair its own core."""
    one = replace(site, core=None, strategy=strategy)
    two = replace(one, workers=2)
    pairs = [
        Pair(TOGETHER, (stack.enter_context(running_proxy(OURS, two)),)),
        Pair(APART, tuple(stack.enter_context(running_proxy(OURS, one)) for _ in range(2))),
    ]
    for pair in pairs:
        for worker, core in zip(pair.used(), (PROXY_CORE, LOAD_CORE), strict=True):
            os.sched_setaffinity(worker, {core})
    return pairs


def cost(pair: Pair, client: Path, times: array[int]) -> tuple[float, float]:
    """Send a load. Returns the microseconds of CPU time per request, and the share of the less busy worker."""
    before = pair.used()
    send(client, [daemon.plain_port for daemon in pair.daemons], times, None)
    used = [seconds - before[worker] for worker, seconds in pair.used().items()]
    return 1e6 * math.fsum(used) / len(times), min(used) / math.fsum(used)


def measure(balancer: tuple[str, ...], rounds: int, rate: int) -> tuple[dict[str, Costs], Build]:
    """Run all rounds. Raises RunError.

    Each round starts new daemons, because two processes of one program can differ by a few per cent.
    """
    results = {strategy: Costs() for strategy in STRATEGIES}
    with running_site(balancer, None) as site:
        client, build = compile_client(site.folder), build_at(site)
        for number in range(rounds):
            for strategy, costs in results.items():
                with ExitStack() as stack:
                    pairs = start(stack, site, strategy)
                    for pair in pairs:
                        cost(pair, client, planned_times(rate, _WARM_UP_SECONDS, seed=number))
                    for pair in in_turn(pairs, number):
                        spent, share = cost(pair, client, planned_times(rate, _SECONDS, seed=number))
                        if pair.name == TOGETHER:
                            costs.together.append(spent)
                            costs.shares.append(share)
                        else:
                            costs.apart.append(spent)
    return results, build


def table_of(results: dict[str, Costs]) -> Table:
    """One line for each strategy."""
    table = Table(box=box.MARKDOWN)
    table.add_column("Strategy")
    for name in (f"{TOGETHER} (µs)", f"{APART} (µs)", "ratio [95 %]", "requests of one worker", "less busy worker"):
        table.add_column(name)
    for strategy, costs in results.items():
        related = ratio(costs.together, costs.apart)
        means = [f"{mean(samples).value:.1f}" for samples in (costs.together, costs.apart)]
        served = f"{2 / related.value:.2f} times"
        table.add_row(strategy, *means, report.shown(related, 3), served, f"{median(costs.shares):.0%}")
    return table


@click.command(help=__doc__)
@click.option("--rounds", default=_ROUNDS, type=click.IntRange(min=1), help=f"Default {_ROUNDS}.")
@click.option("--rate", default=RATE, type=click.IntRange(1, 50_000), help=f"Requests per second (default {RATE}).")
@click.option("--gate", is_flag=True, help=f"Exit 1 if a request costs more than {LIMIT} times as much.")
@click.option("--json", "target", type=click.Path(path_type=Path, dir_okay=False), help="Also write all results here.")
@balancer_option
def main(rounds: int, rate: int, gate: bool, target: Path | None, balancer: tuple[str, ...]) -> None:
    console = Console(width=None if sys.stdout.isatty() else 150)
    host = report.machine()
    come_first()
    results, build = measure(balancer, rounds, rate)
    report.print_host(console, host, build)
    console.print(f"CPU time of both workers per request, {rounds} rounds of {_SECONDS} s with {rate:,} requests/s")
    console.print(table_of(results))
    if target is not None:
        costs_by_strategy = {strategy: asdict(costs) for strategy, costs in results.items()}
        report.write(target, {"host": host | build.facts(), "rate": rate, "results": costs_by_strategy})
    if gate and any(ratio(costs.together, costs.apart).value > LIMIT for costs in results.values()):
        sys.exit(1)
