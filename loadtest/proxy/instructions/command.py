"""Counts the instructions that a worker executes per request, and compares two versions.

The count is callgrind's, so it does not depend on the load of the machine. loadtest/README.md describes the method.
"""

import json
import shutil
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import click
from rich.console import Console
from rich.table import Table

from loadtest.harness.certificate import make_certificate
from loadtest.harness.processes import RunError, reserved_port
from loadtest.harness.source_copies import CHECKOUT, copy_source, python_of
from loadtest.proxy.instructions.counted_worker import (
    CountedWorker,
    counted_worker,
    has_key,
    require_valgrind,
    write_configuration,
)
from loadtest.proxy.instructions.features import BARE, DAEMONS, FEATURES, NEWEST_KEYS, FeatureLoad, configuration
from loadtest.proxy.instructions.http2_lockstep import Http2Load
from loadtest.proxy.instructions.lockstep import GATE, SCENARIOS, Backends, ConnectingLoad, Load, Scenario
from tests.support.logins.provider import Provider

_FIRST = 100  # requests before the count begins
# The requests of a warm-up, because callgrind's own start changes the first ones, and of two counted loads.
_LOADS, _FEATURE_LOADS = (300, 200, 1200), (80, 80, 400)
_TITLES = {name: each.what for table in (SCENARIOS, FEATURES) for name, each in table.items()}

type Counts = Mapping[str, float]  # instructions per request, by scenario


def count(version: str, names: Sequence[str], folder: Path, *, interpreted: bool = False) -> Counts:
    """The instructions per request of a version: a checkout's path, a commit or an installed program. `folder` is made
    for its files. Scenarios that the version cannot run are left out.
    """
    require_valgrind()
    folder.mkdir()
    python, source = python_of(version), folder / "source"
    copy_source(version, source, interpreted=interpreted)
    counts: dict[str, float] = {}
    for traced, place in ((False, folder), (True, folder / "traced")):  # tracing applies to a whole daemon
        if chosen := [name for name in names if name in SCENARIOS and SCENARIOS[name].traced == traced]:
            place.mkdir(exist_ok=True)
            counts |= _count_in_daemon(python, source, chosen, place, traced=traced)
    for features in DAEMONS:
        chosen = [name for name in names if name in features]
        if chosen and all(has_key(source, key) for key in NEWEST_KEYS):
            counts |= _count_features(python, source, features, chosen, folder / features[0])
    return {name: counts[name] for name in names if name in counts}


def count_for_comparison(version: str, names: Sequence[str], folder: Path, *, interpreted: bool) -> Counts:
    """Like `count`, but traced scenarios get the count of `get`. So the ratio shows what tracing costs."""
    compared = {name: "get" if name in SCENARIOS and SCENARIOS[name].traced else name for name in names}
    counts = count(version, list(dict.fromkeys(compared.values())), folder, interpreted=interpreted)
    return {name: counts[other] for name, other in compared.items() if other in counts}


def _count_in_daemon(python: str, source: Path, names: Sequence[str], folder: Path, *, traced: bool) -> Counts:
    backends = Backends()
    try:
        certificate = make_certificate(folder)
        ports = write_configuration(source, folder, backends.ports, certificate, traced=traced)
        with counted_worker(python, source, folder, len(ports)) as worker:
            worker.isolate()
            loads = {
                name: _load(scenario, ports[scenario.listener], worker, backends)
                for name, scenario in SCENARIOS.items()
                if (not scenario.streams or "http2" in ports) and (traced or not scenario.traced)
            }
            for load in loads.values():  # all of them, so that a figure does not depend on which others are chosen
                load.run(_FIRST)
            worker.begin()
            counts = {name: per_request(name, loads[name].run, worker) for name in names if name in loads}
            for load in loads.values():
                load.close()
            return counts
    finally:
        backends.close()


