"""The way back to an earlier release never ends silently, and an upgrade never succeeds without its member."""

import os
import signal
import socket
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from balancer.cluster.engine.log_entry import EntryKind
from balancer.cluster.member.bootstrap import origin_in, save_origin
from balancer.cluster.storage.disk import OsDisk
from tests.support.cluster import zookeeper as zk
from tests.support.cluster.three_balancers import PATIENCE, configuration, members_of, merged, put
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.releases import RELEASES
from tests.support.daemons.upgrades import upgrade
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.timeout(300)
CI, FULL = pytest.mark.ci, pytest.mark.full


class Alone:
    """A cluster of one member with Raft, whose package can be replaced."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.installed = Installation(folder / "site")
        self.peer, self.client, port = free_ports(3)
        self.zookeeper = f"127.0.0.1:{port}"

    def config(self, **member: Any) -> dict[str, Any]:
        text = configuration("n1", {"n1": self.peer}, self.client, self.folder / "data")
        text["coordination"]["embedded"].pop("engine", None)
        return merged(text, {"workers": 1, "coordination": {"embedded": member}})

    def start(self, **member: Any) -> Daemon:
        self.installed.put("9.0.0")
        return Daemon(self.config(**member), self.folder, environ=self.installed.environ, current_folder=self.folder)

    def serves(self) -> bool:
        return wait_until(lambda: put(self.client), PATIENCE)


def checked(daemon: Daemon) -> str:
    done = CliRunner().invoke(main, ["check", str(daemon.config_path)])
    assert done.exit_code == 0, done.output
    return done.output


@pytest.mark.parametrize(
    ("release", "engine", "operations", "reason"),
    [
        pytest.param(RELEASES["0.4.0"], "raft", 2001, "releases up to 0.4 cannot run", marks=CI),
        pytest.param(RELEASES["0.3.0"], "raft", 1, "releases up to 0.3 cannot run", marks=FULL),
        pytest.param(RELEASES["0.2.0"], "paxos", 0, "releases up to 0.2 cannot run", marks=FULL),
        pytest.param(RELEASES["0.1.0"], "raft", 1, "the new version ended", marks=FULL),
    ],
)
def test_a_release_that_cannot_read_the_data_is_refused_and_the_member_stays(
    release: str, engine: str, operations: int, reason: str, tmp_path: Path
) -> None:
    alone = Alone(tmp_path)
    with alone.start(zookeeper=alone.zookeeper, engine=engine) as daemon:
        assert alone.serves(), daemon.stderr
        assert "after the first session" in checked(daemon)
        assert wait_until(lambda: daemon.events("member.way_back_at_risk"), PATIENCE)
        if operations:
            with zk.Client(alone.zookeeper) as client:
                assert client.call(zk.multi(*[zk.check("/", -1)] * operations)).error == zk.Error.OK
            assert "warning" not in checked(daemon)
        assert wait_until(lambda: daemon.events("member.way_back_ended"), PATIENCE)
        member = members_of(daemon)
        alone.installed.put_commit(release)
        daemon.write(alone.config())
        status, answer = upgrade(daemon)
        assert (status, reason in str(answer)) == (409, True), answer
        os.kill(daemon.pid, signal.SIGUSR2)
        assert wait_until(lambda: len(daemon.events("daemon.upgrade_failed")) == 2, PATIENCE), daemon.stderr
        assert alone.serves()
        assert members_of(daemon) == member


@pytest.mark.parametrize(
    ("release", "kind"),
    [
        pytest.param(RELEASES["0.4.0"], EntryKind.TREE_COMMAND, marks=CI),
        pytest.param(RELEASES["0.3.0"], EntryKind.USER_COMMAND, marks=FULL),
        pytest.param(RELEASES["0.2.0"], EntryKind.USER_COMMAND, marks=FULL),
    ],
)
def test_a_release_that_reads_the_data_takes_over_and_the_command_checks_its_successor(
    release: str, kind: EntryKind, tmp_path: Path
) -> None:
    alone = Alone(tmp_path)
    with alone.start() as daemon, socket.create_server(("127.0.0.1", 0)) as taken:
        assert alone.serves(), daemon.stderr
        origin = origin_in(str(tmp_path / "data"))
        assert origin is not None
        save_origin(OsDisk(str(tmp_path / "data")), msgspec.structs.replace(origin, newest_kind=kind))
        alone.installed.put_commit(release)
        assert upgrade(daemon)[0] == 200, daemon.stderr
        assert alone.serves()
        alone.installed.put("9.0.0")
        daemon.write(alone.config(client=f"127.0.0.1:{taken.getsockname()[1]}"))
        done = CliRunner().invoke(main, ["upgrade", "--admin", "{}:{}".format(*daemon.admin_address)])
        assert (done.exit_code, "its cluster member is down" in done.output) == (1, True), done.output


@pytest.mark.parametrize(
    "release",
    [
        pytest.param("", marks=CI),
        *(pytest.param(each, marks=FULL) for each in (RELEASES["0.4.0"], RELEASES["0.3.0"], RELEASES["0.2.0"])),
    ],
)
def test_the_daemon_reports_that_the_member_of_its_successor_is_down(release: str, tmp_path: Path) -> None:
    alone = Alone(tmp_path)
    with alone.start() as daemon:
        assert alone.serves(), daemon.stderr
        (tmp_path / "data" / "identity").write_text("damaged")
        if release:
            alone.installed.put_commit(release)
        status, answer = upgrade(daemon)
        assert (status, "its cluster member is down: it " in str(answer)) == (409, True), answer
        assert wait_until(lambda: daemon.events("daemon.upgrade_incomplete"), PATIENCE)
