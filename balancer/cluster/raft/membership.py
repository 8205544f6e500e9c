"""Membership changes, one voter at a time (thesis chapter 4, with the correction of 2015).

A member begins to use a new membership when it applies the entry with this membership. Invariant: the majorities of any
two leaders share a voter, even while the membership changes. Three rules ensure this:

1. A membership differs from the previous one in at most one voter (`two_at_once`).
2. The previous change is applied before the next one is appended (`check_no_pending_change`).
3. The leader has committed an entry of its own term. It then knows all changes of earlier leaders (the same check).

Learners receive the log but do not count for a majority.
"""

from balancer.cluster.engine.log_entry import EntryKind, Membership
from balancer.cluster.engine.membership import decode, encode, malformed, two_at_once
from balancer.cluster.engine.refusals import (
    MembershipRefusedError,
    NotLeaderError,
    TransferringError,
)
from balancer.cluster.engine.status import Role
from balancer.cluster.raft import commit, replication, roles
from balancer.cluster.raft.core import Core
from balancer.cluster.raft.progress import Pace


def propose(core: Core, membership: Membership) -> int:
    """Append a membership change and return its index. Raise RefusedError if the change is not allowed."""
    if core.role is not Role.LEADER:
        raise NotLeaderError("only the leader can change the membership", core.leader)
    if core.transfer_to:
        raise TransferringError("leadership is being transferred", core.transfer_to)
    if problem := malformed(membership) or two_at_once(core.membership, membership):
        raise MembershipRefusedError(problem, core.id)
    check_no_pending_change(core)
    check_caught_up(core, membership)
    index = replication.add(core, encode(membership), EntryKind.MEMBERSHIP)
    core.pending_membership_index = index
    return index


def check_no_pending_change(core: Core) -> None:
    if not commit.in_own_term(core):
        raise MembershipRefusedError("this leader has not committed an entry of its term yet", core.id)
    if core.applied < core.pending_membership_index:
        raise MembershipRefusedError("the previous change is not applied yet", core.id)


def check_caught_up(core: Core, new: Membership) -> None:
    """A new voter that lags behind could delay commits until it has caught up (section 4.2.1)."""
    for voter in new.voters:
        if voter in core.membership.voters:
            continue
        progress = core.progress.get(voter)
        if progress is None:
            raise MembershipRefusedError(f"member {voter:x} must be a learner first", core.id)
        lag = core.log.last_index - progress.match
        if progress.pace is not Pace.REPLICATE or lag > core.limits.promote_lag_max:
            raise MembershipRefusedError(f"member {voter:x} has not caught up: it lacks {lag} entries", core.id)


def apply_through(core: Core, index: int) -> None:
    """Use the memberships in the entries after `core.applied` up to `index`, one after the other."""
    for at in core.log.membership_indexes:
        if core.applied < at <= index:
            use(core, decode(core.log.entry(at).data))


def use(core: Core, membership: Membership) -> None:
    core.membership = membership
    if core.role is Role.LEADER:
        roles.follow_membership(core)
        if not core.is_voter:
            # This leader has applied its own removal. It had to lead until the removal was committed (section 4.2.2).
            roles.become_follower(core, core.term, 0)
            return
        if core.transfer_to not in membership.voters:
            core.transfer_to = 0
        # After the removal of a voter, a smaller majority may be enough to commit more entries.
        commit.advance(core)
    elif core.role is not Role.FOLLOWER and not core.is_voter:
        roles.become_follower(core, core.term, 0)
