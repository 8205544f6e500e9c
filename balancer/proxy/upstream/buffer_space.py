"""The disk space that the buffers of all workers share (`buffer_space`), and their metrics."""

import os
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Final, Literal

from balancer.balancing.backend import LoadTable
from balancer.telemetry import metrics
from balancer.telemetry.registry import Registry

ON_DISK: Final = 4 * 1024**3  # bytes for `auto`; room for 100 slow downloads of 40 MB
IN_MEMORY: Final = 128 * 1024**2  # files in a tmpfs count against the memory limit of a container
# Buffered responses in one worker. Each needs a descriptor and memory, and `max_connections` no longer limits them.
RESPONSES_MAX: Final = 1000
WIDE_MAX: Final = 4  # of these may have more than one block in memory; the threads could not write more at once
# Of these write at once. Each write lets its backend send more, so this bounds their work in a turn of the event loop.
WRITES_MAX: Final = 8

# The values of the label `limit`.
RESPONSE: Final = "buffer_responses"
DAEMON: Final = "buffer_space"
COUNT: Final = "count"
DISK: Final = "disk"


def is_in_memory(directory: str) -> bool:
    """Whether `directory` is in a tmpfs or ramfs. This may wait for the disk. See proc_pid_mountinfo(5)."""
    try:
        device = os.stat(directory).st_dev
        mounts = Path("/proc/self/mountinfo").read_bytes().splitlines()
    except OSError:  # a missing directory is reported when a body needs it
        return False
    number = b"%d:%d" % (os.major(device), os.minor(device))
    types = [line.partition(b" - ")[2].split()[0] for line in mounts if line.split()[2] == number]
    return b"tmpfs" in types or b"ramfs" in types


class BufferSpace:
    """One worker's view. `used` has one column, with the bytes of each worker."""

    __slots__ = ("_auto_size", "_registry", "_responses", "_size", "_used", "_wide", "_writers", "_writes")

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._used = LoadTable([0])
        self._size = self._auto_size = ON_DISK
        self._responses = self._wide = self._writes = 0
        self._writers: deque[Callable[[], None]] = deque()  # they wait for their turn

    def share(self, used: LoadTable) -> None:
        self._used = used

    def examine(self, directory: str) -> None:
        """Call this before the worker has clients, because it may wait for the disk."""
        self._auto_size = IN_MEMORY if is_in_memory(directory) else ON_DISK

    def resize(self, size: Literal["auto"] | int) -> None:
        self._size = self._auto_size if size == "auto" else size

    @property
    def size(self) -> int:
        return self._size

    def has_room(self, size: int) -> bool:
        return self._used.total(0) + size <= self._size

    def try_take(self, size: int) -> bool:
        """Count first and then read, as `LoadTable.claim` does, so that two workers cannot take the same room."""
        self._change(size)
        self._used.publish()
        if self._used.total(0) <= self._size:
            return True
        self._change(-size)
        return False

    def give_back(self, size: int) -> None:
        self._change(-size)

    def _change(self, size: int) -> None:
        own = self._used.own
        own[0] += size
        self._registry.cells(metrics.BUFFER_SPACE_USED)[0] = own[0]

    def try_begin_response(self, pool: str) -> bool:
        if self._responses >= RESPONSES_MAX:
            self.count_limit(pool, COUNT)
            return False
        self._responses += 1
        return True

    def end_response(self) -> None:
        self._responses -= 1

    def try_widen(self) -> bool:
        if self._wide >= WIDE_MAX:
            return False
        self._wide += 1
        return True

    def end_wide(self) -> None:
        self._wide -= 1

    def has_turn(self) -> bool:
        return self._writes < WRITES_MAX

    def await_turn(self, write: Callable[[], None]) -> None:
        self._writers.append(write)

    def begin_write(self) -> None:
        self._writes += 1

    def end_write(self) -> None:
        self._writes -= 1
        while self._writers and self.has_turn():
            self._writers.popleft()()

    def count_stored(self, pool: str, size: int) -> None:
        self._registry.cells(metrics.BUFFERED_BYTES, pool)[0] += size
        self._registry.touch("pool", pool)  # the pool may be idle by now

    def count_limit(self, pool: str, limit: str) -> None:
        self._registry.cells(metrics.BUFFER_LIMITS, pool, limit)[0] += 1
        self._registry.touch("pool", pool)
