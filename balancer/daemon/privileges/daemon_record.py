"""What a daemon tells local commands in its runtime folder: its address, and the paths of its files.

A command sends the content of a named file to the named address. So the record belongs to the account that has started
the daemon. Otherwise the `user` of the workers could make root's commands send it any file.
"""

import os
from contextlib import suppress

import msgspec

from balancer.daemon.privileges.privileges import as_starter
from balancer.daemon.privileges.runtime_dir import RECORD
from balancer.transport.sockets.linux import memfd_create

IN_MEMORY = "balancer-record"
_NEW = f".{RECORD}.new"


class DaemonRecord(msgspec.Struct, frozen=True):
    url: str
    config: str = ""
    token_files: tuple[str, ...] = ()  # the token that allows the most comes first
    state_dir: str = ""
    cluster_token: str = ""  # its file, if the admin token is derived from it
    runtime_dir: str = ""

    def hold(self) -> None:
        """Keep a copy open until this process ends, because a logout deletes runtime folders. Raises OSError."""
        content = msgspec.json.encode(self)
        with as_starter():
            descriptor = memfd_create(IN_MEMORY)
        os.write(descriptor, content)

    def save(self, runtime: os.PathLike[str]) -> None:
        """Raises OSError."""
        folder = os.open(runtime, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            _remove_new(folder)
            with open(_create_as_starter(folder), "wb") as file:
                file.write(msgspec.json.encode(self))
            os.replace(_NEW, RECORD, src_dir_fd=folder, dst_dir_fd=folder)
        finally:
            _remove_new(folder)
            os.close(folder)


def _remove_new(folder: int) -> None:
    with suppress(FileNotFoundError):
        os.unlink(_NEW, dir_fd=folder)


def _create_as_starter(folder: int) -> int:
    try:
        with as_starter():
            return _create(folder)
    except PermissionError:  # in a container, root may lack the right to write to the folders of others
        return _create(folder)


def _create(folder: int) -> int:
    descriptor = os.open(_NEW, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)
    os.fchmod(descriptor, 0o644)  # the daemon's user reads it too, whatever the umask
    return descriptor
