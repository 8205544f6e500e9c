"""Waits in an event loop, real or virtual. Code without an event loop uses `daemon.wait_until`."""

import asyncio
from collections.abc import Awaitable, Callable


async def until(condition: Callable[[], object], seconds: float | None = 60.0, *, pause: float = 0.002) -> None:
    """Fail unless `condition` holds within `seconds`. With a `pause` of 0, check it after each turn of the loop."""
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(pause)


async def turns() -> None:
    """Let all tasks run."""
    for _ in range(10):
        await asyncio.sleep(0)


def run_in_time(scenario: Callable[[], Awaitable[None]], seconds: float = 60) -> None:
    async def running() -> None:
        async with asyncio.timeout(seconds):
            await scenario()

    asyncio.run(running())
