"""The leader: phase 2 for one slot after the other ("Paxos Made Simple", 2.2 and 3).

The leader proposes further slots without waiting for answers. It sends only slots that are not chosen yet. A member
that has missed a chosen slot fetches it (catch_up.py). A batch for a member without a vote has the form of the answer
to such a request (engine/batching.py).

Invariant: a slot counts as chosen when all earlier slots are chosen, and a majority of its voters has it on disk with
this leader's ballot.
"""

from collections.abc import Collection

from balancer.cluster.engine.log_entry import Entry, EntryKind, NodeId
from balancer.cluster.engine.membership import peers_of
from balancer.cluster.engine.quorum import agreed, majority
from balancer.cluster.engine.status import Role
from balancer.cluster.paxos import acceptor, learner
from balancer.cluster.paxos.message import Accept, Accepted, Fetched, Heartbeat, HeartbeatReply, TakeOver
from balancer.cluster.paxos.state import Peer, State


def lead(state: State) -> None:
    """Become the leader of the promised ballot."""
    state.become(Role.LEADER, state.id)
    state.proposer.proposed = state.chosen
    follow_membership(state)


def follow_membership(state: State) -> None:
    """Update this leader's list of peers from the membership."""
    proposer = state.proposer
    proposer.peers = {id: proposer.peers.get(id) or Peer() for id in peers_of(state.membership, state.id)}
    for peer in proposer.peers.values():
        peer.batching.hurry(state.chosen)  # a new voter must not stay without credit
    proposer.sending_due = True


def add(state: State, data: bytes, kind: EntryKind) -> int:
    """Propose a new entry for the next free slot, and return this slot."""
    propose(state, Entry(state.proposer.proposed + 1, state.promised, kind, data))
    return state.proposer.proposed


def propose(state: State, entry: Entry) -> None:
    """Let this member's own acceptor accept the entry. The next Ready sends it to the other acceptors."""
    acceptor.accept(state, (entry,))
    state.proposer.proposed = entry.index
    state.proposer.sending_due = True


def send_accepts(state: State) -> None:
    """Phase 2a. Called once per Ready, so that one Accept can carry many proposals."""
    proposer, limits = state.proposer, state.limits
    proposer.sending_due = False
    end = proposer.proposed + 1
    for id, peer in proposer.peers.items():
        if not peer.batching.holds(end - peer.next, limits):
            update(state, id, peer)


def update(state: State, id: NodeId, peer: Peer) -> None:
    """Send a peer the proposals that it lacks, and the news about chosen slots."""
    proposer, limits, chosen = state.proposer, state.limits, state.chosen
    before = peer.next, peer.notified
    is_voter = id in state.membership.voters
    if not is_voter:
        _send_batch(state, id, peer)
    peer.next = max(peer.next, chosen + 1)
    while peer.next <= proposer.proposed and not peer.in_flight.is_full(limits):
        slots, size = acceptor.fitting(state, range(peer.next, proposer.proposed + 1))
        state.send(Accept, id, tuple([slot.entry for slot in slots]))
        peer.next += len(slots)
        peer.in_flight.add(peer.next - 1, size)
        peer.notified = chosen
    if peer.notified < chosen:
        state.send(Accept, id)
        peer.notified = chosen
    if not is_voter and (peer.next, peer.notified) != before:
        peer.batching.charge(chosen)


def _send_batch(state: State, id: NodeId, peer: Peer) -> None:
    """Send the slots that were chosen while they were held. The peer fetches those that do not fit."""
    if state.log.base_index < peer.next <= state.chosen and not peer.in_flight.is_full(state.limits):
        entries = state.log.take(peer.next, state.chosen, state.limits.append_bytes_max)
        state.send(Fetched, id, entries)
        peer.in_flight.add(entries[-1].index, state.log.bytes_of(peer.next, entries[-1].index))
        peer.notified = state.chosen


