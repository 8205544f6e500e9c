"""The grants of one lock object, and which of them `lock.release()` ends. Both clients use this.

It ends the grant of the calling thread or task. A caller that has none may end the only grant of the object, unless
that belongs to a block. All other cases raise RuntimeError.

Invariant: nothing is guessed. A lost grant counts until its release, so that a late release spares the next holder.
"""

import weakref
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from balancer.client.errors import LockLostError
from balancer.client.grant import Grant

if TYPE_CHECKING:
    from balancer.client.interruption.interrupter import Interrupter

type Owner = weakref.ref[Any] | None
"""A thread, greenlet or task."""


@dataclass(eq=False)
class Holding[G]:
    """One acquisition that is not released."""

    grant: G  # as the program sees it
    state: Grant
    owner: Owner
    is_block: bool
    interrupter: Interrupter | None = None
    is_released_by_owner: bool = False


class Holdings[G]:
    """Threads and signal handlers share this without a mutex, so each method reads a copy.

    Without `thread_local`, the caller of `release` says nothing about which grant of `acquire` is meant.
    """

    def __init__(self, name: str, *, thread_local: bool) -> None:
        self._name = name
        self._thread_local = thread_local
        self._holdings: dict[Grant, Holding[G]] = {}
        self._refused: set[Owner] = set()

    def count_held(self) -> int:
        return sum(state.held for state in self._holdings.copy())

    def add(self, holding: Holding[G]) -> None:
        self._holdings[holding.state] = holding
        self._refused.clear()

    def remove(self, state: Grant) -> None:
        self._holdings.pop(state, None)

    def note_refusal(self, caller: Owner) -> None:
        """After a failed `acquire`, a `finally` clause may still call `release`. That must not end another's grant."""
        if self._thread_local and self._holdings:
            self._refused = {caller, *(each for each in self._refused.copy() if each and each() is not None)}

    def choose(self, caller: Owner, *, is_exit: bool = False) -> Holding[G]:
        own = self._acquired_by(caller)
        if is_exit or not self._thread_local:
            own = [each for each in own if each.is_block]
        if own:
            return self._only(own)
        holdings = list(self._holdings.copy().values())
        if not holdings:
            raise RuntimeError(f"{self._name} was not acquired")
        only = self._only([each for each in holdings if not each.state.inherited] or holdings[-1:])
        if not is_exit and self._thread_local and (only.is_block or caller in self._refused):
            raise RuntimeError(f"{self._name} was not acquired by this thread or task; use the holder's grant")
        return only

    def choose_to_release(self, caller: Owner) -> G:
        holding = self.choose(caller)
        holding.is_released_by_owner = holding.owner == caller
        return holding.grant

    def end_block(
        self, holding: Holding[G] | None, caller: Owner, error: BaseException | None
    ) -> tuple[G, LockLostError | None]:
        """Return the grant to release, and the error that replaces an interruption.

        `holding` is None if a wrapper calls the exit method.
        """
        holding = holding or self.choose(caller, is_exit=True)
        is_interrupted = holding.interrupter is not None and holding.interrupter.end(error)
        loss = holding.state.loss() if is_interrupted else None
        again = [each for each in self._acquired_by(holding.owner) if not each.is_block]
        if holding.is_released_by_owner and again:  # the block has called `release`, and then `acquire`
            return self._only(again).grant, loss
        return holding.grant, loss

    def _acquired_by(self, caller: Owner) -> list[Holding[G]]:
        own = [each for each in self._holdings.copy().values() if each.owner == caller]
        return [each for each in own if not each.state.given_up and not each.state.inherited] or own[-1:]

    def _only(self, holdings: list[Holding[G]]) -> Holding[G]:
        if len(holdings) > 1:
            raise RuntimeError(
                f"{self._name} has {len(holdings)} grants, and it is not clear which one is meant; "
                "keep the grant that `acquire()` returns, and call `grant.release()`"
            )
        return holdings[0]
