"""The documented commands make three balancers a cluster with TLS, which a client then uses."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.three_balancers import NAMES, PATIENCE, configuration
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.real_part("curl")


def commands(project: Path) -> list[str]:
    """Return the shell commands in the section of the documentation about TLS."""
    page = (project / "docs/how-to/manual-cluster.md").read_text(encoding="utf-8")
    section = page.partition("\n## Encrypting a cluster\n")[2].partition("\n## ")[0]
    return re.findall(r"^```sh\n(.*?)^```", section, re.DOTALL | re.MULTILINE)


def shell(text: str, folder: Path) -> str:
    """Run commands and return their output. If one of them fails, the test fails."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environ = {**os.environ, "PATH": path, "COLUMNS": "200"}
    line = ["bash", "-e", "-c", text]
    done = subprocess.run(line, cwd=folder, env=environ, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def started(name: str, printed: str, folder: Path) -> Daemon:
    """Start a balancer in its own folder, with the files and the line of configuration that the command made for it."""
    found = re.search(rf"^  {name} at .*?: (.*)\n    (tls: .*)$", printed, re.MULTILINE)
    assert found, printed
    (folder / name / "certificates").mkdir(parents=True)
    for file in found[1].split(", "):
        shutil.copy(folder / "certificates" / file, folder / name / "certificates")
    settings = yaml.safe_load((folder / f"{name}.yaml").read_text())
    settings["coordination"]["embedded"] |= yaml.safe_load(found[2])
    return Daemon(settings, folder / name)


def knows_all(daemon: Daemon) -> bool:
    """Whether this balancer has logged that all three balancers joined."""
    return {event["node"] for event in daemon.events("node.joined")} == set(NAMES)


@pytest.mark.ci
def test_a_cluster_is_encrypted_by_the_documented_commands(project: Path, tmp_path: Path) -> None:
    ports = free_ports(6)
    peers, clients = (dict(zip(NAMES, part, strict=True)) for part in (ports[:3], ports[3:]))
    for name in NAMES:
        text = yaml.safe_dump(configuration(name, peers, clients[name], Path("data")))
        (tmp_path / f"{name}.yaml").write_text(text)
    make, use = (block.replace(":2379", f":{clients['n1']}") for block in commands(project))
    printed = shell(make, tmp_path)
    with ExitStack() as stack:
        daemons = [stack.enter_context(started(name, printed, tmp_path)) for name in NAMES]
        for daemon in daemons:
            assert wait_until(partial(knows_all, daemon), PATIENCE), daemon.stderr
        told = shell(use, tmp_path)
        assert "the cluster can read and write\n" in told  # `status` has reached all members, at their https addresses
        assert '"value":"aGVsbG8="' in told
        stranger = f"balancer cluster --endpoints https://127.0.0.1:{clients['n1']} --ca certificates/ca.pem kv get a"
        assert "requires a client certificate" in shell(f"{stranger} 2>&1 || true", tmp_path)
        refused = daemons[0].events("member.client_refused")
        assert [event["reason"] for event in refused] == ["it has no certificate"]
