"""Real balancers behind one floating address. Each machine has a network namespace, and so does the router.

The router is the gateway of the machines, the visitor, and the backend. No interface of this machine takes part.
"""

import asyncio
import json
import os
import secrets
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count, pairwise
from pathlib import Path
from time import monotonic
from typing import Any, NamedTuple
from urllib.request import ProxyHandler, build_opener

from balancer.credentials.cluster_token import new_token
from tests.support.daemons.daemon import is_alive, wait_until
from tests.support.real_parts.programs import require_program

ADDRESS, ADDRESS_6 = "192.0.2.100", "2001:db8::100"
ROUTER, BACKEND = "192.0.2.254", "192.0.2.253"
PATIENCE = 100.0
_serial = count(1)

_FILE = """\
user: {user}
runtime_dir: {folder}/run
shutdown_delay: 1s
log: {{access: off, format: json}}
admin: {{token_file: {site}/admin.token}}
coordination:
  embedded: {{members: [{members}], token_file: {site}/cluster.token, data_dir: {folder}/data}}
floating_address: {floating}
listeners:
  web: {{bind: ["0.0.0.0:80", "[{address_6}]:80"], headers: {{response: {{set: {{X-Machine: "{name}"}}}}}}}}
routes:
  - {{name: fast, match: {{path_prefix: /fast}}, respond: {{status: 200, body: fast}}}}
  - {{name: app, pool: app}}
pools:
  app: {{backends: ["{backend}:8080"]}}
"""


def ip(space: str, *commands: str) -> str:
    line = [str(require_program("ip")), *(("-n", space) if space else ()), "-batch", "-"]
    return subprocess.run(line, input="\n".join(commands), stdout=subprocess.PIPE, text=True, check=True).stdout


def enter(space: str) -> None:
    """Move this thread, and the threads that it starts, into a namespace."""
    with open(f"/run/netns/{space}", "rb") as namespace:
        os.setns(namespace, os.CLONE_NEWNET)


def inside(space: str) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(1, initializer=enter, initargs=(space,))


class Machine:
    """`name` is its IPv4 address, as in the cluster."""

    def __init__(self, site: Site, number: int) -> None:
        self.name, self.port = f"192.0.2.{number}", f"p{number}"
        self.space, self.folder = f"{site.mark}-{number}", site.folder / f"machine{number}"
        self.keeper: subprocess.Popen[bytes] | None = None
        self._site = site

    def line(self, *words: str) -> list[str]:
        return [str(require_program("ip")), "netns", "exec", self.space, *words]

    def start(self) -> None:
        with (self.folder / "log").open("ab") as log:
            line = self.line(*self._site.balancer, "run", str(self.folder / "balancer.yaml"))
            self.keeper = subprocess.Popen(line, stdout=log, stderr=log, start_new_session=True)

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        access = ("--admin", "http://127.0.0.1:9901", "--token-file", str(self._site.folder / "admin.token"))
        line = self.line(*self._site.balancer, *words, *access)
        return subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE, check=False)

    def get(self, path: str) -> str:
        """Return "" unless the admin API answers with success."""
        opener = build_opener(ProxyHandler({}))
        opener.addheaders = [("Authorization", f"Bearer {self._site.admin_token}")]
        with inside(self.space) as thread, suppress(OSError):
            with thread.submit(opener.open, f"http://127.0.0.1:9901{path}", timeout=10).result() as answer:
                return str(answer.read().decode())
        return ""

    def status(self) -> dict[str, Any]:
        return dict(json.loads(self.get("/api/v1/pools") or "{}"))

    def has(self, address: str = ADDRESS) -> bool:
        return f" {address}/" in ip(self.space, "addr show dev eth0")

    def processes(self) -> dict[int, str]:
        """Return the command line of each process of the balancer. A mover may have outlived its parent."""
        namespace, found = os.stat(f"/run/netns/{self.space}").st_ino, {}
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with suppress(OSError):
                if os.stat(f"/proc/{pid}/ns/net").st_ino == namespace:
                    found[pid] = Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ")
        return {
            pid: line for pid, line in found.items() if not line.startswith(("/usr/sbin/keepalived", "/usr/bin/curl"))
        }

    def pids(self, part: str) -> list[int]:
        return [pid for pid, line in self.processes().items() if part in line]

    def signal(self, number: signal.Signals, pids: Sequence[int] | None = None) -> None:
        for pid in self.processes() if pids is None else pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def kill(self) -> None:
        while pids := list(filter(is_alive, self.processes())):
            self.signal(signal.SIGKILL, pids)
        if self.keeper is not None:
            self.keeper.wait()

    def cut(self) -> None:
        """Its link stays up, so it notices nothing but silence."""
        ip(self._site.router, f"link set {self.port} nomaster")

    def mend(self) -> None:
        ip(self._site.router, f"link set {self.port} master lan")


