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


class _Thread:
    """The open files of a thread in /proc."""

    def __init__(self, pid: int, task: int) -> None:
        self._files = [os.open(f"/proc/{pid}/task/{task}/{name}", os.O_RDONLY) for name in ("stat", "syscall")]

    def sleeps_in(self, calls: tuple[bytes, ...]) -> bool:
        """`syscall` alone is not enough: it still names the call while another processor wakes the thread."""
        stat, syscall = self._files
        return b") S " in os.pread(stat, 60, 0) and os.pread(syscall, 10, 0).partition(b" ")[0] in calls

    def close(self) -> None:
        for descriptor in self._files:
            os.close(descriptor)


class Idleness:
    """Watches a worker with its threads, and the supervisor, which has the cache."""

    def __init__(self, worker: int, supervisor: int) -> None:
        self._worker = worker
        self._loops = [_Thread(pid, pid) for pid in (worker, supervisor)]
        self._turns = [os.open(f"/proc/{pid}/task/{pid}/schedstat", os.O_RDONLY) for pid in (worker, supervisor)]
        self._tasks = os.open(f"/proc/{worker}/task", os.O_RDONLY)
        self._links = 0
        self._threads: list[_Thread] = []

    def wait(self, *, loop_alone: bool) -> None:
        """`loop_alone` means that only the worker's event loop can have work. Raises ComparisonError if the daemon
        stays busy.
        """
        until = time.monotonic() + _BUSY_MAX
        while not (self._loops[0].sleeps_in(_EPOLL) and (loop_alone or self._all_sleep())):
            if time.monotonic() > until:
                raise ComparisonError(f"the daemon was busy for {_BUSY_MAX:g} s")
            time.sleep(_PAUSE)

    def _all_sleep(self) -> bool:
        """A thread can wake one that was already checked. So check twice, and see that no event loop ran meanwhile."""
        before = [os.pread(turns, 100, 0) for turns in self._turns]
        try:
            self._find_threads()
            asleep = all(thread.sleeps_in(_FUTEX) for thread in self._threads * 2)
        except ProcessLookupError, FileNotFoundError:  # a thread has ended
            self._links = 0
            return False
        asleep = asleep and all(loop.sleeps_in(_EPOLL) for loop in self._loops)
        return asleep and before == [os.pread(turns, 100, 0) for turns in self._turns]

    def _find_threads(self) -> None:
        links = os.fstat(self._tasks).st_nlink
        if links != self._links:
            self._links = links
            while self._threads:
                self._threads.pop().close()
            for task in map(int, os.listdir(self._tasks)):
                if task != self._worker:
                    self._threads.append(_Thread(self._worker, task))

    def close(self) -> None:
        for thread in (*self._loops, *self._threads):
            thread.close()
        for descriptor in (*self._turns, self._tasks):
            os.close(descriptor)
