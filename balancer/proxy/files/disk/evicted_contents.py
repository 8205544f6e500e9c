"""Bounds the contents that have left the file cache, but stay in memory because slow clients still read them.

Without a bound, each visitor of a gallery that exceeds the cache would hold its own copies. Sessions and transports
keep plain `bytes`, which allow no weak reference, so only the reference count shows whether a content is in use.

Invariant: only the event loop changes the list. Threads read `is_full`.
"""

import sys
from typing import Final

EVICTED_MAX: Final = 32 * 1024 * 1024  # bytes; above them, files are read while they are sent


class EvictedContents:
    def __init__(self) -> None:
        self.size = 0
        self._contents: list[bytes] = []

    @property
    def is_full(self) -> bool:
        return self.size > EVICTED_MAX

    def add(self, content: bytes) -> None:
        self.sweep()
        self._contents.append(content)
        self.size += len(content)

    def sweep(self) -> None:
        counts = _reference_counts(self._contents)
        self._contents = [content for content, count in zip(self._contents, counts, strict=True) if count > _UNUSED]
        self.size = sum(map(len, self._contents))


def _reference_counts(contents: list[bytes]) -> list[int]:
    return list(map(sys.getrefcount, contents))


_UNUSED: Final = _reference_counts([bytes(2)])[0]  # depends on the version of Python
EVICTED: Final = EvictedContents()
