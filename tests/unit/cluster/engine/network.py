"""Members in memory, for every engine. Each one does the work of a driver, and tests control its disk and its network.

raft/network.py and paxos/network.py add the engine and its laws.
"""

from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Callable, Iterable
from random import Random
from typing import Any, Protocol

import msgspec

from balancer.cluster.engine.interface import Engine
from balancer.cluster.engine.log_entry import Entry, EntryKind, Membership, NodeId, SnapshotMark
from balancer.cluster.engine.ready import Envelope, ReadState, Ready
from balancer.cluster.engine.status import Role
from tests.unit.cluster.engine.memory import BrokenLawError, Disk, MemorySnapshots, State, records_of


class Laws(Protocol):
    """What the laws of every engine have recorded."""

    leaders: dict[int, NodeId]  # by term
    committed: dict[int, Entry]  # by index


class Member[NodeT: Engine](ABC):
    """One member with all its restarts.

    `take` gets Readys from the engine, `sync` writes to the disk, and `apply` applies entries.
    """

    def __init__(self, id: NodeId, membership: Membership, send: Callable[[Any], None], rng: Random) -> None:
        self.id = id
        self.send = send
        self.rng = rng
        self.options: dict[str, object] = {}
        self.disk = Disk(mark=SnapshotMark(membership=membership))
        self.snapshots = MemorySnapshots()
        self.start()

    @abstractmethod
    def _new_node(self) -> NodeT:
        """Return an engine that continues with the data on the disk."""

    @abstractmethod
    def _check_taken(self, ready: Ready) -> None:
        """Check the laws for a Ready that the engine has just returned."""

    @abstractmethod
    def _check_written(self, ready: Ready) -> None:
        """Check the laws for a Ready that the disk now has."""

    @property
    @abstractmethod
    def mark(self) -> SnapshotMark:
        """The newest snapshot that the engine knows."""

    def start(self) -> None:
        """Start the member again with the data on its disk."""
        self.node = self._new_node()
        self.unsynced: deque[Ready | SnapshotMark] = deque()
        self.unapplied: deque[Ready] = deque()
        self.reads: list[ReadState] = []
        self.refused_reads: list[int] = []
        self.state = self._state_at(self.disk.mark)
        self.highest_commit = 0

    def _state_at(self, mark: SnapshotMark) -> State:
        if mark.index == 0:
            return State()
        return msgspec.msgpack.decode(self.snapshots.files[mark.index, mark.term][4:], type=State)

    def take(self) -> bool:
        """Take one Ready, and send the messages that need not wait. Return whether there was a Ready."""
        ready = self.node.ready()
        if ready is None:
            return False
        self._check_taken(ready)
        for message in ready.messages:
            self.send(message)
        self.unsynced.append(ready)
        self.unapplied.append(ready)
        self.reads += ready.reads
        self.refused_reads += ready.refused_reads
        return True

    def sync(self, count: int | None = None) -> None:
        """Finish the first `count` writes, or all, and send the messages that waited for them."""
        for _ in range(len(self.unsynced) if count is None else min(count, len(self.unsynced))):
            job = self.unsynced.popleft()
            if isinstance(job, SnapshotMark):
                self.disk.write(job)
                self.node.compact(job)
                continue
            for record in records_of(job):
                self.disk.write(record)
            self._check_written(job)
            for message in job.messages_after_sync:
                self.send(message)
            self.node.persisted(job.number)

    def apply(self, count: int | None = None) -> None:
        """Apply the committed entries of the first `count` Readys, or of all."""
        for _ in range(len(self.unapplied) if count is None else min(count, len(self.unapplied))):
            ready = self.unapplied.popleft()
            if ready.snapshot is not None:
                self.state = self._state_at(ready.snapshot)
            for entry in ready.committed:
                self.state.apply(entry)
            if ready.committed:
                self.node.applied(ready.committed[-1].index)

    def work(self) -> bool:
        """Do all work at once. Return whether there was any."""
        worked = False
        while self.take():
            worked = True
            self.sync()
            self.apply()
        return worked

    def snapshot(self) -> None:
        """Write a snapshot of the state machine. When the disk has it, the log is compacted."""
        mark = self.node.applied_mark()
        if mark.index > self.mark.index:
            self.snapshots.files[mark.index, mark.term] = self.state.dump()
            self.unsynced.append(mark)

    def crash(self, records_kept: int = 0) -> None:
        """Restart the member. Of the records that were not synced, only the first ones remain."""
        for job in self.unsynced:
            for record in [job] if isinstance(job, SnapshotMark) else records_of(job):
                if records_kept > 0:
                    records_kept -= 1
                    self.disk.write(record)
        self.start()

    @property
    def role(self) -> Role:
        return self.node.status().role


