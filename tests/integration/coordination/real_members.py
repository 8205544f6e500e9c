"""Real members: processes that are started, killed, stopped and started again as their supervisor would.

async with running_members(folder, names) as members: ...
"""

import asyncio
import contextlib
import os
import signal
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from time import monotonic

import msgspec

from balancer.client.http import Server
from balancer.client.json import decoded
from balancer.cluster.storage.errors import EXIT_TRANSIENT
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import PutResponse, RangeResponse, StatusResponse
from balancer.config.model import EmbeddedCluster, Log
from balancer.fleet.member.messages import MemberMessage, MemberReport, MemberStart
from balancer.transport.api.http_client import ExchangeError
from balancer.transport.ipc.message_channel import Channel, Received, pair
from tests.integration.coordination.real_disks import Disk, make_disks
from tests.integration.coordination.real_network import Namespaces, Network, NoNamespacesError
from tests.integration.coordination.real_relays import Relays
from tests.support.cluster.engines import chosen_engine
from tests.support.daemons.pausing import pause

NAMES = ("n1", "n2", "n3")
SECRET = b"a secret of the real members of a test"
PATIENCE = 60.0
"""The most seconds to wait for something that takes less than a second on an idle machine."""

SEGMENT_BYTES = 64 * 1024
SNAPSHOT_EVERY = 1_000
_PROJECT = Path(__file__).resolve().parents[3]
_AGAIN_AFTER = 0.2  # seconds until a member that failed is started again
_LINES = 2_000
FORCED = "BALANCER_TEST_NETWORK"
"""If this environment variable is "relays", relays are used even if namespaces are possible."""


class MemberFailedError(AssertionError):
    """A member ended unexpectedly, or does not serve in time."""


class RealMember:
    """One member. While `wanted` is True, it is started again after errors that a full disk explains."""

    def __init__(self, name: str, orders: EmbeddedCluster, network: Network, disk: Disk) -> None:
        self.name = name
        self.orders = orders
        self.disk = disk
        self.network = network
        self.data = Path(orders.data_dir)
        self.url = f"http://{orders.client.host}:{orders.client.port}"
        self.said: deque[str] = deque(maxlen=_LINES)
        self.codes: list[int] = []  # the exit codes of all its processes
        self.terms = 0
        self.wanted = False
        self.may_fail: Callable[[int], bool] = lambda _: False
        self.problems: list[str] = []
        self.process: asyncio.subprocess.Process | None = None
        self._freed = 0.0
        self._watching: asyncio.Task[None] | None = None
        self._server = Server(self.url)

    # ---- its process

    async def start(self) -> None:
        """Start the member, and keep it running from now on."""
        self.wanted = True
        if self._watching is None or self._watching.done():
            self._watching = asyncio.get_running_loop().create_task(self._keep())
            await asyncio.sleep(0)

    async def kill(self) -> None:
        """Kill the member, and do not start it again."""
        self.wanted = False
        self._signal(signal.SIGKILL)
        if self._watching is not None:
            await self._watching

    def stop(self) -> None:
        """Suspend the process."""
        if self.process is not None:
            with contextlib.suppress(ProcessLookupError):
                pause(self.process.pid)

    def go_on(self) -> None:
        """Continue the process after `stop`."""
        self._signal(signal.SIGCONT)

    def fill_disk(self) -> None:
        """Fill the disk, which stays full until `free_disk`."""
        self.disk.fill()

    def free_disk(self) -> None:
        """Make room on the disk again."""
        self._freed = monotonic()
        self.disk.free()

    @property
    def runs(self) -> bool:
        """Whether the process exists, even if it is suspended, or will soon be started."""
        return self.wanted or (self.process is not None and self.process.returncode is None)

    def tail(self, lines: int = 15) -> str:
        """Return the last lines of its log."""
        return "\n".join(list(self.said)[-lines:])

    def _signal(self, number: int) -> None:
        if self.process is not None:
            with contextlib.suppress(ProcessLookupError):
                self.process.send_signal(number)

    async def _keep(self) -> None:
        while self.wanted:
            code = await self._live()
            self.codes.append(code)
            if self.wanted and not (self._explained(code) or self.may_fail(code)):
                self.problems.append(f"{self.name} ended with {code}:\n{self.tail()}")
            if code != EXIT_TRANSIENT:
                self.wanted = False
            if self.wanted:
                await asyncio.sleep(_AGAIN_AFTER)

    def _explained(self, code: int) -> bool:
        return code == EXIT_TRANSIENT and (self.disk.full or monotonic() - self._freed < PATIENCE / 10)

    async def _live(self) -> int:
        ours, theirs = pair()
        sizes = str(SEGMENT_BYTES), str(SNAPSHOT_EVERY)
        orders = MemberStart(self.orders, theirs.fileno(), -1, -1, Log(format="console"))
        line = [*self.network.command(self.name), sys.executable, "-m", f"{__package__}.real_member"]
        self.process = process = await asyncio.create_subprocess_exec(
            *line,
            msgspec.json.encode(orders).decode(),
            *sizes,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
            pass_fds=(orders.channel,),
            cwd=_PROJECT,
            env={**os.environ, "NO_COLOR": "1"},
        )
        theirs.close()
        self.disk.started(process.pid)
        if not self.wanted:
            process.kill()  # `kill` was called while the process was created
        channel: Channel[MemberMessage] = Channel(ours, MemberMessage, received=self._received, lost=lambda _: None)
        try:
            assert process.stderr is not None
            async for text in process.stderr:
                self.said.append(text.decode(errors="replace").rstrip())
            return await process.wait()
        finally:
            channel.close()
            if process.returncode is None:
                process.kill()

    def _received(self, received: Received[MemberMessage]) -> None:
        received.close_descriptors()
        if isinstance(received.message, MemberReport):
            self.terms = max(self.terms, received.message.term)

    # ---- what it answers

    async def status(self, timeout: float = 1.0) -> StatusResponse | None:
        """Return the status that the member reports, or None if it does not answer."""
        with contextlib.suppress(ExchangeError, CoordinationError):
            answer = await self._server.exchange("/v3/maintenance/status", b"{}", timeout=timeout)
            if answer.status == 200:
                return decoded(answer.body, StatusResponse)
        return None

    async def put(self, key: str, timeout: float = 1.0, size: int = 0) -> PutResponse | None:
        """Write a value of `size` bytes at this member. Returns None if the write was not acknowledged."""
        body = msgspec.json.encode({"key": key.encode(), "value": b"-" * size})
        with contextlib.suppress(ExchangeError, CoordinationError):
            answer = await self._server.exchange("/v3/kv/put", body, timeout=timeout)
            if answer.status == 200:
                return decoded(answer.body, PutResponse)
        return None

    async def value(self, key: str) -> bytes | None:
        """Return the value of a key, or None if the key does not exist or the member does not answer."""
        body = msgspec.json.encode({"key": key.encode()})
        with contextlib.suppress(ExchangeError, CoordinationError):
            answer = await self._server.exchange("/v3/kv/range", body, timeout=PATIENCE)
            if answer.status == 200:
                return next((kv.value for kv in decoded(answer.body, RangeResponse).kvs), None)
        return None

    async def serves(self, seconds: float = PATIENCE) -> float:
        """Wait until the member acknowledges a write, and return how long this took. Raises MemberFailedError."""
        began = monotonic()
        while await self.put(f"probe/{self.name}") is None:
            if monotonic() - began > seconds or not self.runs:
                raise MemberFailedError(f"{self.name} takes no write for {seconds:g} s, or ended:\n{self.tail(40)}")
            await asyncio.sleep(0.02)
        return monotonic() - began

    async def close(self) -> None:
        """End the member, whatever its state is."""
        await self.kill()
        self._server.close()


