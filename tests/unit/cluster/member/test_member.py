"""A member that must not run ends with an exit code that prevents restarts, and with advice."""

import asyncio
import socket
from pathlib import Path
from socket import create_server
from unittest.mock import patch

import pytest
from structlog.testing import capture_logs

from balancer.cluster.engine.refusals import RestoreError, SafetyBrokenError
from balancer.cluster.member import member
from balancer.cluster.member.bootstrap_rules import Begin, Origin
from balancer.cluster.member.member import MemberSettings, RunningMember
from balancer.cluster.member.replica import Replica
from balancer.cluster.storage.disk import Disk, OsDisk
from balancer.cluster.storage.errors import EXIT_SUSPECT, EXIT_TRANSIENT
from balancer.cluster.storage.identity import read_identity
from balancer.cluster.storage.wal_record import Identity
from balancer.config.model import ClusterTls
from balancer.errors import BalancerError


@pytest.mark.parametrize("error", [SafetyBrokenError("its log ends at 5"), RestoreError("its log ends at 5")])
def test_the_error_of_a_member_with_lost_data_explains_how_to_replace_it(
    error: BalancerError, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: Disk) -> None:
        raise error

    monkeypatch.setattr(member, "load_origin", fail)
    settings = MemberSettings(name="n1", members={}, data_dir=str(tmp_path))
    with socket.socket() as peer, socket.socket() as client, capture_logs() as said:
        code = asyncio.run(RunningMember(settings, peer, client).run(asyncio.Event()))
    assert code == EXIT_SUSPECT
    assert "its log ends at 5" in said[-1]["error"]
    assert "members remove" in said[-1]["error"]


def test_a_member_that_has_found_its_data_to_be_old_stays_down(tmp_path: Path) -> None:
    def run() -> tuple[int, str]:
        settings = MemberSettings(name="n1", members={"n1": "127.0.0.1:1"}, data_dir=str(tmp_path))
        with create_server(("127.0.0.1", 0)) as peer, create_server(("127.0.0.1", 0)) as client, capture_logs() as said:
            running = RunningMember(settings, peer, client)
            code = asyncio.run(asyncio.wait_for(running.run(asyncio.Event()), 60))
        return code, said[-1]["error"]

    with patch.object(Replica, "tick", side_effect=SafetyBrokenError("its log ends at 5")):
        first = run()
    assert first[0] == EXIT_SUSPECT
    assert run() == first


def test_a_member_logs_an_unusable_certificate_and_exits_with_a_temporary_error(tmp_path: Path) -> None:
    tls = ClusterTls(ca=str(tmp_path / "ca.pem"), cert="n1.pem", key="n1.key")
    settings = MemberSettings(name="n1", members={}, data_dir=str(tmp_path), tls=tls)
    with socket.socket() as peer, socket.socket() as client, capture_logs() as said:
        code = asyncio.run(RunningMember(settings, peer, client).run(asyncio.Event()))
    assert code == EXIT_TRANSIENT
    assert said[-1]["error"].startswith(f"coordination.embedded.tls: {tls.ca} cannot be read: No such file")


def test_a_member_that_has_crashed_while_joining_discards_the_unused_log(tmp_path: Path) -> None:
    """It joins again with a new uuid, so that log has another identity."""
    settings = MemberSettings(name="n1", members={}, data_dir=str(tmp_path))

    async def make_log(node_id: int) -> Identity | None:
        with socket.socket() as peer, socket.socket() as client:
            origin = Origin("n1", bytes([node_id]) * 16, cluster_id=7, node_id=node_id, joined=True)
            storage, _ = RunningMember(settings, peer, client)._make_log(Begin(origin))
        storage.close()
        return read_identity(OsDisk(str(tmp_path)))

    for node_id in (1, 2):
        assert asyncio.run(make_log(node_id)) == Identity(7, node_id, bytes([node_id]) * 16)
