"""Which files a daemon sends if root has started it without `user`: those that every account could read.

The served folder and the directories above it do not count, because the configuration names it.
"""

import os
import stat
from typing import Final

from balancer.proxy.files.disk.disks import Status

_REMEDY: Final = "open it with chmod, or set `user` in the configuration"


def is_root_by_default(user: str | None) -> bool:
    """Whether this process is root although the setting `user` does not ask for it."""
    return user is None and os.geteuid() == 0


def denial(path: bytes, status: Status | None, *, lists: bool = False) -> str:
    """Return why others cannot read a file or enter a directory, or "". `lists` means that they read its names too."""
    if status is None:
        return ""
    is_directory = stat.S_ISDIR(status.mode)
    needed = stat.S_IXOTH if is_directory else stat.S_IROTH
    if lists:
        needed |= stat.S_IROTH
    if status.mode & needed == needed:
        return ""
    return f"{os.fsdecode(path)} has the mode {stat.S_IMODE(status.mode):04o}, which denies others; {_REMEDY}"


def directories_between(root: bytes, path: bytes) -> list[bytes]:
    """Return the directories above `path`, without `root` and those above it. `root` has no slash at its end."""
    directories = []
    directory = path.rstrip(b"/").rpartition(b"/")[0]
    while not (root + b"/").startswith(directory + b"/"):
        directories.append(directory)
        directory = directory.rpartition(b"/")[0]
    return directories[::-1]
