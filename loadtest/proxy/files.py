"""What serving a file costs: CPU time per request beside nginx with the same files.

Both servers run on one core, and wrk on the other. A round measures both, in turn, with each workload. The access log
is off. With --gate, the exit status is 1 if a ratio exceeds its limit. The limits are for an installed balancer.
"""

import re
import subprocess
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
from loadtest.harness.processes import (
    RunError,
    cpu_seconds,
    free_port,
    on_core,
    running,
    wait_listening,
)
from loadtest.harness.proxies import OURS
from loadtest.harness.statistics import Estimate, in_turn, mean, ratio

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


def measure(pid: int, port: int, path: str, folder: Path, seconds: float, *, field: str = "") -> float:
    """Return the CPU time per request in microseconds."""
    script = [] if path else ["-s", str(folder / "many.lua")]
    connections = FOR_LARGE_FILES if path.endswith(".bin") else CONNECTIONS
    argv = [
        *wrk_for(seconds, connections),
        *script,
        *(["-H", field] if field else []),
        f"http://127.0.0.1:{port}{path}",
    ]
    before = cpu_seconds(pid)
    with on_core(LOAD_CORE):
        told = subprocess.run(argv, capture_output=True, text=True, check=True, timeout=60 + seconds).stdout
    spent = cpu_seconds(pid) - before
    completed = re.search(r"(\d+) requests in", told)
    if completed is None or int(completed[1]) == 0 or "Non-2xx" in told or "Socket errors" in told:
        raise RunError(f"the run is invalid: {told}")
    return spent / int(completed[1]) * 1e6


def measured(
    commands: Mapping[str, Sequence[str]], workloads: Sequence[str], rounds: int, seconds: float
) -> dict[str, dict[str, list[float]]]:
    """Return the CPU times of each server of `commands` in each workload, one for each round."""
    results: dict[str, dict[str, list[float]]] = {workload: {name: [] for name in commands} for workload in workloads}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        folder.chmod(0o755)
        make_site(folder)
        servers = {name: stack.enter_context(server(name, folder, command)) for name, command in commands.items()}
        if any(not WORKLOADS[workload] for workload in workloads):
            for _, port in servers.values():
                warm_up(port)
        for number in range(rounds):
            for workload in workloads:
                for name in in_turn(list(servers), number):
                    results[workload][name].append(measure(*servers[name], WORKLOADS[workload], folder, seconds))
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
