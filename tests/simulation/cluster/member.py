"""One member with all its restarts. The replica and the storage are real. This module does the work of the driver in
virtual time.
"""

import errno
from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any

from balancer.cluster.engine.log_entry import Membership, NodeId, SnapshotMark
from balancer.cluster.engine.ready import Envelope, Ready
from balancer.cluster.engine.status import Status
from balancer.cluster.member.engines import start_engine
from balancer.cluster.member.replica import Replica
from balancer.cluster.peers.frames import Frame
from balancer.cluster.storage.errors import CorruptError, StorageFailedError
from balancer.cluster.storage.storage import Storage
from balancer.cluster.storage.wal_record import Identity
from balancer.cluster.store.key_space import KeySpace
from balancer.cluster.store.locks import Claim, ClaimState
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.snapshot import Reader
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.waiters import Verdict, Waiters
from tests.simulation.cluster.dials import MAX_RATE, TICK
from tests.simulation.cluster.durable import DurableLog
from tests.simulation.cluster.laws import BrokenLawError
from tests.simulation.cluster.wiped import CLUSTER
from tests.simulation.cluster.writer import Writer
from tests.support.cluster.simulated_disk import Operation, PowerLoss, SimulatedDisk

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World


class Member:
    """A member, which is also the `Outlet` of its replica. `state` is up, down, lost (without its disk) or removed."""

    def __init__(self, world: World, id: NodeId, membership: Membership) -> None:
        self.world = world
        self.id = id
        self.pace = Random(world.seed * 100 + id)  # decides when postponed work is done; no answer may depend on it
        self.state = "down"
        self.life = 0  # changes at each start and end, so that calls that were planned before are dropped
        self.durable = DurableLog()
        self.commit_seen = 0
        self.voters_seen: tuple[NodeId, ...] = ()
        self.left = False  # whether it does not heal when the faults end
        self.rate = world.rng.uniform(1 / MAX_RATE, MAX_RATE) if world.dials.drift else 1.0
        self.slow_until = 0.0
        self.origin = 0.0
        self.given = (0, 0, 0)  # the term, vote and last index that the writer has got
        self.unfinished: list[Ready] = []  # what was not written when the process ended
        self.lost_power = False
        self.noisy = False  # the last loss of power left random bytes, so the storage may refuse the disk
        self.disk = SimulatedDisk()
        self.disk.seed(world.rng.getrandbits(32))
        identity = Identity(CLUSTER, id, id.to_bytes(16, "little"))
        mark = SnapshotMark(membership=membership)
        Storage.create(self.disk, identity, mark, segment_bytes=world.dials.segment_bytes).close()
        self._clear()

    def _clear(self) -> None:
        """Reset everything that ends with the process."""
        self.replica: Replica | None = None
        self.writer: Writer | None = None
        self.paused = False
        self.postponed: list[tuple[str, Callable[..., None], tuple[Any, ...]]] = []
        self.pump_planned = False
        self.asked: dict[int, Callable[[object], None]] = {}  # the clients that wait for an answer
        self.waiters = Waiters()
        self.claims: dict[Claim, Callable[[object], None]] = {}

    # ---- its life

    @property
    def up(self) -> bool:
        return self.replica is not None

    @property
    def status(self) -> Status:
        assert self.replica is not None
        return self.replica.node.status()

    @property
    def machine(self) -> StateMachine:
        """The state machine of the member."""
        assert self.replica is not None
        return self.replica.machine

    @property
    def leads(self) -> bool:
        return self.replica is not None and self.replica.leads

    def local(self) -> float:
        """Return the time of the member's monotonic clock, which begins at another value after each start."""
        return self.origin + self.world.timeline.now * self.rate

    def start(self) -> None:
        """Start the process with the data on the disk."""
        world, rng = self.world, self.world.rng
        try:
            if not world.healing and rng.random() < 0.05:
                self.disk.crash_at(self.disk.operations + rng.randrange(4))
            opened = Storage.open(self.disk, segment_bytes=world.dials.segment_bytes)
        except PowerLoss:
            self._lose_power()
            world.counts["crashes while starting"] += 1
            world.timeline.after(0.1, self.restart)
            return
        except StorageFailedError:
            self.disk.heal()
            self.disk.kill()
            world.counts["disk failures while starting"] += 1
            world.timeline.after(0.1, self.restart)
            return
        except CorruptError:
            if not self.noisy:
                raise
            self.state = "lost"
            world.counts["refused after noise"] += 1
            return
        self.disk.heal()
        self.noisy = False
        if opened is None:
            raise BrokenLawError(f"member {self.id} finds its disk empty")
        storage, recovered = opened
        self.writer = Writer(self, storage, recovered.mark.index)
        if missing := self.durable.after_crash(recovered, self.unfinished):
            raise BrokenLawError(f"member {self.id} lost what was durable: {'; '.join(missing)}")
        state = recovered.hard_state
        found = (state.term, state.vote, recovered.replayed.last_index)
        world.counts["crashes that lost unsynced data"] += self.lost_power and self.given != found
        self.given = found
        self.lost_power = False
        self.unfinished = []
        self.state = "up"
        self.life += 1
        self.origin = rng.uniform(0.0, 1e5)
        self.commit_seen = 0
        machine = self._load(recovered.mark) if recovered.mark.index else self._hooked(StateMachine())
        dials = world.dials
        node = start_engine(
            world.engine,
            self.id,
            recovered,
            rng=Random(rng.getrandbits(64)),
            snapshots=storage.snapshots,
            election_ticks=dials.election_ticks,
            heartbeat_ticks=dials.heartbeat_ticks,
            limits=dials.limits,
        )
        grace = 2 * dials.election_ticks * TICK
        self.replica = Replica(node, machine, self, token=rng.getrandbits(62), grace=grace)
        self.voters_seen = self.status.membership.voters
        world.timeline.after(rng.random() * TICK, self.happen, self.life, "tick", self._tick)

    def restart(self) -> None:
        """Start the process again, unless the member must stay down."""
        if self.state == "down" and not (self.left and self.world.healing):
            self.start()

    def end(self) -> None:
        """End the process. Everything that is not on the disk is lost."""
        self.unfinished = [] if self.writer is None else self.writer.unfinished
        asked = list(self.asked.values())
        self._clear()
        self.life += 1
        if self.state == "up":
            self.state = "down"
        for answer in asked:
            self.world.timeline.after(0.001, answer, None)

    def _lose_power(self) -> None:
        """Keep or lose the data that were not synced. If the cluster can do without this disk, random bytes may replace
        them.
        """
        world = self.world
        garble = world.dials.garble if self.noisy or world.may_lose_disk(self) else 0.0
        self.noisy = garble > 0
        self.lost_power = True
        self.disk.crash(world.rng, garble=garble)

    def crash(self) -> None:
        """The machine loses power."""
        world = self.world
        self.end()
        self._lose_power()
        if world.rng.random() < 0.5:
            world.network.lose_sent_by(self.id)
        world.counts["crashes"] += 1
        world.tell("crash", self.id)
        world.restart_later(self)

    def kill(self) -> None:
        """The process is killed, but its machine continues to run."""
        self.end()
        self.disk.kill()
        self.world.counts["kills"] += 1
        self.world.tell("kill", self.id)
        self.world.restart_later(self)

    def stop(self) -> None:
        """The process stops normally."""
        assert self.replica is not None
        assert self.writer is not None
        self.replica.close()
        try:
            self.durable.written(self.writer.close())
        except StorageFailedError, PowerLoss:
            self.crash()
            return
        self.end()
        self.disk.kill()
        self.world.counts["restarts"] += 1
        self.world.tell("stop", self.id)
        self.world.restart_later(self)

    def _failed(self) -> None:
        """Called when the disk has failed. The process ends, and reads everything again when it restarts."""
        world = self.world
        world.counts["disk failures"] += 1
        world.tell("disk failed", self.id)
        self.end()
        self.disk.kill()
        if world.rng.random() < 0.3:
            self._lose_power()
        self.disk.heal()
        world.restart_later(self)

    def plan_failure(self, rng: Random) -> None:
        """Let a later operation of the disk fail."""
        code = rng.choice((errno.EIO, errno.ENOSPC))
        operations: tuple[Operation, ...] = ("write", "sync", "any")
        self.disk.fail(rng.choice(operations), after=rng.randrange(6), code=code, times=rng.choice((1, 1_000_000)))

    def pause(self, seconds: float) -> None:
        """Pause the process. Everything that arrives in the meantime waits."""
        self.paused = True
        self.world.timeline.after(seconds, self.resume, self.life)

    def resume(self, life: int) -> None:
        """Continue after a pause, unless the process has ended since then."""
        if life != self.life or not self.paused:
            return
        self.paused = False
        postponed, self.postponed = self.postponed, []
        if self.world.rng.random() < 0.5:  # requests of clients come before messages of other members
            postponed.sort(key=lambda each: each[0] != "ask")
        for what, call, args in postponed:
            self.happen(life, what, call, *args)

    # ---- what happens to it

    def happen(self, life: int, what: str, call: Callable[..., None], *args: Any) -> None:
        """Make one step of the member, and the pump that follows it. If `life` is over, do nothing."""
        if life != self.life:
            return
        if self.paused:
            self.postponed.append((what, call, args))
            return
        world = self.world
        world.step(what, self.id, args)
        replica = self.replica
        assert replica is not None
        try:
            call(*args)
            if world.dials.lag and what != "tick":
                if not self.pump_planned:
                    self.pump_planned = True
                    world.timeline.after(world.dials.lag, self._pump_later, life)
            else:
                self._pump(replica)
        except PowerLoss:
            self.crash()
            return
        except StorageFailedError:
            self._failed()
            return
        world.laws.look(self)

    def _pump_later(self, life: int) -> None:
        if life != self.life:
            return
        if self.paused:
            self.postponed.append(("pump", lambda: None, ()))
            self.pump_planned = False
            return
        self.pump_planned = False
        assert self.replica is not None
        try:
            self._pump(self.replica)
        except PowerLoss:
            self.crash()
        except StorageFailedError:
            self._failed()
        else:
            self.world.laws.look(self)

    def _pump(self, replica: Replica) -> None:
        replica.pump(self.local())
        assert self.writer is not None
        self.writer.save_if_due(replica)
        if replica.has_work and self.pace.random() < self.world.dials.work:
            self._work(replica)

    def _work(self, replica: Replica) -> None:
        """Do some of the postponed work, or all of it, as the driver does."""
        left = self.pace.choice((1, 1, 3, 1_000))
        while left and replica.has_work:
            left -= 1
            replica.work()
            self.world.counts["steps of postponed work"] += 1

    def _tick(self) -> None:
        assert self.replica is not None
        self.world.timeline.after(TICK / self.rate, self.happen, self.life, "tick", self._tick)
        self.replica.tick(self.local())

    def receive(self, sender: NodeId, frame: Frame) -> None:
        assert self.replica is not None
        self.replica.receive(sender, frame, self.local())

    # ---- its state

    def _load(self, mark: SnapshotMark) -> StateMachine:
        assert self.writer is not None
        reader = Reader()
        for piece in self.writer.storage.snapshots.pieces(mark):
            reader.feed(piece)
        machine = reader.finish()
        self.world.laws.installed(self, machine, mark)
        return self._hooked(machine)

    def _hooked(self, machine: StateMachine) -> StateMachine:
        """Let the laws check each entry that `machine` applies. Members may differ in which deletions are large, and so
        postponed.
        """
        machine.space.large = machine.leases.large = self.pace.choice((0, 1, 2, 1_000))
        machine.apply = partial(self.world.laws.applies, self, machine)  # type: ignore[method-assign]
        return machine

    # ---- Outlet

    def send(self, to: NodeId, frame: Frame) -> None:
        world = self.world
        if isinstance(frame, Envelope):
            world.laws.sends(self, frame)
        if to in world.members:
            world.network.send(self.id, to, frame)

    def write(self, ready: Ready) -> None:
        self.world.laws.writes(self, ready)
        term, vote, last = self.given
        if ready.hard_state is not None:
            term, vote = ready.hard_state.term, ready.hard_state.vote
        if ready.snapshot is not None:
            last = ready.snapshot.index
        if ready.slots:
            last = max(last, *(slot.entry.index for slot in ready.slots))
        if ready.entries:
            last = ready.entries[-1].index
        self.given = (term, vote, last)
        assert self.writer is not None
        self.writer.put(ready)

    def install(self, mark: SnapshotMark) -> StateMachine:
        self.world.counts["snapshot installs"] += 1
        assert self.writer is not None
        self.writer.saved_index = mark.index
        return self._load(mark)

    def changed(self, changes: Changes, revision: int) -> None:
        self._decide(self.waiters.applied(self.machine.space, changes), self.machine.space)

    def replaced(self, machine: StateMachine) -> None:
        self._decide(self.waiters.restored(machine.space), machine.space)

    def _decide(self, verdicts: list[Verdict], space: KeySpace) -> None:
        for verdict in verdicts:
            done = self.claims.pop(verdict.claim, None)
            if verdict.state is ClaimState.HELD:
                self.world.lock_laws.given(space, verdict.claim)
            if done is not None:
                done(verdict.state)

    def membership(self, membership: Membership) -> None:
        self.world.saw_membership(self.status.applied, membership)

    def led_by(self, leader: NodeId) -> None:
        pass
