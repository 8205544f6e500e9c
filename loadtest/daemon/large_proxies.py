"""The balancer and HAProxy with many pools, and what an operator does with them. Each action checks its result."""

import signal
import socket
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from loadtest.harness.processes import RunError, reserved_port, running, said, tree, wait_listening
from loadtest.harness.templates import fill

BACKENDS = 3  # of each pool
_CLIENTS = 16
_PATIENCE = 120.0


@contextmanager
def running_backends() -> Iterator[list[int]]:
    """Yield the ports that all pools share, and a spare one for reloads."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="large-")))
        ports = [stack.enter_context(reserved_port()) for _ in range(BACKENDS + 1)]
        listen = " ".join(f"listen 127.0.0.1:{port} backlog=4096;" for port in ports)
        file = fill("peers/large_origin.conf", folder / "origin.conf", {"LISTEN": listen})
        argv = ["nginx", "-p", str(folder), "-e", "stderr", "-c", str(file)]
        process = stack.enter_context(running(argv, core=None, folder=folder, stdout=subprocess.DEVNULL))
        wait_listening(ports[-1], process, folder)
        yield ports


class LargeProxy(ABC):
    """A proxy with one worker, which ends with `stack`. All methods raise RunError."""

    _template: str
    _arguments: tuple[str, ...]
    _reload_signal: int

    def __init__(
        self, stack: ExitStack, name: str, program: Sequence[str], ports: list[int], *, pools: int, checks: bool
    ) -> None:
        self.name = name
        self._program = program
        self._pools = pools
        self._checks = checks
        self._ports = ports[:BACKENDS]
        self._ports_of_first = ports[:BACKENDS]
        self._spare_port = ports[BACKENDS]
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="large-")))
        self._web = stack.enter_context(reserved_port())
        self._admin = stack.enter_context(reserved_port())
        argv = [*program, *self._arguments, str(self._write_file())]
        self.process = stack.enter_context(running(argv, core=None, folder=self._folder, stdout=subprocess.DEVNULL))
        wait_listening(self._web, self.process, self._folder, _PATIENCE)
        self._wait(self._uses_first_backend, "does not serve")
        self._usual_processes = len(tree(self.process.pid))

    def visit_backends(self) -> None:
        """Send one request to each backend."""
        with ThreadPoolExecutor(_CLIENTS) as clients:
            answers = list(clients.map(self._answering_ports, range(self._pools)))
        for pool, ports in enumerate(answers):
            if len(ports) != BACKENDS:
                raise RunError(f"{self.name} does not use all backends of pool p{pool}")

    def scrape(self) -> None:
        with self._connection(self._admin) as connection:
            self._expect_last_pool(self._get(connection, "localhost", "/metrics"))

    def status(self) -> None:
        self._expect_last_pool(self._status_text())

    def reload(self) -> None:
        """Replace one backend, and wait until the new one answers."""
        self._ports_of_first[0], self._spare_port = self._spare_port, self._ports_of_first[0]
        self._write_file()
        self.process.send_signal(self._reload_signal)
        self._wait(self._uses_first_backend, "does not reload")

    def wait_for_rest(self) -> None:
        """Wait until the processes of the last reload have ended. A running loader makes the next reload cheaper."""
        self._wait(lambda: len(tree(self.process.pid)) <= self._usual_processes, "keeps a process of its reload")

    @abstractmethod
    def _route_text(self, pool: int) -> str: ...

    @abstractmethod
    def _pool_text(self, pool: int, addresses: list[str]) -> str: ...

    @abstractmethod
    def _status_text(self) -> bytes: ...

    def _write_file(self) -> Path:
        pools = []
        for pool in range(self._pools):
            ports = self._ports if pool else self._ports_of_first
            pools.append(self._pool_text(pool, [f"127.0.0.1:{port}" for port in ports]))
        values: dict[str, object] = {"FOLDER": self._folder, "WEB": self._web, "ADMIN": self._admin}
        values["ROUTES"] = "\n".join(map(self._route_text, range(self._pools)))
        values["POOLS"] = "\n".join(pools)
        return fill(f"peers/{self._template}", self._folder / self._template, values)

    def _uses_first_backend(self) -> bool:
        try:
            return self._ports_of_first[0] in self._answering_ports(0)
        except RunError:  # a reload may close the connection
            return False

    def _answering_ports(self, pool: int) -> set[int]:
        with self._connection(self._web) as connection:
            return {int(self._get(connection, f"s{pool}.test", "/")) for _ in range(BACKENDS)}

    def _connection(self, port: int) -> closing[HTTPConnection]:
        return closing(HTTPConnection("127.0.0.1", port, timeout=_PATIENCE))

    def _get(self, connection: HTTPConnection, host: str, path: str) -> bytes:
        try:
            connection.request("GET", path, headers={"Host": host})
            response = connection.getresponse()
            body = response.read()
        except (OSError, HTTPException) as error:
            raise RunError(f"{self.name} does not answer {host}{path}: {error!r}") from error
        if response.status != 200:
            raise RunError(f"{self.name} answers {host}{path} with {response.status}")
        return body

    def _expect_last_pool(self, text: bytes) -> None:
        if b"p%d" % (self._pools - 1) not in text:
            raise RunError(f"{self.name} does not report its last pool: {text[-300:]!r}")

    def _wait(self, is_done: Callable[[], bool], failure: str) -> None:
        deadline = time.monotonic() + _PATIENCE
        while not is_done():
            if time.monotonic() > deadline or self.process.poll() is not None:
                raise RunError(f"{self.name} {failure}: {said(self._folder)}")
            time.sleep(0.5)  # rarely, because the requests count as a cost of the reload


class Balancer(LargeProxy):
    _template = "large_balancer.yaml"
    _arguments = ("run",)
    _reload_signal = signal.SIGHUP

    def _route_text(self, pool: int) -> str:
        return f"  - {{name: r{pool}, match: {{hosts: [s{pool}.test]}}, pool: p{pool}}}"

    def _pool_text(self, pool: int, addresses: list[str]) -> str:
        check = ", health_check: {path: /, interval: 5s}" if self._checks else ""
        return f"  p{pool}: {{backends: {addresses}{check}}}"

    def _status_text(self) -> bytes:
        argv = [*self._program, "status", "--admin", f"http://127.0.0.1:{self._admin}"]
        return subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False).stdout


class HAProxy(LargeProxy):
    _template = "large_haproxy.conf"
    _arguments = ("-W", "-db", "-f")
    _reload_signal = signal.SIGUSR2

    def _route_text(self, pool: int) -> str:
        return f"  use_backend p{pool} if {{ hdr(host) -i s{pool}.test }}"

    def _pool_text(self, pool: int, addresses: list[str]) -> str:
        check = " check inter 5s" if self._checks else ""
        servers = [f"  server {address} {address}{check}" for address in addresses]
        return "\n".join([f"backend p{pool}", *servers])

    def _status_text(self) -> bytes:
        with socket.socket(socket.AF_UNIX) as stats, stats.makefile("rb") as answer:
            stats.settimeout(_PATIENCE)
            stats.connect(str(self._folder / "stats"))
            stats.sendall(b"show stat\n")
            return answer.read()
