"""A member that must not run ends with an exit code that prevents restarts, and with advice."""

import asyncio
import shutil
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from socket import create_server
from unittest.mock import patch

import pytest
from structlog.testing import capture_logs

from balancer.cluster.engine.refusals import RestoreError, SafetyBrokenError
from balancer.cluster.member import auto_bootstrap, member
from balancer.cluster.member.bootstrap import load_origin, save_origin
from balancer.cluster.member.bootstrap_rules import Begin, Origin, Wait
from balancer.cluster.member.member import MemberSettings, RunningMember
from balancer.cluster.member.replica import Replica
from balancer.cluster.storage.disk import Disk, OsDisk
from balancer.cluster.storage.errors import EXIT_SUSPECT, EXIT_TRANSIENT
from balancer.cluster.storage.identity import read_identity
from balancer.cluster.storage.wal_record import Identity
from balancer.config.model import ClusterTls
from balancer.errors import BalancerError
from tests.support.network.ports import free_ports
from tests.support.running.polling import until

PATIENCE = 30.0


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


class Machines:
    """Members of automatic memberships. Each name has an address of its own."""

    def __init__(self, folder: Path, *names: str) -> None:
        self._folder = folder
        self._ports = dict(zip(names, free_ports(len(names)), strict=True))

    def member(self, name: str, data_dir: str, *listed: str, at: str = "") -> RunningMember:
        addresses = {each: f"127.0.0.1:{port}" for each, port in self._ports.items()}
        seeds = tuple(addresses[each] for each in listed)
        own = {name: addresses[at or name]}
        settings = MemberSettings(name=name, members=own, data_dir=str(self._folder / data_dir), seeds=seeds)
        peer = create_server(("127.0.0.1", self._ports[at or name]))
        return RunningMember(settings, peer, create_server(("127.0.0.1", 0)))

    @asynccontextmanager
    async def running(self, name: str, data_dir: str, *listed: str, at: str = "") -> AsyncIterator[RunningMember]:
        started, stop = self.member(name, data_dir, *listed, at=at), asyncio.Event()
        run = asyncio.ensure_future(started.run(stop))
        try:
            yield started
        finally:
            stop.set()
            assert await run == 0


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    """`old` has founded a cluster, and the directory `moved` is a copy of its data."""
    machines = Machines(tmp_path, "old", "new", "stranger")

    async def found() -> None:
        async with machines.running("old", "old", "old") as old:
            await until(lambda: old.autopilot, PATIENCE)

    with patch.multiple(auto_bootstrap, LISTEN_FOR=0.0, _QUIET_FOR=0.0), capture_logs():
        asyncio.run(found())
        shutil.copytree(tmp_path / "old", tmp_path / "moved")
        yield machines


def test_a_moved_member_keeps_its_data_until_its_own_cluster_has_added_it(machines: Machines, tmp_path: Path) -> None:
    def files() -> dict[str, bytes]:
        return {each.name: each.read_bytes() for each in (tmp_path / "moved").iterdir()}

    async def scenario() -> None:
        running, before = machines.running, files()
        async with running("stranger", "stranger", "stranger"), running("new", "moved", "old", "stranger") as moved:
            await until(lambda: moved.bootstrap and "belongs to cluster" in moved.bootstrap.unreached, PATIENCE)
            await until(lambda: moved.bootstrap and "confirm-move" in moved.bootstrap.waits_for, PATIENCE)
            assert files() == before
            async with running("old", "old", "old"):
                await until(lambda: moved.autopilot and moved.service and len(moved.service.members()) == 2, PATIENCE)
        assert files()["identity"] != before["identity"]

    asyncio.run(scenario())


def test_a_confirmed_move_keeps_the_identity_and_the_log_records_the_address(machines: Machines) -> None:
    async def scenario() -> None:
        async with machines.running("new", "moved", "new") as moved:
            await until(lambda: moved.moved, PATIENCE)
            address = moved.moved.removesuffix("`").rpartition(" ")[2]
            assert "no member waits" in await moved.confirm_moves(["192.0.2.9:7001"])
            assert await moved.confirm_moves([address]) == ""
            service = moved.service
            assert service is not None
            await until(lambda: service.members()[0].address == address, PATIENCE)
            assert (service.members()[0].name, service.members()[0].uuid) == ("new", before.uuid)
        async with machines.running("new", "moved", "new") as again:
            await until(lambda: again.autopilot, PATIENCE)

    before = load_origin(OsDisk(str(machines._folder / "moved")))
    assert before is not None
    asyncio.run(scenario())


def test_the_only_member_moves_by_itself_unless_its_original_runs(machines: Machines, tmp_path: Path) -> None:
    async def scenario() -> None:
        shutil.copytree(tmp_path / "moved", tmp_path / "copy")
        async with machines.running("old", "old", "old") as old:
            await until(lambda: old.autopilot, PATIENCE)
            with patch.object(auto_bootstrap, "LISTEN_FOR", PATIENCE):
                async with machines.running("old", "copy", "old", at="new") as moved:
                    await until(lambda: moved.bootstrap and "for the leader" in moved.bootstrap.waits_for, PATIENCE)
                    with patch.object(auto_bootstrap, "LISTEN_FOR", 0.0):
                        assert moved.bootstrap is not None
                        assert isinstance(await moved.bootstrap._decide(), Wait)
        async with machines.running("old", "moved", "old", at="new") as moved:
            await until(lambda: moved.autopilot, PATIENCE)

    asyncio.run(scenario())


def test_an_interrupted_move_does_not_leave_the_former_voter_an_empty_log(machines: Machines, tmp_path: Path) -> None:
    """Back at its former address, it would have forgotten its votes and the writes that it has confirmed."""

    async def scenario() -> None:
        async with asyncio.timeout(PATIENCE), machines.running("old", "old", "old"):
            with patch.object(auto_bootstrap.MovedBootstrap, "begin", side_effect=OSError("the disk is full")):
                assert await machines.member("new", "moved", "old").run(asyncio.Event()) == EXIT_TRANSIENT

    asyncio.run(scenario())
    left = load_origin(OsDisk(str(tmp_path / "moved")))
    assert left is not None
    assert not left.begun


@pytest.mark.parametrize(
    ("origin", "founds"),
    [
        pytest.param(Origin("other", b"o" * 16), True, id="an image of a machine that had no cluster"),
        pytest.param(Origin("n1", b"o" * 16, 7, 1, begun=True, removed=True), False, id="a removed member"),
    ],
)
def test_a_member_of_an_automatic_membership_begins_anew(tmp_path: Path, origin: Origin, founds: bool) -> None:
    disk = OsDisk(str(tmp_path))
    save_origin(disk, origin)

    async def scenario() -> None:
        settings = MemberSettings(name="n1", members={"n1": "n1:1"}, data_dir=str(tmp_path), seeds=("n1:1",))
        running = RunningMember(settings, create_server(("127.0.0.1", 0)), create_server(("127.0.0.1", 0)))
        stop = asyncio.Event()
        run = asyncio.ensure_future(running.run(stop))
        await until(lambda: running.autopilot or (running.bootstrap and running.bootstrap.waits_for), PATIENCE)
        stop.set()
        assert await run == 0

    with patch.multiple(auto_bootstrap, LISTEN_FOR=0.0, _QUIET_FOR=0.0), capture_logs():
        asyncio.run(scenario())
    new = load_origin(disk)
    assert new is not None
    assert (new.name, new.begun, new.uuid == origin.uuid) == ("n1", founds, False)
