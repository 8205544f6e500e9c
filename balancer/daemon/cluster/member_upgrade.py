"""Tells `balancer upgrade` the state of the member that a successor has started."""

import asyncio

from balancer.cluster.member.bootstrap import origin_in
from balancer.daemon.cluster.member_process import MemberProcess
from balancer.daemon.handover.successor_member import MemberState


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
