"""Machines that get only one file and one token. Each has its own network, /run and /var/lib."""

import asyncio
import contextlib
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from time import monotonic

import pytest

from balancer.client import Coordination
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import Member
from loadtest.harness.processes import cpu_seconds
from tests.integration.coordination.real_members import terminated_in_order
from tests.integration.coordination.real_network import CLIENT_PORT, HUB, PEER_PORT, Namespaces, NoNamespacesError
from tests.support.cluster.engines import DEFAULT, chosen_engine
from tests.support.network.certificates import authority

PATIENCE = 120.0
SITE_NAME = "shop.example"
FILE = """\
coordination:
  embedded: {{members: [{members}], token_file: cluster.token{engine}}}
include: [cluster:site]
"""
_MOUNTS = 'mount --bind "$0/run" /run && mount --bind "$0/disk" /var/lib && exec "$@"'
_ETH_P_ALL, _IPV4, _ETHERNET_HEADER = 3, b"\x08\x00", 14


class Machine:
    """`url` leads to the member's API, which listens only on the machine's loopback address."""

    def __init__(self, name: str, network: Namespaces, folder: Path) -> None:
        self.name = name
        self.ip = network.peer(name).host
        self.etc = folder / "etc"
        self.url = ""
        self.started_at = 0.0
        self._network = network
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None
        for part in ("etc", "run", "disk"):
            (folder / part).mkdir(parents=True)

    def start(self) -> None:
        assert self._process is None
        self.started_at = monotonic()
        with (self._folder / "log").open("ab") as log:
            line = self._line("run", "balancer.yaml")
            self._process = subprocess.Popen(
                line, cwd=self.etc, env=_environ(), stdout=log, stderr=log, start_new_session=True
            )

    def power_off(self) -> None:
        if self._process is None:
            return
        while running := _running_in_session(self._process.pid):
            for number in (signal.SIGSTOP, signal.SIGKILL):  # no process may react to the end of another
                for pid in running:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, number)
        self._process.wait()
        self._process = None
        self._empty("run")

    def wipe(self) -> None:
        assert self._process is None
        self._empty("disk")

    async def run(self, *words: str, **environ: str) -> tuple[int, str]:
        """Run a command of `balancer` as root on this machine. Returns its exit status and its output."""
        return await self._run(self._line(*words), environ)

    async def shell(self, script: str) -> tuple[int, str]:
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        return await self._run(self._inside("sh", "-ec", script), {"PATH": path})

    async def _run(self, line: list[str], environ: dict[str, str]) -> tuple[int, str]:
        process = await asyncio.create_subprocess_exec(
            *line,
            cwd=self.etc,
            env=_environ() | environ,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        try:
            output, _ = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
        return await process.wait(), output.decode()

    async def must(self, *words: str) -> str:
        status, output = await self.run(*words)
        assert status == 0, f"{self.name}$ balancer {' '.join(words)}\n{output}"
        return output

    async def page(self) -> bytes:
        """Return the body of the site's front page, or b"" if the machine does not serve it."""
        with contextlib.suppress(OSError):
            reader, writer = await asyncio.open_connection(self.ip, 443, ssl=visitor_tls(), server_hostname=SITE_NAME)
            with contextlib.closing(writer):
                writer.write(f"GET / HTTP/1.1\r\nHost: {SITE_NAME}\r\nConnection: close\r\n\r\n".encode())
                return (await reader.read()).partition(b"\r\n\r\n")[2]
        return b""

    def member_cpu_seconds(self) -> float:
        assert self._process is not None
        pids = _running_in_session(self._process.pid)
        (member,) = (pid for pid in pids if b"balancer.daemon.member" in Path(f"/proc/{pid}/cmdline").read_bytes())
        return cpu_seconds(member)

    def has_started(self) -> bool:
        return "daemon.started" in (self._folder / "log").read_text()

    def tail(self) -> str:
        log = self._folder / "log"
        lines = log.read_text().splitlines() if log.exists() else []
        return "\n".join([f"---- {self.name} at {self.ip}", *lines[-25:]])

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with self._network.inside(self.name):
            inner = socket.socket()
        inner.setblocking(False)
        with inner, contextlib.closing(writer), contextlib.suppress(OSError):
            await asyncio.get_running_loop().sock_connect(inner, ("127.0.0.1", CLIENT_PORT))
            inner_reader, inner_writer = await asyncio.open_connection(sock=inner.dup())
            await asyncio.gather(_copy(reader, inner_writer), _copy(inner_reader, writer))

    def _line(self, *words: str) -> list[str]:
        return self._inside(sys.executable, "-m", "balancer", *words)

    def _inside(self, *line: str) -> list[str]:
        return [*self._network.command(self.name), "sh", "-c", _MOUNTS, str(self._folder), *line]

    def _empty(self, part: str) -> None:
        shutil.rmtree(self._folder / part)
        (self._folder / part).mkdir()


def _running_in_session(session: int) -> list[int]:
    found = []
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):
            if os.getsid(pid) == session and Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z":
                found.append(pid)
    return found


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()


