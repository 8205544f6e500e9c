"""The end of a history. The faults end for a part of the members that has a majority. Soon, these members must serve
all requests and agree on the state.
"""

from typing import TYPE_CHECKING

from balancer.cluster.engine.membership import decode
from tests.simulation.cluster.laws import BrokenLawError

if TYPE_CHECKING:
    from tests.simulation.cluster.member import Member
    from tests.simulation.cluster.world import World

BOUND = 40.0
"""Seconds in which the healed members must have served every kind of request. This takes a while, because leases must
run out first, and clients also ask former members.
"""


def heal(world: World) -> None:
    """End the faults, and wait until the cluster works. Raises BrokenLawError if this takes too long."""
    world.healing = True
    for member in list(world.members.values()):
        if member.state == "down" and member.noisy:  # start it now, to know whether its disk is lost
            member.disk.heal()
            member.start()
    core = _core(world)
    world.network.mend_all()
    world.network.calm = True
    for member in world.members.values():
        if member.id not in core and member.state in ("up", "down"):
            _leave(world, member)
    for id in core:
        member = world.members[id]
        member.disk.heal()
        member.slow_until = 0.0
        if member.paused:
            member.resume(member.life)
        member.restart()
    began = dict(world.clients.done)
    until = world.timeline.now + BOUND
    while world.timeline.now < until:
        world.timeline.run(world.timeline.now + 0.25)
        if all(world.clients.done[kind] >= began[kind] + 2 for kind in began) and _of_one_mind(world, core):
            return
    served = {kind: world.clients.done[kind] - began[kind] for kind in began}
    states = [world.members[id].status for id in core if world.members[id].up]
    words = [f"{each.id}: {each.role.value} {each.term} {each.commit} {each.membership.voters}" for each in states]
    raise BrokenLawError(f"healed for {BOUND} s: {served}; {'; '.join(words)}")


def _core(world: World) -> list[int]:
    """Return the members that heal: enough for a majority in every membership that a member may use. If that is
    impossible, all members that still have their disk heal.
    """
    able = [id for id, each in world.members.items() if each.state in ("up", "down")]
    ways = _memberships(world)
    chosen: list[int] = []
    for id in world.rng.sample(able, len(able)):
        if all(len(voters.intersection(chosen)) > len(voters) // 2 for voters in ways):
            break
        chosen.append(id)
    extra = [id for id in able if id not in chosen and world.rng.random() < 0.3]
    return sorted(chosen + extra)


def _memberships(world: World) -> list[set[int]]:
    """Return the voters of each membership that a member may use: the newest one, the one before it if a disk does not
    have the newest one, and those that are not applied yet.
    """
    ways = [set(world.membership.voters)]
    known = [world.members[id] for id in world.membership.voters if world.members[id].state != "lost"]
    if any(each.durable.commit < world.membership_index for each in known):
        ways.append(set(world.membership_before.voters))
    for member in world.members.values():
        if member.up:
            newer = world.laws.changes_in_log(member, world.membership_index)
            ways += [set(decode(entry.data).voters) for entry in newer]
    return ways


def _leave(world: World, member: Member) -> None:
    """Keep a member out of the healed part: it is down, or it receives no messages, or its own messages are lost."""
    how = world.rng.choice(("down", "deaf", "mute"))
    member.left = True
    if how == "down":
        if member.up:
            member.end()
            member.disk.kill()
        return
    others = [id for id in world.members if id != member.id]
    links = {(id, member.id) for id in others} if how == "deaf" else {(member.id, id) for id in others}
    world.network.cut(frozenset(links))
    if member.state == "down":
        member.start()


def _of_one_mind(world: World, core: list[int]) -> bool:
    """Whether the healed members of the cluster run, have a leader, and have applied nearly the same entries."""
    members = [world.members[id] for id in core if id in world.membership.voters]
    if not all(each.up for each in members):
        return False
    if not any(each.leads for each in members):
        return False
    indexes = [each.status.applied for each in members]
    return max(indexes) - min(indexes) <= 20
