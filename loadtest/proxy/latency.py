"""How much latency the balancer, nginx and HAProxy add to a request.

In each round, the same requests go to the backend directly and through each proxy. What a proxy adds is its quantile
minus that of the backend alone. `harness/open_loop.py` describes the load.

All contestants are in the same run, so they meet the same machine. They share a core, so they get their requests in
alternating slices of 50 ms. A probe on each core finds the machine's own pauses, whose requests are left out.
"""

import os
import sys
import time
from array import array
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

import click
from rich import box
from rich.console import Console
from rich.table import Table

from loadtest.harness import pauses, report
from loadtest.harness.builds import Build, balancer_option, build_of
from loadtest.harness.load import LOAD_CORE, PROXY_CORE, verify
from loadtest.harness.open_loop import WARM_UP_SECONDS, Answers, compile_client, planned_times, quantile, send
from loadtest.harness.processes import RunError, come_first, prefer, tree
from loadtest.harness.proxies import NAMES, OURS, running_proxy
from loadtest.harness.sites import running_site
from loadtest.harness.statistics import in_turn

DIRECT = "backend alone"
RATES = "1000,5000"
_ROUNDS, _SECONDS = 15, 3
SLICE = 50_000_000  # nanoseconds
_HEAD_START = 500_000_000  # nanoseconds in which the clients connect


@dataclass(frozen=True, slots=True)
class Figures:
    """One run, in microseconds. `late` is how late the client sent its requests. `left_out` is a share of them."""

    p50: float
    p99: float
    late_p50: float
    late_p99: float
    left_out: float


type Results = dict[int, dict[str, list[Figures]]]
"""Requests per second -> DIRECT or a proxy -> its rounds."""


def measure(balancer: tuple[str, ...], rates: Sequence[int], rounds: int, seconds: float) -> tuple[Results, Build]:
    """Run all rounds. The order changes in each round. Raises RunError."""
    results: Results = {rate: {name: [] for name in (DIRECT, *NAMES)} for rate in rates}
    with running_site(balancer) as site, ExitStack() as stack:
        client, probe = compile_client(site.folder), pauses.compile_probe(site.folder)
        proxies = [stack.enter_context(running_proxy(name, site)) for name in NAMES]
        for proxy in proxies:
            verify(proxy)
            _share_fairly(proxy.pid)
        build = build_of(balancer, next(proxy.pid for proxy in proxies if proxy.name == OURS))
        ports = [(DIRECT, site.origin.ports[0]), *((proxy.name, proxy.plain_port) for proxy in proxies)]
        for number in range(rounds):
            for rate in rates:
                times = planned_times(rate, WARM_UP_SECONDS / len(ports) + seconds, seed=number)
                for name, figures in _run(client, probe, in_turn(ports, number), times).items():
                    results[rate][name].append(figures)
    return results, build


def _share_fairly(root: int) -> None:
    """With real-time priority, the periodic work of one proxy would delay the others as much as itself."""
    for pid in tree(root):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            os.sched_setscheduler(int(thread.name), os.SCHED_OTHER, os.sched_param(0))
    prefer(root)


