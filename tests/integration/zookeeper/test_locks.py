"""The locks of kazoo and Curator have one holder, and their sessions live on, while leaders are killed.

After SUSPENDED, a client does not know whether it still has its lock. But if it later writes to its ephemeral node, it
has had the lock all the time. So a holder writes twice, begins again after a lost connection, and then prints

    held BEGAN ASKED CZXID SESSION

BEGAN is the end of `acquire`, and ASKED the start of the last write, in nanoseconds of the machine's monotonic clock. A
delay of the client cannot make this claim wrong. A client fails if its node is gone, and prints `state NAME` for each
change of its connection.
"""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import cycle, pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.member.backups import backup_of
from balancer.cluster.member.restored_start import prepare
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.store.state_machine import StateMachine
from tests.integration.zookeeper.java_programs import java_program
from tests.integration.zookeeper.three_members import EncryptedMembers, ThreeMembers
from tests.integration.zookeeper.trusting_lockers import TrustingLockers
from tests.support.cluster import zookeeper as zk
from tests.support.cluster.three_balancers import NAMES, PATIENCE
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.network.certificates import issued, tls_files
from tests.support.running.tiers import scaled

KILL_EVERY = 6.0  # seconds; a daemon delays the start of a member that dies often
SESSIONS = 3  # of each program
SMALL_QUOTA = 4 * 1024 * 1024
KAZOO = (sys.executable, str(Path(__file__).with_name("kazoo_lockers.py")))


class Hold(NamedTuple):
    began: int
    proven: int
    czxid: int
    session: int


