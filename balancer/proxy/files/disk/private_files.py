"""The files that the balancer never sends, such as its configuration, its secrets and its access logs.

A file is recognised by its inode. So it does not matter by which name a client asks for it, and whether links lead to
it. The usual copies beside such a file, such as `balancer.yaml~` and `site.key.bak`, are not sent either.

The methods of this module block, unless they get a CachedDisk.
"""

import glob
import os
import re
import stat
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from balancer.proxy.files.disk.disks import DISK, Disk

_RENEWED_AFTER: Final = 1.0  # seconds
_PATHS_PER_SECOND: Final = 500  # checking this many paths takes 0.3 % of a core; longer lists are checked less often
_TARGETS_MAX: Final = 4096  # with a loop of links, clients can give a folder any number of paths
COPY: Final = (
    rb"(?:~|\.(?:bak|backup|copy|old|new|orig|save|swp|swo|tmp|dist|disabled|gz|br|zst|[0-9][0-9_.T:-]*"
    rb"|dpkg-[a-z]+|ucf-[a-z]+|rpm[a-z]+|pacnew|pacsave))"
)
"""Matches an ending that editors, package managers and people add to the names of copies."""
_COPIED: Final = re.compile(COPY + rb"+\Z", re.IGNORECASE)

type Inode = tuple[int, int]
"""The device and the inode of a file."""


class PrivateFiles:
    """The files at `paths`. A path may also be a folder, which stands for all files below it, or a pattern."""

    def __init__(self, paths: Sequence[str] = ()) -> None:
        self.paths = tuple(paths)
        self._inodes: frozenset[Inode] = frozenset()
        self._by_name: dict[bytes, list[str]] = {}
        self._renewed = float("-inf")
        self._targets: dict[bytes, Inode | None] = {}  # where served folders and links led at the search
        self._searching = threading.Lock()  # a slow search must not overwrite the result of a later one

    def inodes(self, *, renew: bool = False, disk: Disk = DISK) -> frozenset[Inode]:
        """Return the inodes of the files. Programs may replace the files, so they are searched again after a while, or
        if `renew` is set.
        """
        now = time.monotonic()
        if renew or self._is_outdated(now):
            disk.require_thread()
            with self._searching:
                if self._renewed <= now:  # otherwise another thread has searched while this one waited
                    self._search()
        return self._inodes

    def _search(self) -> None:
        began = time.monotonic()
        found = [each for path in self.paths for each in matching(path)]
        inodes = frozenset(inode for each in found for inode in _inodes(each))
        self._by_name = _group_by_name(found)
        if not inodes.issuperset(self._inodes) or len(self._targets) > _TARGETS_MAX:
            self._targets = {}
        self._inodes = inodes
        self._renewed = began

    def knows(self, path: bytes, target: Inode | None) -> bool:
        """Whether the inodes hold while a served folder or link leads to `target`. This method never blocks."""
        return not self.paths or self._targets.get(path) == target

    def follow(self, targets: Mapping[bytes, Inode | None]) -> None:
        """Search again if a served folder or link leads elsewhere now, as when `current` gets the next release."""
        if all(self.knows(path, target) for path, target in targets.items()):
            return
        self.inodes(renew=True)
        known = self._targets
        if still_lead_to(targets):  # not within the search, where one disk that hangs would stop all folders
            known.update(targets)

    def include(self, path: bytes, file: Inode, *, is_new: bool, disk: Disk = DISK) -> bool:
        """Whether the open file at `path` is a private file, or a copy of one.

        `is_new` means that the file changed less than two seconds ago, so it may have just replaced a private file.
        """
        if not self.paths:
            return False
        if file in self.inodes(renew=is_new, disk=disk) or self._is_copy(disk, path):
            return True
        return self._has_become_private(disk, path, file)

    def may_include(self, file: Inode) -> bool:
        """Whether an old file that is no copy is private, or only a new search can tell. This method never blocks."""
        return bool(self.paths) and (self._is_outdated(time.monotonic()) or file in self._inodes)

    def _is_outdated(self, now: float) -> bool:
        return now - self._renewed >= max(_RENEWED_AFTER, len(self.paths) / _PATHS_PER_SECOND)

    def _has_become_private(self, disk: Disk, path: bytes, file: Inode) -> bool:
        """An old file becomes private at once when its folder is renamed into place."""
        namesakes = self._by_name.get(path[path.rfind(b"/") + 1 :])
        if namesakes is None:
            return False
        disk.require_thread()
        return any(file in set(_inodes(each)) for each in namesakes)

    def _is_copy(self, disk: Disk, path: bytes) -> bool:
        name = original_of(path)
        original = None if name is None else disk.stat(name)
        if name is None or original is None:
            return False
        file = (original.device, original.inode)
        return file in self._inodes or self._has_become_private(disk, name, file)


def inode_at(path: bytes) -> Inode | None:
    status = DISK.stat(path)
    return None if status is None else (status.device, status.inode)


def still_lead_to(targets: Mapping[bytes, Inode | None]) -> bool:
    return all(inode_at(path) == target for path, target in targets.items())


def original_of(path: bytes) -> bytes | None:
    """Return the path of the original, if `path` has the name of a copy."""
    ending = _COPIED.search(path, path.rfind(b"/") + 1)
    return None if ending is None else path[: ending.start()]


def matching(path: str) -> Sequence[str]:
    """Return the files and folders that `path` means. It may be a pattern."""
    return glob.glob(path) if glob.has_magic(path) and not os.path.exists(path) else (path,)


def _group_by_name(paths: Sequence[str]) -> dict[bytes, list[str]]:
    groups: dict[bytes, list[str]] = {}
    for path in paths:
        if os.path.isfile(path):
            groups.setdefault(os.fsencode(os.path.basename(path)), []).append(path)
    return groups


def _inodes(path: str) -> Iterator[Inode]:
    try:
        status = os.stat(path)
    except OSError, ValueError:
        return
    yield status.st_dev, status.st_ino
    if stat.S_ISDIR(status.st_mode):
        for folder, _, names in os.walk(path):
            for name in names:
                yield from _inodes(os.path.join(folder, name))
