"""Waits for the first of several things."""

import asyncio
from collections.abc import Coroutine, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any


async def until_set(event: asyncio.Event, within: float | None) -> bool:
    """Wait for `event`, but at most `within` seconds. None is no limit. Returns False if the time has run out."""
    with suppress(TimeoutError):
        async with asyncio.timeout(within):
            return await event.wait()
    return False


@contextmanager
def started[T](works: Iterable[Coroutine[Any, Any, T]]) -> Iterator[list[asyncio.Task[T]]]:
    """Run `works` as tasks, and cancel them at the end of the block. Unlike a TaskGroup, it wraps no error."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        yield tasks
    finally:
        for task in tasks:
            task.cancel()


async def until_one_ends(*works: Coroutine[Any, Any, object]) -> None:
    """Run `works` until the first has ended, and raise its error. The others have ended when this returns."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def first_of(*candidates: asyncio.Event | asyncio.Future[Any]) -> None:
    """Wait until an event is set or a future is done. The futures are never cancelled, and keep their errors."""
    futures = [each for each in candidates if not isinstance(each, asyncio.Event)]
    waiters = [asyncio.create_task(each.wait()) for each in candidates if isinstance(each, asyncio.Event)]
    try:
        await asyncio.wait([*futures, *waiters], return_when=asyncio.FIRST_COMPLETED)
    finally:
        for waiter in waiters:
            waiter.cancel()
