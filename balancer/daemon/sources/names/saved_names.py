"""Saves the addresses of host names in a file. The next daemon uses them if no DNS server answers when it starts."""

from collections.abc import Mapping
from pathlib import Path

import msgspec

from balancer.clock import wall
from balancer.daemon.sources.names.known_name import KnownName
from balancer.disk.saved_json import replace_file
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

AGE_MAX = 600.0
"""Seconds for which the file is valid. After a longer time, an address may belong to another server."""
TOUCH_EVERY = 60.0

_Names = dict[str, tuple[str, ...]]


class SavedNames:
    """Reads and writes the file at `path`. Errors are only logged."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._saved: _Names | None = None
        self._touched = 0.0

    def load(self) -> _Names:
        try:
            if wall() - self._path.stat().st_mtime > AGE_MAX:
                return {}
            return msgspec.json.decode(self._path.read_bytes(), type=_Names)
        except FileNotFoundError:
            return {}
        except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
            log.warning(events.NAMES_UNREADABLE, path=str(self._path), error=str(error))
            return {}

    def save(self, known: Mapping[str, KnownName]) -> None:
        """Write the addresses to the file if they have changed. Also write them every TOUCH_EVERY seconds, so that the
        file does not expire.

        Call this from time to time. O(names).
        """
        names = {name: each.means for name, each in known.items() if each.means}
        now = wall()
        if not names or (names == self._saved and now - self._touched < TOUCH_EVERY):
            return
        try:
            replace_file(self._path, msgspec.json.encode(names))
        except OSError as error:
            if names != self._saved:
                log.warning(events.NAMES_NOT_SAVED, path=str(self._path), error=error.strerror or str(error))
        self._saved, self._touched = names, now
