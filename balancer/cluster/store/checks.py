"""Checks of a request that need no state (etcd's v3rpc/key.go).

The API makes these checks before it proposes a request. The state machine makes them again, because an entry in the log
may come from another member.
"""

from balancer.cluster.store.range_set import RangeSet
from balancer.cluster.store.refusals import (
    DUPLICATE_KEY,
    EMPTY_KEY,
    KEY_NOT_FOUND,
    LEASE_PROVIDED,
    TOO_MANY_OPERATIONS,
    VALUE_PROVIDED,
)
from balancer.cluster.store.requests import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest

REQUEST_MAX = 1536 * 1024  # bytes of keys and values in one request, as in etcd

OPERATIONS_MAX = 128
"""`compare`, `success` and `failure` of a transaction may each have at most this many items.

For a nested transaction, the limit is reduced by the length of the longest list in the outer transaction. This also
limits how deep transactions can be nested.
"""


def check(request: object) -> None:
    """Raise CoordinationError if a put, a range, a deletion or a transaction is not valid.

    Other kinds of requests always pass.
    """
    if isinstance(request, PutRequest):
        check_put(request)
    elif isinstance(request, RangeRequest | DeleteRangeRequest):
        check_range(request)
    elif isinstance(request, TxnRequest):
        check_txn(request)


def check_range(request: RangeRequest | DeleteRangeRequest) -> None:
    if not request.key:
        raise EMPTY_KEY.error()


def check_put(request: PutRequest) -> None:
    if not request.key:
        raise EMPTY_KEY.error()
    if request.ignore_value and request.value:
        raise VALUE_PROVIDED.error()
    if request.ignore_lease and request.lease:
        raise LEASE_PROVIDED.error()


def check_txn(request: TxnRequest) -> None:
    """Check a transaction. O(n log n) for n operations, including nested ones."""
    _check_operations(request, OPERATIONS_MAX)
    for operations in request.success, request.failure:
        if _may_overlap(operations):
            _check_overlaps(operations)


def _may_overlap(operations: tuple[RequestOp, ...]) -> bool:
    writes = [operation for operation in operations if operation.request_range is None]
    return len(writes) > 1 or (len(writes) == 1 and writes[0].request_txn is not None)


def _check_operations(request: TxnRequest, budget: int) -> None:
    longest = max(len(request.compare), len(request.success), len(request.failure))
    if longest > budget:
        raise TOO_MANY_OPERATIONS.error()
    for compare in request.compare:
        if not compare.key:
            raise EMPTY_KEY.error()
    for operation in (*request.success, *request.failure):
        _check_operation(operation, budget - longest)


def _check_operation(operation: RequestOp, budget: int) -> None:
    if operation.request_range is not None:
        check_range(operation.request_range)
    elif operation.request_put is not None:
        check_put(operation.request_put)
    elif operation.request_delete_range is not None:
        check_range(operation.request_delete_range)
    elif operation.request_txn is not None:
        _check_operations(operation.request_txn, budget)
    else:
        raise KEY_NOT_FOUND.error()


def _check_overlaps(operations: tuple[RequestOp, ...]) -> tuple[set[bytes], RangeSet]:
    """Return the keys that the operations put, and the keys that they delete.

    Raise CoordinationError if a key is put twice, or both put and deleted (v3rpc/key.go checkIntervals). The two
    branches of a nested transaction may put the same key, because only one of them is executed. A put in a nested
    transaction conflicts with deletions in `operations` and in earlier nested transactions. Deletions in later nested
    transactions do not count.
    """
    deleted = RangeSet()
    for operation in operations:
        request = operation.request_delete_range
        if request is None:
            continue
        if request.range_end:
            # This check takes a `range_end` of "\0" literally, like etcd. So the range is empty, because no key is
            # below "\0". Everywhere else, such a range has no upper end.
            deleted.add_range(request.key, request.range_end)
        else:
            deleted.add(request.key)
    put: set[bytes] = set()
    for operation in operations:
        if operation.request_txn is not None:
            _check_nested(operation.request_txn, put, deleted)
    for operation in operations:
        if operation.request_put is not None:
            key = operation.request_put.key
            if key in put or key in deleted:
                raise DUPLICATE_KEY.error()
            put.add(key)
    return put, deleted


def _check_nested(request: TxnRequest, put: set[bytes], deleted: RangeSet) -> None:
    """Add the keys of a nested transaction to `put` and `deleted`.

    Raise CoordinationError if the nested transaction puts a key that is already in `put` or `deleted`.
    """
    put_then, deleted_then = _check_overlaps(request.success)
    put_else, deleted_else = _check_overlaps(request.failure)
    here = put_then | put_else
    if not put.isdisjoint(here) or any(key in deleted for key in here):
        raise DUPLICATE_KEY.error()
    put |= here
    deleted.update(deleted_then)
    deleted.update(deleted_else)
