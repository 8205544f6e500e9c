"""Lets a daemon recognise the state of its site after the configuration file has moved.

A state folder is named after the path of that file. So it also gets a list of the addresses of the listeners.
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from balancer.config.model import Bind
from balancer.daemon.privileges.runtime_dir import folder_problem
from balancer.daemon.saved_state.saved_json import replace_file

_FILE = "listeners"  # an address on each line


class SiteMark:
    def __init__(self, binds: Iterable[Bind] = ()) -> None:
        self._addresses = {bind.text.encode() for bind in binds if bind.port or bind.path}
        self._is_due = bool(self._addresses)

    def save_in(self, folder: Path) -> None:
        if not self._is_due:
            return
        with suppress(OSError):  # the next call tries again, and the saved files report a broken folder
            replace_file(folder / _FILE, b"\n".join(sorted(self._addresses)), 0o600)
            self._is_due = False

    def matches(self, folder: Path) -> bool:
        """Return whether the daemon of `folder` has listened on one of our addresses."""
        try:
            if folder_problem(folder):
                return False
            theirs = (folder / _FILE).read_bytes().splitlines()
        except OSError:  # the folder is that of another account, or has no mark
            return False
        return not self._addresses.isdisjoint(theirs)
