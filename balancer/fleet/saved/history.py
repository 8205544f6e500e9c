"""The history of the decisions that were made at this balancer alone. `history_keys` has those of the cluster.

Invariant: the history only informs. Nothing that is live depends on it, and a failed save stops no command.
"""

import asyncio
from collections import deque
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from balancer import __version__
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
    unshared: dict[str, Entry] = {}
    release: str = ""


class History:
    def __init__(self, file: StateFile) -> None:
        self._file = file
        saved = self._load()
        self._revision = saved.revision  # of the newest entry of the cluster that this balancer knows
        self._entries = deque(saved.entries, maxlen=ENTRIES_MAX)
        self.release = saved.release  # the version that has saved the file
        self.unshared = saved.unshared  # entries for the cluster that it does not have yet, by name
        self.changed = asyncio.Event()  # set by `share`

    def record(self, author: Author, what: str) -> None:
        """Add a local decision, after it has taken effect."""
        self._entries.append(Entry.of(author, what, wall(), self._revision))
        self.save()

    def share(self, name: str, author: Author, what: str) -> None:
        """Add an event to the history of the cluster, as soon as that answers, unless it has one with this name."""
        self.unshared.setdefault(name, Entry.of(author, what, wall(), self._revision))
        if len(self.unshared) > ENTRIES_MAX:
            del self.unshared[next(iter(self.unshared))]
        self.changed.set()
        self.save()

    def end_sharing(self, name: str, *, is_stored: bool) -> None:
        """An entry that the cluster has refused stays a local one."""
        if (entry := self.unshared.pop(name, None)) is not None and not is_stored:
            self._entries.append(entry)
        self.save()

    def follow(self, revision: int) -> None:
        """Place further local entries after this revision of the cluster."""
        if revision < self._revision:  # the store was restored or replaced
            earlier = (replace(entry, revision=min(entry.revision, revision)) for entry in self._entries)
            self._entries = deque(earlier, maxlen=ENTRIES_MAX)
        self._revision = revision

    def merged_with(self, of_cluster: Iterable[Entry]) -> list[Entry]:
        entries = [*of_cluster, *self._entries, *self.unshared.values()]
        return sorted(entries, key=lambda entry: entry.revision)  # the sort is stable

    def save(self) -> None:
        if self._revision or self._entries or self.unshared or self._file.content is not None:
            saved = _Saved(VERSION, self._revision, tuple(self._entries), self.unshared, __version__)
            self._file.save(msgspec.json.encode(saved) + b"\n")

    def _load(self) -> _Saved:
        if self._file.content is None:
            return _Saved()
        try:
            return decode(self._file.content, _Saved, VERSION)
        except UnreadableJsonError as error:
            self._file.set_aside()
            log.warning(events.HISTORY_LOST, path=str(self._file.path), error=str(error))
            return _Saved()
