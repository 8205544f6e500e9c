"""Three balancers with a cluster token, a shared site, a secret and keys, and the ways to call them."""

import base64
import json
import resource
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import batched
from pathlib import Path
from typing import Any

import yaml

from balancer.clock import cpu_time
from loadtest.cluster.trio import PATIENCE, Trio, ours
from loadtest.daemon.interfaces.inputs import Size, write_inputs
from loadtest.daemon.large_proxies import running_backends
from loadtest.harness.builds import CHECKOUT
from loadtest.harness.processes import RunError, cpu_seconds, environment, tree, wait_quiet
from tests.support.network.ports import free_ports

VALUE = b"v" * 100
_CLIENTS = Path(__file__).with_name("python_clients.py")
_SERVE = "import runpy, sys; runpy.run_path(sys.argv[1])['serve'](*map(int, sys.argv[2:]))"


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise RunError(f"{what}: expected {wanted!r}, but got {str(found)[:1000]}")


def encoded(text: str | bytes) -> str:
    """A key or value in etcd's JSON."""
    return base64.b64encode(text.encode() if isinstance(text, str) else text).decode()


def exchange(connection: HTTPConnection, line: str, body: object = None, **headers: str) -> bytes:
    """Send a request such as `GET /`, and return the body of its successful response."""
    method, target = line.split()
    connection.request(method, target, None if body is None else json.dumps(body), headers)
    response = connection.getresponse()
    content = response.read()
    if response.status >= 300:
        raise RunError(f"{line} got {response.status}: {content[:1000]!r}")
    return content


class Site:
    """All calls go to the balancer that leads at the start. They raise RunError unless they succeed."""

    def __init__(self, stack: ExitStack, command: Sequence[str], size: Size) -> None:
        self.size = size
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="interfaces-")))
        self.backends = [f"127.0.0.1:{port}" for port in stack.enter_context(running_backends())]
        self._command = command
        self._stack = stack
        self._environ = environment()
        self._daemons: list[int] = []
        self._clients: subprocess.Popen[str] | None = None
        write_inputs(self.folder, size, self.backends)

    def start_daemons(self) -> None:
        """Also store the site and the keys, and give the pools traffic."""
        self.run("cluster token cluster.token")
        trio = ours(self.folder, command=self._command)
        ports = self._configure(trio)
        self._stack.callback(trio.stop)
        trio.start()
        self._daemons = [member.process.pid for member in trio.members if member.process]
        leader = trio.leader()
        self.etcd_port = leader.port
        self.web_port, self._admin_port, self.zookeeper_port = ports[leader.port]
        self._environ["BALANCER_ADMIN"] = f"127.0.0.1:{self._admin_port}"
        self._environ["BALANCER_ENDPOINTS"] = f"127.0.0.1:{leader.port}"

        self.run("cluster status --wait 60")
        self._token = self.run("token").strip()
        self.run("secret put banned banned.txt")
        self.run("config push site.yaml --base any")
        self.visit()
        self.first_revision = self.put_keys("keys/")
        self._clients = self._start_clients(self._stack)
        for client in ("asyncio", "blocking"):
            self.call_client(f"{client} prefix")  # connects

    def _configure(self, trio: Trio) -> dict[int, Sequence[int]]:
        """Return the ports of the listener, the admin API and ZooKeeper's clients, by each member's port."""
        ports = dict(zip((member.port for member in trio.members), batched(free_ports(9), 3, strict=True), strict=True))
        for member in trio.members:
            web, admin, zookeeper = (f"127.0.0.1:{port}" for port in ports[member.port])
            file = member.folder / "balancer.yaml"
            config = yaml.safe_load(file.read_text())
            del config["routes"]
            config |= {"workers": 1, "include": ["cluster:site"], "admin": {"bind": admin}}
            config["listeners"] = {"web": {"bind": web, "deny": [{"file": "cluster:banned"}]}}
            embedded = config["coordination"]["embedded"]
            embedded |= {"token_file": str(self.folder / "cluster.token"), "zookeeper": zookeeper}
            file.write_text(yaml.safe_dump(config))
            embedded["data_dir"] = str(self.folder / "restored")
            (self.folder / "restored.yaml").write_text(yaml.safe_dump(config))
        return ports

    def _start_clients(self, stack: ExitStack) -> subprocess.Popen[str]:
        python = sys.executable if self._command == CHECKOUT else Path(self._command[0]).with_name("python")
        argv = [python, "-c", _SERVE, _CLIENTS, *map(str, (self.size.keys, self.size.calls, self.first_revision))]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        clients = stack.enter_context(subprocess.Popen(argv, cwd=self.folder, env=self._environ, text=True, **pipes))
        stack.callback(clients.kill)
        return clients

    def put_keys(self, prefix: str) -> int:
        """Write them in transactions of 100. Returns the revision of the first."""
        revisions = []
        with self.connect(self.etcd_port) as connection:
            for batch in batched(range(self.size.keys), 100, strict=False):
                puts = [{"request_put": {"key": encoded(f"{prefix}{n}"), "value": encoded(VALUE)}} for n in batch]
                answer = json.loads(exchange(connection, "POST /v3/kv/txn", {"success": puts}))
                revisions.append(int(answer["header"]["revision"]))
        return revisions[0]

    def visit(self) -> None:
        with self.connect(self.web_port) as connection:
            for n in range(2 * self.size.pools):
                exchange(connection, "GET /", Host=f"shop{n // 2}.test")

    def connect(self, port: int) -> closing[HTTPConnection]:
        return closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE))

    def run(self, line: str) -> str:
        """Run `balancer` with these arguments, and return its output."""
        argv = [*self._command, *shlex.split(line)]
        done = subprocess.run(argv, cwd=self.folder, env=self._environ, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RunError(f"`balancer {line}` exited with {done.returncode}: {(done.stdout + done.stderr)[-2000:]}")
        return done.stdout

    @contextmanager
    def started(self, line: str) -> Iterator[Iterator[bytes]]:
        """Yield the output of a command that does not end by itself."""
        argv = [*self._command, *shlex.split(line)]
        with subprocess.Popen(argv, cwd=self.folder, env=self._environ, stdout=subprocess.PIPE) as process:
            try:
                yield process.stdout
            finally:
                process.kill()

    def admin(self, line: str, body: Any = None) -> bytes:
        with self.connect(self._admin_port) as connection:
            return exchange(connection, line, body, Authorization=f"Bearer {self._token}")

    def call_client(self, line: str) -> None:
        """Call a method of `python_clients`."""
        print(line, file=self._clients.stdin, flush=True)
        expect(line, self._clients.stdout.readline(), "done\n")

    def settle(self) -> None:
        """Wait until the daemons have done the work that they have."""
        wait_quiet([pid for daemon in self._daemons for pid in tree(daemon)])

    def daemon_seconds(self) -> float:
        return sum(map(cpu_seconds, self._daemons))

    def caller_seconds(self) -> float:
        """The CPU time of this process, of the commands that have ended, and of the Python clients."""
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        clients = 0.0 if self._clients is None else cpu_time(self._clients.pid)
        return time.process_time() + commands.ru_utime + commands.ru_stime + clients
