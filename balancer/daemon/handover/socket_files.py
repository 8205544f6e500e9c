"""Keeps the files of inherited Unix sockets through an upgrade.

With Python 3.13 or newer, releases up to 0.8.0 delete the file of their admin socket when they stop accepting. A hard
link brings back the same inode, so the socket stays reachable, also the keeper's copy of it.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress


@contextmanager
def kept_files(paths: Iterable[str]) -> Iterator[None]:
    """Restore each of these files that is deleted within the block."""
    with ExitStack() as stack:
        for path in paths:
            spare = f"{path}.{os.getpid()}"
            with suppress(OSError):  # if we cannot write to the directory, the predecessor cannot delete the file
                os.link(path, spare, follow_symlinks=False)
                stack.callback(_restore, spare, path)
        yield


def _restore(spare: str, path: str) -> None:
    with suppress(FileExistsError, FileNotFoundError):  # the file has stayed, or someone has removed its directory
        os.link(spare, path, follow_symlinks=False)
    with suppress(FileNotFoundError):
        os.unlink(spare)
