"""A visitor's longest gap when the holder of a floating address fails, beside a tuned keepalived. It needs root.

Each machine is a network namespace on one bridge. The visitor opens a new connection every 20 ms, and the gap is the
longest time without a complete response. keepalived has VRRP 3 with advertisements every 0.3 s, and checks /readyz of
the same balancers every 0.5 s. "killed" and "frozen" hit all processes of the balancer, and none of keepalived.

The limits: half of keepalived's gap if the balancer is killed, 1.5 s for a cut link, 2.5 s if it is frozen, 1 s after a
split, no refused connection at a stop, and 15 MB (PSS) for the mover.

`--part load` saturates the holder with wrk, and `--part upgrades` upgrades it again and again. The address must stay.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import click

from loadtest.harness.builds import balancer_option
from loadtest.harness.processes import RunError, resident_bytes, running
from tests.support.daemons.daemon import wait_until
from tests.support.network.floating_site import ADDRESS, PATIENCE, Machine, Site, Visitor
from tests.support.real_parts.programs import require_program

MOVER = "balancer.floating.mover"
MEMORY_MAX = 15e6
GAPS_MAX = {"cut link": 1.5, "healed split": 1.0, "frozen": 2.5, "frozen workers": 2.5}
_WATCHED = 1.5  # seconds after the end of a split; the two holders may need that long to meet

_KEEPALIVED = """\
global_defs {{
    vrrp_version 3
    script_user root
}}
vrrp_script balancer {{
    script "/usr/bin/curl -fs --noproxy 127.0.0.1 -o /dev/null -m 1.5 http://127.0.0.1:9901/readyz"
    interval 0.5
    timeout 2
    fall 1
    rise 2
}}
vrrp_instance web {{
    state BACKUP
    nopreempt
    higher_prio_send_advert
    interface eth0
    virtual_router_id 51
    priority 200
    advert_int 0.3
    garp_master_refresh 10
    virtual_ipaddress {{
        {address}/32
    }}
    track_script {{
        balancer
    }}
}}
"""


class Outcome(NamedTuple):
    gap: float
    refused: int

    def __str__(self) -> str:
        return f"{self.gap:.2f} s, {self.refused} refused"


@contextmanager
def started(size: int, balancer: Sequence[str], *, keepalived: bool = False) -> Iterator[Site]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        site = stack.enter_context(Site(folder, size, floating="off" if keepalived else ADDRESS, balancer=balancer))
        for machine in site.machines if keepalived else ():
            own = machine.folder
            (own / "keepalived.conf").write_text(_KEEPALIVED.format(address=ADDRESS))
            files = (f"--use-file={own}/keepalived.conf", f"--pid={own}/main.pid", f"--vrrp_pid={own}/vrrp.pid")
            line = machine.line(str(require_program("keepalived")), "--dont-fork", "--vrrp", "--no-syslog", *files)
            stack.enter_context(running(line, core=None, folder=own, stdout=subprocess.DEVNULL))
        yield site


def settled_holder(site: Site) -> Machine:
    """Wait until all machines are ready, and one has the address. Then give keepalived time for its two checks."""

    def is_settled() -> bool:
        return all(each.get("/readyz") for each in site.machines) and sum(each.has() for each in site.machines) == 1

    if not wait_until(is_settled, PATIENCE):
        raise RunError(f"the machines do not settle:\n{site.logs()}")
    time.sleep(1.3)
    return next(each for each in site.machines if each.has())


def measure_gaps(site: Site) -> dict[str, Outcome]:
    outcomes: dict[str, Outcome] = {}

    def strike(event: str, visitor: Visitor, action: Callable[[Machine], object]) -> Machine:
        holder = settled_holder(site)
        visitor.until_served()
        began, refused = time.monotonic(), visitor.refused
        action(holder)
        visitor.until_served(since=began, but_by=holder, times=15)
        outcomes[event] = Outcome(visitor.longest_gap(began), visitor.refused - refused)
        return holder

    with site.visitor() as visitor:
        former = strike("cut link", visitor, Machine.cut)
        began, refused = time.monotonic(), visitor.refused
        former.mend()
        time.sleep(_WATCHED)
        visitor.until_served()
        outcomes["healed split"] = Outcome(visitor.longest_gap(began), visitor.refused - refused)
        strike("frozen", visitor, lambda each: each.signal(signal.SIGSTOP)).signal(signal.SIGCONT)
        former = strike("frozen workers", visitor, lambda each: each.signal(signal.SIGSTOP, each.pids("worker")))
        former.signal(signal.SIGCONT)
        former = strike("stop", visitor, lambda each: each.keeper and each.keeper.terminate())
        assert former.keeper is not None
        former.keeper.wait(PATIENCE)
        former.start()
        strike("killed", visitor, lambda each: each.signal(signal.SIGKILL))
    return outcomes


def compare_gaps(size: int, balancer: Sequence[str]) -> Iterator[str]:
    """Print the results, and yield the limits that are exceeded."""
    with started(size, balancer) as site:
        (mover,) = site.holder().pids(MOVER)
        memory, resident = resident_bytes(mover, "Pss"), resident_bytes(mover)
        ours = measure_gaps(site)
    with started(size, balancer, keepalived=True) as site:
        theirs = measure_gaps(site)
    click.echo(f"\n{f'{size} machines':16}{'balancer':>22}{'keepalived':>22}")
    for event, outcome in ours.items():
        click.echo(f"{event:16}{outcome!s:>22}{theirs[event]!s:>22}")
    click.echo(f"the mover takes {memory / 1e6:.1f} MB (PSS), or {resident / 1e6:.1f} MB with shared libraries")
    limits = GAPS_MAX | {"killed": theirs["killed"].gap / 2}
    yield from (f"{event}, with {size} machines" for event, most in limits.items() if ours[event].gap > most)
    if ours["stop"].refused:
        yield f"stop, with {size} machines"
    if memory > MEMORY_MAX:
        yield "memory"


def check_steadiness(size: int, balancer: Sequence[str], work: Callable[[Site, Machine], str]) -> Iterator[str]:
    with started(size, balancer) as site:
        holder = site.holder()
        with site.visitor() as visitor:
            began = time.monotonic()
            done = work(site, holder)
            visitor.until_served()
        others = [each for each in site.machines if each is not holder]
        moves = sum((each.folder / "log").read_text().count("floating.taken") for each in others)
        gap, lost = visitor.longest_gap(began), visitor.refused + visitor.failed
        click.echo(f"{size} machines, {done}: {moves} moves, longest gap {gap:.2f} s, {lost} failed visits")
        if moves or site.holder() is not holder:
            yield f"the address moved, with {size} machines"


def load(seconds: int) -> Callable[[Site, Machine], str]:
    def work(site: Site, _: Machine) -> str:
        wrk = (str(require_program("wrk")), "-t2", "-c256", f"-d{seconds}s", f"http://{ADDRESS}/fast")
        line = [str(require_program("ip")), "netns", "exec", site.router, *wrk]
        report = subprocess.run(line, capture_output=True, text=True, check=True).stdout
        return f"{seconds} s at {float(report.split('Requests/sec:')[1].split()[0]):,.0f} requests per second"

    return work


def upgrades(count: int) -> Callable[[Site, Machine], str]:
    def work(_: Site, holder: Machine) -> str:
        for _number in range(count):
            if (done := holder.command("upgrade")).returncode:
                raise RunError(f"an upgrade has failed: {done.stderr}")
        return f"{count} upgrades"

    return work


@click.command(help=__doc__)
@click.option("--part", type=click.Choice(["gaps", "load", "upgrades"]), default="gaps", show_default=True)
@click.option("--machines", "sizes", type=click.IntRange(2, 5), multiple=True, help="Default: 2, and for gaps also 3.")
@click.option("--seconds", default=600, show_default=True, help="Duration of the load.")
@click.option("--count", default=50, show_default=True, help="Number of upgrades.")
@click.option("--gates", is_flag=True, help="Exit with 1 if a limit is exceeded.")
@balancer_option
def main(
    part: str, sizes: tuple[int, ...], seconds: int, count: int, *, gates: bool, balancer: tuple[str, ...]
) -> None:
    if os.geteuid() != 0:
        raise RunError("only root can give each machine a network of its own")
    exceeded: list[str] = []
    for size in sizes or ((2, 3) if part == "gaps" else (2,)):
        if part == "gaps":
            exceeded += compare_gaps(size, balancer)
        else:
            exceeded += check_steadiness(size, balancer, load(seconds) if part == "load" else upgrades(count))
    for limit in exceeded:
        click.echo(f"limit exceeded: {limit}")
    sys.exit(1 if gates and exceeded else 0)
