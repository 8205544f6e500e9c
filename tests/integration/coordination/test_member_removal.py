"""Members that die, are removed, or return: which changes are allowed meanwhile, and what the members report."""

import subprocess
import sys
from pathlib import Path

import pytest

from balancer import __version__
from tests.support.cluster.three_balancers import PATIENCE, Three, configuration, members_of, put
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.queries import get
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


def command(client: int, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `balancer cluster ...` at the member with this port for clients."""
    line = [sys.executable, "-m", "balancer", "cluster", "--endpoints", f"http://127.0.0.1:{client}", *arguments]
    return subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE, check=False)


@pytest.mark.ci
def test_the_cluster_refuses_to_remove_a_live_member_while_another_is_dead(tmp_path: Path) -> None:
    """After the removal, the dead member would be half of the voters. The cluster could never make a change again."""
    with Three(tmp_path) as three:
        assert three.serving(), three.said()
        client = three.clients["n1"]
        three.daemons["n3"].kill()
        assert wait_until(lambda: put(client), PATIENCE)
        for name in ("n2", "n1"):
            refused = command(client, "members", "remove", name)
            assert (refused.returncode, "unhealthy cluster" in refused.stderr) == (1, True), refused
        assert command(client, "members", "remove", "n3").returncode == 0
        assert put(client)


@pytest.mark.ci
def test_status_names_each_member_that_does_not_answer(tmp_path: Path) -> None:
    """The command asks one member, but checks all. A rolling restart continues only when the exit status is 0."""
    with Three(tmp_path) as three:
        assert three.serving(), three.said()
        client = three.clients["n1"]
        assert wait_until(lambda: command(client, "status").returncode == 0, PATIENCE), command(client, "status")
        (stopped,) = members_of(three.daemons["n3"])
        pause(stopped)
        try:
            told = command(client, "status")
            assert (told.returncode, "n3" in told.stdout) == (1, True), told
        finally:
            resume(stopped)
        assert wait_until(lambda: command(client, "status").returncode == 0, PATIENCE), command(client, "status")


def says_that_it_was_removed(daemon: Daemon, name: str, *, starts: int) -> None:
    """Check that the balancer still serves, and reports the removal at `/readyz` and once per start in its log."""
    assert wait_until(lambda: b"removed" in get(daemon.admin_address, "/readyz")[1], PATIENCE), daemon.stderr
    told = daemon.events("member.failed")
    assert [f"{name} was removed from the cluster" in event["error"] for event in told] == [True] * starts
    assert members_of(daemon) == []
    assert get(daemon.address("web"), "/")[0] == 200


@pytest.mark.ci
def test_a_removed_member_logs_the_reason_and_stays_down(tmp_path: Path) -> None:
    """The member is paused during its removal, so only the other members can tell it. Traffic continues."""
    with Three(tmp_path) as three:
        assert three.serving(), three.said()
        removed = next(name for name in ("n2", "n3") if name != three.leader())
        client, daemon = three.clients["n1"], three.daemons[removed]
        (stopped,) = members_of(daemon)
        pause(stopped)
        try:
            assert command(client, "members", "remove", removed).returncode == 0
        finally:
            resume(stopped)
        says_that_it_was_removed(daemon, removed, starts=1)
        daemon.stop()
        says_that_it_was_removed(three.start(removed), removed, starts=2)
        assert command(client, "status").returncode == 0
        both = f"http://127.0.0.1:{client},http://127.0.0.1:{three.clients[removed]}"
        told_by_status = command(client, "status", "--endpoints", both)
        assert (told_by_status.returncode, "may have been removed" in told_by_status.stdout) == (1, True)


@pytest.mark.ci
def test_a_member_logs_advice_if_its_address_differs_from_the_stored_address(tmp_path: Path) -> None:
    before, after, client = free_ports(3)
    with Daemon(configuration("n1", {"n1": before}, client, tmp_path / "data"), tmp_path) as daemon:
        assert wait_until(lambda: put(client), PATIENCE), daemon.stderr
        assert daemon.events("member.address_differs") == []
    with Daemon(configuration("n1", {"n1": after}, client, tmp_path / "data"), tmp_path) as daemon:
        assert wait_until(lambda: daemon.events("member.address_differs"), PATIENCE), daemon.stderr
        (told,) = daemon.events("member.address_differs")
        assert f"the other members reach n1 at 127.0.0.1:{before}" in told["reason"]


@pytest.mark.ci
def test_a_new_cluster_and_a_new_member_log_no_errors(tmp_path: Path) -> None:
    with Three(tmp_path) as three:
        assert three.serving(), three.said()
        status = command(three.clients["n1"], "status")
        assert status.returncode == 0, status
        rows = [line.split()[1:3] for line in status.stdout.splitlines()[1:4]]
        assert sorted(rows) == [[name, __version__] for name in ("n1", "n2", "n3")]
        peer, own = free_ports(2)
        text = configuration("n4", {**three.peers, "n4": peer}, own, tmp_path / "data")
        text["coordination"]["embedded"]["join"] = True
        with Daemon(text, tmp_path) as newcomer:
            added = command(three.clients["n1"], "members", "add", f"http://127.0.0.1:{peer}")
            assert added.stdout.splitlines()[0].endswith("was added as a learner: it gets the log now"), added
            assert wait_until(lambda: put(own), PATIENCE), newcomer.stderr
            logged = [event for daemon in (*three.daemons.values(), newcomer) for event in daemon.events()]
            assert [event for event in logged if event["level"] == "error"] == []
            assert [event for event in logged if event["event"] == "cluster.was_cut_off"] == []
