"""The same small programs give the same results with the locks of `threading` or `asyncio`, and with ours."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress
from itertools import product
from typing import Any

import pytest

from balancer.client import Coordination, blocking
from tests.support.daemons.queries import PATIENCE

type Program = Callable[[Any, int], Any]

# ---- threading


def free_places(lock: Any) -> int:
    grants = list(iter(lambda: lock.acquire(blocking=False), False))
    for grant in grants:
        (lock if grant is True else grant).release()
    return len(grants)


def threads_take_turns(lock: Any, limit: int) -> int:
    inside = []
    full = threading.Barrier(limit, timeout=PATIENCE)

    def work(number: int) -> int:
        with lock:
            inside.append(number)
            full.wait()
            together = len(inside)
            inside.remove(number)
        return together

    with ThreadPoolExecutor(12) as threads:
        return max(threads.map(work, range(12)))


def a_block_raises(lock: Any, limit: int) -> int:
    with suppress(KeyError), lock:
        during = free_places(lock)
        raise KeyError
    return during


def a_block_pauses(lock: Any, limit: int) -> int:
    with lock:
        lock.release()
        during = free_places(lock)
        lock.acquire()
    return during


def another_thread_closes_stacks(lock: Any, limit: int) -> list[int]:
    stacks = [ExitStack() for _ in range(limit)]
    for stack in stacks:
        stack.enter_context(lock)
    free = []
    with ThreadPoolExecutor(1) as threads:
        for stack in stacks:
            threads.submit(stack.close).result()
            free.append(free_places(lock))
    return free


def a_free_lock_is_released(lock: Any, limit: int) -> None:
    with pytest.raises((RuntimeError, ValueError)):
        lock.release()


def jobs_release(lock: Any, limit: int) -> list[None]:
    with ThreadPoolExecutor(4) as threads:
        jobs = [lock.acquire() and threads.submit(lock.release) for _ in range(8)]
    return [job.result() for job in jobs]


def tasks_use_to_thread(lock: Any, limit: int) -> list[bool]:
    async def work() -> bool:
        acquired = await asyncio.to_thread(lock.acquire)
        await asyncio.to_thread(lock.release)
        return bool(acquired)

    async def serve() -> list[bool]:
        return await asyncio.gather(*(work() for _ in range(4)))

    return asyncio.run(serve())


WITH_OWNERS = [
    threads_take_turns,
    a_block_raises,
    a_block_pauses,
    another_thread_closes_stacks,
    a_free_lock_is_released,
]


@pytest.mark.parametrize("limit", [1, 3])
@pytest.mark.parametrize("thread_local", [True, False])
def test_like_threading(url: str, limit: int, thread_local: bool) -> None:
    programs = [*WITH_OWNERS]
    if limit == 1:  # with several holders, only `grant.release()` can tell whose grant ends
        programs += [jobs_release, tasks_use_to_thread]
    theirs = threading.Lock() if limit == 1 else threading.BoundedSemaphore(limit)
    with blocking.Coordination(url, timeout=PATIENCE) as client:
        ours = client.semaphore(f"threading-{limit}-{thread_local}", limit, ttl=600, thread_local=thread_local)
        for program in programs:
            assert program(ours, limit) == program(theirs, limit), program
            assert ours.holder() is None, program


# ---- asyncio


async def result_of(call: Any) -> Any:
    """Our `release` and `locked` need `await`."""
    return await call if asyncio.iscoroutine(call) else call


async def tasks_take_turns(lock: Any, limit: int) -> int:
    inside = []
    full = asyncio.Barrier(limit)

    async def work(number: int) -> int:
        async with lock:
            inside.append(number)
            await full.wait()
            together = len(inside)
            inside.remove(number)
        return together

    return max(await asyncio.gather(*map(work, range(12))))


async def workers_release(lock: Any, limit: int) -> None:
    async with asyncio.TaskGroup() as workers:
        for _ in range(8):
            await asyncio.wait_for(lock.acquire(), PATIENCE)
            workers.create_task(result_of(lock.release()))


async def a_waiter_times_out(lock: Any, limit: int) -> bool:
    async with AsyncExitStack() as stack:
        for _ in range(limit):
            await stack.enter_async_context(lock)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(lock.acquire(), 0.05)
        return await result_of(lock.locked())


async def a_holder_is_cancelled(lock: Any, limit: int) -> None:
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(None) as scope, lock:
            scope.reschedule(0)
            await asyncio.Event().wait()


async def an_async_block_pauses(lock: Any, limit: int) -> bool:
    async with lock:
        await result_of(lock.release())
        during = await result_of(lock.locked())
        await lock.acquire()
    return during


FOR_ANY_LIMIT = [tasks_take_turns, a_waiter_times_out, a_holder_is_cancelled, an_async_block_pauses]


@pytest.mark.parametrize(("limit", "program"), [*product([1, 3], FOR_ANY_LIMIT), (1, workers_release)])
def test_like_asyncio(url: str, limit: int, program: Program) -> None:
    async def compare() -> None:
        theirs = asyncio.Lock() if limit == 1 else asyncio.BoundedSemaphore(limit)
        async with asyncio.timeout(PATIENCE), Coordination(url, timeout=PATIENCE) as client:
            ours = client.semaphore(f"{program.__name__}-{limit}", limit, ttl=600)
            assert await program(ours, limit) == await program(theirs, limit)
            async with client.lock(ours.name):  # this waits until all places are free
                pass

    asyncio.run(compare())
