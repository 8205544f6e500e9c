"""The driver of a replica: it ends a member that cannot continue, and its snapshots have the correct state."""

import asyncio
import threading
from collections.abc import Callable, Coroutine, Sequence
from random import Random
from typing import Any

import pytest

from balancer.clock import monotonic
from balancer.cluster.engine.log_entry import Entry, HardState, Membership, NodeId, SnapshotMark
from balancer.cluster.engine.ready import Ready
from balancer.cluster.engine.refusals import SafetyBrokenError
from balancer.cluster.member import driver as driver_module
from balancer.cluster.member import replica as replica_module
from balancer.cluster.member.adaptive_tick import AdaptiveTick
from balancer.cluster.member.driver import Driver
from balancer.cluster.member.replica import Replica
from balancer.cluster.peers.frames import Frame
from balancer.cluster.raft.message import Append, AppendReply, Heartbeat, HeartbeatReply, SnapshotChunk, SnapshotReply
from balancer.cluster.raft.node import Node
from balancer.cluster.storage.errors import SnapshotCorruptError
from balancer.cluster.store import key_space
from balancer.cluster.store.command import Command, encode
from balancer.cluster.store.requests import DeleteRangeRequest, PutRequest, RequestOp, TxnRequest
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.snapshot import Reader, View
from balancer.cluster.store.state_machine import StateMachine
from tests.support.running.polling import until
from tests.unit.cluster.member import trio

DEADLINE = 20.0
LEADER, SELF = 1, 2
MEMBERS = Membership((1, 2, 3))
PUT = encode(Command(0, 0, 0, PutRequest(b"key")))


class Follower:
    """One of three members with its driver. Create it inside a running event loop.

    Received snapshots become durable only while `adopting` is set, and own snapshots only while `marking` is set.
    Snapshots are read only while `reading` is set. The log begins with `known` committed entries.
    """

    def __init__(self, known: int = 0) -> None:
        self.sent: list[Frame] = []
        self.saves: list[tuple[int, int]] = []  # the index of each snapshot, and the index of the state in it
        self.commits: list[int] = []  # the commit indexes that were written
        self.unreadable = False
        self.adopted = self.marked_one = False  # set directly before the snapshot becomes durable
        self.adopting, self.marking, self.reading = threading.Event(), threading.Event(), threading.Event()
        self.let_all()
        self.received = trio.Snapshots()
        self.node = Node(
            SELF,
            rng=Random(2),
            snapshots=self.received,
            mark=SnapshotMark(membership=MEMBERS),
            hard_state=HardState(term=1, commit=known),
            entries=[Entry(index, 1, data=PUT) for index in range(1, known + 1)],
        )
        self.driver = Driver(links=self, storage=self, snapshots=self, watchers=self, pace=AdaptiveTick(60.0, 600.0))
        self.replica = Replica(self.node, StateMachine(), self.driver, token=5, grace=1.0)
        self.driver.start(self.replica)

    def let_all(self) -> None:
        for event in (self.adopting, self.marking, self.reading):
            event.set()

    # ---- messages of the leader

    def hears_entries(self, first: int, last: int, data: bytes = b"") -> None:
        """Receive committed entries."""
        entries = tuple(Entry(index, 1, data=data) for index in range(first, last + 1))
        append = Append(
            sender=LEADER,
            to=SELF,
            term=1,
            previous_index=first - 1,
            previous_term=min(first - 1, 1),
            commit=last,
            entries=entries,
        )
        self.driver.received(LEADER, append)

    def hears_snapshot(self, index: int) -> None:
        """Receive a snapshot of the state after `index` empty entries."""
        machine = StateMachine()
        for each in range(1, index + 1):
            machine.apply(each, 1, b"")
        data = b"".join(View(machine).slices())
        mark = SnapshotMark(index, 1, MEMBERS)
        crc = self.received.checksum(data)
        chunk = SnapshotChunk(sender=LEADER, to=SELF, term=1, mark=mark, offset=0, size=len(data), data=data, crc=crc)
        self.driver.received(LEADER, chunk)

    def hears_heartbeat(self, commit: int = 0) -> None:
        self.driver.received(LEADER, Heartbeat(sender=LEADER, to=SELF, term=1, commit=commit))

    # ---- Links, Storage

    def send(self, to: NodeId, frame: Frame) -> None:
        self.sent.append(frame)

    def flush(self) -> None:
        return

    def write(self, readys: Sequence[Ready]) -> None:
        self.commits += [ready.hard_state.commit for ready in readys if ready.hard_state]
        if any(ready.snapshot for ready in readys):
            self.adopted = True
            assert self.adopting.wait(DEADLINE)

    def idle(self) -> None:
        return

    def probe(self) -> None:
        return

    # ---- Snapshots

    def load(self, mark: SnapshotMark) -> StateMachine:
        assert self.reading.wait(DEADLINE)
        if self.unreadable:
            raise SnapshotCorruptError("snap", 0, "a chunk", "another")
        reader = Reader()
        reader.feed(self.received.files[mark.index, mark.term])
        return reader.finish()

    def begin_save(self, mark: SnapshotMark, machine: StateMachine) -> Callable[[], None]:
        self.saves.append((mark.index, machine.applied_index))
        return lambda: None

    def marked(self, mark: SnapshotMark) -> None:
        self.marked_one = True
        assert self.marking.wait(DEADLINE)

    # ---- Watchers

    def changed(self, changes: Changes, revision: int) -> None:
        return

    def replaced(self, machine: StateMachine) -> None:
        return


