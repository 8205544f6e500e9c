"""The servers of the pools that suffer mishaps: gunicorn with few threads, so that checks wait behind work."""

import os
import signal
import subprocess
import threading
from pathlib import Path

from tests.support.daemons.daemon import READY_SECONDS, wait_until
from tests.support.daemons.queries import get
from tests.support.network.ports import free_ports, is_listening
from tests.support.real_parts.programs import RECIPES_PYTHON, require_program

THREADS = 2
USUAL_FAILURES = 0.02


class Server:
    """`instance` names the running process, or is empty. Users of a server that `is_retiring` soon log out."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.address = f"127.0.0.1:{port}"
        self.instance = ""
        self.is_retiring = False
        self._starts = 0
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, fails: float = USUAL_FAILURES) -> None:
        self.kill()
        self._starts += 1
        self.instance = f"{self.port}.{self._starts}"
        self.is_retiring = False
        options = f"--threads {THREADS} --keep-alive 75 --timeout 0 --log-level critical --bind {self.address}"
        command = [require_program(RECIPES_PYTHON), "-m", "gunicorn", "shop_app", *options.split()]
        environ = {**os.environ, "INSTANCE": self.instance, "FAILS": str(fails)}
        self._process = subprocess.Popen(command, cwd=Path(__file__).parent, env=environ, process_group=0)
        assert wait_until(lambda: is_listening(self.port), READY_SECONDS)
        assert get(("127.0.0.1", self.port), "/healthz")[0] == 200

    def kill(self) -> None:
        self.instance = ""
        if self._process is not None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._process = None


class Fleet:
    """The servers of one pool. The file names those in `listed`, and one more is spare for deployments."""

    def __init__(self, size: int) -> None:
        self.servers = [Server(port) for port in free_ports(size + 1)]
        self.listed = self.servers[:size]
        self.changing = threading.Lock()  # held by whoever starts or stops servers

    def running(self) -> list[Server]:
        return [server for server in self.servers if server.instance]

    def spare(self) -> Server:
        return next(server for server in self.servers if not server.instance)

    def find(self, instance: str) -> Server | None:
        return next((server for server in self.running() if server.instance == instance), None)

    def start(self) -> None:
        for server in self.listed:
            server.start()

    def close(self) -> None:
        for server in self.servers:
            server.kill()
