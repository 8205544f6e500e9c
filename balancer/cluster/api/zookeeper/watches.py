"""The watches of all connections of one member. No I/O.

Invariant: a connection gets one event for a change, however many of its watches fit.
"""

import enum
from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Final

from balancer.cluster.api.zookeeper import wire
from balancer.cluster.store.tree.commands import Acl
from balancer.cluster.store.tree.tree import Event, EventType, split

SIZE_MAX: Final = 128 * 1024 * 1024  # bytes of all watches; enough for 300,000 with usual paths
WATCH_COST: Final = 400


class Kind(enum.IntEnum):
    DATA = enum.auto()
    CHILDREN = enum.auto()
    PERSISTENT = enum.auto()  # both of the above, and it stays after an event
    RECURSIVE = enum.auto()  # a persistent watch of the data of all nodes below, too


type _Group = tuple[Kind, str, int]  # a watch, and a number for the ACL of its events
_ONCE: Final = {
    EventType.CREATED: (Kind.DATA,),
    EventType.DATA: (Kind.DATA,),
    EventType.DELETED: (Kind.DATA, Kind.CHILDREN),
    EventType.CHILDREN: (Kind.CHILDREN,),
}


class Watches[W: Hashable]:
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

    def fire(
        self, events: Sequence[Event], may_read: Callable[[W, tuple[Acl, ...]], bool]
    ) -> Iterator[tuple[W, bytes]]:
        """Yield each watcher with its messages, and end the one-time watches.

        A `multi` can have 100,000 events. So watchers with the same watches and rights share the work for them.
        """
        groups = self._groups(events)
        of_watcher: dict[W, list[_Group]] = {}
        for group, positions in groups.items():
            kind, path, _ = group
            for watcher in list(self._watchers[kind][path]):
                if may_read(watcher, events[positions[0]].acl):
                    of_watcher.setdefault(watcher, []).append(group)
                if kind in (Kind.DATA, Kind.CHILDREN):
                    self.remove(watcher, kind, path)
        alike: dict[tuple[_Group, ...], list[W]] = {}
        for watcher, own in of_watcher.items():
            alike.setdefault(tuple(own), []).append(watcher)
        encoded = {at: wire.event(events[at].type, events[at].path) for at in set().union(*groups.values())}
        for shared, watchers in alike.items():
            messages = b"".join(map(encoded.__getitem__, sorted(set().union(*(groups[each] for each in shared)))))
            for watcher in watchers:
                yield watcher, messages

    def _groups(self, events: Sequence[Event]) -> dict[_Group, list[int]]:
        """Return the positions of the events that each watch gets."""
        groups: dict[_Group, list[int]] = {}
        numbers: dict[tuple[Acl, ...], int] = {}
        persistent, recursive = self._watchers[Kind.PERSISTENT], self._watchers[Kind.RECURSIVE]
        acl, number = None, 0
        for at, event in enumerate(events):
            path = event.path
            for kind in _ONCE[event.type]:
                if path in self._watchers[kind]:
                    groups.setdefault((kind, path, 0), [at])
            lasting = [(Kind.PERSISTENT, path)] if path in persistent else []
            if recursive and event.type is not EventType.CHILDREN:
                lasting += [(Kind.RECURSIVE, above) for above in _upwards(path) if above in recursive]
            for kind, watched in lasting:
                if event.acl is not acl:
                    acl, number = event.acl, numbers.setdefault(event.acl, len(numbers))
                groups.setdefault((kind, watched, number), []).append(at)
        return groups


def _upwards(path: str) -> Iterator[str]:
    yield path
    while path != "/":
        path, _ = split(path)
        yield path
