"""Transactions (etcdserver/txn/txn.go).

First, all conditions (`compare`) are evaluated, including the conditions of nested transactions. Then everything that
could fail is checked. Then all operations are executed. An operation sees the changes of the operations before it.

Invariant: either all operations of a transaction are executed or none.
"""

import operator
from collections.abc import Callable
from itertools import islice
from typing import Any, NamedTuple

from balancer.cluster.store import ranges
from balancer.cluster.store.key_space import VERSION_COST, KeySpace, bounds
from balancer.cluster.store.leases import Leases
from balancer.cluster.store.range_set import RangeSet
from balancer.cluster.store.refusals import COMPACTED, FUTURE_REVISION, KEY_NOT_FOUND, LEASE_NOT_FOUND, TOO_MANY_KEYS
from balancer.cluster.store.requests import (
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from balancer.cluster.store.responses import (
    DeleteRangeResponse,
    KeyValue,
    PutResponse,
    ResponseHeader,
    ResponseOp,
    TxnResponse,
)

KEYS_MAX = 256_000
"""A transaction may visit at most this many keys, which is 2,000 for each of 128 operations. All members must have the
same limit.

Each member visits these keys without a pause. It does so again if it replays the log at its next start. The visit takes
0.05 to 0.2 s, which is less than an election timeout.
"""


class Chosen(NamedTuple):
    """The operations that a transaction will execute, after its conditions were evaluated."""

    succeeded: bool
    operations: list[RequestOp | Chosen]


class _KeyBudget:
    """How many more keys a transaction may visit. `added` is how many keys its operations may have put so far."""

    __slots__ = ("added", "left")

    def __init__(self) -> None:
        self.left = KEYS_MAX
        self.added = 0

    def take(self, keys: int) -> None:
        self.left -= keys
        if self.left < 0:
            raise TOO_MANY_KEYS.error()


_MISSING = KeyValue()
_FIELDS: dict[CompareTarget, Callable[[Compare | KeyValue], Any]] = {
    CompareTarget.VERSION: operator.attrgetter("version"),
    CompareTarget.CREATE: operator.attrgetter("create_revision"),
    CompareTarget.MOD: operator.attrgetter("mod_revision"),
    CompareTarget.VALUE: operator.attrgetter("value"),
    CompareTarget.LEASE: operator.attrgetter("lease"),
}
_RESULTS: dict[CompareResult, Callable[[Any, Any], bool]] = {
    CompareResult.EQUAL: operator.eq,
    CompareResult.GREATER: operator.gt,
    CompareResult.LESS: operator.lt,
    CompareResult.NOT_EQUAL: operator.ne,
}


def decide(space: KeySpace, leases: Leases, request: TxnRequest) -> Chosen:
    """Evaluate all conditions, including nested ones, in the present state. Check everything that could fail later.

    This takes O(operations + visited keys), with at most KEYS_MAX keys.
    """
    budget = _KeyBudget()
    chosen = _choose(space, request, budget)
    _check_puts(space, leases, chosen, RangeSet())  # etcd checks the puts first, then the ranges
    _check_ranges(space, chosen, budget)
    return chosen


def put_cost(space: KeySpace, chosen: Chosen) -> int:
    """Return by how many bytes the puts of a transaction increase the store's `size`."""
    total = 0
    for operation in chosen.operations:
        if isinstance(operation, Chosen):
            total += put_cost(space, operation)
        elif operation.request_put is not None:
            total += put_size(space, operation.request_put)
    return total


def put_size(space: KeySpace, request: PutRequest) -> int:
    """Return by how many bytes a put increases the store's `size`."""
    value = request.value
    if request.ignore_value and (before := space.get(request.key)) is not None:
        value = before.value
    return VERSION_COST + len(request.key) + len(value)


def execute(space: KeySpace, chosen: Chosen) -> TxnResponse:
    """Execute a transaction that `decide` has checked.

    The caller sets the header of the response. The headers of nested responses stay empty, as in etcd.
    """
    responses = tuple(
        ResponseOp(response_txn=execute(space, operation))
        if isinstance(operation, Chosen)
        else _execute(space, operation)
        for operation in chosen.operations
    )
    return TxnResponse(succeeded=chosen.succeeded, responses=responses)


def put(space: KeySpace, request: PutRequest) -> PutResponse:
    """Execute a put that was checked."""
    value, lease = request.value, request.lease
    if request.ignore_value or request.ignore_lease:
        before = space.get(request.key)
        if before is None:
            raise KEY_NOT_FOUND.error()
        value = before.value if request.ignore_value else value
        lease = before.lease if request.ignore_lease else lease
    previous = space.put(request.key, value, lease)
    header = ResponseHeader(revision=space.reading_revision)
    return PutResponse(header, previous if request.prev_kv else None)


def delete_range(space: KeySpace, request: DeleteRangeRequest) -> DeleteRangeResponse:
    """Execute a deletion that was checked."""
    deleted, gone = space.delete_range(request.key, request.range_end, previous=request.prev_kv)
    header = ResponseHeader(revision=space.reading_revision)
    return DeleteRangeResponse(header, deleted, gone if request.prev_kv else ())  # type: ignore[arg-type]


def is_serializable(request: TxnRequest) -> bool:
    """Whether any member may answer a read-only transaction from its own state.

    A transaction that has only conditions must be linearizable, because clients use it to check that they hold a lock.
    """
    operations = (*request.success, *request.failure)
    return bool(operations) and all(
        operation.request_range is not None and operation.request_range.serializable for operation in operations
    )


def _execute(space: KeySpace, operation: RequestOp) -> ResponseOp:
    if operation.request_range is not None:
        return ResponseOp(response_range=ranges.answer(space, operation.request_range))
    if operation.request_put is not None:
        return ResponseOp(response_put=put(space, operation.request_put))
    if operation.request_delete_range is not None:
        return ResponseOp(response_delete_range=delete_range(space, operation.request_delete_range))
    return ResponseOp()


def _choose(space: KeySpace, request: TxnRequest, budget: _KeyBudget) -> Chosen:
    succeeded = all(_holds(space, compare, budget) for compare in request.compare)
    operations = request.success if succeeded else request.failure
    return Chosen(
        succeeded,
        [
            operation if operation.request_txn is None else _choose(space, operation.request_txn, budget)
            for operation in operations
        ],
    )


def _holds(space: KeySpace, compare: Compare, budget: _KeyBudget) -> bool:
    """Whether the condition is true for all keys of its range. The search ends at the first key that fails."""
    field, passes = _FIELDS[compare.target], _RESULTS[compare.result]
    given = field(compare)
    visited, holds = 0, True
    for kv in islice(space.each(compare.key, compare.range_end), budget.left + 1):
        visited += 1
        if not passes(field(kv), given):
            holds = False
            break
    budget.take(visited)
    if not visited:
        # If the range has no key, a condition on the value is false, even if it compares with an empty value. All other
        # fields of a missing key count as 0.
        return compare.target != CompareTarget.VALUE and passes(field(_MISSING), given)
    return holds


def _check_puts(space: KeySpace, leases: Leases, chosen: Chosen, deleted: RangeSet) -> None:
    """Raise CoordinationError if a put needs a key or a lease that does not exist.

    `deleted` has the keys that earlier operations delete. etcd crashes if a put with `ignore_value` names such a key.
    This store refuses the put, because the key does not exist any more.
    """
    for operation in chosen.operations:
        if isinstance(operation, Chosen):
            _check_puts(space, leases, operation, deleted)
        elif operation.request_delete_range is not None:
            _cover(deleted, operation.request_delete_range)
        elif operation.request_put is not None:
            request = operation.request_put
            if (request.ignore_value or request.ignore_lease) and (
                space.get(request.key) is None or request.key in deleted
            ):
                raise KEY_NOT_FOUND.error()
            if request.lease and request.lease not in leases:
                raise LEASE_NOT_FOUND.error()


def _cover(deleted: RangeSet, request: DeleteRangeRequest) -> None:
    if request.range_end:
        deleted.add_range(*bounds(request.key, request.range_end))
    else:
        deleted.add(request.key)


def _check_ranges(space: KeySpace, chosen: Chosen, budget: _KeyBudget) -> None:
    for operation in chosen.operations:
        if isinstance(operation, Chosen):
            _check_ranges(space, operation, budget)
        elif operation.request_put is not None:
            budget.added += 1
        elif operation.request_range is not None:
            _check_range(space, operation.request_range)
            budget.take(ranges.keys_read(space, operation.request_range, budget.added))


def _check_range(space: KeySpace, request: RangeRequest) -> None:
    """Check the revision of a range inside a transaction.

    Here, a negative revision counts as compacted, as in etcd. Outside of transactions, it means the newest revision.
    """
    if not request.revision:
        return
    if request.revision > space.revision:
        raise FUTURE_REVISION.error()
    if request.revision < space.compacted:
        raise COMPACTED.error()
