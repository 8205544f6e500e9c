"""Commit index of a member (Raft sections 5.3 and 5.4.2).

Invariant: the commit index never decreases and never exceeds the end of the log.
"""

from balancer.cluster.engine.quorum import agreed
from balancer.cluster.engine.refusals import DivergedError, SafetyBrokenError
from balancer.cluster.raft.core import Core


def advance(core: Core) -> None:
    """Commit the entries that a majority of the voters has on disk. Call this only on a leader."""
    index = quorum_match(core)
    if may_commit(core, index):
        raise_to(core, index)
        core.replication_due = True  # the next Appends report the new commit index to the followers


def quorum_match(core: Core) -> int:
    """Return the last index up to which the logs of a majority match the leader's log."""
    progress = core.progress
    own = core.id
    return agreed([core.durable.index if voter == own else progress[voter].match for voter in core.membership.voters])


def may_commit(core: Core, index: int) -> bool:
    """Whether the leader may commit the entry at `index`, which a majority already has.

    The entry must have the leader's current term. When this entry is committed, all earlier entries are committed with
    it (section 5.4.2, figure 8).
    """
    return index > core.commit and core.log.term_at(index) == core.term


def in_own_term(core: Core) -> bool:
    """Whether this leader has committed an entry of its own term. Before that, it may not know all earlier commits."""
    return core.log.term_at(core.commit) == core.term


def check_leader_has(core: Core, index: int, term: int) -> None:
    """The leader has an entry of `term` at `index`. It must agree with all that is committed here (section 5.4.3)."""
    if core.log.contradicts(core.commit, index, term):
        raise DivergedError(index, core.commit)


def raise_to(core: Core, index: int) -> None:
    """Raise the commit index to `index`. A lower `index` has no effect."""
    if index > core.log.last_index:
        raise SafetyBrokenError(
            f"entry {index} was committed because this member had it on disk, but its log ends at"
            f" {core.log.last_index}: was its data directory lost or replaced?"
        )
    core.commit = max(core.commit, index)
