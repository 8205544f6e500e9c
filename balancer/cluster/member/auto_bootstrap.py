"""The first start of a member whose membership is automatic. It carries out auto_bootstrap_rules.py.

The member asks the listed addresses, the running members that contact it, and their leader. Each address is asked on
its own, so a dead machine delays nothing.
"""

import asyncio
from collections.abc import Sequence

import msgspec

from balancer.backoff import Backoff
from balancer.clock import monotonic
from balancer.cluster.member.auto_bootstrap_rules import Newcomer, Renew, cluster_to_join, decide_automatically
from balancer.cluster.member.autopilot_rules import MEMBERS_MAX
from balancer.cluster.member.bootstrap import Bootstrap, new_origin
from balancer.cluster.member.bootstrap_rules import Begin, Decision, Origin, Own, answer_of
from balancer.cluster.peers.connection import End, Ending, PeerError
from balancer.cluster.peers.frames import Answer, Ask
from balancer.cluster.peers.peers import Peers
from balancer.cluster.procedures import REFOUND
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
            self._log_wait(words)
        self._ask_each()
        self._listened += await self._pause()  # not by the clock, because a paused process hears nothing
        self._news.clear()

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
        origin = own.origin
        question = Ask(origin.name, origin.uuid, address=own.address, cluster_id=cluster_to_join(own, self._answers))
        running = {address for address, answer in self._answers.items() if answer.begun}
        leaders = {answer.leader for answer in self._answers.values() if answer.leader}
        founders = {member.address for member in origin.members}
        for address in sorted({*self._seeds, *self._callers, *running, *leaders, *founders} - {own.address}):
            if address not in self._asking or self._asking[address].done():
                self._asking[address] = asyncio.ensure_future(self._ask_at(address, question))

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
    """For a machine whose data directory still has the origin `former`. Nothing is saved before `begin`."""

    def __init__(self, disk: Disk, own: Own, peers: Peers, seeds: Sequence[str], former: Origin) -> None:
        super().__init__(disk, own, peers, seeds, no_founding="waiting until a member of that cluster answers")
        self._former = former
        self._is_renewed = True  # this process has drawn the uuid in `own`
        self._ask = self._ask_own_cluster

    async def _ask_own_cluster(self, address: str, question: Ask) -> Answer:
        answer = await self._peers.ask(address, question)
        if answer.begun and answer.cluster_id != self._former.cluster_id:
            raise PeerError(Ending(End.REFUSED, f"it belongs to cluster {answer.cluster_id:x}"))
        return answer

    def _log_wait(self, words: str) -> None:
        name, cluster_id = self._former.name, self._former.cluster_id
        advice = "" if REFOUND in words else f". If half of the voters or more have moved, {REFOUND}"
        super()._log_wait(
            f"the data directory belongs to member {name} at another address, and is kept until cluster {cluster_id:x} "
            f"has added this machine as a new member; {words}{advice}"
        )