def hurry(state: State, to: NodeId) -> None:
    """Hold nothing for the peer `to`, or for any, until it knows that the present proposals are chosen."""
    proposer = state.proposer
    for id, peer in proposer.peers.items():
        if to in (0, id) and peer.notified < proposer.proposed:
            peer.batching.hurry(proposer.proposed)
            proposer.sending_due = True


def on_accepted(state: State, message: Accepted) -> None:
    if peer := _answered(state, message):
        peer.through = max(peer.through, message.through)
        peer.last = max(peer.last, message.last)
        peer.in_flight.free_to(peer.through)
        state.proposer.sending_due = True
        count(state)


def count(state: State) -> None:
    """Learn the slots that a majority has accepted. Stop after a membership, because it changes the voters."""
    if state.change_waits:
        return
    entries = []
    for index in range(state.chosen + 1, min(accepted_by_majority(state), state.proposer.proposed) + 1):
        entries.append(state.accepted[index].entry)
        if entries[-1].kind is EntryKind.MEMBERSHIP:
            break
    learner.choose(state, entries)


def accepted_by_majority(state: State) -> int:
    peers, own = state.proposer.peers, state.through_on_disk
    return agreed([own if voter == state.id else peers[voter].through for voter in state.membership.voters])


def tick(state: State) -> None:
    """Send heartbeats. Step down if no majority has answered for an election timeout, so that clients do not wait."""
    proposer, voters = state.proposer, state.membership.voters
    if state.now >= proposer.transfer_until:
        proposer.transfer_to = 0
    if state.waited >= state.election_ticks:
        if sum(voter == state.id or proposer.peers[voter].active for voter in voters) < majority(len(voters)):
            state.become(Role.FOLLOWER)
            return
        state.waiting_since = state.now
        for peer in proposer.peers.values():
            peer.active = False
    if state.now - proposer.beat_at >= state.heartbeat_ticks:
        for id, peer in proposer.peers.items():
            if peer.batching.earn():
                update(state, id, peer)  # first, or the heartbeat would make the peer fetch the batch
        beat(state, proposer.peers)


def beat(state: State, receivers: Collection[NodeId]) -> None:
    """Send a round of heartbeats."""
    proposer = state.proposer
    proposer.beat += 1
    if len(receivers) == len(proposer.peers):
        proposer.beat_at = state.now
    for id in receivers:
        peer = proposer.peers[id]
        state.send(Heartbeat, id, proposer.beat, max(peer.next - 1, 0), peer.through, peer.last)


def on_heartbeat_reply(state: State, message: HeartbeatReply) -> None:
    """Send lost proposals again."""
    if (peer := _answered(state, message)) and message.beat > peer.beat:
        peer.beat = message.beat
        if message.missing and message.beat > peer.resent:
            peer.next, peer.resent = min(peer.next, message.missing), state.proposer.beat
            peer.in_flight.clear()
            state.proposer.sending_due = True


def _answered(state: State, message: Accepted | HeartbeatReply) -> Peer | None:
    peer = state.proposer.peers.get(message.sender)
    if peer is not None:
        peer.active = True
        peer.chosen = max(peer.chosen, message.chosen)
    return peer


def begin_transfer(state: State, to: NodeId) -> None:
    """Take no new commands for at most an election timeout, while member `to` takes over."""
    proposer = state.proposer
    proposer.transfer_to, proposer.transfer_until, proposer.take_over_sent = to, state.now + state.election_ticks, False


def continue_transfer(state: State) -> None:
    """Ask the successor to take over once all proposals are chosen and have reached it. Its phase 1 is then short."""
    proposer, peer = state.proposer, state.proposer.peers[state.proposer.transfer_to]
    close_behind = state.chosen - peer.chosen <= state.limits.promote_lag_max
    if not proposer.take_over_sent and close_behind and min(state.chosen, peer.through) >= proposer.proposed:
        proposer.take_over_sent = True
        state.send(TakeOver, proposer.transfer_to)
