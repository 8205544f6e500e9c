r"""Requests to the key space: the messages of etcd's v3 API, with the names in its rpc.proto.

The fields have the same names as in etcd's JSON: snake_case, except for names like `ID` and `TTL`. A range begins with
`key` and ends before `range_end`. If `range_end` is empty, the range contains only `key`. If `range_end` is b"\0", the
range contains all keys from `key` on. If both are b"\0", it contains all keys.
"""

import enum

import msgspec


class SortOrder(enum.IntEnum):
    NONE = 0
    ASCEND = 1
    DESCEND = 2


class SortTarget(enum.IntEnum):
    KEY = 0
    VERSION = 1
    CREATE = 2
    MOD = 3
    VALUE = 4


class CompareResult(enum.IntEnum):
    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


class CompareTarget(enum.IntEnum):
    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class RangeRequest(msgspec.Struct, frozen=True, tag="range", omit_defaults=True):
    key: bytes = b""
    range_end: bytes = b""
    limit: int = 0
    revision: int = 0
    sort_order: SortOrder = SortOrder.NONE
    sort_target: SortTarget = SortTarget.KEY
    serializable: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0


class PutRequest(msgspec.Struct, frozen=True, tag="put", omit_defaults=True):
    key: bytes = b""
    value: bytes = b""
    lease: int = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


class DeleteRangeRequest(msgspec.Struct, frozen=True, tag="delete", omit_defaults=True):
    key: bytes = b""
    range_end: bytes = b""
    prev_kv: bool = False


class Compare(msgspec.Struct, frozen=True, omit_defaults=True):
    """A condition of a transaction. Only the field that `target` names is compared."""

    result: CompareResult = CompareResult.EQUAL
    target: CompareTarget = CompareTarget.VERSION
    key: bytes = b""
    range_end: bytes = b""
    version: int = 0
    create_revision: int = 0
    mod_revision: int = 0
    value: bytes = b""
    lease: int = 0


class TxnRequest(msgspec.Struct, frozen=True, tag="txn", omit_defaults=True):
    """A transaction. It executes `success` if all conditions in `compare` are true, and otherwise `failure`."""

    compare: tuple[Compare, ...] = ()
    success: tuple[RequestOp, ...] = ()
    failure: tuple[RequestOp, ...] = ()


class RequestOp(msgspec.Struct, frozen=True, omit_defaults=True):
    """One operation of a transaction: exactly one field is set."""

    request_range: RangeRequest | None = None
    request_put: PutRequest | None = None
    request_delete_range: DeleteRangeRequest | None = None
    request_txn: TxnRequest | None = None


EMPTY_WRITE = TxnRequest(success=(RequestOp(request_txn=TxnRequest()),))
"""A transaction that goes through the log, also in etcd, but needs no permission and leaves the revision as it is."""


def is_read_only(request: TxnRequest) -> bool:
    """Whether a transaction only reads ranges, and so needs no entry in the log.

    As in etcd, the result is False if the transaction contains a nested transaction.
    """
    return all(operation.request_range is not None for operation in (*request.success, *request.failure))


class CompactionRequest(msgspec.Struct, frozen=True, tag="compact", omit_defaults=True):
    revision: int = 0
    physical: bool = False


class LeaseGrantRequest(msgspec.Struct, frozen=True, tag="grant", omit_defaults=True):
    """Request for a lease with a `TTL` in seconds.

    If `ID` is 0, an id is chosen before the command enters the log, so that all members use the same id.
    """

    TTL: int = 0
    ID: int = 0


class LeaseRevokeRequest(msgspec.Struct, frozen=True, tag="revoke", omit_defaults=True):
    ID: int = 0


class LeaseTimeToLiveRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    ID: int = 0
    keys: bool = False


class WatchFilter(enum.IntEnum):
    NOPUT = 0
    NODELETE = 1


class WatchCreateRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Request for a watch. `start_revision` 0 means the next revision. If `watch_id` is 0, the server chooses an id."""

    key: bytes = b""
    range_end: bytes = b""
    start_revision: int = 0
    progress_notify: bool = False
    filters: tuple[WatchFilter, ...] = ()
    prev_kv: bool = False
    watch_id: int = 0
    fragment: bool = False


# ---- locks and elections (etcd's v3lock and v3election)


class LockRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Request for a lock. The response is sent once the lock is held. The lock ends with `lease`."""

    name: bytes = b""
    lease: int = 0


class UnlockRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    key: bytes = b""


class TurnRequest(TxnRequest, frozen=True, tag="turn", omit_defaults=True):
    """A transaction whose answer waits up to `wait_ms` until the key `turn` is the first in its queue.

    etcd does not know these two fields, and answers at once.
    """

    turn: bytes = b""
    wait_ms: int = 0


class CampaignRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    name: bytes = b""
    lease: int = 0
    value: bytes = b""


class LeaderKey(msgspec.Struct, frozen=True, omit_defaults=True):
    """The key of an election's leader. `rev` is the create_revision of this key: the fencing token."""

    name: bytes = b""
    key: bytes = b""
    rev: int = 0
    lease: int = 0


class ProclaimRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    leader: LeaderKey | None = None
    value: bytes = b""


class LeaderRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Request for the current leader. As an `observe` request, it also asks for all later leaders."""

    name: bytes = b""


class ResignRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    leader: LeaderKey | None = None


# ---- members (etcd's cluster and maintenance services)


class MemberAddRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Request to add a member that was started with `join: true`.

    `peerURLs` has the address at which other members reach it.
    """

    peerURLs: tuple[str, ...] = ()
    isLearner: bool = False


class MemberChangeRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    ID: int = 0


class MoveLeaderRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    targetID: int = 0
