"""Linearizable reads without a slot, and without any assumption about clocks.

A read waits for two things. First, a majority must answer heartbeats that were sent after the read reached the leader.
So no higher ballot had chosen a value before the read. Second, the leader's first own entry must be chosen. The leader
then knows all values that lower ballots chose. So the read sees all finished writes once slot `chosen` is applied.
"""

from balancer.cluster.engine.quorum import agreed
from balancer.cluster.engine.ready import ReadState
from balancer.cluster.engine.status import Role
from balancer.cluster.paxos import phase_two
from balancer.cluster.paxos.message import Read, ReadReply
from balancer.cluster.paxos.state import State


def ask(state: State) -> int:
    """Start a read on this member, and return its id."""
    state.last_read += 1
    if not state.leader or max(len(state.open_reads), len(state.proposer.reads)) >= state.limits.reads_max:
        state.reads_refused.append(state.last_read)
        return state.last_read
    state.open_reads.append((state.last_read, state.now + state.election_ticks))
    if state.role is Role.LEADER:
        state.proposer.reads.append((state.proposer.beat + 1, state.id, state.last_read))
    else:
        state.send(Read, state.leader, state.last_read)
    return state.last_read


def tick(state: State) -> None:
    """Refuse the reads that have waited for an election timeout. Their messages may be lost."""
    while state.open_reads and state.open_reads[0][1] <= state.now:
        state.reads_refused.append(state.open_reads.popleft()[0])


def on_read(state: State, message: Read) -> None:
    if state.role is Role.LEADER and len(state.proposer.reads) < state.limits.reads_max:
        state.proposer.reads.append((state.proposer.beat + 1, message.sender, message.read_id))


def answer(state: State) -> None:
    """Answer the confirmed reads. Start a round of heartbeats for the other reads, unless a round is in progress."""
    proposer = state.proposer
    if proposer.reads[-1][0] > proposer.beat and confirmed_beat(state) >= proposer.beat:
        phase_two.beat(state, [voter for voter in state.membership.voters if voter != state.id])
    confirmed = confirmed_beat(state) if knows_all_chosen(state) else 0
    while proposer.reads and proposer.reads[0][0] <= confirmed:
        _, reader, read_id = proposer.reads.popleft()
        if reader == state.id:
            _finish(state, read_id, state.chosen)
        else:
            if peer := proposer.peers.get(reader):
                phase_two.update(state, reader, peer)  # the read must not wait for the next batch
            state.send(ReadReply, reader, read_id)


def knows_all_chosen(state: State) -> bool:
    return 0 < state.proposer.start <= state.chosen


def confirmed_beat(state: State) -> int:
    """Return the newest round of heartbeats that a majority has answered."""
    proposer = state.proposer
    return agreed([proposer.beat if id == state.id else proposer.peers[id].beat for id in state.membership.voters])


def on_reply(state: State, message: ReadReply) -> None:
    if message.read_id <= state.last_read:  # a higher id is from before a restart
        _finish(state, message.read_id, message.chosen)


def _finish(state: State, read_id: int, index: int) -> None:
    """Finish the read `read_id`, and all reads that began before it."""
    while state.open_reads and state.open_reads[0][0] <= read_id:
        state.reads_done.append(ReadState(state.open_reads.popleft()[0], index))
