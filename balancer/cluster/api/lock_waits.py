"""The clients that wait at this member for a lock or an election.

The replicated state decides which client holds the lock. But this member may have been suspended or cut off. Its state
may then be out of date: the lease of the holder may have ended, and another client may have got the lock. So a round of
heartbeats must first confirm that this member has received all entries. Only then does a waiting client learn that it
has the lock (etcd-io/etcd#11408).
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.key_space import KeySpace
from balancer.cluster.store.locks import Claim, ClaimState, claim_state, release
from balancer.cluster.store.requests import TxnRequest
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.waiters import Verdict, Waiters

CONFIRM_AGAIN: Final = 0.1
"""If no majority confirms a granted lock, the member asks again after this many seconds."""


class _Callers:
    """The callers that wait for the same claim. `granted` is set when the first of these callers got the lock."""

    __slots__ = ("granted", "turns")

    def __init__(self) -> None:
        self.turns: list[asyncio.Future[Verdict]] = []
        self.granted = False


class LockWaits:
    """The waiting clients. `space()` returns the present state; `catch_up` and `apply` are methods of the service."""

    def __init__(
        self,
        space: Callable[[], KeySpace],
        catch_up: Callable[[], Awaitable[None]],
        apply: Callable[[TxnRequest], Awaitable[object]],
    ) -> None:
        self._space = space
        self._catch_up = catch_up
        self._apply = apply
        self._waiters = Waiters()
        self._callers: dict[Claim, _Callers] = {}
        self._releases: set[asyncio.Future[object]] = set()

    def changed(self, changes: Changes) -> None:
        """Check the claims against the present state. Call this after each entry, before the next one is applied."""
        self._decide(self._waiters.applied(self._space(), changes))

    def replaced(self) -> None:
        """Check the claims again after a snapshot has replaced the state."""
        self._decide(self._waiters.restored(self._space()))

    async def of(self, claim: Claim, *, held: bool, check: Callable[[], None] = lambda: None) -> Verdict:
        """Wait until the claim is HELD or LOST. If all callers that wait for the claim are cancelled, the claim is
        released.

        `held` is true if the claim held the lock as soon as the client's request was applied. That state is newer than
        the request. So if the claim still holds the lock, no confirmation is needed. In all other cases, the wait
        continues until a majority confirms that the claim is HELD.

        If the claim is HELD after a wait, `check` is called. It raises CoordinationError if the caller has lost the
        right to hold the lock. The claim is then released, too.
        """
        space = self._space()
        now = Verdict(claim, self._waiters.wait(space, claim), space.revision)
        if now.state is ClaimState.LOST:
            return now
        if held and now.state is ClaimState.HELD:
            if claim in self._callers:
                self._callers[claim].granted = True
            return now
        turn: asyncio.Future[Verdict] = asyncio.get_running_loop().create_future()
        callers = self._callers.setdefault(claim, _Callers())
        callers.turns.append(turn)
        if now.state is ClaimState.HELD:
            turn.set_result(now)
        try:
            verdict = await self._confirmed(await turn)
            if verdict.state is ClaimState.HELD:
                check()
            callers.granted = callers.granted or verdict.state is ClaimState.HELD
            return verdict
        except asyncio.CancelledError, CoordinationError:
            # The lock may have been granted in the meantime, but its caller is gone or lost its rights.
            if callers.turns == [turn] and not callers.granted:
                self._give_up(claim)
            raise
        finally:
            callers.turns.remove(turn)
            if not callers.turns:
                del self._callers[claim]

    def _decide(self, verdicts: list[Verdict]) -> None:
        for verdict in verdicts:
            callers = self._callers.get(verdict.claim)
            for turn in callers.turns if callers is not None else ():
                if not turn.done():
                    turn.set_result(verdict)

    async def _confirmed(self, verdict: Verdict) -> Verdict:
        """Wait for a round of heartbeats, then check the claim again.

        A LOST claim is final, and needs no such check.
        """
        while verdict.state is ClaimState.HELD:
            try:
                await self._catch_up()
            except CoordinationError:
                await asyncio.sleep(CONFIRM_AGAIN)
                continue
            space = self._space()
            return Verdict(verdict.claim, claim_state(space, verdict.claim), space.revision)
        return verdict

    def _give_up(self, claim: Claim) -> None:
        self._waiters.give_up(claim)
        releasing = asyncio.ensure_future(self._apply(release(claim)))
        self._releases.add(releasing)
        releasing.add_done_callback(self._released)

    def _released(self, releasing: asyncio.Future[object]) -> None:
        self._releases.discard(releasing)
        if not releasing.cancelled():
            releasing.exception()  # if this fails, the lock is released when its lease ends
