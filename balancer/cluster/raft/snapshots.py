"""Transfer of snapshots from a leader to a peer that lacks compacted entries (Raft section 7; thesis chapter 5).

Only one chunk is in flight at a time. The peer answers with the offset of the chunk that it needs next. So the transfer
also works if chunks are lost, repeated or damaged, if the peer restarts, or if the peer already has the snapshot.

Invariant: chunks of different snapshots are never mixed, even if the snapshots end at the same entry. All received
chunks come from one sender in one term.
"""

from balancer.cluster.engine.log_entry import SnapshotMark
from balancer.cluster.engine.ready import Receiving
from balancer.cluster.raft import commit
from balancer.cluster.raft.core import Core
from balancer.cluster.raft.message import AppendReply, SnapshotChunk, SnapshotReply
from balancer.cluster.raft.progress import Progress, Sending

BEATS_UNTIL_RESENT = 2
"""If the peer answers this many heartbeats but not the chunk, the chunk is sent again.

One heartbeat is not enough, because a heartbeat may overtake the chunk.
"""

# The leader's side


def begin(core: Core, progress: Progress) -> None:
    """Send the newest snapshot from its beginning, because the peer's next entry was compacted."""
    if not progress.active:
        return  # wait until the peer answers a heartbeat
    size = core.snapshots.size(core.mark)
    if size <= 0:
        return  # the store does not have the snapshot yet
    sending = Sending(core.mark, size)
    progress.send_snapshot(sending)
    _send_chunk(core, progress, sending)


def _send_chunk(core: Core, progress: Progress, sending: Sending) -> None:
    data = core.snapshots.read(sending.mark, sending.offset, core.limits.chunk_bytes)
    if not data:
        restart(core, progress)
        return
    sending.beats = 0
    chunk = SnapshotChunk(
        sender=core.id,
        to=progress.id,
        term=core.term,
        mark=sending.mark,
        offset=sending.offset,
        size=sending.size,
        data=data,
        crc=core.snapshots.checksum(data),
    )
    core.send(chunk)


def restart(core: Core, progress: Progress) -> None:
    """Abandon the current snapshot. The next answer of the peer starts a new transfer if necessary."""
    progress.probe()
    progress.probe_sent = True
    core.replication_due = True


def on_heartbeat_answered(core: Core, progress: Progress, sending: Sending) -> None:
    """Count an answered heartbeat. Send the current chunk again if it seems to be lost."""
    sending.beats += 1
    if sending.beats >= BEATS_UNTIL_RESENT:
        _send_chunk(core, progress, sending)


def can_stop(core: Core, progress: Progress) -> bool:
    """Whether the peer has the whole snapshot, or the log still has all entries that the peer lacks.

    A peer with the whole snapshot may need a newer one, if the log was compacted again during the transfer.
    """
    sending = progress.sending
    return progress.match >= core.log.base_index or sending is None or progress.match >= sending.mark.index


def on_reply(core: Core, message: SnapshotReply) -> None:
    """Handle the answer to a chunk: send the next one, finish the transfer or restart it."""
    progress = core.progress.get(message.sender)
    if progress is None:
        return
    progress.active = True
    sending = progress.sending
    if sending is None or (sending.mark.index, sending.mark.term) != (message.index, message.snapshot_term):
        return
    if message.refused:
        restart(core, progress)
    elif message.done:
        progress.matched(sending.mark.index)
        progress.replicate()
        core.replication_due = True
        commit.advance(core)
    elif message.offset != sending.offset and 0 <= message.offset < sending.size:
        sending.offset = message.offset
        _send_chunk(core, progress, sending)


# The follower's side


def on_chunk(core: Core, message: SnapshotChunk) -> None:
    """Handle a chunk of a snapshot (InstallSnapshot, receiver implementation, thesis figure 5.3)."""
    mark = message.mark
    if not well_formed(message):
        return
    commit.check_leader_has(core, mark.index, mark.term)
    if is_known(core, mark):
        commit.raise_to(core, mark.index)
        core.receiving = None
        core.promise(AppendReply(sender=core.id, to=message.sender, term=core.term, index=core.commit))
        return
    receiving = _receiving(core, message)
    if message.offset == receiving.offset and core.snapshots.checksum(message.data) == message.crc:
        core.snapshots.write(message.offset, message.data)
        receiving.offset += len(message.data)
    if receiving.offset < receiving.size:
        _answer(core, message, offset=receiving.offset)
        return
    core.receiving = None
    if core.snapshots.finish(mark):
        install(core, mark)
        _answer(core, message, offset=message.size, done=True)
    else:
        _answer(core, message, offset=0, refused=True)


def well_formed(message: SnapshotChunk) -> bool:
    mark = message.mark
    end = message.offset + len(message.data)
    return mark.index > 0 and 0 < mark.term <= message.term and 0 <= message.offset < end <= message.size


def is_known(core: Core, mark: SnapshotMark) -> bool:
    """Whether this member already has all entries that the snapshot covers."""
    return mark.index <= core.commit or core.log.term_at(mark.index) == mark.term


def _receiving(core: Core, message: SnapshotChunk) -> Receiving:
    receiving = core.receiving
    if (
        receiving is None
        or (receiving.sender, receiving.term) != (message.sender, message.term)
        or (receiving.mark, receiving.size) != (message.mark, message.size)
    ):
        receiving = Receiving(message.sender, message.term, message.mark, message.size)
        core.receiving = receiving
        core.snapshots.begin(message.mark, message.size)
    return receiving


def _answer(core: Core, message: SnapshotChunk, *, offset: int, done: bool = False, refused: bool = False) -> None:
    """Answer a chunk after the next sync.

    The answer `done` must wait for the sync, because it states that the snapshot is on disk. The other answers wait
    only to slow the sender down to the speed of the disk.
    """
    reply = SnapshotReply(
        sender=core.id,
        to=message.sender,
        term=core.term,
        index=message.mark.index,
        snapshot_term=message.mark.term,
        offset=offset,
        done=done,
        refused=refused,
    )
    core.promise(reply)


def install(core: Core, mark: SnapshotMark) -> None:
    """Replace this member's log, state machine and membership with the contents of the snapshot."""
    core.log.replace(mark.index, mark.term)
    core.durable.forget_from(1)
    core.mark = mark
    core.membership = mark.membership
    core.commit = core.handed = core.applied = mark.index
    core.snapshot_received = mark
