"""If several callers need the same expensive answer at the same time, this module computes the answer only once."""

import asyncio
from collections.abc import Awaitable, Callable


class Coalesced[T]:
    """Calls `make()` once, and gives the result to all callers that are waiting.

    A caller that arrives while `make` runs waits for the next run. So no caller gets an answer that was computed before
    its call. `make` never runs twice at the same time. If a caller is cancelled, the other callers still get the
    answer.
    """

    def __init__(self, make: Callable[[], Awaitable[T]]) -> None:
        self._make = make
        self._at_work = asyncio.Lock()
        self._next: asyncio.Task[T] | None = None

    async def __call__(self) -> T:
        """Return a new answer, or raise the exception of `make`."""
        if self._next is None:
            self._next = asyncio.create_task(self._answer())
        return await asyncio.shield(self._next)

    async def _answer(self) -> T:
        async with self._at_work:
            self._next = None
            return await self._make()
