"""The commands that change the tree, and their answers. Numbers and names are those of ZooKeeper's protocol."""

import enum
from typing import get_args

import msgspec

from balancer.errors import BalancerError


class Error(enum.IntEnum):
    OK = 0
    ROLLED_BACK = -2  # ZooKeeper calls it RUNTIMEINCONSISTENCY: an earlier operation of a `multi` has failed
    MARSHALLING = -5
    UNIMPLEMENTED = -6
    BAD_ARGUMENTS = -8
    NO_NODE = -101
    NO_AUTH = -102
    BAD_VERSION = -103
    NO_CHILDREN_FOR_EPHEMERALS = -108
    NODE_EXISTS = -110
    NOT_EMPTY = -111
    SESSION_EXPIRED = -112
    INVALID_ACL = -114
    AUTH_FAILED = -115
    SESSION_MOVED = -118
    NO_WATCHER = -121
    QUOTA_EXCEEDED = -125


class TreeError(BalancerError):
    def __init__(self, error: Error) -> None:
        super().__init__(error.name)
        self.error = error


class Identity(msgspec.Struct, frozen=True, array_like=True, gc=False):
    scheme: str
    name: str


class Acl(msgspec.Struct, frozen=True, array_like=True, gc=False):
    permissions: int
    scheme: str
    name: str


class Stat(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """In the order of the protocol. Times are in milliseconds."""

    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    cversion: int
    aversion: int
    ephemeral_owner: int
    data_length: int
    children: int
    pzxid: int


class Mode(enum.IntEnum):
    PERSISTENT = 0
    EPHEMERAL = 1
    SEQUENTIAL = 2
    EPHEMERAL_SEQUENTIAL = 3
    CONTAINER = 4
    WITH_TTL = 5
    SEQUENTIAL_WITH_TTL = 6


class Create(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="create"):
    path: str
    data: bytes | None
    acl: tuple[Acl, ...]
    mode: int


class Delete(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="delete"):
    path: str
    version: int


class SetData(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="data"):
    path: str
    data: bytes | None
    version: int


class SetAcl(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="acl"):
    path: str
    acl: tuple[Acl, ...]
    version: int


class Check(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="check"):
    path: str
    version: int


type Operation = Create | Delete | SetData | SetAcl | Check


class OpenSession(msgspec.Struct, frozen=True, tag="tree open"):
    """A session is a lease with the same number, and ends when that is revoked. Its answer is that of a grant.

    `password` is a hash. `connection` identifies the only connection that may write.
    """

    session: int
    password: bytes
    timeout_ms: int
    ttl: int
    connection: int


class ResumeSession(msgspec.Struct, frozen=True, tag="tree resume"):
    """Gives a session to another connection. Writes of the earlier one may still be on their way, and are refused."""

    session: int
    connection: int


class Write(msgspec.Struct, frozen=True, tag="tree write"):
    """All operations take effect, or none. `time` is that of the member that proposes them."""

    session: int
    connection: int
    time: int
    identities: tuple[Identity, ...]
    operations: tuple[Operation, ...]


class DeleteContainers(msgspec.Struct, frozen=True, tag="tree containers"):
    """Deletes those of the containers that have had children, and have none now."""

    paths: tuple[str, ...]


# A log must replay with the results that its clients got. So other rules need other commands. Members propose only the
# two below, but stored logs also have `OpenSession` and `Write`, which follow the first rules.


class OpenSession2(OpenSession, frozen=True, tag="tree open 2"):
    """Under the second rules, a full store has a reserve for sessions."""


class Write2(Write, frozen=True, tag="tree write 2"):
    """Under the second rules, only net growth needs room, operations are not counted, and ACLs may have `x509`."""


type TreeChange = OpenSession | ResumeSession | Write | DeleteContainers | OpenSession2 | Write2
TREE_CHANGES = frozenset(get_args(TreeChange.__value__))


class Written(msgspec.Struct, frozen=True, tag="tree written", omit_defaults=True):
    """`results` has the path and the stat after each operation. With an `error`, `failed` is the position of the
    operation that caused it, or -1.
    """

    zxid: int
    results: tuple[tuple[str, Stat | None], ...] = ()
    error: Error = Error.OK
    failed: int = -1
