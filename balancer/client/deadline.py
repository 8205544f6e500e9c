"""A timer for answers of the cluster, which does not blame the cluster for a stall of this process.

After a stall, such as a C call that keeps the GIL, a plain timer fires although the answer already waits in the socket.
This timer takes several short steps at its end, and the event loop reads between them. Without a stall, it is on time.
"""

import asyncio
from collections.abc import Callable

_STEPS = 3  # to poll the socket, to read it, and to run the task that waits
_STEP = 0.004  # seconds; event loops round to milliseconds


class Deadline:
    """Calls `expire` after `seconds`, unless it is cancelled."""

    def __init__(self, seconds: float, expire: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._when = self._loop.time() + seconds
        self._expire = expire
        self._timer = self._loop.call_later(max(0.0, seconds - _STEPS * _STEP), self._step, _STEPS)

    def cancel(self) -> None:
        self._timer.cancel()

    def _step(self, steps_left: int) -> None:
        if not steps_left:
            self._expire()
            return
        delay = (self._when - self._loop.time()) / steps_left
        self._timer = self._loop.call_later(max(delay, _STEP / 2), self._step, steps_left - 1)
