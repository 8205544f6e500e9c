"""What a state directory says about its site, so that `moved_state` recognises it after the file has moved.

    listeners    an address on each line
    config-file  the SHA-256 of the configuration file, a line break, and its path; earlier releases lack this

A running daemon also holds a shared lock on the directory.
"""

import fcntl
import hashlib
import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from balancer.config.model import Config
from balancer.daemon.privileges import runtime_dir
from balancer.disk.saved_json import replace_file

_LISTENERS, _CONFIG_FILE = "listeners", "config-file"
_BYTES_MAX = 16 * 1024**2  # a start reads the directories of other daemons


class Site(NamedTuple):
    path: str
    digest: str
    addresses: frozenset[str]


def site_of(path: str, text: bytes, config: Config) -> Site:
    binds = (bind for listener in config.listeners for bind in listener.bind)
    return Site(path, hashlib.sha256(text).hexdigest(), frozenset(b.text for b in binds if b.port or b.path))


def read_site(folder: Path) -> Site:
    """What cannot be read is empty."""
    digest, _, path = os.fsdecode(read_bounded(folder / _CONFIG_FILE)).replace("\0", "").partition("\n")
    return Site(path, digest, frozenset(os.fsdecode(read_bounded(folder / _LISTENERS)).splitlines()))


def read_bounded(path: Path) -> bytes:
    """Root may call this for a file of the daemon's user, so it follows no link and waits for no pipe."""
    with suppress(OSError), open(path, "rb", opener=_open_directly) as file:
        return file.read(_BYTES_MAX) or b""
    return b""


def _open_directly(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)


def is_in_use(folder: Path) -> bool:
    try:
        os.close(_locked(folder, fcntl.LOCK_EX))
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _locked(folder: Path, kind: int) -> int:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


class SiteMark:
    """Keeps the mark of a running daemon current. The lock ends with the process."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self._saved: Site | None = None
        self._lock: int | None = None

    def save_in(self, folder: Path) -> None:
        with suppress(OSError):  # the next call tries again, and the saved files report a broken directory
            if self._saved != self.site:
                runtime_dir.claim(folder)
                replace_file(
                    folder / _LISTENERS, os.fsencode("\n".join(sorted(self.site.addresses))), 0o600, durable=True
                )
                replace_file(
                    folder / _CONFIG_FILE, os.fsencode(f"{self.site.digest}\n{self.site.path}"), 0o600, durable=True
                )
                self._saved = self.site
            if self._lock is None:
                self._lock = _locked(folder, fcntl.LOCK_SH)
