"""The real `etcdctl` at a member."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.three_balancers import PATIENCE
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.network.ports import free_ports
from tests.support.running.tiers import others_in_ci

PROGRAM = shutil.which("etcdctl", path="/usr/bin:/usr/local/bin") or ""

pytestmark = [pytest.mark.real_part("etcdctl"), pytest.mark.skipif(not PROGRAM, reason="etcd-client is not installed")]

TIMEOUT = 30


def etcdctl(folder: Path, *words: str) -> "subprocess.CompletedProcess[str]":
    """Run the etcdctl of the system (Debian's etcd-client). The etcdctl of etcd 3.5.1 does not support TLS 1.3."""
    return subprocess.run(
        [PROGRAM, f"--command-timeout={TIMEOUT}s", f"--dial-timeout={TIMEOUT}s", *words],
        env={**os.environ, "ETCDCTL_API": "3"},
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=2 * TIMEOUT,
        check=False,
    )


@pytest.fixture(scope="module", params=others_in_ci(["plain", "tls"]))
def member(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Daemon, str]]:
    """A member of a cluster, and the options that etcdctl needs for it."""
    folder = tmp_path_factory.mktemp("member")
    peer, client = free_ports(2)
    embedded = {
        "name": "n1",
        "members": {"n1": f"127.0.0.1:{peer}"},
        "client": f"127.0.0.1:{client}",
        "data_dir": str(folder / "data"),
    }
    url, options = f"http://127.0.0.1:{client}", ""
    if request.param == "tls":
        (folder / "n1.yaml").write_text(f"coordination: {{embedded: {embedded}}}\n".replace("'", '"'))
        for more in ([], ["--client", "ctl"]):
            command = [sys.executable, "-m", "balancer", "cluster", "certificates", "n1.yaml", *more]
            subprocess.run(command, cwd=folder, check=True, capture_output=True)
        embedded["tls"] = {name: f"certificates/{file}" for name, file in FILES.items()}  # type: ignore[assignment]
        url = f"https://127.0.0.1:{client}"
        options = " --cacert=certificates/ca.pem --cert=certificates/ctl.pem --key=certificates/ctl.key"
    with Daemon({"coordination": {"embedded": embedded}}, folder) as daemon:
        assert wait_until(lambda: daemon.events("member.became_ready"), PATIENCE), daemon.stderr
        yield daemon, f"--endpoints={url}{options}"


FILES = {"ca": "ca.pem", "cert": "n1.pem", "key": "n1.key"}


def test_keys_watches_and_locks(member: tuple[Daemon, str]) -> None:
    daemon, options = member

    def ask(words: str) -> str:
        done = etcdctl(daemon.folder, *options.split(), *words.split())
        assert done.returncode == 0, done.stderr
        return done.stdout

    assert ask("put color green") == "OK\n"
    assert ask("get color") == "color\ngreen\n"
    assert ask("lock job echo held") == "held\n"
    assert "n1" in ask("member list")
    assert ask("alarm list") == ""
