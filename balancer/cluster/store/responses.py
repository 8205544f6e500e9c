"""Responses of the key space: the messages of etcd's v3 API, with the names in rpc.proto. JSON omits zero values."""

import enum

import msgspec

from balancer.cluster.store.requests import LeaderKey

JUMP_LEAST = 1_000_000_000
"""The least jump of the revision in a restore that does not follow the clock (new_beginning.py).

etcd's documentation recommends the same number for restores of etcd.
"""

CLOCK_REVISIONS = range(16 * 10**12, 250 * 10**12)
"""The revisions that a restore takes from the clock, from 2025 to 2099.

No cluster gets there by writes, and a double holds them exactly.
"""


class ResponseHeader(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state machine sets only `revision`, which is the store's revision. The service adds the other fields."""

    cluster_id: int = 0
    member_id: int = 0
    revision: int = 0
    raft_term: int = 0


class KeyValue(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """One version of a key. The garbage collector does not visit it, because it cannot be part of a reference cycle.

    `version` counts the puts since the key was created.
    """

    key: bytes = b""
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    value: bytes = b""
    lease: int = 0


class RangeResponse(msgspec.Struct, frozen=True, tag="range", omit_defaults=True):
    """The keys of a range. `count` is their number before the limit and the filters are applied.

    `more` is set if the limit has cut the result.
    """

    header: ResponseHeader = ResponseHeader()
    kvs: tuple[KeyValue, ...] = ()
    more: bool = False
    count: int = 0


class PutResponse(msgspec.Struct, frozen=True, tag="put", omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    prev_kv: KeyValue | None = None


class DeleteRangeResponse(msgspec.Struct, frozen=True, tag="delete", omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    deleted: int = 0
    prev_kvs: tuple[KeyValue, ...] = ()


class TxnResponse(msgspec.Struct, frozen=True, tag="txn", omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    succeeded: bool = False
    responses: tuple[ResponseOp, ...] = ()


class TurnResponse(TxnResponse, frozen=True, tag="turn", omit_defaults=True):
    """The answer to a `TurnRequest`.

    If the key's turn has come, `token` is its create_revision, and `responses` is left out. Otherwise, `moved` says
    whether the first key of the queue has changed during the wait.
    """

    token: int = 0
    moved: bool = False


class ResponseOp(msgspec.Struct, frozen=True, omit_defaults=True):
    response_range: RangeResponse | None = None
    response_put: PutResponse | None = None
    response_delete_range: DeleteRangeResponse | None = None
    response_txn: TxnResponse | None = None


class CompactionResponse(msgspec.Struct, frozen=True, tag="compact", omit_defaults=True):
    header: ResponseHeader = ResponseHeader()


class LeaseGrantResponse(msgspec.Struct, frozen=True, tag="grant", omit_defaults=True):
    """`TTL` may be higher than requested, because there is a minimum."""

    header: ResponseHeader = ResponseHeader()
    ID: int = 0
    TTL: int = 0
    error: str = ""


class LeaseRevokeResponse(msgspec.Struct, frozen=True, tag="revoke", omit_defaults=True):
    header: ResponseHeader = ResponseHeader()


class LeaseKeepAliveResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """`TTL` is 0 if the lease no longer exists."""

    header: ResponseHeader = ResponseHeader()
    ID: int = 0
    TTL: int = 0


class LeaseTimeToLiveResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """`TTL` is -1 if the lease does not exist."""

    header: ResponseHeader = ResponseHeader()
    ID: int = 0
    TTL: int = 0
    grantedTTL: int = 0
    keys: tuple[bytes, ...] = ()


class LeaseStatus(msgspec.Struct, frozen=True, omit_defaults=True):
    ID: int = 0


class LeaseLeasesResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    leases: tuple[LeaseStatus, ...] = ()


class EventType(enum.IntEnum):
    PUT = 0
    DELETE = 1


class Event(msgspec.Struct, frozen=True, omit_defaults=True):
    """One change of one key. For a DELETE, only `key` and `mod_revision` of `kv` are set."""

    type: EventType = EventType.PUT
    kv: KeyValue = KeyValue()
    prev_kv: KeyValue | None = None


class WatchResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    watch_id: int = 0
    created: bool = False
    canceled: bool = False
    compact_revision: int = 0
    cancel_reason: str = ""
    fragment: bool = False
    events: tuple[Event, ...] = ()


class WatchPart(WatchResponse, frozen=True, omit_defaults=True):
    """One part of a large WatchResponse. A response is split if it has too many events to create them at once.

    The next response of the stream continues the message. Clients must get all parts as one message.
    """


class LockResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """The lock is held as long as `key` exists. The create_revision of `key` is the fencing token."""

    header: ResponseHeader = ResponseHeader()
    key: bytes = b""


class UnlockResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()


class CampaignResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    leader: LeaderKey | None = None


class ProclaimResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()


class LeaderResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    kv: KeyValue | None = None


class ResignResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()


class Member(msgspec.Struct, frozen=True, omit_defaults=True):
    ID: int = 0
    name: str = ""
    peerURLs: tuple[str, ...] = ()
    clientURLs: tuple[str, ...] = ()
    isLearner: bool = False


class MemberListResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    members: tuple[Member, ...] = ()


class PeerState(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a member has found out about another one. `problem` is why that member does not take part, or ""."""

    ID: int = 0
    applied: int = 0
    problem: str = ""
    links: tuple[int, ...] = ()  # the members to which it is connected in both directions
    reports_links: bool = False  # an etcd does not, nor a member that was not asked
    slow_sync_ms: int = 0  # 0 unless its disk is slow


class PeerStatesResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    peers: tuple[PeerState, ...] = ()
    own: PeerState | None = None  # of the member that answers
    automatic: bool = False  # whether the cluster manages its voters by itself
    spares: tuple[int, ...] = ()  # the ids of the members whose absence is no problem
    seeds: tuple[str, ...] = ()  # the addresses in `members` of the member that answers, if that is a list
    moved: str = ""  # which members have new addresses, and what an operator can do


class MemberAddResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    member: Member | None = None
    members: tuple[Member, ...] = ()


class MembersResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    members: tuple[Member, ...] = ()


class MoveLeaderResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    header: ResponseHeader = ResponseHeader()


class StatusResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """The status of a member (etcd's Maintenance.Status). Sizes are in bytes."""

    header: ResponseHeader = ResponseHeader()
    version: str = ""
    dbSize: int = 0
    leader: int = 0
    raftIndex: int = 0
    raftTerm: int = 0
    raftAppliedIndex: int = 0
    errors: tuple[str, ...] = ()
    dbSizeInUse: int = 0
    isLearner: bool = False
