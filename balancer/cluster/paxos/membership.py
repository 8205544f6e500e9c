"""Membership changes. A membership is a value like any other, and it names the voters of all later slots.

In the terms of "Paxos Made Simple" (end of section 3), alpha is 1. The leader still proposes later slots at once, but
it counts their answers only after the membership is applied. It needs no new phase 1 for them: a lower ballot would
first have to choose the slot of this leader's first own entry, and the promises prevent this.

A ballot has only one leader, because the majorities of any two candidates share a voter. Two rules ensure this. Only
one voter changes at a time. And an acceptor confirms a change only after it has learned all earlier slots, with the
previous change on its disk. So a candidate that is two changes behind meets such an acceptor, and must catch up first.
The second rule also keeps a series of changes from removing all members that have an old value.
"""

from balancer.cluster.engine.log_entry import EntryKind, Membership
from balancer.cluster.engine.membership import decode, encode, malformed, two_at_once
from balancer.cluster.engine.refusals import MembershipRefusedError
from balancer.cluster.engine.status import Role
from balancer.cluster.paxos import phase_one, phase_two
from balancer.cluster.paxos.state import State


def propose(state: State, new: Membership) -> int:
    """Propose a membership and return its slot. Raise MembershipRefusedError if the change is not allowed."""
    if problem := malformed(new) or two_at_once(state.membership, new):
        raise MembershipRefusedError(problem, state.id)
    check_no_pending_change(state)
    check_caught_up(state, new)
    state.proposer.change = phase_two.add(state, encode(new), EntryKind.MEMBERSHIP)
    return state.proposer.change


def check_no_pending_change(state: State) -> None:
    if state.applied < state.proposer.start:  # an earlier leader may have begun a change
        raise MembershipRefusedError("this leader has not committed an entry of its term yet", state.id)
    if state.applied < state.proposer.change:
        raise MembershipRefusedError("the previous change is not applied yet", state.id)


def check_caught_up(state: State, new: Membership) -> None:
    for voter in set(new.voters) - set(state.membership.voters):
        peer = state.proposer.peers.get(voter)
        if peer is None:
            raise MembershipRefusedError(f"member {voter:x} must be a learner first", state.id)
        lag = state.chosen - peer.chosen
        if not peer.chosen or lag > state.limits.promote_lag_max:
            raise MembershipRefusedError(f"member {voter:x} has not caught up: it lacks {lag} entries", state.id)


def apply_through(state: State, index: int) -> None:
    """Record that the slots up to `index` are applied, and use the newest membership among them."""
    changes = [at for at in state.log.membership_indexes if state.applied < at <= index]
    state.applied = index
    if changes:
        use(state, decode(state.log.entry(changes[-1]).data))


def use(state: State, membership: Membership) -> None:
    state.membership = membership
    proposer = state.proposer
    if state.role is Role.LEADER and proposer.start and state.id in membership.voters:
        phase_two.follow_membership(state)
        if proposer.transfer_to not in membership.voters:
            proposer.transfer_to = 0
        phase_two.count(state)
    elif state.role is not Role.FOLLOWER:
        # Promises of the old voters prove nothing about later slots. So campaign again if this member is still a voter.
        begin_again = phase_one.canvass if state.role is Role.PRE_CANDIDATE else phase_one.prepare
        state.become(Role.FOLLOWER)
        begin_again(state)
