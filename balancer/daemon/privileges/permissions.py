"""Finds the folder or file whose permissions keep the daemon's user out."""

import os
import sys
from pathlib import Path

from balancer.daemon.privileges.privileges import Account, PrivilegeError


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
