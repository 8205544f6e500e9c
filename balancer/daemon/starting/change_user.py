"""Makes the process run as the configured user.

The change must come first, so that this user owns everything that the process creates.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path

from balancer.config.model import Config
from balancer.daemon.acme import storage
from balancer.daemon.privileges import privileges
from balancer.daemon.privileges.privileges import Account, PrivilegeError
from balancer.daemon.workers import access_log_file
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()


def change_user(config: Config, account: Account | None) -> None:
    """Run as the configured user from now on, and create this user's folders. Raises PrivilegeError."""
    _change_user(account)
    embedded = None if config.coordination is None else config.coordination.embedded
    if embedded is not None:
        with suppress(OSError):  # if this fails, traffic continues, and the cluster member reports the problem later
            privileges.make_folder(embedded.data_dir)
    with suppress(OSError):  # if this fails, the first order of a certificate reports the problem
        storage.make_ready(config)
    access_log_file.make_all_ready(config)


def _change_user(account: Account | None) -> None:
    if os.geteuid() != 0:
        if account is not None and account.uid != os.geteuid():
            log.warning(events.USER_IGNORED, user=account.name)
        return
    if account is None:
        log.warning(events.RUNS_AS_ROOT, remedy="set user to an account without rights, or to root if this is meant")
        return
    if (account.uid, account.gid) == (os.geteuid(), os.getegid()):
        # The process already runs as this user, for example with `user: root`. Skip the calls below, because containers
        # may forbid them.
        return
    privileges.become(account)
    check_installation(account)


def check_installation(account: Account) -> None:
    """Raise PrivilegeError if the current user `account` may not run this Python or read this package."""
    for path, verb in ((sys.executable, "execute"), (__file__, "read")):
        closed = what_is_closed(path, os.X_OK if verb == "execute" else os.R_OK)
        if closed:
            raise PrivilegeError(
                f"user {account.name} may not {verb} {path}: {closed} is closed to that user; open it, or install "
                "Python and balancer where that user can go, such as in /opt"
            )


def what_is_closed(path: str, mode: int) -> str | None:
    """Return the folder or file whose permissions keep the current user from using `path`. This is either a parent
    folder that the user may not enter, or the file itself. Returns None if the user may use the file.

    `path` may be a link, such as the Python of a virtual environment. Then both the folders above the link and the
    folders above its target are checked.
    """
    if os.access(path, mode):
        return None
    for way in (path, os.path.realpath(path)):
        for folder in reversed(Path(way).parents):
            if not os.access(folder, os.X_OK):
                return str(folder)
    return os.path.realpath(path)
