"""The first start of a member whose membership is automatic. It carries out auto_bootstrap_rules.py.

The member asks the listed addresses, the running members that contact it, and their leader. Each address is asked on
its own, so a dead machine delays nothing.
"""

import asyncio
import dataclasses
from collections.abc import Sequence

import msgspec

from balancer.backoff import Backoff
from balancer.clock import monotonic
from balancer.cluster.member.auto_bootstrap_rules import Newcomer, Renew, cluster_to_join, decide_automatically
from balancer.cluster.member.autopilot_rules import MEMBERS_MAX
from balancer.cluster.member.bootstrap import Bootstrap, new_origin
from balancer.cluster.member.bootstrap_rules import Begin, Decision, Origin, Own, answer_of, in_words
from balancer.cluster.member.move_rules import advice, confirmed, needs_confirmation, own_entry
from balancer.cluster.peers.connection import End, Ending, PeerError
from balancer.cluster.peers.frames import Answer, Ask, Member, Move
from balancer.cluster.peers.peers import Peers
from balancer.cluster.storage.disk import Disk

LISTEN_FOR = 3.0
"""Seconds before a member may found a cluster. A running balancer contacts it within 2.5 s, even after a lost SYN."""
_PAUSE_FIRST, _PAUSE_MAX = 0.05, 0.5
_QUIET_FOR = 5.0  # seconds; a usual start ends sooner, and logs no warning


class AutoBootstrap(Bootstrap):
    """`no_founding` is why this member may only join a cluster, or ""."""

    def __init__(self, disk: Disk, own: Own, peers: Peers, seeds: Sequence[str], no_founding: str = "") -> None:
        super().__init__(disk, own, peers.ask)
        self._backoff = Backoff(_PAUSE_FIRST, _PAUSE_MAX)
        self._peers = peers
        self._seeds = tuple(seeds)
        self._no_founding = no_founding
        self._started = monotonic()
        self._listened = 0.0
        self._is_renewed = False
        self._callers: set[str] = set()  # running members that have contacted this one, and still have to answer
        self._asking: dict[str, asyncio.Task[None]] = {}

    def answer(self, question: Ask) -> Answer:
        if question.begun and question.address and len(self._callers) + len(self._answers) < 2 * MEMBERS_MAX:
            self._callers.add(question.address)
        own = self._newcomer()
        founds = not own.hesitation and not any(answer.begun for answer in self._answers.values())
        joins = bool(cluster_to_join(own, self._answers))
        return msgspec.structs.replace(answer_of(self.own), join=joins, seeds=self._seeds, founds=founds)

    @property
    def moves(self) -> tuple[Move, ...]:
        """The moves that wait for a confirmation."""
        answers = self._present().values()
        if any(answer.leader for answer in answers):
            return ()
        return tuple({move.address: move for answer in answers for move in answer.moves}.values())

    def _present(self) -> dict[str, Answer]:
        return {address: answer for address, answer in self._answers.items() if address not in self._unreached}

    async def run(self) -> Begin:
        try:
            return await super().run()
        finally:
            for task in self._asking.values():
                task.cancel()

    async def _decide(self) -> Decision:
        while isinstance(decision := decide_automatically(self._newcomer(), self._answers), Renew):
            await self._renew()
        return decision

    async def _ask_again(self, words: str) -> None:
        if monotonic() >= self._started + _QUIET_FOR:
            self._log_wait(self._explained(words))
        self._ask_each()
        self._listened += await self._pause()  # not by the clock, because a paused process hears nothing
        self._news.clear()

    def _explained(self, words: str) -> str:
        moved = advice(self.moves)
        return f"the cluster has no majority at its old addresses: {moved}" if moved else words

    def _newcomer(self) -> Newcomer:
        hesitation = self._no_founding
        if self._callers:
            hesitation = (
                f"a member of a running cluster has called from {min(self._callers)}, but does not answer there. Let "
                "this machine reach it. If it is gone for ever, restart this balancer"
            )
        elif not hesitation and self._listened < LISTEN_FOR:
            hesitation = "listening for balancers of an existing cluster"
        return Newcomer(self.own.origin, self.own.address, self._seeds, hesitation, self._is_renewed)

    async def _renew(self) -> None:
        origin = new_origin(self.own.origin.name)
        await self._save(origin)
        self._peers.become(msgspec.structs.replace(self._peers.identity, node_id=0, uuid=origin.uuid))
        self._is_renewed = True

    def _ask_each(self) -> None:
        own = self._newcomer()
        question = self._question(own)
        running = {address for address, answer in self._answers.items() if answer.begun}
        leaders = {answer.leader for answer in self._answers.values() if answer.leader}
        known = {member.address for member in self._known_members()}
        for address in sorted({*self._seeds, *self._callers, *running, *leaders, *known} - {own.address}):
            if address not in self._asking or self._asking[address].done():
                self._asking[address] = asyncio.ensure_future(self._ask_at(address, question))

    def _question(self, own: Newcomer) -> Ask:
        origin = own.origin
        return Ask(origin.name, origin.uuid, address=own.address, cluster_id=cluster_to_join(own, self._answers))

    def _known_members(self) -> Sequence[Member]:
        return self.own.origin.members

    async def _ask_at(self, address: str, question: Ask) -> None:
        before = self._answers.get(address)
        try:
            answer = self._answers[address] = await self._ask(address, question)
        except PeerError as error:
            self._unreached[address] = str(error)
            if before is not None and before.begun:  # a cluster that was seen once still forbids founding
                self._answers[address] = msgspec.structs.replace(before, leader="")
            else:  # an agreement with a directory that is gone could never begin
                self._answers.pop(address, None)
            return
        self._unreached.pop(address, None)
        self._callers.discard(address)
        if before is None or _state_of(before) != _state_of(answer):
            self._news.set()


