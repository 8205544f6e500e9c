"""What a site with many pools costs beside HAProxy: doing nothing, a scrape, the status, a reload, and memory.

Each pool has a host and three backends. Costs are the CPU time of all processes, and for `balancer status` also that of
the command. Backends without checks get a request before the idle time, and before each scrape. Memory is the PSS.
"""

import resource
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from itertools import chain
from statistics import median

import click

from balancer.telemetry import last_minute
from loadtest.daemon.large_proxies import Balancer, HAProxy, LargeProxy, running_backends
from loadtest.harness.builds import CHECKOUT, command_words
from loadtest.harness.processes import cpu_seconds, resident_bytes
from loadtest.harness.proxies import OURS
from loadtest.harness.statistics import in_turn

POOLS = 1000
PERIOD = last_minute.SECONDS  # of the daemon's longest regular work
ROWS = {
    "idle": "Idle (% of a core)",
    "checks": "Idle, with checks every 5 s (% of a core)",
    "scrape": "A scrape (ms)",
    "reload": "A reload of one backend (ms)",
    "status": "`balancer status` or `show stat` (ms)",
    "one pool": "One pool, idle (% of a core)",
    "memory": "Memory (MB)",
    "reload memory": "Memory just after a reload (MB)",
    "one pool memory": "One pool, memory (MB)",
}
AS_SHARES = ("idle", "one pool")  # % of a core; HAProxy needs too little for a ratio
AS_RATIOS = ("checks", "scrape", "reload", "status")
_SETTLE_SECONDS = 2.0  # for the reports of workers after traffic, and for the clean-up after a reload

type _Values = Iterator[tuple[str, LargeProxy, float]]  # each with its row


def _megabytes(proxy: LargeProxy) -> float:
    return resident_bytes(proxy.process.pid, "Pss") / 1e6


def _milliseconds(proxy: LargeProxy, action: Callable[[], None], settle: float = 0.0) -> float:
    def used() -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return cpu_seconds(proxy.process.pid) + commands.ru_utime + commands.ru_stime

    before = used()
    action()
    time.sleep(settle)
    return 1000 * (used() - before)


def _idle_round(sites: Mapping[str, Sequence[LargeProxy]], seconds: float) -> _Values:
    marks = {proxy: (cpu_seconds(proxy.process.pid), time.monotonic()) for proxy in chain(*sites.values())}
    time.sleep(seconds)
    for row, proxies in sites.items():
        for proxy in proxies:
            before, began = marks[proxy]
            used = cpu_seconds(proxy.process.pid) - before
            yield row, proxy, 100 * used / (time.monotonic() - began)


def _operations(proxy: LargeProxy, settle: float) -> _Values:
    proxy.visit_backends()
    time.sleep(settle)
    yield "scrape", proxy, _milliseconds(proxy, proxy.scrape)
    yield "status", proxy, _milliseconds(proxy, proxy.status)
    proxy.wait_for_rest()
    yield "memory", proxy, _megabytes(proxy)
    yield "reload", proxy, _milliseconds(proxy, proxy.reload, settle)
    yield "reload memory", proxy, _megabytes(proxy)


def _values(commands: Mapping[str, Sequence[str]], pools: int, rounds: int, period: float, repeats: int) -> _Values:
    def start(stack: ExitStack, size: int, *, checks: bool = False) -> list[LargeProxy]:
        proxies: list[LargeProxy] = []
        for name, command in commands.items():
            kind = HAProxy if name == "haproxy" else Balancer
            proxies.append(kind(stack, name, command, ports, pools=size, checks=checks))
        if checks:
            return proxies
        for proxy in proxies:
            proxy.visit_backends()
            proxy.scrape()  # the first scrape loads a library, and writes the labels
        return proxies

    # Processes of one program share pages, so memory is measured while only one site runs.
    with running_backends() as ports, ExitStack() as whole_run:
        with ExitStack() as idle_time:
            small = start(idle_time, 1)
            yield from (("one pool memory", proxy, _megabytes(proxy)) for proxy in small)
            large = start(whole_run, pools)
            sites = {"idle": large, "one pool": small, "checks": start(idle_time, pools, checks=True)}
            time.sleep(period)  # the period with the traffic ends
            for _ in range(rounds):
                yield from _idle_round(sites, period)
        for number in range(rounds * repeats):
            for proxy in in_turn(large, number):
                yield from _operations(proxy, min(period, _SETTLE_SECONDS))


def measure(
    commands: Mapping[str, Sequence[str]], pools: int, rounds: int, period: float = PERIOD, repeats: int = 1
) -> dict[str, dict[str, list[float]]]:
    """Return the values by row and proxy. An idle round lasts `period` seconds. Raises RunError.

    `commands` has the proxies: "haproxy", and versions of the balancer under any other name. The scrape, the status
    and the reload are measured `repeats` times for each round.
    """
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # the backends inherit it
    rows: dict[str, dict[str, list[float]]] = {row: defaultdict(list) for row in ROWS}
    for row, proxy, value in _values(commands, pools, rounds, period, repeats):
        rows[row][proxy.name].append(value)
    return rows


@click.command(help=__doc__)
@click.option("--pools", default=POOLS, type=click.IntRange(1), show_default=True, help="Pools of the large site.")
@click.option("--rounds", default=3, type=click.IntRange(1), show_default=True, help="Rounds of about 50 s.")
@click.option("--balancer", metavar="COMMAND", help="Measure VENV/bin/balancer, and not the checkout.")
def main(pools: int, rounds: int, balancer: str | None) -> None:
    command = command_words(balancer) if balancer else CHECKOUT
    rows = measure({OURS: command, "haproxy": ["haproxy"]}, pools, rounds)
    print(f"{'':44}{'balancer':>10}{'HAProxy':>10}")
    for key, row in rows.items():
        print(f"{ROWS[key]:44}{median(row[OURS]):10.2f}{median(row['haproxy']):10.2f}")
