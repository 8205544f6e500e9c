"""One balancer of the cluster: its processes, its admin address, and the kills that it has suffered."""

import math
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from tests.integration.faults.mixed import Cut
from tests.support.daemons import usual_site
from tests.support.daemons.daemon import Daemon, children_of
from tests.support.daemons.installation import Installation
from tests.support.network.ports import free_ports

PATIENCE = 120.0
TOKEN = "the-token-of-the-mixed-cluster-0123456789"
# What the title or the module of a supervisor's child contains, and its role.
_ROLES = {
    "fork server": "fork server",
    "member": "member",
    "certificate": "certificates",
    "load": "loader",
    "worker": "worker",
}


@dataclass
class Outage:
    """The time from the kill of a keeper until its successor is ready."""

    began: float
    ended: float = math.inf


class Balancer:
    daemon: Daemon

    def __init__(self, name: str, folder: Path, python: str | None) -> None:
        self.name = name
        self.folder = folder / name
        self.folder.mkdir()
        self.folder.chmod(0o755)
        self.installation = Installation(self.folder / "installed")  # while it is empty, the tests' package runs
        self.temporary_folder = self.folder / "tmp"
        self.temporary_folder.mkdir()
        self.includes_shared = False
        self.port, self.admin_port, self.peer_port, self.client_port = free_ports(4)
        admin_url = f"http://127.0.0.1:{self.admin_port}"
        fields = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json", "Connection": "close"}
        self.admin = httpx.Client(base_url=admin_url, headers=fields, timeout=PATIENCE, verify=False)
        self.cuts: list[Cut] = []
        self.outages: list[Outage] = []
        self.kills: Counter[str] = Counter()  # by role
        self.killed_pids: set[int] = set()
        self._program = (python or sys.executable, "-m", "balancer")
        self._environ = {
            "PYTHONPATH": os.pathsep.join([str(self.installation.folder), usual_site.ENVIRON["PYTHONPATH"]]),
            "BALANCER_ADMIN": admin_url,
            "BALANCER_ADMIN_TOKEN_FILE": str(folder / "token"),
            "BALANCER_ENDPOINTS": f"127.0.0.1:{self.client_port}",
            "TMPDIR": str(self.temporary_folder),
        }

    def start(self, text: str) -> None:
        daemon = Daemon(text, self.folder, environ=self._environ, program=self._program, current_folder=self.folder)
        daemon.expects_internal_errors = True  # the monitor reports them
        self.daemon = daemon

    def close(self) -> None:
        self.admin.close()
        self.daemon.kill()

    def write(self, content: bytes) -> None:
        self.put_file(self.daemon.config_path.name, content)

    def put_file(self, name: str, content: bytes) -> None:
        """Replace the file in one step, because a new supervisor may read it at any time."""
        staged = self.folder / f"{name}.new"
        staged.write_bytes(content)
        staged.chmod(0o644)
        staged.replace(self.folder / name)

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        with self.spawn(*words) as command:
            try:
                output, _ = command.communicate(timeout=5 * PATIENCE)
            finally:
                command.kill()
        return subprocess.CompletedProcess(words, command.returncode, output)

    def spawn(self, *words: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [*self._program, *words],
            cwd=self.folder,
            env=os.environ | self._environ,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def pool(self, name: str) -> dict[str, Any]:
        pools = self.admin.get("/api/v1/pools").raise_for_status().json()["pools"]
        return next(pool for pool in pools if pool["name"] == name)

    def processes(self) -> dict[int, str]:
        """The role of each process, by its id. Workers that have lost their supervisor are children of the keeper."""
        keeper = self.daemon.process.pid
        roles = {keeper: "keeper"}
        for child in children_of(keeper):
            role = _role(child)
            roles[child] = f"orphaned {role}" if role else "supervisor"
            roles |= {pid: _role(pid) or "starting" for pid in children_of(child)}
        return roles

    def pids(self, role: str) -> list[int]:
        return [pid for pid, its_role in self.processes().items() if its_role == role]

    @contextmanager
    def outage(self) -> Iterator[None]:
        outage = Outage(time.monotonic())
        self.outages.append(outage)
        try:
            yield
        finally:
            outage.ended = time.monotonic()

    def was_down_since(self, moment: float) -> bool:
        return any(moment <= outage.ended for outage in self.outages)

    def killed_with(self, port: int, opened: float) -> str:
        """The role whose kill has ended the connection from this client's port, or ""."""
        if any(cut.took(port, opened, time.monotonic()) for cut in self.cuts):
            return "worker"
        return "keeper" if any(opened <= outage.began for outage in self.outages) else ""


def _role(pid: int) -> str:
    with suppress(OSError):
        for word in Path(f"/proc/{pid}/cmdline").read_text().split("\0"):
            if word.endswith("functions/runner.py"):
                return "function"
            if word.startswith(("balancer: ", "balancer.")):
                return next((role for part, role in _ROLES.items() if part in word), "")
    return ""
