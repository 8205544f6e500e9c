"""The member process beside the workers: three daemons found a cluster and lose members, but no request fails."""

import asyncio
import http.client
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from balancer.cluster.storage.errors import EXIT_REMOVED, EXIT_SUSPECT
from balancer.config.model import Bind, EmbeddedCluster, Log
from balancer.daemon.member_process import member_process
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from tests.support.cluster.engines import chosen_engine
from tests.support.cluster.three_balancers import (
    NAMES,
    PATIENCE,
    Three,
    ask,
    configuration,
    members_below,
    members_of,
    put,
    value_at,
)
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.queries import get
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Three]:
    with Three(tmp_path_factory.mktemp("three")) as made:
        assert made.serving(), made.said()
        yield made


def test_a_single_member_returns_what_was_written(tmp_path: Path) -> None:
    peer, client = free_ports(2)
    with Daemon(configuration("n1", {"n1": peer}, client, tmp_path / "data"), tmp_path) as daemon:
        assert wait_until(lambda: put(client, "Zm9v"), PATIENCE), daemon.stderr
        assert value_at(client) == "Zm9v"


def test_a_value_written_at_one_member_can_be_read_at_all(three: Three) -> None:
    assert put(three.clients["n2"], "Zm9v")
    assert {value_at(port) for port in three.clients.values()} == {"Zm9v"}


def test_a_killed_leader_is_replaced_and_returns(three: Three) -> None:
    leader = three.leader()
    assert leader is not None
    daemon = three.daemons[leader]
    (pid,) = members_of(daemon)
    os.kill(pid, signal.SIGKILL)
    others = [port for name, port in three.clients.items() if name != leader]
    assert wait_until(lambda: put(others[0], "YmFy"), PATIENCE)
    assert get(daemon.address("web"), "/")[0] == 200
    assert wait_until(lambda: value_at(three.clients[leader]) == "YmFy", PATIENCE), daemon.stderr
    assert daemon.events("member.ended")


def test_requests_are_served_without_a_quorum(three: Three) -> None:
    stopped = [pid for name in ("n1", "n2") for pid in members_of(three.daemons[name])]
    for pid in stopped:
        pause(pid)
    try:
        assert ask(three.clients["n3"], "/v3/kv/put", {"key": "aw==", "value": "YQ=="}, timeout=1.0) is None
        for daemon in three.daemons.values():
            assert {get(daemon.address("web"), "/")[0] for _ in range(20)} == {200}
    finally:
        for pid in stopped:
            resume(pid)
    assert wait_until(lambda: put(three.clients["n3"], "Zm9v"), PATIENCE)


@pytest.mark.ci
def test_a_member_with_suspect_data_stays_down_while_requests_are_served(tmp_path: Path) -> None:
    peer, client = free_ports(2)
    text = configuration("n1", {"n1": peer}, client, tmp_path / "data")
    with Daemon(text, tmp_path) as daemon:
        assert wait_until(lambda: put(client), PATIENCE), daemon.stderr
    log = next(file for file in sorted((tmp_path / "data").iterdir()) if file.name.startswith("wal-"))
    data = bytearray(log.read_bytes())
    data[200] ^= 1
    log.write_bytes(data)
    with Daemon(text, tmp_path) as daemon:
        assert wait_until(lambda: daemon.events("member.became_suspect"), PATIENCE), daemon.stderr
        assert get(daemon.address("web"), "/")[0] == 200
        assert members_of(daemon) == []
        status, text = get(daemon.admin_address, "/readyz")
        assert (status, b"member" in text) == (200, True)
        told = daemon.events("member.failed")
        assert any("rejoin" in event["error"] for event in told), told


@pytest.mark.ci
def test_a_member_accepts_requests_for_its_advertised_name(tmp_path: Path) -> None:
    """It also accepts the names in admin.hosts. Any other name may belong to a web page whose DNS points to this
    machine.
    """
    peer, client = free_ports(2)
    (tmp_path / "secret").write_text("a secret of a good length")
    text = configuration("n1", {"n1": peer}, client, tmp_path / "data")
    text["admin"] = {"bind": "127.0.0.1:0", "hosts": ["also.internal"]}
    text["coordination"]["embedded"] |= {
        "members": {"n1": f"lb1.internal:{peer}"},
        "bind": f"127.0.0.1:{peer}",
        "peer_secret_file": str(tmp_path / "secret"),
    }

    def status_for(host: str) -> int:
        with closing(http.client.HTTPConnection("127.0.0.1", client, timeout=PATIENCE)) as connection:
            connection.request("GET", "/version", headers={"Host": f"{host}:{client}"})
            return connection.getresponse().status

    with Daemon(text, tmp_path) as daemon:
        assert wait_until(lambda: put(client), PATIENCE), daemon.stderr
        assert [status_for(host) for host in ("lb1.internal", "also.internal", "other.internal")] == [200, 200, 403]


@pytest.mark.ci
def test_a_restarted_balancer_serves_even_if_the_ports_of_its_member_are_in_use(tmp_path: Path) -> None:
    """The member from before the crash may hang and still use its addresses. The new one starts when they are free."""
    peer, client = free_ports(2)
    text = configuration("n1", {"n1": peer}, client, tmp_path / "data")
    with Daemon(text, tmp_path) as daemon:
        assert wait_until(lambda: put(client), PATIENCE), daemon.stderr
        (member,) = members_of(daemon)
        daemon.kill()
    assert wait_until(lambda: not Path(f"/proc/{member}").exists(), PATIENCE)
    with ExitStack() as taken:
        for port in (peer, client):
            taken.enter_context(socket.create_server(("127.0.0.1", port)))
        with Daemon(text, tmp_path) as daemon:
            assert get(daemon.address("web"), "/")[0] == 200
            assert wait_until(lambda: daemon.events("member.failed"), PATIENCE), daemon.stderr
            assert "already in use" in daemon.events("member.failed")[0]["error"]
            taken.close()
            assert wait_until(lambda: put(client), PATIENCE), daemon.stderr


