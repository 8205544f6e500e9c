"""What a hit of the cache costs: CPU time per request, beside nginx's cache and beside a request that is passed on.

The proxies run on one core, and wrk and the origin on the other. A round measures each case once, and the order changes
from round to round. The response has 10 KB, and the access log is off. With --gate, the exit status is 1 if a hit costs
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
from loadtest.harness.statistics import in_turn, mean, ratio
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
runtime_dir: {folder}/run{cached}
admin: {{bind: "127.0.0.1:{admin}"}}
log: {{access: "off"}}
listeners:
  cached: {{bind: "127.0.0.1:{cached}", routes: [cached], limits: {{max_requests_per_connection: 100000000}}}}
  passed: {{bind: "127.0.0.1:{passed}", routes: [passed], limits: {{max_requests_per_connection: 100000000}}}}
routes:
  - {{name: cached, pool: origin, cache: 1h}}
  - {{name: passed, pool: origin}}
pools: {{origin: {{backends: ["127.0.0.1:{origin}"]}}}}
"""


@contextmanager
def proxy(name: str, folder: Path, origin: Origin, command: Sequence[str]) -> Iterator[dict[str, tuple[int, int]]]:
    """Start nginx, or a balancer under any other name. Yields the process id and the port for each of its cases."""
    cached, passed, admin = (free_port() for _ in range(3))
    config = folder / f"{name}.conf"
    if name == "nginx":
        config.write_text(NGINX.format(folder=folder, user=nginx_user(), port=cached, origin=origin.ports[0]))
        argv = [*command, "-c", str(config), "-e", str(folder / "nginx.log")]
    else:
        ports = {"admin": admin, "cached": cached, "passed": passed, "origin": origin.ports[0]}
        config.write_text(BALANCER.format(folder=folder, **ports))
        argv = [*command, "run", str(config)]
    with running(argv, core=SERVER_CORE, folder=folder, stdout=folder / f"{name}.out") as process:
        wait_listening(cached, process, folder, 60.0)
        yield {name: (process.pid, cached)} | ({PASSED: (process.pid, passed)} if name == OURS else {})


def measured(
    commands: Mapping[str, Sequence[str]], rounds: int, seconds: float, *, passed: bool = False
) -> dict[str, list[float]]:
    """Return the CPU times per request in microseconds, one for each round: of a hit for each proxy of `commands`, and
    of PASSED if it is asked for.
    """
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        origin = stack.enter_context(running_origin(folder, LOAD_CORE))
        cases: dict[str, tuple[int, int]] = {}
        for name, command in commands.items():
            cases |= stack.enter_context(proxy(name, folder, origin, command))
        if not passed:
            del cases[PASSED]
        for _, port in cases.values():  # the first request fills the cache
            fetch(port, TARGET)
        costs: dict[str, list[float]] = {case: [] for case in cases}
        for number in range(rounds):
            for case in in_turn(list(cases), number):
                before = origin.settled()
                costs[case].append(measure(*cases[case], TARGET, folder, seconds))
                if case != PASSED and origin.settled() != before:
                    raise RunError(f"the case {case!r} is invalid, because requests reached the origin")
        return costs


@click.command(help=__doc__)
@click.option("--rounds", default=5, type=click.IntRange(1), show_default=True, help="Runs of each case.")
@click.option("--seconds", default=2, type=click.IntRange(1), show_default=True, help="Length of a run.")
@click.option("--gate", is_flag=True, help="Exit with 1 if a limit is exceeded.")
@balancer_option
def main(rounds: int, seconds: int, gate: bool, balancer: tuple[str, ...]) -> None:
    costs = measured({OURS: balancer, "nginx": ("nginx",)}, rounds, seconds, passed=True)
    print(f"CPU time per request of 10 KB in microseconds, {rounds} rounds of {seconds} s")
    print(f"{'case':16}{'time':>8}   hit / case [95 % interval]")
    for case, times in costs.items():
        print(f"{case:16}{mean(times).value:8.1f}   {'' if case == OURS else shown(ratio(costs[OURS], times))}")
    missed = [case for case, limit in GATES.items() if gate and ratio(costs[OURS], costs[case]).value > limit]
    for case in missed:
        print(f"missed: a hit costs more than {GATES[case]} times the case {case!r}")
    sys.exit(1 if missed else 0)
