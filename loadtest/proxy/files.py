"""What serving a file costs: CPU time per request beside nginx with the same files.

Both servers run on one core, and wrk on the other. In each round they take turns in short slices. The access log
is off. With --gate, the exit status is 1 if a ratio exceeds its limit. The limits are for an installed balancer.
"""

import re
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from random import Random
from urllib.request import ProxyHandler, build_opener

import click

from loadtest.harness.builds import balancer_option
from loadtest.harness.load import wrk_for
from loadtest.harness.paused_clients import WRK_SECONDS, WRK_TIMEOUT, Client, Schedule, run_clients
from loadtest.harness.processes import (
    RunError,
    free_port,
    on_core,
    running,
    wait_listening,
)
from loadtest.harness.proxies import OURS
from loadtest.harness.statistics import Estimate, mean, ratio

GATES = {"cached, 10 KB": 1.0, "not cached, 10 KB": 2.0, "large, 2 MB": 2.0}
SERVER_CORE, LOAD_CORE = 0, 1
CONNECTIONS = 64
FOR_LARGE_FILES = 4  # with more connections, a short run would complete few requests
MANY = 20_000  # more files than the balancer keeps in memory
NGINX = """
daemon off;
worker_processes 1;
user root;
pid {folder}/nginx.pid;
events {{ worker_connections 1024; }}
http {{
  include /etc/nginx/mime.types;
  sendfile on;
  tcp_nopush on;
  access_log off;
  keepalive_requests 100000000;
  server {{ listen 127.0.0.1:{port}; root {folder}/site; }}
}}
"""
BALANCER = """
workers: 1
runtime_dir: {folder}/run{port}
admin: {{bind: "127.0.0.1:{admin}"}}
log: {{access: "off"}}
listeners: {{web: {{bind: "127.0.0.1:{port}", limits: {{max_requests_per_connection: 100000000}}}}}}
routes: [{{name: files, files: {{root: {folder}/site, sendfile: true}}}}]
"""
# Asks for another file in each request.
ONE_OF_MANY = """
local number = 0
request = function()
  number = (number + 7919) % {many}
  return wrk.format("GET", "/many/" .. number % 100 .. "/" .. number .. ".html")
end
"""
WORKLOADS = {
    "cached, 10 KB": "/10k.html",
    "cached, 300 KB": "/300k.js",
    "not cached, 10 KB": "",
    "large, 2 MB": "/2m.bin",
}
PUBLISHED = ("cached, 10 KB", "not cached, 10 KB", "large, 2 MB")


def make_site(folder: Path) -> None:
    """Write the files."""
    site = folder / "site"
    rng = Random(1)
    content = rng.randbytes(10 * 1024)
    for number in range(MANY):
        path = site / "many" / str(number % 100) / f"{number}.html"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    (site / "10k.html").write_bytes(content)
    (site / "300k.js").write_bytes(rng.randbytes(300 * 1024))
    (site / "2m.bin").write_bytes(rng.randbytes(2 * 1024 * 1024))
    (folder / "many.lua").write_text(ONE_OF_MANY.format(many=MANY))


@contextmanager
def server(name: str, folder: Path, command: Sequence[str]) -> Iterator[tuple[int, int]]:
    """Start nginx, or a balancer under any other name. Yields its process id and port."""
    port = free_port()
    if name == "nginx":
        (folder / "nginx.conf").write_text(NGINX.format(folder=folder, port=port))
        argv = [*command, "-c", str(folder / "nginx.conf"), "-e", str(folder / "nginx.log")]
    else:
        (folder / f"{name}.yaml").write_text(BALANCER.format(folder=folder, port=port, admin=free_port()))
        argv = [*command, "run", str(folder / f"{name}.yaml")]
    with running(argv, core=SERVER_CORE, folder=folder, stdout=folder / "out") as process:
        wait_listening(port, process, folder, 60.0)
        fetch(port, "/10k.html")  # the balancer listens before its worker is ready
        yield process.pid, port


def fetch(port: int, path: str) -> None:
    with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}{path}", timeout=60) as response:
        response.read()


