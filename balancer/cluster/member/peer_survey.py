"""Asks the other members for their state over the peer protocol, which shows what the cluster can survive."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence

from balancer.clock import monotonic
from balancer.cluster.peers.connection import PeerError
from balancer.cluster.peers.frames import Answer, Ask, Member
from balancer.cluster.reports import Connected, UnaskedMember
from balancer.cluster.storage.errors import hang_of
from balancer.cluster.store.responses import PeerState

FRESH = 0.25
"""Seconds for which clients share one survey. Each survey costs a connection and a handshake for each member."""


class PeerSurvey:
    """`ask(address, question)` raises PeerError."""

    def __init__(self, me: Ask, ask: Callable[[str, Ask], Awaitable[Answer]]) -> None:
        self._me = me
        self._ask = ask
        self._last: asyncio.Future[list[PeerState]] | None = None
        self._began = 0.0
        self._asked: Sequence[Member] = ()

    async def states(self, members: Sequence[Member]) -> list[PeerState]:
        if self._last is None or members != self._asked or (self._last.done() and monotonic() > self._began + FRESH):
            self._asked = members
            self._began = monotonic()
            self._last = asyncio.gather(*(self._state(each) for each in members if each.uuid != self._me.uuid))
        return await asyncio.shield(self._last)

    async def connected(self, members: Sequence[Member], own: Mapping[int, tuple[str, str]]) -> Connected:
        """Return the ZooKeeper clients of the others, together with the `own` ones."""
        others = [each for each in members if each.uuid != self._me.uuid]
        question = Ask(self._me.name, self._me.uuid, wants_clients=True)
        answers = await asyncio.gather(*(self._answer(each, question) for each in others))
        clients, unasked = {number: (self._me.name, *client) for number, client in own.items()}, []
        for member, answer in zip(others, answers, strict=True):
            if isinstance(answer, str):
                unasked.append(UnaskedMember(member.name, answer))
            else:
                clients |= {number: (member.name, *client) for number, client in (answer.clients or {}).items()}
        return Connected(clients, tuple(unasked))

    async def _answer(self, member: Member, question: Ask) -> Answer | str:
        """Return the answer, or why there is no usable one."""
        try:
            answer = await self._ask(member.address, question)
        except PeerError as error:
            return f"it was not reached at {member.address}: {error}"
        if answer.former is not None:
            return f"a machine with the data of another address answers at {member.address}"
        if answer.uuid != member.uuid:
            return f"a member with other data answers at {member.address}"
        return answer if answer.applied else "it has not received the log yet"

    async def _state(self, member: Member) -> PeerState:
        answer = await self._answer(member, self._me)
        if isinstance(answer, str):
            return PeerState(member.node_id, problem=answer)
        return PeerState(
            member.node_id,
            answer.applied,
            hang_of(answer.disk_wait_ms / 1000),
            links=answer.links or (),
            reports_links=answer.links is not None,
            slow_sync_ms=answer.slow_sync_ms,
        )
