"""Tasks that nobody awaits. The event loop keeps only weak references to tasks, so their owner must keep them."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any


class Background:
    """`failed` gets the error of each task that has one. Without it, asyncio reports an error that nobody reads."""

    def __init__(self, failed: Callable[[BaseException], None] | None = None) -> None:
        self.running: set[asyncio.Task[Any]] = set()
        self._failed = failed

    def start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        return self.keep(asyncio.ensure_future(work))

    def keep[T](self, task: asyncio.Task[T]) -> asyncio.Task[T]:
        self.running.add(task)
        task.add_done_callback(self._ended)
        return task

    def cancel(self) -> None:
        for task in self.running:
            task.cancel()

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self.running.discard(task)
        if self._failed is not None and not task.cancelled() and (error := task.exception()):
            self._failed(error)
