"""Files of the account that started the daemon, in a directory that belongs to `user`.

Invariant: root resolves no path here. `user` opens the directory, and root follows no link in it.
"""

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from balancer.daemon.privileges.privileges import as_starter
from balancer.disk.atomic_file import sync_folder


class Found(NamedTuple):
    content: bytes
    owner: int
    mode: int


def read(path: Path) -> Found:
    """Raises OSError."""
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
    with _directory_of(path) as directory:
        try:
            descriptor = os.open(path.name, flags, dir_fd=directory)
        except PermissionError:
            with as_starter():
                descriptor = os.open(path.name, flags, dir_fd=directory)
    try:
        found = os.fstat(descriptor)
        if not stat.S_ISREG(found.st_mode):
            raise OSError(errno.EINVAL, "it is no regular file", str(path))
        with open(descriptor, "rb", closefd=False) as file:
            return Found(file.read(), found.st_uid, stat.S_IMODE(found.st_mode))
    finally:
        os.close(descriptor)


def write(path: Path, content: bytes) -> None:
    """Replace the file by one that only the starter can read. Waits for the disk. Raises OSError."""
    temporary = f".{path.name}.new"
    with _directory_of(path) as directory:
        # `user` changes the names, so root creates a file only where that user could.
        with suppress(FileNotFoundError):
            os.unlink(temporary, dir_fd=directory)
        if not os.access(".", os.W_OK, dir_fd=directory):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))
        with as_starter():
            descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory)
        try:
            with open(descriptor, "wb") as file:
                file.write(content)
                file.flush()
                os.fsync(descriptor)
            os.replace(temporary, path.name, src_dir_fd=directory, dst_dir_fd=directory)
        except OSError:
            with suppress(FileNotFoundError):
                os.unlink(temporary, dir_fd=directory)
            raise
        sync_folder(directory)


@contextmanager
def _directory_of(path: Path) -> Iterator[int]:
    descriptor = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
