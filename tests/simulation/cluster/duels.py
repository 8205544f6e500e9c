"""Duels of proposers, a further fault for Paxos. Leaders replace each other quickly, while messages are lost or late.

Only then do acceptors have different values for one slot, or gaps. The other faults leave a leader enough time to
finish its work, so they would hardly test phase 1.
"""

from typing import TYPE_CHECKING

from tests.simulation.cluster.processes import Doing, Process, sleep

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World


class Duels:
    """Causes duels in two of three histories, until the world heals. A history without faults has no duels."""

    def __init__(self, world: World) -> None:
        self._world = world
        if world.rng.random() < 2 / 3 and world.dials.fault_mean < world.dials.span:
            Process(world, self._strike)

    def _strike(self, process: Process) -> Doing:
        world, rng = self._world, self._world.rng
        while not world.healing:
            yield sleep(rng.expovariate(1 / 3.0))
            world.network.disorder = rng.choice((0.05, 0.2, 0.4))
            pace = rng.choice((0.02, 0.05, 0.1))
            for _ in range(rng.randrange(3, 12)):
                if world.healing:
                    break
                self._cut_off_leaders(rng.uniform(1.5, 3.0) * pace)
                yield sleep(pace)  # the leaders propose values that reach no other member
                self._challenge()
                yield sleep(rng.expovariate(1 / pace))
            world.network.disorder = 0.0

    def _cut_off_leaders(self, seconds: float) -> None:
        world = self._world
        for leader in [each for each in world.members.values() if each.leads]:
            others = [id for id in world.members if id != leader.id]
            links = frozenset({(leader.id, id) for id in others} | {(id, leader.id) for id in others})
            world.network.cut(links)
            world.timeline.after(seconds, world.network.mend, links)

    def _challenge(self) -> None:
        """Let the members forget their leader, and let one of them campaign."""
        world = self._world
        running = [each for each in world.members.values() if each.up and not each.paused and not each.leads]
        if world.healing or not running:
            return
        for member in running:
            assert member.replica is not None
            member.happen(member.life, "forget", member.replica.node.forget_leader)
        challenger = world.rng.choice(running)
        if challenger.replica is not None:
            challenger.happen(challenger.life, "campaign", challenger.replica.node.campaign)
            world.counts["challenges"] += 1
