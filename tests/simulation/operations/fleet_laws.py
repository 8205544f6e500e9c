"""The laws of an automatic membership. They take the place of the law `members` in laws.py.

identity  a node id belongs to one disk, and never returns after a wipe
cluster   no second cluster begins, unless the history allows it
votes     at most five members vote, and one changes at a time
removal   a member leaves only with its disk, by the operator, or as an unlisted learner after a long outage
yielding  a member that keeps its disk loses its vote only after a long outage
"""

from typing import TYPE_CHECKING

from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.member.bootstrap import load_origin
from balancer.cluster.member.bootstrap_rules import decode_members
from balancer.cluster.storage.errors import EXIT_REMOVED, EXIT_SUSPECT
from tests.simulation.operations.laws import Laws, Role
from tests.simulation.operations.seams import DEAD_AFTER

if TYPE_CHECKING:
    from tests.simulation.operations.machine import Machine
    from tests.simulation.operations.world import World


class FleetLaws(Laws):
    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.cluster_id = 0
        self.may_refound = False
        self.membership = Membership()
        self.out_since: dict[str, float] = {}  # the beginning of the last long outage of each machine
        self._disks: dict[int, tuple[str, int]] = {}  # by node id: the machine, and how often it was wiped before
        self._wipes: dict[str, int] = {}
        self._retired: set[str] = set()

    def wiped(self, machine: Machine) -> None:
        self._wipes[machine.name] = self._wipes.get(machine.name, 0) + 1

    def restored(self) -> None:
        """Called before the operator founds a cluster from a backup."""
        self.founded(())
        self.cluster_id = 0
        self.membership = Membership()

    def requested(self, name: str, role: Role) -> set[Role]:
        self._retired.add(name)
        return set()

    def answered(self, name: str, roles: set[Role], answer: str) -> None:
        """The history with manual changes checks the answers."""

    def began(self, machine: Machine) -> None:
        origin, status = load_origin(machine.disk), machine.status
        if origin is None or status is None:
            return
        disk = machine.name, self._wipes.get(machine.name, 0)
        if self._disks.setdefault(origin.node_id, disk) != disk:
            self._world.broken(f"{machine.name} has lost its disk, and runs under its old identity")
        if not self.cluster_id:
            self.cluster_id = origin.cluster_id
            self._index = -1
            self.uses(0, status.membership)
        if origin.cluster_id != self.cluster_id and not self.may_refound:
            self._world.broken(f"{machine.name} has begun a second cluster")

    def uses(self, index: int, membership: Membership) -> bool:
        if index <= self._index or self.may_refound or not self.cluster_id:
            return False
        world, old = self._world, self.membership
        self._index, self.membership = index, membership
        if len(membership.voters) > 5 or (old.voters and len({*old.voters} ^ {*membership.voters}) > 1):
            world.broken(f"the voters changed from {old.voters} to {membership.voters}")
        for member in decode_members(old.context):
            name, wipes = self._disks.get(member.node_id, (member.name, -1))  # -1: it never began
            if member.node_id not in (*membership.voters, *membership.learners):
                if wipes == self._wipes.get(name, 0) and name not in self._retired:
                    self._check_eviction(name, is_voter=member.node_id in old.voters)
                world.counts["voters removed" if member.node_id in old.voters else "learners removed"] += 1
            elif member.node_id in old.voters and member.node_id in membership.learners:
                if not self._had_long_outage(name):
                    world.broken(f"{name} has lost its vote without a long outage")
                world.counts["votes yielded"] += 1
        before, members = self.roles, decode_members(membership.context)
        self.roles = {each.name: "voter" if each.node_id in membership.voters else "learner" for each in members}
        return self.roles != before

    def _had_long_outage(self, name: str) -> bool:
        return self._world.timeline.now >= self.out_since.get(name, float("inf")) + DEAD_AFTER / 2

    def _check_eviction(self, name: str, *, is_voter: bool) -> None:
        world = self._world
        is_listed = any(each.name == name and each.address in each.seeds for each in world.members)
        if is_voter or is_listed or not self._had_long_outage(name):
            world.broken(f"{name} was removed, although it has its disk")
        world.counts["learners evicted"] += 1

    def ended(self, machine: Machine, status: int) -> None:
        if status == EXIT_SUSPECT or (status == EXIT_REMOVED and machine.name not in self._retired):
            self._world.broken(f"{machine.name} stays down: {machine.last_error}")
