"""The entries that one worker has used, so that their next hits need no message.

Invariant: the entries cost at most `room` bytes. Entries with a recent hit stay longer than entries without one.
"""

from collections import OrderedDict
from typing import Final

from balancer.cache.store.entry import Entry, Name

ROOM_MAX: Final = 32 * 1024 * 1024
"""The limit in bytes for each worker. Entries that do not fit are still hits, but need a message to the supervisor."""
_OVERHEAD: Final = 1024  # bytes for the objects of an entry


class Remembered:
    """The entries by their names. `entries` is public, so that a hit needs no further call."""

    __slots__ = ("_cost", "entries", "room")

    def __init__(self) -> None:
        self.entries: OrderedDict[Name, Entry] = OrderedDict()
        self.room = ROOM_MAX
        self._cost = 0

    def add(self, entry: Entry) -> None:
        self.remove(entry.name)
        self.entries[entry.name] = entry
        self.charge(entry, _OVERHEAD + sum(map(len, entry.name)) + len(entry.head) + len(entry.content or b""))

    def charge(self, entry: Entry, size: int) -> None:
        if self.entries.get(entry.name) is not entry:
            return
        entry.cost += size
        self._cost += size
        while self._cost > self.room:
            name, oldest = next(iter(self.entries.items()))
            if oldest.used:
                oldest.used = False
                self.entries.move_to_end(name)
            else:
                self.remove(name)

    def remove(self, name: Name) -> None:
        entry = self.entries.pop(name, None)
        if entry is not None:
            self._cost -= entry.cost

    def clear(self) -> None:
        self.entries.clear()
        self._cost = 0
