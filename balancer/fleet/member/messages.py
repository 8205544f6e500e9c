"""The messages between the supervisor and the member process.

The member gets its orders as JSON when it starts. All later messages use the channel.
"""

import msgspec

from balancer.cluster.tolerance import Tolerance
from balancer.config.model import EmbeddedCluster, Log
from balancer.credentials.cluster_token import CaKey

REPORT_EVERY = 1.0


class MemberStart(msgspec.Struct, frozen=True):
    """The orders for a member. `channel`, `peer`, `client` and `zookeeper` are file descriptors, or -1.

    `hosts` are additional names that clients may use in the Host header. `records` are for founding_guard.py.
    """

    cluster: EmbeddedCluster
    channel: int
    peer: int
    client: int
    log: Log
    hosts: tuple[str, ...] = ()
    records: tuple[str, ...] = ()
    zookeeper: int = -1

    def without_descriptors(self) -> MemberStart:
        return msgspec.structs.replace(self, channel=-1, peer=-1, client=-1, zookeeper=-1)


class MemberReady(msgspec.Struct, frozen=True, tag="ready"):
    """The member reports that its HTTP API answers."""


class MemberReport(msgspec.Struct, frozen=True, tag="report"):
    """The state of the member. `proposals` counts the commands by result: applied, refused or unknown.

    `leader` is the id of the leader, or 0. `members` has the names of all members. `unreached` lists the members that
    this member cannot connect to, each with the reason. `full` is true if the store refuses new keys.
    `lost_lines` counts the lines for standard error that were lost since the last report, by reason.
    """

    leads: bool
    leader_known: bool
    term: int
    commit: int
    applied: int
    proposals: tuple[int, int, int]
    sync_p99: float  # seconds; 99 % of the writes to the disk took at most this time
    leader: int = 0
    members: tuple[str, ...] = ()
    unreached: dict[str, str] = {}
    full: bool = False
    lost_lines: dict[str, int] = {}
    disk_wait: float = 0.0  # seconds that the present operation of the disk has lasted
    sizes: tuple[int, int] = (0, 0)  # bytes of keys, and of ZooKeeper's nodes
    slow_sync: float = 0.0  # seconds that a sync takes, if the disk is slow
    tolerance: Tolerance | None = None
    addresses: dict[str, str] = {}  # of all members, by name
    restore: str = ""  # the id of the cluster, if this process has founded it from a backup
    moved: str = ""  # advice, if members have new addresses
    foreign: tuple[str, ...] = ()  # the addresses at which members of another cluster run
    spares: tuple[str, ...] = ()  # the names of the members whose absence is no problem


class MemberWaits(msgspec.Struct, frozen=True, tag="waits"):
    """What the first start waits for, as in the event `member.start_delayed`."""

    reason: str
    unreached: str


class MemberStop(msgspec.Struct, frozen=True, tag="stop"):
    """Asks the member to stop in an orderly way. With `passes_vote`, a successor gets its vote first."""

    passes_vote: bool = False


class MemberConfirm(msgspec.Struct, frozen=True, tag="confirm"):
    """An operator confirms that the data directories of members have moved to these addresses."""

    addresses: tuple[str, ...]


class MemberConfirmed(msgspec.Struct, frozen=True, tag="confirmed"):
    """The answer to `MemberConfirm`. `problem` is "" if the cluster writes again."""

    problem: str


class MemberLogLevel(msgspec.Struct, frozen=True, tag="level"):
    """Sets the log level of the member."""

    level: str


class MemberAdmin(msgspec.Struct, frozen=True, tag="admin"):
    """Tells the member the digest of the admin token, and the admin address. `others` are further valid digests."""

    digest: bytes
    url: str
    others: tuple[bytes, ...] = ()


class MemberKeys(msgspec.Struct, frozen=True, tag="keys"):
    """The keys for TLS. The member does not read the cluster token itself, because only root may be able to."""

    keys: tuple[CaKey, ...]
    preferred: str


class MemberRevocations(msgspec.Struct, frozen=True, tag="revocations"):
    """All revocations that the balancer knows: for each name, their ids."""

    revoked: dict[str, frozenset[str]]


class MemberConnection(msgspec.Struct, frozen=True, tag="connection"):
    """Passes one end of a private connection to the member, as a descriptor, for API requests."""


class MemberPrefixes(msgspec.Struct, frozen=True, tag="prefixes"):
    """Allows the supervisor to read the keys that begin with one of `prefixes` on its private connections.

    The supervisor may always use the balancer's own keys.
    """

    prefixes: tuple[bytes, ...]


MemberMessage = (
    MemberReady
    | MemberReport
    | MemberWaits
    | MemberStop
    | MemberConfirm
    | MemberConfirmed
    | MemberLogLevel
    | MemberConnection
    | MemberPrefixes
    | MemberAdmin
    | MemberKeys
    | MemberRevocations
)
