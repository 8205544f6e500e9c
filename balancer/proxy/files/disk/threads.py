"""The threads in which a worker reads files. The event loop itself uses only what the kernel has cached.

With `concurrent.futures`, each switch between threads would cost twice as much CPU time.
"""

import asyncio
import os
import threading
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, Final

from balancer.proxy.files.disk.stored_file import StoredFile

THREADS_PER_GROUP: Final = 8
"""A group has the tasks of one disk or route, so a disk that hangs leaves threads to the others. A disk serves few
requests at the same time. Further tasks wait in a queue. Each client has at most one task there.
"""
THREADS_MAX: Final = 8 * THREADS_PER_GROUP  # per worker
type _Task = tuple[Callable[[], Any], Callable[[Any, OSError | None], None], int]


class FileThreads:
    """Runs blocking functions. A new thread starts when all threads are busy. Threads run until the process ends."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._tasks: SimpleQueue[_Task] = SimpleQueue()
        self._threads = 0
        self._unfinished = 0
        self._group_sizes: dict[int, int] = {}
        self._waiting: dict[int, deque[_Task]] = {}  # the tasks above THREADS_PER_GROUP

    def run[T](self, function: Callable[[], T], done: Callable[[T | None, OSError | None], None], group: int) -> None:
        """Call `function` in a thread, and then `done` in the event loop, with the result or the error."""
        size = self._group_sizes[group] = self._group_sizes.get(group, 0) + 1
        if size > THREADS_PER_GROUP:
            self._waiting.setdefault(group, deque()).append((function, done, group))
            return
        self._unfinished += 1
        if self._unfinished > self._threads and self._threads < THREADS_MAX:
            self._threads += 1
            # A daemon thread does not keep the process alive if a disk never answers.
            threading.Thread(target=self._serve, name="files", daemon=True).start()
        self._tasks.put((function, done, group))

    def _serve(self) -> None:
        while True:
            function, done, group = self._tasks.get()
            result, error = None, None
            try:
                result = function()
            except OSError as failed:
                error = failed
            try:
                self._loop.call_soon_threadsafe(self._finish, group, done, result, error)
            except RuntimeError:  # the loop is closed, because the process ends
                return
            # Otherwise, the content of a file would stay in memory until the next task.
            del function, done, result, error

    def _finish(
        self, group: int, done: Callable[[Any, OSError | None], None], result: object, error: OSError | None
    ) -> None:
        if left := self._group_sizes.pop(group) - 1:
            self._group_sizes[group] = left
        if left >= THREADS_PER_GROUP:
            self._tasks.put(self._waiting[group].popleft())
        else:
            self._waiting.pop(group, None)
            self._unfinished -= 1
        done(result, error)

    def hold(self, file: StoredFile) -> None:
        """Keep the descriptor of a file open until `release`."""
        file.users += 1

    def release(self, file: StoredFile) -> None:
        """Close the descriptor of a file if nothing else needs it."""
        file.users -= 1
        if not file.users and file.descriptor >= 0:
            descriptor, file.descriptor = file.descriptor, -1
            # If the file was deleted, closing it frees its blocks, which can take long.
            self.run(lambda: os.close(descriptor), lambda _, error: None, file.device)
