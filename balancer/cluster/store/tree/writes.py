"""Applies commands to the tree. The checks have ZooKeeper's order, so that a request gets the same error there.

Invariant: a command that fails changes nothing. All operations of a command have the same zxid.
"""

import re
from typing import Final

from msgspec.structs import replace

from balancer.cluster.store.tree import acls
from balancer.cluster.store.tree.commands import (
    Check,
    Create,
    Delete,
    DeleteContainers,
    Error,
    Mode,
    OpenSession,
    Operation,
    ResumeSession,
    SetAcl,
    SetData,
    Stat,
    TreeError,
    Write,
    Written,
)
from balancer.cluster.store.tree.tree import BUILT_IN, Event, EventType, Node, Session, Tree, cost, int32, split

# These two limits bound the work for one entry of the log, during which a member sends no heartbeats.
OPERATIONS_MAX: Final = 2_000  # of a `multi`; zkCli's `deleteall` sends 1,000
EPHEMERALS_MAX: Final = 5_000  # of a session, which all end at once
PATH_MAX: Final = 4_096  # characters; each event and each recursive watch reads the whole path

_PATH: Final = re.compile(r"/|(?:/(?!\.\.?(?:/|\Z))[^/\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\U0010ffff]+)+")
_SEQUENTIAL: Final = (Mode.SEQUENTIAL, Mode.EPHEMERAL_SEQUENTIAL)
_EPHEMERAL: Final = (Mode.EPHEMERAL, Mode.EPHEMERAL_SEQUENTIAL)


def check_path(path: str) -> None:
    if len(path) > PATH_MAX or not _PATH.fullmatch(path):
        raise TreeError(Error.BAD_ARGUMENTS)


def open_session(tree: Tree, command: OpenSession) -> None:
    tree.zxid += 1
    tree.put_session(command.session, Session(command.password, command.timeout_ms, command.connection))


def resume_session(tree: Tree, command: ResumeSession) -> Written:
    session = tree.sessions.get(command.session)
    if session is None:
        return Written(tree.zxid, error=Error.SESSION_EXPIRED)
    tree.put_session(command.session, replace(session, connection=command.connection))
    tree.left_sessions.append(command.session)
    return Written(tree.zxid)


def end_session(tree: Tree, session: int) -> None:
    change = _Change(tree)
    for path in sorted(tree.ephemerals(session)):
        change.remove(path)
    change.commit()
    tree.put_session(session, None)
    tree.left_sessions.append(session)


def delete_containers(tree: Tree, command: DeleteContainers) -> Written:
    for path in command.paths:
        if tree.is_spent(path):
            change = _Change(tree)
            change.remove(path)
            change.commit()
    return Written(tree.zxid)


def size_added(command: Write) -> int:
    """Return at least as many bytes as the command adds to the size of the tree."""
    logins = sum(128 + len(each.scheme) + len(each.name) for each in command.identities)
    added = 0
    for each in command.operations:
        if isinstance(each, Create | SetAcl):
            added += cost(each.path, None, each.acl) + 20 + logins * sum(one.scheme == "auth" for one in each.acl)
        if isinstance(each, Create | SetData):
            added += len(each.data or b"")
    return added


def write(tree: Tree, command: Write) -> Written:
    session = tree.sessions.get(command.session)
    if session is None or session.connection != command.connection:
        return Written(tree.zxid, error=Error.SESSION_EXPIRED if session is None else Error.SESSION_MOVED)
    if len(command.operations) > OPERATIONS_MAX:
        return Written(tree.zxid, error=Error.BAD_ARGUMENTS, failed=OPERATIONS_MAX)
    change = _Change(tree)
    results: list[tuple[str, Stat | None]] = []
    try:
        for operation in command.operations:
            results.append(_apply(change, command, operation))
    except TreeError as refused:
        change.undo()
        return Written(tree.zxid, error=refused.error, failed=len(results))
    change.commit()
    return Written(tree.zxid, tuple(results))


