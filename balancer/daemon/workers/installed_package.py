"""Finds out whether the installed package was replaced while this process runs.

Without a fork server, the next worker starts from the new files. This works as long as the old supervisor and the new
worker understand each other's messages. Otherwise, the worker does not start, and this module provides advice for the
operator.
"""

import os

import balancer

_PATH = balancer.__file__


def _identity() -> tuple[int, int, int] | None:
    """Return values that change when an installer replaces the file of the package."""
    try:
        found = os.stat(_PATH)
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size


_AT_START = _identity()


def advice() -> str:
    """If the package was replaced, return advice. The caller appends it to the error about a worker's failed start."""
    if _identity() == _AT_START:
        return ""
    return "; the installed balancer was replaced while this daemon runs: `balancer upgrade` lets it take over"
