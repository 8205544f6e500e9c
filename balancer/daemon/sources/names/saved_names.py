"""Saves the addresses of host names in a file. The next daemon uses them if no DNS server answers when it starts."""

from collections.abc import Mapping
from pathlib import Path

import msgspec

from balancer.clock import wall
from balancer.daemon.saved_state.cache_file import CacheFile
from balancer.daemon.sources.names.known_name import KnownName
from balancer.disk.saved_json import decode_json
from balancer.telemetry import events

AGE_MAX = 600.0
"""Seconds for which the file is valid. After a longer time, an address may belong to another server."""
TOUCH_EVERY = 60.0

_Names = dict[str, tuple[str, ...]]


class SavedNames:
    def __init__(self, path: Path) -> None:
        self._file = CacheFile(path, events.NAMES_UNREADABLE, events.NAMES_NOT_SAVED)
        self._saved: _Names | None = None
        self._touched = 0.0

    def load(self) -> _Names:
        return self._file.load(self._if_valid) or {}

    def _if_valid(self, data: bytes) -> _Names:
        return {} if wall() - self._file.path.stat().st_mtime > AGE_MAX else decode_json(data, _Names)

    def save(self, known: Mapping[str, KnownName]) -> None:
        """Write the addresses to the file if they have changed. Also write them every TOUCH_EVERY seconds, so that the
        file does not expire.

        Call this from time to time. O(names).
        """
        names = {name: each.means for name, each in known.items() if each.means}
        now = wall()
        if not names or (names == self._saved and now - self._touched < TOUCH_EVERY):
            return
        self._file.save(msgspec.json.encode(names))
        self._saved, self._touched = names, now
