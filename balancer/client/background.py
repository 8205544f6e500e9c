"""Background tasks of a client: lease renewals and cleanups. They end with the client, or with their event loop."""

import asyncio
from collections.abc import Callable, Collection, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from balancer.client.errors import CoordinationError
from balancer.client.loop_local import LoopLocal, running_loop
from balancer.client.retries import is_transient, log

LAST_TRY = 1.0
"""Seconds for a cleanup that only spares others the wait for a TTL."""

_PAUSE = 0.25  # seconds between two attempts of a cleanup; each attempt has a backoff of its own
_REQUESTS_MAX = 16  # of each kind at a time, so that a thousand locks do not need a thousand connections
_CHECKS_MAX = 4  # fewer, because a slow cluster must spend its time on renewals


class Cleanup(NamedTuple):
    """`attempt` is safe to repeat. `subject` names what stays if it fails, or is "" if that harms nobody."""

    attempt: Callable[[], Coroutine[Any, Any, None]]
    subject: str


class Delayed:
    """A task that starts after some seconds. Until then it is only a timer, which is much cheaper to cancel."""

    def __init__(self, seconds: float, start: Callable[[], asyncio.Task[None]], waiting: set[Delayed]) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting = waiting
        self._step: asyncio.TimerHandle | asyncio.Task[None] = self._loop.call_later(seconds, self._begin, start)
        waiting.add(self)

    def cancel(self) -> None:
        """Any thread may call this. The task cannot cancel itself."""
        if self._loop is not running_loop():
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self.cancel)
        elif self._step is not asyncio.current_task():
            self._waiting.discard(self)
            self._step.cancel()

    def _begin(self, start: Callable[[], asyncio.Task[None]]) -> None:
        self._waiting.discard(self)
        self._step = start()


class _Tasks:
    """The tasks in one event loop."""

    def __init__(self) -> None:
        self.running: set[asyncio.Task[Any]] = set()
        self.delayed: set[Delayed] = set()  # not yet in `running`
        self.cleanups: set[asyncio.Task[Any]] = set()
        self.deferred: dict[Cleanup, None] = {}  # not yet due, failed, or cancelled
        self.renewals = asyncio.Semaphore(_REQUESTS_MAX)
        self.waiter_renewals = asyncio.Semaphore(_REQUESTS_MAX)
        self.waiter_checks = asyncio.Semaphore(_CHECKS_MAX)
        self._attempts = asyncio.Semaphore(_REQUESTS_MAX)

    async def attempt(self, cleanup: Cleanup) -> CoordinationError | None:
        try:
            async with self._attempts:
                await cleanup.attempt()
        except CoordinationError as error:
            return error
        return None

    async def cancel_running(self) -> None:
        for delayed in [*self.delayed]:
            delayed.cancel()
        await cancel_all(self.running)

    async def aclose(self) -> None:
        await self.cancel_running()  # `asyncio.run` has cancelled only the tasks that had started
        await self.finish_deferred()

    async def finish_deferred(self, timeout: float = LAST_TRY) -> None:
        """`asyncio.run` cancels all tasks at its end. Without this, a key would block its lock for a TTL."""
        attempts = {asyncio.create_task(self.attempt(cleanup)): cleanup for cleanup in self.deferred}
        self.deferred.clear()
        if not attempts:
            return
        try:
            await asyncio.wait(attempts, timeout=timeout)
        finally:
            await cancel_all(attempts)
        for task, cleanup in attempts.items():
            if task.cancelled() or task.result():
                _warn(cleanup, "may stay until its TTL ends: the cluster has not confirmed its release")


