"""One history of a cluster and its operator. The seed decides everything."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from random import Random
from typing import Any

from balancer.client import Coordination
from balancer.client.endpoints import FindToken
from balancer.cluster.engine.interface import EngineName
from balancer.cluster.engine.limits import Limits
from tests.simulation.cluster.laws import BrokenLawError
from tests.simulation.cluster.linearizable import check_key
from tests.simulation.cluster.world import HistoryFailedError, Tell
from tests.simulation.operations.clients import Clients
from tests.simulation.operations.faults import KINDS, Faults
from tests.simulation.operations.fleet import Fleet
from tests.simulation.operations.fleet_laws import FleetLaws
from tests.simulation.operations.laws import Laws
from tests.simulation.operations.machine import Machine
from tests.simulation.operations.network import OUTSIDE, Network
from tests.simulation.operations.processes import Process
from tests.simulation.operations.seams import connected
from tests.simulation.operations.steps import Operator
from tests.simulation.virtual_time import Timeline


@dataclass(frozen=True, slots=True, kw_only=True)
class Dials:
    """The settings of a history. Times are in seconds. The small limits let short logs behave like long ones."""

    size: int  # of the first cluster
    steps: int  # of the operator
    faults: tuple[int, ...]  # each storm has one of these numbers of faults at random times
    weights: tuple[int, ...]  # how often each kind of fault happens
    pause: float  # the mean time between two operations of a writing client
    delay_mean: float
    disk_mean: float
    secret: bytes
    snapshot_every: int
    segment_bytes: int
    limits: Limits


def drawn(rng: Random) -> Dials:
    return Dials(
        size=rng.choice((1, 3, 3)),
        steps=rng.choice((2, 3)),
        faults=rng.choice(((0, 1), (0, 1, 2), (2, 4))),
        weights=tuple(rng.choice((0, 1, 1, 3)) + (kind == "power") for kind in KINDS),
        pause=rng.choice((0.7, 2.0, 4.0)),
        delay_mean=rng.choice((0.0003, 0.003, 0.015)),
        disk_mean=rng.choice((0.0005, 0.003, 0.015)),
        secret=rng.choice((b"", b"", b"a secret of the members")),
        snapshot_every=rng.choice((15, 40, 10_000, 10_000)),
        segment_bytes=rng.choice((4_096, 16_384)),
        limits=Limits(
            append_bytes_max=rng.choice((300, 1_000, 1 << 20)),
            in_flight_max=rng.choice((2, 16)),
            committed_bytes_max=rng.choice((400, 4 << 20)),
            chunk_bytes=rng.choice((1_000, 8_000)),
            kept_entries_max=rng.choice((0, 5, 30)),
            promote_lag_max=10,
        ),
    )


class World:
    """The machines, the clients, the operator, the faults and the laws. `tell` gets a line for each event."""

    def __init__(self, seed: int, engine: EngineName, tell: Tell | None = None, *, automatic: bool = False) -> None:
        self.engine = engine
        self.rng = Random(seed)
        self.dials = drawn(self.rng)
        self.timeline = Timeline()
        self.counts: Counter[str] = Counter()
        self.machines: dict[int, Machine] = {}  # the last one that was started on each host
        self.members: list[Machine] = []
        self.network = Network(self.timeline, self.rng, self.dials.delay_mean)
        self.laws = FleetLaws(self) if automatic else Laws(self)
        self.faults = Faults(self)
        self.clients = Clients(self)
        self._tell = tell
        self._trace = blake2b(digest_size=16)
        self._processes: list[Process] = []
        self._errors: list[BaseException] = []

    def run(self) -> None:
        """Play the whole history, and check it."""
        self.tell(repr(self.dials))
        outside = self.new_process(OUTSIDE)
        operator = Fleet(self, self.laws) if isinstance(self.laws, FleetLaws) else Operator(self)
        work = outside.create_task(operator.work())
        try:
            outside.run(lambda: None)
            while not work.done() and not self._errors:
                self.timeline.step()
        finally:
            for process in self._processes:
                process.alive = False
            for process in self._processes:
                process.bury()
        if self._errors:
            raise self._errors[0]
        work.result()
        if not check_key(self.clients.operations):
            raise BrokenLawError("the history of the shared key is not linearizable")
        self.counts["histories"] += 1
        self.counts["seconds"] += round(self.timeline.now)

    def new_process(self, host: int) -> Process:
        self._processes.append(Process(self.timeline, self.network, host, self._errors.append))
        return self._processes[-1]

    def after(self, seconds: float, call: Callable[..., object], *args: Any) -> None:
        """Plan a call outside of all processes."""
        self.timeline.at(self.timeline.now + seconds, call, *args)

    def client(self, machines: Sequence[Machine] = (), *, admin_token: FindToken | None = None) -> Coordination:
        """Return a client with the addresses of these members, or of all members, in a random order."""
        urls = [each.url for each in machines or self.members]
        self.rng.shuffle(urls)
        rng = Random(self.rng.getrandbits(64))
        return Coordination(urls, admin_token=admin_token, clock=self.timeline.time, rng=rng)

    def leader(self) -> Machine | None:
        terms = {each: status.term for each in self.members if (status := each.status) and status.leader == status.id}
        return max(terms, key=terms.__getitem__, default=None)

    def broken(self, law: str) -> None:
        """End the history. An exception would not do, because the code of a member may catch it."""
        self._errors.append(BrokenLawError(f"at {self.timeline.now:.3f}: {law}"))

    def note(self, what: str, machine: Machine | None = None, detail: object = "") -> None:
        """Count and report an event."""
        self.counts[what] += 1
        self.tell(f"-- {what} {detail}", machine)

    def tell(self, what: str, machine: Machine | None = None) -> None:
        line = f"{self.timeline.now:9.4f}  {machine.name if machine else '':3}  {what}"
        self._trace.update(line.encode())
        if self._tell:
            self._tell(line)

    @property
    def trace(self) -> str:
        """A hash of all events."""
        return self._trace.hexdigest()


def play(seed: int, engine: EngineName, tell: Tell | None = None, *, automatic: bool = False) -> World:
    """Play one history. Raises HistoryFailedError."""
    world = World(seed, engine, tell, automatic=automatic)
    try:
        with connected(world):
            world.run()
    except Exception as error:
        replay = f"python -m tests.simulation.operations --engine {engine} --seed {seed}"
        replay += " --automatic" if automatic else ""
        raise HistoryFailedError(f"{type(error).__name__}: {error}; replay: {replay}") from error
    return world
