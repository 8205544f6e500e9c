"""What clients notice when backends are slow, full or uneven: behind this balancer, nginx, HAProxy and Envoy.

Without a WORKLOAD, all are measured. loadtest/README.md describes the method.
"""

import os
import shutil
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import click
import msgspec

from loadtest.balancing.uneven import tables
from loadtest.balancing.uneven.configurations import Commands
from loadtest.balancing.uneven.contestants import CONTESTANTS, PEERS
from loadtest.balancing.uneven.gates import rulings
from loadtest.balancing.uneven.program import compile_load_program
from loadtest.balancing.uneven.results import Results, read_results, write_results
from loadtest.balancing.uneven.runs import Run, is_disturbed, measure_all, shuffled_runs
from loadtest.balancing.uneven.workloads import ROUNDS, WORKLOADS, load_of
from loadtest.harness import report
from loadtest.harness.builds import balancer_option
from loadtest.harness.processes import RunError, environment
from loadtest.harness.proxies import OURS
from loadtest.harness.templates import LOADTEST

_RATE_MAX = 6500  # requests per second of all runs together; they then need about one core
_FILE = click.Path(path_type=Path, dir_okay=False)


def _contestants(_context: click.Context, _parameter: click.Parameter, text: str | None) -> list[str]:
    names = list(dict.fromkeys(text.split(","))) if text else []
    if unknown := [name for name in names if name not in CONTESTANTS]:
        raise click.BadParameter(f"{unknown[0]!r} is unknown; choose from {', '.join(CONTESTANTS)}")
    return names


def _commands(runs: Sequence[Run], balancer: tuple[str, ...], programs: Mapping[str, str]) -> Commands:
    """The commands of the products that the runs need."""
    commands = {OURS: balancer}
    for peer in PEERS:
        if any(CONTESTANTS[run.contestant].product == peer for run in runs):
            found = shutil.which(programs[peer], path=environment()["PATH"])
            if found is None:
                advice = f"name it with --{peer}, or choose other contestants with --contestant"
                raise click.ClickException(f"{programs[peer]} is not installed; {advice}")
            commands[peer] = (os.path.abspath(found),)  # a run starts it in another folder
    return commands


def _host(commands: Commands) -> dict[str, str]:
    machine = report.machine()
    changes = " with changes" if machine["uncommitted_changes"] else ""
    host = {
        "Machine": f"{machine['time']}, {machine['cpu']}, {machine['cores']} cores, Linux {machine['kernel']}",
        "Project": f"commit {str(machine['commit'])[:12]}{changes}, Python {machine['python']}",
    }
    for product, command in commands.items():
        line = report.first_line(*command, "-v" if product in ("nginx", "haproxy") else "--version")
        host[product] = line.partition("version")[2].strip(": ")  # Envoy begins the line with its path
    return host


def _measure(runs: Sequence[Run], commands: Commands, rate_max: int, target: Path, resumes: bool) -> Results:
    """Measure all runs. The results are stored after each run, so an interrupted measurement keeps them."""
    results = read_results(target) if resumes else Results(_host(commands))
    runs = [run for run in runs if run.round not in results.contestants(run.workload).get(run.contestant, {})]
    with tempfile.TemporaryDirectory(prefix="uneven-") as folder:
        for run, figures in measure_all(runs, compile_load_program(Path(folder)), commands, rate_max):
            if refused := is_disturbed(figures):
                results.refused += 1
            else:
                results.add(run.workload, run.contestant, run.round, figures)
            write_results(results, target)
            click.echo(
                f"round {run.round + 1}, {run.workload}, {run.contestant}: {figures.in_time:.2f} % in time, "
                f"p99 {figures.p99} ms, p99.9 {figures.p999} ms; the client was {figures.late_p99} and "
                f"{figures.late_p999} ms late{', so the run is refused' if refused else ''}",
                err=True,
            )
    return results


@click.command(help=__doc__)
@click.argument("workloads", nargs=-1, type=click.Choice(list(WORKLOADS)), metavar="[WORKLOAD]...")
@click.option("--contestant", "names", callback=_contestants, help=f"Some of {', '.join(CONTESTANTS)}, with commas.")
@click.option("--rounds", default=ROUNDS, type=click.IntRange(min=1), help=f"Default {ROUNDS}.")
@click.option("--seconds", type=click.FloatRange(min=0.1), help="End each round after this time.")
@click.option("--rate-max", default=_RATE_MAX, help=f"Requests per second of all runs together (default {_RATE_MAX}).")
@click.option("--json", "target", type=_FILE, help="Store the results here, and not in loadtest/results/.")
@click.option("--resume", "resumes", is_flag=True, help="Measure only the runs that the file of --json lacks.")
@click.option("--stored", type=_FILE, help="Measure nothing, and show the results in this file.")
@click.option("--gates", "enforces", is_flag=True, help="Exit with status 1 if a gate is missed.")
@click.option("--nginx", default="nginx", envvar="LOADTEST_NGINX", show_envvar=True, help="The program of nginx.")
@click.option("--haproxy", default="haproxy", envvar="LOADTEST_HAPROXY", show_envvar=True, help="That of HAProxy.")
@click.option("--envoy", default="envoy", envvar="LOADTEST_ENVOY", show_envvar=True, help="That of Envoy.")
@balancer_option
def main(
    workloads: tuple[str, ...],
    names: list[str],
    rounds: int,
    seconds: float | None,
    rate_max: int,
    target: Path | None,
    resumes: bool,
    stored: Path | None,
    enforces: bool,
    balancer: tuple[str, ...],
    **programs: str,
) -> None:
    if resumes and target is None:
        raise click.UsageError("--resume needs the results so far; name their file with --json")
    try:
        if stored is not None:
            results = read_results(stored)
        else:
            loads = {name: load_of(name, seconds) for name in workloads or WORKLOADS}
            runs = shuffled_runs(loads, {name: names or WORKLOADS[name].contestants for name in loads}, rounds)
            target = target or LOADTEST / "results" / time.strftime("uneven-%Y%m%dT%H%M%SZ.json", time.gmtime())
            results = _measure(runs, _commands(runs, balancer, programs), rate_max, target, resumes)
            click.echo(f"The results are in {target}.", err=True)
    except (RunError, OSError) as why:
        raise click.ClickException(str(why)) from why
    except msgspec.DecodeError as why:
        raise click.ClickException(f"{stored or target} has no results of this command: {why}") from why
    ruled = list(rulings(results))
    click.echo("\n\n".join((tables.host_lines(results), tables.workload_tables(results), tables.gate_table(ruled))))
    if enforces and not (ruled and all(ruling.met and ruling.certain for ruling in ruled)):
        raise SystemExit(1)
