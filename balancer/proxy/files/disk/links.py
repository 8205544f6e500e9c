"""Decides whether links that lead out of a folder may be followed (`links: owner`).

Each link must belong to root, or to the owner of the file or folder to which it leads. So users can publish only their
own files. Apache (`SymLinksIfOwnerMatch`) and nginx (`disable_symlinks if_not_owner`) have the same rule, but make no
exception for root. We need the exception, because packages of Linux distributions contain links from root to files of
other users.

Invariant: each path segment is opened relative to the descriptor of the previous folder. So links that are replaced in
the meantime cannot lead to an unchecked file.
"""

import errno
import os
import stat
from typing import Final

from balancer.proxy.files.disk.disks import Status

_PLACE: Final = os.O_PATH | os.O_CLOEXEC
_ROOT: Final = 0
_UNKNOWN: Final = 65534
"""The user id that Linux shows for unmapped users, in a container or in a systemd unit with PrivateUsers."""
_LINKS_MAX: Final = 40  # the system has the same limit for one path


class _RefusedLinkError(Exception):
    """The message names the link and the owners."""


def refused(root: bytes, path: bytes, target: Status) -> str:
    """Follow the links in `path`, which is below the folder `root` and leads to `target`. Return "" if all of them may
    be followed, and otherwise the reason. This function blocks.
    """
    try:
        folder = os.open(root, _PLACE)
        try:
            reached = _reach(folder, path.lstrip(b"/"), [])
        finally:
            os.close(folder)
        status = os.fstat(reached)
        os.close(reached)
    except _RefusedLinkError as error:
        return str(error)
    except OSError as error:
        return f"its links cannot be followed: {error.strerror}"
    return "" if (status.st_dev, status.st_ino) == (target.device, target.inode) else "its links have just changed"


def _reach(folder: int, path: bytes, links: list[bytes]) -> int:
    """Return a new descriptor for `path`, which starts in `folder`. All links on the way are added to `links`."""
    place = os.open(b"/" if path.startswith(b"/") else b".", _PLACE, dir_fd=folder)
    try:
        for name in filter(None, path.split(b"/")):
            following = _step(place, name, links)
            os.close(place)
            place = following
    except BaseException:
        os.close(place)
        raise
    return place


def _step(folder: int, name: bytes, links: list[bytes]) -> int:
    """Return a new descriptor for `name` in `folder`. If `name` is a link, the descriptor is for the link's target."""
    found = os.open(name, _PLACE | os.O_NOFOLLOW, dir_fd=folder)
    link = os.fstat(found)
    if not stat.S_ISLNK(link.st_mode):
        return found
    try:
        path = os.readlink(b"", dir_fd=found)
    finally:
        os.close(found)
    links.append(name)
    if len(links) > _LINKS_MAX:
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
    target = _reach(folder, path, links)
    owner = os.fstat(target).st_uid
    if link.st_uid != _ROOT and (link.st_uid != owner or owner == _UNKNOWN):
        os.close(target)
        raise _RefusedLinkError(
            f"the link {os.fsdecode(name)} belongs to the user {link.st_uid}, and its target to the user {owner}"
        )
    return target
