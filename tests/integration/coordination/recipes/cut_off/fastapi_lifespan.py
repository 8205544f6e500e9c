"""A lifespan holds the election around a task. The task stops only because a `finally` clause cancels it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import uvicorn
from balancer_client import Coordination
from fastapi import FastAPI

from cut_off.leader import NAME, TERMS, note


async def schedule() -> None:
    while True:
        note()
        await asyncio.sleep(0.1)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with Coordination().election(NAME, **TERMS):
        task = asyncio.create_task(schedule())
        try:
            yield
        finally:
            task.cancel()
            note("stopped")


uvicorn.run(FastAPI(lifespan=lifespan), host="127.0.0.1", port=0)
