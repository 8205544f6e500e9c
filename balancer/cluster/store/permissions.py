"""Checks whether a user may make a request. A user has the permissions of all its roles together.

The rules are those of etcd (server/etcdserver/apply/auth.go):

- A put needs the right to write its key. With `prev_kv`, it also needs the right to read the key.
- A put with a lease needs the right to write all keys of this lease. Revoking or renewing a lease needs this right,
  too.
- A transaction needs the rights for all its conditions and operations, even if it does not execute them.

The role `root` allows everything. Each user may grant leases, compact, and open sessions.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from balancer.cluster.store.command import RegisterSession
from balancer.cluster.store.key_space import EVERYTHING_ON, bounds
from balancer.cluster.store.leases import Leases
from balancer.cluster.store.requests import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from balancer.cluster.store.requests_of_users import Permission, PermissionType
from balancer.cluster.store.tree.commands import OpenSession, OpenSession2, ResumeSession, Write, Write2

READ_TREE = RangeRequest(b"/zookeeper")
"""The rights for this key apply to the whole tree of ZooKeeper's clients."""


class KeyRanges:
    """A set of keys, as ranges in ascending order. Ranges that overlap or touch are joined. A lookup takes O(log n).

    Each of the `ranges` is a pair (start, end), and excludes its end. The end is None if the range has no upper limit.
    """

    __slots__ = ("_ends", "_starts")

    def __init__(self, ranges: Iterable[tuple[bytes, bytes | None]]) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []
        for start, end in sorted(ranges, key=lambda limits: limits[0]):
            last = self._ends[-1] if self._ends else b""
            if not self._ends or (last is not None and last < start):
                self._starts.append(start)
                self._ends.append(end)
            elif last is not None and (end is None or end > last):
                self._ends[-1] = end

    def __contains__(self, key: bytes) -> bool:
        at = bisect_right(self._starts, key) - 1
        if at < 0:
            return False
        end = self._ends[at]
        return end is None or key < end

    def after(self, key: bytes) -> bytes | None:
        """Return the first key after the range that contains `key`, or None if this range has no end."""
        return self._ends[bisect_right(self._starts, key) - 1]

    def within(self, key: bytes, range_end: bytes) -> list[tuple[bytes, bytes]]:
        """Return the parts of a range that are in the set, each as `key` and `range_end`. O(n)."""
        first, last = bounds(key, range_end)
        parts = []
        for start, end in zip(self._starts, self._ends, strict=True):
            low = max(first, start)
            high = min((each for each in (last, end) if each is not None), default=None)
            if high is None or low < high:
                parts.append((low, EVERYTHING_ON if high is None else high))
        return parts

    def covers(self, key: bytes, range_end: bytes) -> bool:
        """Whether the set contains all keys of a range.

        If the range is empty, its start must be in the set, as in etcd.
        """
        if not range_end:
            return key in self
        at = bisect_right(self._starts, key) - 1
        if at < 0:
            return False
        limit, end = self._ends[at], bounds(key, range_end)[1]
        return limit is None or (key < limit and end is not None and end <= limit)


class Rights(NamedTuple):
    """What one user may do. `everything` is set for users with the role `root`."""

    everything: bool
    readable: KeyRanges
    writable: KeyRanges


def rights_of(permissions: Iterable[Permission], *, everything: bool = False) -> Rights:
    readable, writable = [], []
    for permission in permissions:
        keys = bounds(permission.key, permission.range_end)
        if permission.permType is not PermissionType.WRITE:
            readable.append(keys)
        if permission.permType is not PermissionType.READ:
            writable.append(keys)
    return Rights(everything, KeyRanges(readable), KeyRanges(writable))


def is_valid(permission: Permission) -> bool:
    """Whether the range of a permission can contain keys."""
    end = bounds(permission.key, permission.range_end)[1]
    return bool(permission.key) and (end is None or permission.key < end)


def may(rights: Rights, leases: Leases, request: object) -> bool:
    """Whether a user with these rights may make the request.

    A kind of request that has no rule here needs the role `root`.
    """
    if rights.everything:
        return True
    rule = _RULES.get(type(request))
    return rule is not None and rule(rights, leases, request)


