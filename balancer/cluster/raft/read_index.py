"""Linearizable reads without writing to the log (ReadIndex, thesis section 6.4).

1. The leader waits until it has committed an entry of its own term. It then knows everything that is committed.
2. The leader notes its commit index for the read.
3. The leader sends the voters heartbeats. If a majority answers them, no other leader existed when the read arrived.
4. Once the noted index is applied, the read sees all writes that were finished before the read arrived.

All reads that arrive before a round of heartbeats share this round, and only one round is in progress at a time. A
heartbeat carries the position of the newest read, and its answer confirms all reads up to that position.

Invariant: positions and ids are never reused. So a late answer cannot confirm a read that arrived after the heartbeat
was sent.
"""

from balancer.cluster.engine.quorum import agreed
from balancer.cluster.engine.ready import ReadState
from balancer.cluster.engine.status import Role
from balancer.cluster.raft import commit, replication
from balancer.cluster.raft.core import Core, Read
from balancer.cluster.raft.message import ReadIndexReply, ReadIndexRequest
from balancer.cluster.raft.progress import Progress


def ask(core: Core) -> int:
    """Start a read on this member. Its id comes back in a Ready, in `reads` or in `refused_reads`."""
    reads = core.reads
    reads.last_id += 1
    if core.role is Role.LEADER:
        _accept(core, Read(0, reads.last_id))
    elif core.leader == 0 or len(reads.forwarded) >= core.limits.reads_max:
        reads.refused.append(reads.last_id)
    else:
        reads.forwarded.append(reads.last_id)
    return reads.last_id


# The leader's side


def _accept(core: Core, read: Read) -> None:
    reads = core.reads
    if len(reads.waiting) + len(reads.postponed) >= core.limits.reads_max:
        _answer(core, read, 0)
    elif not commit.in_own_term(core):  # earlier leaders may have committed more than this leader knows
        reads.postponed.append(read)
    else:
        reads.position += 1
        read.index, read.position = core.commit, reads.position
        reads.waiting.append(read)
        if read.requester:
            replication.hurry(core, read.requester, read.index)


def flush(core: Core) -> bool:
    """Return whether to send heartbeats for new reads. Called once per Ready.

    While a round of heartbeats is in progress, new reads wait and share the next round.
    """
    reads = core.reads
    if reads.postponed and commit.in_own_term(core):
        postponed, reads.postponed = reads.postponed, []
        for read in postponed:
            _accept(core, read)
    if not reads.waiting:
        return False
    if core.membership.voters == (core.id,):
        _release(core, reads.position)  # this leader alone is the majority
    return reads.position > reads.asked and reads.confirmed >= reads.asked


def confirmed(core: Core, progress: Progress, position: int) -> None:
    """Record that a peer still followed this leader when it read a heartbeat with this `position`."""
    reads = core.reads
    if not progress.read_position < position <= reads.position:
        return
    progress.read_position = position
    if reads.waiting:
        _release(core, quorum_position(core))


def quorum_position(core: Core) -> int:
    """Return the newest position that a majority of the voters has confirmed."""
    progress = core.progress
    newest = core.reads.position
    return agreed([newest if voter == core.id else progress[voter].read_position for voter in core.membership.voters])


def _release(core: Core, position: int) -> None:
    reads = core.reads
    reads.confirmed = max(reads.confirmed, position)
    while reads.waiting and reads.waiting[0].position <= position:
        read = reads.waiting.popleft()
        _answer(core, read, read.index)


def _answer(core: Core, read: Read, index: int) -> None:
    """Answer a read with the index that must be applied before the read. `index` 0 refuses the read."""
    if read.requester:
        core.send(ReadIndexReply(sender=core.id, to=read.requester, term=core.term, read_id=read.read_id, index=index))
    elif index:
        core.reads.done.append(ReadState(read.read_id, index))
    else:
        core.reads.refused.append(read.read_id)


def on_request(core: Core, message: ReadIndexRequest) -> None:
    """Accept a follower's request. The request covers all reads of this follower up to `read_id`."""
    read = Read(message.sender, message.read_id)
    if core.role is not Role.LEADER:
        _answer(core, read, 0)
    elif message.sender in core.progress:
        _accept(core, read)


# The follower's side


def forward(core: Core) -> None:
    """Ask the leader for one read index for all waiting reads, unless such a request is already in progress."""
    reads = core.reads
    if reads.forwarded and reads.asked_id < reads.forwarded[0]:
        reads.asked_id = reads.forwarded[-1]
        reads.waited = 0
        _send_request(core)


def _send_request(core: Core) -> None:
    core.send(ReadIndexRequest(sender=core.id, to=core.leader, term=core.term, read_id=core.reads.asked_id))


def tick(core: Core) -> None:
    """Count one tick on a follower.

    The request for a read index may be lost. So it is sent again every two heartbeat intervals until the leader
    answers. If the leader has not answered after an election timeout, the reads that wait for this request are refused.
    """
    reads = core.reads
    if not reads.forwarded or reads.asked_id < reads.forwarded[0]:
        return
    reads.waited += 1
    if reads.waited >= core.election_ticks:
        _settle(core, reads.asked_id, 0)
    elif reads.waited % (2 * core.heartbeat_ticks) == 0:
        _send_request(core)


def ticks_until_retry(core: Core) -> int:
    """Return the ticks until `tick` first repeats or refuses the request. After that, the result is not positive."""
    return min(2 * core.heartbeat_ticks, core.election_ticks) - core.reads.waited


def on_reply(core: Core, message: ReadIndexReply) -> None:
    """Finish all reads up to `read_id`. They can all use `index`, because they began before the request was sent."""
    if message.sender == core.leader and message.read_id <= core.reads.asked_id:
        _settle(core, message.read_id, message.index)


def _settle(core: Core, upto: int, index: int) -> None:
    """Finish the forwarded reads up to the id `upto`. `index` 0 refuses them."""
    reads = core.reads
    while reads.forwarded and reads.forwarded[0] <= upto:
        read_id = reads.forwarded.popleft()
        if index > 0:
            reads.done.append(ReadState(read_id, index))
        else:
            reads.refused.append(read_id)


def refuse_all(core: Core) -> None:
    """Refuse all reads after a change of role, term or leader. Callers on this member can then ask again.

    Followers that forwarded reads notice the change themselves.
    """
    reads = core.reads
    for read in (*reads.postponed, *reads.waiting):
        if not read.requester:
            reads.refused.append(read.read_id)
    reads.refused.extend(reads.forwarded)
    reads.postponed.clear()
    reads.waiting.clear()
    reads.forwarded.clear()
    reads.asked = reads.confirmed = reads.position