type Link = tuple[NodeId, NodeId]


class Network[MemberT: Member[Any], MessageT: Envelope](ABC):
    """Members and the messages between them. `cut` has the links that lose all messages, as (sender, receiver)."""

    laws: Laws
    counts: Counter[str]  # the events that the laws have counted

    def __init__(self, voters: Iterable[NodeId] = (1, 2, 3), learners: Iterable[NodeId] = (), **options: object):
        self.rng = Random(1)
        self.options = options
        self.cut: set[Link] = set()
        self.in_flight: list[MessageT] = []
        self.members: dict[NodeId, MemberT] = {}
        self.membership = Membership(tuple(voters), tuple(learners))
        for id in sorted((*self.membership.voters, *self.membership.learners)):
            self.add(id, self.membership)

    def __getitem__(self, id: NodeId) -> MemberT:
        return self.members[id]

    @abstractmethod
    def _new_member(self, id: NodeId, membership: Membership) -> MemberT: ...

    def add(self, id: NodeId, membership: Membership | None = None) -> MemberT:
        """Add a member whose disk has only a membership."""
        member = self._new_member(id, membership or Membership())
        member.options = self.options
        member.start()
        self.members[id] = member
        return member

    def isolate(self, *ids: NodeId) -> None:
        """Disconnect these members from all others, but not from each other."""
        for one in self.members:
            for other in self.members:
                if (one in ids) != (other in ids):
                    self.cut.add((one, other))

    def heal(self) -> None:
        self.cut.clear()

    def deliver(self, which: Callable[[MessageT], bool] = lambda message: True) -> int:
        """Deliver the messages that meet the condition, unless their link is cut. Return their number."""
        chosen = [message for message in self.in_flight if which(message)]
        self.in_flight[:] = [message for message in self.in_flight if not which(message)]
        for message in chosen:
            if (message.sender, message.to) not in self.cut and message.to in self.members:
                self.members[message.to].node.step(message)
        return len(chosen)

    def drop(self, which: Callable[[MessageT], bool] = lambda message: True) -> list[MessageT]:
        """Lose the messages that meet the condition."""
        lost = [message for message in self.in_flight if which(message)]
        self.in_flight[:] = [message for message in self.in_flight if not which(message)]
        return lost

    def settle(self, *ids: NodeId) -> None:
        """Do all work and deliver all messages, until nothing remains. With `ids`, only these members work."""
        members = [self.members[id] for id in ids or sorted(self.members)]
        for _ in range(1_000):
            worked = [member.work() for member in members]
            if not any(worked) and not self.deliver():
                return
        raise BrokenLawError("the members never come to rest")

    def tick(self, ticks: int = 1, *ids: NodeId) -> None:
        """Let time pass for all members, or only for `ids`, and settle everything after each tick."""
        for _ in range(ticks):
            for id in ids or sorted(self.members):
                self.members[id].node.tick()
            self.settle()

    def elect(self, id: NodeId) -> MemberT:
        """Make this member the leader."""
        for member in self.members.values():
            member.node.forget_leader()
        self.members[id].node.campaign()
        self.settle()
        if self.members[id].role is not Role.LEADER:
            raise BrokenLawError(f"member {id} was not elected")
        return self.members[id]

    def leader(self) -> MemberT | None:
        """Return the leader with the highest term."""
        leaders = [member for member in self.members.values() if member.role is Role.LEADER]
        return max(leaders, key=lambda member: member.node.status().term, default=None)


def entries_of(terms: Iterable[int], first: int = 1) -> list[Entry]:
    """Return commands with these terms. Their data contain the index and the term."""
    return [Entry(index, term, EntryKind.COMMAND, b"%d.%d" % (index, term)) for index, term in enumerate(terms, first)]


def taken[MessageT: Envelope](sent: list[MessageT]) -> list[MessageT]:
    """Return the messages since the last call."""
    found = sent[:]
    sent.clear()
    return found
