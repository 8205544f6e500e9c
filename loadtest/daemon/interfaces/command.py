"""The time of each feature through each interface that users call, with a small and a tenfold input.

The small input has 60 pools with 120 routes, 300 keys, 20 sites to import, and 2,000 lines in an address list and in an
access log. Rows with puts, gets and other small calls make 20 of them. "Many blocks" are 6, and --all-pools changes 6
pools. Each size gets a new cluster of three balancers.

Each row runs once. Its CPU time is that of the caller and of all daemons, until these are idle again, minus what idle
daemons need. "Growth" is the ratio of the two CPU times, so above 10 it is worse than linear.
A call that fails ends the run.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from statistics import median
from typing import NamedTuple

import click

from loadtest.daemon.interfaces.inputs import Size
from loadtest.daemon.interfaces.rows import OF_FILES, ROWS, Row
from loadtest.daemon.interfaces.site import Site
from loadtest.harness.builds import balancer_option

SMALL = Size(pools=60, keys=300, lines=2_000)
TENFOLD = Size(pools=600, keys=3_000, lines=20_000)
_IDLE_SAMPLES, _IDLE_SECONDS = 3, 0.5


class Cost(NamedTuple):
    """In seconds. `daemons` is a part of `cpu`."""

    wall: float
    cpu: float
    daemons: float


def _idle_share(site: Site) -> float:
    """Return the share of a core that the daemons use for heartbeats and timers."""
    shares = []
    for _ in range(_IDLE_SAMPLES):
        began, before = time.monotonic(), site.daemon_seconds()
        time.sleep(_IDLE_SECONDS)
        shares.append((site.daemon_seconds() - before) / (time.monotonic() - began))
    return median(shares)


def _cost(site: Site, row: Row, idle_share: float) -> Cost:
    if row.prepare is not None:
        row.prepare(site)
        site.settle()
    daemons_before = site.daemon_seconds()
    caller_before = site.caller_seconds()
    began = time.monotonic()
    row.call(site)
    wall = time.monotonic() - began
    caller = site.caller_seconds() - caller_before
    site.settle()
    idle = idle_share * (time.monotonic() - began)
    daemons = max(site.daemon_seconds() - daemons_before - idle, 0)
    return Cost(wall, caller + daemons, daemons)


def measure(balancer: Sequence[str], size: Size, rows: Sequence[Row]) -> Iterator[Cost]:
    """Yield the cost of each row. Raises RunError, or the error of a client library."""
    first_of_daemons = next((row for row in rows if row not in OF_FILES), None)
    with ExitStack() as stack:
        site = Site(stack, balancer, size)
        idle_share = 0.0
        for row in rows:
            if row is first_of_daemons:
                site.start_daemons()
                idle_share = _idle_share(site)
            yield _cost(site, row, idle_share)


@click.command(help=__doc__)
@balancer_option
@click.option("--only", metavar="WORD", multiple=True, help="Only the rows whose name has this text; repeatable.")
def main(balancer: tuple[str, ...], only: tuple[str, ...]) -> None:
    rows = [row for row in ROWS if any(word.lower() in row.name.lower() for word in only or [""])]
    if not rows:
        raise click.BadParameter(f"the rows are: {'; '.join(row.name for row in ROWS)}", param_hint="--only")
    click.echo(f"{'':42}{'small':>27}{'tenfold':>27}")
    click.echo(f"{'ms':42}{f'{"wall":>9}{"CPU":>9}{"daemons":>9}' * 2}{'growth':>8}")
    small_costs = list(measure(balancer, SMALL, rows))
    for row, small, tenfold in zip(rows, small_costs, measure(balancer, TENFOLD, rows), strict=True):
        figures = "".join(f"{1000 * seconds:9,.0f}" for seconds in (*small, *tenfold))
        click.echo(f"{row.name:42}{figures}{tenfold.cpu / small.cpu:8.1f}")
