"""The driver runs a replica in the event loop. It ticks the replica, passes on messages of peers, and lets a thread
write the log.

The replica decides the order of all steps. The driver only decides when they happen: one call of `pump` handles all
inputs of one iteration of the event loop. The resulting messages are sent at once (but see commit_notices.py). Then the
resulting writes go to the writer thread. A write that nothing waits for goes there with the next write, or after a
tick without one.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from random import Random
from typing import Protocol

from balancer.clock import monotonic
from balancer.cluster.engine.log_entry import Membership, NodeId, SnapshotMark
from balancer.cluster.engine.ready import Ready
from balancer.cluster.engine.refusals import RefusedError
from balancer.cluster.member.adaptive_tick import AdaptiveTick
from balancer.cluster.member.commit_notices import CommitNotices
from balancer.cluster.member.proposals import Done
from balancer.cluster.member.replica import Outlet, Replica
from balancer.cluster.member.ticker import Ticker
from balancer.cluster.peers.frames import Change, ChangeReply, Forward, Frame
from balancer.cluster.storage.writer import Storage, Writer
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.state_machine import StateMachine
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

SNAPSHOT_EVERY = 10_000
"""A member writes a snapshot after this many entries. A starting member replays them in about a second."""
SNAPSHOT_BYTES = 64 * 1024 * 1024
"""A member also writes a snapshot when the entries in its log have this many bytes.

The log keeps these entries in memory, and one value may have 1.5 MiB. Each snapshot writes the whole state. So if the
state is larger than this limit, the size of the state is used as the limit.
"""
WORK = 0.001
REST = 0.004
"""While the replica has postponed work, the driver works for WORK seconds and then rests for REST seconds.

With shorter rests, requests take longer on a busy machine, because the system then prefers other processes. But a
snapshot has to wait until the postponed work is done. So if the log has more than SNAPSHOT_BYTES, the driver rests only
for WORK seconds.
"""
BEFORE_CAMPAIGN = (0.01, 0.15)
"""The shortest and the longest wait before a campaign, in seconds. Each wait is random.

