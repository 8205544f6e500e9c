"""The command: checks the programs, installs the balancer, measures the parts, and writes the page.

Each part runs in its own process and stores its record when it ends. So a part that fails loses no other part, and the
real-time priority of one part does not reach the next one.
"""

import multiprocessing
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path

import click
import msgspec

from loadtest.benchmarks.limits import GATED, rulings
from loadtest.benchmarks.page import PROJECT, RESULTS, published_files, read_records
from loadtest.benchmarks.parts import PARTS, Order
from loadtest.benchmarks.records import Record, Samples, write_record
from loadtest.cluster import zookeeper
from loadtest.harness import report
from loadtest.harness.builds import command_words
from loadtest.harness.processes import RunError, core_busy_seconds, environment
from loadtest.harness.sites import build_at, running_site
from tests.support.daemons.releases import BASELINE_VERSION

_INSTALL_SECONDS = 150
_LOOK_SECONDS = 2.0  # at the load of the machine
_FIRST_LEAST_TIME = (1, 31)  # the free nginx has this strategy since then
_WITH_NEWER_PEERS = ("usual", "cpu", "udp", "uneven", "retries", "overload")
_VERSION_OPTIONS = {"nginx": "-v", "haproxy": "-v", "zookeeper": "version"}
_TOOLS = ("wrk", "h2load", "gcc", "openssl", "nginx")


def _path_of(program: str) -> str:
    found = shutil.which(zookeeper.PROGRAM if program == "zookeeper" else program, path=environment()["PATH"])
    if found is None:
        raise RunError(f"{program} is not installed; loadtest/README.md lists what the benchmarks need")
    return os.path.abspath(found)


def _version_of(peer: str, path: str) -> str:
    line = report.first_line(path, _VERSION_OPTIONS.get(peer, "--version"))
    found = re.search(r"\d+\.\d+\.\d+", line if peer == "caddy" else line.lower().partition("version")[2])
    if found is None:
        raise RunError(f"{path} does not print the version of {peer}, but {line!r}")
    return found[0]


