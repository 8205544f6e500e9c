"""A cluster whose members run different releases: `with MixedReleases(folder) as cluster: ...`."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from tests.support.cluster.three_balancers import NAMES, PATIENCE, Cluster
from tests.support.daemons.installation import SOURCES, Installation
from tests.support.daemons.releases import BASELINE
from tests.support.network.certificates import issued, tls_files
from tests.support.network.ports import free_ports

SECRET = "a secret of members of several releases"
SNAPSHOT_EVERY = 50
_PROGRAM = Path(__file__).with_name("member_of_any_release.py")


def certificates() -> dict[str, str]:
    """Return the files for the setting `tls` of a member on loopback. The clients in these tests use the same files."""
    return tls_files(issued("127.0.0.1"))


class MixedReleases(Cluster):
    """Three members on loopback. Each runs today's code or that of the baseline, and keeps its data."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.zookeepers = {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, free_ports(3), strict=True)}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    @cached_property
    def _baseline(self) -> Path:
        installation = Installation(self.folder / "baseline")
        installation.put_commit(BASELINE)
        return installation.folder

    def start(self, name: str, *, old: bool = False, **orders: Any) -> None:
        """Start a member with today's code, or with that of the baseline if `old` is True."""
        settings = {
            "name": name,
            "members": {each: f"127.0.0.1:{port}" for each, port in self.peers.items()},
            "data_dir": str(self.folder / name),
            "secret": SECRET,
            "peer": f"127.0.0.1:{self.peers[name]}",
            "client": f"127.0.0.1:{self.clients[name]}",
            "zookeeper": self.zookeepers[name],
            "snapshot_every": SNAPSHOT_EVERY,
        }
        site = self._baseline if old else SOURCES.parent
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [sys.executable, str(_PROGRAM), json.dumps(settings | orders)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.folder,
                env={**os.environ, "PYTHONPATH": str(site), "NO_COLOR": "1"},
            )

    def stop(self, name: str, number: signal.Signals = signal.SIGTERM) -> int:
        """End a member, and return its exit code."""
        self.processes[name].send_signal(number)
        return self.processes[name].wait(PATIENCE)

    def serve(self, *names: str) -> None:
        """Wait until these members accept writes."""
        for name in names:
            self.until(partial(self.accepts_writes, name))

    def ask(self, name: str, path: str, body: Mapping[str, Any]) -> dict[str, Any]:
        """Send a request that must succeed to a member, and return the answer."""
        answer = self.asked(name, path, body)
        assert answer is not None, self.said()
        return answer

    def lead(self, name: str) -> None:
        """Make this member the leader."""
        number = self.ask(name, "/v3/maintenance/status", {})["header"]["member_id"]
        self.until(
            lambda: (
                self.leader() == name
                or (self.asked(name, "/v3/maintenance/transfer-leadership", {"targetID": number}) and False)
            )
        )

    def log_of(self, name: str) -> str:
        """Return the log of a member."""
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def said(self) -> str:
        """Return the last lines of the logs of all members."""
        return "\n".join(f"---- {name}\n{self.log_of(name)[-3000:]}" for name in self.processes)

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait(PATIENCE)
