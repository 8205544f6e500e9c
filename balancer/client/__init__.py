"""A client for the embedded cluster, or for an etcd of version 3.4 or newer. It uses etcd's v3 JSON API.

    async with Coordination(["http://127.0.0.1:2379"]) as client:
        await client.put("color", "green")
        async with client.lock("deploy", ttl=10) as grant:
            await client.txn([grant.guard], then=[put("deployed", "v7")])

`blocking.Coordination` has the same calls for code without asyncio.

The client gives these guarantees. docs/reference/client.md explains them.

- Reads are linearizable by default. If a server fails, the client repeats the read at another server.
- Each change is applied at most once. If the answer of an etcd is lost, the call raises OutcomeUnknownError. The
  embedded cluster recognises a repeated change, so the client repeats it.
- Only one client holds a lock at a time. This needs two conditions: the clocks run at about the same speed, and the
  holder checks its lock before it acts. If a condition is not met, the fencing token of the lock still protects the
  data.
"""

from balancer.client import blocking
from balancer.client.claim import Grant
from balancer.client.coordination import TIMEOUT, Coordination
from balancer.client.election import Campaign, Election, Leadership, Observation
from balancer.client.errors import (
    ClosedError,
    Code,
    CompactedError,
    CoordinationError,
    LeaseLostError,
    LockLostError,
    NotAcquiredError,
    NotReachedError,
    OutcomeUnknownError,
    RefusedError,
    RestoredError,
    UnsupportedError,
)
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
