"""Changes of the membership with three members in memory. The leader makes one change at a time."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from random import Random
from typing import cast
from unittest.mock import AsyncMock, patch

import pytest

from balancer.cluster.engine.log_entry import Membership, NodeId
from balancer.cluster.member import membership_changes
from balancer.cluster.member.bootstrap_rules import encode_members
from balancer.cluster.member.driver import Driver
from balancer.cluster.member.member_addresses import decode_published
from balancer.cluster.member.membership_changes import MembershipChanges
from balancer.cluster.peers.connection import End, Ending, PeerError
from balancer.cluster.peers.frames import Answer, Ask, Change, ChangeReply, Frame, Member
from balancer.cluster.store.errors import Code, CoordinationError
from tests.unit.cluster.member.trio import Trio

pytestmark = pytest.mark.both_engines

DEADLINE = 20.0
IDS = (1, 2, 3)


def address(id: NodeId) -> str:
    return f"10.0.0.{id}:7001"


def url(id: NodeId) -> str:
    return f"http://10.0.0.{id}:2379"


class Undriven:
    """Replaces a driver. The test decides what happens. Removed members get no messages."""

    def __init__(self, trio: Trio, id: NodeId) -> None:
        self.trio = trio
        self.id = id
        self.replica = trio[id].replica

    def poke(self) -> None:
        return

    def transfer_leadership(self, to: NodeId) -> None:
        self.replica.node.transfer_leadership(to)

    def send(self, to: NodeId, frame: Frame) -> None:
        membership = self.trio[self.id].node.status().membership
        if to in (*membership.voters, *membership.learners):
            self.trio.in_flight.append((self.id, to, frame))


class Three:
    """Three members and their changes. Member 1 leads."""

    def __init__(self) -> None:
        self.trio = Trio()
        self.heard: Counter[tuple[NodeId, NodeId]] = Counter()  # the number of frames, by receiver and sender
        self.changes = {id: self._changes(id) for id in IDS}
        self.trio.elect(1)
        members = [Member(id, f"n{id}", address(id), bytes([id]) * 16) for id in IDS]
        self.trio[1].node.propose_membership(Membership(IDS, (), encode_members(members)))
        self.trio.pass_time(1.0)

    def _changes(self, id: NodeId) -> MembershipChanges:
        replica = self.trio[id].replica
        driver = Undriven(self.trio, id)
        me = Ask(f"n{id}", bytes([id]) * 16)
        changes = MembershipChanges(
            cast("Driver", driver), 5, me, self._ask, lambda sender: self.heard[id, sender], rng=Random(id)
        )
        receive = replica.receive

        def received(sender: NodeId, frame: Frame, now: float) -> None:
            self.heard[id, sender] += 1
            if isinstance(frame, Change | ChangeReply):
                changes.received(sender, frame)
            else:
                receive(sender, frame, now)

        replica.receive = received  # type: ignore[method-assign]
        self.trio[id].send = driver.send  # type: ignore[method-assign]
        return changes

    async def _ask(self, at: str, _: Ask) -> Answer:
        for id in IDS:
            if at == address(id) and id not in self.trio.cut:
                known = decode_published(self.trio[id].node.status().membership.context)
                return Answer(f"n{id}", bytes([id]) * 16, 5, True, tuple(known))
        raise PeerError(Ending(End.LOST, "nobody there"))

    async def turns(self) -> None:
        """Let all tasks run and all messages arrive, but let no time pass."""
        for _ in range(20):
            self.trio.settle()
            await asyncio.sleep(0)

    async def had[T](self, work: Awaitable[T], *, seconds: float = 0.0) -> T:
        """Return the result of `work`, which may need this many seconds of the members' clocks."""
        task = asyncio.ensure_future(work)
        for left in reversed(range(round(seconds * 10) + 1)):
            await self.turns()
            for _ in range(0 if left else 50):  # some tasks wait by the clock of this process
                if not task.done():
                    await asyncio.sleep(0.002)
                    await self.turns()
            if task.done():
                break
            if left:
                self.trio.pass_time(0.1)
        if not task.done():
            task.cancel()
            raise AssertionError("there is no answer")
        return task.result()

    def clients(self) -> list[list[str]]:
        """Return for each member the addresses that it knows."""
        contexts = [self.trio[id].node.status().membership.context for id in IDS]
        return [[member.client for member in decode_published(context)] for context in contexts]

    def leaders(self) -> list[NodeId]:
        return [id for id in IDS if self.trio[id].replica.leads]

    def voters(self, id: NodeId) -> tuple[NodeId, ...]:
        return self.trio[id].node.status().membership.voters


