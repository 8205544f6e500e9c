"""Looks at files for their watchers. `balancer.disk.file_watch` decides what counts as a change."""

import asyncio
import os
from collections.abc import Sequence
from typing import NamedTuple

from balancer.daemon.privileges.root_paths import rights_to_read

PATHS_PER_SECOND = 500  # this takes 0.3 % of a core; with more paths, a watcher checks less often
# Even on a busy machine, fewer seconds pass between reading a file and its first check.
BEFORE_FIRST_CHECK = 60.0


class FileState(NamedTuple):
    inode: int
    mtime_ns: int
    ctime_ns: int  # also moves when a `chmod` or `chown` makes the file readable
    size: int

    def is_recent(self, now: float) -> bool:
        """Whether the daemon may have read an older content before its first check, at the Unix time `now`."""
        return self.ctime_ns / 1e9 > now - BEFORE_FIRST_CHECK


type Look = FileState | None
"""None if this process cannot see the file."""


def state_of(path: str, *, follow_symlinks: bool = True) -> Look:
    try:
        found = os.stat(path, follow_symlinks=follow_symlinks)
    except OSError:
        return None
    return FileState(found.st_ino, found.st_mtime_ns, found.st_ctime_ns, found.st_size)


async def look_at(paths: Sequence[str]) -> dict[str, Look]:
    """A thread reads the states, because a file system can hang. Root checks an inaccessible file, if it may."""
    found = await asyncio.to_thread(lambda: {path: state_of(path) for path in paths})
    for path in [path for path, look in found.items() if look is None]:
        with rights_to_read(path):
            found[path] = state_of(path)
    return found
