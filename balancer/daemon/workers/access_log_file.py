"""Makes the access logs writable for the daemon's user, before the workers open these files.

The workers open the files by their paths: when they start, in a reload, and again after a rotation. If root started the
daemon, the folder may be writable for root only, and a file that logrotate created there may belong to
another user.

Invariant: root only creates logs that `Config.root_paths` allows, and never changes the owner of an existing file.
"""

import os
import pwd
import stat
from contextlib import suppress

from balancer.config.model import Config
from balancer.config.model.effective_access_log import NO_FILES, log_places
from balancer.daemon.privileges.privileges import PrivilegeError, as_starter, is_out_of_reach
from balancer.disk.atomic_file import replacing
from balancer.telemetry.log_probe import probe
from balancer.telemetry.log_writer import MODE


def make_all_ready(config: Config, *, lenient: bool = False) -> None:
    for path, place in log_places(config).items():
        if lenient:
            try_to_make_ready(path, config)
        else:
            key = "log.access" if place == ("log",) else f"{place[0]}.{place[1]}.access_log"
            make_ready(path, key, by_root=path in config.root_paths.to_create)


def try_to_make_ready(path: str, config: Config) -> None:
    with suppress(PrivilegeError):  # the workers log the reason, and count the lost lines
        make_ready(path, by_root=path in config.root_paths.to_create)


def is_unwritable(path: str) -> bool:
    return probe(path, _may_write) is False


def make_ready(path: str, key: str = "log.access", *, by_root: bool = False, rotated: bool = False) -> None:
    """Make sure that the daemon's user may write to the log at `path`.

    If this is impossible, raises PrivilegeError with advice for the operator. The message begins with `key`, which is
    the configuration key of the log. A disk that does not answer is no error: the workers keep the lines meanwhile.
    After a rotation, an empty file of any owner is replaced, because logrotate has just created it for the daemon.
    """
    if path in NO_FILES or not is_unwritable(path):
        return
    if by_root and _root_may_create(path, rotated=rotated):
        with suppress(OSError), as_starter():
            _create_for_user(path)
    elif rotated:
        with suppress(OSError):
            if _is_empty(os.lstat(path)):
                os.unlink(path)  # as the daemon's user, so only in a folder where the workers can create the file
    if not _may_write(path):
        raise PrivilegeError(f"{key}: {_refusal(path)}")


def problem(path: str, *, by_root: bool) -> str:
    """Return why `make_ready` would fail, or "". This function changes nothing."""
    return "" if path in NO_FILES or _may_write(path) or (by_root and _root_may_create(path)) else _refusal(path)


def _refusal(path: str) -> str:
    user, folder = _name(os.getuid()), os.path.dirname(path)
    return (
        f"user {user} may not write to {path}; give {user} access to the folder {folder} and to this file, or choose "
        "another file"
    )


def _root_may_create(path: str, *, rotated: bool = False) -> bool:
    """Whether root started this process, and can safely create the log for the daemon's user.

    Returns False if that user can replace a part of the path, because the user could then choose another folder.
    """
    folder = os.path.dirname(path)
    if not os.access(folder, os.X_OK):
        return False
    with as_starter():
        if os.geteuid() != 0 or not is_out_of_reach(folder):
            return False
        try:
            found = os.lstat(path)
        except FileNotFoundError:
            return True
        is_replaceable = _is_empty(found) and found.st_nlink == 1 and bool(found.st_mode & stat.S_IWUSR)
        return is_replaceable and (rotated or found.st_uid == 0)


def _may_write(path: str) -> bool:
    """Whether the daemon's user may write to the log, according to the permissions.

    This function does not open the log, because the log may be a FIFO. After an open and a close, the reader of a FIFO
    would think that the log has ended.
    """
    if os.path.exists(path):
        return os.access(path, os.W_OK)
    return os.access(os.path.dirname(os.path.realpath(path)), os.W_OK | os.X_OK)


def _create_for_user(path: str) -> None:
    """Put a new file of the daemon's user at `path`. Call this as root.

    It gets the group and the mode of the empty file that it replaces, because programs that read the log may need them.
    """
    with replacing(path, durable=False, mode=MODE) as file:
        group = -1
        with suppress(FileNotFoundError):
            former = os.lstat(path)
            group = former.st_gid
            os.fchmod(file.fileno(), former.st_mode & 0o666)
        os.fchown(file.fileno(), os.getuid(), group)


def _is_empty(file: os.stat_result) -> bool:
    return stat.S_ISREG(file.st_mode) and file.st_size == 0


def _name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
