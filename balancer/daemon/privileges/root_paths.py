"""Decides whether root may use a path of the configuration in place of `user`.

Invariant: root uses a path only if `Config.root_paths` has it (see `path_origins`), and `user` cannot redirect it.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import BinaryIO

from balancer.config.model.config import RootPaths
from balancer.python_process import IS_LINUX

if IS_LINUX:  # on other systems, commands read configurations too
    from balancer.daemon.privileges import privileges

_in_use = RootPaths()


def use_root_paths(paths: RootPaths) -> None:
    """The loader has the paths of the configuration that it reads, and the supervisor has those in use."""
    global _in_use
    _in_use = paths


def in_use() -> RootPaths:
    return _in_use


@contextmanager
def rights_to_read(path: str) -> Iterator[None]:
    """Act as root inside the block if root may read `path`. The rules of `as_starter` apply."""
    with privileges.as_starter_at(path) if path in _in_use.to_read else nullcontext():
        yield


def open_file(path: str) -> BinaryIO:
    """Open a file for reading: as `user`, or else as root. Raises OSError."""
    try:
        return open(path, "rb")
    except PermissionError:
        if _in_use.user is None:
            raise
    with rights_to_read(path):
        if os.geteuid() == 0:
            return open(path, "rb")
    raise PermissionError(errno.EACCES, why_closed(path), path)


def why_closed(path: str) -> str:
    user = _in_use.user
    if path in _in_use.to_read:
        reason = f"root does not read it, because {user} could replace it or a directory above it"
        return f"user {user} may not read it, and {reason}; move it into a directory of root"
    return (
        f"user {user} may not read it, and root reads only for this machine's own files; let {user} read it, or for a "
        "certificate or key, add its directory to `certificate_dirs` in the main file"
    )