def may_write_lease(rights: Rights, leases: Leases, lease: int) -> bool:
    """Whether the user may write all keys of a lease. For a lease without keys, this is always true."""
    return rights.everything or _contains_lease(rights.writable, leases, lease)


def _contains_lease(allowed: KeyRanges, leases: Leases, lease: int) -> bool:
    """Whether `allowed` contains all keys of a lease.

    This takes O(log n) if one range contains all the keys. Otherwise, a small lease takes O(n log n), and a large lease
    takes O(log n) for each range in which it has keys.
    """
    extent = leases.extent(lease)
    if extent is None:
        return True
    lowest, highest = extent
    if allowed.covers(lowest, highest + b"\0"):
        return True
    keys = leases.keys_if_large(lease)
    if keys is None:
        return all(key in allowed for key in leases.keys(lease))
    start: bytes | None = lowest
    while start is not None and (found := keys.between(start, None, 1)):
        if found[0] not in allowed:
            return False
        start = allowed.after(found[0])
    return True


def _put(rights: Rights, leases: Leases, request: PutRequest) -> bool:
    return _put_key(rights, request) and (not request.lease or may_write_lease(rights, leases, request.lease))


def _put_key(rights: Rights, request: PutRequest) -> bool:
    return request.key in rights.writable and (not request.prev_kv or request.key in rights.readable)


def _range(rights: Rights, leases: Leases, request: RangeRequest) -> bool:
    return rights.readable.covers(request.key, request.range_end)


def _delete_range(rights: Rights, leases: Leases, request: DeleteRangeRequest) -> bool:
    return rights.writable.covers(request.key, request.range_end) and (
        not request.prev_kv or rights.readable.covers(request.key, request.range_end)
    )


def _txn(rights: Rights, leases: Leases, request: TxnRequest) -> bool:
    named: set[int] = set()
    # The puts of a transaction often share a lease, so each lease is checked only once.
    return _without_leases(rights, leases, request, named) and all(
        may_write_lease(rights, leases, lease) for lease in named
    )


def _without_leases(rights: Rights, leases: Leases, request: TxnRequest, named: set[int]) -> bool:
    """Whether the user may use the keys of a transaction. Leases are only collected in `named`, for a later check."""
    return all(rights.readable.covers(compare.key, compare.range_end) for compare in request.compare) and all(
        _operation(rights, leases, operation, named) for operation in (*request.success, *request.failure)
    )


def _operation(rights: Rights, leases: Leases, operation: RequestOp, named: set[int]) -> bool:
    if operation.request_put is not None:
        if operation.request_put.lease:
            named.add(operation.request_put.lease)
        return _put_key(rights, operation.request_put)
    if operation.request_range is not None:
        return _range(rights, leases, operation.request_range)
    if operation.request_delete_range is not None:
        return _delete_range(rights, leases, operation.request_delete_range)
    return operation.request_txn is None or _without_leases(rights, leases, operation.request_txn, named)


def _revoke(rights: Rights, leases: Leases, request: LeaseRevokeRequest) -> bool:
    return may_write_lease(rights, leases, request.ID)


def _time_to_live(rights: Rights, leases: Leases, request: LeaseTimeToLiveRequest) -> bool:
    return not request.keys or _contains_lease(rights.readable, leases, request.ID)


def _read_tree(rights: Rights, leases: Leases, request: object) -> bool:
    return READ_TREE.key in rights.readable


def _write_tree(rights: Rights, leases: Leases, request: object) -> bool:
    return READ_TREE.key in rights.writable


def _any_user(rights: Rights, leases: Leases, request: object) -> bool:
    return True


_RULES: dict[type, Callable[[Rights, Leases, Any], bool]] = {
    PutRequest: _put,
    RangeRequest: _range,
    DeleteRangeRequest: _delete_range,
    TxnRequest: _txn,
    LeaseRevokeRequest: _revoke,
    LeaseTimeToLiveRequest: _time_to_live,
    LeaseGrantRequest: _any_user,
    CompactionRequest: _any_user,
    RegisterSession: _any_user,
    OpenSession: _read_tree,
    ResumeSession: _read_tree,
    Write: _write_tree,
    OpenSession2: _read_tree,
    Write2: _write_tree,
}
