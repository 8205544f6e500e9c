"""A member whose file has not changed starts before the rest of the daemon. Anything else starts in the usual way."""

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from balancer.daemon.member_process.early_member import FILE
from tests.support.cluster.three_balancers import PATIENCE, configuration, members_of, put, value_at
from tests.support.daemons.daemon import Daemon, is_alive, wait_until
from tests.support.network.ports import free_ports


def alone(folder: Path) -> dict[str, Any]:
    peer, client = free_ports(2)
    return {"coordination": configuration("n1", {"n1": peer}, client, folder / "data")["coordination"]}


def client_of(made: dict[str, Any]) -> int:
    return int(made["coordination"]["embedded"]["client"].rpartition(":")[2])


def saved(folder: Path) -> Path:
    return folder / "data" / FILE


def started_early(daemon: Daemon) -> bool:
    """Whether the member is older than the fork server. The kernel lists children in the order of their starts."""
    (member,) = members_of(daemon)
    children = Path(f"/proc/{daemon.pid}/task/{daemon.pid}/children").read_text().split()
    return children.index(str(member)) < children.index(str(daemon.fork_server))


@pytest.mark.ci
@pytest.mark.parametrize("ending", [signal.SIGTERM, pytest.param(signal.SIGKILL, marks=pytest.mark.real_starts)])
def test_after_a_restart_the_member_starts_first(tmp_path: Path, ending: signal.Signals) -> None:
    made = alone(tmp_path)
    with Daemon(made, tmp_path) as daemon:
        assert wait_until(lambda: put(client_of(made), "Zm9v"), PATIENCE), daemon.stderr
        assert not started_early(daemon)
        assert wait_until(saved(tmp_path).exists, PATIENCE)
        (member,) = members_of(daemon)
        daemon.stop(ending)
    assert wait_until(lambda: not is_alive(member), PATIENCE)
    with Daemon(made, tmp_path) as daemon:
        daemon.forget()
        assert wait_until(lambda: value_at(client_of(made)) == "Zm9v", PATIENCE), daemon.stderr
        assert started_early(daemon)
        (member,) = members_of(daemon)
        assert daemon.stop() == 0
        assert not Path(f"/proc/{member}").exists()
        assert "Traceback" not in daemon.stderr


@pytest.mark.ci
def test_a_balancer_serves_with_a_member_that_started_early(tmp_path: Path) -> None:
    peer, client = free_ports(2)
    made = configuration("n1", {"n1": peer}, client, tmp_path / "data")
    for early in (False, True):
        with Daemon(made, tmp_path) as daemon:
            daemon_events = daemon.events()
            assert wait_until(lambda: put(client), PATIENCE), daemon_events
            assert wait_until(saved(tmp_path).exists, PATIENCE)
            assert len(members_of(daemon)) == 1
            if early:
                assert json.loads(saved(tmp_path).read_text())["alone"] is False
            assert daemon.stop() == 0


@pytest.mark.ci
def test_a_member_does_not_start_early_if_the_configuration_has_changed(tmp_path: Path) -> None:
    made = alone(tmp_path)
    with Daemon(made, tmp_path) as daemon:
        assert wait_until(saved(tmp_path).exists, PATIENCE), daemon.stderr
        daemon.stop()
    (port,) = free_ports(1)
    made["coordination"]["embedded"]["client"] = f"127.0.0.1:{port}"
    with Daemon(made, tmp_path) as daemon:
        daemon.forget()
        assert wait_until(lambda: put(port), PATIENCE), daemon.stderr


@pytest.mark.ci
def test_a_second_daemon_does_not_affect_the_member_of_the_first(tmp_path: Path) -> None:
    made = alone(tmp_path)
    with Daemon(made, tmp_path) as daemon:
        assert wait_until(saved(tmp_path).exists, PATIENCE), daemon.stderr
        second = Daemon(made, tmp_path, ready_within=0)
        assert second.process.wait(PATIENCE) == 2
        assert put(client_of(made)), daemon.stderr


@pytest.mark.ci
def test_a_member_does_not_start_early_if_the_file_contains_variables(tmp_path: Path) -> None:
    made = alone(tmp_path)
    made["log"] = {"level": "${LEVEL}", "access": "off"}
    with Daemon(made, tmp_path, environ={"LEVEL": "info"}) as daemon:
        assert wait_until(lambda: put(client_of(made)), PATIENCE), daemon.stderr
        assert daemon.events("member.became_ready")
        assert not saved(tmp_path).exists()
