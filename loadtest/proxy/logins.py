"""What `jwt` and `oidc` cost: CPU time of a known token or cookie, beside an open route that gets the same request.

The balancer runs on one core, and wrk and the origin on the other. A round measures each case once, in a changing
order. The response has 64 bytes, and the access log is off. Then one address sends forged tokens as fast as it can,
while another asks with a known token, a new token and a cookie. With --gate, the exit status is 1 if a login costs more
than 1.3 times the open route, or if a request of the other client fails.
"""

import itertools
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import click

from loadtest.harness.builds import balancer_option
from loadtest.harness.load import CONNECTIONS, LOAD_CORE, PROXY_CORE, wrk_for
from loadtest.harness.origin import running_origin
from loadtest.harness.processes import RunError, cpu_seconds, on_core
from loadtest.harness.statistics import in_turn, mean, ratio
from loadtest.proxy.files import completed_requests, shown
from tests.support.daemons.daemon import Daemon
from tests.support.logins.provider import Provider
from tests.support.logins.visitor import Visitor

LIMIT = 1.3
TARGET = "/64"
_PAUSE = 0.005  # seconds between two requests of the other client
# Each token is new and names the real key, so that only a verification can refuse it.
_FORGERIES = """
local count = 0
function request()
  count = count + 1
  return wrk.format(nil, nil, {{Authorization = string.format("Bearer {0}.%012d{1}.{2}", count)}})
end
"""


@contextmanager
def running_cases(cases: Mapping[str, Mapping[str, object]], command: Sequence[str]) -> Iterator[Daemon]:
    """Each case has its own listener, route and pool. A shared pool would make the open route remove fields."""
    listener = {"bind": "127.0.0.1:0", "limits": {"max_requests_per_connection": 100_000_000}}
    with tempfile.TemporaryDirectory() as folder, running_origin(Path(folder), LOAD_CORE) as origin:
        configuration = {
            "workers": 1,
            "listeners": {name: {**listener, "routes": [name]} for name in cases},
            "routes": [{"name": name, "pool": name, **keys} for name, keys in cases.items()],
            "pools": {name: {"backends": [f"127.0.0.1:{origin.ports[0]}"]} for name in cases},
        }
        with on_core(PROXY_CORE):
            daemon = Daemon(configuration, Path(folder), program=command)
        with daemon:
            yield daemon


def running_balancer(provider: Provider, command: Sequence[str]) -> AbstractContextManager[Daemon]:
    cases = {"open": {}, "token": {"jwt": provider.jwt(require={"sub": "*"})}, "cookie": {"oidc": provider.oidc()}}
    return running_cases(cases, command)


def session_field(daemon: Daemon) -> str:
    visitor, page = Visitor(), daemon.listening["cookie"][0] + TARGET
    if (status := visitor.open(page).status) != 200:
        raise RunError(f"the login ends with {status}")
    # The visitor ignores paths. A browser sends the hint only to the logout.
    (session,) = (pair for pair in visitor.cookies(page).split("; ") if "-hint=" not in pair)
    return f"Cookie: theme=dark; {session}"


def measure(daemon: Daemon, case: str, seconds: int, field: str = "") -> float:
    """Return the microseconds per request. The cases share their processes, so each has a whole run, and no slices."""
    header = ["-H", field] if field else []
    argv = [*wrk_for(seconds, CONNECTIONS), *header, daemon.listening[case][0] + TARGET]
    before = cpu_seconds(daemon.pid)
    with on_core(LOAD_CORE):
        printed = subprocess.run(argv, capture_output=True, text=True, check=True, timeout=60 + seconds).stdout
    return 1e6 * (cpu_seconds(daemon.pid) - before) / completed_requests(printed)


def compare(daemon: Daemon, fields: Mapping[str, str], rounds: int, seconds: int) -> bool:
    """Print the CPU times. Returns whether they keep the limit."""
    costs: dict[tuple[str, str], list[float]] = {(case, each): [] for case in fields for each in (case, "open")}
    for number in range(rounds):
        for case, listener in in_turn(list(costs), number):
            costs[case, listener].append(measure(daemon, listener, seconds, fields[case]))
    ratios = {case: ratio(costs[case, case], costs[case, "open"]) for case in fields}
    print(f"CPU time per request in microseconds, {rounds} rounds of {seconds} s")
    print(f"{'case':12}{'login':>8}{'open':>8}   login / open [95 % interval], at most {LIMIT}")
    for case, found in ratios.items():
        print(f"{case:12}{mean(costs[case, case]).value:8.1f}{mean(costs[case, 'open']).value:8.1f}   {shown(found)}")
    return all(found.value <= LIMIT for found in ratios.values())


def probe(address: tuple[str, int], field: str) -> tuple[int, float]:
    """Return the status and the milliseconds of one request from another address than wrk's."""
    name, _, value = field.partition(": ")
    began = time.perf_counter()
    with closing(HTTPConnection(*address, timeout=60, source_address=("127.0.0.2", 0))) as client:
        client.request("GET", TARGET, headers={name: value})
        response = client.getresponse()
        response.read()
    return response.status, (time.perf_counter() - began) * 1e3


def flood(daemon: Daemon, provider: Provider, fields: Mapping[str, str], seconds: int) -> bool:
    """Print what the other client gets. Returns whether all its requests succeed."""
    cases: dict[str, tuple[str, Callable[[], str]]] = {
        "known token": ("token", lambda: fields["token"]),
        "new token": ("token", provider.bearer),
        "cookie": ("cookie", lambda: fields["cookie"]),
    }
    script = daemon.folder / "forgeries.lua"
    script.write_text(_FORGERIES.format(*provider.token().split(".")))
    argv = [*wrk_for(seconds, CONNECTIONS), "-s", str(script), daemon.listening["token"][0] + TARGET]
    answers: dict[str, list[tuple[int, float]]] = {case: [] for case in cases}
    with on_core(LOAD_CORE), subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as wrk:
        while wrk.poll() is None:
            for case, (listener, field) in cases.items():
                answers[case].append(probe(daemon.address(listener), field()))
                time.sleep(_PAUSE)
        told = wrk.communicate()[0]
    refused = told.partition("Non-2xx or 3xx responses:")[2].split()
    if not refused:
        raise RunError(f"no forged token was refused: {told}")
    print(f"\nAnother client, while {refused[0]} forged tokens are refused in {seconds} s")
    print(f"{'case':12}{'requests':>10}{'failed':>8}{'median ms':>11}{'max ms':>8}")
    for case, found in answers.items():
        failed, times = sum(status != 200 for status, _ in found), [taken for _, taken in found]
        print(f"{case:12}{len(found):10}{failed:8}{statistics.median(times):11.1f}{max(times):8.1f}")
    return all(status == 200 for status, _ in itertools.chain(*answers.values()))


@click.command(help=__doc__)
@click.option("--rounds", default=5, type=click.IntRange(1), show_default=True, help="Runs of each case.")
@click.option("--seconds", default=2, type=click.IntRange(1), show_default=True, help="Length of a run.")
@click.option("--gate", is_flag=True, help="Exit with 1 if a limit is exceeded.")
@balancer_option
def main(rounds: int, seconds: int, gate: bool, balancer: tuple[str, ...]) -> None:
    with closing(Provider()) as provider, running_balancer(provider, balancer) as daemon:
        fields = {"token": provider.bearer(), "cookie": session_field(daemon)}
        probe(daemon.address("token"), fields["token"])  # now it is known
        passed = [compare(daemon, fields, rounds, seconds), flood(daemon, provider, fields, seconds)]
    sys.exit(1 if gate and not all(passed) else 0)
