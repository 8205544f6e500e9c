"""Process setup: signals, memory and titles of the daemon's processes."""

import gc
import os
import signal
import sys
from contextlib import suppress

from balancer.python_process import collect_rarely

HELD_BACK = {signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2}
"""The signals of terminals and operators. They are for the supervisor, also if they reach all our processes."""

# For each variable of glibc, the number of its option in malloc.h, and our value.
_MALLOC_OPTIONS = {
    "MALLOC_TRIM_THRESHOLD_": (-1, 16 * 1024**2),
    "MALLOC_MMAP_THRESHOLD_": (-3, 1024**2),
    "MALLOC_ARENA_MAX": (-8, 1),  # the heap of each thread would keep as much, out of the reach of `FreeMemory`
}

LARGE = 2
"""A configuration counts as large if building it caused at least this many garbage collections of young objects. This
number of collections corresponds to about 100,000 new objects.
"""

NEVER = 2**31 - 1
"""The threshold for a full garbage collection. It is so high that Python never starts one."""

SPARE_BLOCKS = 50_000
"""A process may grow by this many memory blocks, a few megabytes, before it looks for old reference cycles."""


def settle_memory() -> None:
    """Exclude all present objects from garbage collection, and make collections rare. Call this after the start."""
    gc.collect()
    gc.freeze()
    collect_rarely()


def collect_in_short_steps() -> None:
    """Let each garbage collection visit only the newest objects, at most about 10,000 of them. This takes a few
    milliseconds.

    Use this in a process that keeps millions of objects, where a full collection takes up to a second. A reference
    cycle that is still in use after the next 10,000 new objects then needs a `CycleCollector`.
    """
    gc.set_threshold(2_500, 2, NEVER)


class CycleCollector:
    """Bounds the memory of old reference cycles, in a process that avoids full collections because of their pause.

    A collection is due when the memory has doubled since the last one, so a process without such garbage rarely pauses.
    Memory is counted in the blocks of Python's allocator, about one for each object. `frozen_blocks` do not count,
    because a collection does not visit them.
    """

    def __init__(self, frozen_blocks: int = 0) -> None:
        self._frozen_blocks = frozen_blocks
        self._live_blocks = self._blocks()

    def expect(self, blocks: int) -> None:
        """Declare that this many blocks hold data, so that their growth causes no collection."""
        self._live_blocks = max(self._live_blocks, blocks)

    def is_due(self) -> bool:
        return self._blocks() > 2 * self._live_blocks + SPARE_BLOCKS

    def collect(self) -> None:
        gc.collect()
        self._live_blocks = self._blocks()

    def _blocks(self) -> int:
        return max(0, sys.getallocatedblocks() - self._frozen_blocks)


class Settling:
    """Excludes a large configuration from garbage collection after a reload.

    Otherwise, one of the next collections would visit all objects of the configuration at once. This would take 200 ms
    for 10,000 backends. Python can only freeze all objects, also those of open connections. So if the memory keeps
    growing, a reload collects what earlier ones have frozen.
    """

    def __init__(self) -> None:
        self._cycles: CycleCollector | None = None  # the first large configuration sets its baseline
        self._before = _young_collections()

    def begin(self) -> None:
        """Call this before a configuration is built."""
        self._before = _young_collections()

    def settle(self) -> None:
        """Call this after the configuration was built. The call usually takes a few milliseconds if it is large."""
        if _young_collections() - self._before >= LARGE:
            gc.collect(0)
            if self._cycles is None:
                self._cycles = CycleCollector()
            elif self._cycles.is_due():
                gc.unfreeze()
                self._cycles.collect()
            gc.freeze()
        self._before = _young_collections()


def _young_collections() -> int:
    count: int = gc.get_stats()[0]["collections"]
    return count


def ignore_signals() -> None:
    """Ignore the signals that a terminal sends. The supervisor, not the terminal, decides when this process ends.

    The supervisor blocked these signals before it started this process. So the signals cannot end the process before
    this call.
    """
    for number in HELD_BACK:
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, HELD_BACK)


def keep_freed_memory() -> None:
    """Let glibc keep up to 16 MiB of free memory, unless its variables say otherwise.

    By default, it returns the memory of each large read to the kernel, and requests it again for the next read. That
    takes a third of the time of large responses. With 8 MiB, it still happens for 64 downloads over HTTP/2.
    """
    import ctypes

    libc = ctypes.CDLL(None)
    for variable, (option, size) in _MALLOC_OPTIONS.items():
        if variable not in os.environ and hasattr(libc, "mallopt"):
            libc.mallopt(option, size)


def set_title(role: str) -> None:
    """Let `ps` show `balancer: ROLE`. The title overwrites the command line, and is cut to its length."""
    with suppress(OSError):  # some sandboxes refuse this, and nothing depends on the title
        with open("/proc/self/stat", "rb") as stat:
            fields = stat.read().rpartition(b")")[2].split()
        start, end = map(int, fields[45:47])  # arg_start and arg_end in proc(5)
        title = f"balancer: {role}".encode()[: end - start - 1]
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            os.pwrite(memory.fileno(), title.ljust(end - start, b"\0"), start)
