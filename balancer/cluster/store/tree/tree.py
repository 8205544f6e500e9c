"""The nodes and sessions of the tree, with their indexes, size and digest.

Invariant: only `put_all` and `put_session` change them. A tree that was never used adds nothing to the size, the hash
and the snapshot of the state, so the hash in a stored snapshot without a tree stays valid.
"""

import enum
from collections.abc import Collection, Mapping
from hashlib import blake2b
from struct import Struct
from typing import Final

import msgspec

from balancer.cluster.store import digests
from balancer.cluster.store.tree import acls
from balancer.cluster.store.tree.commands import Acl, Error, Stat, TreeError

NODE_COST: Final = 512  # bytes of the quota for the objects of a node or a session
_COUNTERS: Final = Struct("<10q").pack
_NUMBERS: Final = Struct("<3q").pack


class Node(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """`owner` is the session of an ephemeral node. `created` counts all children that the node has ever had."""

    data: bytes | None
    acl: tuple[Acl, ...]
    czxid: int = 0
    mzxid: int = 0
    pzxid: int = 0
    ctime: int = 0
    mtime: int = 0
    version: int = 0
    aversion: int = 0
    created: int = 0
    owner: int = 0
    is_container: bool = False

    def stat(self, children: int) -> Stat:
        return Stat(
            czxid=self.czxid,
            mzxid=self.mzxid,
            ctime=self.ctime,
            mtime=self.mtime,
            version=self.version,
            cversion=int32(2 * self.created - children),  # creations and deletions
            aversion=self.aversion,
            ephemeral_owner=self.owner,
            data_length=len(self.data or b""),
            children=children,
            pzxid=self.pzxid,
        )


class Session(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """See `OpenSession`."""

    password: bytes
    timeout_ms: int
    connection: int


class EventType(enum.IntEnum):
    CREATED = 1
    DELETED = 2
    DATA = 3
    CHILDREN = 4


class Event(msgspec.Struct, frozen=True, gc=False):
    """`acl` is that of the node."""

    type: EventType
    path: str
    acl: tuple[Acl, ...]


BUILT_IN: Final = {
    "/": Node(b"", acls.OPEN),
    "/zookeeper": Node(b"", acls.OPEN),
    "/zookeeper/quota": Node(b"", acls.OPEN),
    "/zookeeper/config": Node(b"", (Acl(acls.READ, "world", "anyone"),), aversion=-1),
}


def split(path: str) -> tuple[str, str]:
    """Return the path of the parent, and the name."""
    parent, _, name = path.rpartition("/")
    return parent or "/", name


def int32(number: int) -> int:
    return (number + 2**31) % 2**32 - 2**31


class Tree:
    """`zxid` counts the changes. `events` and `left_sessions` belong to the last entry of the log, and are no part of
    the state: the latter has the sessions that have ended, or got another connection.
    """

    def __init__(self) -> None:
        self.zxid = 0
        self.size = self.digest = 0
        self.nodes: dict[str, Node] = {}
        self.sessions: dict[int, Session] = {}
        self.containers: set[str] = set()
        self.events: list[Event] = []
        self.left_sessions: list[int] = []
        self._children: dict[str, set[str]] = {}
        self._ephemerals: dict[int, set[str]] = {}
        for path, node in BUILT_IN.items():
            self.put(path, node)
        self.size = 0

    @property
    def has_changes(self) -> bool:
        return bool(self.events or self.left_sessions)

    def forget_changes(self) -> None:
        self.events, self.left_sessions = [], []

    # Reads.

    def node(self, path: str) -> Node:
        found = self.nodes.get(path)
        if found is None:
            raise TreeError(Error.NO_NODE)
        return found

    def children(self, path: str) -> Collection[str]:
        return self._children.get(path, ())

    def count_descendants(self, path: str) -> int:
        prefix = path.rstrip("/") + "/"
        return sum(
            len(names) for parent, names in self._children.items() if parent == path or parent.startswith(prefix)
        )

    def ephemerals(self, session: int) -> Collection[str]:
        return self._ephemerals.get(session, ())

    def is_spent(self, path: str) -> bool:
        """Whether this is a container that has lost its last child."""
        return path in self.containers and self.nodes[path].created > 0 and path not in self._children

    def stat(self, path: str) -> Stat:
        return self.node(path).stat(len(self.children(path)))

    # Changes.

    def put(self, path: str, node: Node) -> None:
        before = self.nodes.get(path)
        growth = cost(path, node.data, node.acl) - (cost(path, before.data, before.acl) if before else 0)
        self.put_all({path: node}, growth, digest_added(path, before, node))

    def put_all(self, nodes: Mapping[str, Node | None], growth: int, digest: int) -> None:
        """Set or remove nodes. The caller has computed what that adds to the size and to the digest."""
        for path, node in nodes.items():
            before = self.nodes.get(path)
            if before is None or node is None or (before.owner, before.is_container) != (node.owner, node.is_container):
                if before is not None:
                    del self.nodes[path]
                    self._unindex(path, before)
                if node is None:
                    continue
                self._index(path, node)
            self.nodes[path] = node
        self.size += growth
        self.digest = (self.digest + digest) % digests.MODULUS

    def _index(self, path: str, node: Node) -> None:
        parent, name = split(path)
        if name:
            self._children.setdefault(parent, set()).add(name)
        if node.owner:
            self._ephemerals.setdefault(node.owner, set()).add(path)
        if node.is_container:
            self.containers.add(path)

    def _unindex(self, path: str, node: Node) -> None:
        parent, name = split(path)
        self._children[parent].remove(name)
        if not self._children[parent]:
            del self._children[parent]
        if node.owner:
            self._ephemerals[node.owner].remove(path)
            if not self._ephemerals[node.owner]:
                del self._ephemerals[node.owner]
        self.containers.discard(path)

    def put_session(self, number: int, session: Session | None) -> None:
        for sign, each in ((-1, self.sessions.pop(number, None)), (1, session)):
            if each is not None:
                laid_out = _NUMBERS(number, each.timeout_ms, each.connection) + each.password
                self.size += sign * NODE_COST
                self.digest = (self.digest + sign * _number(laid_out, b"tree session")) % digests.MODULUS
        if session is not None:
            self.sessions[number] = session


def cost(path: str, data: bytes | None, acl: tuple[Acl, ...]) -> int:
    return NODE_COST + 2 * len(path) + len(data or b"") + acls.size_of(acl)


def same_content(before: Node | None, after: Node | None) -> bool:
    return before is not None and after is not None and before.data is after.data and before.acl is after.acl


def digest_added(path: str, before: Node | None, after: Node | None) -> int:
    # A node's data may have 1 MB. It must not be hashed again for each child that comes or goes.
    added, same = 0, same_content(before, after)
    for sign, node in ((-1, before), (1, after)):
        if node is not None:
            added += sign * (_digest_of_counters(path, node) + (0 if same else _digest_of_content(path, node)))
    return added


def _digest_of_counters(path: str, node: Node) -> int:
    times = node.czxid, node.mzxid, node.pzxid, node.ctime, node.mtime
    counts = node.version, node.aversion, node.created, node.owner, node.is_container
    return _number(_COUNTERS(*times, *counts) + path.encode(), b"tree counters")


def _digest_of_content(path: str, node: Node) -> int:
    name, data = path.encode(), node.data
    parts = [_NUMBERS(len(name), -1 if data is None else len(data), len(node.acl)), name, data or b""]
    for each in node.acl:
        scheme, name = each.scheme.encode(), each.name.encode()
        parts += _NUMBERS(each.permissions, len(scheme), len(name)), scheme, name
    return _number(b"".join(parts), b"tree content")


def _number(data: bytes, kind: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=16, person=kind).digest(), "little")
