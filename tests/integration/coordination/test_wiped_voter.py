"""A voter that lost its data directory is kept out, whichever other members it reaches. These are real processes.

Such a member must never vote, and must never found a second cluster with other empty members. It must print commands
that help the operator, and these commands must work. balancer/cluster/member/bootstrap_rules.py explains the rules.
"""

import asyncio
import enum
import os
import re
import shutil
import sys
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from time import monotonic
from types import TracebackType
from typing import Self

import msgspec
import pytest

from balancer.cluster.member.bootstrap import load_origin
from balancer.cluster.member.bootstrap_rules import node_id_of
from balancer.cluster.peers.connection import PeerError
from balancer.cluster.peers.frames import Answer, Ask, Member
from balancer.cluster.peers.hello import PeerIdentity
from balancer.cluster.peers.peers import Peers, Security
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.errors import EXIT_SUSPECT
from tests.integration.coordination.real_members import PATIENCE, SECRET, RealMember, RealMembers, running_members
from tests.integration.coordination.real_network import links_of
from tests.support.cluster.admin_token import as_operator
from tests.support.cluster.engines import chosen_engine
from tests.support.running.tiers import sampled

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="cuts networks as Linux has them"),
    pytest.mark.timeout(400),
]

WATCHED = 1.5
"""For this many seconds, the test checks that a wiped member does nothing. Several election timeouts are shorter."""


class State(enum.Enum):
    """The state of another member when the wiped member starts."""

    UP = "up"
    STOPPED = "stopped"
    CUT = "cut off"
    DEAD = "dead"
    WIPED = "wiped"


def case(role: str, *states: State, rejoins: bool = False, tier: str = "") -> object:
    name = f"{role}, the others {' and '.join(state.value for state in states)}"
    marks = getattr(pytest.mark, tier) if tier else ()
    return pytest.param(role, states, rejoins, id=f"{name}, full" if tier == "full" else name, marks=marks)


SMALL = [
    case("leader", State.UP, State.UP, rejoins=True, tier="ci"),
    case("follower", State.CUT, State.STOPPED, tier="ci"),
]
# The case in which all members are wiped is missing: no member remembers the cluster, so this is a first start.
FULL = [
    case(role, *states, rejoins=True, tier="full")
    for role in ("leader", "follower")
    for states in product(State, repeat=2)
    if states != (State.WIPED, State.WIPED)
]


@pytest.mark.parametrize(("role", "states", "rejoins"), [*SMALL, *sampled(FULL, 7)])
def test_a_voter_that_lost_its_data_cannot_return_under_its_old_identity(
    role: str, states: tuple[State, State], rejoins: bool, tmp_path: Path
) -> None:
    asyncio.run(scenario(role, states, tmp_path, rejoins=rejoins))


async def scenario(role: str, states: tuple[State, State], folder: Path, *, rejoins: bool) -> None:
    async with running_members(folder) as members:
        try:
            await members.serve()
            await Case(members, await victim_of(members, role), states).play(rejoins=rejoins)
        except BaseException:
            for member in members.values():
                print(f"---- {member.name}, ended with {member.codes}\n{member.tail(40)}")
            raise


async def victim_of(members: RealMembers, role: str) -> RealMember:
    leader = await members.leader()
    assert leader is not None
    return members[leader if role == "leader" else next(name for name in members if name != leader)]