def _programs(names: Sequence[str], newer: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Part -> peer -> its path. Finds what is missing before the first part has spent its minutes."""
    for tool in _TOOLS:
        _path_of(tool)
    if "features" in names:
        _path_of("valgrind")
    named = dict.fromkeys(_WITH_NEWER_PEERS, newer)
    named["http3"] = {"caddy": newer["caddy"], "nginx": newer["nginx_http3"] or newer["nginx"]}
    named["busy"] = named["slow"] = {"gunicorn": newer["gunicorn"]}
    programs = {
        name: {peer: _path_of(named.get(name, {}).get(peer, peer)) for peer in PARTS[name].peers} for name in names
    }
    if "http3" in programs:
        nginx = programs["http3"]["nginx"]
        if b"http_v3_module" not in subprocess.run([nginx, "-V"], capture_output=True, check=False).stderr:
            raise RunError(f"{nginx} has no HTTP/3; name another build with --nginx-http3")
        if find_spec("pycurl") is None:
            raise RunError("the part http3 needs pycurl: pip install -e '.[dev,ci]'")
    if "uneven" in programs:
        version = _version_of("nginx", programs["uneven"]["nginx"])
        if tuple(map(int, version.split("."))) < _FIRST_LEAST_TIME:
            raise RunError(f"the part uneven needs nginx 1.31 or newer, not {version}; name it with --nginx")
    return programs


def _install(folder: Path) -> tuple[str, ...]:
    """Install the checkout as a user does, which compiles it. Returns its command."""
    click.echo("installing the balancer")
    for argv in ([sys.executable, "-m", "venv", folder], [folder / "bin/pip", "install", "-q", PROJECT]):
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RunError(f"the balancer was not installed: {done.stderr.strip()}")
    return (str(folder / "bin/balancer"),)


def _circumstances(balancer: tuple[str, ...], quick: bool) -> Record:
    """A record with what all parts have in common."""
    host = report.machine()
    with running_site(balancer) as site:
        build = build_at(site)
    if "(compiled)" not in build.balancer and not quick:
        raise RunError(f"{build.balancer} is not what users install; leave out --balancer, or name an installation")
    return Record(
        time="",
        commit=str(host["commit"]),
        machine=f"{host['cores']} cores of an {host['cpu']}, Linux {host['kernel']}",
        balancer=build.balancer.partition("version ")[2],
        python=build.python,
        peers={},
        rounds=0,
        other_load=0.0,
        samples=Samples(),
    )


def _busy_cores() -> float:
    cores = os.sched_getaffinity(0)
    before = sum(map(core_busy_seconds, cores))
    time.sleep(_LOOK_SECONDS)
    return (sum(map(core_busy_seconds, cores)) - before) / _LOOK_SECONDS


def _measure(name: str, order: Order, common: Record, results: Path) -> None:
    """The process of a part."""
    os.setpgid(0, 0)  # the command passes Ctrl-C on; a second signal would interrupt the cleanup
    try:
        peers = {peer: _version_of(peer, path) for peer, path in order.programs.items()}
        began, before = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), _busy_cores()
        samples = PARTS[name].measure(order)
        load = round((before + _busy_cores()) / 2, 2)
    except (RunError, click.ClickException) as why:
        sys.exit(f"{name}: {why}")
    except KeyboardInterrupt:
        sys.exit(1)
    record = replace(common, time=began, peers=peers, rounds=order.rounds, other_load=load, samples=samples)
    if order.earlier:
        record = replace(record, earlier=report.first_line(*order.earlier, "--version").partition("version ")[2])
    write_record(record, results / f"{name}.json")


def _succeeds(name: str, order: Order, common: Record, results: Path) -> bool:
    click.echo(f"{name} begins")
    began = time.monotonic()
    process = multiprocessing.get_context("fork").Process(target=_measure, args=(name, order, common, results))
    process.start()
    try:
        process.join()
    finally:
        process.terminate()
        process.join()
    click.echo(f"{name} {'failed' if process.exitcode else 'ended'} after {(time.monotonic() - began) / 60:.1f} min")
    return process.exitcode == 0


def _print_times(rounds: Mapping[str, int], installs: bool) -> None:
    seconds = {"installation": _INSTALL_SECONDS} if installs else {}
    seconds |= {name: PARTS[name].fixed_seconds + count * PARTS[name].round_seconds for name, count in rounds.items()}
    click.echo("Expected minutes on two quiet cores:")
    for name, value in (*seconds.items(), ("all", sum(seconds.values()))):
        click.echo(f"  {name:14}{value / 60:5.1f}{f'  rounds: {rounds[name]}' if name in rounds else ''}")


def _measure_parts(
    rounds: Mapping[str, int], balancer: str | None, newer: Mapping[str, str], results: Path, *, quick: bool
) -> list[str]:
    """Measure each part in `rounds`. Returns those that failed."""
    programs = _programs(list(rounds), newer)
    if not quick:
        _print_times(rounds, installs=balancer is None)
    with tempfile.TemporaryDirectory(prefix="benchmarks-") as folder:
        command = command_words(balancer) if balancer else _install(Path(folder))
        common = _circumstances(command, quick)
        other = command_words(newer["other_python"]) if newer["other_python"] else ()
        earlier = command_words(newer["earlier"]) if newer["earlier"] else ()
        orders = {
            name: Order(command, programs[name], count, quick, other, earlier if name in GATED else ())
            for name, count in rounds.items()
        }
        return [name for name, order in orders.items() if not _succeeds(name, order, common, results)]


@click.command()
@click.option("--part", "names", multiple=True, type=click.Choice(list(PARTS)), help="Only this part. Can be repeated.")
@click.option("--rounds", type=click.IntRange(min=1), help="Rounds of each part, in place of its default.")
@click.option("--stored", is_flag=True, help="Measure nothing, and write the page from the stored results.")
@click.option("--quick", is_flag=True, help="Show that all works: one round of few rows, into a temporary folder.")
@click.option("--gates", is_flag=True, help="Exit with 1 if a figure is worse than in the baseline.")
@click.option("--balancer", metavar="COMMAND", help="Measure VENV/bin/balancer, and not a new installation.")
@click.option("--earlier", default="", metavar="COMMAND", help="For the gates: VENV/bin/balancer of the baseline.")
@click.option("--other-python", default="", metavar="COMMAND", help="For usual: VENV/bin/balancer of another Python.")
@click.option(
    "--nginx",
    default="nginx",
    envvar="LOADTEST_NGINX",
    show_envvar=True,
    help="For usual, cpu, udp, uneven, retries, overload.",
)
@click.option(
    "--haproxy",
    default="haproxy",
    envvar="LOADTEST_HAPROXY",
    show_envvar=True,
    help="For usual, cpu, uneven, retries, overload.",
)
@click.option(
    "--envoy", default="envoy", envvar="LOADTEST_ENVOY", show_envvar=True, help="For uneven, retries, overload."
)
@click.option("--gunicorn", default="gunicorn", envvar="LOADTEST_GUNICORN", show_envvar=True, help="For busy and slow.")
@click.option("--caddy", default="caddy", envvar="LOADTEST_CADDY", show_envvar=True, help="For http3.")
@click.option(
    "--nginx-http3", default="", envvar="LOADTEST_NGINX_HTTP3", show_envvar=True, help="For http3, if --nginx lacks it."
)
def main(
    *,
    names: Sequence[str],
    rounds: int | None,
    stored: bool,
    quick: bool,
    gates: bool,
    balancer: str | None,
    **newer: str,
) -> None:
    """Measure all published figures. Write docs/benchmarks.md, its plots, and the headlines of README.md."""
    if stored and (names or rounds or quick):
        raise click.UsageError("--stored measures nothing; leave out --part, --rounds and --quick")
    if gates and not stored and not newer["earlier"]:
        raise click.UsageError(f"the gates compare two versions in one run; name {BASELINE_VERSION} with --earlier")
    target, results, failed = PROJECT, RESULTS, []
    if quick:
        target = Path(tempfile.mkdtemp(prefix="benchmarks-quick-"))
        results = shutil.copytree(RESULTS, target / RESULTS.relative_to(PROJECT))
    try:
        if not stored:
            counts = {name: rounds or (1 if quick else PARTS[name].rounds) for name in names or PARTS}
            failed = _measure_parts(counts, balancer, newer, results, quick=quick)
        for name, text in published_files(results).items():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            (target / name).write_text(text, encoding="utf-8")
            click.echo(f"wrote {target / name}")
    except (RunError, OSError, msgspec.DecodeError) as why:
        raise click.ClickException(str(why)) from why
    except KeyboardInterrupt:
        raise click.Abort from None
    if failed:
        again = " ".join(f"--part {name}" for name in failed)
        raise click.ClickException(f"the page has the earlier results of the parts that failed; repeat with {again}")
    if gates:
        found = list(rulings(read_records(results), BASELINE_VERSION))
        click.echo(f"Ratios to {BASELINE_VERSION}, with their 95 % intervals:")
        click.echo("\n".join(line for _, line in found))
        sys.exit(0 if all(met for met, _ in found) else 1)
