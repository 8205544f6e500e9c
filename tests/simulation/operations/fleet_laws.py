"""The laws of an automatic membership. They take the place of the law `members` in laws.py.

identity  a node id belongs to one disk, never to its copy, and never returns after a wipe
cluster   no second cluster begins, unless the history allows it
votes     at most five members vote, and one changes at a time
removal   a member leaves only with its disk, by the operator, as an unlisted learner after a long outage, or when its
          disk has turned up at another address
yielding  a member that keeps its disk loses its vote only after a long outage, or around a graceful stop
"""

from typing import TYPE_CHECKING

from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.member.autopilot_rules import MOVED_AFTER
from balancer.cluster.member.bootstrap import load_origin
from balancer.cluster.member.bootstrap_rules import decode_members
from balancer.cluster.storage.errors import EXIT_REMOVED, EXIT_SUSPECT
from tests.simulation.operations.laws import Laws, Role

if TYPE_CHECKING:
    from tests.simulation.operations.machine import Machine
    from tests.simulation.operations.world import World


class FleetLaws(Laws):
    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.cluster_id = 0
        self.may_refound = False
        self.membership = Membership()
        self.out_since: dict[Machine, float] = {}  # the beginning of the last long outage of each machine
        self.displaced: set[Machine] = set()  # their disks have turned up at other addresses
        self.left_behind: Machine | None = None  # a copy that starts under the identity of a member that has moved
        self.is_stopping = False  # whether the operator stops machines gracefully now
        self._disks: dict[int, tuple[Machine, int]] = {}  # by node id: the machine, and how often it was wiped before
        self._wipes: dict[Machine, int] = {}
        self._retired: set[str] = set()

    def wiped(self, machine: Machine) -> None:
        self._wipes[machine] = self._wipes.get(machine, 0) + 1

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
        if machine is self.left_behind:
            if origin.node_id in self._disks:
                return
            self.left_behind = None
        disk = machine, self._wipes.get(machine, 0)
        if self._disks.setdefault(origin.node_id, disk) != disk:
            self._world.broken(f"{machine.name} runs under the identity of another disk")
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
            machine, wipes = self._disks.get(member.node_id, (None, -1))  # None: it never began
            if member.node_id not in (*membership.voters, *membership.learners):
                if machine in self.displaced:
                    world.counts["members superseded"] += 1
                elif machine and wipes == self._wipes.get(machine, 0) and machine.name not in self._retired:
                    self._check_eviction(machine, is_voter=member.node_id in old.voters)
                world.counts["voters removed" if member.node_id in old.voters else "learners removed"] += 1
            elif member.node_id in old.voters and member.node_id in membership.learners:
                if machine and not self.is_stopping and not self._had_long_outage(machine):
                    world.broken(f"{machine.name} has lost its vote without a long outage")
                world.counts["votes passed on" if self.is_stopping else "votes yielded"] += 1
        before, members = self.roles, decode_members(membership.context)
        self.roles = {each.name: "voter" if each.node_id in membership.voters else "learner" for each in members}
        return self.roles != before

    def _had_long_outage(self, machine: Machine) -> bool:
        return self._world.timeline.now >= self.out_since.get(machine, float("inf")) + MOVED_AFTER

    def _check_eviction(self, machine: Machine, *, is_voter: bool) -> None:
        world = self._world
        if is_voter or machine.address in machine.seeds or not self._had_long_outage(machine):
            world.broken(f"{machine.name} was removed, although it has its disk")
        world.counts["learners evicted"] += 1

    def ended(self, machine: Machine, status: int) -> None:
        if status == EXIT_SUSPECT or (status == EXIT_REMOVED and machine.name not in self._retired):
            self._world.broken(f"{machine.name} stays down: {machine.last_error}")