class RealMembers(dict[str, RealMember]):
    """All members by name, and the network between them."""

    network: Network

    async def serve(self, seconds: float = PATIENCE) -> float:
        """Wait until each member acknowledges a write, and return how long this took. Raises MemberFailedError."""
        return max(await asyncio.gather(*(member.serves(seconds) for member in self.values())))

    async def leader(self) -> str | None:
        """Return the member that reports that it leads. If several do, the one with the highest term counts."""
        told = await asyncio.gather(*(member.status() for member in self.values()))
        leading = [
            (status.header.raft_term, name)
            for name, status in zip(self, told, strict=True)
            if status is not None and status.leader == status.header.member_id
        ]
        return max(leading)[1] if leading else None

    @property
    def urls(self) -> list[str]:
        """The addresses for clients."""
        return [member.url for member in self.values()]

    @property
    def problems(self) -> list[str]:
        """The unexpected ends of processes."""
        return [problem for member in self.values() for problem in member.problems]


async def open_network(names: Sequence[str]) -> Network:
    """Create a network of namespaces, or of relays if namespaces are not possible. Print which one, and why."""
    if os.environ.get(FORCED) != "relays":
        try:
            network: Network = Namespaces(names)
        except NoNamespacesError as error:
            print(f"no network namespaces: {error}")
        else:
            print(f"network: {network.words}")
            return network
    network = await Relays.open(names)
    print(f"network: {network.words}")
    return network


def orders_for(name: str, network: Network, folder: Path, names: Sequence[str] = NAMES) -> EmbeddedCluster:
    """Return the configuration of a member. Its data directory is in `folder`."""
    return EmbeddedCluster(
        name=name,
        members={each: network.address(each) for each in names},
        client=network.client(name),
        peer=network.peer(name),
        data_dir=str(folder / "data"),
        peer_secret_file=str(folder / "secret"),
        engine=chosen_engine(),
    )


@contextlib.contextmanager
def terminated_in_order() -> Iterator[None]:
    """On SIGTERM, cancel the code inside the block, so that it cleans up. Then SIGTERM ends this process as usual."""
    loop, task, terminated = asyncio.get_running_loop(), asyncio.current_task(), False
    assert task is not None

    def ended(number: int, frame: object) -> None:
        nonlocal terminated
        terminated = True
        loop.call_soon_threadsafe(task.cancel)  # also wakes the loop

    before = signal.signal(signal.SIGTERM, ended)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
        if terminated:
            os.kill(os.getpid(), signal.SIGTERM)


@asynccontextmanager
async def running_members(folder: Path, names: Sequence[str] = NAMES) -> AsyncIterator[RealMembers]:
    """Start the members, each with its own disk. They may not serve yet. At the end, everything is removed."""
    async with AsyncExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            stack.enter_context(terminated_in_order())
        network = await open_network(names)
        stack.push_async_callback(network.close)
        disks = make_disks(folder, names)
        for disk in disks.values():
            stack.callback(disk.close)
        print(f"disks: {disks[names[0]].words}")
        members = RealMembers()
        members.network = network
        for name, disk in disks.items():
            (disk.folder / "secret").write_bytes(SECRET)
            members[name] = RealMember(name, orders_for(name, network, disk.folder, names), network, disk)
            stack.push_async_callback(members[name].close)
        for member in members.values():
            await member.start()
        yield members
