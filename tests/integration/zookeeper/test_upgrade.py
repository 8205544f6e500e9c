"""Rolling upgrades of real daemons: from the last release without ZooKeeper's protocol, and from the first with it."""

import shutil
from pathlib import Path
from typing import Any

import pytest

from balancer.cluster.engine.log_entry import EntryKind
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.wal_replay import replay
from balancer.cluster.storage.wal_segment import read_segments
from tests.integration.coordination.steady_use import SteadyUse
from tests.support.cluster import zookeeper as zk
from tests.support.cluster.three_balancers import NAMES, PATIENCE, Three, ask, put
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.installation import SOURCES, Installation
from tests.support.daemons.releases import RELEASES
from tests.support.daemons.upgrades import upgrade
from tests.support.network.ports import free_ports

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]

RELEASED = RELEASES["0.3.0"]
FIRST_RULES = RELEASES["0.4.0"]


class Upgrading(Three):
    """Three daemons that begin with the release. Each has a port for ZooKeeper if its code allows that."""

    def __init__(self, folder: Path, release: str = RELEASED) -> None:
        self._had_port = release != RELEASED
        self._released = Installation(folder / "released")
        self._released.put_commit(release)
        self._upgraded: set[str] = set()
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, free_ports(3), strict=True)}
        super().__init__(folder, extra=self._settings)

    def _settings(self, name: str) -> dict[str, Any]:
        member = {"zookeeper": self.addresses[name]} if self._had_port or name in self._upgraded else {}
        return {"workers": 1, "coordination": {"embedded": member}}

    def _install(self, name: str, *, old: bool) -> None:
        (self._upgraded.discard if old else self._upgraded.add)(name)
        package = self.folder / name / "balancer"
        shutil.rmtree(package, ignore_errors=True)
        shutil.copytree(self._released.package if old else SOURCES, package, symlinks=True)

    def start(self, name: str, *, old: bool = True) -> Daemon:
        self._install(name, old=old)
        home = self.folder / name
        environ = {"PYTHONPATH": str(home)}
        self.daemons[name] = Daemon(self.configuration(name), home, environ=environ, current_folder=home)
        return self.daemons[name]

    def upgrade(self, name: str) -> None:
        """Replace the package below the running daemon, and do what `balancer upgrade` does."""
        daemon = self.daemons[name]
        self._install(name, old=False)
        daemon.write(self.configuration(name))
        assert upgrade(daemon)[0] == 200, daemon.stderr
        assert wait_until(lambda: zk.serves(self.addresses[name]) and put(self.clients[name]), PATIENCE), self.said()

    def lead(self, name: str) -> None:
        """Make this member the leader. It has a link to each other member when this returns."""
        status = ask(self.clients[name], "/v3/maintenance/status", {}, PATIENCE)
        assert status is not None, self.said()
        target = {"targetID": status["header"]["member_id"]}

        def leads() -> bool:
            ask(self.clients[name], "/v3/maintenance/transfer-leadership", target)
            return self.serving() and self.leader() == name

        assert wait_until(leads, PATIENCE), self.said()

    def await_line(self, name: str, text: str) -> None:
        assert wait_until(lambda: text in self.daemons[name].stderr, PATIENCE), self.said()

    def kinds_in_log(self, name: str) -> set[EntryKind]:
        """The member must be stopped."""
        log = replay(read_segments(OsDisk(str(self.folder / name / "data"))))[0]
        return {entry.kind for entry in (*log.entries, *(slot.entry for slot in log.slots.values()))}


def clients_are_refused_while_n3_is_old(three: Upgrading) -> None:
    for leader in ("n3", "n1"):
        three.lead(leader)
        for name in ("n1", "n2"):
            with pytest.raises(zk.ClosedError):
                zk.Client(three.addresses[name])
    three.await_line("n1", "all members must run a release with ZooKeeper's protocol. n3 runs an older release")
    three.daemons["n1"].stop()
    assert three.kinds_in_log("n1") - {EntryKind.MEMBERSHIP} == {EntryKind.COMMAND}
    three.start("n1", old=True)  # the way back is still open
    assert three.serving(), three.said()
    three.upgrade("n1")


def the_release_stays_out_after_the_first_client(three: Upgrading) -> None:
    three.lead("n1")
    three.daemons["n3"].stop()  # so its data is still good for the release
    with zk.Client(three.addresses["n1"]) as client:
        assert client.call(zk.create("/kept", b"value")).error == zk.Error.OK
    three.start("n3", old=True)
    for name in NAMES:
        three.await_line(name, "n3 runs an older release, which cannot read the ZooKeeper nodes of this cluster")
    three.upgrade("n3")

    three.daemons["n2"].stop()
    assert EntryKind.TREE_COMMAND in three.kinds_in_log("n2")
    refusing = three.start("n2", old=True)
    assert wait_until(lambda: refusing.events("member.became_suspect"), PATIENCE), refusing.stderr
    three.await_line("n2", "a newer release has written to the data directory")
    three.upgrade("n2")


def test_a_rolling_upgrade_loses_no_write_and_then_serves_zookeepers_clients(tmp_path: Path) -> None:
    with Upgrading(tmp_path) as three:
        assert three.serving(), three.said()
        with SteadyUse([f"http://127.0.0.1:{port}" for port in three.clients.values()], "load", pause=0.2) as use:
            three.lead("n1")
            three.upgrade("n1")
            three.upgrade("n2")
            clients_are_refused_while_n3_is_old(three)
            three.upgrade("n3")
            the_release_stays_out_after_the_first_client(three)
        use.check()
        print(f"{len(use.acknowledged)} writes were acknowledged, and {len(use.errors)} calls failed")
        for address in three.addresses.values():
            with zk.Client(address) as client:
                assert client.call(zk.get_data("/kept")).body[0] == b"value"


def test_the_second_rules_wait_for_the_last_member_and_change_no_earlier_answer(tmp_path: Path) -> None:
    def create(name: str, path: str) -> None:
        with zk.Client(three.addresses[name]) as client:
            client.call(zk.multi(*[zk.check("/", -1)] * 2_500, zk.create(f"{path}-multi")))
            client.call(zk.create(f"{path}-x509", acl=[(zk.ALL, "x509", "CN=deploy")]))
            assert client.call(zk.create(path)).error == zk.Error.OK

    with Upgrading(tmp_path, FIRST_RULES) as three:
        assert three.serving(), three.said()
        create("n1", "/old")
        three.upgrade("n1")
        three.upgrade("n2")
        for leader in ("n3", "n1"):
            three.lead(leader)
            create("n1", f"/{leader}")
        three.await_line("n1", "n3 runs an older release: upgrade it")
        three.daemons["n1"].stop()
        three.start("n1", old=True)  # the way back is still open
        assert three.serving(), three.said()
        three.upgrade("n1")
        three.upgrade("n3")
        three.lead("n1")
        three.daemons["n3"].stop()
        create("n1", "/new")
        three.start("n3", old=True)
        three.await_line("n1", "n3 runs an older release, which cannot read the ZooKeeper nodes of this cluster")
        three.upgrade("n3")
        for address in three.addresses.values():
            with zk.Client(address) as client:
                found = set(client.call(zk.get_children("/")).body)
                assert found == {"zookeeper", "old", "n3", "n1", "new", "new-multi", "new-x509"}
