"""What serving a file costs: CPU time per request beside nginx with the same files.

Both servers run on one core, and wrk on the other. A round measures both, in turn, with each workload. The access log
is off. With --gate, the exit status is 1 if a cached file of 10 KB costs more than 1.5 times what it costs nginx.
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random

import click

from loadtest.harness.builds import CHECKOUT
from loadtest.harness.processes import (
    RunError,
    cpu_seconds,
    free_port,
    on_core,
    running,
    wait_listening,
)
from loadtest.harness.statistics import Estimate, mean, ratio

GATE = 1.5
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
runtime_dir: {folder}/run
admin: {{bind: "127.0.0.1:{admin}"}}
log: {{access: "off"}}
listeners: {{web: {{bind: "127.0.0.1:{port}", limits: {{max_requests_per_connection: 100000000}}}}}}
routes: [{{name: files, files: {folder}/site}}]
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
    """Start nginx or the balancer. Yields its process id and port."""
    port = free_port()
    if name == "nginx":
        (folder / "nginx.conf").write_text(NGINX.format(folder=folder, port=port))
        argv = ["nginx", "-c", str(folder / "nginx.conf"), "-e", str(folder / "nginx.log")]
    else:
        (folder / "balancer.yaml").write_text(BALANCER.format(folder=folder, port=port, admin=free_port()))
        argv = [*command, "run", str(folder / "balancer.yaml")]
    with running(argv, core=SERVER_CORE, folder=folder, stdout=folder / "out") as process:
        wait_listening(port, process, folder, 60.0)
        yield process.pid, port


def measure(pid: int, port: int, path: str, folder: Path, seconds: float) -> float:
    """Return the CPU time per request in microseconds."""
    script = [] if path else ["-s", str(folder / "many.lua")]
    connections = FOR_LARGE_FILES if path.endswith(".bin") else CONNECTIONS
    argv = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", *script, f"http://127.0.0.1:{port}{path}"]
    before = cpu_seconds(pid)
    with on_core(LOAD_CORE):
        told = subprocess.run(argv, capture_output=True, text=True, check=True, timeout=60 + seconds).stdout
    spent = cpu_seconds(pid) - before
    completed = re.search(r"(\d+) requests in", told)
    if completed is None or int(completed[1]) == 0 or "Non-2xx" in told or "Socket errors" in told:
        raise RunError(f"the run is invalid: {told}")
    return spent / int(completed[1]) * 1e6


def measured(
    command: Sequence[str], workloads: Sequence[str], rounds: int, seconds: int
) -> dict[str, tuple[list[float], list[float]]]:
    """Return the CPU times of the balancer and of nginx in each workload, one for each round."""
    results: dict[str, tuple[list[float], list[float]]] = {workload: ([], []) for workload in workloads}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        make_site(folder)
        with server("nginx", folder, command) as nginx, server("balancer", folder, command) as balancer:
            for number in range(rounds):
                for workload in workloads:
                    for which in (0, 1) if number % 2 else (1, 0):
                        cost = measure(*(balancer, nginx)[which], WORKLOADS[workload], folder, seconds)
                        results[workload][which].append(cost)
    return results


@click.command(help=__doc__)
@click.option("--rounds", default=5, type=click.IntRange(1), show_default=True, help="Runs of each case.")
@click.option("--seconds", default=2, type=click.IntRange(1), show_default=True, help="Length of a run.")
@click.option("--gate", is_flag=True, help="Exit with 1 if a limit is exceeded.")
def main(rounds: int, seconds: int, gate: bool) -> None:
    results = measured(CHECKOUT, list(WORKLOADS), rounds, seconds)
    print(f"CPU time per request in microseconds, {rounds} rounds of {seconds} s")
    print(f"{'file':20}{'balancer':>10}{'nginx':>10}   ratio [95 % interval]")
    for workload, (ours, theirs) in results.items():
        print(f"{workload:20}{mean(ours).value:10.1f}{mean(theirs).value:10.1f}   {shown(ratio(ours, theirs))}")
    cached = ratio(*results["cached, 10 KB"])
    if gate and cached.value > GATE:
        print(f"missed: a cached file of 10 KB costs more than {GATE} times what it costs nginx")
        sys.exit(1)


def shown(estimate: Estimate) -> str:
    """The ratio as text."""
    return f"{estimate.value:.2f} [{estimate.low:.2f} - {estimate.high:.2f}]"
