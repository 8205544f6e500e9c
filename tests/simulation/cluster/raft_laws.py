"""The laws of Raft (extended Raft paper, figure 3). After each step of a member, the laws are checked for it.

log matching          an index and a term identify one entry, and also the entry before it
leader completeness   a new leader has every entry that was committed in an earlier term
commit                a leader commits up to an entry of its own term that a majority has on disk; the index never falls
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING

from balancer.cluster.engine.log_entry import Entry, EntryKind
from balancer.cluster.engine.ready import Envelope, Ready
from balancer.cluster.engine.status import Role
from balancer.cluster.raft.core import Core
from balancer.cluster.raft.invariants import check_invariants
from balancer.cluster.raft.message import AppendReply, SnapshotReply, VoteReply, VoteRequest
from tests.simulation.cluster.laws import BrokenLawError, Laws

if TYPE_CHECKING:
    from tests.simulation.cluster.member import Member

SWEEP_EVERY = 16
"""The number of steps between two checks of a member's own invariants. Such a check takes longer than a step."""


def core_of(member: Member) -> Core:
    assert member.replica is not None
    return member.replica.node._core  # type: ignore[attr-defined, no-any-return]


class RaftLaws(Laws):
    def __init__(self, now: Callable[[], float], counts: Counter[str]) -> None:
        super().__init__(now, counts)
        self._entries: dict[tuple[int, int], tuple[int, EntryKind, bytes]] = {}  # with the term of the entry before
        self._committed_terms: list[int] = []  # the terms of the entries 1, 2, ...
        self._committed_in: list[int] = []  # the terms whose leaders committed them
        self._steps = 0

    def is_committed(self, member: Member, index: int, term: int) -> bool:
        if index > len(self._committed_terms):
            self._count_committed(member, core_of(member))  # a core can commit and return an entry in the same step
        return index <= len(self._committed_terms) and self._committed_terms[index - 1] == term

    def changes_in_log(self, member: Member, after: int) -> list[Entry]:
        log = core_of(member).log
        return [log.entry(index) for index in log.membership_indexes if index > after]

    # ---- one member, after a step

    def look(self, member: Member) -> None:
        """Check the state of a member after a step. O(1 + newly committed entries)."""
        core = core_of(member)
        if core.commit < member.commit_seen:
            raise BrokenLawError(f"member {core.id}: commit went from {member.commit_seen} back to {core.commit}")
        leads = core.role is Role.LEADER and self.leaders.get(core.term) == core.id
        if leads and core.commit > member.commit_seen and core.log.term_at(core.commit) != core.term:
            raise BrokenLawError(f"leader {core.id} of term {core.term} commits {core.commit} of an earlier term")
        member.commit_seen = core.commit
        if core.commit > len(self._committed_terms):
            self._count_committed(member, core)
        member.voters_seen = core.membership.voters
        if core.role is Role.LEADER and not leads:
            self._elected(core)
        self._steps += 1
        if not self._steps % SWEEP_EVERY:
            check_invariants(core, log=not self._steps % (64 * SWEEP_EVERY))

    def _elected(self, core: Core) -> None:
        self._leads(core.id, core.term)
        # It is enough to check the last entry that was committed in an earlier term, because the logs then also match
        # before this entry.
        index = bisect_left(self._committed_in, core.term)
        if index > core.log.base_index and core.log.term_at(index) != self._committed_terms[index - 1]:
            raise BrokenLawError(f"leader {core.id} of term {core.term} lacks the committed entry {index}")

    def _count_committed(self, member: Member, core: Core) -> None:
        world = member.world
        for index in range(len(self._committed_terms) + 1, core.commit + 1):
            term = core.log.term_at(index)
            holders = {id for id, each in world.members.items() if each.durable.holds(index, term)}
            for voters in (core.membership.voters, member.voters_seen):
                if len(holders.intersection(voters)) > len(voters) // 2:
                    break
            else:
                raise BrokenLawError(f"entry {index} is committed, the disks of {sorted(holders)} hold it")
            self._committed_terms.append(term)
            self._committed_in.append(core.term)

    # ---- what is written and sent

    def writes(self, member: Member, ready: Ready) -> None:
        """Check the law of log matching. By induction, it is enough to compare each entry, and the term of the entry
        before it.
        """
        if not ready.entries:
            return
        log = core_of(member).log
        before = log.term_at(ready.entries[0].index - 1)
        for entry in ready.entries:
            held = self._entries.setdefault((entry.index, entry.term), (before, entry.kind, entry.data))
            if before >= 0 and held != (before, entry.kind, entry.data):
                raise BrokenLawError(f"two entries are ({entry.index}, {entry.term})")
            before = entry.term

    def sends(self, member: Member, message: Envelope) -> None:
        """Check that everything in the message is on the sender's disk."""
        disk = member.durable
        match message:
            case VoteRequest(term=term, pre=True):
                entered = term - 1
            case VoteReply(granted=True, pre=True):
                return  # its term has not begun yet
            case VoteReply(term=entered, granted=True, to=candidate):
                self._votes_for(member, entered, candidate)
            case VoteRequest(term=entered):
                self._votes_for(member, entered, member.id)
            case AppendReply(term=entered, index=index, rejected=False):
                if index > max(disk.last, disk.reached) and not disk.has_entry_after(entered):
                    raise BrokenLawError(f"member {member.id} acknowledges {index}, its disk ends with {disk.last}")
            case SnapshotReply(term=entered, index=index, done=True):
                if index > max(disk.last, disk.reached):
                    raise BrokenLawError(f"member {member.id} has the snapshot of {index}, its disk {disk.base}")
            case _:
                entered = message.term
        if entered > disk.term:
            name = type(message).__name__
            raise BrokenLawError(f"member {member.id} sends {name} in term {entered}, its disk has {disk.term}")
