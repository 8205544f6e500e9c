"""A machine with one real member: its configuration, its disk, and the supervisor that starts it again.

As in the daemon, a member that has ended is started again, unless it was removed or its data is suspect.
"""

import asyncio
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, cast

from balancer.cluster.engine.status import Status
from balancer.cluster.member.member import MemberSettings, RunningMember
from balancer.cluster.storage.errors import EXIT_REMOVED, EXIT_SUSPECT
from tests.simulation.operations.network import CLIENT_PORT, PEER_PORT, Listener, ip_of
from tests.simulation.operations.processes import Killed, Process, Thread
from tests.support.cluster.admin_token import ADMIN_DIGEST
from tests.support.cluster.simulated_disk import Operation, SimulatedDisk

if TYPE_CHECKING:
    from tests.simulation.operations.world import World

HEARTBEAT, ELECTION = 0.2, 0.6


class TimedDisk(SimulatedDisk):
    """A disk whose syncs take time, and that can hang.

    An event loop cannot wait in the middle of a call. So its operations on a hung disk are done, and it pauses then.
    """

    def __init__(self, machine: Machine) -> None:
        super().__init__()
        self.slow = False
        self.power_left: int | None = None  # the number of operations before the machine loses its power
        self._machine = machine
        self._hangs = 0
        self._waiting: list[Callable[[], None]] = []

    @property
    def hung(self) -> bool:
        return self._hangs > 0

    def hang(self) -> None:
        """Let all operations wait until `release`. Hangs may overlap."""
        self._hangs += 1

    def release(self) -> None:
        self._hangs -= 1
        while self._waiting and not self.hung:
            self._waiting.pop(0)()

    def probe(self) -> None:
        self.step("sync", "lock")

    def step(self, operation: Operation, name: str, effect: Callable[[Random], None] | None = None) -> None:
        thread = Thread.running
        process = cast("Process", asyncio.get_running_loop()) if thread is None else thread.process
        if not process.alive:
            raise Killed
        if thread is not None and not thread.joined:
            self._wait(thread, operation)
        elif self.hung:
            process.pause()
            self._waiting.append(process.resume)
        if self.power_left is not None and process is self._machine.process:
            self.power_left -= 1
            if self.power_left < 0:
                self._machine.lose_power()
                raise Killed
        super().step(operation, name, effect)

    def _wait(self, thread: Thread, operation: Operation) -> None:
        world = self._machine.world
        if operation.startswith("sync"):
            thread.wait(world.rng.expovariate(1 / (0.1 if self.slow else world.dials.disk_mean)))
        if self.hung:
            self._waiting.append(lambda: world.after(0.0, thread.process.run, thread.wake))
        while self.hung and not thread.joined:
            thread.wait()
        if self.hung:
            thread.process.pause()
            self._waiting.append(thread.process.resume)


class Machine:
    """A machine from the creation of its data directory until the operator deletes it.

    `wanted` means that the operator has started the balancer. `exit_status` is that of the last member that has ended
    by itself. `serves` means that the present member has opened its API.
    """

    def __init__(self, world: World, name: str, host: int, *, join: bool = False) -> None:
        self.world = world
        self.name = name
        self.host = host
        self.join = join
        self.listed: dict[str, str] = {}
        self.seeds: tuple[str, ...] = ()
        self.disk = TimedDisk(self)
        self.disk.seed(world.rng.getrandbits(32))
        self.process: Process | None = None
        self.member: RunningMember | None = None
        self.wanted = self.serves = False
        self.may_be_suspect = False
        self.exit_status: int | None = None
        self.last_error = ""
        self._stop = asyncio.Event()

    @property
    def address(self) -> str:
        return f"{ip_of(self.host)}:{PEER_PORT}"

    @property
    def url(self) -> str:
        return f"http://{ip_of(self.host)}:{CLIENT_PORT}"

    @property
    def status(self) -> Status | None:
        """The state of the engine, or None if the member does not serve."""
        if not self.serves or self.member is None or self.member.driver is None:
            return None
        return self.member.driver.replica.node.status()

    @property
    def stays_down(self) -> bool:
        return self.exit_status in (EXIT_REMOVED, EXIT_SUSPECT)

    # ---- the operator

    def start(self) -> None:
        self.wanted, self.exit_status = True, None
        self.world.after(0.0, self._spawn)

    async def stop(self, *, passes_vote: bool = False) -> None:
        """Stop the balancer, and wait for its end."""
        self.wanted = False
        if self.member is not None:
            self.member.passes_vote = passes_vote
        while self.process is not None:
            self.terminate()
            await asyncio.sleep(0.05)

    # ---- faults

    def terminate(self) -> None:
        """Send SIGTERM to the member."""
        if self.process is not None:
            self.world.after(0.0, self.process.run, self._stop.set)

    def kill(self) -> None:
        """End the process at once. The kernel closes its connections."""
        if self.process is not None and self.process.alive:
            self.process.alive = self.serves = False
            for end in self.world.network.of(self.host):
                end.close()
            self.world.after(0.0, self._clean_up, self.disk.kill)

    def lose_power(self) -> None:
        """Lose the process, its connections, and data that was not synced."""
        self.disk.power_left = None
        if self.process is not None and self.process.alive:
            self.world.note("fault: power loss", self)
            self.process.alive = self.serves = False
            self.world.network.off.add(self.host)
            for end in self.world.network.of(self.host):
                end.lose(OSError())
            self.world.after(0.0, self._clean_up, lambda: self.disk.crash(self.world.rng))

    # ---- the supervisor

    def _spawn(self) -> None:
        world = self.world
        if self.process is not None or not self.wanted or self.stays_down:
            return
        world.network.off.discard(self.host)
        world.machines[self.host] = self
        process = self.process = world.new_process(self.host)
        self._stop = asyncio.Event()
        process.run(lambda: process.create_task(self._live(process)))

    async def _live(self, process: Process) -> None:
        world = self.world
        settings = MemberSettings(
            name=self.name,
            members=self.listed,
            data_dir=str(self.host),
            join=self.join,
            seeds=self.seeds,
            engine=world.engine,
            heartbeat=HEARTBEAT,
            election=ELECTION,
            secret=world.dials.secret,
        )
        sockets: list[Any] = [Listener(world.network, process, port) for port in (PEER_PORT, CLIENT_PORT)]
        self.member = RunningMember(settings, *sockets)
        self.member.admin_token.digest = ADMIN_DIGEST
        status = await self.member.run(self._stop, self._ready)
        if process.alive:
            self.exit_status = status
            world.note(f"exit status {status}", self)
            world.laws.ended(self, status)
            self.kill()

    def _ready(self) -> None:
        self.serves = self.process is not None and self.process.alive
        self.world.note("starts of members", self)
        self.world.laws.began(self)

    def _clean_up(self, leave_disk: Callable[[], None]) -> None:
        assert self.process is not None
        self.process.bury()
        self.process = self.member = None
        leave_disk()
        delay = self.world.rng.choice((0.1, 0.3, 1.0, 2.0))
        self.world.after(delay, self._spawn)
        self.world.after(delay, self.world.network.off.discard, self.host)
