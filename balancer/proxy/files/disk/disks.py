"""The two ways to reach the files of a folder: `Disk` blocks, and `CachedDisk` uses only what the kernel has cached.

Invariant: `CachedDisk` answers as `Disk` would, or raises UncachedError. It trusts only success and ENOENT. So a cold
cache, a kernel before Linux 5.12 and a seccomp filter all have the same effect: a thread repeats the lookup.
"""

import errno
import os
import struct
import time
from collections.abc import Sequence
from typing import Final

from balancer.proxy.files.disk.stored_file import read_all

try:
    import balancer.proxy.files.disk._kernel_cache as kernel
except ImportError:  # building it needs Linux, a compiler and the Python headers
    COMPILED = False
else:
    COMPILED = True

# Without O_NONBLOCK, opening a named pipe would wait for its writer.
_OPEN: Final = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOCTTY
_PLACE: Final = os.O_PATH | os.O_CLOEXEC
_NO_SUCH_FILE: Final = -errno.ENOENT
_ATIME_LASTS: Final = 86_399  # seconds; `relatime` renews an access time after a day
_FOR_EVER: Final = -1
_EXAMINED_AFTER: Final = 1.0  # seconds
_TIME_BITS: Final = 2**64 - 1  # a file system can report a time that does not fit


class UncachedError(Exception):
    """The lookup needs a thread."""


class Status:
    """What stat(2) says about a file or folder."""

    __slots__ = ("changed_ns", "device", "inode", "mode", "modified_ns", "size")

    def __init__(self, values: tuple[int, int, int, int, int, int]) -> None:
        self.mode, self.device, self.inode, self.size, self.modified_ns, self.changed_ns = values


def status_of(of: os.stat_result) -> Status:
    return Status((of.st_mode, of.st_dev, of.st_ino, of.st_size, of.st_mtime_ns, of.st_ctime_ns))


class Disk:
    """Ordinary system calls, for threads. Paths are absolute."""

    __slots__ = ()

    def open(self, path: bytes) -> int:
        """Return a descriptor, or a negative errno."""
        try:
            return os.open(path, _OPEN)
        except OSError as error:
            return -(error.errno or errno.EIO)

    def close(self, descriptor: int) -> None:
        os.close(descriptor)

    def fstat(self, descriptor: int) -> Status:
        return status_of(os.fstat(descriptor))

    def stat(self, path: bytes) -> Status | None:
        try:
            return status_of(os.stat(path))
        except OSError, ValueError:
            return None

    def read(self, descriptor: int, status: Status, size: int) -> bytes:
        """Return the first `size` bytes of a file, or fewer if it has become shorter."""
        return read_all(descriptor, size)

    def is_local(self, descriptor: int) -> bool:
        """Whether the file system is known to serve cached files without asking a server. Overlayfs is not, because
        its layers can be anywhere.
        """
        return COMPILED and kernel.is_local(descriptor)

    def require_thread(self) -> None:
        """Call this before other work that blocks or takes long."""


DISK: Final = Disk()


