"""The rights of this process: its limit of open descriptors, and the user that it runs as.

Invariant: after the process has changed from root to another user, it acts as root only inside `with as_starter()`.
"""

import codecs
import grp
import os
import pwd
import resource
import stat
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress

import msgspec

from balancer import lazy_imports
from balancer.daemon.privileges.descriptor_limit import DESCRIPTORS_MAX
from balancer.errors import BalancerError
from balancer.transport.sockets.linux import (
    PR_SET_DUMPABLE,
    drop_capabilities,
    prctl,
    set_thread_account,
    set_thread_euid,
)

# A worker needs this many descriptors for listening sockets, logs, the control channel, and connections that it
# rejects.
DESCRIPTORS_RESERVED = 256
BUDGET_MIN = 64

# These numbers are from linux/prctl.h, because Python has no names for them.
_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_CLEAR_ALL = 47, 4

_LINKS_MAX = 40  # in one path, as in Linux

_CODECS = ("utf-8-sig", "utf-16", "utf-16-be", "utf-16-le", "utf-32", "utf-32-be", "utf-32-le")  # of `text_encoding`


class PrivilegeError(BalancerError):
    """The `user` or `group` in the configuration cannot be used."""


class Account(msgspec.Struct, frozen=True):
    """The user and the group to change to. The user's `name` determines the supplementary groups."""

    name: str
    uid: int
    gid: int


def connection_budget() -> int:
    """Return how many client connections fit into a worker's descriptor limit. Each connection needs two descriptors:
    one for the client, and one for a backend.
    """
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = DESCRIPTORS_MAX if soft == resource.RLIM_INFINITY else soft
    return max(BUDGET_MIN, (limit - DESCRIPTORS_RESERVED) // 2)


def find_account(user: str | None, group: str | None) -> Account | None:
    """Return the account for the settings `user` and `group`, or None if neither is set."""
    if user is None and group is None:
        return None
    name = user if user is not None else str(os.geteuid())
    try:
        entry = pwd.getpwuid(int(name)) if name.isdigit() else pwd.getpwnam(name)
    except KeyError:
        raise PrivilegeError(f"user: there is no user {name!r} on this machine") from None
    if group is None:
        return Account(entry.pw_name, entry.pw_uid, entry.pw_gid)
    try:
        found = grp.getgrgid(int(group)) if group.isdigit() else grp.getgrnam(group)
    except KeyError:
        raise PrivilegeError(f"group: there is no group {group!r} on this machine") from None
    return Account(entry.pw_name, entry.pw_uid, found.gr_gid)


def existing_folder(path: str) -> str:
    """Return the nearest folder above `path` that exists."""
    above = os.path.dirname(path)
    while above and not os.path.lexists(above):
        above = os.path.dirname(above)
    return above


def make_folder(path: str, *, by_root: bool = True) -> None:
    """Create a private folder for the daemon's user. Do nothing if the path exists.

    If this user lacks the permission, and `by_root` allows it, root creates the folder. For safety, root does this only
    if the user cannot change any part of the path.
    """
    with suppress(FileExistsError):
        try:
            os.makedirs(path, mode=0o700)
        except PermissionError:
            if not by_root:
                raise
            with as_starter():
                if not is_out_of_reach(existing_folder(path)):
                    raise
                os.makedirs(path, mode=0o700)
                os.chown(path, os.getuid(), os.getgid())


def take_folder(path: str) -> None:
    """Like `make_folder`, and make the daemon's user the owner of all files in it. Raises OSError.

    Use this only for a folder that has nothing but the files of an earlier daemon, which ran as another user. For
    safety, the owner stays unchanged if the current user could have planted files in the folder.
    """
    with as_starter():  # first, because the user may be unable to see the folder
        if os.geteuid() != os.getuid() and is_out_of_reach(path):
            _give(path)
    make_folder(path)


def _give(folder: str) -> None:
    """Change the owner of a folder and its regular files to the real user ID of this process. Do not follow links."""
    for _, _, files, descriptor in os.fwalk(folder, topdown=False, follow_symlinks=False):
        owners = {os.fstat(descriptor).st_uid}
        for name in files:
            give_file(name, owners=owners, folder=descriptor)
        os.fchown(descriptor, os.getuid(), os.getgid())


def give_file(path: str, *, owners: Collection[int], folder: int | None = None) -> None:
    """Give a file of an earlier daemon to the real user, unless it is a link, or belongs to none of `owners`."""
    with suppress(OSError):  # the file stays as it is, and whoever needs it reports that
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder)
        try:
            found = os.fstat(descriptor)
            if stat.S_ISREG(found.st_mode) and found.st_nlink == 1 and found.st_uid in owners:
                os.fchown(descriptor, os.getuid(), os.getgid())
        finally:
            os.close(descriptor)


def become(account: Account) -> None:
    """Change to `account`. Raises PrivilegeError if this process may not do that.

    The saved user id stays 0, so that `as_starter` can return to root. Returning to root does not need root's groups.

    Child processes cannot return to root, because exec replaces the saved user id by the effective user id. Child
    processes get no capabilities either: only ambient capabilities survive an exec, and this function drops them.
    A child that is forked without an exec calls `become_for_good`.
    """
    _load_codecs()
    try:
        os.initgroups(account.name, account.gid)
        os.setresgid(account.gid, account.gid, account.gid)
        _drop_ambient()
        os.setresuid(account.uid, account.uid, 0)
    except OSError as error:
        raise PrivilegeError(f"cannot become user {account.name}: {error.strerror}") from error