def run(scenario: Callable[[Three], Awaitable[None]]) -> None:
    async def bounded() -> None:
        three = Three()
        with (
            patch.object(membership_changes, "monotonic", lambda: three.trio.now),
            patch.multiple(
                membership_changes, POLL=0.0, ASK_AGAIN=0.001, PUBLISH_AGAIN=0.0, LOOK=0.0, PUBLISH_TIMEOUT=0.01
            ),
        ):
            async with asyncio.timeout(DEADLINE):
                try:
                    await scenario(three)
                finally:
                    for changes in three.changes.values():
                        changes.close()

    asyncio.run(bounded())


# ---- the addresses for clients


async def published(three: Three, wanted: list[str]) -> None:
    for _ in range(50):
        await three.turns()
        if three.clients() == [wanted] * 3:
            return
        three.trio.pass_time(0.1)
    raise AssertionError(three.clients())


def test_every_member_knows_the_published_addresses() -> None:
    async def scenario(three: Three) -> None:
        assert three.clients() == [["", "", ""]] * 3
        for id in IDS:
            three.changes[id].publish(id, url(id))
        await published(three, [url(id) for id in IDS])
        assert [three.voters(id) for id in IDS] == [IDS] * 3

    run(scenario)


def test_a_member_whose_address_changed_publishes_the_new_address() -> None:
    async def scenario(three: Three) -> None:
        three.changes[2].publish(2, url(2))
        await published(three, ["", url(2), ""])
        three.changes[2].close()
        three.changes[2].publish(2, "http://10.0.0.2:9999")
        await published(three, ["", "http://10.0.0.2:9999", ""])

    run(scenario)


def test_a_published_address_is_not_written_again_and_again() -> None:
    async def scenario(three: Three) -> None:
        for id in IDS:
            three.changes[id].publish(id, url(id))
        await published(three, [url(id) for id in IDS])
        written = three.trio[1].node.status().last_index
        for _ in range(20):
            await three.turns()
            three.trio.pass_time(0.1)
        assert three.trio[1].node.status().last_index == written

    run(scenario)


def test_an_address_is_published_once_there_is_a_leader() -> None:
    async def scenario(three: Three) -> None:
        three.trio.cut.add(1)
        three.trio.pass_time(1.0)
        three.changes[2].publish(2, url(2))
        for _ in range(60):
            await three.turns()
            three.trio.pass_time(0.1)
        three.trio.cut.clear()
        await published(three, ["", url(2), ""])

    run(scenario)


def test_a_member_can_publish_only_its_own_address() -> None:
    async def scenario(three: Three) -> None:
        with pytest.raises(CoordinationError, match="only its own address"):
            await three.had(three.changes[2].change("publish", member=3, address=url(3)), seconds=3)
        assert three.clients() == [["", "", ""]] * 3

    run(scenario)


def test_simultaneous_membership_changes_are_made_one_after_the_other() -> None:
    async def scenario(three: Three) -> None:
        asked = [three.changes[id].change("publish", member=id, address=url(id)) for id in IDS]
        await three.had(asyncio.gather(*asked), seconds=3)
        three.trio.pass_time(0.5)
        assert three.clients() == [[url(id) for id in IDS]] * 3

    run(scenario)


# ---- removals