@pytest.mark.ci
def test_a_member_that_hangs_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """To save time, the member is replaced after 2 missing reports here, and not after 30."""
    monkeypatch.setattr(member_process, "SILENCE_MAX", 2)
    peer, client = (Bind(host="127.0.0.1", port=port) for port in free_ports(2))
    members = {"n1": f"127.0.0.1:{peer.port}"}
    cluster = EmbeddedCluster(
        name="n1", members=members, client=client, peer=peer, data_dir=str(tmp_path / "data"), engine=chosen_engine()
    )

    async def story() -> None:
        counted = Aggregate()
        member = member_process.MemberProcess(cluster, Log(), counted)
        running = asyncio.ensure_future(member.run())
        try:
            async with asyncio.timeout(PATIENCE):
                while not counted.values(metrics.CLUSTER_TERM, ())[0]:
                    await asyncio.sleep(0.02)
                (hanging,) = members_below(os.getpid())
                pause(hanging)
                while not await asyncio.to_thread(put, client.port):
                    await asyncio.sleep(0.02)
                assert hanging not in members_below(os.getpid())
        finally:
            await member.stop()
            member.close()
            await running

    asyncio.run(story())


@pytest.mark.parametrize("code", [EXIT_REMOVED, EXIT_SUSPECT])
def test_clients_are_refused_at_once_if_the_member_will_not_run_again(
    code: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the member's socket stayed open, clients could connect, and would wait for an answer."""
    peer, client = (Bind(host="127.0.0.1", port=port) for port in free_ports(2))
    members = {"n1": f"127.0.0.1:{peer.port}"}
    cluster = EmbeddedCluster(
        name="n1", members=members, client=client, peer=peer, data_dir=str(tmp_path / "data"), engine=chosen_engine()
    )

    async def life(_: object) -> int:
        return code

    monkeypatch.setattr(member_process.MemberProcess, "_life", life)
    member = member_process.MemberProcess(cluster, Log(), Aggregate())
    try:
        asyncio.run(member.run())
        for port in (peer.port, client.port):
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port), PATIENCE)
    finally:
        member.close()


@pytest.mark.ci
def test_unreadable_files_of_a_member_are_logged_but_not_treated_as_corrupt_data(tmp_path: Path) -> None:
    """The member is started again and again, until the files can be read."""
    peer, client = free_ports(2)
    (tmp_path / "file").touch()
    (tmp_path / "secret").write_text("a secret of a good length")
    text = configuration("n1", {"n1": peer}, client, tmp_path / "file" / "data")
    text["coordination"]["embedded"]["peer_secret_file"] = str(tmp_path / "secret")
    with Daemon(text, tmp_path) as daemon:

        def told(words: str) -> bool:
            return any(words in event["error"] for event in daemon.events("member.failed"))

        assert wait_until(lambda: told("data_dir: "), PATIENCE), daemon.stderr
        (tmp_path / "secret").unlink()
        assert wait_until(lambda: told("peer_secret_file: "), PATIENCE), daemon.stderr
        (tmp_path / "secret").write_text("a secret of a good length")
        (tmp_path / "file").unlink()
        assert wait_until(lambda: put(client), PATIENCE), daemon.stderr
        assert daemon.events("member.became_suspect") == []
        assert not any("exception" in event for event in daemon.events())


def command(client: int, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `balancer cluster ...` at the member with this port for clients."""
    line = [sys.executable, "-m", "balancer", "cluster", "--endpoints", f"http://127.0.0.1:{client}", *arguments]
    return subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE, check=False)


@pytest.mark.ci
@pytest.mark.both_engines
def test_a_new_member_can_be_promoted_then_made_leader_and_then_removed(three: Three, tmp_path: Path) -> None:
    """All requests go to a follower."""
    assert put(three.clients["n1"], "Zm9v")
    follower = next(name for name in NAMES if name != three.leader())
    client = three.clients[follower]
    (peer, own) = free_ports(2)
    text = configuration("n4", {**three.peers, "n4": peer}, own, tmp_path / "data")
    text["coordination"]["embedded"]["join"] = True
    with Daemon(text, tmp_path) as newcomer:
        added = command(client, "members", "add", f"http://127.0.0.1:{peer}")
        assert added.returncode == 0, added.stdout + added.stderr
        assert wait_until(lambda: value_at(own) == "Zm9v", PATIENCE), newcomer.stderr
        assert wait_until(lambda: command(client, "members", "promote", "n4").returncode == 0, PATIENCE)
        assert command(client, "members", "transfer", "n4").returncode == 0
        status = ask(own, "/v3/maintenance/status", {})
        assert status is not None
        assert status["leader"] == status["header"]["member_id"]
        assert put(own, "YmFy")
        assert command(own, "members", "transfer", follower).returncode == 0
        assert command(client, "members", "remove", "n4").returncode == 0
        assert wait_until(lambda: put(client, "Zm9v"), PATIENCE)
        listed = ask(client, "/v3/cluster/member/list", {})
        assert listed is not None
        assert sorted(member["name"] for member in listed["members"]) == list(NAMES)
