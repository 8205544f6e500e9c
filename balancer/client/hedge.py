"""A hedged request: if a member is silent, a copy goes to another one, and the first answer counts."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from balancer.client.deadline import Deadline
from balancer.client.errors import RefusedError

HEDGE_AFTER = 0.25
"""Seconds. A working member answers a small request much sooner, and the shortest lease lasts much longer."""

type Request = Coroutine[Any, Any, bytes]


class Hedge:
    """One request. `copy` returns the second request, or None if there is nobody else to ask."""

    def __init__(self, copy: Callable[[], Request | None]) -> None:
        self._copy = copy
        self._second: asyncio.Task[bytes] | None = None
        self._scope = asyncio.timeout(None)
        self._finished = False

    async def run(self, first: Awaitable[bytes], delay: float) -> bytes:
        """Await `first` in the caller's task, so that a punctual answer costs no further turns of the event loop."""
        timer = Deadline(delay, self._send_copy)
        try:
            async with self._scope:
                return await first
        except TimeoutError:
            if self._second is None or not self._scope.expired():
                raise
        finally:
            self._finished = True
            timer.cancel()
            if self._second is not None:
                self._second.cancel()
        return self._second.result()

    def _send_copy(self) -> None:
        if request := self._copy():
            self._second = asyncio.create_task(request)
            self._second.add_done_callback(self._end_first)

    def _end_first(self, second: asyncio.Task[bytes]) -> None:
        is_answered = not second.cancelled() and isinstance(second.exception(), RefusedError | None)
        if is_answered and not self._finished:
            self._scope.reschedule(0)
