"""Locks as keys (etcd's client/v3/concurrency).

A client that wants the lock NAME puts the key NAME/LEASE, attached to its lease. The key that was created first holds
the lock. This has three effects:

- A lock ends with its lease.
- Clients get the lock in the order of the log.
- The key of each new holder has a higher create_revision than the key of the previous holder. This number is the
  fencing token.

Invariant: a client gets the lock only if its own key still exists. Being first in the queue is not enough, because the
client's lease may have ended during the wait. So `claim_state` checks the client's own key first.
"""

import enum
from typing import NamedTuple

from balancer.cluster.store.key_space import KeySpace
from balancer.cluster.store.large_changes import LargeChanges
from balancer.cluster.store.lock_values import identity_in, limit_of
from balancer.cluster.store.requests import (
    Compare,
    CompareTarget,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    SortOrder,
    SortTarget,
    TxnRequest,
)
from balancer.cluster.store.responses import KeyValue, RangeResponse, TxnResponse
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.watch_index import prefix_end


class Claim(NamedTuple):
    """A place in the queue of a lock or an election. `revision` is the create_revision of `key`: the fencing token."""

    prefix: bytes
    key: bytes
    revision: int


class ClaimState(enum.Enum):
    WAITING = enum.auto()
    HELD = enum.auto()
    LOST = enum.auto()  # the key is gone; a new key with the same name is another claim


def prefix_of(name: bytes) -> bytes:
    """Return the prefix that the keys of the holder and all waiting clients share."""
    return name + b"/"


def queue_of(key: bytes) -> bytes:
    """Return the prefix of the queue in which a key stands."""
    return prefix_of(key.rpartition(b"/")[0])


def owner_key(name: bytes, lease: int) -> bytes:
    """Return the key of the client with this lease.

    The key ends with the id of the lease in hexadecimal, such as -1f.
    """
    return prefix_of(name) + b"%x" % lease


def first_of(name: bytes) -> RangeRequest:
    """Return the request for the key of the lock's holder or of the election's leader."""
    prefix = prefix_of(name)
    return RangeRequest(prefix, prefix_end(prefix), 1, sort_order=SortOrder.ASCEND, sort_target=SortTarget.CREATE)


def acquire(name: bytes, lease: int, value: bytes = b"") -> TxnRequest:
    """Return the transaction that joins the queue with this lease.

    If the queue already has a key for this lease, the transaction only reads that key.
    """
    key = owner_key(name, lease)
    own = RequestOp(request_range=RangeRequest(key))
    owner = RequestOp(request_range=first_of(name))
    return TxnRequest(
        compare=(Compare(target=CompareTarget.CREATE, key=key, create_revision=0),),
        success=(RequestOp(request_put=PutRequest(key, value, lease)), owner),
        failure=(own, owner),
    )


def releases_needed(space: KeySpace, request: TxnRequest) -> float:
    """If our client joins a queue with this transaction, return how many keys at least must leave before its turn.

    Otherwise, return 0. All clients put their key, and then read its queue. Only ours names itself in the value.
    """
    match request.success:
        case RequestOp(request_put=PutRequest() as put), RequestOp(request_range=RangeRequest() as read):
            is_queue = read.sort_target is SortTarget.CREATE and put.key == owner_key(read.key[:-1], put.lease)
            if is_queue and identity_in(put.value).pid and space.get(put.key) is None:
                return max(0, space.count(read.key, read.range_end) + 1 - limit_of(put.value))
    return 0


def claimed(name: bytes, lease: int, response: TxnResponse) -> tuple[Claim, bool]:
    """Evaluate the response to `acquire`. Return the claim, and whether it holds the lock already."""
    key = owner_key(name, lease)
    revision = response.header.revision
    if not response.succeeded:
        revision = _only(response.responses[0].response_range).create_revision
    owner = response.responses[1].response_range
    held = owner is None or not owner.kvs or owner.kvs[0].create_revision == revision
    return Claim(prefix_of(name), key, revision), held


def release(claim: Claim) -> TxnRequest:
    """Return the transaction that gives up this claim. It does not delete a newer key with the same name."""
    return TxnRequest(
        compare=(still_there(claim.key, claim.revision),),
        success=(RequestOp(request_delete_range=DeleteRangeRequest(claim.key)),),
    )


def still_there(key: bytes, revision: int) -> Compare:
    """Return the condition that is true while the claim exists. Add it to every write that requires the lock."""
    return Compare(target=CompareTarget.CREATE, key=key, create_revision=revision)


def claim_state(space: KeySpace, claim: Claim, first: int | None = None) -> ClaimState:
    """Return the state of a claim.

    This takes O(keys under the prefix). To avoid that cost, pass the result of `first_revision` as `first`.
    """
    own = space.get(claim.key)
    if own is None or own.create_revision != claim.revision:
        return ClaimState.LOST
    if first is None:
        first = first_revision(space, claim.prefix)
    return ClaimState.HELD if claim.revision <= first else ClaimState.WAITING


def first_revision(space: KeySpace, prefix: bytes) -> int:
    """Return the lowest create_revision under a prefix, or 0 if no key has the prefix. O(keys under the prefix)."""
    found, _ = space.select(prefix, prefix_end(prefix))
    return min((kv.create_revision for kv in found), default=0)


def may_pass_on(space: KeySpace, changes: Changes) -> bool:
    """Whether these changes, which `space` has just made, may have deleted a claim that another one waited for."""
    if isinstance(changes, LargeChanges):
        return True
    for prefix in {queue_of(kv.key) for kv in changes if not kv.version}:
        remaining = next(space.each(prefix, prefix_end(prefix)), None)
        if remaining is not None and remaining.lease:
            return True
    return False


def _only(found: RangeResponse | None) -> KeyValue:
    assert found is not None
    return found.kvs[0]
