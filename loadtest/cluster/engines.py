"""A cluster with Paxos beside a cluster with Raft.

All clusters have three balancers and run the whole time. wrk sends puts to their leaders in turns. Then the leaders are
killed in turns, and the command measures the time until another member accepts a put. `--earlier` adds a third cluster,
which runs Raft with another version of the balancer.

Each ratio compares runs of the same round, so a slow phase of the machine affects both sides.
"""

import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median, quantiles

import click

from loadtest.cluster.trio import CONNECTIONS, PUT, Trio, load, ours
from loadtest.harness.builds import CHECKOUT
from loadtest.harness.processes import RunError
from loadtest.harness.source_copies import copy_source
from loadtest.harness.statistics import in_turn, ratio

GATE_PUTS = 0.9
"""Paxos must reach this share of Raft's puts per second, with each number of connections."""
GATE_FAIL_OVER = 0.2
"""The median fail-over may take this many seconds more with Paxos."""
PROBE = 0.01
"""Seconds between two puts after a kill. This is the tick of a member, and a twentieth of the gate."""
_COMPARED = (("paxos", "raft"), ("raft", "earlier"))

type Samples = Mapping[str, Sequence[float]]
"""The results of each cluster, in the order of the rounds."""


def package_of(version: str, folder: Path) -> Path:
    """Return a folder with the package `balancer` of `version`. A commit or a checkout is built below `folder`."""
    if Path(version, "balancer", "__main__.py").is_file() and not Path(version, "setup.py").exists():
        return Path(version).resolve()  # an installed package
    try:
        copy_source(version, folder / "source", interpreted=True)
    except RunError as error:
        reason = f"name a commit, a checkout, or a folder with the installed package `balancer`: {error}"
        raise click.BadParameter(reason, param_hint="--earlier") from error
    return folder / "source"


def start(stack: ExitStack, earlier: str | None, command: Sequence[str] = CHECKOUT) -> list[Trio]:
    """Start the clusters. `stack` ends them and removes their data."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="engines-")))
    kinds: list[tuple[str, str | None, Path | None]] = [("raft", "raft", None), ("paxos", "paxos", None)]
    if earlier is not None:
        kinds.append(("earlier", None, package_of(earlier, folder)))
    trios = []
    for name, engine, package in kinds:
        (folder / name).mkdir()
        trio = ours(folder / name, engine=engine, package=package, command=command)
        trio.name = name
        trios.append(warmed_up(stack, trio))
    return trios


def warmed_up(stack: ExitStack, trio: Trio) -> Trio:
    """Start a cluster that ends with `stack`."""
    stack.callback(trio.stop)
    trio.start()
    load(trio.leader().port, "/v3/kv/put", PUT, 16, 1)  # the first second is slower
    return trio


def measure_puts(trios: Sequence[Trio], connections: int, rounds: int, seconds: int) -> Samples:
    """Return the puts per second of each run."""
    rates: dict[str, list[float]] = {trio.name: [] for trio in trios}
    for number in range(rounds):
        for trio in in_turn(trios, number):
            rates[trio.name].append(load(trio.leader().port, "/v3/kv/put", PUT, connections, seconds)[0])
    return rates


def measure_fail_overs(trios: Sequence[Trio], kills: int) -> Samples:
    """Return the seconds from each kill of a leader to the next write."""
    times: dict[str, list[float]] = {trio.name: [] for trio in trios}
    for number in range(kills):
        for trio in in_turn(trios, number):
            times[trio.name].append(trio.fail_over(PROBE))
    return times


def puts_report(connections: int, rates: Samples) -> str:
    """Return the median of each cluster, and the ratios with their 95 % intervals."""
    medians = ", ".join(f"{name} {median(each):.0f}" for name, each in rates.items())
    lines = [f"puts/s with {connections} connections: {medians}"]
    for above, below in _COMPARED:
        if below in rates:
            share = ratio(rates[above], rates[below])
            lines.append(f"  {above} / {below}: {share.value:.2f} x (95 %: {share.low:.2f} to {share.high:.2f})")
    return "\n".join(lines)


def fail_over_report(times: Samples) -> str:
    """Return the median and the spread of each cluster, and the differences of the medians."""
    lines = ["seconds from the kill of the leader to the next write:"]
    for name, each in times.items():
        low, middle, high = quantiles(each, method="inclusive")
        lines.append(f"  {name}: median {middle:.3f}, quartiles {low:.3f} and {high:.3f}, longest {max(each):.3f}")
    for above, below in _COMPARED:
        if below in times:
            lines.append(f"  {above} - {below}: {median(times[above]) - median(times[below]):+.3f}")
    return "\n".join(lines)


def problems(puts: Mapping[int, Samples], times: Samples) -> list[str]:
    """Return the gates that Paxos has missed. `puts` has the rates for each number of connections."""
    found = []
    for connections, rates in puts.items():
        share = ratio(rates["paxos"], rates["raft"]).value
        if share < GATE_PUTS:
            found.append(f"puts with {connections} connections: {share:.3f} x those of Raft, less than {GATE_PUTS} x")
    longer = median(times["paxos"]) - median(times["raft"])
    if longer > GATE_FAIL_OVER:
        found.append(f"fail-over: {longer:.3f} s longer than with Raft, more than {GATE_FAIL_OVER} s")
    return found


@click.command(help=__doc__)
@click.option(
    "--connections",
    multiple=True,
    default=CONNECTIONS,
    type=click.IntRange(1),
    show_default=True,
    help="Connections of wrk. Repeat the option for several numbers.",
)
@click.option("--rounds", default=6, type=click.IntRange(2), show_default=True, help="Runs for each number.")
@click.option("--seconds", default=2, type=click.IntRange(1), show_default=True, help="Length of one run.")
@click.option("--kills", default=15, type=click.IntRange(2), show_default=True, help="Killed leaders per cluster.")
@click.option(
    "--earlier",
    metavar="VERSION",
    help="Also measure Raft in this commit, checkout or folder with an installed package.",
)
@click.option(
    "--gate",
    is_flag=True,
    help="Exit with 1 if Paxos has less than 0.9 x the puts of Raft, or needs 0.2 s more for a fail-over.",
)
def main(*, connections: Sequence[int], rounds: int, seconds: int, kills: int, earlier: str | None, gate: bool) -> None:
    puts = {}
    with ExitStack() as stack:
        trios = start(stack, earlier)
        for count in connections:
            puts[count] = measure_puts(trios, count, rounds, seconds)
            click.echo(puts_report(count, puts[count]))
        times = measure_fail_overs(trios, kills)
        click.echo(fail_over_report(times))
    missed = problems(puts, times)
    click.echo("\n".join(f"missed: {each}" for each in missed) or "Paxos meets all gates.")
    sys.exit(bool(missed and gate))
