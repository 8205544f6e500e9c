"""A simulated worker: the real data path (`ProxyServer`) with simulated connections and a simulated control channel."""

import asyncio
from collections.abc import MutableSequence, Sequence
from random import Random
from typing import TYPE_CHECKING, Any

from balancer.balancing.backend import BackendState, LoadTable
from balancer.daemon.messages.worker import (
    Abort,
    BackendStates,
    Commit,
    Done,
    Failure,
    Outcomes,
    Prepare,
    Prepared,
    Successes,
)
from balancer.daemon.workers.shared_memory import Area
from balancer.health.standing import Standing
from balancer.proxy.plans.snapshot import Snapshot
from balancer.proxy.server import ProxyServer
from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.proxy.upstream.outcome_reports import FailureReport, SuccessReport
from balancer.telemetry.registry import Registry
from tests.simulation.request_laws import RequestLaws
from tests.simulation.servers import CONNECT_MAX, Manner
from tests.simulation.virtual_time import WorkerLoop
from tests.simulation.wires import REQUESTS, BackendWire, Client

if TYPE_CHECKING:
    from tests.simulation.standings import Simulation

UNBOUNDED = 10**9
CANCELLED = 0.15  # the share of requests that their clients cancel
CANCEL_AFTER = 0.3  # the longest time in seconds until a client cancels


class RacingRow(Sequence[int]):
    """The counts of the other worker, as this worker reads them. If `race` is set, the other worker begins an exchange
    after this worker has read `reads` + 1 counts, but before it decides.
    """

    def __init__(self, row: Sequence[int]) -> None:
        self._row = row
        self.race: Any = None
        self.reads = 0

    def __getitem__(self, slot: Any) -> Any:
        value = self._row[slot]
        if self.race is not None:
            if self.reads == 0:
                race, self.race = self.race, None
                race()
            self.reads -= 1
        return value

    def __len__(self) -> int:
        return len(self._row)


class DelayedRow(MutableSequence[int]):
    """The counts of this worker. While `delays` is true, the other worker sees changes only after `publish`, because
    processors can delay writes in the same way.
    """

    def __init__(self, row: MutableSequence[int], world: Simulation) -> None:
        self._row = row
        self._world = world
        self._written: dict[int, int] = {}
        self.delays = False

    def publish(self) -> None:
        """Make the changes visible, as the daemon does."""
        self.arrive()

    def arrive(self) -> None:
        """Let the other worker see all changes. This happens at the latest when a backend gets the request."""
        for slot, value in self._written.items():
            self._row[slot] = value
        self._written.clear()

    def __getitem__(self, slot: Any) -> Any:
        return self._written[slot] if slot in self._written else self._row[slot]

    def __setitem__(self, slot: Any, value: Any) -> None:
        if not self.delays:
            self._row[slot] = value
            return
        if value < self[slot]:
            self._world.happened["claim withdrawn"] += 1
        self._written[slot] = value

    def __delitem__(self, slot: Any) -> None:
        raise TypeError

    def insert(self, index: int, value: int) -> None:
        raise TypeError

    def __len__(self) -> int:
        return len(self._row)


