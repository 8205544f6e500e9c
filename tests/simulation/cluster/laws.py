"""The laws that must hold for all members at all times, with every engine. raft_laws.py and paxos_laws.py add more.

election safety       a term has at most one leader
state machine safety  every member applies the same entry at an index, with the same answer and the same state after it
pace                  postponed work changes no answer: a machine that postpones nothing gives the same answers
votes                 a member has one vote per term, even if it restarts
durable before sent   a message contains only what is already on the disk of its sender
leases                no lease runs out before its time has passed
"""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from balancer.cluster.engine.log_entry import Entry, NodeId, SnapshotMark
from balancer.cluster.engine.ready import Envelope, Ready
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.requests import LeaseRevokeRequest
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.state_machine import Applied, StateMachine

if TYPE_CHECKING:
    from tests.simulation.cluster.member import Member


class BrokenLawError(Exception):
    """The cluster has broken a promise."""


class Laws(ABC):
    """Checks the laws. `truth[k]` has the changes of revision k + 2, and the time when a member first applied them."""

    def __init__(self, now: Callable[[], float], counts: Counter[str]) -> None:
        self.now = now
        self._counts = counts
        self.leaders: dict[int, NodeId] = {}  # by term
        self._applied: list[tuple[int, bytes, object, object]] = []  # term, data, answer, what the state shows after it
        self._hashes: list[bytes] = []  # of the state after each entry
        self._prompt = StateMachine()  # a machine that postpones no work
        self._prompt.space.large = self._prompt.leases.large = 1_000_000
        self._votes: dict[tuple[NodeId, int], NodeId] = {}
        self.truth: list[tuple[Changes, float]] = []
        self.lease_ends: dict[int, float] = {}  # a lease may run out only after this true time
        self.revoked: dict[int, float] = {}  # the time when each lease ended

    # ---- what each engine must keep in its own way

    @abstractmethod
    def look(self, member: Member) -> None:
        """Check the state of a member after a step."""

    @abstractmethod
    def writes(self, member: Member, ready: Ready) -> None:
        """Check what a member wants to write."""

    @abstractmethod
    def sends(self, member: Member, message: Envelope) -> None:
        """Check a message of the engine. Everything in it must be on the sender's disk."""

    @abstractmethod
    def is_committed(self, member: Member, index: int, term: int) -> bool:
        """Whether the entry that `member` applies is committed."""

    @abstractmethod
    def changes_in_log(self, member: Member, after: int) -> list[Entry]:
        """Return the entries with memberships that a running member has after this index, committed or not."""

    def _leads(self, id: NodeId, term: int) -> None:
        other = self.leaders.setdefault(term, id)
        if other != id:
            raise BrokenLawError(f"members {other} and {id} both lead term {term}")
        self._counts["elections"] += 1

    def _votes_for(self, member: Member, term: int, candidate: NodeId) -> None:
        disk = member.durable
        if (disk.term, disk.vote) != (term, candidate) and disk.term <= term:
            raise BrokenLawError(f"member {member.id} votes for {candidate} in {term}, its disk for {disk.vote}")
        if self._votes.setdefault((member.id, term), candidate) != candidate:
            raise BrokenLawError(f"member {member.id} votes twice in term {term}")

    # ---- what is applied

    def applies(self, member: Member, machine: StateMachine, index: int, term: int, data: bytes) -> Applied:
        """Let `machine` apply an entry, and compare the result with the result at other members."""
        if not self.is_committed(member, index, term):
            raise BrokenLawError(f"member {member.id} applies ({index}, {term}), which is not committed")
        before = machine.revision
        applied = StateMachine.apply(machine, index, term, data)
        if machine.revision < before:
            raise BrokenLawError(f"member {member.id}: revision went from {before} back to {machine.revision}")
        told = (term, data, _comparable(applied.result), _shown(machine))
        if index > len(self._applied):
            if index != len(self._applied) + 1:
                raise BrokenLawError(f"member {member.id} applies {index}, nobody applied {len(self._applied) + 1}")
            prompt = StateMachine.apply(self._prompt, index, term, data)
            self._applied.append((term, data, _comparable(prompt.result), _shown(self._prompt)))
            self._hashes.append(self._prompt.hash())
            self._first_applied(applied, data)
        # To compute the hash, a member must do all its postponed work. So the hash is rarely compared while there is
        # some.
        compared = not machine.space.work or member.pace.random() < 0.1
        if self._applied[index - 1] != told or (compared and self._hashes[index - 1] != machine.hash()):
            raise BrokenLawError(f"member {member.id} came to something else by entry {index}")
        return applied

    def installed(self, member: Member, machine: StateMachine, mark: SnapshotMark) -> None:
        """Check that a snapshot has the state after the entry that it names."""
        index = mark.index
        if machine.applied_index != index or index > len(self._applied):
            raise BrokenLawError(f"member {member.id}: a snapshot of {index} holds {machine.applied_index}")
        if self._hashes[index - 1] != machine.hash() or self._applied[index - 1][0] != mark.term:
            raise BrokenLawError(f"member {member.id}: the snapshot of {index} holds another state")

    def _first_applied(self, applied: Applied, data: bytes) -> None:
        now = self.now()
        if applied.changes:
            if applied.revision != len(self.truth) + 2:
                raise BrokenLawError(f"revision {applied.revision} follows {len(self.truth) + 1}")
            self.truth.append((applied.changes, now))
        command = applied.command
        if command is None or not applied.done:
            return
        if isinstance(command.request, LeaseRevokeRequest):
            lease = command.request.ID
            self.revoked[lease] = now
            if command.decided_term and now < self.lease_ends.get(lease, 0.0):
                raise BrokenLawError(
                    f"lease {lease} ended at {now:.3f}, not before {self.lease_ends[lease]:.3f} is due"
                )
            self._counts["leases that ran out"] += bool(command.decided_term)


def _shown(machine: StateMachine) -> object:
    """Return what a transaction can learn about the state without reading single keys."""
    space = machine.space
    keys = space.breadth(b"\0", b"\0", past=False), space.breadth(b"a", b"c", past=True)
    return space.revision, space.compacted, space.log.first, keys, len(machine.leases)


def _comparable(answer: object) -> Any:
    return (answer.code, answer.message) if isinstance(answer, CoordinationError) else answer
