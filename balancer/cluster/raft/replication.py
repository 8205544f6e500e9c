"""Replication of the log (Raft section 5.3; AppendEntries in extended Raft figure 2)."""

from balancer.cluster.engine.log import UNKNOWN
from balancer.cluster.engine.log_entry import Entry, EntryKind, NodeId
from balancer.cluster.engine.refusals import DivergedError
from balancer.cluster.raft import commit, snapshots
from balancer.cluster.raft.core import Core
from balancer.cluster.raft.message import Append, AppendReply
from balancer.cluster.raft.progress import Pace, Progress

# The leader's side


def begin_term(core: Core) -> None:
    """Append an empty entry at the beginning of a leader's term.

    Once this entry is committed, the leader knows that all earlier entries are committed (section 8). The Append with
    this entry is also the first heartbeat.
    """
    add(core, b"", EntryKind.COMMAND)


def add(core: Core, data: bytes, kind: EntryKind) -> int:
    """Append an entry of the current term and return its index. The next Ready sends it."""
    index = core.log.last_index + 1
    core.log.append((Entry(index, core.term, kind, data),))
    core.replication_due = True
    return index


def flush(core: Core) -> None:
    """Send each peer the entries that it lacks. Called once per Ready, so that one Append can carry many proposals."""
    core.replication_due = False
    end, limits = core.log.last_index + 1, core.limits
    for progress in core.peers:
        if progress.batching.holds(end - progress.next, limits):
            continue
        while _send_append(core, progress):
            pass


def _send_append(core: Core, progress: Progress) -> bool:
    """Send at most one Append. Return whether another Append may follow at once."""
    log = core.log
    if progress.pace is Pace.SNAPSHOT or (progress.pace is Pace.PROBE and progress.probe_sent):
        return False
    if progress.next <= log.base_index:
        snapshots.begin(core, progress)
        return False
    entries: tuple[Entry, ...] = ()
    if progress.next <= log.last_index and not window_full(core, progress):
        entries = log.take(progress.next, log.last_index, core.limits.append_bytes_max)
    elif core.commit <= progress.sent_commit and not progress.append_wanted:
        return False
    previous = progress.next - 1
    message = Append(
        sender=core.id,
        to=progress.id,
        term=core.term,
        previous_index=previous,
        previous_term=log.term_at(previous),
        commit=core.commit,
        entries=entries,
    )
    core.send(message)
    progress.sent_commit = core.commit
    progress.append_wanted = False
    if progress.pace is Pace.PROBE:
        progress.probe_sent = True
        return False
    if entries:
        progress.next += len(entries)
        progress.in_flight.add(progress.next - 1, log.bytes_of(previous + 1, progress.next - 1))
    if progress.next <= log.last_index:
        return not window_full(core, progress)
    if progress.id not in core.membership.voters:
        progress.batching.charge(core.commit)
    return False


def hurry(core: Core, to: NodeId, index: int) -> None:
    """Hold nothing for the learner `to`, or for any, until it knows that the entry `index` is committed."""
    for progress in core.peers:
        if to in (0, progress.id) and progress.sent_commit < index:
            progress.batching.hurry(index)
            core.replication_due = True


def window_full(core: Core, progress: Progress) -> bool:
    """Whether a peer must answer before it gets more entries. It still gets empty Appends with the commit index."""
    return progress.pace is Pace.REPLICATE and progress.in_flight.is_full(core.limits)


def on_append_reply(core: Core, message: AppendReply) -> None:
    """Update nextIndex and matchIndex after a success. After a rejection, lower nextIndex and try again."""
    progress = core.progress.get(message.sender)
    if progress is None:
        return
    progress.active = True
    if message.rejected:
        _on_rejected(core, progress, message)
    elif message.index <= core.log.last_index:  # a higher index is wrong: the leader has no such entry
        _on_accepted(core, progress, message.index)


def _on_accepted(core: Core, progress: Progress, index: int) -> None:
    news = progress.matched(index)
    if progress.pace is Pace.REPLICATE:
        progress.in_flight.free_to(index)
    elif progress.match == index if progress.pace is Pace.PROBE else snapshots.can_stop(core, progress):
        progress.replicate()
    core.replication_due = True
    if news:
        commit.advance(core)