class SimulatedWorker:
    """One worker process. `held` has the standings that it has received, and `plan` is its generation."""

    def __init__(self, world: Simulation, number: int) -> None:
        self.world = world
        self.number = number
        self.rng = Random(world.rng.getrandbits(32))
        self.loop = WorkerLoop(world.timeline, self._dial)
        self.cells = world.memory.writable(Area.IN_FLIGHT, number)
        self.delayed = DelayedRow(self.cells, world)
        self.open = [0] * world.columns  # requests in flight by slot, as the simulated connections count them
        self.held: dict[int, Standing] = {}
        self.trials: set[int] = set()
        self.plan: Prepare | None = None
        self.ports: dict[int, int] = {}  # max_connections by the port of the backend, or 0 if there is no limit
        self.ready = False
        self.clients: dict[Client, None] = {}
        self.idle: list[Client] = []
        self.laws = RequestLaws(self)
        self._prepared: tuple[Prepare, Snapshot] | None = None
        self.others: list[Any] = world.memory.others(Area.IN_FLIGHT, number, range(world.workers_count))
        if world.racing:
            self.cells = self.delayed
            self.others = [RacingRow(row) for row in self.others]
        self.loop.run(self._start)

    def _start(self) -> None:
        memory, number = self.world.memory, self.number
        self.server = ProxyServer(
            loads=LoadTable(self.cells, self.others, self.delayed.publish),
            connections=memory.table(Area.CONNECTIONS, number),
            registry=Registry(),
            access_log=None,
            connection_budget=UNBOUNDED,
            rng=self.rng,
            retry_tokens=memory.table(Area.RETRY_TOKENS, number),
        )
        self.server.reports.send = self._tell_outcomes
        self.loop.call_later(self.rng.random(), self._each_second)

    def _each_second(self) -> None:
        """Do the same as `daemon.worker`."""
        self.loop.call_later(1.0, self._each_second)
        if self.plan is None:
            return
        self.server.each_second()
        while self.server.retired.sweep(self.world.now):
            pass
        self._tell_oldest()

    def _tell_oldest(self) -> None:
        self.world.memory.row(Area.OLDEST, self.number)[0] = self.server.retired.oldest

    # ---- the control channel

    def receive(self, message: object) -> None:
        """Called when a message of the supervisor arrives."""
        server = self.server
        match message:
            case BackendStates(_, changes, down, failing):
                for standing in changes:
                    self.held[standing.slot] = standing
                    (self.trials.add if standing.trial else self.trials.discard)(standing.slot)
                    if standing.trial:
                        self.laws.to_try_out()
                server.live.apply_standings(changes, down)
                server.live.failed_elsewhere(failing)
                self.world.laws.delivered(self)
            case Prepare(generation, config, backends, files, columns):
                snapshot = server.prepare(config, backends, files, generation=generation, columns=columns)
                self._prepared = message, snapshot
                self._tell(Prepared(generation))
            case Commit():
                assert self._prepared is not None
                (plan, snapshot), self._prepared = self._prepared, None
                self.ports = {one.address[1]: one.max_connections or 0 for one in plan.backends}
                slots = {one.slot for one in plan.backends}
                self.held = {slot: held for slot, held in self.held.items() if slot in slots}
                self.trials &= slots
                self.plan = plan
                self.laws.another_plan()
                server.commit(snapshot)
                self._tell_oldest()
                self._tell(Done())
            case Abort():
                self._prepared = None
                server.discard()

    def _tell(self, message: object) -> None:
        self.world.supervisor.up(self, message)

    def _tell_outcomes(self, failures: list[FailureReport], successes: list[SuccessReport]) -> None:
        """Do the same as `daemon.worker`."""
        bad = tuple(Failure(slot, reason, succeeded) for slot, reason, succeeded in failures)
        good = tuple(Successes(slot, count, of.seconds, of.answers, of.logs) for slot, count, of in successes)
        self._tell(Outcomes(bad, good, *self.server.reports.take_news()))

    # ---- clients

    def arrive(self) -> None:
        """Let a client send a request."""
        world, rng = self.world, self.rng
        client = self.idle.pop() if self.idle else None
        if client is None or client.closed:
            client = Client(self)
        self.clients[client] = None
        self.laws.arrives(client)
        client.ask(rng.choice(REQUESTS), world.now)
        if rng.random() < CANCELLED:
            self.loop.call_later(rng.uniform(0.0, CANCEL_AFTER), client.hang_up, client.number)

    def answered(self, client: Client, status: int) -> None:
        """Called when a client has received its answer."""
        del self.clients[client]
        self.laws.answered(client, status)
        self.idle.append(client)

    def cancelled(self, client: Client) -> None:
        """Called when a client closes its connection before it has an answer."""
        del self.clients[client]
        self.world.happened["cancelled"] += 1

    def client_lost(self, client: Client, *, began: bool) -> None:
        if client.busy:
            client.busy = False
            del self.clients[client]
            if not began:
                self.world.broken("a client was cut off without a word")

    # ---- backends

    async def _dial(self, factory: Any, port: int) -> tuple[asyncio.Transport, Upstream]:
        protocol: Upstream = factory()
        slot = protocol.connections.backend.slot
        self.began(protocol.connections.backend)
        self.open[slot] += 1
        try:
            server = self.world.server_at(port)
            if server.truth.manner is Manner.FILTERED:
                await self.loop.create_future()
            done = self.loop.create_future()
            self.loop.call_later(self.rng.uniform(0.0, CONNECT_MAX), _finish, done)
            await done
            if server.truth.manner is Manner.REFUSES:
                raise ConnectionRefusedError
        finally:
            self.open[slot] -= 1
        wire = BackendWire(self, protocol)
        wire.number = -1  # `_dial` has already counted the first request
        protocol.connection_made(wire)
        return wire, protocol

    def began(self, backend: BackendState) -> None:
        """Called when the proxy has chosen a backend for an attempt."""
        self.delayed.arrive()
        self.laws.picked(backend)

    def asked(self, wire: BackendWire) -> None:
        """Called when a backend gets a request."""
        backend = wire.backend
        self.open[backend.slot] += 1
        if wire.number:
            self.began(backend)
        attempt = wire.protocol.receiver
        if attempt is None or attempt.requester.client.closed:
            self.world.broken("a backend gets a request of a client that is gone")
        self.world.server_at(backend.address.port).serve(wire, self.rng)

    def over(self, slot: int) -> None:
        """Called when a request at a backend has ended."""
        self.open[slot] -= 1

    def may_resend(self, wire: BackendWire) -> None:
        """Called when a connection closes at the moment when it gets a request. The proxy may then send it again."""
        self.laws.may_resend(wire.backend.slot)

    def kill(self) -> None:
        """Stop the worker. Its row in the shared memory keeps the counts until the supervisor clears it."""
        self.loop.alive = False


def _finish(done: asyncio.Future[None]) -> None:
    if not done.done():
        done.set_result(None)