class Site:
    """`floating` is the value of `floating_address`. The balancers run as `user`, who must reach `folder`."""

    def __init__(
        self,
        folder: Path,
        size: int,
        *,
        floating: str = f"[{ADDRESS}, '{ADDRESS_6}']",
        user: str = "root",
        balancer: Sequence[str] = (sys.executable, "-m", "balancer"),
    ) -> None:
        self.folder, self.balancer, self.admin_token = folder, balancer, secrets.token_hex(16)
        self.mark = f"balancer-test-{os.getpid()}-{next(_serial)}"
        self.router = f"{self.mark}-router"
        self.machines = [Machine(self, number) for number in range(1, size + 1)]
        self._ending = ExitStack()
        (folder / "cluster.token").write_text(new_token())
        (folder / "admin.token").write_text(self.admin_token)
        members = ", ".join(each.name for each in self.machines)
        address_6 = ADDRESS_6 if ADDRESS_6 in floating else "::"
        for machine in self.machines:
            machine.folder.mkdir()
            values = {"folder": machine.folder, "site": folder, "name": machine.name, "address_6": address_6}
            text = _FILE.format(user=user, members=members, floating=floating, backend=BACKEND, **values)
            (machine.folder / "balancer.yaml").write_text(text)

    def __enter__(self) -> Site:
        with ExitStack() as ending:
            for space in (self.router, *(each.space for each in self.machines)):
                ip("", f"netns add {space}")
                ending.callback(ip, "", f"netns del {space}")
            self._connect()
            with inside(self.router) as thread:
                backend = thread.submit(ThreadingHTTPServer, (BACKEND, 8080), _Backend).result()
            threading.Thread(target=backend.serve_forever, daemon=True).start()
            ending.callback(backend.server_close)
            ending.callback(backend.shutdown)
            for machine in self.machines:
                ending.callback(machine.kill)
                machine.start()
            self._ending = ending.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._ending.close()

    def _connect(self) -> None:
        addresses = (f"addr add {each} dev lan" for each in (f"{ROUTER}/24", f"{BACKEND}/24", "2001:db8::fe/64 nodad"))
        bridge = "link add lan address 02:ba:1a:00:00:fe type bridge mcast_snooping 0"
        ip(self.router, bridge, *addresses, "link set lan up", "link set lo up")
        for number, machine in enumerate(self.machines, start=1):
            cable = f"link add {machine.port} type veth peer name eth0 netns {machine.space}"
            ip(self.router, cable, f"link set {machine.port} master lan up")
            own = (f"addr add {machine.name}/24 dev eth0", f"addr add 2001:db8::{number}/64 dev eth0 nodad")
            ip(machine.space, *own, "link set eth0 up", "link set lo up", f"route add default via {ROUTER}")

    def logs(self) -> str:
        return "\n".join(f"{each.name}:\n{(each.folder / 'log').read_text()[-4000:]}" for each in self.machines)

    def holder(self, successors: int | None = None) -> Machine:
        """Wait until one machine has the address, and knows of this many successors; by default, of all."""
        wanted = len(self.machines) - 1 if successors is None else successors
        holders: list[Machine] = []

        def is_settled() -> bool:
            holders[:] = [each for each in self.machines if each.has()]
            known = holders[0].status().get("floating_address", {}) if len(holders) == 1 else {}
            return bool(known) and known["holders"] == [holders[0].name] and len(known["successors"]) == wanted

        assert wait_until(is_settled, PATIENCE), self.logs()
        return holders[0]

    def connect(self, path: str, address: str = ADDRESS) -> socket.socket:
        """Send a request from the router."""
        with inside(self.router) as thread:
            sock = thread.submit(socket.create_connection, (address, 80), PATIENCE).result()
        sock.sendall(f"GET {path} HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n".encode())
        return sock

    @contextmanager
    def visitor(self, address: str = ADDRESS, every: float = 0.02) -> Iterator[Visitor]:
        visitor = Visitor(address, every)
        with inside(self.router) as thread:
            visiting = thread.submit(asyncio.run, visitor.run())
            try:
                yield visitor
            finally:
                visitor.has_left = True
                visiting.result()


class _Backend(BaseHTTPRequestHandler):
    """`/endless` begins a response that never ends."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "9" if self.path == "/endless" else "2")
        self.end_headers()
        with suppress(OSError):
            self.wfile.write(b"ok")
            if self.path == "/endless":
                self.rfile.read(1)

    def log_message(self, *_: object) -> None:
        pass


class Answer(NamedTuple):
    time: float
    machine: str


class Visitor:
    """Opens a new connection `every` so many seconds, whatever has become of the earlier ones."""

    def __init__(self, address: str, every: float) -> None:
        self.answers: list[Answer] = []
        self.refused = self.failed = 0
        self.has_left = False
        self._address, self._every = address, every

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            while not self.has_left:
                tasks.create_task(self._ask())
                await asyncio.sleep(self._every)

    async def _ask(self) -> None:
        try:
            async with asyncio.timeout(0.9):  # a repeated SYN would count as a later visit
                reader, writer = await asyncio.open_connection(self._address, 80)
                try:
                    writer.write(b"GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n")
                    response = (await reader.read()).decode().lower()
                finally:
                    writer.close()
        except ConnectionRefusedError:
            self.refused += 1
        except OSError:
            self.failed += 1
        else:
            if response.startswith("http/1.1 200"):
                self.answers.append(Answer(monotonic(), response.split("x-machine: ")[1].split()[0]))
            else:
                self.failed += 1

    def until_served(self, *, since: float | None = None, but_by: Machine | None = None, times: int = 5) -> None:
        start, excluded = monotonic() if since is None else since, but_by and but_by.name

        def is_served() -> bool:
            last = self.answers[-times:]
            return len(last) == times and all(each.time > start and each.machine != excluded for each in last)

        assert wait_until(is_served, PATIENCE), f"{self.refused} refused, {self.failed} failed"

    def longest_gap(self, since: float) -> float:
        times = [since, *(each.time for each in self.answers if each.time > since)]
        return max(later - earlier for earlier, later in pairwise(times))