class Lockers:
    """A program whose sessions take turns at one lock."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self._process = process
        self._output = output

    def _lines(self, kind: str) -> list[list[str]]:
        whole = self._output.read_text().rpartition("\n")[0]
        return [line.split()[1:] for line in whole.splitlines() if line.startswith(kind)]

    def _errors(self) -> str:
        return self._output.with_suffix(".err").read_text()[-3000:]

    def holds(self) -> list[Hold]:
        return sorted(Hold(*map(int, fields)) for fields in self._lines("held"))

    def await_each_session(self) -> None:
        """Wait until each session has had the lock once more."""
        now = time.monotonic_ns()

        def all_had_it() -> bool:
            assert self._process.poll() is None, self._errors()
            return len({hold.session for hold in self.holds() if hold.began > now}) == SESSIONS

        assert wait_until(all_had_it, 2 * PATIENCE), self._errors()

    def check(self) -> str:
        """End the program, and return a summary."""
        states = [state for (state,) in self._lines("state")]
        self._process.communicate(timeout=PATIENCE)
        assert self._process.returncode == 0, self._errors()
        holds = self.holds()
        assert [pair for pair in pairwise(holds) if pair[0].proven > pair[1].began] == [], "two holders"
        assert [pair for pair in pairwise(holds) if pair[0].czxid >= pair[1].czxid] == [], "not in the queue's order"
        assert "LOST" not in states
        assert len({hold.session for hold in holds}) == SESSIONS
        return f"{self._output.stem}: {len(holds)} holds, {states.count('SUSPENDED')} times suspended"


@contextmanager
def running(command: Sequence[str], output: Path) -> Iterator[Lockers]:
    with (
        output.open("wb") as out,
        output.with_suffix(".err").open("wb") as err,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, stderr=err) as process,
    ):
        try:
            yield Lockers(process, output)
        finally:
            process.kill()


def test_a_lock_has_one_holder_when_the_leader_is_killed(tmp_path: Path) -> None:
    with ThreeMembers(tmp_path) as three:
        assert three.serving(), three.said()
        with running([*KAZOO, three.hosts], tmp_path / "kazoo.out") as kazoo:
            kazoo.await_each_session()
            three.kill_member(three.await_leader())
            kazoo.await_each_session()
            kazoo.check()


@pytest.mark.full(small="test_a_lock_has_one_holder_when_the_leader_is_killed")
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize("seconds", [scaled(60)])
def test_locks_have_one_holder_while_leaders_are_killed(tmp_path: Path, seconds: int) -> None:
    with (
        ThreeMembers(tmp_path) as three,
        running([*KAZOO, three.hosts], tmp_path / "kazoo.out") as kazoo,
        running(java_program("CuratorLockers.java", three.hosts), tmp_path / "curator.out") as curator,
    ):
        kazoo.await_each_session()
        curator.await_each_session()
        kills, until = 0, time.monotonic() + seconds
        while (began := time.monotonic()) < until:
            three.kill_member(three.await_leader())
            kills += 1
            time.sleep(max(0.0, began + KILL_EVERY - time.monotonic()))
            (kazoo if kills % 2 else curator).await_each_session()
        kazoo.await_each_session()
        curator.await_each_session()
        print(f"{kills} leaders killed", kazoo.check(), curator.check(), sep="; ")


class SmallStore(EncryptedMembers):
    """The quota is no setting, but a part of the state. So these members begin with a backup that has a small one."""

    def __init__(self, folder: Path) -> None:
        state = StateMachine(quota=SMALL_QUOTA)
        state.apply(1, 1, b"")  # a snapshot of no entry would not be loaded
        self._backup = folder / "backup"
        self._backup.write_bytes(b"".join(backup_of(state, 1, Membership())))
        super().__init__(folder)

    def start(self, name: str) -> Daemon:
        data = self.folder / name / "data"
        data.mkdir(mode=0o700, parents=True)
        with self._backup.open("rb") as backup:
            prepare(OsDisk(str(data)), name, backup)
        return super().start(name)


def as_root(three: EncryptedMembers, work: Callable[[zk.Client], None]) -> None:
    """Do `work` in a new session, and again if the connection is lost."""
    addresses = cycle(three.addresses.values())

    def done() -> bool:
        with suppress(OSError), zk.Client(next(addresses), tls=three.root) as client:
            work(client)
            return True
        return False

    assert wait_until(done, 4 * PATIENCE), three.said()


def fill(client: zk.Client) -> None:
    for size in (1_000_000, 30_000, 1_000, 0):
        while not (error := client.call(zk.create("/leak", bytes(size), zk.SEQUENTIAL)).error):
            pass
        assert error == zk.Error.QUOTA_EXCEEDED


def clean(client: zk.Client) -> None:
    leaked = [name for name in client.call(zk.get_children("/")).body if name.startswith("leak")]
    results = client.call(zk.multi(*(zk.delete(f"/{name}") for name in leaked))).body
    assert results == [(zk.Op.DELETE, None)] * len(leaked)


@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(
    ("members", "seconds"),
    [
        pytest.param(SmallStore, 0, id="once"),
        pytest.param(EncryptedMembers, scaled(60), id="long", marks=pytest.mark.full),
    ],
)
def test_locks_have_one_holder_with_users_tls_and_a_full_store(
    tmp_path: Path, members: type[EncryptedMembers], seconds: int
) -> None:
    """kazoo keeps its password, and so its sessions. The other lockers are shut out while they hold their lock."""
    shared = tls_files(issued("client.test", common_name="shared")).values()
    with members(tmp_path) as three:
        three.add_users(kazoo="of kazoo", app="0")
        three.call("auth/enable")
        with (
            running([*KAZOO, three.hosts, "kazoo:of kazoo", *shared], tmp_path / "kazoo.out") as kazoo,
            TrustingLockers(list(three.addresses.values()), "app:0") as trusting,
        ):
            kazoo.await_each_session()
            rounds, until = 0, time.monotonic() + seconds
            while not rounds or time.monotonic() < until:
                rounds += 1
                with trusting.shut_out(then=f"app:{rounds}"):
                    three.call("auth/user/changepw", name="app", password=str(rounds))
                three.kill_member(three.await_leader())
                three.call("auth/disable")
                trusting.login = "app:wrong"
                with trusting.shut_out(then=f"app:{rounds}"):
                    three.call("auth/enable")
                as_root(three, fill)
                three.kill_member(NAMES[rounds % 3])
                as_root(three, clean)
                kazoo.await_each_session()
            print(f"{rounds} rounds", kazoo.check(), trusting.check(), sep="; ")
        assert "Traceback" not in three.said()


def test_a_session_and_its_watch_survive_the_death_of_the_leader(tmp_path: Path) -> None:
    """The session's member does not come back. A second session is not resumed, so the next leader ends it."""
    with ThreeMembers(tmp_path) as three:
        assert three.serving(), three.said()
        dead = three.await_leader()
        writer, reader = (three.addresses[name] for name in NAMES if name != dead)
        with zk.Client(three.addresses[dead]) as first, zk.Client(three.addresses[dead], timeout_ms=15_000) as left:
            created = first.call(zk.create("/resumed", flags=zk.EPHEMERAL, op=zk.Op.CREATE2)).body[1]
            assert left.call(zk.create("/left", flags=zk.EPHEMERAL)).error == zk.Error.OK
            assert first.call(zk.exists("/left", watch=True)).error == zk.Error.OK
            three.daemons[dead].kill()
            first.wait_closed()
        assert wait_until(lambda: three.leader() not in (None, dead), PATIENCE), three.said()
        with zk.Client(writer, session=first.session, zxid=first.zxid) as resumed:
            assert resumed.session == first.session
            resumed.call(zk.set_watches(first.zxid, ["/left"], [], []))
            assert wait_until(lambda: resumed.call(zk.PING) and resumed.events, PATIENCE)
            assert resumed.events == [zk.Event(zk.DELETED, "/left")]
            assert resumed.call(zk.exists("/resumed")).body == created
            with zk.Client(reader, session=left.session) as expired:
                assert expired.session.id == 0
