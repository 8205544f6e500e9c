"""What an open dashboard costs the supervisor with 1,000 backends: the limit is 2 % of a core.

Each backend has its own loopback address and gets requests all the time. Each round measures the CPU time of the
supervisor twice: with an empty page in Chromium, and with the dashboard. The cost of the page is the difference. It
includes loading the page. The plots grow for an hour, so `--warm-up 3600` measures their full cost.
"""

import json
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import mean
from typing import Any

import click

from loadtest.harness.processes import cpu_seconds_by_process
from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import get
from tests.support.monitoring.dashboard import open_dashboard
from tests.support.network.ports import free_ports
from tests.support.real_parts.browser_page import Page

LIMIT = 0.02  # of a core
EVERY = 5.0  # seconds between two requests to one backend, so that it has traffic at each point of its plots


def _origin(addresses: list[str]) -> dict[str, Any]:
    """A second balancer answers for all backends."""
    return {
        "workers": 1,
        "listeners": {"all": {"bind": addresses}},
        "routes": [{"name": "all", "respond": {"body": "ok"}}],
    }


def _measured(addresses: list[str], pools: int) -> dict[str, Any]:
    return {
        "workers": 1,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": f"r{n}", "match": {"path": f"/{n}"}, "pool": f"p{n}"} for n in range(pools)],
        "pools": {f"p{n}": {"strategy": "round_robin", "backends": addresses[n::pools]} for n in range(pools)},
    }


def _share(daemon: Daemon, page: Page, seconds: float, rows: str | None) -> float:
    """Return the share of a core that the supervisor uses. With `rows`, the dashboard is open and shows so many."""
    supervisor = daemon.pid
    began, before = time.monotonic(), cpu_seconds_by_process(supervisor)[supervisor]
    if rows is not None:
        open_dashboard(page, daemon.admin)
        page.run(f"document.getElementById('limit').value = {rows!r}")
    time.sleep(max(began + seconds - time.monotonic(), 0))
    share = (cpu_seconds_by_process(supervisor)[supervisor] - before) / (time.monotonic() - began)
    if rows is not None:
        if page.text("#notice") or page.failures or not page.has("#backends .line"):
            raise SystemExit(f"the page does not work: {page.text('#notice')} {page.failures}")
        print(f"  the page made {sum('/overview' in url for url in page.requests)} refreshes")
        page.leave()
    return share


def _idle_backends(daemon: Daemon) -> int:
    pools = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["pools"]
    return sum(not backend["last_minute"]["requests"] for pool in pools for backend in pool["backends"])


@click.command(help=__doc__)
@click.option("--backends", default=1000, type=click.IntRange(1), show_default=True, help="Backends of all pools.")
@click.option("--pools", default=50, type=click.IntRange(1), show_default=True, help="Pools, each with one client.")
@click.option(
    "--rows",
    type=click.Choice(["20", "50", "200"]),
    default="20",
    show_default=True,
    help="Backends that the page shows.",
)
@click.option("--rounds", default=3, type=click.IntRange(1), show_default=True, help="Runs of each case.")
@click.option(
    "--seconds", default=60.0, type=click.FloatRange(0, min_open=True), show_default=True, help="Length of a run."
)
@click.option("--warm-up", default=75.0, type=click.FloatRange(0), show_default=True, help="Seconds before round 1.")
def main(*, backends: int, pools: int, rows: str, rounds: int, seconds: float, warm_up: float) -> None:
    port = free_ports(1)[0]
    addresses = [f"127.1.{n // 250}.{n % 250 + 1}:{port}" for n in range(backends)]
    costs = []
    with ExitStack() as stack:
        folders = [Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))) for _ in range(3)]
        stack.enter_context(Daemon(_origin(addresses), folders[0]))
        daemon = stack.enter_context(Daemon(_measured(addresses, pools), folders[1]))
        page = stack.enter_context(Page(folders[2]))
        pause = EVERY * pools / backends
        for pool in range(pools):
            stack.enter_context(SteadyLoad(daemon.address("web"), clients=1, target=f"/{pool}", pause=pause))
        time.sleep(warm_up)
        for number in range(1, rounds + 1):
            without, with_page = (_share(daemon, page, seconds, each) for each in (None, rows))
            costs.append(with_page - without)
            print(f"round {number}: {without:.2%} of a core without the page, {with_page:.2%} with it", flush=True)
        idle = _idle_backends(daemon)
    met = mean(costs) <= LIMIT and not idle
    print(f"{backends} backends in {pools} pools, {idle} without traffic, {rows} rows")
    print(f"the page costs {mean(costs):.2%} of a core; limit {LIMIT:.0%}: {'met' if met else 'UNMET'}")
    sys.exit(0 if met else 1)
