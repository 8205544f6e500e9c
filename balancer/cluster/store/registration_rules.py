"""Which keys are registered backends, and which of them were written with a credential, in a cluster without users.

A member refuses other writes below a guarded prefix. But a key may be older than its guard. So before a caller that
may register writes what looks like an address, the member leaves a voucher, which is a digest of key and value.

Invariant: a pool gets a key only if it has a voucher, is newer than its guard, or is left from the release before.
"""

from collections.abc import Iterator
from hashlib import sha256
from heapq import nsmallest
from itertools import batched
from typing import Final

from msgspec.structs import replace

from balancer.cluster.store.access_keys import (
    REGISTRIES,
    UNVOUCHED,
    VOUCHERS,
    Guard,
    guards_in,
    guards_over,
    looks_like_registration,
    registry_in,
)
from balancer.cluster.store.anonymous import rights_outside
from balancer.cluster.store.key_space import KeySpace
from balancer.cluster.store.leases import Leases
from balancer.cluster.store.requests import DeleteRangeRequest, PutRequest, RequestOp, TxnRequest
from balancer.cluster.store.responses import KeyValue
from balancer.cluster.store.watch_index import prefix_end

VOUCHERS_MAX: Final = 4096  # the oldest go first; a key needs its voucher only until its prefix is guarded
_VOUCHERS_AT_ONCE: Final = 64  # each may replace an old one, and a transaction has 128 operations
_REGISTRIES: Final = REGISTRIES.encode(), prefix_end(REGISTRIES.encode())
_VOUCHERS: Final = VOUCHERS.encode(), prefix_end(VOUCHERS.encode())


class RegistrationRules:
    """The guards of all balancers together. `rights` are those of a caller that may not register."""

    def __init__(self) -> None:
        self.rights = rights_outside(())
        self._guards: dict[bytes, Guard] = {}
        self._upgraded_at = 0  # of the last balancer
        self._sources: list[KeyValue] = []

    def at(self, space: KeySpace) -> RegistrationRules:
        """Update the rules from the store. O(balancers) if nothing has changed."""
        sources = list(space.each(*_REGISTRIES))
        if sources != self._sources:
            self._sources = sources
            self._guards = guards_in(sources)
            self.rights = rights_outside(self._guards)
            self._upgraded_at = max((registry_in(kv).upgraded_at for kv in sources), default=0)
        return self

    def is_adopted_lease(self, space: KeySpace, leases: Leases, lease: int) -> bool:
        """Whether the lease keeps no protected keys but registrations from the release before. O(keys)."""
        protected = (space.get(key) for key in leases.keys(lease) if key not in self.rights.writable)
        return all(kv is not None and self._is_from_release_before(kv) for kv in protected)

    def _is_from_release_before(self, kv: KeyValue) -> bool:
        return kv.mod_revision <= self._upgraded_at and any(guards_over(self._guards, kv.key))

    def for_pool(self, space: KeySpace, kv: KeyValue) -> KeyValue:
        """Return the key as a pool may see it: with the value UNVOUCHED if anybody could have written it."""
        is_trusted = any(guard.adopts or guard.since < kv.mod_revision for guard in guards_over(self._guards, kv.key))
        if is_trusted or space.get(_voucher(kv.key, kv.value)) is not None:
            return kv
        return replace(kv, value=UNVOUCHED)


def vouchers_for(space: KeySpace, request: object) -> Iterator[TxnRequest]:
    """Yield the transactions that add the missing vouchers for a request. Apply each before the next is made."""
    wanted = {_voucher(put.key, put.value) for put in _puts(request) if looks_like_registration(put.key, put.value)}
    for keys in batched(sorted(key for key in wanted if space.get(key) is None), _VOUCHERS_AT_ONCE, strict=False):
        operations = [RequestOp(request_put=PutRequest(key)) for key in keys]
        if space.count(*_VOUCHERS) >= VOUCHERS_MAX:
            others = (kv for kv in space.each(*_VOUCHERS) if kv.key not in wanted)
            oldest = nsmallest(_VOUCHERS_AT_ONCE, others, key=lambda kv: kv.mod_revision)
            operations += (RequestOp(request_delete_range=DeleteRangeRequest(kv.key)) for kv in oldest)
        yield TxnRequest(success=tuple(operations))


def _voucher(key: bytes, value: bytes) -> bytes:
    return _VOUCHERS[0] + sha256(b"%d %b%b" % (len(key), key, value)).hexdigest().encode()


def _puts(request: object) -> Iterator[PutRequest]:
    if isinstance(request, PutRequest):
        yield request
    elif isinstance(request, TxnRequest):
        for operation in (*request.success, *request.failure):
            yield from _puts(operation.request_put or operation.request_txn)
