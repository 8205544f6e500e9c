"""Checks the tools for faults of real members: links are cut only in the given direction, and disks are really full."""

import asyncio
import errno
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from balancer.cluster.peers.frames import encode, frame_bytes
from balancer.cluster.peers.hello import Hello
from tests.integration.coordination.real_disks import Disk, Limited, make_disks
from tests.integration.coordination.real_network import Namespaces, NoNamespacesError, links_of
from tests.integration.coordination.real_relays import Relays
from tests.support.daemons.daemon import wait_until
from tests.support.running.polling import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="cuts networks and fills disks as Linux has them")

PATIENCE = 60.0
SILENCE = 0.3
"""If nothing arrives for this many seconds, the link counts as cut. Otherwise, a datagram arrives every PACE seconds.
"""
PACE = 0.02

# Sends a datagram every PACE seconds, and prints a line for each datagram that arrives.
CHATTER = f"""
import socket, sys
own, other = sys.argv[1:]
sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
sock.bind((own, 7))
sock.settimeout({PACE})
while True:
    sock.sendto(b"-", (other, 7))
    try:
        sock.recv(10)
        print("heard", flush=True)
    except TimeoutError:
        pass
"""


class Chatter:
    """A process in a namespace that exchanges datagrams with another one. `heard` counts the received datagrams."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process
        self.heard = 0
        self.reading = asyncio.ensure_future(self._read())

    async def _read(self) -> None:
        assert self.process.stdout is not None
        async for _ in self.process.stdout:
            self.heard += 1

    async def hears(self) -> None:
        before = self.heard
        await until(lambda: self.heard >= before + 3, PATIENCE)

    async def hears_nothing(self) -> None:
        """Wait until no datagram arrives any more. Datagrams that were sent before the cut may still arrive."""
        async with asyncio.timeout(PATIENCE):
            while True:
                before = self.heard
                await asyncio.sleep(SILENCE)
                if self.heard == before:
                    return


@asynccontextmanager
async def chatting(network: Namespaces, name: str, other: str) -> AsyncIterator[Chatter]:
    line = [*network.command(name), sys.executable, "-c", CHATTER, network.peer(name).host, network.peer(other).host]
    process = await asyncio.create_subprocess_exec(*line, stdout=asyncio.subprocess.PIPE)
    chatter = Chatter(process)
    try:
        yield chatter
    finally:
        process.kill()
        await chatter.reading
        await process.wait()


def test_a_link_between_namespaces_can_be_cut_in_one_direction_and_repaired() -> None:
    asyncio.run(cut_namespaces())


async def cut_namespaces() -> None:
    try:
        network = Namespaces(["n1", "n2"])
    except NoNamespacesError as error:
        pytest.skip(f"no network namespaces: {error}")
    try:
        async with chatting(network, "n1", "n2") as one, chatting(network, "n2", "n1") as two:
            await asyncio.gather(one.hears(), two.hears())
            await network.cut([("n1", "n2")])
            await two.hears_nothing()
            await one.hears()
            await network.cut([("n2", "n1")])
            await one.hears_nothing()
            await network.mend([("n1", "n2"), ("n2", "n1")])
            await asyncio.gather(one.hears(), two.hears())
    finally:
        await network.close()
    assert not [name for name in os.listdir("/run/netns") if name.startswith(f"balancer-test-{os.getpid()}-")]


def test_a_relay_keeps_the_data_of_a_cut_direction_until_it_is_repaired() -> None:
    asyncio.run(cut_relays())


async def cut_relays() -> None:
    network = await Relays.open(["n1", "n2"])
    arrived: asyncio.Queue[bytes] = asyncio.Queue()

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while data := await reader.read(1000):
                arrived.put_nowait(data)
                writer.write(data)

    server = await asyncio.start_server(echo, network.peer("n2").host, network.peer("n2").port)
    hello = frame_bytes(encode(Hello(1, 1, "link", 0, 0, bytes(16), "n1", bytes(32), False)), None)
    try:
        host, port = network.address("n2").split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(hello)
        async with asyncio.timeout(PATIENCE):
            assert (await arrived.get(), await reader.readexactly(len(hello))) == (hello, hello)
            await network.cut([("n1", "n2")])
            writer.write(b"there")
            await silent(arrived.get())
            await network.mend([("n1", "n2")])
            assert (await arrived.get(), await reader.readexactly(5)) == (b"there", b"there")
            await network.cut([("n2", "n1")])
            writer.write(b"back")
            assert await arrived.get() == b"back"
            await silent(reader.readexactly(4))
            await network.mend([("n2", "n1")])
            assert await reader.readexactly(4) == b"back"
    finally:
        writer.transport.abort()
        server.close()
        await network.close()


async def silent(coming: asyncio.Future[bytes] | object) -> None:
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(SILENCE):
            await coming  # type: ignore[misc]


def test_isolating_a_member_cuts_only_the_links_to_or_from_this_member() -> None:
    names = ["n1", "n2", "n3"]
    assert links_of("n1", names, hears=False, is_heard=True) == {("n2", "n1"), ("n3", "n1")}
    assert links_of("n1", names, hears=True, is_heard=False) == {("n1", "n2"), ("n1", "n3")}
    assert len(links_of("n1", names, hears=False, is_heard=False)) == 4


# Writes 64 KiB durably to each path that it reads, and prints the error number, or 0.
WRITER = """
import os, sys
for line in sys.stdin:
    try:
        with open(line.strip(), "wb", buffering=0) as file:
            os.posix_fallocate(file.fileno(), 0, 65_536)
            os.fdatasync(file.fileno())
        print(0, flush=True)
    except OSError as error:
        print(error.errno, flush=True)
