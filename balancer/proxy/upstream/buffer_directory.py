"""The directory for the temporary files of buffers, and how much of its disk they may use."""

import math
import os

# This share of a disk stays free, because other programs need room as well, and clients decide how much they send.
FREE_SHARE = 0.05
FREE_BYTES_MAX = 1024**3  # the share alone would refuse uploads while a disk of 4 TB has 200 GB free


def folder() -> str:
    """Return the folder for the temporary files: TMPDIR, or /var/tmp, which is on a disk even if /tmp is in memory."""
    return os.environ.get("TMPDIR") or "/var/tmp"


def folder_problem() -> str:
    """Return why this process could not store a body, or "". This may wait for the disk."""
    directory = folder()
    if not os.path.isdir(directory):
        return "does not exist"
    if not os.access(directory, os.W_OK | os.X_OK):
        return "is not writable"
    return "is on a full disk" if usable_bytes(os.statvfs(directory)) <= 0 else ""


def usable_bytes(disk: os.statvfs_result) -> float:
    if not disk.f_blocks:  # ramfs, and tmpfs with size=0, have no limit
        return math.inf
    reserve = min(disk.f_blocks * disk.f_frsize * FREE_SHARE, FREE_BYTES_MAX)
    return disk.f_bavail * disk.f_frsize - reserve