def _load_codecs() -> None:
    """Python imports a codec at its first use, but the new user may be unable to read the files of Python."""
    for name in _CODECS:
        codecs.lookup(name)


def become_for_good(uid: int, gid: int, groups: list[int]) -> None:
    """Change to a user, with no way back. Does nothing if the process has these ids. Raises OSError."""
    if (uid, gid) == (os.getuid(), os.getgid()):
        return
    _load_codecs()
    os.setgroups(groups)
    os.setresgid(gid, gid, gid)
    os.setresuid(uid, uid, uid)
    if uid != 0:
        drop_capabilities()  # with the secure bit `no-setuid-fixup`, the kernel has kept them
    prctl(PR_SET_DUMPABLE, 1)  # as after an exec; otherwise the files of this process in /proc belong to root


@contextmanager
def as_starter() -> Iterator[None]:
    """Act as root inside the `with` block. This has no effect unless `become` was called before.

    Use this only for a few calls that do not wait. Do not use `await` or start threads inside of the `with`: a thread
    or a worker that is started meanwhile would run as root. Do not rely on the user id of other threads.
    """
    _, acting, saved = os.getresuid()
    if saved == acting:
        yield
        return
    set_thread_euid(saved)
    try:
        yield
    finally:
        set_thread_euid(acting)


@contextmanager
def as_starter_at(path: str) -> Iterator[None]:
    """Like `as_starter`, but stay the daemon's user if that user can choose where `path` leads."""
    with as_starter():
        if os.geteuid() == os.getuid() or is_protected(path):
            yield
            return
    yield


@contextmanager
def acting_as(account: Account | None) -> Iterator[None]:
    """Let this thread of root act inside the `with` block as it would after `become`. Raises PrivilegeError."""
    if account is None:
        yield
        return
    lazy_imports.finish()
    _load_codecs()
    before = os.getuid(), os.getgid(), os.getgroups()
    try:
        set_thread_account(account.uid, account.gid, os.getgrouplist(account.name, account.gid))
    except OSError as error:
        raise PrivilegeError(f"cannot become user {account.name}: {error.strerror}") from error
    try:
        yield
    finally:
        set_thread_account(*before)


def is_out_of_reach(folder: str) -> bool:
    """Whether `folder` is safe from the daemon's user: the user cannot change the folder, or redirect its path.

    If so, root can rely on the content of the folder. Call this as root, with an absolute path. Returns False if the
    folder does not exist.
    """
    try:
        return os.stat(folder).st_uid != os.getuid() and not _may_write(folder) and is_protected(folder)
    except OSError:
        return False


def is_protected(path: str) -> bool:
    """Whether the daemon's user cannot choose where `path` leads: by a link, or by renaming a file or a directory.

    Call this as root. The path need not exist, and the user may own its last part.
    """
    left = os.path.join(os.getcwd(), path).split("/") if not os.path.isabs(path) else path.split("/")
    directory, links = "/", 0
    try:
        while left:
            entry = os.path.normpath(os.path.join(directory, left.pop(0)))  # `directory` has no links, so ".." is right
            if entry == directory:
                continue
            if _may_replace(entry):
                return False
            if not os.path.islink(entry):
                directory = entry
            elif (links := links + 1) > _LINKS_MAX:
                return False
            else:
                target = os.readlink(entry)
                left[:0] = target.split("/")
                directory = "/" if os.path.isabs(target) else directory
    except FileNotFoundError, NotADirectoryError:  # and the user cannot create the missing directory
        return True
    except OSError, ValueError:
        return False
    return True


def _may_replace(entry: str) -> bool:
    """Whether the real user can put something else at `entry`, or may have done so."""
    directory = os.path.dirname(entry)
    above = os.stat(directory)
    if above.st_uid == os.getuid():
        return True
    if not _may_write(directory):
        return False
    # In a directory with the sticky bit, such as /tmp, the user can only add entries, and change those.
    if not above.st_mode & stat.S_ISVTX or not os.path.lexists(entry):
        return True
    found = os.lstat(entry)
    return found.st_uid == os.getuid() or (found.st_nlink > 1 and not stat.S_ISDIR(found.st_mode))


def may_change_file(path: str) -> bool:
    """Whether the real user can change the content of a file. Call this as root."""
    try:
        return os.stat(path).st_uid == os.getuid() or os.access(path, os.W_OK)
    except OSError:
        return True


def _may_write(folder: str) -> bool:
    """Whether the real user may write to `folder`. `os.access` checks the real user, not the effective one.

    This function enters the folder before the check, because the user may have no access to the parent folders.
    """
    descriptor = os.open(folder, os.O_PATH | os.O_DIRECTORY)
    try:
        return os.access(".", os.W_OK, dir_fd=descriptor)
    finally:
        os.close(descriptor)


def _drop_ambient() -> None:
    """Drop the ambient capabilities. The kernel does not drop them, because one user id of the process is still 0.

    The call has no effect before Linux 4.3, which has no ambient capabilities.
    """
    import ctypes  # imported here, because it is needed only once, and only if root starts the daemon

    numbers = (_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0)
    ctypes.CDLL(None).prctl(*map(ctypes.c_ulong, numbers))
