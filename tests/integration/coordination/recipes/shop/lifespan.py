"""A lifespan takes a lock in a task. uvicorn dies of its signal, so no exit handler releases the lock."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from balancer_client import Coordination
from fastapi import FastAPI

client = Coordination()


async def become_primary() -> None:
    async with client.lock("primary", ttl=600):
        Path("primary").touch()
        await asyncio.Event().wait()


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    task = asyncio.create_task(become_primary())
    yield
    task.cancel()
    await client.close()


app = FastAPI(lifespan=lifespan)
