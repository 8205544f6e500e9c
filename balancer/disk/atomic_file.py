"""Replaces a file by renaming a temporary one. The cluster's store has its own way, on a disk that tests simulate.

Invariant: readers see either the whole old file or the whole new file. After a power loss, this holds only for
`durable` files.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO


@contextmanager
def replacing(
    path: str | os.PathLike[str], *, durable: bool, mode: int = 0o600, temporary: str | os.PathLike[str] | None = None
) -> Iterator[BinaryIO]:
    """Open a new file, which replaces `path` if the block ends without an exception. Raises OSError.

    `durable` waits for the disk, which can take seconds. A fixed name for the `temporary` file keeps crashes from
    piling up files, but is safe only in a folder to which no other user can write.
    """
    folder, name = os.path.split(os.path.abspath(path))
    flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
    if temporary is None:
        temporary = os.path.join(folder, f".{name}.{os.urandom(4).hex()}.part")
        flags |= os.O_EXCL
    descriptor = os.open(temporary, flags, mode)
    try:
        with open(descriptor, "w+b") as file:
            yield file
            if durable:
                file.flush()
                os.fsync(descriptor)
        os.replace(temporary, path)
    except BaseException:
        with suppress(FileNotFoundError):
            os.unlink(temporary)
        raise
    if durable:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            sync_folder(descriptor)
        finally:
            os.close(descriptor)


def sync_folder(descriptor: int) -> None:
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno != errno.EINVAL:  # some file systems cannot sync folders
            raise