def run(scenario: Callable[[Follower], Coroutine[Any, Any, None]]) -> None:
    async def whole() -> None:
        follower = Follower()
        try:
            async with asyncio.timeout(DEADLINE):
                await scenario(follower)
        finally:
            follower.let_all()
            follower.driver.close()

    asyncio.run(whole())


@pytest.mark.parametrize("changes", [1, 1000])
def test_committed_entries_are_applied_before_the_api_starts(changes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, the API could serve clients without a user, although one of these entries enables users."""
    monkeypatch.setattr(replica_module, "CHANGES_MAX", changes)

    async def scenario() -> None:
        follower = Follower(known=5)
        try:
            assert follower.replica.machine.applied_index == 5
        finally:
            follower.driver.close()

    asyncio.run(scenario())


def test_a_message_that_proves_a_loss_of_data_ends_the_member() -> None:
    async def scenario(follower: Follower) -> None:
        follower.hears_heartbeat(commit=7)  # this member has no entries
        with pytest.raises(SafetyBrokenError, match="was its data directory lost"):
            await follower.driver.failed

    run(scenario)


@pytest.mark.parametrize("occasion", ["entries", "tick", "close"])
def test_a_commit_index_alone_is_written_at_the_next_occasion(occasion: str) -> None:
    async def scenario(follower: Follower) -> None:
        entries = (Entry(1, 1),)
        append = Append(sender=LEADER, to=SELF, term=1, previous_index=0, previous_term=0, commit=0, entries=entries)
        follower.driver.received(LEADER, append)
        await until(lambda: bool(follower.sent))
        follower.hears_heartbeat(commit=1)
        await until(lambda: follower.replica.machine.applied_index == 1)
        assert follower.commits == []
        if occasion == "entries":
            follower.hears_entries(2, 2)
        elif occasion == "tick":
            follower.driver._tick(monotonic())  # a member that has just written expects further entries
            follower.driver._tick(monotonic())
        else:
            follower.driver.close()
        await until(lambda: follower.commits[:1] == [1])

    run(scenario)


def test_a_received_snapshot_that_cannot_be_read_ends_the_member() -> None:
    async def scenario(follower: Follower) -> None:
        follower.unreadable = True
        follower.hears_snapshot(5)
        with pytest.raises(SnapshotCorruptError):
            await follower.driver.failed

    run(scenario)


def test_a_member_still_answers_its_leader_while_it_reads_a_snapshot() -> None:
    """Reading a large state takes seconds, and the cluster may need this member for a majority."""

    async def scenario(follower: Follower) -> None:
        follower.reading.clear()
        follower.hears_snapshot(5)
        await until(lambda: any(isinstance(frame, SnapshotReply) for frame in follower.sent))
        follower.hears_entries(6, 7)
        await until(lambda: any(isinstance(frame, AppendReply) and frame.index == 7 for frame in follower.sent))
        assert follower.replica.machine.applied_index == 0
        follower.reading.set()
        await until(lambda: follower.replica.machine.applied_index == 7)

    run(scenario)


def test_a_few_large_entries_cause_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """The member keeps all entries since the last snapshot in memory."""
    monkeypatch.setattr(driver_module, "SNAPSHOT_BYTES", 100_000)

    async def scenario(follower: Follower) -> None:
        follower.hears_entries(1, 9, bytes(10_000))
        await until(lambda: follower.replica.machine.applied_index == 9)
        assert follower.saves == []
        follower.hears_entries(10, 11, bytes(10_000))
        await until(lambda: follower.node.log_bytes == 0)
        assert follower.saves == [(11, 11)]

    run(scenario)


def test_a_member_does_not_save_its_own_snapshot_while_it_adopts_a_received_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The member's own snapshot is due while a received snapshot is still being written to the disk."""
    monkeypatch.setattr(driver_module, "SNAPSHOT_EVERY", 10)

    async def scenario(follower: Follower) -> None:
        follower.marking.clear()
        follower.adopting.clear()
        follower.hears_entries(1, 10)
        await until(lambda: follower.marked_one)
        follower.hears_entries(11, 25)
        await until(lambda: follower.replica.machine.applied_index == 25)
        follower.hears_snapshot(100)
        follower.marking.set()
        await until(lambda: follower.adopted)
        follower.hears_heartbeat()
        await until(lambda: any(isinstance(frame, HeartbeatReply) for frame in follower.sent))
        assert follower.replica.machine.applied_index == 25
        follower.adopting.set()
        await until(lambda: follower.replica.machine.applied_index == 100)
        assert follower.saves == [(10, 10)]

    run(scenario)


def test_remaining_entries_are_applied_in_the_next_loop_iteration(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_module, "CHANGES_MAX", 1)

    async def scenario(follower: Follower) -> None:
        follower.hears_entries(1, 5, PUT)
        await until(lambda: follower.replica.machine.applied_index == 5)

    run(scenario)


def test_an_idle_member_finishes_postponed_work_before_its_next_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(driver_module, "SNAPSHOT_EVERY", 2)
    monkeypatch.setattr(driver_module, "WORK", 0.0)  # one step in each turn
    monkeypatch.setattr(key_space, "STEP", 1)
    puts = TxnRequest(success=tuple(RequestOp(request_put=PutRequest(b"%d" % number)) for number in range(20)))
    unfinished: list[bool] = []

    async def scenario(follower: Follower) -> None:
        begin_save = follower.begin_save

        def save(mark: SnapshotMark, machine: StateMachine) -> Callable[[], None]:
            unfinished.append(follower.replica.has_work)
            return begin_save(mark, machine)

        monkeypatch.setattr(follower, "begin_save", save)
        follower.replica.machine.space.large = 0
        for index, request in enumerate((puts, DeleteRangeRequest(b"0", b"a")), 1):
            follower.hears_entries(index, index, encode(Command(0, 0, 0, request)))
        await until(lambda: follower.replica.has_work)
        await until(lambda: bool(follower.saves))
        assert follower.saves == [(2, 2)]

    run(scenario)
    assert unfinished == [False]
