"""Tells whether this machine has the user and the group of an original.

Windows has no such accounts. An import there is meant for another machine, so each name counts as known.
"""

import sys


def has_user(name: str) -> bool:
    if sys.platform == "win32":
        return True
    import pwd

    try:
        return bool(pwd.getpwuid(int(name)) if name.isdigit() else pwd.getpwnam(name))
    except KeyError, ValueError:
        return False


def has_group(name: str) -> bool:
    if sys.platform == "win32":
        return bool(name)
    import grp

    try:
        return bool(grp.getgrgid(int(name)) if name.isdigit() else grp.getgrnam(name))
    except KeyError, ValueError, OverflowError:
        return False
