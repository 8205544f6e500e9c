"""The watches of all connections of one member. No I/O.

Invariant: a connection gets one event for a change, however many of its watches fit.
"""

import enum
from collections.abc import Hashable, Iterator
from typing import Final, Generic, TypeVar

from balancer.cluster.store.tree.tree import Event, EventType, split

SIZE_MAX: Final = 128 * 1024 * 1024  # bytes of all watches; enough for 300,000 with usual paths
WATCH_COST: Final = 400

W = TypeVar("W", bound=Hashable)


class Kind(enum.Enum):
    DATA = enum.auto()
    CHILDREN = enum.auto()
    PERSISTENT = enum.auto()  # both of the above, and it stays after an event
    RECURSIVE = enum.auto()  # a persistent watch of the data of all nodes below, too


_ONCE: Final = {
    EventType.CREATED: (Kind.DATA,),
    EventType.DATA: (Kind.DATA,),
    EventType.DELETED: (Kind.DATA, Kind.CHILDREN),
    EventType.CHILDREN: (Kind.CHILDREN,),
}


class Watches(Generic[W]):
    """`size` estimates their memory. The owner keeps it below SIZE_MAX."""

    def __init__(self) -> None:
        self.size = self.count = 0
        self._watchers: dict[Kind, dict[str, set[W]]] = {kind: {} for kind in Kind}
        self._of_watcher: dict[W, set[tuple[Kind, str]]] = {}

    def has(self, watcher: W, kind: Kind, path: str) -> bool:
        return (kind, path) in self._of_watcher.get(watcher, ())

    def add(self, watcher: W, kind: Kind, path: str) -> None:
        if not self.has(watcher, kind, path):
            self._of_watcher.setdefault(watcher, set()).add((kind, path))
            self._watchers[kind].setdefault(path, set()).add(watcher)
            self.size += WATCH_COST + len(path)
            self.count += 1

    def remove(self, watcher: W, kind: Kind, path: str) -> None:
        self._of_watcher[watcher].remove((kind, path))
        watchers = self._watchers[kind][path]
        watchers.remove(watcher)
        if not watchers:
            del self._watchers[kind][path]
        self.size -= WATCH_COST + len(path)
        self.count -= 1

    def remove_all(self, watcher: W) -> None:
        for kind, path in list(self._of_watcher.get(watcher, ())):
            self.remove(watcher, kind, path)
        self._of_watcher.pop(watcher, None)

    def largest(self) -> W:
        return max(self._of_watcher, key=lambda each: sum(WATCH_COST + len(path) for _, path in self._of_watcher[each]))

    def fire(self, event: Event) -> set[W]:
        """Return the watchers of an event, and end their one-time watches."""
        found = set(self._watchers[Kind.PERSISTENT].get(event.path, ()))
        for kind in _ONCE[event.type]:
            for watcher in list(self._watchers[kind].get(event.path, ())):
                self.remove(watcher, kind, event.path)
                found.add(watcher)
        recursive = self._watchers[Kind.RECURSIVE]
        if recursive and event.type is not EventType.CHILDREN:
            for path in _upwards(event.path):
                found.update(recursive.get(path, ()))
        return found


def _upwards(path: str) -> Iterator[str]:
    yield path
    while path != "/":
        path, _ = split(path)
        yield path
