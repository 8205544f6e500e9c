"""Process setup: signals and garbage collection in the daemon's processes."""

import gc
import signal

from balancer.python_process import collect_rarely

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
    held_back = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1}
    for number in held_back:
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, held_back)
