"""The history of the decisions that were made at this balancer alone. `history_keys` has those of the cluster.

Invariant: the history only informs. Nothing that is live depends on it, and a failed save stops no command.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from balancer.admin.authors import Author
from balancer.admin.decisions import ENTRIES_MAX, Entry
from balancer.clock import wall
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.host import StateFile
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

VERSION: Final = 1


class _Saved(msgspec.Struct, frozen=True):
    version: int = VERSION
    revision: int = 0
    entries: tuple[Entry, ...] = ()


class History:
    def __init__(self, file: StateFile) -> None:
        self._file = file
        saved = self._load()
        self._revision = saved.revision  # of the newest entry of the cluster that this balancer knows
        self._entries = deque(saved.entries, maxlen=ENTRIES_MAX)

    def record(self, author: Author, what: str) -> None:
        """Add a local decision, after it has taken effect."""
        self._entries.append(Entry.of(author, what, wall(), self._revision))
        self.save()

    def follow(self, revision: int) -> None:
        """Place further local entries after this revision of the cluster."""
        if revision < self._revision:  # the store was restored or replaced
            earlier = (replace(entry, revision=min(entry.revision, revision)) for entry in self._entries)
            self._entries = deque(earlier, maxlen=ENTRIES_MAX)
        self._revision = revision

    def merged_with(self, of_cluster: Iterable[Entry]) -> list[Entry]:
        return sorted([*of_cluster, *self._entries], key=lambda entry: entry.revision)  # the sort is stable

    def save(self) -> None:
        if self._revision or self._entries:
            self._file.save(msgspec.json.encode(_Saved(VERSION, self._revision, tuple(self._entries))) + b"\n")

    def _load(self) -> _Saved:
        if self._file.content is None:
            return _Saved()
        try:
            return decode(self._file.content, _Saved, VERSION)
        except UnreadableJsonError as error:
            self._file.set_aside()
            log.warning(events.HISTORY_LOST, path=str(self._file.path), error=str(error))
            return _Saved()
