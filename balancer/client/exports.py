"""The public names of this package. Programs import them from the package itself."""

import balancer.client.blocking as blocking  # `from` would ask the package, which asks this module
from balancer.client.coordination import TIMEOUT, Coordination
from balancer.client.election import Campaign, Election, Leadership, Observation
from balancer.client.errors import (
    ClosedError,
    Code,
    CompactedError,
    CoordinationError,
    LeaseLostError,
    LockLostError,
    LockLostInterrupt,
    NotAcquiredError,
    NotReachedError,
    OutcomeUnknownError,
    RefusedError,
    RestoredError,
    UnsupportedError,
)
from balancer.client.grant import Grant
from balancer.client.holder import Holder
from balancer.client.kv import (
    Operation,
    Text,
    created_at,
    delete,
    delete_prefix,
    exists,
    get,
    get_prefix,
    missing,
    modified_at,
    prefix_range,
    put,
    to_bytes,
    transaction,
    value_is,
    version_is,
)
from balancer.client.lease import Lease
from balancer.client.lock import Lock
from balancer.client.registration import Registration
from balancer.client.tls import Tls
from balancer.client.users import Permission, PermissionType
from balancer.client.watch import IDLE, Watch
from balancer.cluster.store.requests import Compare, RangeRequest, SortOrder, SortTarget, WatchFilter
from balancer.cluster.store.responses import (
    DeleteRangeResponse,
    Event,
    EventType,
    KeyValue,
    Member,
    PutResponse,
    RangeResponse,
    TxnResponse,
)

__all__ = [
    "IDLE",
    "TIMEOUT",
    "Campaign",
    "ClosedError",
    "Code",
    "CompactedError",
    "Compare",
    "Coordination",
    "CoordinationError",
    "DeleteRangeResponse",
    "Election",
    "Event",
    "EventType",
    "Grant",
    "Holder",
    "KeyValue",
    "Leadership",
    "Lease",
    "LeaseLostError",
    "Lock",
    "LockLostError",
    "LockLostInterrupt",
    "Member",
    "NotAcquiredError",
    "NotReachedError",
    "Observation",
    "Operation",
    "OutcomeUnknownError",
    "Permission",
    "PermissionType",
    "PutResponse",
    "RangeRequest",
    "RangeResponse",
    "RefusedError",
    "Registration",
    "RestoredError",
    "SortOrder",
    "SortTarget",
    "Text",
    "Tls",
    "TxnResponse",
    "UnsupportedError",
    "Watch",
    "WatchFilter",
    "blocking",
    "created_at",
    "delete",
    "delete_prefix",
    "exists",
    "get",
    "get_prefix",
    "missing",
    "modified_at",
    "prefix_range",
    "put",
    "to_bytes",
    "transaction",
    "value_is",
    "version_is",
]