def _on_rejected(core: Core, progress: Progress, message: AppendReply) -> None:
    """After a rejected Append, try the last index at which both logs may match.

    The search needs at most one Append for each term in which the logs differ (end of section 5.3).
    """
    if not 0 <= message.hint_index <= message.index:
        return
    may_match = message.hint_index
    if message.hint_term > 0:
        may_match, _ = core.log.last_not_after(message.hint_index, message.hint_term)
    if progress.rejected(message.index, may_match):
        core.replication_due = True


# The follower's side


def on_append(core: Core, message: Append) -> None:
    """Handle an AppendEntries (extended Raft figure 2, receiver implementation, steps 2 to 5)."""
    if not well_formed(message):
        return
    if message.previous_index <= core.commit:
        _check_committed(core, message)
    _check_same_terms(core, message.entries)
    if message.previous_index < core.commit:
        _accept(core, message.sender, core.commit)  # every leader's log has the entries that are committed here
        return
    log = core.log
    if log.term_at(message.previous_index) != message.previous_term:
        _reject(core, message)
        return
    take(core, message.entries)
    last_new = message.previous_index + len(message.entries)
    known_commit = core.commit
    commit.raise_to(core, min(message.commit, last_new))
    # The answer to a commit notice would tell the leader nothing, and cost a write. If an earlier answer was lost, the
    # leader asks again after the next heartbeat.
    is_notice = not message.entries and core.commit > known_commit
    if not is_notice:
        _accept(core, message.sender, last_new)


def _check_committed(core: Core, message: Append) -> None:
    """If two logs agree in one entry, they agree in all earlier ones. So the last committed entry is enough."""
    covered = min(len(message.entries), core.commit - message.previous_index)
    term = message.entries[covered - 1].term if covered else message.previous_term
    commit.check_leader_has(core, message.previous_index + covered, term)


def _check_same_terms(core: Core, entries: tuple[Entry, ...]) -> None:
    """Index and term identify an entry (section 5.3), unless a majority with old disks has used a term again."""
    log = core.log
    for entry in entries:
        if entry.index > log.last_index:
            return
        if entry.index > log.base_index and (own := log.entry(entry.index)).term == entry.term and own != entry:
            raise DivergedError(entry.index, core.commit)


def well_formed(message: Append) -> bool:
    """Whether the entries are valid: indexes have no gaps, and terms neither decrease nor exceed the sender's term."""
    index, term = message.previous_index, message.previous_term
    if term < 0:
        return False
    for entry in message.entries:
        index += 1
        if entry.index != index or entry.term < term:
            return False
        term = entry.term
    return term <= message.term


def take(core: Core, entries: tuple[Entry, ...]) -> None:
    """Append the entries that this log does not have yet (receiver implementation, steps 3 and 4).

    If an existing entry conflicts with a new one, it is deleted with all entries after it. Without a conflict, nothing
    is deleted, because a late message may end before this log does.
    """
    log = core.log
    for position, entry in enumerate(entries):
        term = log.term_at(entry.index)
        if term == entry.term:
            continue
        if term != UNKNOWN:
            truncate_from(core, entry.index)
        log.append(entries[position:])
        return


def truncate_from(core: Core, index: int) -> None:
    """Drop the entries from `index` on. Committed entries are never replaced (Leader Completeness)."""
    if index <= core.commit:
        raise DivergedError(index, core.commit)
    core.log.truncate_from(index)
    core.durable.forget_from(index)


def _accept(core: Core, leader: int, index: int) -> None:
    """Promise the leader that this member's log matches the leader's log up to `index`.

    Another promise to the same leader may already wait for the next sync. Then only the promise with the higher index
    is sent.
    """
    waiting = core.messages_after_sync
    reply = AppendReply(sender=core.id, to=leader, term=core.term, index=index)
    if waiting:
        last = waiting[-1]
        if type(last) is AppendReply and not last.rejected and last.to == leader and last.term == core.term:
            if last.index < index:
                waiting[-1] = reply
            return
    waiting.append(reply)


def _reject(core: Core, message: Append) -> None:
    hint_index, hint_term = core.log.last_not_after(message.previous_index, message.previous_term)
    reply = AppendReply(
        sender=core.id,
        to=message.sender,
        term=core.term,
        index=message.previous_index,
        rejected=True,
        hint_index=hint_index,
        hint_term=hint_term,
    )
    core.promise(reply)
