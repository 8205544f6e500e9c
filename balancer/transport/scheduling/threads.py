"""Threads for calls that can block for a long time, such as a DNS lookup, or `stat` on a disk that hangs."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Semaphore, Thread
from typing import Any, NamedTuple


class _Job(NamedTuple):
    """Work for a thread, and the future that gets the result."""

    work: Callable[[], Any]
    result: asyncio.Future[Any]


class LookUpThreads:
    """A pool of up to `most` threads, which start on demand.

    Even a blocked thread does not delay the end of the process.
    """

    def __init__(self, most: int) -> None:
        self._most = most
        self._count = 0
        self._jobs: SimpleQueue[_Job] = SimpleQueue()
        self._idle = Semaphore(0)

    async def run[T](self, work: Callable[[], T]) -> T:
        """Run `work()` in a thread and return its result. If the call is cancelled before a thread is free, `work` does
        not run.
        """
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._jobs.put(_Job(work, result))
        if not self._idle.acquire(blocking=False) and self._count < self._most:
            self._count += 1
            Thread(target=self._serve, name=f"look-up {self._count}", daemon=True).start()
        return await result

    def _serve(self) -> None:
        while True:
            try:
                job = self._jobs.get_nowait()
            except Empty:
                self._idle.release()
                job = self._jobs.get()
            if not job.result.cancelled():
                done: list[Any] = []
                try:
                    done.append(job.work())
                # After an unexpected error, the thread ends with a traceback. Set a result even then, or the caller
                # would wait for ever.
                finally:
                    with suppress(RuntimeError):  # the event loop is closed because the daemon ends
                        job.result.get_loop().call_soon_threadsafe(_settle, job.result, done)


def _settle(result: asyncio.Future[Any], done: list[Any]) -> None:
    if result.cancelled():
        return
    if done:
        result.set_result(done[0])
    else:
        result.set_exception(RuntimeError("a look-up ended with an error of the program; standard error has it"))
