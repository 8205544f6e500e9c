"""The rules by which the leader changes an automatic membership. No I/O; autopilot.py carries them out.

A *seat* is a vote, or the claim to one. A learner with such a claim is an *heir*. The engines change one voter at a
time, so a vote moves in two steps: the old voter loses it and names the heir, and then the heir is promoted. The other
order would raise the majority while a voter is dead. The claim is in the log, so a new leader finishes the move.

The only voter cannot lose its vote first. When it stops, its successor is promoted and *shares* the seat. The one of
the two that leads afterwards keeps it.

A *spare* is a learner without a seat whose address is not listed. Spares come and go as a fleet scales, so a dead one
is no problem, and is evicted. If it returns, it joins again as a new member (removal.py).

Invariants:

- No step lowers the number of seats, or raises it to an even number or above VOTERS_MAX.
- A step changes at most one voter, and only a learner that has caught up gets a vote.
- A member leaves only when an empty member has answered at its address, when it is silent and its disk has answered
  at another address (move_rules.py), when it is a spare that is dead, or when it is a silent learner without a seat
  to whose address another member has moved.

Each step is an ordinary entry of the log. So it needs a majority, and cannot lose a confirmed write.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Literal, NamedTuple

from msgspec.structs import replace

from balancer.cluster.engine.log_entry import Membership, NodeId
from balancer.cluster.engine.quorum import VOTERS_MAX
from balancer.cluster.member.bootstrap_rules import encode_members
from balancer.cluster.member.member_addresses import decode_published, published, with_heirs
from balancer.cluster.peers.frames import Member, Place

MEMBERS_MAX = 64
"""All members connect to each other, and a member accepts this many links."""
DEAD_AFTER = 600.0
"""A spare that is silent for this many seconds is evicted. A reboot is shorter."""
YIELD_AFTER = 20.0
"""A member that has not caught up for this many seconds yields its seat to a successor. An upgrade is shorter."""
HURRIED_AFTER = 2.0
"""This takes the place of YIELD_AFTER while a voter stops, because the others may then be no majority."""
MOVED_AFTER = 10.0
"""A member that is silent for this many seconds loses its place to its own disk at another address."""


class Step(NamedTuple):
    """`name` is the member to which `action` happens."""

    membership: Membership
    action: Literal["added", "replaced", "moved", "evicted", "chosen", "promoted", "demoted"]
    name: str


def heirs_of(membership: Membership) -> set[NodeId]:
    named = {each.node_id for each in decode_published(membership.context) if each.is_heir}
    return named.intersection(membership.learners)


def shares_seat(membership: Membership) -> set[NodeId]:
    """Return the two voters that share one seat, if there are such."""
    is_shared = any(each.shares_seat for each in decode_published(membership.context))
    return set(membership.voters) if is_shared and len(membership.voters) == 2 else set()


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


def obstacle(members: Sequence[Member], name: str, replaces: NodeId) -> str:
    """Return why a new member cannot join `members`, or ""."""
    staying = [member for member in members if member.node_id != replaces]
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


def admission(old: Membership, newcomer: Member, replaces: NodeId, silent_former: NodeId = 0) -> Step | None:
    """Add an empty member as a learner. It inherits the seat of the member that had its address, or else its disk.

    `replaces` is the `occupant` of that address from before the newcomer answered there. If the occupant has changed
    since then, the answer may be older than the occupant, and proves nothing about it. `silent_former` is the member
    whose disk the newcomer has, if that member has been silent for MOVED_AFTER.
    """
    members = decode_published(old.context)
    is_known = any(member.uuid == newcomer.uuid for member in members)
    if is_known or occupant(members, newcomer.address) != replaces:
        return None
    leaving = next((member for member in members if member.node_id == (replaces or silent_former)), None)
    gone = 0 if leaving is None else leaving.node_id
    if obstacle(members, newcomer.name, gone) or old.voters == (gone,):
        return None
    heirs = heirs_of(old)
    if gone in heirs or gone in old.voters:
        heirs.add(newcomer.node_id)
    action: Literal["added", "replaced", "moved"] = "replaced" if replaces else "added"
    if leaving is not None and not replaces:
        action = "moved"
        newcomer = replace(published(newcomer), former=leaving.uuid)
    staying = [member for member in members if member.node_id != gone]
    return Step(_membership([*staying, newcomer], set(old.voters) - {gone}, heirs), action, newcomer.name)


def relocation(old: Membership, places: Mapping[NodeId, Place]) -> Step | None:
    """Record the confirmed moves that the log lacks. They change no vote."""
    members = list(decode_published(old.context))
    names = []
    for number, member in enumerate(members):
        place = places.get(member.node_id)
        if place is not None and place.moves > member.moves:
            members[number] = replace(member, name=place.name, address=place.address, moves=place.moves)
            names.append(place.name)
    return Step(_membership(members, old.voters, heirs_of(old)), "moved", ", ".join(names)) if names else None


def eviction(old: Membership, seeds: Collection[str], silent: Mapping[NodeId, float]) -> Step | None:
    """Remove a dead spare, or a silent learner without a seat to whose address another member has moved.

    `silent` has the seconds since each member has last sent a frame.
    """
    if max(silent.values(), default=0.0) < MOVED_AFTER:
        return None
    members, spares, heirs = decode_published(old.context), spares_of(old, seeds), heirs_of(old)
    for member in members:
        seconds = silent.get(member.node_id, 0.0)
        if member.node_id not in old.learners or member.node_id in heirs or seconds < MOVED_AFTER:
            continue
        staying = [other for other in members if other is not member]
        is_displaced = any(other.moves and other.address == member.address for other in staying)
        if is_displaced or (member.node_id in spares and seconds >= DEAD_AFTER):
            return Step(_membership(staying, old.voters, heirs), "evicted", member.name)
    return None


def next_step(
    old: Membership,
    behind: Mapping[NodeId, float],
    caught_up: Collection[NodeId],
    stopping: Collection[NodeId] = (),
    leader: NodeId = 0,
) -> Step | None:
    """Return the next change of the votes. It never takes the vote of the `leader`.

    `behind` has the seconds since each member has last caught up. `caught_up` begins with the steadiest member.
    """
    members = decode_published(old.context)
    names = {member.node_id: member.name for member in members}
    voters, heirs = set(old.voters), heirs_of(old)
    for heir in caught_up:
        if heir in heirs:
            return Step(_membership(members, voters | {heir}, heirs - {heir}), "promoted", names[heir])
    if leader in shares_seat(old):
        if leader in stopping and not voters.issubset(stopping):
            return None  # it transfers its leadership first
        (other,) = voters - {leader}
        return Step(_membership(members, {leader}, heirs), "demoted", names[other])
    ready = [each for each in caught_up if each in old.learners and each not in stopping]
    if not ready:
        return None
    # One at a time: while a vote waits for an heir, no voter yields and the cluster does not grow.
    holders = sorted((heirs or voters) - {leader})
    patience = YIELD_AFTER if voters.isdisjoint(stopping) else HURRIED_AFTER
    failed = [each for each in holders if behind.get(each, 0.0) >= patience]
    for holder in (*failed, *(each for each in holders if each in stopping)):
        new = _membership(members, voters - {holder}, (heirs - {holder}) | {ready[0]})
        return Step(new, "demoted", names[holder])
    if voters == {leader} and leader in stopping and not heirs:
        return Step(_membership(members, {leader, ready[0]}, (), is_shared=True), "promoted", names[ready[0]])
    missing = 2 if len(voters) % 2 else 1
    if heirs or len(voters) + missing > VOTERS_MAX or len(ready) < missing:
        return None
    chosen = ready[:missing]
    return Step(_membership(members, voters, chosen), "chosen", ", ".join(names[each] for each in chosen))


def should_wait(membership: Membership, member: NodeId, present: Collection[NodeId]) -> bool:
    """Whether a vote can still move if `member` delays its stop. `present` are the members that run and do not stop."""
    heirs = heirs_of(membership)
    if member in shares_seat(membership) or not heirs.isdisjoint(present):
        return True
    return member in (*membership.voters, *heirs) and any(each in present for each in membership.learners)


def _membership(
    members: Sequence[Member], voters: Collection[NodeId], heirs: Collection[NodeId], *, is_shared: bool = False
) -> Membership:
    """A seat stays shared as long as there are two voters."""
    marked = [
        replace(each, shares_seat=(is_shared or each.shares_seat) and len(voters) == 2 and each.node_id in voters)
        for each in with_heirs(members, heirs)
    ]
    learners = sorted(member.node_id for member in members if member.node_id not in voters)
    return Membership(tuple(sorted(voters)), tuple(learners), encode_members(marked))
