"""Clients that speak gRPC learn at once that the cluster has only the JSON API. The tests use the real `etcdctl`."""

import os
import shutil
import subprocess
import sys
import time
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


@pytest.mark.parametrize("words", others_in_ci(["put color green", "get color", "member list", "endpoint status"]))
def test_each_command_fails_at_once_and_names_the_json_api(member: tuple[Daemon, str], words: str) -> None:
    daemon, options = member
    began = time.monotonic()
    done = etcdctl(daemon.folder, *options.split(), *words.split())
    assert time.monotonic() - began < TIMEOUT, "it was told, and did not give up"
    assert done.returncode != 0
    url = options.partition("=")[2].partition(" ")[0]
    assert f"this cluster has only the JSON API of etcd, at {url}/v3/" in done.stderr
    # etcdctl connects again at once, and may exit in the middle of that handshake.
    refused = [each for each in daemon.events("member.client_refused") if "closed the connection" not in each["reason"]]
    assert {(each["client"], "gRPC" in each["reason"]) for each in refused} == {("127.0.0.1", True)}
