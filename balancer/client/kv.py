"""Keys and values: reads, writes, and transactions with their comparisons."""

from collections.abc import Iterable, Sequence
from typing import Protocol

import msgspec

from balancer.client.calls import Calls
from balancer.cluster.store.requests import (
    CompactionRequest,
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    is_read_only,
)
from balancer.cluster.store.responses import (
    CompactionResponse,
    DeleteRangeResponse,
    KeyValue,
    PutResponse,
    RangeResponse,
    TxnResponse,
)

Text = str | bytes
"""A key or a value. Text is sent as UTF-8."""

type Operation = RangeRequest | PutRequest | DeleteRangeRequest | TxnRequest
"""The operations that a transaction can contain."""

RANGE, PUT, DELETE, TXN = "/v3/kv/range", "/v3/kv/put", "/v3/kv/deleterange", "/v3/kv/txn"


class AnyLease(Protocol):
    """A lease of the asyncio client or of the blocking one."""

    @property
    def id(self) -> int: ...


def to_bytes(text: Text) -> bytes:
    """Encode text as UTF-8; bytes stay as they are."""
    return text.encode() if isinstance(text, str) else text


def prefix_range(prefix: Text) -> tuple[bytes, bytes]:
    """Return `(key, range_end)` for all keys that begin with `prefix`."""
    start = to_bytes(prefix)
    cut = start.rstrip(b"\xff")
    if not cut:
        return start or b"\0", b"\0"
    return start, cut[:-1] + bytes([cut[-1] + 1])


# ---- comparisons: a transaction applies `then` if all of them are true


def exists(key: Text) -> Compare:
    """Build a comparison that is true if the key exists."""
    return Compare(CompareResult.GREATER, CompareTarget.CREATE, to_bytes(key))


def missing(key: Text) -> Compare:
    """Build a comparison that is true if the key does not exist."""
    return created_at(key, 0)


def created_at(key: Text, revision: int) -> Compare:
    """Build a comparison that is true if the key was created at `revision` and still exists.

    This checks a fencing token.
    """
    return Compare(CompareResult.EQUAL, CompareTarget.CREATE, to_bytes(key), create_revision=revision)


def modified_at(key: Text, revision: int) -> Compare:
    """Build a comparison that is true if the key was last written at `revision`, so it has not changed since.

    With a `revision` of 0, it is true if the key does not exist.
    """
    return Compare(CompareResult.EQUAL, CompareTarget.MOD, to_bytes(key), mod_revision=revision)


def version_is(key: Text, version: int) -> Compare:
    """Build a comparison that is true if the key was written `version` times since its creation."""
    return Compare(CompareResult.EQUAL, CompareTarget.VERSION, to_bytes(key), version=version)


def value_is(key: Text, value: Text) -> Compare:
    """Build a comparison that is true if the key has this value. It is false if the key does not exist."""
    return Compare(CompareResult.EQUAL, CompareTarget.VALUE, to_bytes(key), value=to_bytes(value))


# ---- operations of a transaction


def get(key: Text) -> RangeRequest:
    """Build the operation that reads one key."""
    return RangeRequest(to_bytes(key))


def get_prefix(prefix: Text) -> RangeRequest:
    """Build the operation that reads all keys that begin with `prefix`."""
    return RangeRequest(*prefix_range(prefix))


def put(key: Text, value: Text, *, lease: AnyLease | int = 0) -> PutRequest:
    """Build the operation that writes one key. With a lease, the key is deleted when the lease ends."""
    return PutRequest(to_bytes(key), to_bytes(value), lease if isinstance(lease, int) else lease.id)


def delete(key: Text) -> DeleteRangeRequest:
    """Build the operation that deletes one key."""
    return DeleteRangeRequest(to_bytes(key))


def delete_prefix(prefix: Text) -> DeleteRangeRequest:
    """Build the operation that deletes all keys that begin with `prefix`."""
    return DeleteRangeRequest(*prefix_range(prefix))


def transaction(
    compare: Iterable[Compare], then: Iterable[Operation] = (), otherwise: Iterable[Operation] = ()
) -> TxnRequest:
    """Build a transaction. It applies `then` if all comparisons are true, and `otherwise` if not."""
    return TxnRequest(tuple(compare), tuple(map(_operation, then)), tuple(map(_operation, otherwise)))


