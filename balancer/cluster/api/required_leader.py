"""The metadata `hasleader: true`, with which a client asks for an error if the member has no leader.

A member without a leader learns of no changes, so its streams would stay silent. As in etcd, such a member refuses new
calls. It ends open streams only after a few seconds, so that they survive a normal election.
"""

import asyncio
from collections.abc import Awaitable
from typing import Final

from balancer.cluster.api.service import CoordinationService
from balancer.cluster.store.refusals import NO_LEADER

LOOK_EVERY: Final = 1.0
LOOKS_MAX: Final = 3  # streams end if this many checks in a row find no leader; etcd's defaults give the same time
_RETRY_EVERY: Final = 0.05  # seconds; an election after the death of a process takes about as long


class RequiredLeader:
    """Checks the leader regularly, but only while a stream waits."""

    def __init__(self, service: CoordinationService) -> None:
        self._service = service
        self._waiting: set[asyncio.Timeout] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._misses = 0

    def check(self) -> None:
        """Raise CoordinationError if a new call must be refused."""
        if not self._service.has_leader:
            raise NO_LEADER.error()

    async def elected(self) -> None:
        """Return when there is a leader. Raises CoordinationError if open streams would end meanwhile.

        etcd's Go client moves its watches as soon as the leader dies, and gives them up if they are refused. Followers
        of etcd accept them, because they notice the death only seconds later.
        """
        if not self._service.has_leader:
            await self.wait(self._poll())

    async def _poll(self) -> None:
        while not self._service.has_leader:
            await asyncio.sleep(_RETRY_EVERY)

    async def wait[T](self, work: Awaitable[T]) -> T:
        """Return the result of `work`. Cancel it and raise CoordinationError if the member stays without a leader."""
        if self._timer is None:
            self._misses = 0
            self._look_later()
        limit = asyncio.timeout(None)
        try:
            async with limit:
                self._waiting.add(limit)
                return await work
        except TimeoutError:
            if not limit.expired():
                raise
            raise NO_LEADER.error() from None
        finally:
            self._waiting.discard(limit)
            del limit  # breaks a cycle: it has the task, whose CancelledError has this frame

    def _look_later(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(LOOK_EVERY, self._look)

    def _look(self) -> None:
        self._misses = 0 if self._service.has_leader else self._misses + 1
        if self._misses >= LOOKS_MAX:
            while self._waiting:
                self._waiting.pop().reschedule(0)
        self._timer = None
        if self._waiting:
            self._look_later()
