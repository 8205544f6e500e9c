"""Tells `balancer upgrade` the state of the member that a successor has started, and stops one until an upgrade."""

import asyncio

from balancer.cluster.member.bootstrap import origin_in
from balancer.daemon.handover.successor_member import MemberState
from balancer.daemon.member_process.member_process import MemberProcess


class MemberUpgrade:
    def __init__(self, member: MemberProcess) -> None:
        self._member = member
        self._cluster = member.orders.cluster

    async def state(self) -> MemberState:
        if self._member.serves:
            return MemberState("serving")
        if self._member.failure:
            return MemberState("down", self._member.failure)
        origin = await asyncio.to_thread(origin_in, self._cluster.data_dir)
        return MemberState("starting" if origin is None or origin.begun else "waiting")

    async def stop(self) -> None:
        await self._member.stop(passes_vote=True)
        self._member.serves = False
        self._member.failure = "`balancer stop --member` has stopped it"
        self._member.connections.ended(self._member.failure, remedy="`balancer upgrade` starts it again.")