def comparison(compare: Sequence[Compare]) -> TxnRequest:
    """Build a transaction that only checks whether all comparisons are true.

    The transaction also reads a key. Without a read, an etcd member would answer from its own data, which may be out of
    date.
    """
    return transaction(compare, otherwise=[RangeRequest(compare[0].key, keys_only=True)])


def _operation(request: Operation) -> RequestOp:
    match request:
        case RangeRequest():
            return RequestOp(request_range=request)
        case PutRequest():
            return RequestOp(request_put=request)
        case DeleteRangeRequest():
            return RequestOp(request_delete_range=request)
        case TxnRequest():
            return RequestOp(request_txn=request)


class Keys:
    """The calls of a client that read and write keys. All of them raise RefusedError and NotReachedError.

    Changes also raise OutcomeUnknownError. Reads are linearizable: they return the effect of every change that was
    completed before the read began.
    """

    _calls: Calls

    async def get(self, key: Text, *, revision: int = 0, serializable: bool = False) -> KeyValue | None:
        """Return a key, or None if it does not exist.

        With `revision`, the call returns the key as it was at this revision. With `serializable`, one member answers
        from its own data, which may be old. A serializable read needs no majority.
        """
        request = RangeRequest(to_bytes(key), revision=revision, serializable=serializable)
        answer = await self.range(request)
        return answer.kvs[0] if answer.kvs else None

    async def get_prefix(
        self, prefix: Text, *, limit: int = 0, revision: int = 0, serializable: bool = False, keys_only: bool = False
    ) -> RangeResponse:
        """Return all keys that begin with `prefix`, in order.

        To get later changes, start a watch at `header.revision` + 1.
        """
        key, range_end = prefix_range(prefix)
        request = RangeRequest(
            key, range_end, limit=limit, revision=revision, serializable=serializable, keys_only=keys_only
        )
        return await self.range(request)

    async def range(self, request: RangeRequest) -> RangeResponse:
        """Read keys. `request` can use all options of etcd's API."""
        return await self._calls.read(RANGE, request, RangeResponse)

    async def put(self, key: Text, value: Text, *, lease: AnyLease | int = 0, prev_kv: bool = False) -> PutResponse:
        """Write one key. With a lease, the key is deleted when the lease ends."""
        number = lease if isinstance(lease, int) else lease.id
        request = PutRequest(to_bytes(key), to_bytes(value), number, prev_kv)
        return await self._calls.change(PUT, request, PutResponse)

    async def delete(self, key: Text, *, prev_kv: bool = False) -> DeleteRangeResponse:
        """Delete one key. In the answer, `deleted` is the number of deleted keys: 0 or 1."""
        return await self._calls.change(DELETE, DeleteRangeRequest(to_bytes(key), b"", prev_kv), DeleteRangeResponse)

    async def delete_prefix(self, prefix: Text, *, prev_kv: bool = False) -> DeleteRangeResponse:
        """Delete all keys that begin with `prefix`."""
        request = DeleteRangeRequest(*prefix_range(prefix), prev_kv)
        return await self._calls.change(DELETE, request, DeleteRangeResponse)

    async def txn(
        self, compare: Iterable[Compare], *, then: Iterable[Operation] = (), otherwise: Iterable[Operation] = ()
    ) -> TxnResponse:
        """Apply `then` if all comparisons are true, else `otherwise`.

        The answer has `succeeded` set if `then` was applied.
        """
        request = transaction(compare, then, otherwise)
        if request.compare and not request.success and not request.failure:
            answer = await self._calls.read(TXN, comparison(request.compare), TxnResponse)
            return msgspec.structs.replace(answer, responses=())
        ask = self._calls.read if is_read_only(request) else self._calls.change
        return await ask(TXN, request, TxnResponse)

    async def compact(self, revision: int) -> CompactionResponse:
        """Delete the history before `revision`. After that, reads and watches cannot use earlier revisions."""
        return await self._calls.change("/v3/kv/compaction", CompactionRequest(revision), CompactionResponse)
