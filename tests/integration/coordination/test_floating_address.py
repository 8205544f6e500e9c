"""Two real balancers share an address, in network namespaces. `python -m loadtest floating` measures the gaps."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from pwd import getpwnam
from tempfile import TemporaryDirectory

import pytest

from tests.support.daemons.daemon import wait_until
from tests.support.network.floating_site import ADDRESS, ADDRESS_6, PATIENCE, Machine, Site

pytestmark = [
    pytest.mark.real_part("ip"),
    pytest.mark.real_starts,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can give each machine a network of its own"),
]

MOVER = "balancer.floating.mover"
# A busy machine may stall a process for a second, and these tests must not take that for a failure.
FLOATING = f"{{addresses: [{ADDRESS}, '{ADDRESS_6}'], takeover: 3s}}"


@pytest.fixture
def user() -> str:
    try:
        subprocess.run([sys.executable, "-c", ""], user="nobody", check=True)
    except PermissionError:  # this interpreter lies where only root can go
        return "root"
    return "nobody"


@pytest.fixture
def folder() -> Iterator[Path]:
    with TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


def rights(machine: Machine, part: str) -> tuple[set[int], int]:
    """Return the user ids and the capabilities of a process."""
    (pid,) = machine.pids(part)
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return set(map(int, fields["Uid"].split())), int(fields["CapPrm"], 16)


def test_the_address_stays_through_an_upgrade_and_leaves_a_balancer_that_ends(folder: Path, user: str) -> None:
    with Site(folder, 2, floating=FLOATING, user=user) as site:
        first = site.holder()
        (second,) = (each for each in site.machines if each is not first)
        assert rights(first, MOVER) == ({getpwnam(user).pw_uid}, 1 << 12)  # CAP_NET_ADMIN
        assert f"held by {first.name}; ready to take over: {second.name}" in second.command("status").stdout
        assert f'balancer_floating_address_held{{address="{ADDRESS}"}} 1' in first.get("/metrics")

        with site.visitor(every=0.1) as visitor, site.visitor(ADDRESS_6, every=0.1) as visitor_6:
            old_mover = first.pids(MOVER)
            assert first.command("upgrade").returncode == 0
            assert wait_until(
                lambda: first.pids(MOVER) not in ([], old_mover) and not set(old_mover) & {*first.processes()}, PATIENCE
            )
            visitor.until_served()
            assert site.holder() is first
            assert {each.machine for each in visitor.answers + visitor_6.answers} == {first.name}

            moved = first.command("floating", "move")
            assert f"held by {second.name};" in moved.stdout, moved.stderr
            assert site.holder() is second

            with site.connect("/endless") as download:
                assert download.recv(4096).startswith(b"HTTP/1.1 200")
                assert second.keeper is not None
                second.keeper.terminate()
                with pytest.raises(ConnectionResetError):
                    download.recv(4096) and download.recv(4096)
            assert second.keeper.wait(PATIENCE) == 0
            for each in (visitor, visitor_6):
                each.until_served(but_by=second)
                assert each.refused == 0
            assert wait_until(lambda: not second.processes(), PATIENCE)
            assert (second.has(), second.has(ADDRESS_6)) == (False, False)

            second.start()
            assert site.holder() is first
            first.signal(signal.SIGKILL)
            for each in (visitor, visitor_6):
                each.until_served(but_by=first)
            assert wait_until(lambda: not first.has() and not first.has(ADDRESS_6), PATIENCE)

        # The cluster has lost its voter or its learner, and the address needs neither.
        assert wait_until(lambda: "floating_no_successor" in second.get("/api/v1/status"), PATIENCE)
        refused = second.command("floating", "move")
        assert (refused.returncode, "no balancer is ready" in refused.stderr) == (1, True)


def test_a_command_moves_the_address_before_a_stop_ends(folder: Path, user: str) -> None:
    """The provider is a file, and fails at its first call."""
    calls = folder / "calls"
    calls.touch()
    calls.chmod(0o666)
    program = folder / "provider"
    capabilities = "$(grep CapEff /proc/self/status | cut -f 2)"
    call = f'echo "$1 $BALANCER_FLOATING_ADDRESS $BALANCER_NAME $(id -un) {capabilities}" >> {calls}'
    program.write_text(f"#!/bin/sh\n{call}\ntest $(wc -l < {calls}) -gt 1\n")
    program.chmod(0o755)
    floating = f"{{addresses: 203.0.113.7, command: [{program}, assign], takeover: 3s}}"
    with Site(folder, 2, floating=floating, user=user) as site:

        def is_settled() -> bool:
            known = site.machines[0].status().get("floating_address", {})
            return len(calls.read_text().splitlines()) > 1 and len(known["holders"]) == len(known["successors"]) == 1

        assert wait_until(is_settled, PATIENCE), site.logs()
        holder, successor = sorted(site.machines, key=lambda each: each.name not in calls.read_text())
        assert holder.keeper is not None
        holder.keeper.terminate()
        assert holder.keeper.wait(PATIENCE) == 0
        lines = calls.read_text().splitlines()
        assert [lines[0], lines[1], lines[-1]] == [
            f"assign 203.0.113.7 {each.name} {user} {0:016}" for each in (holder, holder, successor)
        ]
        assert not successor.has("203.0.113.7")
        assert rights(successor, MOVER)[1] == 0
