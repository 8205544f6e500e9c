"""A readers-writer lock: several tasks can share it, or one task can hold it alone."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class SharedLock:
    """A lock for the configuration of the workers. Tasks get the lock in the order in which they asked.

    Tasks that start or end workers share the lock. A task that changes the configuration holds the lock alone.
    """

    def __init__(self) -> None:
        self._entrance = asyncio.Lock()
        self._holders = 0
        self._free = asyncio.Event()
        self._free.set()

    @asynccontextmanager
    async def together(self) -> AsyncIterator[None]:
        async with self._entrance:
            self._holders += 1
            self._free.clear()
        try:
            yield
        finally:
            self._holders -= 1
            if not self._holders:
                self._free.set()

    @asynccontextmanager
    async def alone(self) -> AsyncIterator[None]:
        async with self._entrance:
            await self._free.wait()
            yield
