"""Replicas in memory. Data become durable at once, unless a test holds the disk. Tests deliver the frames."""

from collections import Counter, deque
from collections.abc import Callable
from random import Random
from typing import Any
from zlib import crc32

from balancer.cluster.engine.limits import Limits
from balancer.cluster.engine.log_entry import HardState, Membership, NodeId, SnapshotMark
from balancer.cluster.engine.ready import Ready
from balancer.cluster.member.engines import start_engine
from balancer.cluster.member.replica import Replica
from balancer.cluster.peers.frames import Frame
from balancer.cluster.storage.wal_replay import Recovered, Replayed
from balancer.cluster.store.command import Request
from balancer.cluster.store.requests import PutRequest, RangeRequest
from balancer.cluster.store.responses import RangeResponse
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.snapshot import Reader, View
from balancer.cluster.store.state_machine import StateMachine
from tests.support.cluster.engines import chosen_engine

GRACE = 1.0
LIMITS = Limits(kept_entries_max=0)


class Snapshots:
    """A SnapshotStore without checks. Other tests cover damaged snapshots."""

    def __init__(self) -> None:
        self.files: dict[tuple[int, int], bytes] = {}
        self._arriving = bytearray()

    def size(self, mark: SnapshotMark) -> int:
        return len(self.files.get((mark.index, mark.term), b""))

    def read(self, mark: SnapshotMark, offset: int, size: int) -> bytes:
        return self.files.get((mark.index, mark.term), b"")[offset : offset + size]

    def begin(self, mark: SnapshotMark, size: int) -> None:
        self._arriving = bytearray()

    def write(self, offset: int, data: bytes) -> None:
        self._arriving += data

    def finish(self, mark: SnapshotMark) -> bool:
        self.files[mark.index, mark.term] = bytes(self._arriving)
        return True

    def checksum(self, data: bytes) -> int:
        return crc32(data)


class Member:
    """The outlet of one replica. While `held` is True, its disk writes nothing, and the Readys wait in `unwritten`."""

    def __init__(self, trio: Trio, id: NodeId, membership: Membership) -> None:
        self.trio = trio
        self.id = id
        self.held = False
        self.unwritten: deque[Ready] = deque()
        self.sent: Counter[NodeId] = Counter()  # frames, by their receiver
        self.snapshots = Snapshots()
        self.leaders: list[NodeId] = []
        self.memberships: list[Membership] = []
        self.revisions: list[int] = []
        self.installed: list[SnapshotMark] = []
        empty = Recovered(HardState(), SnapshotMark(membership=membership), (), 0, Replayed(HardState(), 1))
        self.node = start_engine(
            chosen_engine(),
            id,
            empty,
            rng=Random(id),
            snapshots=self.snapshots,
            election_ticks=trio.election_ticks,
            heartbeat_ticks=trio.heartbeat_ticks,
            limits=LIMITS,
        )
        self.replica = Replica(self.node, StateMachine(), self, token=1000 + id, grace=GRACE)

    @property
    def machine(self) -> StateMachine:
        return self.replica.machine

    # ---- Outlet

    def send(self, to: NodeId, frame: Frame) -> None:
        self.sent[to] += 1
        self.trio.in_flight.append((self.id, to, frame))

    def write(self, ready: Ready) -> None:
        self.unwritten.append(ready)

    def install(self, mark: SnapshotMark) -> StateMachine:
        reader = Reader()
        reader.feed(self.snapshots.files[mark.index, mark.term])
        self.installed.append(mark)
        return reader.finish()

    def changed(self, changes: Changes, revision: int) -> None:
        self.revisions.append(revision)

    def replaced(self, machine: StateMachine) -> None:
        self.revisions.append(machine.revision)

    def membership(self, membership: Membership) -> None:
        self.memberships.append(membership)

    def led_by(self, leader: NodeId) -> None:
        self.leaders.append(leader)

    # ---- for tests

    def set_limits(self, limits: Limits) -> None:
        """Replace the limits of the running engine."""
        node: Any = self.node
        (node._core if chosen_engine() == "raft" else node._state).limits = limits

    def written(self) -> None:
        """Finish all writes."""
        if self.unwritten:
            number = self.unwritten[-1].number
            self.unwritten.clear()
            self.replica.persisted(number, self.trio.now)

    def save(self) -> SnapshotMark:
        """Write a snapshot of this member, and remove the log before it."""
        mark = self.node.applied_mark()
        self.snapshots.files[mark.index, mark.term] = b"".join(View(self.machine).slices())
        self.node.compact(mark)
        return mark

    def work(self) -> bool:
        """Do the present work. Return whether there may be more."""
        self.replica.pump(self.trio.now)
        if self.held or not self.unwritten:
            return self.replica.behind
        self.written()
        self.replica.pump(self.trio.now)
        return True