class Case:
    """One wiped voter, and other members in different states. `wiped` has all empty members, including this voter."""

    def __init__(self, members: RealMembers, victim: RealMember, states: Sequence[State]) -> None:
        others = [member for member in members.values() if member is not victim]
        self.members = members
        self.victim = victim
        self.states = dict(zip(others, states, strict=True))
        self.wiped = [victim, *(each for each, state in self.states.items() if state is State.WIPED)]
        self.remember = [each for each in others if each not in self.wiped]
        self.reachable = [each for each, state in self.states.items() if state is State.UP]

    async def play(self, *, rejoins: bool) -> None:
        before = {name: await asked(member) for name, member in self.members.items()}
        assert await self.victim.put("kept", PATIENCE, size=3)
        for member in self.wiped:
            await wipe(member)
        await self.hide()
        for member in self.wiped:
            await member.start()
        if not self.reachable:
            await asked(self.victim)
        async with Candidate(self.victim, before[self.victim.name], before[self.remember[0].name]) as candidate:
            await self.watch(before)
            assert not candidate.ever_up
            if not self.reachable:  # otherwise the victim has ended, perhaps before it refused the candidate
                assert candidate.refused
        await self.show()
        for member in self.wiped:
            await refused(member, self.remember)
        await self.judge(before)
        if rejoins and len(self.remember) == 2:
            await self.rejoin(before)
        assert self.members.problems == []

    async def hide(self) -> None:
        for member, state in self.states.items():
            if state is State.STOPPED:
                member.stop()
            elif state is State.DEAD:
                await member.kill()
            elif state is State.CUT:
                await self.members.network.cut(links_of(member.name, self.members, hears=False, is_heard=False))

    async def show(self) -> None:
        for member, state in self.states.items():
            if state is State.STOPPED:
                member.go_on()
            elif state is State.DEAD:
                await member.start()
            elif state is State.CUT:
                await self.members.network.mend(links_of(member.name, self.members, hears=False, is_heard=False))

    async def watch(self, before: dict[str, Answer]) -> None:
        """Check for a while that the wiped members do not vote, help to form a majority, or found a cluster."""
        for member in self.wiped if self.reachable else ():
            await refused(member, self.reachable)
        until = monotonic() + WATCHED
        while monotonic() < until:
            for member in self.wiped:
                await self.is_nobody(member)
            for member in self.reachable:
                put = await member.put("meanwhile", 0.5)
                assert put is None or len(self.reachable) == 2, "a wiped member helped to make a majority"
                answer = await asked(member)
                assert answer.cluster_id == before[member.name].cluster_id
            await asyncio.sleep(0.05)
        if not self.reachable:
            await says_what_it_waits_for(self.victim, self.remember)

    async def is_nobody(self, member: RealMember) -> None:
        """Check that a member belongs to no cluster, and has no data on its disk with which it could vote."""
        if not self.reachable:
            answer = await asked(member)
            assert (answer.cluster_id, answer.begun) == (0, False)
        assert member.runs == (not self.reachable)
        has_nothing(member)

    async def judge(self, before: dict[str, Answer]) -> None:
        """Check that the members with data still form the same cluster, which accepts writes only with a majority."""
        if len(self.remember) < 2:
            assert await self.remember[0].put("too few", 1.5) is None
        for member in self.remember:
            if len(self.remember) == 2:
                await member.serves()
            answer = await asked(member)
            assert answer.cluster_id == before[member.name].cluster_id
            assert answer.members == before[member.name].members
            assert answer.begun

    async def rejoin(self, before: dict[str, Answer]) -> None:
        """Run the commands that the wiped member printed, in the same order."""
        told = next(line for line in reversed(self.victim.said) if "must not vote again" in line)
        steps = told.partition("Otherwise,")[2].partition("If the others have no majority")[0]
        remove, join, add, promote = re.findall(r"`([^`]+)`", steps)
        assert (remove.split()[:4], add.split()[:4]) == (
            ["balancer", "cluster", "members", "remove"],
            ["balancer", "cluster", "members", "add"],
        )
        assert join == "join: true"
        await command(remove, self.remember)
        await wipe(self.victim)
        self.victim.orders = msgspec.structs.replace(self.victim.orders, join=True)
        await self.victim.start()
        await command(add, self.remember)
        await command(promote, self.remember)
        await self.members.serve()
        after = await asked(self.victim)
        assert after.cluster_id == before[self.victim.name].cluster_id
        assert after.uuid != before[self.victim.name].uuid
        assert await self.members[self.victim.name].value("kept") == b"---"


async def wipe(member: RealMember) -> None:
    """Kill a member, and delete its data directory."""
    await member.kill()
    shutil.rmtree(member.data)
    member.may_fail = lambda code: code == EXIT_SUSPECT


