"""The shared tick of periodic tasks. A wake-up costs an idle process more than the work of most such tasks.

Invariant: the sleepers of one tick share one timer, so they run in the same turn of the event loop.
"""

import asyncio
from typing import Final
from weakref import WeakValueDictionary

TICK: Final = 0.5  # seconds

# Its timer keeps an event alive, so an entry ends with its tick or with its loop.
_ticks: WeakValueDictionary[tuple[asyncio.AbstractEventLoop, float], asyncio.Event] = WeakValueDictionary()


def nearest_tick(time: float) -> float:
    """All processes of a machine have the same ticks, because their loops read the same clock."""
    return round(time / TICK) * TICK


async def sleep_about(seconds: float) -> None:
    """Sleep until the tick that is nearest to `seconds` from now. That is up to TICK / 2 earlier or later."""
    if seconds < TICK:
        await asyncio.sleep(seconds)
        return
    loop = asyncio.get_running_loop()
    due = nearest_tick(loop.time() + seconds)
    tick = _ticks.get((loop, due))
    if tick is None:
        tick = _ticks[loop, due] = asyncio.Event()
        loop.call_at(due, tick.set)
    await tick.wait()
