"""Leases of released locks. The next lock takes one, so that it costs two log entries: a put and a delete.

Invariant: a spare lease has no keys, and no request is under way that could give it one. Nobody renews it.
"""

import asyncio
from typing import NamedTuple

from balancer.client.background import Background, Cleanup
from balancer.client.loop_local import LoopLocal

_SPARES_MAX = 64  # for as many threads; the end of the client must revoke them all
_IDLE_MAX = 30.0  # seconds; a program that locks less often gains nothing


class Spare(NamedTuple):
    id: int
    ttl_asked: float
    ttl: int
    renewed_at: float
    revocation: Cleanup


class SpareLeases:
    """The spare leases of one client. Each is revoked if it stays unused, or when its client or event loop ends."""

    def __init__(self, background: Background) -> None:
        self._background = background
        self._timers: LoopLocal[dict[Spare, asyncio.TimerHandle]] = LoopLocal(dict, _cancel_timers)

    def keep(self, spare: Spare, seconds: float) -> bool:
        """Keep a lease for at most `seconds`. Returns False if there is no room."""
        timers = self._timers.get()
        if len(timers) >= _SPARES_MAX:
            return False
        timers[spare] = asyncio.get_running_loop().call_later(min(seconds, _IDLE_MAX), self._evict, spare)
        self._background.defer(spare.revocation)
        return True

    def take(self, ttl: float) -> Spare | None:
        for spare in list(self._timers.get())[::-1]:
            if spare.ttl_asked == ttl and self._remove(spare):
                return spare
        return None

    def _evict(self, spare: Spare) -> None:
        if self._remove(spare):
            self._background.insist(spare.revocation)

    def _remove(self, spare: Spare) -> bool:
        """Returns False if the revocation has already begun."""
        self._timers.get().pop(spare).cancel()
        return self._background.withdraw(spare.revocation)


async def _cancel_timers(timers: dict[Spare, asyncio.TimerHandle]) -> None:
    """The end of the event loop revokes the leases."""
    for timer in timers.values():
        timer.cancel()
