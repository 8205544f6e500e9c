"""One member of a Paxos cluster. It implements `Engine`, which describes each method.

The rules are in the other modules of this package. They change `State` and do not depend on this module.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from balancer.cluster.engine import refusals
from balancer.cluster.engine.interface import OVERDUE_TICKS, Proposed
from balancer.cluster.engine.limits import ENTRY_OVERHEAD, Limits
from balancer.cluster.engine.log import Log
from balancer.cluster.engine.log_entry import EntryKind, HardState, Membership, NodeId, Slot, SnapshotMark
from balancer.cluster.engine.ready import Ready, SnapshotStore, SoftState
from balancer.cluster.engine.status import PeerStatus, Role, Status
from balancer.cluster.paxos import acceptor, catch_up, learner, membership, message, phase_one, phase_two, reads
from balancer.cluster.paxos.state import Peer, State

if TYPE_CHECKING:
    from random import Random

_IN_ANY_BALLOT: dict[type, Callable[[State, Any], None]] = {
    message.Canvass: phase_one.on_canvass,
    message.Fetch: catch_up.on_fetch,
    message.Fetched: catch_up.on_fetched,
    message.FetchedChunk: catch_up.on_chunk,
}
_IN_PROMISED_BALLOT: dict[type, Callable[[State, Any], None]] = {
    **_IN_ANY_BALLOT,
    message.CanvassReply: phase_one.on_canvass_reply,
    message.Prepare: acceptor.on_prepare,
    message.Promise: phase_one.on_promise,
    message.Accept: acceptor.on_accept,
    message.Accepted: phase_two.on_accepted,
    message.Heartbeat: acceptor.on_heartbeat,
    message.HeartbeatReply: phase_two.on_heartbeat_reply,
    message.TakeOver: phase_one.on_take_over,
    message.Read: reads.on_read,
    message.ReadReply: reads.on_reply,
}


class Node:
    """The Paxos engine of one member. `rng` must differ between restarts: read ids start at a random number."""

    __slots__ = ("_given", "_number", "_soft", "_state", "_writing")

    def __init__(
        self,
        id: NodeId,
        *,
        rng: Random,
        snapshots: SnapshotStore,
        mark: SnapshotMark,
        hard_state: HardState,
        slots: Sequence[Slot] = (),
        election_ticks: int = 10,
        heartbeat_ticks: int = 1,
        limits: Limits | None = None,
    ) -> None:
        if not 0 < heartbeat_ticks < election_ticks:
            raise ValueError("the heartbeat interval must be shorter than the election timeout")
        state = self._state = State(
            id=id,
            rng=rng,
            limits=limits or Limits(),
            snapshots=snapshots,
            election_ticks=election_ticks,
            heartbeat_ticks=heartbeat_ticks,
            promised=hard_state.term,
            promised_to=hard_state.vote,
            ballot_on_disk=hard_state.term,
            accepted={slot.entry.index: slot for slot in slots if slot.entry.index > mark.index},
            log=Log(mark.index, mark.term),
            mark=mark,
            membership=mark.membership,
            handed=mark.index,
            applied=mark.index,
            last_read=rng.randrange(1 << 62),
        )
        state.accepted_bytes = sum(ENTRY_OVERHEAD + len(slot.entry.data) for slot in state.accepted.values())
        state.last = state.last_at_start = max(state.accepted, default=mark.index)
        learner.learn(state, hard_state.commit, 0)
        if state.chosen < hard_state.commit:
            raise refusals.RestoreError(f"slot {state.chosen + 1} was chosen here, but the log does not have it")
        state.become(Role.FOLLOWER)
        if state.promised < mark.term:  # the cluster begins with a backup
            acceptor.raise_ballot(state, mark.term)
        self._number = 0
        self._given = (hard_state.term, hard_state.vote, state.chosen)
        self._soft = (0, False)
        self._writing: deque[tuple[int, int, int]] = deque()  # each: number of the Ready, ballot, `through`

    # Inputs

    def tick(self) -> None:
        state = self._state
        state.now += 1
        reads.tick(state)
        if state.role is Role.LEADER:
            phase_two.tick(state)
        elif state.waited >= state.timeout:
            phase_one.canvass(state)

    def step(self, received: message.Message) -> None:
        state = self._state
        if received.to != state.id or received.sender == state.id or received.sender <= 0:
            return
        if learner.is_foreign(state, received):
            return
        if received.term > state.promised:
            acceptor.raise_ballot(state, received.term)
        if received.chosen > state.chosen:
            learner.learn(state, received.chosen, received.term)
        handlers = _IN_PROMISED_BALLOT if received.term == state.promised else _IN_ANY_BALLOT
        if handler := handlers.get(type(received)):
            handler(state, received)
        elif isinstance(received, message.Prepare | message.Accept | message.Heartbeat):
            state.send(message.Outranked, received.sender)
        if received.chosen > state.chosen:
            catch_up.fetch(state, received.sender)

    def propose(self, data: bytes, kind: EntryKind = EntryKind.COMMAND) -> Proposed:
        state = self._ready_to_propose()
        state.limits.admit(len(data), state.proposer.proposed - state.applied, state.accepted_bytes, state.id)
        return Proposed(phase_two.add(state, data, kind), state.promised)

    def propose_membership(self, new: Membership) -> Proposed:
        return Proposed(membership.propose(self._ready_to_propose(), new), self._state.promised)

    def read_index(self) -> int:
        return reads.ask(self._state)

    def hurry(self, to: NodeId = 0) -> None:
        phase_two.hurry(self._state, to)

    def transfer_leadership(self, to: NodeId) -> None:
        state = self._state
        if state.role is not Role.LEADER:
            raise refusals.NotLeaderError("only the leader can transfer leadership", state.leader)
        if to not in state.membership.voters:
            raise refusals.TransferRefusedError(f"member {to} is not a voter", state.id)
        if to != state.id:
            phase_two.begin_transfer(state, to)

    def campaign(self) -> None:
        if self._state.role is not Role.LEADER:
            phase_one.canvass(self._state)

    def forget_leader(self) -> None:
        if self._state.role is Role.FOLLOWER and self._state.leader:
            self._state.become(Role.FOLLOWER)

    # Reports on the work of earlier Readys

    def persisted(self, number: int) -> None:
        state, writing = self._state, self._writing
        if number > self._number:
            raise refusals.SafetyBrokenError(f"Ready {number} is on the disk, but the newest is {self._number}")
        while writing and writing[0][0] <= number:
            _, state.ballot_on_disk, state.through_on_disk = writing.popleft()
        if state.role is Role.LEADER:
            phase_two.count(state)

    def applied(self, index: int) -> None:
        state = self._state
        if index > state.handed:
            raise refusals.SafetyBrokenError(f"slot {index} is applied, but the driver has only {state.handed}")
        if index > state.applied:
            membership.apply_through(state, index)

    def applied_mark(self) -> SnapshotMark:
        state = self._state
        return SnapshotMark(state.applied, state.log.term_at(state.applied), state.membership)

    def compact(self, mark: SnapshotMark) -> None:
        state = self._state
        if mark.index > state.mark.index:
            state.log.compact_for(mark, state.applied, state.limits)
            state.mark = mark

    # Output

    @property
    def log_bytes(self) -> int:
        return self._state.log.bytes_of(self._state.mark.index + 1, self._state.applied)

    def ready(self) -> Ready | None:
        state = self._state
        self._create_messages()
        hard = (state.promised, state.promised_to, state.chosen)
        soft = (state.leader, state.role is Role.LEADER)
        writes = hard != self._given or bool(state.unwritten)
        output = state.messages or state.messages_after_sync or state.reads_done or state.reads_refused
        if not (writes or output or state.chosen > state.handed or soft != self._soft):
            return None
        self._number += 1
        if writes:
            self._writing.append((self._number, state.promised, state.through))
        committed = state.log.take(state.handed + 1, state.chosen, state.limits.committed_bytes_max)
        ready = Ready(
            number=self._number,
            hard_state=HardState(*hard) if hard != self._given else None,
            slots=tuple(state.unwritten.values()),
            snapshot=state.snapshot_received,
            must_sync=state.must_sync or bool(state.unwritten),
            messages=tuple(state.messages),
            messages_after_sync=tuple(state.messages_after_sync),
            committed=committed,
            reads=tuple(state.reads_done),
            refused_reads=tuple(state.reads_refused),
            soft_state=SoftState(*soft) if soft != self._soft else None,
        )
        self._given, self._soft = hard, soft
        state.handed += len(committed)
        state.unwritten, state.must_sync, state.snapshot_received = {}, False, None
        state.messages, state.messages_after_sync, state.reads_done, state.reads_refused = [], [], [], []
        return ready

    def quiet_ticks(self) -> int:
        state = self._state
        if not state.leader or state.proposer.transfer_to:
            return 0
        if state.role is Role.LEADER:
            heartbeat_at = state.proposer.beat_at + state.heartbeat_ticks
        else:
            heartbeat_at = state.waiting_since + state.heartbeat_ticks + OVERDUE_TICKS
        due_at = min(heartbeat_at, state.waiting_since + state.election_ticks)
        if state.open_reads:
            due_at = min(due_at, state.open_reads[0][1])
        return max(0, due_at - state.now - 1)

    def status(self) -> Status:
        state = self._state
        return Status(
            id=state.id,
            role=state.role,
            term=state.promised,
            vote=state.promised_to,
            leader=state.leader,
            last_index=state.last,
            commit=state.chosen,
            applied=state.applied,
            membership=state.membership,
            transfer_to=state.proposer.transfer_to,
            peers=tuple(self._status_of(id, peer) for id, peer in state.proposer.peers.items()),
        )

    # Internals

    def _create_messages(self) -> None:
        state = self._state
        if state.role is Role.CANDIDATE:
            phase_one.finish(state)
        if state.role is Role.LEADER:
            if state.proposer.sending_due:
                phase_two.send_accepts(state)
            if state.proposer.reads:
                reads.answer(state)
            if state.proposer.transfer_to:
                phase_two.continue_transfer(state)
        if state.leader:
            acceptor.confirm(state)

    def _ready_to_propose(self) -> State:
        """Return the state, or raise RefusedError if this member cannot take a new entry now."""
        state = self._state
        if state.role is not Role.LEADER:
            raise refusals.NotLeaderError("not the leader", state.leader)
        if state.proposer.transfer_to:
            raise refusals.TransferringError("leadership is being transferred", state.proposer.transfer_to)
        if not state.proposer.start:
            raise refusals.BusyError("a membership change of an earlier leader is not complete yet", state.id)
        return state

    def _status_of(self, id: NodeId, peer: Peer) -> PeerStatus:
        state = self._state
        pace = "probe" if not peer.beat else "snapshot" if peer.chosen < state.log.base_index else "replicate"
        return PeerStatus(id, peer.chosen, peer.next, pace, peer.active, id in state.membership.voters, peer.through)
