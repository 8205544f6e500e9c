"""The transactions whose answers wait at this member until a key is the first in its queue.

The answer replaces a watch of the queue, which would wake every waiter at each handover. As with a watch, no majority
confirms the turn: the client's own clock tells whether its lease can have ended since. Unlike etcd's lock call, a wait
changes nothing, also if its caller is gone.

Invariant: a turn is reported only for a key that was the first in its queue, in a state that this member has applied.
"""

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from balancer.cluster.store.key_space import KeySpace
from balancer.cluster.store.locks import Claim, ClaimState, claim_state, first_revision, queue_of
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.waiters import Verdict, Waiters

WAIT_MAX: Final = 1.0
"""Seconds. A member that stops waits for its running requests."""


class Outcome(NamedTuple):
    """The fields of `TurnResponse`."""

    token: int = 0
    moved: bool = False


class TurnWaits:
    """`space()` returns the present state."""

    def __init__(self, space: Callable[[], KeySpace]) -> None:
        self._space = space
        self._waiters = Waiters()
        self._ends: dict[Claim, set[asyncio.Future[ClaimState]]] = {}  # a client may repeat its request

    def changed(self, changes: Changes) -> None:
        """Call this after each entry, before the next one is applied."""
        self._decide(self._waiters.applied(self._space(), changes))

    def replaced(self) -> None:
        """Call this after a snapshot has replaced the state."""
        self._decide(self._waiters.restored(self._space()))

    async def wait(self, key: bytes, seconds: float) -> Outcome:
        """Wait until `key` is the first in its queue or gone, but at most for `seconds` and WAIT_MAX."""
        space = self._space()
        own = space.get(key)
        if own is None:
            return Outcome()
        claim = Claim(queue_of(key), key, own.create_revision)
        first = first_revision(space, claim.prefix)
        state = self._waiters.wait(space, claim, first)
        if state is ClaimState.WAITING:
            state = await self._state_within(claim, min(seconds, WAIT_MAX))
        # A later entry may have deleted the key before this task has continued.
        if state is ClaimState.HELD and claim_state(self._space(), claim, claim.revision) is ClaimState.HELD:
            return Outcome(token=claim.revision)
        return Outcome(moved=first_revision(self._space(), claim.prefix) != first)

    async def _state_within(self, claim: Claim, seconds: float) -> ClaimState:
        loop = asyncio.get_running_loop()
        end: asyncio.Future[ClaimState] = loop.create_future()
        ends = self._ends.setdefault(claim, set())
        ends.add(end)
        timer = loop.call_later(seconds, _finish, end, ClaimState.WAITING)
        try:
            return await end
        finally:
            timer.cancel()
            ends.remove(end)
            if not ends:
                del self._ends[claim]
                self._waiters.give_up(claim)

    def _decide(self, verdicts: list[Verdict]) -> None:
        for verdict in verdicts:
            for end in self._ends[verdict.claim]:
                _finish(end, verdict.state)


def _finish(end: asyncio.Future[ClaimState], state: ClaimState) -> None:
    if not end.done():
        end.set_result(state)