@pytest.mark.parametrize("at", IDS)
def test_a_removed_leader_first_transfers_its_leadership(at: NodeId) -> None:
    """The request can go to any member. No time passes."""

    async def scenario(three: Three) -> None:
        term = three.trio[1].node.status().term
        await three.had(three.changes[at].change("remove", member=1))
        await three.turns()
        (leader,) = three.leaders()
        assert leader in (2, 3)
        assert [three.voters(id) for id in (2, 3)] == [(2, 3)] * 2
        assert [three.trio[id].node.status().leader for id in (2, 3)] == [leader] * 2
        assert three.trio[leader].node.status().term == term + 1
        assert not isinstance(three.trio.put(leader, "a")[0], CoordinationError)

    run(scenario)


@pytest.mark.parametrize("at", IDS)
def test_a_follower_is_removed_and_the_leader_stays(at: NodeId) -> None:
    async def scenario(three: Three) -> None:
        await three.had(three.changes[at].change("remove", member=3), seconds=1)
        assert three.leaders() == [1]
        assert three.voters(1) == (1, 2)

    run(scenario)


def test_a_removal_whose_entry_was_replaced_is_made_again() -> None:
    async def scenario(three: Three) -> None:
        trio = three.trio
        propose = trio[1].node.propose_membership

        def cut_off(new: Membership) -> object:
            trio.cut.add(1)
            return propose(new)

        with patch.object(type(trio[1].node), "propose_membership", lambda _, new: cut_off(new)):
            removing = asyncio.ensure_future(three.changes[1].change("remove", member=3))
            while not trio.cut:
                await three.turns()
        trio.settle()
        trio.elect(2)
        trio.put(2, "a")
        trio.cut.clear()
        await three.had(removing, seconds=5)
        assert three.voters(2) == (1, 2)

    run(scenario)


def test_a_removal_is_refused_if_a_remaining_voter_answers_but_cannot_write() -> None:
    async def scenario(three: Three) -> None:
        three.trio[3].held = True
        with pytest.raises(CoordinationError, match="etcdserver: unhealthy cluster"):
            await three.had(three.changes[1].change("remove", member=2), seconds=5)

    run(scenario)


def test_a_leader_without_a_successor_can_still_be_removed() -> None:
    async def scenario(three: Three) -> None:
        three.trio[2].held = three.trio[3].held = True  # their logs do not grow, so neither can take the leadership
        three.trio.put(1, "a")
        three.changes[1]._check_majority = AsyncMock()  # as if their disks had stopped just after this check
        removing = asyncio.ensure_future(three.changes[1].change("remove", member=1))
        for _ in range(25):
            await three.turns()
            three.trio.pass_time(0.1)
        assert not removing.done()
        three.trio[2].held = three.trio[3].held = False
        await three.had(removing, seconds=5)
        for _ in range(40):
            three.trio.pass_time(0.1)
            await three.turns()
        (leader,) = three.leaders()
        assert leader in (2, 3)
        assert three.voters(leader) == (2, 3)

    run(scenario)


@pytest.mark.parametrize("at", [1, 2])
@pytest.mark.parametrize("member", [1, 2])
def test_a_removal_is_refused_if_half_of_the_remaining_voters_are_dead(at: NodeId, member: NodeId) -> None:
    """This is also true shortly after the death, while the core still regards the member as active."""

    async def scenario(three: Three) -> None:
        three.trio.cut.add(3)
        with pytest.raises(CoordinationError, match="etcdserver: unhealthy cluster") as caught:
            await three.had(three.changes[at].change("remove", member=member), seconds=5)
        assert caught.value.code is Code.UNAVAILABLE
        assert three.leaders() == [1]
        await three.had(three.changes[at].change("remove", member=3), seconds=1)
        assert three.voters(1) == three.voters(2) == (1, 2)

    run(scenario)


def test_one_of_two_voters_is_removed_only_when_the_other_one_leads() -> None:
    async def scenario(three: Three) -> None:
        await three.had(three.changes[1].change("remove", member=3), seconds=1)
        three.changes[1]._another_leads = AsyncMock(return_value=False)
        with pytest.raises(CoordinationError, match="etcdserver: unhealthy cluster"):
            await three.had(three.changes[1].change("remove", member=1), seconds=1)
        assert three.voters(1) == (1, 2)

    run(scenario)


