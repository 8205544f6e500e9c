"""Runs an automatic membership in a member that has begun.

The leader admits the empty members that apply, moves votes, and evicts dead spares (autopilot_rules.py). Each member
keeps contacting the listed addresses where it finds no member. So an empty member there learns of this cluster, and
founds no other. A member that stops asks the leader to give its vote to a successor first.

Invariant: a lag is counted in looks of the present leader. So a pause or an election never makes a member seem dead.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from balancer.clock import monotonic
from balancer.cluster.engine.interface import Engine
from balancer.cluster.engine.log_entry import Membership, NodeId
from balancer.cluster.engine.quorum import majority
from balancer.cluster.engine.status import Status
from balancer.cluster.member.autopilot_rules import (
    MEMBERS_MAX,
    MOVED_AFTER,
    Step,
    admission,
    eviction,
    next_step,
    occupant,
    relocation,
    shares_seat,
    should_wait,
)
from balancer.cluster.member.bootstrap_rules import NotAdmittedError, admitted, decode_members
from balancer.cluster.member.member_addresses import decode_published
from balancer.cluster.member.membership_changes import MembershipChanges
from balancer.cluster.member.move_rules import is_superseded
from balancer.cluster.peers.connection import PeerError
from balancer.cluster.peers.frames import Answer, Ask, Member, Move
from balancer.cluster.peers.hello import printable
from balancer.cluster.peers.peers import Peers
from balancer.cluster.procedures import PASS_WITHIN
from balancer.cluster.store.errors import CoordinationError
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

LOOK = 1.0
FOREIGN_FOR = 10.0
"""Seconds for which a member of another cluster is reported after the last contact."""
NEWS_LASTS = 3.0
"""Seconds for which it is remembered that a member stops, or waits for the confirmation of a move. It repeats both."""
ASK_AGAIN = 0.1


class Autopilot:
    """`seeds` are the listed addresses. It works from its creation until `close`."""

    def __init__(self, node: Engine, peers: Peers, changes: MembershipChanges, seeds: Sequence[str]) -> None:
        self._node = node
        self._peers = peers
        self._changes = changes
        self._seeds = seeds
        own = peers.identity
        self._me = Ask(own.name, own.uuid, address=own.address, cluster_id=own.cluster_id, begun=True, moves=own.moves)
        self.on_superseded: Callable[[], None] = lambda: None  # see move_rules.py
        self._tasks: dict[tuple[str, str], asyncio.Task[None]] = {}  # by their job and its address
        self._foreign: dict[str, float] = {}  # the time of the last contact, by address
        self._reign = (0, 0)  # the term and the leader at the last look
        self._commit = 0  # at the last look
        self._received: dict[NodeId, int] = {}
        self._behind: dict[NodeId, float] = {}  # the seconds since each member has last caught up
        self._silent: dict[NodeId, float] = {}  # the seconds since each member has last sent a frame
        self._heard: set[NodeId] = set()  # since the look before
        self._caught_up: list[NodeId] = []  # the member that has kept up for the longest time is the first
        self._stopping: dict[NodeId, float] = {}  # when each has last said so
        self._moves: dict[Move, float] = {}  # when each was last announced
        self._start("look", "", self._run)

    def close(self) -> None:
        for task in self._tasks.values():
            task.cancel()

    @property
    def foreign(self) -> tuple[str, ...]:
        """The addresses at which members of another cluster run."""
        return tuple(sorted(self._foreign))

    @property
    def moves(self) -> tuple[Move, ...]:
        """The moves that wait for a confirmation."""
        return () if self._node.status().leader else tuple(_recent(self._moves))

    async def pass_vote(self, hand_over: Callable[[Collection[NodeId]], Awaitable[None]]) -> None:
        """Wait while a vote moves, before this member stops. `hand_over` gives the leadership to none of these."""
        with suppress(TimeoutError):
            async with asyncio.timeout(PASS_WITHIN):
                while await self._is_held():
                    await hand_over(_recent(self._stopping))
                    await asyncio.sleep(ASK_AGAIN)

    def answer(self, ask: Ask, answer: Answer) -> Answer:
        """Act on the question of another member, and complete the answer to it."""
        status = self._node.status()
        if ask.move is not None and len(self._moves) < MEMBERS_MAX:
            self._note_move(ask.move)
        if ask.stops and ask.cluster_id == self._me.cluster_id:
            asker = next((member.node_id for member in answer.members if member.uuid == ask.uuid), 0)
            answer = msgspec.structs.replace(answer, holds=bool(asker) and self._holds(asker))
        if ask.begun:
            self._met(ask.address, ask.cluster_id)
        elif ask.cluster_id == self._me.cluster_id and status.leader == status.id:
            is_known = any(member.uuid == ask.uuid for member in answer.members)
            if not is_known and len(self._tasks) < 2 * MEMBERS_MAX:
                self._start("admit", ask.address, partial(self._admit, ask.address))
        leader = self._peers.members.get(status.leader)
        return msgspec.structs.replace(
            answer,
            seeds=tuple(self._seeds),
            leader=leader.address if leader else "",
            follows_moves=True,
            moves=self.moves,
            seen_at=dict(self._peers.seen_at),
            is_superseded=bool(answer.applied) and is_superseded(decode_published(status.membership.context), ask),
        )

    def _start(self, job: str, address: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if (job, address) not in self._tasks:
            task = self._tasks[job, address] = asyncio.ensure_future(work())
            task.add_done_callback(lambda _: self._tasks.pop((job, address)))

    async def _run(self) -> None:
        while True:
            status = self._node.status()
            self._observe(status)
            if is_superseded(decode_published(status.membership.context), self._me):
                self.on_superseded()
            for address in self._to_contact(status):
                self._start("contact", address, partial(self._contact, address))
            self._foreign = {address: at for address, at in self._foreign.items() if monotonic() < at + FOREIGN_FOR}
            self._stopping, self._moves = _recent(self._stopping), _recent(self._moves)
            if self._plan(status.membership) is not None:
                self._start("steer", "", self._steer)
            await sleep_about(LOOK)

    # ---- each member

    def _to_contact(self, status: Status) -> list[str]:
        """A link to a machine that has lost its power stays up for seconds, so only frames prove that a member runs.

        A follower that hears its leader relies on it. Other members also contact those that are not listed, because all
        listed machines may be retired.
        """
        addresses = {node_id: member.address for node_id, member in self._peers.members.items()}
        linked = {addresses.get(node_id) for node_id in self._peers.linked()}
        heard = {addresses.get(node_id) for node_id in self._heard}
        if status.leader in self._heard:
            wanted = {address for address in self._seeds if address not in linked}
            voters = {addresses.get(voter) for voter in status.membership.voters}
            misses_voter = self._me.address in voters and bool(voters - linked - {self._me.address})
            if misses_voter and self._peers.seen_at and status.leader in addresses:
                wanted.add(addresses[status.leader])  # its answer says where it has seen that voter
        else:
            wanted = {address for address in self._seeds if address not in heard}
            wanted.update(address for address in addresses.values() if address not in linked)
            if not status.leader:  # a superseded member may still have links
                wanted.update(addresses[voter] for voter in status.membership.voters if voter in addresses)
        return sorted(wanted - {self._me.address})

    async def _contact(self, address: str) -> None:
        with suppress(PeerError):
            answer = await self._peers.ask(address, self._me)
            if answer.begun:
                self._met(address, answer.cluster_id)
            if answer.is_superseded and answer.cluster_id == self._me.cluster_id:
                self.on_superseded()

    def _note_move(self, move: Move) -> None:
        known = decode_members(self._node.status().membership.context)
        if any(member.uuid == move.former.uuid for member in known):
            self._moves[move] = monotonic()

    async def _is_held(self) -> bool:
        """Tell the leader that this member stops, and return whether it should wait."""
        status = self._node.status()
        membership = status.membership
        if not membership.learners and not shares_seat(membership):
            return False
        if status.leader == status.id:
            return self._holds(status.id)
        leader = self._peers.members.get(status.leader)
        if leader is None:  # an election may be under way
            present = {status.id, *self._peers.linked()}
            has_majority = len(present.intersection(membership.voters)) >= majority(len(membership.voters))
            return has_majority and should_wait(membership, status.id, self._peers.linked())
        try:
            answer = await self._peers.ask(leader.address, msgspec.structs.replace(self._me, stops=True))
        except PeerError:
            return self._node.status().leader != status.leader
        return answer.holds

    def _holds(self, member: NodeId) -> bool:
        """Note that `member` stops, and return whether it should wait."""
        self._stopping[member] = monotonic()
        membership = self._node.status().membership
        if self._plan(membership) is not None:
            self._start("steer", "", self._steer)
        present = set(self._peers.linked()).difference(_recent(self._stopping))
        return ("steer", "") in self._tasks or should_wait(membership, member, present)

    def _met(self, address: str, cluster_id: int) -> None:
        address = printable(address)
        if cluster_id == self._me.cluster_id:
            self._foreign.pop(address, None)
        elif address in self._foreign or len(self._foreign) < MEMBERS_MAX:
            if address not in self._foreign:
                log.error(events.OTHER_CLUSTER, address=address, cluster=f"{cluster_id:x}")
            self._foreign[address] = monotonic()

    def _observe(self, status: Status) -> None:
        received = {node_id: self._peers.received_from(node_id) for node_id in self._peers.members}
        is_same_reign = (status.term, status.leader) == self._reign
        self._heard = {peer for peer, count in received.items() if count > self._received.get(peer, 0)}
        needed = max(self._commit if is_same_reign else status.commit, 1)  # a busy learner is always a little behind
        caught_up = self._heard & {peer.id for peer in status.peers if min(peer.match, peer.written) >= needed}
        steady = [peer for peer in self._caught_up if peer in caught_up]
        self._caught_up = [*steady, *sorted(caught_up.difference(steady))]
        # Frames alone prove little: a member with a hung disk sends them, too, and so does one that keeps crashing.
        if not is_same_reign:
            self._behind, self._silent = {}, {}
        lagging = [peer.id for peer in status.peers if peer.id not in self._caught_up]
        self._behind = {peer: self._behind.get(peer, 0.0) + LOOK for peer in lagging}
        self._silent = {peer: self._silent.get(peer, 0.0) + LOOK for peer in lagging if peer not in self._heard}
        self._reign = status.term, status.leader
        self._commit = status.commit
        self._received = received

    # ---- the leader

    def _plan(self, membership: Membership) -> Step | None:
        status = self._node.status()
        if (status.term, status.id) != self._reign:
            return None
        linked = self._peers.linked()
        caught_up = [peer for peer in self._caught_up if peer in linked]
        return (
            relocation(membership, self._peers.places)
            or next_step(membership, self._behind, caught_up, _recent(self._stopping), status.id)
            or eviction(membership, self._seeds, self._silent)
        )

    async def _steer(self) -> None:
        while await self._make(self._plan):
            pass

    async def _admit(self, address: str) -> None:
        members = decode_members(self._node.status().membership.context)
        replaces = occupant(members, address)
        try:
            answer = await self._peers.ask(address, self._me)
            newcomer = admitted(answer, answer.name, address, self._me.cluster_id)
        except PeerError, NotAdmittedError:
            return  # the newcomer reports what it waits for, and applies again
        former = next((member for member in members if member.uuid == answer.former), None)
        silent_former = 0
        if former is not None and not replaces:
            if self._silent.get(former.node_id, 0.0) >= MOVED_AFTER:
                silent_former = former.node_id
            elif not await self._runs(former):
                return  # it is not known yet whether the newcomer is a copy

        def plan(old: Membership) -> Step | None:
            if relocation(old, self._peers.places) is not None:
                return None  # the occupant of the address may run elsewhere
            return admission(old, newcomer, replaces, silent_former)

        if plan(self._node.status().membership) is not None:
            await self._make(plan)

    async def _runs(self, member: Member) -> bool:
        if member.uuid == self._me.uuid:
            return True
        try:
            return (await self._peers.ask(member.address, self._me)).uuid == member.uuid
        except PeerError:
            return False

    async def _make(self, plan: Callable[[Membership], Step | None]) -> bool:
        """Return whether a step was made. After a failure, the next look or application tries again."""
        step: Step | None = None

        def planned(old: Membership) -> Membership:
            nonlocal step
            step = plan(old)
            return old if step is None else step.membership

        try:
            await self._changes.change_as_leader(planned)
        except CoordinationError:
            return False
        if step is not None:
            log.info(events.MEMBERS_CHANGED, action=step.action, name=step.name, voters=len(step.membership.voters))
        return step is not None


def _recent[Key](times: dict[Key, float]) -> dict[Key, float]:
    return {key: at for key, at in times.items() if monotonic() < at + NEWS_LASTS}
