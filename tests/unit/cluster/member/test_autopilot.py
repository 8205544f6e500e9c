"""The leader's looks at its members, and the changes that follow from them, on a virtual clock."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.engine.status import PeerStatus, Role, Status
from balancer.cluster.member.autopilot import Autopilot
from balancer.cluster.member.autopilot_rules import DEAD_AFTER, YIELD_AFTER
from balancer.cluster.member.bootstrap_rules import decode_members, encode_members
from balancer.cluster.member.member_addresses import with_heirs
from balancer.cluster.peers.frames import Member, Place
from balancer.cluster.peers.hello import PeerIdentity
from tests.support.running.virtual_loop import run_virtually

COMMIT = 100


def cluster(voters: int, learners: int, heirs: tuple[int, ...] = ()) -> Membership:
    ids = tuple(range(1, voters + learners + 1))
    members = [Member(each, f"n{each}", f"n{each}:1", bytes([each]) * 16) for each in ids]
    return Membership(ids[:voters], ids[voters:], encode_members(with_heirs(members, heirs)))


class Leader:
    """Stands in for the engine, the links and the changes of n1. All but the `silent` keep sending frames.

    `stuck` has the indexes `match` and `written` of the members that lack entries.
    """

    identity = PeerIdentity(7, 1, bytes([1]) * 16, "n1", "n1:1")

    def __init__(self, membership: Membership, stuck: Mapping[int, tuple[int, int]]) -> None:
        self.membership = membership
        self.places: dict[int, Place] = {}
        self.seen_at: dict[str, str] = {}
        self.silent: set[int] = set()
        self._stuck = stuck
        self._frames = 0

    @property
    def members(self) -> dict[int, Member]:
        return {member.node_id: member for member in decode_members(self.membership.context)}

    def linked(self) -> tuple[int, ...]:
        return tuple(self.members)

    def received_from(self, sender: int) -> int:
        self._frames += 1
        return 0 if sender in self.silent else self._frames

    def status(self) -> Status:
        peers = tuple(self._progress(each) for each in self.members if each != 1)
        return Status(1, Role.LEADER, 1, 1, 1, COMMIT, COMMIT, COMMIT, self.membership, 0, peers)

    def _progress(self, peer: int) -> PeerStatus:
        match, written = self._stuck.get(peer, (COMMIT, COMMIT))
        return PeerStatus(peer, match, match + 1, "replicate", True, peer in self.membership.voters, written)

    async def change_as_leader(self, plan: Callable[[Membership], Membership]) -> None:
        self.membership = plan(self.membership)


def autopilot_of(leader: Any) -> Autopilot:
    return Autopilot(leader, leader, leader, ["n1:1"])


@pytest.mark.parametrize("progress", [(5, 5), (COMMIT, 5)], ids=["not received", "not written"])
@pytest.mark.parametrize("membership", [cluster(3, 1), cluster(2, 2, heirs=(3,))], ids=["voter", "heir"])
def test_a_member_that_sends_frames_but_never_catches_up_yields_its_seat(
    membership: Membership, progress: tuple[int, int]
) -> None:
    async def scenario() -> None:
        leader = Leader(membership, {3: progress})
        autopilot = autopilot_of(leader)
        await asyncio.sleep(YIELD_AFTER - 5)
        assert leader.membership == membership
        await asyncio.sleep(10)
        assert (leader.membership.voters, leader.membership.learners) == ((1, 2, 4), (3,))
        autopilot.close()

    run_virtually(scenario())


def test_an_unlisted_learner_is_evicted_if_it_is_silent_but_not_if_it_is_slow() -> None:
    async def scenario() -> None:
        leader = Leader(cluster(5, 3), {6: (5, 5)})
        leader.silent = {7, 8}
        autopilot = autopilot_of(leader)
        await asyncio.sleep(DEAD_AFTER - 5)
        assert leader.membership.learners == (6, 7, 8)
        await asyncio.sleep(10)
        assert list(leader.members) == [1, 2, 3, 4, 5, 6]
        autopilot.close()

    run_virtually(scenario())