def test_the_only_voter_cannot_be_removed() -> None:
    async def scenario(three: Three) -> None:
        for id in (3, 2):
            await three.had(three.changes[1].change("remove", member=id), seconds=1)
        with pytest.raises(CoordinationError, match="a cluster needs a voter"):
            await three.had(three.changes[1].change("remove", member=1), seconds=1)
        assert three.leaders() == [1]

    run(scenario)


# ---- transfers of the leadership, and refusals


@pytest.mark.parametrize("at", IDS)
@pytest.mark.parametrize("to", IDS)
def test_leadership_moves_to_the_requested_member(at: NodeId, to: NodeId) -> None:
    async def scenario(three: Three) -> None:
        await three.had(three.changes[at].change("transfer", member=to))
        assert three.leaders() == [to]

    run(scenario)


def test_a_failed_transfer_keeps_the_leader_and_reports_an_error() -> None:
    async def scenario(three: Three) -> None:
        three.trio.cut.add(3)
        with pytest.raises(CoordinationError, match="took too long") as caught:
            await three.had(three.changes[1].change("transfer", member=3), seconds=5)
        assert caught.value.code is Code.FAILED_PRECONDITION
        assert three.leaders() == [1]

    run(scenario)


@pytest.mark.parametrize("at", IDS)
@pytest.mark.parametrize("kind", ["remove", "promote"])
def test_every_member_reports_an_unknown_member_as_not_found(at: NodeId, kind: str) -> None:
    async def scenario(three: Three) -> None:
        with pytest.raises(CoordinationError, match="member not found") as caught:
            await three.had(three.changes[at].change(kind, member=9), seconds=1)  # type: ignore[arg-type]
        assert caught.value.code is Code.NOT_FOUND

    run(scenario)


@pytest.mark.parametrize("at", [1, 2])
def test_an_unknown_outcome_is_not_reported_as_a_refusal(at: NodeId) -> None:
    async def scenario(three: Three) -> None:
        three.changes[1]._check_majority = AsyncMock()  # as if the trouble had begun just after this check
        three.trio[2].held = three.trio[3].held = True  # no entry can be committed now
        with pytest.raises(CoordinationError, match="timed out") as caught:
            await three.had(three.changes[at].change("remove", member=3), seconds=20)
        assert caught.value.code is Code.UNAVAILABLE

    run(scenario)


def test_without_a_leader_the_membership_cannot_change() -> None:
    async def scenario(three: Three) -> None:
        three.trio.cut |= {1, 3}
        three.trio.pass_time(5.0)
        with pytest.raises(CoordinationError, match="no leader"):
            await three.had(three.changes[2].change("remove", member=3))

    run(scenario)


def test_a_new_leader_delays_membership_changes_until_its_first_commit() -> None:
    async def scenario(three: Three) -> None:
        trio = three.trio
        for member in trio.members.values():
            member.node.forget_leader()
        trio[2].node.campaign()
        while not trio[2].replica.leads:
            for member in trio.members.values():
                while member.work():
                    pass
            if trio.in_flight and not trio[2].replica.leads:
                sender, to, frame = trio.in_flight.popleft()
                trio[to].replica.receive(sender, frame, trio.now)
        trio[1].held = trio[3].held = True
        removing = asyncio.ensure_future(three.changes[2].change("remove", member=3))
        await three.turns()
        assert not removing.done()
        trio[1].held = trio[3].held = False
        await three.had(removing, seconds=1)
        assert three.voters(2) == (1, 2)

    run(scenario)


def test_a_refused_new_member_is_not_reported_as_unreachable() -> None:
    async def refuse(at: str, _: Ask) -> Answer:
        raise PeerError(Ending(End.REFUSED, "n4 runs an older release"))

    async def scenario(three: Three) -> None:
        with patch.object(three.changes[1], "_ask", refuse), pytest.raises(CoordinationError) as refused:
            await three.had(three.changes[1].change("add", address=address(4)), seconds=3)
        assert (refused.value.code, refused.value.message) == (Code.FAILED_PRECONDITION, "n4 runs an older release")

    run(scenario)
