"""One member of a Raft cluster. It implements `Engine`, which describes each method.

The rules are in the other modules of this package, by topic: election, replication, commit, heartbeat, read_index,
transfer, membership, snapshots. They change the state in `Core` and do not depend on this module.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from balancer.cluster.engine.interface import OVERDUE_TICKS, Proposed
from balancer.cluster.engine.limits import Limits
from balancer.cluster.engine.log_entry import Entry, EntryKind, HardState, Membership, NodeId, SnapshotMark
from balancer.cluster.engine.ready import Ready, SnapshotStore, SoftState
from balancer.cluster.engine.refusals import NotLeaderError, SafetyBrokenError, TransferringError
from balancer.cluster.engine.status import PeerStatus, Role, Status
from balancer.cluster.raft import (
    commit,
    election,
    heartbeat,
    membership,
    read_index,
    replication,
    roles,
    snapshots,
    transfer,
)
from balancer.cluster.raft.core import Core, Reads
from balancer.cluster.raft.durable import Durable
from balancer.cluster.raft.message import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    Message,
    ReadIndexReply,
    ReadIndexRequest,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from balancer.cluster.raft.restore import restored_hard_state, restored_log

if TYPE_CHECKING:
    from random import Random

_FROM_LEADER = (Append, Heartbeat, SnapshotChunk)
_LEADER_HANDLERS: dict[type, Callable[[Core, Any], None]] = {
    AppendReply: replication.on_append_reply,
    HeartbeatReply: heartbeat.on_heartbeat_reply,
    SnapshotReply: snapshots.on_reply,
}
_HANDLERS: dict[type, Callable[[Core, Any], None]] = {
    Append: replication.on_append,
    Heartbeat: heartbeat.on_heartbeat,
    SnapshotChunk: snapshots.on_chunk,
    VoteRequest: election.on_vote_request,
    VoteReply: election.on_vote_reply,
    TimeoutNow: transfer.on_timeout_now,
    ReadIndexRequest: read_index.on_request,
    ReadIndexReply: read_index.on_reply,
}


class Node:
    """The Raft engine of one member.

    `rng` must differ between restarts and between members, because the ids of reads start at a random number. Election
    timeouts are between `election_ticks` and twice this number.
    """

    __slots__ = ("_core", "_given", "_number", "_soft")

    def __init__(
        self,
        id: NodeId,
        *,
        rng: Random,
        snapshots: SnapshotStore,
        mark: SnapshotMark | None = None,
        hard_state: HardState | None = None,
        entries: Sequence[Entry] = (),
        election_ticks: int = 10,
        heartbeat_ticks: int = 1,
        limits: Limits | None = None,
    ) -> None:
        if not 0 < heartbeat_ticks < election_ticks:
            raise ValueError("the heartbeat interval must be shorter than the election timeout")
        mark = mark or SnapshotMark()
        written = hard_state or HardState()
        log = restored_log(mark, entries)
        state = restored_hard_state(mark, log, written)
        self._core = Core(
            id=id,
            rng=rng,
            limits=limits or Limits(),
            snapshots=snapshots,
            election_ticks=election_ticks,
            heartbeat_ticks=heartbeat_ticks,
            term=state.term,
            vote=state.vote,
            log=log,
            durable=Durable(log.last_index, written),
            mark=mark,
            membership=mark.membership,
            commit=state.commit,
            handed=mark.index,
            applied=mark.index,
            reads=Reads(last_id=rng.randrange(1 << 62)),
        )
        roles.draw_timeout(self._core)
        self._number = 0
        self._given = (written.term, written.vote, max(written.commit, mark.index))
        self._soft = (0, False)

    # Inputs

    def tick(self) -> None:
        core = self._core
        if core.role is not Role.LEADER:
            election.tick(core)
            read_index.tick(core)
            return
        transfer.tick(core)
        core.elapsed += 1
        if core.elapsed >= core.election_ticks:
            core.elapsed = 0
            if not election.check_quorum(core):
                return
        core.beat_elapsed += 1
        if core.beat_elapsed >= core.heartbeat_ticks:
            heartbeat.beat(core)

    def step(self, message: Message) -> None:
        core = self._core
        if message.to != core.id or message.sender == core.id or message.sender <= 0:
            return
        if message.term != core.term and not self._is_current(message):
            return
        kind = type(message)
        if kind in _FROM_LEADER:
            self._follow(message.sender)
        handler = _LEADER_HANDLERS.get(kind)
        if handler is None:
            _HANDLERS[kind](core, message)
        elif core.role is Role.LEADER:
            handler(core, message)

    def propose(self, data: bytes, kind: EntryKind = EntryKind.COMMAND) -> Proposed:
        core = self._core
        if core.role is not Role.LEADER:
            raise NotLeaderError("not the leader", core.leader)
        if core.transfer_to:
            raise TransferringError("leadership is being transferred", core.transfer_to)
        last = core.log.last_index
        core.limits.admit(len(data), last - core.applied, core.log.bytes_of(core.commit + 1, last), core.id)
        return Proposed(replication.add(core, data, kind), core.term)

    def propose_membership(self, new: Membership) -> Proposed:
        return Proposed(membership.propose(self._core, new), self._core.term)

    def read_index(self) -> int:
        return read_index.ask(self._core)

    def hurry(self, to: NodeId = 0) -> None:
        replication.hurry(self._core, to, self._core.log.last_index)

    def transfer_leadership(self, to: NodeId) -> None:
        transfer.begin(self._core, to)

    def campaign(self) -> None:
        election.campaign(self._core)

    def forget_leader(self) -> None:
        core = self._core
        if core.role is Role.FOLLOWER and core.leader:
            roles.become_follower(core, core.term, 0)

    # Reports on the work of earlier Readys

    def persisted(self, number: int) -> None:
        core = self._core
        if number > self._number:
            raise SafetyBrokenError(f"Ready {number} is on the disk, but the newest is {self._number}")
        if core.durable.persisted(number):
            election.count_own_vote(core)
            if core.role is Role.LEADER:
                commit.advance(core)

    def applied(self, index: int) -> None:
        core = self._core
        if index > core.handed:
            raise SafetyBrokenError(f"entry {index} is applied, but the driver received only those up to {core.handed}")
        if index > core.applied:
            membership.apply_through(core, index)
            core.applied = index

    def applied_mark(self) -> SnapshotMark:
        core = self._core
        return SnapshotMark(core.applied, core.log.term_at(core.applied), core.membership)

    @property
    def log_bytes(self) -> int:
        core = self._core
        return core.log.bytes_of(core.mark.index + 1, core.applied)

    def compact(self, mark: SnapshotMark) -> None:
        core = self._core
        if mark.index > core.mark.index:
            core.log.compact_for(mark, core.applied, core.limits)
            core.mark = mark

    # Output

    def ready(self) -> Ready | None:
        core = self._core
        if core.role is Role.LEADER:
            if core.replication_due:
                replication.flush(core)
            if read_index.flush(core):
                heartbeat.ask_voters(core)
            transfer.flush(core)
        else:
            read_index.forward(core)
        entries = core.log.unwritten()
        snapshot, core.snapshot_received = core.snapshot_received, None
        state = (core.term, core.vote, core.commit)
        soft = (core.leader, core.role is Role.LEADER)
        reads = core.reads
        something = (
            entries
            or core.messages
            or core.messages_after_sync
            or core.commit > core.handed
            or state != self._given
            or reads.done
            or reads.refused
            or soft != self._soft
            or snapshot is not None
        )
        return self._make_ready(entries, snapshot, state, soft) if something else None

    def quiet_ticks(self) -> int:
        core = self._core
        if not core.leader or core.transfer_to:
            return 0
        if core.role is Role.LEADER:
            until_heartbeat = core.heartbeat_ticks - core.beat_elapsed
        else:
            until_heartbeat = core.heartbeat_ticks + OVERDUE_TICKS - core.elapsed
        ticks = min(until_heartbeat, core.election_ticks - core.elapsed)
        if core.reads.forwarded:
            ticks = min(ticks, read_index.ticks_until_retry(core))
        return max(0, ticks - 1)

    def status(self) -> Status:
        core = self._core
        peers = tuple(
            PeerStatus(
                progress.id,
                progress.match,
                progress.next,
                progress.pace.name.lower(),
                progress.active,
                progress.id in core.membership.voters,
                progress.match,
            )
            for progress in core.peers
        )
        return Status(
            id=core.id,
            role=core.role,
            term=core.term,
            vote=core.vote,
            leader=core.leader,
            last_index=core.log.last_index,
            commit=core.commit,
            applied=core.applied,
            membership=core.membership,
            transfer_to=core.transfer_to,
            peers=peers,
        )

    # Internals

    def _make_ready(
        self,
        entries: tuple[Entry, ...],
        snapshot: SnapshotMark | None,
        state: tuple[int, NodeId, int],
        soft: tuple[NodeId, bool],
    ) -> Ready:
        core, reads = self._core, self._core.reads
        self._number += 1
        # A new commit index alone needs no sync: the member learns it again after a restart (extended Raft figure 2).
        must_sync = bool(entries) or snapshot is not None or state[:2] != self._given[:2]
        if must_sync:
            core.durable.writing(self._number, core.log.last_index, core.term, core.vote)
        committed: tuple[Entry, ...] = ()
        if core.commit > core.handed:
            committed = core.log.take(core.handed + 1, core.commit, core.limits.committed_bytes_max)
            core.handed += len(committed)
        ready = Ready(
            number=self._number,
            hard_state=HardState(*state) if state != self._given else None,
            entries=entries,
            snapshot=snapshot,
            must_sync=must_sync,
            messages=tuple(core.messages),
            messages_after_sync=tuple(core.messages_after_sync),
            committed=committed,
            reads=tuple(reads.done),
            refused_reads=tuple(reads.refused),
            soft_state=SoftState(*soft) if soft != self._soft else None,
        )
        self._given, self._soft = state, soft
        core.messages.clear()
        core.messages_after_sync.clear()
        reads.done.clear()
        reads.refused.clear()
        return ready

    def _follow(self, leader: NodeId) -> None:
        """Follow the sender, and postpone the next election. Call this for messages that only a leader sends."""
        core = self._core
        if core.leader != leader:
            if core.leader:
                raise SafetyBrokenError(f"members {core.leader} and {leader} both lead term {core.term}")
            roles.become_follower(core, core.term, leader)
        core.elapsed = 0

    def _is_current(self, message: Message) -> bool:
        """Return whether to process a message whose term differs from this member's term.

        If the message has a later term, this member first adopts that term. It does not adopt the term of a pre-vote
        request or of a granted pre-vote, because such a term has not begun yet.
        """
        core = self._core
        if message.term < core.term:
            self._answer_earlier_term(message)
            return False
        if isinstance(message, VoteRequest):
            if not message.transfer and election.has_recent_leader(core):
                return False
            if not message.pre:
                roles.become_follower(core, message.term, 0)
        elif not (isinstance(message, VoteReply) and message.pre and message.granted):
            roles.become_follower(core, message.term, 0)
        return True

    def _answer_earlier_term(self, message: Message) -> None:
        """Answer a message from an earlier term, so that the sender learns the current term.

        Without this answer, the cluster could stay divided for ever. This member would ignore the heartbeats of a
        former leader. And the followers of that leader would ignore this member's requests for votes.
        """
        core = self._core
        if isinstance(message, _FROM_LEADER):
            core.promise(AppendReply(sender=core.id, to=message.sender, term=core.term, index=0, rejected=True))
        elif isinstance(message, VoteRequest) and message.pre:
            core.promise(VoteReply(sender=core.id, to=message.sender, term=core.term, granted=False, pre=True))