"""


@pytest.mark.parametrize("best", [True, False], ids=["the best kind of disk", "a limit of the process"])
def test_a_disk_can_be_filled_and_freed(best: bool, tmp_path: Path) -> None:
    disk: Disk = make_disks(tmp_path, ["n1"])["n1"] if best else Limited(tmp_path, "n1")
    line = [sys.executable, "-c", WRITER]
    try:
        with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as writer:
            stdin, stdout = writer.stdin, writer.stdout
            assert stdin is not None
            assert stdout is not None

            def written(name: str) -> int:
                stdin.write(f"{disk.folder / name}\n")
                stdin.flush()
                return int(stdout.readline())

            disk.started(writer.pid)
            assert written("before") == 0
            disk.fill()
            assert written("full") in (errno.ENOSPC, errno.EFBIG)
            disk.free()
            assert written("after") == 0
            stdin.close()
    finally:
        disk.close()
    assert not os.path.ismount(disk.folder)


def left_by(pid: int, folder: Path) -> list[str]:
    """Return the namespaces, mounts and member processes that the run with this `pid` and `folder` has left behind."""
    spaces = os.listdir("/run/netns") if os.path.isdir("/run/netns") else []
    left = [name for name in spaces if name.startswith(f"balancer-test-{pid}-")]
    left += [line for line in Path("/proc/mounts").read_text().splitlines() if f"balancer-disk-{pid}-" in line]
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            told = (process / "cmdline").read_bytes()
            if b"real_member" in told and str(folder).encode() in told:
                left.append(f"process {process.name}")
    return left


@pytest.mark.ci
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_run_leaves_nothing_behind(number: signal.Signals, tmp_path: Path) -> None:
    """A run that is killed cannot clean up. Its members end with it, and the next run removes the rest."""
    line = [sys.executable, "-um", "tests.integration.coordination.real_run", "--seconds", "600"]
    project = Path(__file__).resolve().parents[3]
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with subprocess.Popen(line, stdout=subprocess.PIPE, text=True, cwd=project, env=environment) as run:
        try:
            assert run.stdout is not None
            while not run.stdout.readline().startswith("disks: "):
                assert run.poll() is None
            assert wait_until(lambda: "process" in str(left_by(run.pid, tmp_path)), PATIENCE)
            run.send_signal(number)
            run.stdout.read()
            assert run.wait(PATIENCE) == -number
        finally:
            run.kill()
    if number == signal.SIGKILL:
        asyncio.run(swept(tmp_path))
    assert wait_until(lambda: not left_by(run.pid, tmp_path), PATIENCE), left_by(run.pid, tmp_path)


async def swept(folder: Path) -> None:
    with suppress(NoNamespacesError):
        await Namespaces(["n1"]).close()
    for disk in make_disks(folder, ["n1"]).values():
        disk.close()
