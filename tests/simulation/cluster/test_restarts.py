"""All members of a cluster end at once, and start again at the same moment, several times. Each time, the cluster
serves again.

In PySyncObj (issue 201), one of about twenty such restarts left a member that did not start, or members with different
data.
"""

from dataclasses import replace

import pytest

from balancer.cluster.engine.interface import EngineName
from tests.simulation.cluster.laws import BrokenLawError
from tests.simulation.cluster.member import Member
from tests.simulation.cluster.world import World
from tests.support.running.tiers import others_in_full

TIMES = 5
SECONDS = 8.0
"""The time between two restarts. It is enough for an election even if a tenth of the messages is lost."""


class Restarting(World):
    """A history without other faults, except that one start in twenty is cut short by another loss of power."""

    def __init__(self, seed: int, engine: EngineName = "raft") -> None:
        super().__init__(seed, engine=engine)
        weights = {**self.dials.weights, "wipe": 0}
        self.dials = replace(self.dials, weights=weights, fault_mean=1e9, span=SECONDS * (TIMES + 1.5))
        self._written = 0
        self.timeline.after(SECONDS, self._strike)

    def restart_later(self, member: Member) -> None:
        self.timeline.after(0.05, member.restart)

    def _strike(self) -> None:
        """End all members. Clients must have written something since the last time."""
        written, self._written = self._written, self.clients.done["write"]
        if self._written <= written:
            raise BrokenLawError(f"nothing was written in {SECONDS} s, after {self.counts['all went down']} restarts")
        if self.healing or self.counts["all went down"] == TIMES:
            return
        self.counts["all went down"] += 1
        how = self.rng.choice((Member.crash, Member.crash, Member.kill, Member.stop))
        for member in [each for each in self.members.values() if each.up]:
            how(member)
        self.timeline.after(SECONDS, self._strike)


@pytest.mark.parametrize("seed", others_in_full(range(6), 2))
def test_bug_21_a_whole_cluster_that_goes_down_serves_again(seed: int) -> None:
    """No acknowledged write may be lost, and all members must agree. `laws`, `calm` and `World` check this."""
    counts = Restarting(seed).run()
    assert counts["all went down"] == TIMES


@pytest.mark.ci
@pytest.mark.parametrize("seed", others_in_full(range(3)))
def test_a_whole_cluster_with_paxos_that_goes_down_serves_again(seed: int) -> None:
    assert Restarting(seed, "paxos").run()["all went down"] == TIMES


def test_the_simulation_finds_members_that_never_return(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Restarting, "restart_later", lambda world, member: None)
    with pytest.raises(BrokenLawError, match=r"nothing was written in 8\.0 s, after 1 restarts"):
        Restarting(0).run()
