"""Waits for the first of several things."""

import asyncio
from contextlib import suppress
from typing import Any


async def until_set(event: asyncio.Event, within: float | None) -> None:
    """Wait for `event`, but at most `within` seconds. None is no limit."""
    with suppress(TimeoutError):
        async with asyncio.timeout(within):
            await event.wait()


async def first_of(*candidates: asyncio.Event | asyncio.Future[Any]) -> None:
    """Wait until an event is set or a future is done. The futures are never cancelled, and keep their errors."""
    futures = [each for each in candidates if not isinstance(each, asyncio.Event)]
    waiters = [asyncio.create_task(each.wait()) for each in candidates if isinstance(each, asyncio.Event)]
    try:
        await asyncio.wait([*futures, *waiters], return_when=asyncio.FIRST_COMPLETED)
    finally:
        for waiter in waiters:
            waiter.cancel()
