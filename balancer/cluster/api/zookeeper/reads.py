"""Answers the requests that only read the tree or change watches. No I/O.

Invariant: nothing here waits. So no change can come between a read and its watch, or overtake the reply.
"""

from collections.abc import Callable, Hashable, Sequence
from typing import Final

from balancer.cluster.api.zookeeper import wire
from balancer.cluster.api.zookeeper.watches import Kind, Watches
from balancer.cluster.api.zookeeper.wire import Op, Reader, WireError
from balancer.cluster.store.tree import acls
from balancer.cluster.store.tree.commands import Error, Identity, TreeError
from balancer.cluster.store.tree.tree import EventType, Tree

MULTI_READ_MAX: Final = 8 * 1024 * 1024  # bytes of one reply; the remaining parts get an error

_ADDED: Final = {0: Kind.PERSISTENT, 1: Kind.RECURSIVE}
_REMOVED: Final = {
    1: (Kind.CHILDREN,),
    2: (Kind.DATA,),
    3: tuple(Kind),
    4: (Kind.PERSISTENT,),
    5: (Kind.RECURSIVE,),
}


class Reads[W: Hashable]:
    """One request of `watcher`. `missed` collects the events that must precede the reply."""

    def __init__(
        self, tree: Tree, watches: Watches[W], watcher: W, session: int, identities: Sequence[Identity]
    ) -> None:
        self._tree = tree
        self._watches = watches
        self._watcher = watcher
        self._session = session
        self._identities = identities
        self.missed: list[bytes] = []

    def answer(self, op: int, reader: Reader) -> bytes | None:
        """Return the body of the reply, or None for another kind of request. Raises TreeError and WireError."""
        method = _METHODS.get(op)
        return None if method is None else method(self, op, reader)

    def _watch(self, kind: Kind, path: str) -> None:
        self._watches.add(self._watcher, kind, path)

    def _exists(self, op: int, reader: Reader) -> bytes:
        path, watch = reader.text(), reader.flag()
        if "\0" in path:
            raise TreeError(Error.BAD_ARGUMENTS)
        if watch:
            self._watch(Kind.DATA, path)
        return wire.stat(self._tree.stat(path))

    def _get(self, op: int, reader: Reader) -> bytes:
        tree, path, watch = self._tree, reader.text(), reader.flag()
        node = tree.node(path)
        acls.require(node.acl, self._identities, acls.READ)
        if watch:
            self._watch(Kind.DATA if op == Op.GET_DATA else Kind.CHILDREN, path)
        content = wire.buffer(node.data) if op == Op.GET_DATA else wire.items(map(wire.text, tree.children(path)))
        return content if op == Op.GET_CHILDREN else content + wire.stat(tree.stat(path))

    def _get_acl(self, op: int, reader: Reader) -> bytes:
        path = reader.text()
        acl = self._tree.node(path).acl
        acls.require(acl, self._identities, acls.READ | acls.ADMIN)
        return wire.acl(acls.shown(acl, self._identities)) + wire.stat(self._tree.stat(path))

    def _multi_read(self, op: int, reader: Reader) -> bytes:
        body = bytearray()
        while (part := reader.next_part()) is not None:
            if part not in (Op.GET_DATA, Op.GET_CHILDREN):
                raise WireError(f"has the operation {part} in a multiRead")
            if len(body) > MULTI_READ_MAX:
                reader.text(), reader.flag()
                body += wire.failed_part(Error.MARSHALLING)
                continue
            try:
                body += wire.part(part, self._get(part, reader))
            except TreeError as refused:
                body += wire.failed_part(refused.error)
        return bytes(body) + wire.END_OF_MULTI

    def _ephemerals(self, op: int, reader: Reader) -> bytes:
        prefix = reader.text().strip()
        return wire.items(wire.text(path) for path in self._tree.ephemerals(self._session) if path.startswith(prefix))

    def _descendants(self, op: int, reader: Reader) -> bytes:
        path = reader.text()
        acls.require(self._tree.node(path).acl, self._identities, acls.READ)
        return wire.integer(self._tree.count_descendants(path))

    def _who_am_i(self, op: int, reader: Reader) -> bytes:
        names = dict.fromkeys(
            (each.scheme, each.name.partition(":")[0] if each.scheme == "digest" else each.name)
            for each in self._identities
        )
        return wire.items(wire.text(scheme) + wire.text(name) for scheme, name in names)

    def _add_watch(self, op: int, reader: Reader) -> bytes:
        path, kind = reader.text(), _ADDED.get(reader.integer())
        if kind is None:
            raise TreeError(Error.BAD_ARGUMENTS)
        self._watch(kind, path)
        return wire.integer(0)

    def _remove_watches(self, op: int, reader: Reader) -> bytes:
        path, kinds = reader.text(), _REMOVED.get(reader.integer(), ())
        found = [kind for kind in kinds if self._watches.has(self._watcher, kind, path)]
        if not found:
            raise TreeError(Error.NO_WATCHER)
        for kind in found if op == Op.REMOVE_WATCHES else ():
            self._watches.remove(self._watcher, kind, path)
        return b""

    def _set_watches(self, op: int, reader: Reader) -> bytes:
        """Restore the watches of an earlier connection. The zxids of a node show what the client has missed."""
        nodes, seen = self._tree.nodes, reader.long()
        for path in reader.items(reader.text):
            changed = EventType.DELETED if path not in nodes else EventType.DATA if nodes[path].mzxid > seen else None
            self._fire_or_watch(changed, Kind.DATA, path)
        for path in reader.items(reader.text):
            self._fire_or_watch(EventType.CREATED if path in nodes else None, Kind.DATA, path)
        for path in reader.items(reader.text):
            changed = (
                EventType.DELETED if path not in nodes else EventType.CHILDREN if nodes[path].pzxid > seen else None
            )
            self._fire_or_watch(changed, Kind.CHILDREN, path)
        for kind in _ADDED.values() if op == Op.SET_WATCHES2 else ():
            for path in reader.items(reader.text):
                self._watch(kind, path)
        return b""

    def _fire_or_watch(self, changed: EventType | None, kind: Kind, path: str) -> None:
        if changed is None:
            self._watch(kind, path)
        else:
            self.missed.append(wire.event(changed, path))


_METHODS: Final[dict[int, Callable[..., bytes]]] = {
    Op.EXISTS: Reads._exists,
    Op.GET_DATA: Reads._get,
    Op.GET_CHILDREN: Reads._get,
    Op.GET_CHILDREN2: Reads._get,
    Op.GET_ACL: Reads._get_acl,
    Op.MULTI_READ: Reads._multi_read,
    Op.GET_EPHEMERALS: Reads._ephemerals,
    Op.GET_ALL_CHILDREN_NUMBER: Reads._descendants,
    Op.WHO_AM_I: Reads._who_am_i,
    Op.ADD_WATCH: Reads._add_watch,
    Op.CHECK_WATCHES: Reads._remove_watches,
    Op.REMOVE_WATCHES: Reads._remove_watches,
    Op.SET_WATCHES: Reads._set_watches,
    Op.SET_WATCHES2: Reads._set_watches,
}
