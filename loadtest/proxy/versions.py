"""The CPU time per request of two versions of the balancer, in the workloads of `cpu`, `files` and `cache`.

Both versions run on the same core, and take turns in short slices. In a round, each has 1 s in get64, tls and connect,
and about 0.4 s otherwise. A workload with two modes is measured in its second one. The ratio is the geometric mean of
the rounds, with a 95 % interval. Among twenty rows, one interval can exclude 1 by chance, so repeat such a row. Memory
and bursts of new clients are only measured if --row names them.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from statistics import median

import click

from loadtest.harness.builds import balancer_option, command_words
from loadtest.harness.proxies import EARLIER, OURS
from loadtest.harness.report import first_line, shown
from loadtest.harness.sites import running_site
from loadtest.harness.statistics import ratio
from loadtest.proxy import cache, files
from loadtest.proxy.cpu.rounds import Plan, measure_waits, valid_rows
from loadtest.proxy.cpu.workloads import HEADLINES, IDLE_WORKLOADS, WORKLOADS

_SECONDS, _LONGER_SECONDS = 0.4, 1
_LONGER = (*HEADLINES, "http2", "http2_single", "http2_tls", "grpc")  # h2load needs only a part of its time
_CPU_ROWS = (*(name for name in WORKLOADS if name not in IDLE_WORKLOADS), "files", "hit")
_UNITS = dict.fromkeys(IDLE_WORKLOADS, "B") | {"burst": "ms"}

type Costs = Mapping[str, Sequence[float]]
"""Version -> one value for each round."""


def _measure(names: Sequence[str], commands: Mapping[str, tuple[str, ...]], rounds: int) -> Iterator[tuple[str, Costs]]:
    with running_site(commands[OURS]) as started:
        site = replace(started, others=commands)
        for name in names:
            if name == "files":
                yield from files.measured(commands, files.PUBLISHED, rounds, _SECONDS).items()
            elif name == "hit":
                yield name, cache.measured(commands, rounds, _SECONDS)
            elif name == "burst":
                yield name, measure_waits(tuple(commands), rounds, site)
            else:
                workload = replace(WORKLOADS[name], modes=WORKLOADS[name].modes[-1:], ours_also=())
                plan = Plan(tuple(commands), rounds, _LONGER_SECONDS if name in _LONGER else _SECONDS)
                yield name, {row.proxy: row.costs for row in valid_rows(workload, plan, site, click.echo)}


def line(name: str, costs: Costs) -> str:
    """A row of the table. It says `more` or `less` if the interval excludes a tie."""
    found = ratio(costs[OURS], costs[EARLIER])
    verdict = "more" if found.low > 1 else "less" if found.high < 1 else ""
    medians = "".join(f"{median(costs[version]):12,.1f}" for version in (EARLIER, OURS))
    return f"{name:20}{_UNITS.get(name, 'µs'):4}{medians}{len(costs[OURS]):8}   {shown(found, 3)} {verdict}".rstrip()


@click.command(help=__doc__)
@click.option("--earlier", metavar="COMMAND", required=True, help="The other version: VENV/bin/balancer.")
@click.option(
    "--row", "names", multiple=True, type=click.Choice([*_CPU_ROWS, *_UNITS]), help="Only this row. Can be repeated."
)
@click.option("--rounds", default=15, type=click.IntRange(1), show_default=True, help="Runs of each version in a row.")
@balancer_option
def main(earlier: str, names: Sequence[str], rounds: int, balancer: tuple[str, ...]) -> None:
    commands = {EARLIER: command_words(earlier), OURS: balancer}
    for version, command in commands.items():
        click.echo(f"{version}: {first_line(*command, '--version')}")
    click.echo(f"{'':24}{EARLIER:>12}{OURS:>12}{'rounds':>8}   {OURS} / {EARLIER} [95 %]")
    for name, costs in _measure(names or _CPU_ROWS, commands, rounds):
        click.echo(line(name, costs))
