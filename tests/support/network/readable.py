"""Waits for the output of a process, also if this process has thousands of descriptors open."""

import select
from typing import Protocol


class HasDescriptor(Protocol):
    """A file or a socket."""

    def fileno(self) -> int: ...


def is_readable(file: HasDescriptor | int, seconds: float) -> bool:
    """Wait for at most `seconds`, and return whether there is something to read, or the end of the file."""
    poll = select.poll()  # `select.select` accepts only descriptors below 1024
    poll.register(file, select.POLLIN)
    return bool(poll.poll(max(0.0, seconds) * 1000))