async def refused(member: RealMember, others: Sequence[RealMember]) -> None:
    """Check that a member has refused to start, and has logged the reason and the remedy."""
    until = monotonic() + PATIENCE
    while member.runs:
        assert monotonic() < until, f"{member.name} runs, though it can reach {[each.name for each in others]}"
        await asyncio.sleep(0.05)
    assert member.codes[-1] == EXIT_SUSPECT
    told = next(line for line in reversed(member.said) if "member.failed" in line)
    assert f"{member.name} no longer knows how it voted, and must not vote again" in told
    assert any(f"{each.name} belongs to cluster" in told for each in others)
    has_nothing(member)


async def says_what_it_waits_for(member: RealMember, others: Sequence[RealMember]) -> None:
    """Wait until a member has logged for which other members it waits."""
    until = monotonic() + PATIENCE
    while not any("member.start_delayed" in line and others[0].name in line for line in member.said):
        assert monotonic() < until, f"{member.name} waits, and does not say for whom"
        await asyncio.sleep(0.05)


def has_nothing(member: RealMember) -> None:
    """Check that a member has no log and no snapshot. Its directory may contain an origin without a cluster."""
    if not member.data.exists():
        return
    disk = OsDisk(str(member.data))
    assert set(disk.names()) <= {"origin", "origin.new"}
    origin = load_origin(disk)
    assert origin is None or (origin.cluster_id, origin.begun) == (0, False)


def peers_as(identity: PeerIdentity) -> Peers:
    """Return the connections of a program that knows the secret of the members, and has their engine."""
    identity = msgspec.structs.replace(identity, engine=chosen_engine())
    return Peers(
        identity, on_frame=lambda *_: None, on_ask=lambda _: Answer("asker", bytes(16)), security=Security(SECRET)
    )


async def asked(member: RealMember) -> Answer:
    """Ask a member for its identity, as another member would. Raises PeerError after PATIENCE seconds."""
    bind = member.network.peer(member.name)
    peers = peers_as(PeerIdentity(0, 0, os.urandom(16), "asker"))
    until = monotonic() + PATIENCE
    try:
        while True:
            try:
                return await peers.ask(bind.text, Ask("asker", peers.identity.uuid))
            except PeerError:
                if monotonic() > until:
                    raise
                await asyncio.sleep(0.05)
    finally:
        await peers.close()


class Candidate:
    """A program that claims to be a member of the old cluster. It tries to connect to the wiped member.

    It uses the old and the new node id of the wiped member. Over such a connection, it could request a vote. So no
    connection may succeed.
    """

    def __init__(self, victim: RealMember, old: Answer, candidate: Answer) -> None:
        number = next(each.node_id for each in old.members if each.uuid == candidate.uuid)
        self._peers = peers_as(PeerIdentity(old.cluster_id, number, candidate.uuid, candidate.name))
        self._victim = victim
        self._old = old
        self._number = next(each.node_id for each in old.members if each.uuid == old.uuid)
        self.ever_up = False
        self._peers.on_link = self._changed

    @property
    def refused(self) -> int:
        """How often the wiped member has refused a connection."""
        return sum(counters.refused for counters in self._peers.counters.values())

    async def __aenter__(self) -> Self:
        bind = self._victim.network.peer(self._victim.name)
        claimed = [Member(self._number, self._victim.name, bind.text, self._old.uuid)]
        origin = load_origin(OsDisk(str(self._victim.data))) if self._victim.data.exists() else None
        if origin is not None:
            number = node_id_of(self._old.cluster_id, origin.uuid)
            claimed.append(Member(number, self._victim.name, bind.text, origin.uuid))
        self._peers.set_members({each.node_id: each for each in claimed})
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self._peers.close()

    def _changed(self, node_id: int, up: bool) -> None:
        self.ever_up = self.ever_up or up


async def command(line: str, at: Sequence[RealMember]) -> str:
    """Run a `balancer` command at these members until it succeeds, and return its output."""
    first, *rest = line.split()
    assert first == "balancer"
    urls = ",".join(member.url for member in at)
    rest[1:1] = as_operator(at[0].data.parent)
    until = monotonic() + PATIENCE
    while True:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "balancer", *rest),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env={**os.environ, "BALANCER_ENDPOINTS": urls, "BALANCER_PLAINTEXT": "1"},
        )
        said = (await process.communicate())[0].decode()
        if process.returncode == 0:
            return said
        assert monotonic() < until, f"{line}: {said}"