class Background:
    """A set of tasks. No task runs after `close`."""

    def __init__(self) -> None:
        self._tasks = LoopLocal(_Tasks, _Tasks.aclose)
        self.closing = False
        """Whether `close` was called."""
        self.closed = False
        """Whether the time for cleanups is over. Tasks that start after that are cancelled at once."""

    @property
    def renewals(self) -> asyncio.Semaphore:
        """Limits the periodic requests of leases and held locks."""
        return self._tasks.get().renewals

    @property
    def waiter_renewals(self) -> asyncio.Semaphore:
        """Limits the renewals of waiters. Behind hundreds of them, that of a holder would come too late."""
        return self._tasks.get().waiter_renewals

    @property
    def waiter_checks(self) -> asyncio.Semaphore:
        """Limits the reads with which waiters check their watches."""
        return self._tasks.get().waiter_checks

    def task[T](self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Start a task that `close` cancels at once."""
        return self._started(work, name, self._tasks.get().running)

    def unawaited(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Like `task`, if nobody reads the result. The event loop then reports an internal error."""
        task = self.task(work, name)
        task.add_done_callback(_raise_error)
        return task

    def later(self, seconds: float, work: Callable[[], Coroutine[Any, Any, None]], name: str) -> Delayed:
        """Like `unawaited`, for work that begins after `seconds` and is usually cancelled before."""
        return Delayed(seconds, lambda: self.unawaited(work(), name), self._tasks.get().delayed)

    def cleanup[T](self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Start a cleanup task. `close` gives it some time to finish."""
        return self._started(work, name, self._tasks.get().cleanups)

    def insist(self, cleanup: Cleanup) -> asyncio.Task[CoordinationError | None]:
        """Repeat a cleanup until it has worked. The returned task ends with the first attempt, and gives its error.

        To wait for the TTL is not enough, because a new leader of the cluster starts each TTL again.
        """
        self.defer(cleanup)
        return self.cleanup(self._attempt_first(cleanup), f"release {cleanup.subject}")

    def defer(self, cleanup: Cleanup) -> None:
        """Try a cleanup when the client or the event loop ends."""
        self._tasks.get().deferred[cleanup] = None

    def withdraw(self, cleanup: Cleanup) -> bool:
        """Undo `defer`. Returns False if it is too late."""
        deferred = self._tasks.get().deferred
        was_deferred = cleanup in deferred
        deferred.pop(cleanup, None)
        return was_deferred

    async def flush(self, timeout: float) -> None:
        """Wait at most `timeout` seconds for the cleanup tasks that run now."""
        if cleanups := self._tasks.get().cleanups:
            await asyncio.wait(cleanups, timeout=timeout)

    async def finish(self, grace: float) -> None:
        """Give all cleanups of this event loop `grace` seconds, also the deferred ones."""
        tasks = self._tasks.get()
        now = asyncio.get_running_loop().time
        until = now() + grace
        while tasks.cleanups and now() < until:  # a cleanup task may start another cleanup task
            await asyncio.wait(tasks.cleanups, timeout=until - now())
        await tasks.finish_deferred(min(until - now(), LAST_TRY))

    async def close(self, grace: float) -> None:
        """Cancel all tasks of this event loop. Cleanup tasks have `grace` seconds before they are cancelled."""
        self.closing = True
        tasks = self._tasks.peek()
        if tasks is None:
            self.closed = True
            return
        await tasks.cancel_running()
        await self.finish(grace)
        self.closed = True
        await cancel_all(tasks.cleanups | tasks.running)

    async def _attempt_first(self, cleanup: Cleanup) -> CoordinationError | None:
        error = await self._tasks.get().attempt(cleanup)
        if error is not None and is_transient(error) and cleanup.subject:
            _warn(cleanup, f"is not released yet; the client tries again while it runs: {error}")
            self.task(self._repeat(cleanup, error), f"release {cleanup.subject}")
        else:
            self._conclude(cleanup, error)
        return error

    async def _repeat(self, cleanup: Cleanup, error: CoordinationError | None) -> None:
        while error is not None and is_transient(error):
            await asyncio.sleep(_PAUSE)
            error = await self._tasks.get().attempt(cleanup)
        self._conclude(cleanup, error)

    def _conclude(self, cleanup: Cleanup, error: CoordinationError | None) -> None:
        self.withdraw(cleanup)
        if error is not None:
            _warn(cleanup, f"may stay until its TTL ends: {error}")

    def _started[T](self, work: Coroutine[Any, Any, T], name: str, where: set[asyncio.Task[Any]]) -> asyncio.Task[T]:
        task = asyncio.get_running_loop().create_task(work, name=name)
        if self.closed:  # a cancelled task may still start a cleanup
            task.cancel()
        where.add(task)
        task.add_done_callback(partial(_forget, where))
        return task


def _forget(tasks: set[asyncio.Task[Any]], task: asyncio.Task[Any]) -> None:
    tasks.discard(task)
    if not task.cancelled():
        task.exception()  # if no caller awaits the task, asyncio would log the exception as never retrieved


def _raise_error(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        task.result()


def _warn(cleanup: Cleanup, problem: str) -> None:
    if cleanup.subject:
        log.warning("%s %s", cleanup.subject, problem)


async def cancel_all(tasks: Collection[asyncio.Task[Any]]) -> None:
    for task in [*tasks]:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
