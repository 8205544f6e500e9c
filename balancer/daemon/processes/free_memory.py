"""Gives the memory of clients that have left back to the kernel.

glibc does that by itself only at the end of its heap, where one small block in use is enough to prevent it.
"""

from collections import deque
from typing import Final

WORTH: Final = 4 * 1024**2  # bytes
LOOKS: Final = 3  # memory must be free at so many looks in a row, because a busy worker would soon need it again


class FreeMemory:
    """Does nothing with another C library, or with glibc before 2.33."""

    def __init__(self) -> None:
        import ctypes  # imported here, because the supervisor imports this module too

        class Heap(ctypes.Structure):  # see mallinfo(3)
            _fields_ = (("before", ctypes.c_size_t * 8), ("free", ctypes.c_size_t), ("after", ctypes.c_size_t))

        self._libc = ctypes.CDLL(None)
        self._works = hasattr(self._libc, "mallinfo2") and hasattr(self._libc, "malloc_trim")
        if self._works:
            self._libc.mallinfo2.restype = Heap
            self._libc.malloc_trim.argtypes = (ctypes.c_size_t,)
        self._recent: deque[int] = deque(maxlen=LOOKS)
        self._returned = 0  # glibc still counts these bytes as free
        self._idle_looks = 0

    def look(self, *, is_idle: bool) -> None:
        """Call this about once per second. O(free blocks), but free in a worker that stays idle."""
        self._idle_looks = self._idle_looks + 1 if is_idle else 0
        if not self._works or self._idle_looks > LOOKS:
            return
        free = int(self._libc.mallinfo2().free)
        self._recent.append(free)
        self._returned = min(self._returned, free)
        if len(self._recent) == LOOKS and min(self._recent) >= self._returned + WORTH:
            self._libc.malloc_trim(0)
            self._returned = int(self._libc.mallinfo2().free)
