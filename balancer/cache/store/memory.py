"""The shared memory of the cache: one sparse file in memory, with tables at its beginning.

Each fill gets its own region ("place") of 4 GiB in the file. Only written pages need memory, and `free` returns them to
the kernel. So there is no allocator, and a worker that is late or killed cannot damage another entry.

Invariant: the supervisor changes the cells of an entry before it frees the bytes. A reader copies the bytes first and
checks the cell afterwards. So a reader never uses bytes that were freed.
"""

import hashlib
import mmap
import os
import weakref
from typing import Final

from balancer.cache.store.cells import PLACES, SIZE, Cells
from balancer.clock import monotonic
from balancer.transport.ipc import memfd
from balancer.transport.sockets import linux

PLACE: Final = 1 << 32  # bytes
_SECRET: Final = 16  # bytes after the tables


class Memory:
    """One process's access to the memory. It owns the descriptor `fd`, and closes it when no entry needs it."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        weakref.finalize(self, os.close, fd)
        self.cells = Cells(memoryview(mmap.mmap(fd, SIZE)))
        self._secret = os.pread(fd, _SECRET, SIZE)
        self._holder = int.from_bytes(os.urandom(4), "little")
        self._holds: dict[tuple[int, int], int] = {}  # the number of readers in this process, by slot and id

    @classmethod
    def create(cls) -> Memory:
        """Create empty memory. Raises OSError, for example if the process has a limit for the size of files."""
        memfd.page_size()  # can fail, so it is measured before the first entry needs it
        fd = memfd.create("balancer-cache", (PLACES + 1) * PLACE)
        os.pwrite(fd, os.urandom(_SECRET), SIZE)
        return cls(fd)

    def url_cell(self, url: bytes) -> int:
        """Return the position of `url` in `Cells.stamps`. The hash uses a secret, so clients cannot choose the
        position.
        """
        digest = hashlib.blake2s(url, digest_size=4, key=self._secret).digest()
        return int.from_bytes(digest, "little") % len(self.cells.stamps)

    def read(self, place: int, start: int, size: int) -> bytes:
        return os.pread(self.fd, size, _offset(place) + start)

    def write(self, place: int, start: int, data: bytes | memoryview) -> bool:
        """Return whether all of `data` was written. This fails if the place is full or the system has no memory."""
        try:
            return start + len(data) <= PLACE and os.pwrite(self.fd, data, _offset(place) + start) == len(data)
        except OSError:
            return False

    def free(self, place: int) -> None:
        """Return the pages of a place to the kernel."""
        linux.punch_hole(self.fd, _offset(place), PLACE)

    # ---- the entries that this process reads

    @property
    def holding(self) -> bool:
        return bool(self._holds)

    def hold(self, slot: int, place: int) -> None:
        """Keep the bytes of an entry until `release`. The caller must call `renew_holds` at least once a second."""
        self._holds[slot, place] = self._holds.get((slot, place), 0) + 1
        self.cells.hold(slot, place, self._holder, monotonic())

    def release(self, slot: int, place: int) -> None:
        self._holds[slot, place] -= 1
        if not self._holds[slot, place]:
            del self._holds[slot, place]
            self.cells.release(slot, place, self._holder)

    def renew_holds(self) -> None:
        now = monotonic()
        for slot, place in self._holds:
            self.cells.hold(slot, place, self._holder, now)


def _offset(place: int) -> int:
    return (place % PLACES + 1) * PLACE