The range covers a few round trips and writes, so usually one member campaigns first.
"""
HAND_OVER = 1.0
"""A member waits at most this many seconds for the transfer of its leadership."""


class Links(Protocol):
    """The connections to the other members."""

    def send(self, to: NodeId, frame: Frame) -> None: ...

    def flush(self) -> None: ...


class Snapshots(Protocol):
    def load(self, mark: SnapshotMark) -> StateMachine:
        """Read the state from a complete snapshot. O(bytes), so call it in a thread: a large state takes seconds."""

    def begin_save(self, mark: SnapshotMark, machine: StateMachine) -> Callable[[], None]:
        """Capture the present state. The returned function writes it durably and may run in any thread."""

    def marked(self, mark: SnapshotMark) -> None:
        """Record in the log that the snapshot is written. Called in the writer thread."""


class Watchers(Protocol):
    """The part of the API that follows changes of the state."""

    def changed(self, changes: Changes, revision: int) -> None: ...

    def replaced(self, machine: StateMachine) -> None: ...


class Driver(Outlet):
    """Runs one replica. The driver gets the replica only in `start`, because creating the replica needs the driver.

    If this member cannot continue, the future `failed` gets an exception with the reason.
    """

    def __init__(
        self, *, links: Links, storage: Storage, snapshots: Snapshots, watchers: Watchers, pace: AdaptiveTick
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._links = links
        self._notices = CommitNotices(self._loop, links.send)
        self._snapshots = snapshots
        self._watchers = watchers
        self._pace = pace
        self._writer = Writer(self._loop, storage, persisted=self._persisted, failed=self._fail)
        self._replica: Replica | None = None
        self._pumping = False
        self._write_due = False  # whether the next `_pump` wakes the writer
        self._has_written = False  # since the last tick
        self._working = False
        self._ticker: Ticker | None = None
        self._saving = False
        self._saved_index = 0
        self._checked_index = -1  # the last applied index at which the log was too short for a snapshot
        self._closed = False
        self.failed: asyncio.Future[None] = self._loop.create_future()
        self.on_membership: Callable[[Membership], None] = lambda _: None
        self.on_leader: Callable[[NodeId], None] = lambda _: None
        self.on_change: Callable[[NodeId, Change | ChangeReply], None] = lambda _sender, _frame: None

    @property
    def replica(self) -> Replica:
        assert self._replica is not None, "call start first"
        return self._replica

    @property
    def sync_p99(self) -> float:
        """The 99th percentile of the duration of writes to the log, in seconds."""
        return self._pace.sync_p99

    @property
    def disk_wait(self) -> float:
        """The seconds that the present operation of the disk has lasted, or 0."""
        return self._writer.waited

    @property
    def slow_sync(self) -> float:
        """The seconds that a sync takes if the disk is slow, else 0."""
        return self._writer.slow_sync

    def start(self, replica: Replica) -> None:
        """Start the clock of the replica, and apply the entries that are known to be committed.

        The API must not answer before this call. Until then, this member may not know that the cluster has users, and
        would serve clients that have not logged in.
        """
        self._replica = replica
        self._saved_index = replica.machine.applied_index
        self._ticker = Ticker(replica, self._pace, self._tick)
        self._pump()
        while replica.behind and not self._closed:
            self._do(replica.pump, monotonic())

    def close(self) -> None:
        """Stop. Blocks until the log has everything that the replica wanted to write."""
        self._closed = True
        if self._ticker is not None:
            self._ticker.stop()
        if self._replica is not None:
            self._replica.close()
        self._notices.reset()
        self._links.flush()
        self._writer.close()

    def poke(self) -> None:
        """Make the replica handle its new input at the end of this iteration of the event loop."""
        if not self._pumping and not self._closed:
            self._pumping = True
            self._loop.call_soon(self._pump)

    def received(self, sender: NodeId, frame: Frame) -> None:
        if self._closed:
            return
        if type(frame) is Change or type(frame) is ChangeReply:
            self.on_change(sender, frame)
            return
        if type(frame) is Forward:
            self._notices.forwarded(sender, monotonic())
        self._do(self.replica.receive, sender, frame, self._catch_up())
        self.poke()

    def lost_link(self, to: NodeId, rng: Random) -> None:
        """Handle a lost connection to another member. If that member was the leader, start an election soon.

        This is safe because other members grant pre-votes only if they have lost the leader as well (thesis 9.6,
        4.2.3). The random pause lets one member campaign first, as in all elections.
        """
        if self._closed or self.replica.leads or to != self.replica.leader:
            return
        self._catch_up()
        self.replica.node.forget_leader()
        self.poke()
        self._loop.call_later(rng.uniform(*BEFORE_CAMPAIGN), self._campaign)

    def linked(self, rng: Random) -> None:
        """Handle a new connection to another member. If there is no leader, start an election soon.

        So after a restart of all members, clients do not wait for the election timeout. If there is a leader that this
        member does not know yet, the other members refuse the pre-vote, and nothing changes.
        """
        if not self._closed and self._replica is not None and not self.replica.leader:
            self._loop.call_later(rng.uniform(*BEFORE_CAMPAIGN), self._campaign)

    def transfer_leadership(self, to: NodeId) -> None:
        """Start the transfer. Raises RefusedError."""
        self._catch_up()
        self.replica.node.transfer_leadership(to)
        self.poke()

    async def hand_over(self, stopping: Collection[NodeId] = ()) -> None:
        """Transfer the leadership to the voter with the longest log, so that no election timeout has to pass."""
        status = self.replica.node.status()
        voters = [peer for peer in status.peers if peer.voter and peer.active and peer.id not in stopping]
        if not self.replica.leads or not voters:
            return
        with suppress(RefusedError, TimeoutError):
            self.transfer_leadership(max(voters, key=lambda peer: (peer.written, peer.match)).id)
            async with asyncio.timeout(HAND_OVER):
                while self.replica.leads:
                    await asyncio.sleep(0.005)

    def _campaign(self) -> None:
        if not self._closed and not self.replica.leader:
            self.replica.node.campaign()
            self.poke()

    # ---- the clock

    def _catch_up(self) -> float:
        """Bring the engine's clock up to date before an input. Returns the present time."""
        now = monotonic()
        if self._ticker is not None:
            self._ticker.catch_up(now)
        return now

    def _tick(self, now: float) -> None:
        self._do(self.replica.tick, now)
        self._write_due |= not self._has_written
        self._pump()
        self._has_written = False

    def _pump(self) -> None:
        self._pumping = False
        if not self._closed:
            self._do(self._handle_inputs)

    def _handle_inputs(self) -> None:
        replica = self.replica
        replica.pump(self._catch_up())
        self._links.flush()
        if replica.machine.applied_index != self._checked_index:
            self._save_if_due()
        if replica.behind:
            self.poke()
        self._work_later()
        if self._ticker is not None:
            self._ticker.reschedule()
        if self._write_due:  # the last step, because the thread needs the GIL as soon as it wakes
            self._write_due = False
            self._has_written = True
            self._writer.flush()

    def _work_later(self) -> None:
        if not self._working and not self._closed and self.replica.has_work:
            self._working = True
            hurry = self.replica.node.log_bytes > SNAPSHOT_BYTES
            self._loop.call_later(WORK if hurry else REST, self._work)

    def _work(self) -> None:
        self._working = False
        until = monotonic() + WORK
        while not self._closed and self.replica.has_work:
            self._do(self.replica.work)
            if monotonic() >= until:
                break
        if not self._closed:
            self._do(self._save_if_due)
        self._work_later()

    def _persisted(self, number: int, seconds: float) -> None:
        self._pace.synced(seconds)
        if not self._closed:
            self._do(self.replica.persisted, number, monotonic())
            self.poke()

    def _do(self, work: Callable[..., None], *arguments: object) -> None:
        """Call a function that changes the replica. If the call fails, stop the member: its state is unreliable."""
        try:
            work(*arguments)
        except Exception as error:  # noqa: BLE001 - after any exception, the state may be incomplete
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        if not self.failed.done():
            log.error(events.MEMBER_FAILED, error=str(error))
            self.failed.set_exception(error)
        self._closed = True
        if self._ticker is not None:
            self._ticker.stop()

    # ---- snapshots of this member

    def _save_if_due(self) -> None:
        replica = self.replica
        machine = replica.machine
        few = machine.applied_index - self._saved_index < SNAPSHOT_EVERY
        if few and replica.node.log_bytes < max(SNAPSHOT_BYTES, machine.size):
            self._checked_index = machine.applied_index
            return
        self._checked_index = -1
        if self._saving:
            return
        if replica.installing is not None:
            return  # the engine has the new state already, but the state machine does not
        if machine.space.work:
            return  # a snapshot would first have to finish the postponed work
        self._saving = True
        mark = replica.node.applied_mark()
        # Use a separate thread, so that writes to the log do not wait for the snapshot.
        save = self._loop.run_in_executor(None, self._snapshots.begin_save(mark, machine))
        save.add_done_callback(lambda done: self._written(done, mark))

    def _written(self, done: asyncio.Future[None], mark: SnapshotMark) -> None:
        error = None if done.cancelled() else done.exception()
        if error is not None:
            self._fail(error)
        elif not self._closed:
            self._writer.call(lambda: self._mark(mark))

    def _mark(self, mark: SnapshotMark) -> None:
        self._snapshots.marked(mark)
        self._loop.call_soon_threadsafe(self._saved, mark)

    def _saved(self, mark: SnapshotMark) -> None:
        self._saving = False
        self._saved_index = max(self._saved_index, mark.index)
        if not self._closed:
            self._do(self.replica.node.compact, mark)

    def _loaded(self, done: asyncio.Future[StateMachine], mark: SnapshotMark) -> None:
        error = None if done.cancelled() else done.exception()
        if self._closed or done.cancelled() or mark != self.replica.installing:
            return  # the member stops, or a newer snapshot arrived and this file may have been deleted
        if error is not None:
            self._fail(error)
            return
        self._saved_index = mark.index
        self._do(self.replica.installed, mark, done.result(), self._catch_up())
        self.poke()

    # ---- the interface Outlet

    def send(self, to: NodeId, frame: Frame) -> None:
        self._notices.send(to, frame, monotonic())

    def write(self, ready: Ready) -> None:
        self._writer.put(ready)
        if ready.committed and ready.messages:
            self._links.flush()  # the followers can apply these entries while this member does
        if ready.must_sync or ready.messages_after_sync:
            self._write_due = True

    def install(self, mark: SnapshotMark) -> None:
        load = self._loop.run_in_executor(None, self._snapshots.load, mark)
        load.add_done_callback(lambda done: self._loaded(done, mark))

    def changed(self, changes: Changes, revision: int) -> None:
        self._watchers.changed(changes, revision)

    def replaced(self, machine: StateMachine) -> None:
        self._watchers.replaced(machine)

    def membership(self, membership: Membership) -> None:
        self._notices.reset()
        self.on_membership(membership)

    def led_by(self, leader: NodeId) -> None:
        self.on_leader(leader)


async def answer_of(driver: Driver, request: Callable[[float, float, Done], None], deadline: float) -> object:
    """Send a request to the replica of `driver`, and return the answer. Raises CoordinationError.

    `request` is a method of the replica. It gets the present time, the deadline, and a callback for the answer.
    """
    answered: asyncio.Future[object] = asyncio.get_running_loop().create_future()

    def done(answer: object) -> None:
        if not answered.done():  # the caller may have given up
            answered.set_result(answer)

    request(monotonic(), deadline, done)
    driver.poke()
    answer = await answered
    if isinstance(answer, CoordinationError):
        # This function holds `answer` in a variable. If it raised `answer` itself, the exception and this variable
        # would refer to each other. The request would then stay in memory until the garbage collector runs, which
        # happens seldom.
        raise CoordinationError(answer.code, answer.message)
    return answer