class _Change:
    """The changes with one zxid. Later operations see them at once."""

    def __init__(self, tree: Tree) -> None:
        self.tree = tree
        self.zxid = tree.zxid + 1
        self._before: list[tuple[str, Node | None]] = []
        self._events: list[Event] = []

    def put(self, path: str, node: Node | None) -> None:
        self._before.append((path, self.tree.put(path, node)))

    def announce(self, kind: EventType, path: str) -> None:
        self._events.append(Event(kind, path, self.tree.nodes[path].acl))

    def add(self, path: str, node: Node) -> None:
        self.put(path, node)
        self.announce(EventType.CREATED, path)
        self._touch_parent(path, created=1)

    def remove(self, path: str) -> None:
        self.announce(EventType.DELETED, path)
        self.put(path, None)
        self._touch_parent(path, created=0)

    def _touch_parent(self, child: str, *, created: int) -> None:
        path, _ = split(child)
        parent = self.tree.nodes[path]
        self.put(path, replace(parent, pzxid=self.zxid, created=parent.created + created))
        self.announce(EventType.CHILDREN, path)

    def commit(self) -> None:
        self.tree.zxid = self.zxid
        self.tree.events += self._events

    def undo(self) -> None:
        for path, node in reversed(self._before):
            self.tree.put(path, node)


def _apply(change: _Change, command: Write, operation: Operation) -> tuple[str, Stat | None]:
    tree, path = change.tree, operation.path
    if isinstance(operation, Create):
        path = _create(change, command, operation)
    elif isinstance(operation, Delete):
        _delete(change, command, operation)
        return path, None
    else:
        _change_node(change, command, operation)
    return path, tree.stat(path)


def _parent_of(tree: Tree, path: str) -> Node:
    if "/" not in path or "\0" in path:
        raise TreeError(Error.BAD_ARGUMENTS)
    return tree.node(split(path)[0])


def _create(change: _Change, command: Write, operation: Create) -> str:
    tree, path, mode = change.tree, operation.path, operation.mode
    if mode in (Mode.WITH_TTL, Mode.SEQUENTIAL_WITH_TTL) or path.startswith("/zookeeper/quota/"):
        raise TreeError(Error.UNIMPLEMENTED)
    if not Mode.PERSISTENT <= mode <= Mode.CONTAINER or "/" not in path or "\0" in path:
        raise TreeError(Error.BAD_ARGUMENTS)
    acl = acls.to_store(operation.acl, command.identities)
    parent = _parent_of(tree, path)
    acls.require(parent.acl, command.identities, acls.CREATE)
    if mode in _SEQUENTIAL:
        path += f"{int32(parent.created):010d}"
    check_path(path)
    if path in tree.nodes:
        raise TreeError(Error.NODE_EXISTS)
    if parent.owner:
        raise TreeError(Error.NO_CHILDREN_FOR_EPHEMERALS)
    owner = command.session if mode in _EPHEMERAL else 0
    if owner and len(tree.ephemerals(owner)) >= EPHEMERALS_MAX:
        raise TreeError(Error.QUOTA_EXCEEDED)
    zxid, time = change.zxid, command.time
    change.add(
        path, Node(operation.data, acl, zxid, zxid, zxid, time, time, owner=owner, is_container=mode == Mode.CONTAINER)
    )
    return path


def _delete(change: _Change, command: Write, operation: Delete) -> None:
    tree, path = change.tree, operation.path
    if path in BUILT_IN:
        raise TreeError(Error.BAD_ARGUMENTS)
    acls.require(_parent_of(tree, path).acl, command.identities, acls.DELETE)
    _check_version(tree.node(path).version, operation.version)
    if tree.children(path):
        raise TreeError(Error.NOT_EMPTY)
    change.remove(path)


def _change_node(change: _Change, command: Write, operation: SetData | SetAcl | Check) -> None:
    path, identities = operation.path, command.identities
    check_path(path)
    if isinstance(operation, SetAcl):
        acl = acls.to_store(operation.acl, identities)
        node = change.tree.node(path)
        acls.require(node.acl, identities, acls.ADMIN)
        _check_version(node.aversion, operation.version)
        change.put(path, replace(node, acl=acl, aversion=int32(node.aversion + 1)))
        return
    node = change.tree.node(path)
    acls.require(node.acl, identities, acls.WRITE if isinstance(operation, SetData) else acls.READ)
    _check_version(node.version, operation.version)
    if isinstance(operation, SetData):
        version = int32(node.version + 1)
        change.put(path, replace(node, data=operation.data, version=version, mzxid=change.zxid, mtime=command.time))
        change.announce(EventType.DATA, path)


def _check_version(present: int, expected: int) -> None:
    if expected not in (-1, present):
        raise TreeError(Error.BAD_VERSION)
