"""The CPU time per request and the memory per idle connection of the balancer, beside nginx and HAProxy.

loadtest/README.md describes the method and the limits.
"""

import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import click
from rich.console import Console

from loadtest.harness import report
from loadtest.harness.builds import balancer_option, command_words
from loadtest.harness.proxies import NAMES, OURS
from loadtest.harness.sites import build_at, running_site
from loadtest.harness.templates import LOADTEST
from loadtest.proxy.cpu import tables
from loadtest.proxy.cpu.gates import GATES, needed, rule
from loadtest.proxy.cpu.rounds import Plan, Row, measure
from loadtest.proxy.cpu.workloads import WORKLOADS, Workload

_ROUNDS, _SECONDS = 5, 4
_GATES_ROUNDS, _GATES_SECONDS = 15, 2  # many short rounds: what disturbs the machine for seconds is in few of them
_QUICK_ROUNDS, _QUICK_SECONDS = 2, 1  # shows that everything runs; decides nothing


def _chosen(known: tuple[str, ...], text: str | None) -> tuple[str, ...]:
    """The names in `a,b`, in the order in which `known` has them; all without a text."""
    if text is None:
        return known
    names = {name.strip() for name in text.split(",")}
    for name in sorted(names - set(known)):
        raise click.BadParameter(f"{name!r} is not one of {', '.join(known)}")
    return tuple(name for name in known if name in names)


def _for_gates(workload: Workload, plan: Plan) -> tuple[Workload, Plan]:
    """Leave out what no gate of the workload compares."""
    return replace(workload, peers_also=(), ours_also=()), replace(plan, proxies=needed(workload.name))


def _measure_all(
    work: Sequence[tuple[Workload, Plan]], balancer: tuple[str, ...], peers: Mapping[str, tuple[str, ...]],
    host: dict[str, object], console: Console,
) -> dict[str, list[Row]]:  # fmt: skip
    """Runs the workloads and prints each table as soon as it is known. Adds the balancer's build to `host`."""
    results: dict[str, list[Row]] = {}
    with running_site(balancer) as started:
        site = replace(started, others=peers)
        build = build_at(site) if any(OURS in plan.proxies for _, plan in work) else None
        host.update(build.facts() if build else {})
        report.print_host(console, host, build)
        for workload, plan in work:
            with console.status(workload.name) as status:
                results[workload.name] = measure(workload, plan, site, status.update)
            tables.print_workload(console, workload, results[workload.name])
    return results


@click.command(help=__doc__)
@click.option("--workload", help=f"Only these, comma-separated: {', '.join(WORKLOADS)}.")
@click.option("--proxy", help=f"Only these, comma-separated: {', '.join(NAMES)}.")
@click.option(
    "--rounds",
    type=click.IntRange(min=1),
    help=f"Rounds per workload (default {_ROUNDS}, and {_GATES_ROUNDS} with --gates).",
)
@click.option(
    "--seconds",
    type=click.IntRange(min=1),
    help=f"Seconds for each proxy in a round (default {_SECONDS}, and {_GATES_SECONDS} with --gates).",
)
@click.option("--quick", is_flag=True, help=f"{_QUICK_ROUNDS} rounds of {_QUICK_SECONDS} s: shows that it runs.")
@click.option(
    "--gates",
    is_flag=True,
    help="Exit 1 when a gate is unmet. Without --workload and --proxy, only what the gates compare is measured.",
)
@click.option("--json", "target", type=click.Path(path_type=Path, dir_okay=False), help="Where the JSON goes.")
@click.option("--nginx", metavar="PATH", help="Measure this nginx, and not the one in PATH.")
@click.option("--haproxy", metavar="PATH", help="The same for HAProxy.")
@balancer_option
def main(
    *, workload: str | None, proxy: str | None, rounds: int | None, seconds: int | None,
    quick: bool, gates: bool, target: Path | None, balancer: tuple[str, ...], **paths: str | None,
) -> None:  # fmt: skip
    console = Console(width=None if sys.stdout.isatty() else 200)
    names = _chosen(tuple(WORKLOADS), workload)
    if gates and workload is None:
        names = tuple(name for name in names if any(gate.workload == name for gate in GATES))
    usual = (_GATES_ROUNDS, _GATES_SECONDS) if gates else (_ROUNDS, _SECONDS)
    usual = (_QUICK_ROUNDS, _QUICK_SECONDS) if quick else usual
    plan = Plan(_chosen(NAMES, proxy), rounds or usual[0], seconds or usual[1])
    work = [(WORKLOADS[name], plan) for name in names]
    if gates and proxy is None:
        work = [_for_gates(*each) for each in work]
    peers = {name: command_words(path) for name, path in paths.items() if path}
    host = report.machine() | {name: report.first_line(*command, "-v") for name, command in peers.items()}
    results = _measure_all(work, balancer, peers, host, console)
    rulings = rule(results) if OURS in plan.proxies or gates else []
    if rulings:
        tables.print_rulings(console, rulings)
    path = target or LOADTEST / "results" / time.strftime("%Y%m%dT%H%M%SZ.json", time.gmtime())
    report.write(path, tables.document(results, plan, rulings, host))
    console.print(f"{path}", soft_wrap=True)
    if gates and not all(ruling.met for ruling in rulings):
        sys.exit(1)