def warm_up(port: int) -> None:
    """Ask once for each of the many files. The first read writes an access time, and the kernel learns which
    precompressed copies do not exist. A short run would measure little else.
    """
    with ExitStack() as stack:
        clients = [stack.enter_context(closing(HTTPConnection("127.0.0.1", port, timeout=60))) for _ in range(100)]
        for first in range(0, MANY, len(clients)):
            for folder, client in enumerate(clients):
                client.request("GET", f"/many/{folder}/{first + folder}.html")
            for client in clients:
                client.getresponse().read()


def completed_requests(printed: str) -> int:
    """Read the report of wrk. Raises RunError if a request failed, or if there was none."""
    completed = re.search(r"(\d+) requests in", printed)
    if completed is None or int(completed[1]) == 0 or "Non-2xx" in printed or "Socket errors" in printed:
        raise RunError(f"the run is invalid: {printed}")
    return int(completed[1])


def measure(
    servers: Mapping[str, tuple[int, int]], path: str, rounds: int, seconds: float, options: Sequence[str] = ()
) -> dict[str, list[float]]:
    """Return the microseconds per request in each round. A server is its process id and port. Raises RunError."""
    connections = FOR_LARGE_FILES if path.endswith(".bin") else CONNECTIONS
    argv = [*wrk_for(WRK_SECONDS, connections), *WRK_TIMEOUT, *options]
    clients = [Client(argv=[*argv, f"http://127.0.0.1:{port}{path}"], server=pid) for pid, port in servers.values()]
    with on_core(LOAD_CORE):
        outcomes = dict(zip(servers, run_clients(clients, Schedule(rounds, seconds)), strict=True))
    for name, outcome in outcomes.items():
        completed = completed_requests(outcome.printed)
        if outcome.void:
            raise RunError(f"the run of {name} is invalid: {outcome.void}")
        if outcome.counted > completed + connections:
            raise RunError(f"{name} answered only {completed} of {outcome.counted} requests")
    return {name: [cost.microseconds for cost in outcome.costs] for name, outcome in outcomes.items()}


def measured(
    commands: Mapping[str, Sequence[str]], workloads: Sequence[str], rounds: int, seconds: float
) -> dict[str, dict[str, list[float]]]:
    """Return the CPU times of each server of `commands` in each workload, one for each round."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        folder.chmod(0o755)
        make_site(folder)
        servers = {name: stack.enter_context(server(name, folder, command)) for name, command in commands.items()}
        if any(not WORKLOADS[workload] for workload in workloads):
            for _, port in servers.values():
                warm_up(port)
        results = {}
        for workload in workloads:
            path = WORKLOADS[workload]
            script = [] if path else ["-s", str(folder / "many.lua")]
            results[workload] = measure(servers, path, rounds, seconds, script)
        return results


@click.command(help=__doc__)
@click.option("--rounds", default=5, type=click.IntRange(1), show_default=True, help="Runs of each case.")
@click.option("--seconds", default=2, type=click.IntRange(1), show_default=True, help="Length of a run.")
@click.option("--gate", is_flag=True, help="Exit with 1 if a limit is exceeded.")
@balancer_option
def main(rounds: int, seconds: int, gate: bool, balancer: tuple[str, ...]) -> None:
    costs = measured({OURS: balancer, "nginx": ("nginx",)}, list(WORKLOADS), rounds, seconds)
    results = {workload: (row[OURS], row["nginx"]) for workload, row in costs.items()}
    print(f"CPU time per request in microseconds, {rounds} rounds of {seconds} s")
    print(f"{'file':20}{'balancer':>10}{'nginx':>10}   ratio [95 % interval]")
    for workload, (ours, theirs) in results.items():
        print(f"{workload:20}{mean(ours).value:10.1f}{mean(theirs).value:10.1f}   {shown(ratio(ours, theirs))}")
    missed = [workload for workload, limit in GATES.items() if gate and ratio(*results[workload]).value > limit]
    for workload in missed:
        print(f"missed: {workload!r} costs more than {GATES[workload]} times what it costs nginx")
    sys.exit(1 if missed else 0)


def shown(estimate: Estimate) -> str:
    """The ratio as text."""
    return f"{estimate.value:.2f} [{estimate.low:.2f} - {estimate.high:.2f}]"
