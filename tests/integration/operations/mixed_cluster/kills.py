"""Kills and freezes of the balancers' processes. Each is recorded first, so that the verdicts know of it."""

import os
import signal
import time
from contextlib import suppress
from random import Random

from tests.integration.faults.mixed import Cut
from tests.integration.operations.mixed_cluster import operations
from tests.integration.operations.mixed_cluster.balancers import PATIENCE, Balancer
from tests.integration.operations.mixed_cluster.cluster_site import Site
from tests.support.daemons.daemon import is_alive, wait_until
from tests.support.daemons.pausing import pause
from tests.support.daemons.queries import client_ports_of


def kill_worker(site: Site, rng: Random) -> None:
    _kill(site, rng.choice(site.victims), "worker", rng)


def kill_function(site: Site, rng: Random) -> None:
    _kill(site, rng.choice(site.victims), "function", rng)


def kill_member(site: Site, rng: Random) -> None:
    _kill(site, rng.choice(site.victims), "member", rng)
    site.wait_for_cluster()


def kill_majority(site: Site, rng: Random) -> None:
    for balancer in site.victims:
        _kill(site, balancer, "member", rng)
    site.wait_for_cluster()


def freeze_member(site: Site, rng: Random) -> None:
    _kill(site, rng.choice(site.victims), "member", rng, signal.SIGSTOP)
    site.wait_for_cluster()


def kill_fork_server(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.victims)
    if not balancer.pids("fork server"):  # only a new supervisor brings a new one
        operations.upgrade(site, balancer)
    _kill(site, balancer, "fork server", rng)


def kill_loader(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.victims)
    balancer.daemon.process.send_signal(signal.SIGHUP)
    _kill(site, balancer, "loader", rng)


def kill_certificate_process(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.victims)
    site.automatic_host = f"host{rng.randrange(1_000_000)}.test"
    site.reload(balancer)
    _kill(site, balancer, "certificates", rng)
    site.automatic_host = ""
    site.reload()


def kill_supervisor(site: Site, rng: Random, number: signal.Signals = signal.SIGKILL) -> None:
    balancer = rng.choice(site.victims)
    workers = balancer.pids("worker")
    _kill(site, balancer, "supervisor", rng, number)
    assert wait_until(lambda: not any(map(is_alive, workers)), 2 * PATIENCE), "the old workers stay"
    site.wait_for_cluster()


def freeze_supervisor(site: Site, rng: Random) -> None:
    kill_supervisor(site, rng, signal.SIGSTOP)


def kill_keeper(site: Site, rng: Random) -> None:
    """Then start the daemon again, as systemd does."""
    balancer = rng.choice(site.victims)
    with site.writing, balancer.outage():
        processes = balancer.processes()
        balancer.killed_pids.update(processes)
        _kill(site, balancer, "keeper", rng)
        balancer.daemon.process.wait()
        assert wait_until(lambda: not any(map(is_alive, processes)), PATIENCE), "a process outlives its keeper"
        balancer.start(site.text(balancer))
    site.wait_for_cluster()


def upgrade_again(site: Site, rng: Random) -> None:
    operations.upgrade(site, rng.choice(site.victims))


def _kill(site: Site, balancer: Balancer, role: str, rng: Random, number: signal.Signals = signal.SIGKILL) -> None:
    """Returns when the process has ended. With SIGSTOP, the daemon must end it."""
    pid = _pause_one(balancer, role, rng.random())
    balancer.kills[role] += 1
    balancer.killed_pids.add(pid)
    if role == "worker":  # it is paused, so the list of its connections is exact
        ports = frozenset(client_ports_of(pid, balancer.port))
        balancer.cuts.append(Cut(time.monotonic(), ports))
    os.kill(pid, number)  # at once, because the supervisor ends a paused worker after 5 s
    site.journal.note(f"  {balancer.name}: {number.name} for the {role} {pid}")
    assert wait_until(lambda: not is_alive(pid), PATIENCE), f"the {role} {pid} stays"
    site.journal.count(f"killed: {role}")


def _pause_one(balancer: Balancer, role: str, draw: float) -> int:
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        if pids := balancer.pids(role):
            pid = pids[int(draw * len(pids))]
            with suppress(ProcessLookupError):  # a reload may just have ended it
                pause(pid)
                return pid
        time.sleep(0.05)
    raise AssertionError(f"{balancer.name} has no {role}: {balancer.processes()}")
