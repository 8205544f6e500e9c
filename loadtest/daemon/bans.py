"""What lists of networks in files cost: 100,000 networks in one file, and a ban each second in another.

Two workers get 50 requests per second. A ban costs the CPU time of all processes, minus what they need for the same
time without bans. Callgrind counts the instructions of a request, for regular clients and for new ones behind a CDN.

Gates: no failed request, each ban applies within 5 s and costs under 50 ms, and a request needs at most 3 % more
instructions than with one network in the file.
"""

import json
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from ipaddress import IPv4Network
from pathlib import Path
from random import Random
from typing import Any

import click

from balancer.protocols.http1.ip_numbers import CLIENTS_REMEMBERED
from loadtest.harness.processes import (
    RunError,
    cpu_seconds,
    environment,
    free_port,
    reserved_port,
    running,
    wait_listening,
)
from loadtest.harness.source_copies import CHECKOUT, copy_source, python_of
from loadtest.proxy.instructions.command import per_request
from loadtest.proxy.instructions.counted_worker import counted_worker, require_valgrind
from loadtest.proxy.instructions.features import Feature, FeatureLoad
from loadtest.proxy.instructions.lockstep import Backends

NETWORKS, RATE, WITHIN = 100_000, 50, 5
BAN_GATE, REQUEST_GATE = 0.050, 1.03
_CLIENTS = {
    "addresses": Feature("regular clients"),
    "cdn": Feature("new clients", fields=[("x-forwarded-for", "10.{}.{}.1")]),
}


def _write_lists(folder: Path) -> None:
    """The networks lie in the upper halves of /24 networks, and the new clients between them."""
    rng = Random(1)
    starts = rng.sample(range(10 << 16, 100 << 16), NETWORKS)
    lines = [f"{IPv4Network((start << 8 | 128, rng.randint(25, 32)), strict=False)}\n" for start in starts]
    (folder / "many").write_text("".join(lines))
    (folder / "one").write_text(lines[0])
    (folder / "banned").write_text("192.0.2.1\n")


def _listener(port: int, file: str, clients: str) -> dict[str, Any]:
    proxies = ["127.0.0.0/8"] if clients == "cdn" else []
    return {"bind": f"127.0.0.1:{port}", "trusted_proxies": proxies, "deny": [{"file": file}, {"file": "banned"}]}


def _write_file(folder: Path, **keys: object) -> Path:
    own = {"runtime_dir": "run", "admin": {"bind": "127.0.0.1:0"}, "log": {"access": "off"}, "shutdown_delay": "0s"}
    path = folder / "balancer.yaml"
    path.write_text(json.dumps(own | keys))
    return path


def _expect(connection: HTTPConnection, client: str, status: int) -> None:
    connection.request("GET", "/", headers={"X-Forwarded-For": client})
    response = connection.getresponse()
    response.read()
    if response.status != status:
        raise RunError(f"{client} got {response.status} instead of {status}")


def _load(connection: HTTPConnection, seconds: int, banned: Path | None) -> None:
    began = time.monotonic()
    for second in range(seconds + WITHIN):
        if banned is not None and second < seconds:
            with banned.open("a") as file:
                file.write(f"198.51.100.{second}\n")
        if second >= WITHIN:
            _expect(connection, f"198.51.100.{second - WITHIN}", 200 if banned is None else 403)
        for number in range(1, RATE + 1):
            _expect(connection, f"10.0.0.{number}", 200)
            time.sleep(max(0, began + second + number / RATE - time.monotonic()))


def ban_seconds(python: str, folder: Path, bans: int) -> float:
    """Raises RunError if a request fails, or a ban comes too late."""
    port = free_port()
    listeners = {"web": _listener(port, "many", "cdn")}
    path = _write_file(folder, workers=2, listeners=listeners, routes=[{"respond": {"status": 200}}])
    argv = [python, "-P", "-m", "balancer", "run", str(path)]
    env = environment() | {"PYTHONPATH": str(folder / "source")}
    with running(argv, core=None, folder=folder, stdout=subprocess.DEVNULL, env=env) as daemon:
        wait_listening(port, daemon, folder, 60)
        spent = []
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            _load(connection, WITHIN, None)
            for banned in (None, folder / "banned"):
                before = cpu_seconds(daemon.pid)
                _load(connection, bans, banned)
                spent.append(cpu_seconds(daemon.pid) - before)
    return (spent[1] - spent[0]) / bans


def instructions(python: str, folder: Path) -> dict[tuple[str, str], float]:
    """By the file and the kind of clients."""
    with closing(Backends()) as backends, ExitStack() as stack:
        ports = {(file, kind): stack.enter_context(reserved_port()) for file in ("one", "many") for kind in _CLIENTS}
        listeners = {"-".join(key): _listener(port, *key) for key, port in ports.items()}
        pool = {"backends": [f"127.0.0.1:{port}" for port in backends.ports], "keepalive": {"max_requests": 10**9}}
        _write_file(folder, workers=1, listeners=listeners, routes=[{"pool": "app"}], pools={"app": pool})
        worker = stack.enter_context(counted_worker(python, folder / "source", folder, len(ports)))
        worker.isolate()
        worker.begin()
        counts = {}
        for (file, kind), port in ports.items():
            with closing(FeatureLoad(_CLIENTS[kind], port, backends, worker.pid)) as load:
                load.run(CLIENTS_REMEMBERED)  # so that no load profits from the addresses of the previous one
                counts[file, kind] = per_request(kind, load.run, worker)
        return counts


@click.command(help=__doc__)
@click.option("--bans", type=click.IntRange(1, 250), default=30, show_default=True)
@click.option("--balancer", metavar="VERSION", default=str(CHECKOUT), help="A commit, a checkout or VENV/bin/balancer.")
@click.option("--interpreted", is_flag=True, help="Do not compile the data path. This saves minutes.")
def main(*, bans: int, balancer: str, interpreted: bool) -> None:
    require_valgrind()
    with tempfile.TemporaryDirectory(prefix="loadtest-") as name:
        folder = Path(name)
        copy_source(balancer, folder / "source", interpreted=interpreted)
        _write_lists(folder)
        seconds = ban_seconds(python_of(balancer), folder, bans)
        click.echo(f"a ban: {seconds * 1000:.1f} ms; all {bans} applied in time, and no request failed")
        counts = instructions(python_of(balancer), folder)
    ratios = {kind: counts["many", kind] / counts["one", kind] for kind in _CLIENTS}
    for kind, ratio in ratios.items():
        click.echo(f"{_CLIENTS[kind].what}: {counts['many', kind]:,.0f} instructions, {ratio:.4f} times one network")
    if seconds >= BAN_GATE or max(ratios.values()) > REQUEST_GATE:
        sys.exit(1)
