"""Shares the event loop among clients that cause much work: each iteration of the loop does only a small part of the
waiting work.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from balancer.clock import monotonic

# If the last turn took more than this many seconds, the event loop is busy. A queue with `careful` then does only one
# part of its work in the next turn.
LONG_TURN: Final = 0.001


async def in_turns(steps: Iterable[object]) -> None:
    """Take all `steps`. After each, other tasks can run."""
    for _ in steps:
        await asyncio.sleep(0)


class Turns[T]:
    """A queue of objects that have work, such as connections with many requests.

    `work(each)` does one part of the work of an object, and returns whether the object has more work. If `work` raises
    an exception, the object leaves the queue. The queue works in rounds ("turns") of at most `most` parts. `pause` is
    the number of seconds between two turns. If `pause` is 0, one turn runs in each iteration of the event loop.
    """

    __slots__ = ("_began", "_careful", "_loop", "_most", "_pause", "_waiting", "_work")

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        work: Callable[[T], bool],
        most: int,
        *,
        careful: bool = False,
        pause: float = 0.0,
    ) -> None:
        self._loop = loop
        self._work = work
        self._most = most
        self._careful = careful
        self._pause = pause
        self._waiting: deque[T] = deque()
        self._began = 0.0  # when the last turn began

    @property
    def busy(self) -> bool:
        return bool(self._waiting)

    def enter(self, each: T) -> None:
        """Add an object to the queue. It stays there until its work is done."""
        if not self._waiting:
            self._plan()
        self._waiting.append(each)

    def _plan(self) -> None:
        if self._pause:
            self._loop.call_later(self._pause, self._next_turn)
        else:
            self._loop.call_soon(self._next_turn)

    def _next_turn(self) -> None:
        waiting = self._waiting
        most = self._most
        if self._careful:
            now = monotonic()
            if now - self._began >= LONG_TURN and len(waiting) >= most:
                most = 1
            self._began = now
        try:
            for _ in range(most):
                if not waiting:
                    break
                more = False
                try:
                    more = self._work(waiting[0])
                finally:
                    each = waiting.popleft()
                    if more:
                        waiting.append(each)
        finally:
            if waiting:
                self._plan()