class Trio:
    """Three members and the frames between them. Members in `cut` neither send nor receive."""

    election_ticks = 10
    heartbeat_ticks = 1

    def __init__(self, voters: tuple[NodeId, ...] = (1, 2, 3), learners: tuple[NodeId, ...] = ()) -> None:
        self.now = 0.0
        self.in_flight: deque[tuple[NodeId, NodeId, Frame]] = deque()
        self.lost: list[tuple[NodeId, NodeId, Frame]] = []
        self.cut: set[NodeId] = set()
        membership = Membership(voters, learners)
        self.members = {id: Member(self, id, membership) for id in (*voters, *learners)}

    def __getitem__(self, id: NodeId) -> Member:
        return self.members[id]

    def settle(self) -> None:
        """Deliver all frames and do all work, until nothing remains."""
        for _ in range(10_000):
            working = list(self.members.values())
            while working:
                working = [member for member in working if member.work()]
            if not self.in_flight:
                return
            sender, to, frame = self.in_flight.popleft()
            if self.cut & {sender, to}:
                self.lost.append((sender, to, frame))
            else:
                self.members[to].replica.receive(sender, frame, self.now)
        raise AssertionError("the members never come to rest")

    def pass_time(self, seconds: float, *, tick: float = 0.1) -> None:
        """Let time pass for all members, and do all work after each tick."""
        for _ in range(round(seconds / tick)):
            self.now += tick
            for member in self.members.values():
                member.replica.tick(self.now)
            self.settle()

    def elect(self, id: NodeId) -> Member:
        """Make this member the leader."""
        for member in self.members.values():
            member.node.forget_leader()
        self[id].node.campaign()
        self.settle()
        assert self[id].replica.leads
        return self[id]

    def ask(self, id: NodeId, request: Request, seconds: float = 5.0) -> list[object]:
        """Submit a request at a member. The returned list gets the answer."""
        heard: list[object] = []
        self[id].replica.submit(request, self.now, self.now + seconds, heard.append)
        self.settle()
        return heard

    def put(self, id: NodeId, key: str, value: str = "x") -> list[object]:
        return self.ask(id, PutRequest(key.encode(), value.encode()))

    def get(self, id: NodeId, key: str, seconds: float = 5.0) -> list[object]:
        """Read a key at a member. The returned list gets the values or the refusal."""
        heard: list[object] = []

        def turn(refused: object) -> None:
            found: RangeResponse = self[id].machine.range(RangeRequest(key.encode()))
            heard.append(refused or [kv.value for kv in found.kvs])

        self[id].replica.read(self.now, self.now + seconds, turn)
        self.settle()
        return heard

    def keep(self, id: NodeId, lease: int, *, renew: bool = True) -> list[object]:
        """Keep a lease alive at a member. The returned list gets the time to live or the refusal."""
        heard: list[object] = []
        done: Callable[[object], None] = heard.append
        self[id].replica.keep_alive(lease, self.now, self.now + 2.0, done, renew=renew)
        self.settle()
        return heard

    def hashes(self) -> set[bytes]:
        """Return the hashes of all states. There is only one if all states are equal."""
        return {member.machine.hash() for member in self.members.values()}
