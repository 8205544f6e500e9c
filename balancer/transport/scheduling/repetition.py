"""Work that runs many times per second, straight from a timer of the event loop.

A loop with `asyncio.sleep` also needs a future, a step of its task and a system call for each round.
"""

import asyncio
from collections.abc import Callable


async def repeat(step: Callable[[], float | None], *, after: float) -> None:
    """Call `step` after `after` seconds, and again after as many seconds as it returns, until it returns None.

    Raises what `step` raises. The event loop reports that error too.
    """
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[None] = loop.create_future()
    loop.call_later(after, _run_step, step, ended)
    await ended


def _run_step(step: Callable[[], float | None], ended: asyncio.Future[None]) -> None:
    if ended.cancelled():
        return
    try:
        pause = step()
    except Exception as error:
        ended.set_exception(error)
        raise
    if pause is None:
        ended.set_result(None)
    else:
        ended.get_loop().call_later(pause, _run_step, step, ended)
