"""Background tasks of a client: lease renewals and cleanups. They end with the client, or with their event loop."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from balancer.client.loop_local import LoopLocal

T = TypeVar("T")
Revoke = Callable[[], Coroutine[Any, Any, None]]

LAST_TRY = 1.0
"""Seconds for a cleanup that only spares others the wait for a TTL."""


class _Tasks:
    """The tasks in one event loop."""

    def __init__(self) -> None:
        self.running: set[asyncio.Task[Any]] = set()
        self.cleanups: set[asyncio.Task[Any]] = set()
        self.revocations: set[Revoke] = set()  # running or cancelled

    async def finish_revocations(self) -> None:
        """`asyncio.run` cancels all tasks at its end. Without this, a key would block its lock for a TTL."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_TRY):
                await asyncio.gather(*(revoke() for revoke in self.revocations), return_exceptions=True)


class Background:
    """A set of tasks. No task runs after `close`."""

    def __init__(self) -> None:
        self._tasks = LoopLocal(_Tasks, _Tasks.finish_revocations)
        self.closed = False
        """Whether `close` was called. Tasks that start after that are cancelled at once."""

    def task(self, work: Coroutine[Any, Any, T], name: str) -> "asyncio.Task[T]":
        """Start a task that `close` cancels at once."""
        return self._started(work, name, self._tasks.get().running)

    def cleanup(self, work: Coroutine[Any, Any, T], name: str) -> "asyncio.Task[T]":
        """Start a cleanup task. `close` gives it some time to finish."""
        return self._started(work, name, self._tasks.get().cleanups)

    def revocation(self, revoke: Revoke, name: str) -> "asyncio.Task[None]":
        """Start a cleanup task that is repeated if the end of the event loop cancels it."""
        unfinished = self._tasks.get().revocations

        def forget(task: asyncio.Task[None]) -> None:
            if self.closed or not task.cancelled():
                unfinished.discard(revoke)

        unfinished.add(revoke)
        task = self.cleanup(revoke(), name)
        task.add_done_callback(forget)
        return task

    async def flush(self, timeout: float) -> None:
        """Wait at most `timeout` seconds for the cleanup tasks that run now."""
        if cleanups := self._tasks.get().cleanups:
            await asyncio.wait(cleanups, timeout=timeout)

    async def close(self, grace: float) -> None:
        """Cancel all tasks of this event loop. Cleanup tasks have `grace` seconds before they are cancelled."""
        tasks = self._tasks.peek()
        if tasks is None:
            self.closed = True
            return
        await cancel_all(tasks.running)
        with suppress(TimeoutError):
            async with asyncio.timeout(grace):
                while tasks.cleanups:  # a cleanup task may start another cleanup task
                    await asyncio.wait(tasks.cleanups)
        self.closed = True
        await cancel_all(tasks.cleanups)

    def _started(self, work: Coroutine[Any, Any, T], name: str, where: "set[asyncio.Task[Any]]") -> "asyncio.Task[T]":
        task = asyncio.get_running_loop().create_task(work, name=name)
        if self.closed:  # a cancelled task may still start a cleanup
            task.cancel()
        where.add(task)
        task.add_done_callback(where.discard)
        # If no caller awaits the task, asyncio logs its exception as never retrieved. Reading the exception prevents
        # that.
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        return task


async def cancel_all(tasks: "set[asyncio.Task[Any]]") -> None:
    for task in [*tasks]:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
