"""Where an operator's script runs: the commands and daemons of one version, and a record of what the script sees."""

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import PATIENCE, get
from tests.support.daemons.reloads import by_request
from tests.support.origins.address_servers import AddressServers

SERVERS = range(1, 7)  # the last number of each loopback address
_REQUESTS = 12
# A script with such an error could fail alike in all versions, and so compare nothing.
_BROKEN_SCRIPT = ("Traceback", "Usage:", "cannot talk to", "no running balancer")

# Without --admin, a command searches the machine. It must find, and perhaps stop, only the daemons of this script.
_CONFINED = """
import os, sys
from balancer.cli import local_daemons, running_daemon
from balancer.cli.main import main
base = sys.argv.pop(1)
finder = local_daemons if hasattr(local_daemons, "_bases") else running_daemon  # the latter in the baseline
assert finder._bases() and local_daemons.SYSTEM_FILE
finder._bases = lambda: [base]
local_daemons.SYSTEM_FILE = base + "/system.yaml"
os.environ.update(BALANCER_ADMIN="", XDG_RUNTIME_DIR="")
main()
"""


def site_file(**more: Any) -> dict[str, Any]:
    routes = [{"respond": {"status": 200}}]
    return {"workers": 1, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": routes, **more}


class Console:
    """`environ` selects the version. `site` is the daemon that the scripts of this version share.

    `record` has the exit statuses and effects. It has no texts, ports or times, because these may differ.
    """

    def __init__(self, environ: Mapping[str, str], site: Daemon, folder: Path, stack: ExitStack) -> None:
        self.environ = environ
        self.site = site
        self.folder = folder
        self.stack = stack
        self.record: list[str] = []
        self.output = ""  # of all commands, to explain a difference
        # With a name and a port of its own, the pool inherits nothing from the earlier scripts.
        self._port = stack.enter_context(closing(AddressServers(*(f"127.0.0.{n}" for n in SERVERS)))).port
        self.pool = f"app{self._port}"

    # ---- commands

    def run(self, *words: str) -> int:
        """Run a command for the shared daemon."""
        return self._execute(words[0], ["-m", "balancer", *words, "--admin", self.site.admin])

    def run_cluster(self, port: int, *words: str) -> int:
        endpoint = f"http://127.0.0.1:{port}"
        return self._execute(f"cluster {words[0]}", ["-m", "balancer", "cluster", "--endpoints", endpoint, *words])

    def run_here(self, *words: str) -> int:
        """Run a command that finds its daemon by itself."""
        return self._execute(words[0], ["-c", _CONFINED, str(self.folder), *words])

    def printed_by(self, *words: str) -> str:
        done = self._python(["-m", "balancer", *words])
        assert done.returncode == 0, done.stderr
        return done.stdout

    def _execute(self, name: str, arguments: Sequence[str]) -> int:
        done = self._python(arguments)
        self.output += f"$ {name}\n{done.stdout}{done.stderr}"
        assert not any(sign in done.stderr for sign in _BROKEN_SCRIPT), done.stderr
        self.note(f"{name} exits with", done.returncode)
        return done.returncode

    def _python(self, arguments: Sequence[str]) -> subprocess.CompletedProcess[str]:
        environ = {**os.environ, **self.environ}
        command = [sys.executable, *arguments]
        return subprocess.run(command, env=environ, cwd=self.folder, capture_output=True, text=True, timeout=PATIENCE)

    # ---- daemons and their files

    def start(self, file: Mapping[str, Any], folder: Path) -> Daemon:
        """Start a further daemon. The launcher prevents a forked start, because commands read its command line."""
        folder.mkdir(exist_ok=True)
        daemon = Daemon(file, folder, environ=self.environ, current_folder=folder, launcher=["env"])
        return self.stack.enter_context(daemon)

    def address(self, server: int) -> str:
        return f"127.0.0.{server}:{self._port}"

    def write(self, servers: Mapping[str, int], weights: Mapping[str, int] | None = None, **keys: Any) -> None:
        """Write the shared daemon's file. `servers` has the server of each backend, and `keys` those of the pool."""
        backends: list[dict[str, Any]] = [{"name": name, "address": self.address(n)} for name, n in servers.items()]
        for backend in backends:
            if weights and backend["name"] in weights:
                backend["weight"] = weights[backend["name"]]
        pools = {self.pool: {"backends": backends, **keys}}
        self.site.write(site_file(routes=[{"pool": self.pool}], pools=pools))

    def begin_with(self, servers: Mapping[str, int], **keys: Any) -> None:
        self.write(servers, **keys)
        assert by_request(self.site).ok

    # ---- effects

    def note(self, what: str, value: object) -> None:
        self.record.append(f"{what} {value}")

    def note_servers(self) -> None:
        self.note("the traffic goes to", sorted(self.visit()))

    def visit(self) -> Counter[str]:
        """Count the answers of each server, and the error statuses."""
        answers = (get(self.site.address("web"), "/") for _ in range(_REQUESTS))
        return Counter(body.decode() if status == 200 else str(status) for status, body in answers)