def in_slices(times: array[int], place: int, contestants: int) -> array[int]:
    """Move the times into the slices of the contestant at `place`."""
    return array("q", [(at // SLICE * contestants + place) * SLICE + at % SLICE for at in times])


def _run(client: Path, probe: Path, ports: Sequence[tuple[str, int]], times: array[int]) -> dict[str, Figures]:
    planned = {name: in_slices(times, place, len(ports)) for place, (name, _) in enumerate(ports)}
    start = time.monotonic_ns() + _HEAD_START
    end = start + max(own[-1] for own in planned.values())
    cores = (PROXY_CORE, LOAD_CORE)
    with ThreadPoolExecutor(len(ports) + len(cores)) as threads:
        probes = [threads.submit(pauses.watch, probe, core, start, end) for core in cores]
        loads = {name: threads.submit(send, client, [port], planned[name], LOAD_CORE, start) for name, port in ports}
    found = [pause for one in probes for pause in one.result()]
    # A client that has ended closes its connections and is evaluated, which disturbs the last slices of the others.
    found.append((min(own[-1] for own in planned.values()), end))
    return {name: _figures(load.result(), planned[name], found) for name, load in loads.items()}


def _figures(answers: Answers, planned: Sequence[int], found: Sequence[pauses.Pause]) -> Figures:
    after_warm_up = planned[len(planned) - len(answers.took) :]
    kept = [index for index, at in enumerate(after_warm_up) if not pauses.is_disturbed(at, found)]
    if not kept:
        raise RunError("the machine paused throughout a round")
    took, late = [answers.took[index] for index in kept], [answers.late[index] for index in kept]
    left_out = 1 - len(kept) / len(after_warm_up)
    return Figures(quantile(took, 0.5), quantile(took, 0.99), quantile(late, 0.5), quantile(late, 0.99), left_out)


def shown(samples: Sequence[float]) -> str:
    """The median, and the range of the middle half of the samples."""
    return f"{median(samples):,.0f} [{quantile(samples, 0.25):,.0f} - {quantile(samples, 0.75):,.0f}]"


def added(results: Results) -> Table:
    """What each proxy adds."""
    table = Table(box=box.MARKDOWN)
    for name in ("Requests/s", "Proxy", "adds to p50 (µs)", "adds to p99 (µs)"):
        table.add_column(name)
    for rate, found in results.items():
        for name in NAMES:
            pairs = list(zip(found[name], found[DIRECT], strict=True))
            p50, p99 = [one.p50 - base.p50 for one, base in pairs], [one.p99 - base.p99 for one, base in pairs]
            table.add_row(f"{rate:,}", name, shown(p50), shown(p99))
    return table


def client_itself(results: Results) -> Table:
    """How late the client sent its requests, and the latency without a proxy."""
    table = Table(box=box.MARKDOWN)
    names = ("Requests/s", "", "sent late, p50 (µs)", "sent late, p99 (µs)", "latency, p50 (µs)", "latency, p99 (µs)")
    for name in (*names, "left out"):
        table.add_column(name)
    for rate, found in results.items():
        for name, runs in found.items():
            columns = zip(*((one.late_p50, one.late_p99, one.p50, one.p99) for one in runs), strict=True)
            left_out = median(one.left_out for one in runs)
            table.add_row(f"{rate:,}", name, *(f"{median(column):,.0f}" for column in columns), f"{left_out:.0%}")
    return table


def _rates(_context: click.Context, _parameter: click.Parameter, text: str) -> list[int]:
    words = text.split(",")
    if not all(word.strip().isdecimal() and 0 < int(word) <= 100_000 for word in words):
        raise click.BadParameter("numbers from 1 to 100000, separated by commas, are needed")
    return [int(word) for word in words]


@click.command(help=__doc__)
@click.option("--rate", "rates", default=RATES, callback=_rates, help=f"Requests per second (default {RATES}).")
@click.option("--rounds", default=_ROUNDS, type=click.IntRange(min=1), help=f"Default {_ROUNDS}.")
@click.option("--seconds", default=_SECONDS, type=click.IntRange(min=1), help=f"Seconds per run (default {_SECONDS}).")
@click.option("--json", "target", type=click.Path(path_type=Path, dir_okay=False), help="Also write all results here.")
@balancer_option
def main(rates: list[int], rounds: int, seconds: int, target: Path | None, balancer: tuple[str, ...]) -> None:
    console = Console(width=None if sys.stdout.isatty() else 150)
    host = report.machine()
    first = come_first()
    results, build = measure(balancer, rates, rounds, seconds)
    report.print_host(console, host, build)
    console.print(f"Medians of {rounds} rounds of {seconds} s [middle half of the rounds].", markup=False)
    if not first:
        console.print(
            "Only root can give the programs real-time priority. Without it, other programs change the results."
        )
    console.print(added(results))
    console.print(client_itself(results))
    if target is not None:
        runs = {
            rate: {name: list(map(asdict, runs)) for name, runs in found.items()} for rate, found in results.items()
        }
        report.write(target, {"host": host | build.facts(), "real_time_priority": first, "results": runs})
