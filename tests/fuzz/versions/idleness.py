"""Waits until a daemon has done all that it can do without further input.

On the loopback interface, `send` wakes the receiver before it returns. So if all threads sleep after a write, the
daemon has read these bytes alone, and has written all that follows from them.
"""

import os
import time

from tests.fuzz.versions.transcript import ComparisonError

_EPOLL = (b"232", b"281", b"441", b"22")  # the numbers of the system calls on x86-64 and on ARM
_FUTEX = (b"202", b"98")
_PAUSE = 0.00002  # seconds
_BUSY_MAX = 60.0  # seconds


class Idleness:
    """Watches a worker with its threads, and the supervisor, which has the cache."""

    def __init__(self, worker: int, supervisor: int) -> None:
        self._worker = worker
        loops = [f"/proc/{pid}/task/{pid}" for pid in (worker, supervisor)]
        self._loops = [os.open(f"{loop}/syscall", os.O_RDONLY) for loop in loops]
        self._turns = [os.open(f"{loop}/schedstat", os.O_RDONLY) for loop in loops]
        self._tasks = os.open(f"/proc/{worker}/task", os.O_RDONLY)
        self._links = 0
        self._threads: list[int] = []

    def wait(self, *, loop_alone: bool) -> None:
        """`loop_alone` means that only the worker's event loop can have work. Raises ComparisonError if the daemon
        stays busy.
        """
        until = time.monotonic() + _BUSY_MAX
        while not (_sleep_in(self._loops[:1], _EPOLL) if loop_alone else self._is_idle()):
            if time.monotonic() > until:
                raise ComparisonError(f"the daemon was busy for {_BUSY_MAX:g} s")
            time.sleep(_PAUSE)

    def _is_idle(self) -> bool:
        """A thread can wake one that was already checked. So check twice, and see that no event loop ran meanwhile."""
        if not _sleep_in(self._loops, _EPOLL):
            return False
        before = [os.pread(turns, 100, 0) for turns in self._turns]
        try:
            self._find_threads()
            asleep = _sleep_in(self._threads * 2, _FUTEX) and _sleep_in(self._loops, _EPOLL)
        except (ProcessLookupError, FileNotFoundError):  # a thread has ended
            self._links = 0
            return False
        return asleep and before == [os.pread(turns, 100, 0) for turns in self._turns]

    def _find_threads(self) -> None:
        links = os.fstat(self._tasks).st_nlink
        if links != self._links:
            self._links = links
            while self._threads:
                os.close(self._threads.pop())
            for task in os.listdir(self._tasks):
                if int(task) != self._worker:
                    self._threads.append(os.open(f"{task}/syscall", os.O_RDONLY, dir_fd=self._tasks))

    def close(self) -> None:
        for descriptor in (*self._loops, *self._turns, self._tasks, *self._threads):
            os.close(descriptor)


def _sleep_in(threads: list[int], calls: tuple[bytes, ...]) -> bool:
    return all(os.pread(thread, 200, 0).partition(b" ")[0] in calls for thread in threads)
