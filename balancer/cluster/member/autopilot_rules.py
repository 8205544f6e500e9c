"""The rules by which the leader changes an automatic membership. No I/O; autopilot.py carries them out.

A *seat* is a vote, or the claim to one. A learner with such a claim is an *heir*. The engines change one voter at a
time, so a vote moves in two steps: the old voter loses it and names the heir, and then the heir is promoted. The other
order would raise the majority while a voter is dead. The claim is in the log, so a new leader finishes the move.

A *spare* is a learner without a seat whose address is not listed. Spares come and go as a fleet scales, so a dead one
is no problem, and is evicted. If it returns, it joins again as a new member (removal.py).

Invariants:

- No step lowers the number of seats, or raises it to an even number or above VOTERS_MAX.
- A step changes at most one voter, and only a learner that has caught up gets a vote.
- A member leaves only when an empty member has answered at its address, or when it is a spare that is dead.

Each step is an ordinary entry of the log. So it needs a majority, and cannot lose a confirmed write.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Literal, NamedTuple

from balancer.cluster.engine.log_entry import Membership, NodeId
from balancer.cluster.engine.quorum import VOTERS_MAX
from balancer.cluster.member.bootstrap_rules import encode_members
from balancer.cluster.member.member_addresses import decode_published, with_heirs
from balancer.cluster.peers.frames import Member

MEMBERS_MAX = 64
"""All members connect to each other, and a member accepts this many links."""
DEAD_AFTER = 600.0
"""A member that has not caught up for this many seconds yields its seat, or its place. A reboot is shorter."""


class Step(NamedTuple):
    """`name` is the member to which `action` happens."""

    membership: Membership
    action: Literal["added", "replaced", "evicted", "chosen", "promoted", "demoted"]
    name: str


def heirs_of(membership: Membership) -> set[NodeId]:
    named = {each.node_id for each in decode_published(membership.context) if each.is_heir}
    return named.intersection(membership.learners)


def spares_of(membership: Membership, seeds: Collection[str]) -> dict[NodeId, str]:
    """Return the names of the spares. A manual membership has no `seeds`, and no spares."""
    if not seeds:
        return {}
    return {
        member.node_id: member.name
        for member in decode_published(membership.context)
        if member.node_id in membership.learners and not member.is_heir and member.address not in seeds
    }


def occupant(members: Sequence[Member], address: str) -> NodeId:
    """Return the member that has this address, or 0."""
    return next((member.node_id for member in members if member.address == address), 0)


def obstacle(members: Sequence[Member], name: str, address: str) -> str:
    """Return why a new member cannot join `members`, or ""."""
    staying = [member for member in members if member.address != address]
    for member in staying:
        if member.name == name:
            return (
                f"the member at {member.address} has the name {name}, too. Write another `name`, or remove that "
                "member with `balancer cluster members remove`"
            )
    if len(staying) >= MEMBERS_MAX:
        return (
            f"it has {MEMBERS_MAX} members already. An unlisted learner that is dead for ten minutes gives up its "
            "place. Or remove a member with `balancer cluster members remove`"
        )
    return ""


def admission(old: Membership, newcomer: Member, replaces: NodeId) -> Step | None:
    """Add an empty member as a learner. It inherits the seat of the member that had its address.

    `replaces` is the `occupant` of that address from before the newcomer answered there. If the occupant has changed
    since then, the answer may be older than the occupant, and proves nothing about it.
    """
    members = decode_published(old.context)
    is_known = any(member.uuid == newcomer.uuid for member in members)
    if is_known or occupant(members, newcomer.address) != replaces:
        return None
    if obstacle(members, newcomer.name, newcomer.address) or old.voters == (replaces,):
        return None
    heirs = heirs_of(old)
    if replaces in heirs or replaces in old.voters:
        heirs.add(newcomer.node_id)
    staying = [member for member in members if member.node_id != replaces]
    new = _membership([*staying, newcomer], set(old.voters) - {replaces}, heirs)
    return Step(new, "replaced" if replaces else "added", newcomer.name)


def eviction(old: Membership, seeds: Collection[str], silent: Mapping[NodeId, float]) -> Step | None:
    """Remove a dead spare. `silent` has the seconds since each member has last sent a frame."""
    dead = [node_id for node_id, seconds in silent.items() if seconds >= DEAD_AFTER]
    spares = spares_of(old, seeds) if dead else {}
    for evicted in dead:
        if evicted in spares:
            staying = [member for member in decode_published(old.context) if member.node_id != evicted]
            return Step(_membership(staying, old.voters, heirs_of(old)), "evicted", spares[evicted])
    return None


def next_step(old: Membership, behind: Mapping[NodeId, float], caught_up: Collection[NodeId]) -> Step | None:
    """Return the next change of the votes. `behind` has the seconds since each member has last caught up."""
    members = decode_published(old.context)
    names = {member.node_id: member.name for member in members}
    voters, heirs = set(old.voters), heirs_of(old)
    ready = [learner for learner in old.learners if learner in caught_up]
    for heir in ready:
        if heir in heirs:
            return Step(_membership(members, voters | {heir}, heirs - {heir}), "promoted", names[heir])
    if not ready:
        return None
    # One at a time: while a vote waits for an heir, no voter yields and the cluster does not grow.
    for holder in sorted(heirs or voters):
        if behind.get(holder, 0.0) >= DEAD_AFTER:
            new = _membership(members, voters - {holder}, (heirs - {holder}) | {ready[0]})
            return Step(new, "demoted", names[holder])
    missing = 2 if len(voters) % 2 else 1
    if heirs or len(voters) + missing > VOTERS_MAX or len(ready) < missing:
        return None
    chosen = ready[:missing]
    return Step(_membership(members, voters, chosen), "chosen", ", ".join(names[each] for each in chosen))


def _membership(members: Sequence[Member], voters: Collection[NodeId], heirs: Collection[NodeId]) -> Membership:
    learners = sorted(member.node_id for member in members if member.node_id not in voters)
    return Membership(tuple(sorted(voters)), tuple(learners), encode_members(with_heirs(members, heirs)))