class CachedDisk(Disk):
    """Serves one lookup in the event loop. The kernel keeps each path below the open `folder` and on its mount, and
    follows no link.

    `root` is the path of the folder, without a slash at the end, and `target` its device and inode.
    """

    __slots__ = ("_atime_lasts", "_folder", "_opened", "_root", "target")

    def __init__(self, root: bytes, folder: int, target: tuple[int, int], atime_lasts: int) -> None:
        self.target = target
        self._root = root
        self._folder = folder
        self._atime_lasts = atime_lasts
        self._opened: list[int] = []

    def open(self, path: bytes) -> int:
        descriptor = self._open(path, _OPEN)
        if descriptor >= 0:
            self._opened.append(descriptor)
        return descriptor

    def _open(self, path: bytes, flags: int) -> int:
        descriptor = kernel.open_below(self._folder, self._root, path, flags)
        if descriptor < 0 and descriptor != _NO_SUCH_FILE:
            raise UncachedError
        return descriptor

    def close(self, descriptor: int) -> None:
        self._opened.remove(descriptor)
        os.close(descriptor)

    def fstat(self, descriptor: int) -> Status:
        values = kernel.fstat(descriptor)
        if values is None:
            raise UncachedError
        return Status(values)

    def stat(self, path: bytes) -> Status | None:
        descriptor = self._open(path, _PLACE)
        if descriptor < 0:
            return None
        try:
            return self.fstat(descriptor)
        finally:
            os.close(descriptor)

    def read(self, descriptor: int, status: Status, size: int) -> bytes:
        content = kernel.read_cached(descriptor, (status.inode, status.changed_ns), size, self._atime_lasts)
        if content is None:
            raise UncachedError
        return content

    def is_local(self, descriptor: int) -> bool:
        return True

    def require_thread(self) -> None:
        raise UncachedError

    def keep_files(self) -> None:
        """Leave the files that are still open to the result of the lookup."""
        self._opened.clear()

    def end(self) -> None:
        os.close(self._folder)
        for descriptor in self._opened:
            os.close(descriptor)


class Mount:
    """Knows whether the file system of the folder at `path` allows a CachedDisk.

    Each lookup opens the folder anew. So a deploy that replaces it applies at once, and its mount is not kept busy.
    """

    __slots__ = ("_examined", "_local", "_path")

    def __init__(self, path: bytes) -> None:
        self._path = path
        self._examined = float("-inf")
        self._local: tuple[int, int, int] | None = None  # device, inode, and how long an access time lasts

    def examine(self) -> None:
        """Ask for the folder's file system, unless this was just done. This method blocks."""
        now = time.monotonic()
        if now - self._examined >= _EXAMINED_AFTER:
            self._examined = now
            try:
                self._local = _local_folder(self._path or b"/")
            except OSError:
                self._local = None

    def cached_disk(self) -> CachedDisk | None:
        """Return None unless the path still leads to the local folder that was examined. The caller ends the disk."""
        local = self._local
        if local is None:
            return None
        device, inode, atime_lasts = local
        folder = kernel.open_root(self._path or b"/", device, inode)
        return CachedDisk(self._path, folder, (device, inode), atime_lasts) if folder >= 0 else None

    def is_local(self, device: int) -> bool:
        local = self._local
        return local is not None and local[0] == device

    def relative(self, path: bytes) -> bytes:
        return path[len(self._path) + 1 :]

    def read_unchanged(self, path: bytes, version: bytes) -> bytes | None:
        """Return the content at a relative path, if the kernel has cached this version. Its device must be local."""
        local = self._local
        return None if local is None else kernel.read_unchanged(self._path or b"/", path, version, local[2])


def packed_version(device: int, size: int, inodes: Sequence[tuple[int, int]]) -> bytes:
    """Describe a file for `read_unchanged`. `inodes` has the number and the ctime of the file, of its folder, and of
    any number of that folder's parents, the nearest first.
    """
    packed = [struct.pack("QQ", inode, changed_ns & _TIME_BITS) for inode, changed_ns in inodes]
    return struct.pack("QQ", device, size) + b"".join(packed)


def _local_folder(path: bytes) -> tuple[int, int, int] | None:
    folder = os.open(path, _OPEN | os.O_DIRECTORY)
    try:
        if not DISK.is_local(folder) or not kernel.may_try(folder):  # a try that always fails only costs time
            return None
        status, options = os.fstat(folder), os.fstatvfs(folder).f_flag
    finally:
        os.close(folder)
    if options & (os.ST_NOATIME | os.ST_RDONLY):
        return status.st_dev, status.st_ino, _FOR_EVER
    # With `strictatime`, each read writes.
    return (status.st_dev, status.st_ino, _ATIME_LASTS) if options & os.ST_RELATIME else None
