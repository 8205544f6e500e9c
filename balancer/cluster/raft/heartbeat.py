"""Heartbeats of a leader (Raft section 5.2). They prevent elections and report the commit index.

The answers confirm that the leader still leads. Linearizable reads need this confirmation.
"""

from balancer.cluster.raft import commit, read_index, snapshots
from balancer.cluster.raft.core import Core
from balancer.cluster.raft.message import Heartbeat, HeartbeatReply
from balancer.cluster.raft.progress import Pace, Progress


def beat(core: Core) -> None:
    """Send a heartbeat to all peers. Their answers also confirm the reads that wait for a majority."""
    for progress in core.peers:
        core.replication_due |= progress.batching.earn()
    _send(core, core.peers)


def ask_voters(core: Core) -> None:
    """Send heartbeats only to confirm reads. The answer of a learner would not count."""
    _send(core, core.peers[: len(core.membership.voters) - 1])


def _send(core: Core, peers: tuple[Progress, ...]) -> None:
    if len(peers) == len(core.peers):
        core.beat_elapsed = 0
    core.reads.asked = core.reads.position
    for progress in peers:
        heartbeat = Heartbeat(
            sender=core.id,
            to=progress.id,
            term=core.term,
            commit=commit_known_to(core, progress),
            read_id=core.reads.position,
        )
        core.send(heartbeat)


def commit_known_to(core: Core, progress: Progress) -> int:
    """Return the commit index to send in a heartbeat. It is at most the last index where both logs are known to match.

    The peer's log may differ after that entry, and the peer must not commit entries that differ.
    """
    return min(progress.match, core.commit)


def on_heartbeat(core: Core, message: Heartbeat) -> None:
    commit.raise_to(core, message.commit)
    core.send(HeartbeatReply(sender=core.id, to=message.sender, term=core.term, read_id=message.read_id))


def on_heartbeat_reply(core: Core, message: HeartbeatReply) -> None:
    """Handle a peer's answer to a heartbeat.

    If the peer still lacks entries, an earlier Append may be lost. So the leader sends another Append, to find out
    where the peer's log ends.
    """
    progress = core.progress.get(message.sender)
    if progress is None:
        return
    progress.active = True
    progress.probe_sent = False
    if progress.sending is not None:
        snapshots.on_heartbeat_answered(core, progress, progress.sending)
    elif progress.match < core.log.last_index or progress.pace is Pace.PROBE:
        progress.append_wanted = True
        core.replication_due = True
    read_index.confirmed(core, progress, message.read_id)
