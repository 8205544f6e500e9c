"""The real `etcdctl` at real members: with and without TLS, with users, and across a restart."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from aetcd.rpc import rpc_pb2 as pb

from tests.support.cluster.three_balancers import PATIENCE, put
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.etcd.etcd_grpc import RawClient
from tests.support.network.ports import free_ports

# Debian's etcd-client.
PROGRAM = shutil.which("etcdctl", path="/usr/bin:/usr/local/bin") or ""

pytestmark = [
    pytest.mark.both_engines,
    pytest.mark.real_part("etcdctl"),
    pytest.mark.skipif(not PROGRAM, reason="etcd-client is not installed"),
]

TIMEOUT = 30
FILES = {"ca": "ca.pem", "cert": "n1.pem", "key": "n1.key"}


class Member:
    """A cluster of one member in `folder`, and etcdctl for it. With `tls`, the client `ctl` has a certificate."""

    def __init__(self, folder: Path, *, tls: bool = False) -> None:
        self.folder = folder
        peer, self.port = free_ports(2)
        self._embedded: dict[str, Any] = {
            "name": "n1",
            "members": {"n1": f"127.0.0.1:{peer}"},
            "client": f"127.0.0.1:{self.port}",
            "data_dir": str(folder / "data"),
            "auto_compaction": False,
            "progress_interval": "100ms",
        }
        self._options = [f"--endpoints=http{'s' * tls}://127.0.0.1:{self.port}"]
        if tls:
            (folder / "n1.yaml").write_text(json.dumps({"coordination": {"embedded": self._embedded}}))
            for more in ([], ["--client", "ctl", "--may", "admin"]):
                command = [sys.executable, "-m", "balancer", "cluster", "certificates", "n1.yaml", *more]
                subprocess.run(command, cwd=folder, check=True, capture_output=True)
            self._embedded["tls"] = {name: f"certificates/{file}" for name, file in FILES.items()}
            self._options += [
                "--cacert=certificates/ca.pem",
                "--cert=certificates/ctl.pem",
                "--key=certificates/ctl.key",
            ]

    @contextmanager
    def running(self) -> Iterator[Daemon]:
        with Daemon({"coordination": {"embedded": self._embedded}}, self.folder) as daemon:
            assert wait_until(lambda: daemon.events("member.became_ready"), PATIENCE), daemon.stderr
            self.token = daemon.token
            yield daemon

    def _start(self, words: str, **streams: Any) -> subprocess.Popen[str]:
        command = [PROGRAM, f"--command-timeout={TIMEOUT}s", f"--dial-timeout={TIMEOUT}s", *self._options]
        environ = {**os.environ, "ETCDCTL_API": "3"}
        return subprocess.Popen([*command, *words.split()], env=environ, cwd=self.folder, text=True, **streams)

    def ask(self, words: str, given: str = "", *, fails: bool = False) -> str:
        """Return all output of a command."""
        with self._start(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            try:
                output, _ = process.communicate(given, timeout=2 * TIMEOUT)
            finally:
                process.kill()
        assert bool(process.returncode) == fails, output
        return output

    @contextmanager
    def following(self, words: str) -> Iterator[Path]:
        """Run a command that does not end. Yield the file with its output."""
        path = self.folder / "-".join(words.split())
        with path.open("w") as file, self._start(words, stdout=file) as process:
            try:
                yield path
            finally:
                process.kill()


def shows(path: Path, text: str) -> bool:
    return wait_until(lambda: text in path.read_text(), PATIENCE)


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Member]:
    member = Member(tmp_path_factory.mktemp("member"))
    with member.running():
        yield member


def test_grpc_and_json_share_the_keys_and_the_port(member: Member) -> None:
    assert wait_until(lambda: put(member.port), PATIENCE)
    assert member.ask("put k green --prev-kv") == "OK\nk\na\n"
    assert member.ask("get k") == "k\ngreen\n"


@pytest.mark.ci
def test_transactions_and_large_values(member: Member) -> None:
    assert member.ask("txn", 'create("new") = "0"\n\nput new 1\n\nget new\n\n') == "SUCCESS\n\nOK\n"
    assert member.ask("put large", "v" * 1_500_000) == "OK\n"
    assert member.ask("get large --print-value-only") == "v" * 1_500_000 + "\n"
    assert "etcdserver: request is too large" in member.ask("put large", "v" * 1_600_000, fails=True)


@pytest.mark.ci
def test_leases_locks_and_elections(member: Member) -> None:
    lease = member.ask("lease grant 600").split()[1]
    assert "TTL(600)" in member.ask(f"lease keep-alive --once {lease}")
    assert "revoked" in member.ask(f"lease revoke {lease}")
    assert member.ask("lock job echo held") == "held\n"
    with member.following("elect chief me") as elected, member.following("elect --listen chief") as observed:
        assert shows(elected, "me\n")
        assert shows(observed, "me\n")


@pytest.mark.ci
def test_a_quiet_watch_gets_progress_reports(member: Member) -> None:
    async def revisions() -> list[int]:
        transport, client = await asyncio.get_running_loop().create_connection(RawClient, "127.0.0.1", member.port)
        with closing(transport):
            call = client.begin("Watch/Watch")  # etcdctl 3.4 cannot ask for reports
            await call.send(pb.WatchRequest(create_request={"key": b"quiet", "progress_notify": True}))
            return [(await call.next(pb.WatchResponse)).header.revision for _ in range(4)]

    assert all(asyncio.run(asyncio.wait_for(revisions(), PATIENCE)))


@pytest.mark.ci
def test_members_and_maintenance(member: Member) -> None:
    assert ", started, n1, " in member.ask("member list")
    assert ", 3.5.13, " in member.ask("endpoint status")
    assert "is healthy" in member.ask("endpoint health")
    assert member.ask("alarm list") == ""
    assert "Finished" in member.ask("defrag")
    assert "need a credential" in member.ask("member remove ffffffffffffffff", fails=True)
    assert "member not found" in member.ask(f"--user root:{member.token} member remove ffffffffffffffff", fails=True)
    assert "balancer cluster snapshot save" in member.ask("snapshot save file", fails=True)


@pytest.mark.ci
def test_tls_users_and_a_watch_across_a_restart(tmp_path: Path) -> None:
    member = Member(tmp_path, tls=True)
    setup = (
        *("user add root:secret", "user grant-role root root", "user add ctl --no-password", "role add app"),
        *("role grant-permission app --prefix readwrite app", "user grant-role ctl app", "auth enable"),
    )
    with member.running() as first:
        for words in setup:
            member.ask(words)
        assert "permission denied" in member.ask("put other 1", fails=True)
        assert "authentication failed" in member.ask("--user root:wrong get other", fails=True)
        assert member.ask("--user root:secret put other 1") == "OK\n"
        assert wait_until(lambda: "ctl" in [each["user"] for each in first.events("cluster.request_refused")], PATIENCE)
        with member.following("watch app --rev 1") as watched:
            member.ask("put app one")
            assert shows(watched, "one\n")
            assert first.stop() == 0
            with member.running():
                member.ask("put app two")
                assert shows(watched, "two\n")
            assert watched.read_text() == "PUT\napp\none\nPUT\napp\ntwo\n"
