"""Counts the instructions that a worker executes per request, and compares two versions.

The count is callgrind's, so it does not depend on the load of the machine. loadtest/README.md describes the method.
"""

import shutil
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import click
from rich.console import Console
from rich.table import Table

from loadtest.harness.certificate import make_certificate
from loadtest.harness.processes import RunError
from loadtest.harness.source_copies import CHECKOUT, copy_source
from loadtest.proxy.instructions.counted_worker import CountedWorker, counted_worker, require_valgrind
from loadtest.proxy.instructions.http2_lockstep import Http2Load
from loadtest.proxy.instructions.lockstep import SCENARIOS, Backends, ConnectingLoad, Load, Scenario

_FIRST, _WARM_UP = 100, 300  # requests before the count begins, and with it: callgrind's own start changes the first
_FEW, _MANY = 200, 1200

Counts = Mapping[str, float]  # instructions per request, by scenario


def count(version: str, names: Sequence[str], folder: Path, *, interpreted: bool = False) -> Counts:
    """The instructions per request of a version, a checkout's path or a commit. `folder` is made for its files. The
    scenarios of HTTP/2 are left out for a version without it.
    """
    require_valgrind()
    folder.mkdir()
    copy_source(version, folder / "source", interpreted=interpreted)
    counts: dict[str, float] = {}
    for traced, place in ((False, folder), (True, folder / "traced")):  # tracing applies to a whole daemon
        if chosen := [name for name in names if SCENARIOS[name].traced == traced]:
            place.mkdir(exist_ok=True)
            counts |= _count_in_daemon(folder / "source", chosen, place, traced=traced)
    return counts


def count_for_comparison(version: str, names: Sequence[str], folder: Path, *, interpreted: bool) -> Counts:
    """Like `count`, but traced scenarios get the count of `get`. So the ratio shows what tracing costs."""
    compared = {name: "get" if SCENARIOS[name].traced else name for name in names}
    counts = count(version, list(dict.fromkeys(compared.values())), folder, interpreted=interpreted)
    return {name: counts[other] for name, other in compared.items() if other in counts}


def _count_in_daemon(source: Path, names: Sequence[str], folder: Path, *, traced: bool) -> Counts:
    backends = Backends()
    try:
        certificate = make_certificate(folder)
        with counted_worker(source, folder, backends.ports, certificate, traced=traced) as worker:
            loads = {
                name: _load(scenario, worker, backends)
                for name, scenario in SCENARIOS.items()
                if (not scenario.streams or "http2" in worker.ports) and (traced or not scenario.traced)
            }
            for load in loads.values():  # all of them, so that a figure does not depend on which others are chosen
                load.run(_FIRST)
            worker.begin()
            counts = {name: _per_request(loads[name].run, worker.take) for name in names if name in loads}
            for load in loads.values():
                load.close()
            return counts
    finally:
        backends.close()


def _load(scenario: Scenario, worker: CountedWorker, backends: Backends) -> Load | ConnectingLoad | Http2Load:
    port = worker.ports[scenario.listener]
    if scenario.connects:
        return ConnectingLoad(scenario, port, backends)
    return Http2Load(scenario, port, backends, worker.pid) if scenario.streams else Load(scenario, port, backends)


def _per_request(run: Callable[[int], None], take: Callable[[], int]) -> float:
    """The difference of two loads: what a count itself costs is in both."""
    run(_WARM_UP)
    take()
    run(_FEW)
    few = take()
    run(_MANY)
    return (take() - few) / (_MANY - _FEW)


def unmet(counts: Counts, base: Counts) -> list[str]:
    """The scenarios that cost more than their gate times what they cost in `base`."""
    return [name for name in counts if name in base and counts[name] > SCENARIOS[name].gate * base[name]]


def print_counts(console: Console, counts: Counts, against: str | None, base: Counts) -> None:
    """One row per scenario; with `against` also its count in `base` and the ratio."""
    table = Table(title="Instructions of a worker per request", title_justify="left")
    table.add_column("scenario")
    table.add_column("what")
    for name in ("this checkout", *((against, "ratio") if against else ())):
        table.add_column(name, justify="right")
    for name, value in counts.items():
        compared = [f"{base[name]:,.0f}", f"{value / base[name]:.4f}"] if name in base else []
        table.add_row(name, SCENARIOS[name].what, f"{value:,.0f}", *compared)
    console.print(table)


def _chosen(_context: click.Context, _parameter: click.Parameter, text: str | None) -> list[str]:
    names = list(SCENARIOS) if text is None else [name.strip() for name in text.split(",")]
    for name in names:
        if name not in SCENARIOS:
            raise click.BadParameter(f"{name!r} is not one of {', '.join(SCENARIOS)}")
    return names


@click.command(help=__doc__)
@click.option("--scenario", "names", callback=_chosen, help=f"Only these, comma-separated: {', '.join(SCENARIOS)}.")
@click.option("--against", metavar="VERSION", help="Count this version, too: a commit, or the path of a checkout.")
@click.option("--gates", is_flag=True, help="Exit 1 above 1.01 (traced: 1.02, limited: 1.03); needs --against.")
@click.option(
    "--profiles", type=click.Path(path_type=Path, file_okay=False), help="Keep callgrind's files in this new folder."
)
@click.option("--interpreted", is_flag=True, help="Do not compile the data path. This saves minutes.")
def main(names: list[str], against: str | None, gates: bool, profiles: Path | None, interpreted: bool) -> None:
    if gates and against is None:
        raise click.UsageError("--gates compares two versions: add --against VERSION")
    if profiles is not None and profiles.exists():
        raise click.UsageError(f"{profiles} exists: name a new folder")
    console = Console(width=None if sys.stdout.isatty() else 150)
    folder = Path(tempfile.mkdtemp(prefix="loadtest-"))
    try:
        with console.status("counting"):
            counts = count(str(CHECKOUT), names, folder / "this", interpreted=interpreted)
            base = count_for_comparison(against, names, folder / "base", interpreted=interpreted) if against else {}
        print_counts(console, counts, against, base)
        if profiles is not None:
            shutil.copytree(folder, profiles, ignore=shutil.ignore_patterns("source", "run", "vgdb*"))
    except RunError as why:
        raise click.ClickException(str(why)) from why
    except KeyboardInterrupt:
        raise click.Abort from None
    finally:
        shutil.rmtree(folder)
    if gates and unmet(counts, base):
        sys.exit(1)
