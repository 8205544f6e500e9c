"""A cluster whose members run different releases: `with MixedReleases(folder) as cluster: ...`."""

import json
import os
import signal
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from functools import cached_property, partial
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support.cluster.three_balancers import NAMES, PATIENCE
from tests.support.daemons.daemon import wait_until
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


def asked(url: str, path: str, body: Mapping[str, Any], tls: ssl.SSLContext | None) -> dict[str, Any] | None:
    """Send a request to the member at this URL. Returns the answer, or None if there was no answer or an error."""
    try:
        request = urllib.request.Request(url + path, json.dumps(body).encode())
        with urllib.request.urlopen(request, timeout=10.0, context=tls) as answer:
            found: dict[str, Any] = json.load(answer)
            return found
    except OSError:
        return None


class MixedReleases:
    """Three members on loopback. Each runs today's code or that of the baseline, and keeps its data."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        ports = free_ports(9)
        self.peers = dict(zip(NAMES, ports[:3], strict=True))
        self.clients = dict(zip(NAMES, ports[3:6], strict=True))
        self.zookeepers = {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, ports[6:], strict=True)}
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
            self.until(partial(self.asked, name, "/v3/kv/put", {"key": "aw==", "value": "YQ=="}))

    def until(self, condition: Callable[[], object]) -> None:
        """Wait for a condition."""
        assert wait_until(condition, PATIENCE), self.said()

    def url(self, name: str) -> str:
        """Return the URL of a member for clients."""
        return f"http://127.0.0.1:{self.clients[name]}"

    def asked(self, name: str, path: str, body: Mapping[str, Any]) -> dict[str, Any] | None:
        """Send a request to a member. Returns the answer, or None if there was no answer or an error."""
        return asked(self.url(name), path, body, None)

    def ask(self, name: str, path: str, body: Mapping[str, Any]) -> dict[str, Any]:
        """Send a request that must succeed to a member, and return the answer."""
        answer = self.asked(name, path, body)
        assert answer is not None, self.said()
        return answer

    def leader(self) -> str | None:
        """Return the name of the leader."""
        for name in self.clients:
            status = self.asked(name, "/v3/maintenance/status", {})
            if status and status.get("leader") and status["leader"] == status["header"]["member_id"]:
                return name
        return None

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

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait(PATIENCE)