def _count_features(python: str, source: Path, features: Sequence[str], names: Sequence[str], folder: Path) -> Counts:
    folder.mkdir()
    with closing(Backends()) as backends, closing(Provider()) as provider, ExitStack() as stack:
        ports = {name: stack.enter_context(reserved_port()) for name in features}
        settings = configuration(ports, backends.ports, make_certificate(folder), provider.oidc(), folder)
        (folder / "balancer.yaml").write_text(json.dumps(settings, indent=1), encoding="utf-8")
        worker = stack.enter_context(counted_worker(python, source, folder, len(ports)))
        loads = {
            name: stack.enter_context(closing(FeatureLoad(FEATURES[name], ports[name], backends, worker.pid)))
            for name in features
        }
        if "oidc" in loads:
            loads["oidc"].log_in()
        worker.isolate()
        for load in loads.values():
            load.run(_FIRST)
        worker.begin()
        return {name: per_request(name, loads[name].run, worker) for name in names}


def _load(
    scenario: Scenario, port: int, worker: CountedWorker, backends: Backends
) -> Load | ConnectingLoad | Http2Load:
    if scenario.connects:
        return ConnectingLoad(scenario, port, backends)
    return Http2Load(scenario, port, backends, worker.pid) if scenario.streams else Load(scenario, port, backends)


def per_request(name: str, run: Callable[[int], None], worker: CountedWorker) -> float:
    """The difference of two loads: what a count itself costs is in both."""
    warm_up, few, many = _FEATURE_LOADS if name in FEATURES else _LOADS
    run(warm_up)
    worker.take()
    run(few)
    of_few = worker.take()
    run(many)
    return (worker.take(keep_as=f"{name}.callgrind") - of_few) / (many - few)


def unmet(counts: Counts, base: Counts) -> list[str]:
    """The scenarios that cost more than their gate times what they cost in `base`."""
    gates = {name: scenario.gate for name, scenario in SCENARIOS.items()}
    return [name for name in counts if name in base and counts[name] > gates.get(name, GATE) * base[name]]


def print_counts(console: Console, counts: Counts, against: str | None, base: Counts) -> None:
    """One row per scenario; with `against` also its count in `base` and the ratio."""
    table = Table(title="Instructions of a worker per request", title_justify="left")
    table.add_column("scenario")
    table.add_column("what")
    for name in ("this version", "above bare", *((against, "ratio") if against else ())):
        table.add_column(name, justify="right")
    for name, value in counts.items():
        compared = [f"{base[name]:,.0f}", f"{value / base[name]:.4f}"] if name in base else []
        added = f"{value - counts[BARE]:+,.0f}" if name in FEATURES and BARE in counts else ""
        table.add_row(name, _TITLES[name], f"{value:,.0f}", added, *compared)
    console.print(table)


def _chosen(_context: click.Context, _parameter: click.Parameter, text: str | None) -> list[str]:
    if text == "features":
        return list(FEATURES)
    names = list(_TITLES) if text is None else [name.strip() for name in text.split(",")]
    for name in names:
        if name not in _TITLES:
            raise click.BadParameter(f"{name!r} is not one of {', '.join(_TITLES)}")
    return names


@click.command(help=__doc__)
@click.option(
    "--scenario",
    "names",
    callback=_chosen,
    help=f"Only these, comma-separated: {', '.join(_TITLES)}. `features` means all from `bare` on.",
)
@click.option("--balancer", metavar="VERSION", default=str(CHECKOUT), help="Count this version, and not the checkout.")
@click.option("--against", metavar="VERSION", help="Also count a commit, a checkout or VENV/bin/balancer.")
@click.option("--gates", is_flag=True, help="Exit 1 above 1.01 (traced: 1.02, limited: 1.03); needs --against.")
@click.option(
    "--profiles", type=click.Path(path_type=Path, file_okay=False), help="Keep callgrind's files in this new folder."
)
@click.option("--interpreted", is_flag=True, help="Do not compile the data path. This saves minutes.")
def main(
    *, names: list[str], balancer: str, against: str | None, gates: bool, profiles: Path | None, interpreted: bool
) -> None:
    if gates and against is None:
        raise click.UsageError("--gates compares two versions: add --against VERSION")
    if profiles is not None and profiles.exists():
        raise click.UsageError(f"{profiles} exists: name a new folder")
    console = Console(width=None if sys.stdout.isatty() else 150)
    folder = Path(tempfile.mkdtemp(prefix="loadtest-"))
    try:
        with console.status("counting"):
            counts = count(balancer, names, folder / "this", interpreted=interpreted)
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