def _state_of(answer: Answer) -> tuple[object, ...]:
    return answer.uuid, answer.cluster_id, answer.begun, answer.founds, answer.leader, answer.members


class MovedBootstrap(AutoBootstrap):
    """For a machine whose data directory still has the origin `former`. Nothing is saved before `begin`.

    `members` are those in its log. Without them, the log is not fit to vote, so no operator can confirm the move.
    After a confirmation, `run` returns the former identity at the new address.
    """

    def __init__(
        self, disk: Disk, own: Own, peers: Peers, seeds: Sequence[str], former: Origin, *, members: Sequence[Member]
    ) -> None:
        super().__init__(disk, own, peers, seeds, no_founding="waiting until a member of that cluster answers")
        self._former = former
        self._members = members
        self._is_renewed = True  # this process has drawn the uuid in `own`
        self._is_confirmed = False
        self._was_alone = former.name == own.origin.name and [each.uuid for each in members] == [former.uuid]
        self._ask = self._ask_own_cluster

    def answer(self, question: Ask) -> Answer:
        move = self._move()
        if move is not None and question.confirms == move:
            self._is_confirmed = True
            self._news.set()
        moves = () if move is None else (move,)
        return msgspec.structs.replace(super().answer(question), former=self._former.uuid, moves=moves)

    @property
    def moves(self) -> tuple[Move, ...]:
        move = self._move()
        others = tuple(each for each in super().moves if each.address != self.own.address)
        return others if move is None else (move, *others)

    def _move(self) -> Move | None:
        """Return this machine's move, if an operator may confirm it now."""
        entry = own_entry(self._former)
        if entry is None or not self._members or self._listened < LISTEN_FOR or self._outdated():
            return None
        return Move(entry, self.own.address) if needs_confirmation(entry, self._present().values()) else None

    def _outdated(self) -> list[str]:
        """Return the running members that would neither find this member here, nor bar its old address."""
        return sorted(address for address, each in self._present().items() if each.begun and not each.follows_moves)

    async def _decide(self) -> Decision:
        is_only_one = self._was_alone and not any(answer.begun for answer in self._answers.values())
        if self._is_confirmed or (is_only_one and self._listened >= LISTEN_FOR):
            return Begin(confirmed(self._former, self.own.origin.name, self.own.address))
        return await super()._decide()

    def _newcomer(self) -> Newcomer:
        return dataclasses.replace(super()._newcomer(), former=self._former.node_id)

    def _question(self, own: Newcomer) -> Ask:
        return msgspec.structs.replace(super()._question(own), move=self._move())

    def _known_members(self) -> Sequence[Member]:
        return self._members or self._former.members

    async def _ask_own_cluster(self, address: str, question: Ask) -> Answer:
        answer = await self._peers.ask(address, question)
        if answer.begun and answer.cluster_id != self._former.cluster_id:
            raise PeerError(Ending(End.REFUSED, f"it belongs to cluster {answer.cluster_id:x}"))
        return answer

    def _explained(self, words: str) -> str:
        if self.moves:
            return super()._explained(words)
        if outdated := self._outdated():
            words = f"to confirm a move without a majority, first upgrade {in_words(outdated)}; {words}"
        return (
            f"the data directory belongs to member {self._former.name} at another address, and is kept until cluster "
            f"{self._former.cluster_id:x} has added this machine. It takes that member's place if that one stays "
            f"silent; {words}"
        )