def _environ() -> dict[str, str]:
    own = ("BALANCER_", "XDG_", "STATE_DIRECTORY")
    return {name: value for name, value in os.environ.items() if not name.startswith(own)}


def visitor_tls() -> ssl.SSLContext:
    return ssl.create_default_context(cafile=authority().cert_path)


async def eventually(condition: Callable[[], Awaitable[object]], seconds: float = PATIENCE) -> None:
    async with asyncio.timeout(seconds):
        while not await condition():
            await asyncio.sleep(0.05)


async def members_at(machine: Machine) -> dict[str, Member]:
    """Return the members by name, as the majority has them. Returns none if this machine cannot tell."""
    with contextlib.suppress(CoordinationError):
        async with Coordination([machine.url], timeout=2.0) as client:
            return {member.name: member for member in await client.members(linearizable=True)}
    return {}


class Capture:
    """Collects the packets that cross the bridge from or to a port."""

    def __init__(self, network: Namespaces, port: int = PEER_PORT) -> None:
        self._port = port.to_bytes(2)
        self.data = bytearray()
        with network.inside(HUB):
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETH_P_ALL))
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 * 1024**2)
        self._socket.setblocking(False)
        asyncio.get_running_loop().add_reader(self._socket, self._read)

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        with contextlib.suppress(BlockingIOError):
            for _ in range(1000):
                frame, (_, _, kind, _, _) = self._socket.recvfrom(70_000)
                packet = frame[_ETHERNET_HEADER:]
                if kind == socket.PACKET_OUTGOING or frame[12:14] != _IPV4 or packet[9] != socket.IPPROTO_TCP:
                    continue
                segment = packet[(packet[0] & 15) * 4 :]
                if self._port in (segment[:2], segment[2:4]):
                    self.data += segment[(segment[12] >> 4) * 4 :]


@contextlib.asynccontextmanager
async def prepared_machines(
    folder: Path, count: int, listed: int
) -> AsyncIterator[tuple[Namespaces, Sequence[Machine]]]:
    """Give the file and the token to `count` machines, and start none. The file has the first `listed` of them."""
    names = [f"m{number}" for number in range(1, count + 1)]
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(terminated_in_order())
        try:
            network = Namespaces(names)
        except NoNamespacesError as error:
            pytest.skip(f"no network namespaces: {error}")
        stack.push_async_callback(network.close)
        machines = [Machine(name, network, folder / name) for name in names]
        engine = "" if chosen_engine() == DEFAULT else f", engine: {chosen_engine()}"
        text = FILE.format(members=", ".join(machine.ip for machine in machines[:listed]), engine=engine)
        await machines[0].must("cluster", "token", "cluster.token")
        for machine in machines:
            (machine.etc / "balancer.yaml").write_text(text)
            if machine is not machines[0]:
                shutil.copy(machines[0].etc / "cluster.token", machine.etc)
            server = await asyncio.start_server(machine.relay, "127.0.0.1", 0)
            machine.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            stack.callback(server.close)
            stack.callback(machine.power_off)
        try:
            yield network, machines
        except BaseException:
            print(*(machine.tail() for machine in machines), sep="\n")
            raise
