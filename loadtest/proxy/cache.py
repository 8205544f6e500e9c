"""What a hit of the cache costs: CPU time per request, beside nginx's cache and beside a request that is passed on.

The proxies run on one core, and wrk and the origin on the other. In each round, the cases take turns in short
slices. The response has 10 KB, and the access log is off. With --gate, the exit status is 1 if a hit costs
more than 1.3 times a hit of nginx, or more than 0.7 times a request that is passed on.
"""

import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from loadtest.harness.builds import balancer_option
from loadtest.harness.origin import Origin, nginx_user, running_origin
from loadtest.harness.processes import RunError, free_port, running, wait_listening
from loadtest.harness.proxies import OURS
from loadtest.harness.statistics import mean, ratio
from loadtest.proxy.files import LOAD_CORE, SERVER_CORE, fetch, measure, shown

PASSED = "passed on"  # each other case is a hit, and has the name of its proxy
GATES = {"nginx": 1.3, PASSED: 0.7}
TARGET = "/10k"
NGINX = """
daemon off;
worker_processes 1;
{user}
pid {folder}/nginx.pid;
events {{ worker_connections 1024; }}
http {{
  sendfile on;
  tcp_nopush on;
  access_log off;
  keepalive_requests 100000000;
  proxy_temp_path {folder}/nginx_temp;
  proxy_cache_path {folder}/nginx_cache keys_zone=pages:1m;
  server {{
    listen 127.0.0.1:{port};
    location / {{ proxy_pass http://127.0.0.1:{origin}; proxy_cache pages; proxy_cache_valid 200 1h; }}
  }}
}}
"""
BALANCER = """
workers: 1
runtime_dir: {folder}/run
admin: {{bind: "127.0.0.1:{admin}"}}
log: {{access: "off"}}
listeners: {{web: {{bind: "127.0.0.1:{port}", limits: {{max_requests_per_connection: 100000000}}}}}}
routes: [{{name: all, pool: origin, cache: {cache}}}]
pools: {{origin: {{backends: ["127.0.0.1:{origin}"]}}}}
"""


@contextmanager
def proxy(case: str, folder: Path, origin: Origin, command: Sequence[str]) -> Iterator[tuple[int, int]]:
    """Start nginx, or a balancer for any other case. Yields its process id and port."""
    port, config = free_port(), folder / "proxy.conf"
    values = {"folder": folder, "port": port, "origin": origin.ports[0]}
    if case == "nginx":
        config.write_text(NGINX.format(user=nginx_user(), **values))
        argv = [*command, "-c", str(config), "-e", str(folder / "nginx.log")]
    else:
        config.write_text(BALANCER.format(admin=free_port(), cache="off" if case == PASSED else "1h", **values))
        argv = [*command, "run", str(config)]
    with running(argv, core=SERVER_CORE, folder=folder, stdout=folder / "proxy.out") as process:
        wait_listening(port, process, folder, 60.0)
        fetch(port, TARGET)  # the first request fills the cache
        yield process.pid, port


def measured(commands: Mapping[str, Sequence[str]], rounds: int, seconds: float) -> dict[str, list[float]]:
    """Return the CPU times per request in microseconds for each case of `commands`, one for each round."""
    servers, origins = {}, {}
    with ExitStack() as stack:
        for case, command in commands.items():
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            origins[case] = stack.enter_context(running_origin(folder, LOAD_CORE))
            servers[case] = stack.enter_context(proxy(case, folder, origins[case], command))
        served = {case: origin.settled() for case, origin in origins.items() if case != PASSED}
        costs = measure(servers, TARGET, rounds, seconds)
        for case, before in served.items():
            if origins[case].settled() != before:
                raise RunError(f"the case {case!r} is invalid, because requests reached the origin")
        return costs


@click.command(help=__doc__)
@click.option("--rounds", default=5, type=click.IntRange(1), show_default=True, help="Runs of each case.")
@click.option("--seconds", default=2, type=click.IntRange(1), show_default=True, help="Length of a run.")
@click.option("--gate", is_flag=True, help="Exit with 1 if a limit is exceeded.")
@balancer_option
def main(rounds: int, seconds: int, gate: bool, balancer: tuple[str, ...]) -> None:
    costs = measured({OURS: balancer, PASSED: balancer, "nginx": ("nginx",)}, rounds, seconds)
    print(f"CPU time per request of 10 KB in microseconds, {rounds} rounds of {seconds} s")
    print(f"{'case':16}{'time':>8}   hit / case [95 % interval]")
    for case, times in costs.items():
        print(f"{case:16}{mean(times).value:8.1f}   {'' if case == OURS else shown(ratio(costs[OURS], times))}")
    missed = [case for case, limit in GATES.items() if gate and ratio(costs[OURS], costs[case]).value > limit]
    for case in missed:
        print(f"missed: a hit costs more than {GATES[case]} times the case {case!r}")
    sys.exit(1 if missed else 0)
