"""Process setup: signals, memory and titles of the daemon's processes."""

import gc
import os
import signal
from contextlib import suppress

from balancer.python_process import collect_rarely

HELD_BACK = {signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2}
"""The signals of terminals and operators. They are for the supervisor, also if they reach all our processes."""

# For each variable of glibc, the number of its option in malloc.h, and our value in bytes.
_MALLOC_OPTIONS = {"MALLOC_TRIM_THRESHOLD_": (-1, 8 * 1024**2), "MALLOC_MMAP_THRESHOLD_": (-3, 1024**2)}

LARGE = 2
"""A configuration counts as large if building it caused at least this many garbage collections of young objects. This
number of collections corresponds to about 100,000 new objects.
"""

NEVER = 2**31 - 1
"""The threshold for a full garbage collection. It is so high that a full collection never happens."""


def settle_memory() -> None:
    """Exclude all present objects from garbage collection, and make collections rare. Call this after the start."""
    gc.collect()
    gc.freeze()
    collect_rarely()


def collect_in_short_steps() -> None:
    """Let each garbage collection visit only the newest objects, at most about 10,000 of them. This takes a few
    milliseconds.

    Use this in a process that keeps millions of objects without reference cycles. A collection of all objects would
    stop the process for up to a second. The disadvantage: a reference cycle is never freed if it is still in use after
    the next 10,000 new objects. Connections, requests and their errors form no cycles.
    """
    gc.set_threshold(2_500, 2, NEVER)


class Settling:
    """Excludes a large configuration from garbage collection after a reload.

    Otherwise, one of the next collections would visit all objects of the configuration at once. This would take 200 ms
    for 10,000 backends.
    """

    def __init__(self) -> None:
        self._before = _young_collections()

    def begin(self) -> None:
        """Call this before a configuration is built."""
        self._before = _young_collections()

    def settle(self) -> None:
        """Call this after the configuration was built. The call takes a few milliseconds if it is large."""
        if _young_collections() - self._before >= LARGE:
            gc.collect(0)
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
    """Let glibc keep up to 8 MiB of free memory, unless its variables say otherwise.

    By default, it returns the memory of each large read to the kernel, and requests it again for the next read. That
    takes a third of the time of large responses.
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
