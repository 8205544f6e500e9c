"""A machine that is only a member of the cluster: its file has `coordination` alone, and no process handles traffic."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cluster.three_balancers import PATIENCE, put, value_at
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get
from tests.support.daemons.upgrades import upgrade
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.ci


def run_command(daemon: Daemon, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "balancer", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False, cwd=daemon.folder)


def test_a_daemon_with_only_a_member_can_be_reloaded_and_upgraded(tmp_path: Path) -> None:
    peer, client, web = free_ports(3)
    embedded = {
        "name": "n1",
        "members": {"n1": f"127.0.0.1:{peer}"},
        "client": f"127.0.0.1:{client}",
        "data_dir": str(tmp_path / "data"),
    }
    alone = {"coordination": {"embedded": embedded}}
    with Daemon(alone, tmp_path) as daemon:
        assert daemon.workers() == {}
        assert wait_until(lambda: put(client, "YQ=="), PATIENCE), daemon.stderr
        assert get(daemon.admin_address, "/readyz")[0] == 200
        assert run_command(daemon, "check", "balancer.yaml").returncode == 0
        status = run_command(daemon, "status", "--admin", daemon.admin)
        assert status.returncode == 0, status.stderr

        # Without a restart, the daemon can become a balancer, and then only a member again.
        respond = {"name": "all", "respond": {"status": 200}}
        daemon.write({**alone, "listeners": {"web": {"bind": f"127.0.0.1:{web}"}}, "routes": [respond]})
        assert run_command(daemon, "reload", "--admin", daemon.admin).returncode == 0
        assert wait_until(lambda: answers(web), PATIENCE), daemon.stderr
        daemon.write(alone)
        assert run_command(daemon, "reload", "--admin", daemon.admin).returncode == 0
        assert wait_until(lambda: not daemon.workers(), PATIENCE), daemon.stderr
        assert not answers(web)

        assert upgrade(daemon)[0] == 200, daemon.stderr
        assert wait_until(lambda: value_at(client) == "YQ==", PATIENCE), daemon.stderr
        assert daemon.stop() == 0
        assert "Traceback" not in daemon.stderr


def answers(port: int) -> bool:
    try:
        return get(("127.0.0.1", port), "/")[0] == 200
    except OSError:
        return False
