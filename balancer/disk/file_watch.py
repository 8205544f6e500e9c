"""The one rule by which all watchers decide that a file has changed, and may be read.

A file is at rest when two looks in a row find the same state. Before that, its writer may still be at work. A state is
anything that can be compared: the result of `stat`, the content, or these of several files.
"""

from typing import Final

_UNKNOWN: Final = object()


class FileWatch:
    """`state` is the result of a first look. `was_read` says that the content in use belongs to it."""

    def __init__(self, state: object = _UNKNOWN, *, was_read: bool = False) -> None:
        self.rests = False
        self._last = state
        self._read = state if was_read else _UNKNOWN

    @property
    def has_changed(self) -> bool:
        return self._last != self._read

    def observe(self, state: object) -> None:
        self.rests = state == self._last
        self._last = state

    def take_change(self, state: object, *, at_once: bool = False) -> bool:
        """Observe `state`. Return True once for each change: when it has come to rest, or else `at_once`."""
        self.observe(state)
        if not self.has_changed or not (self.rests or at_once):
            return False
        self.mark_read()
        return True

    def mark_read(self) -> None:
        self._read = self._last

    def mark_unread(self) -> None:
        self._read = _UNKNOWN
