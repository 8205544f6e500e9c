"""Locks and elections are queues of keys. The key that was created first holds the lock.

Each key is bound to the lease of its owner. The keys follow etcd's own recipes (client/v3/concurrency), so a lock also
excludes users of `etcdctl lock` and of etcd's lock service. A client creates NAME/LEASE-IN-HEX if that key does not
exist. The key with the lowest create_revision under NAME/ holds the lock. A waiting client watches only the key
directly before its own.

This client does not use the lock service of the server. If a connection to that service breaks, the service deletes the
key of the waiting client some time later. By then, the client may already wait with a new key of the same name, and the
service would delete that key by mistake. Without this service, only the client itself or the end of its lease deletes
the key.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

from balancer.client.errors import (
    CompactedError,
    LeaseLostError,
    LockLostError,
    NotReachedError,
    OutcomeUnknownError,
    RefusedError,
)
from balancer.client.kv import TXN, Text, comparison, created_at, delete, get, missing, put, to_bytes, transaction
from balancer.client.lease import Context, Lease
from balancer.client.watch import IDLE, Watch, create_request
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.requests import (
    Compare,
    CompareResult,
    CompareTarget,
    PutRequest,
    RangeRequest,
    SortOrder,
    SortTarget,
    TxnRequest,
    WatchFilter,
)
from balancer.cluster.store.responses import EventType, KeyValue, RangeResponse, ResponseOp, TxnResponse

# The holder of a lock begins to watch its own key only after this many seconds, because most locks are released
# earlier. A watch that begins late still gets all changes.
_WATCH_AFTER = 0.1
_IDLE_IN_QUEUE = 3.0  # seconds of silence before we ask the member whether it still serves
_PAUSE = 0.5  # seconds to wait after a failed watch


def queue_name(name: Text) -> bytes:
    """Return the name as bytes.

    Raises ValueError if it is empty, because every key that begins with "/" would block such a lock.
    """
    if not name:
        raise ValueError("the name of a lock or an election is empty")
    return to_bytes(name)


def oldest(prefix: bytes) -> RangeRequest:
    """Build a request for the key that holds the lock: the first key created under `prefix`."""
    return RangeRequest(prefix, _end(prefix), limit=1, sort_order=SortOrder.ASCEND, sort_target=SortTarget.CREATE)


def _newest(prefix: bytes, count: int, *, before: int = 0) -> RangeRequest:
    """Build a request for the last `count` keys created under `prefix`, newest first.

    With `before`, only keys that were created before this revision count.
    """
    return RangeRequest(
        prefix,
        _end(prefix),
        limit=count,
        sort_order=SortOrder.DESCEND,
        sort_target=SortTarget.CREATE,
        max_create_revision=max(0, before - 1),
    )


class PlaceDeletedError(LeaseLostError):
    """Another client deleted our key in the queue, so we cannot wait for the lock any longer."""


class Grant:
    """A lock or a leadership that this client holds.

    `token` is the fencing token: the create_revision of `key`. Each holder has a higher token than the holder before
    it. So a resource can refuse a write if it has already seen a higher token. To protect a write to a key of the
    cluster, add `guard` to the conditions of the transaction. The cluster then makes the write only while the grant is
    valid.

    `lost` is set when the grant ended or may have ended, and `why` has the reason. A lost grant never becomes valid
    again. Code that blocks the event loop must check `held` before each action, because `held` reads the clock.
    """

    def __init__(self, context: Context, lease: Lease, key: bytes, token: int) -> None:
        self.key = key
        self.token = token
        self.given_up = False
        self._context = context
        self._lease = lease
        self._watching = context.background.task(self._watch(), f"holding {key!r}")

    @property
    def guard(self) -> Compare:
        """A condition for transactions that is true while this grant is valid."""
        return created_at(self.key, self.token)

    @property
    def lost(self) -> asyncio.Event:
        """An event that is set when the grant is lost. It is not set when the holder releases the grant."""
        return self._lease.lost

    @property
    def why(self) -> str:
        """The reason why the grant is lost, or ""."""
        return self._lease.why

    @property
    def held(self) -> bool:
        """Whether the grant is valid now, by the clock of this process."""
        return self._lease.held

    @property
    def remaining(self) -> float:
        """The seconds for which the grant would stay valid if the cluster became unreachable now."""
        return self._lease.remaining

    @property
    def lease(self) -> Lease:
        """The lease of the grant. Other keys can be bound to it as well."""
        return self._lease

    @asynccontextmanager
    async def while_held(self) -> AsyncIterator[None]:
        """Cancel the code inside the block when the grant is lost, and raise LockLostError."""
        try:
            async with self._lease.while_held():
                yield
        except LeaseLostError:
            if self._lease.lost.is_set():
                raise self.loss() from None
            raise

    def loss(self) -> LockLostError:
        return LockLostError(f"{self.key.decode('utf-8', 'replace')} was lost: {self.why or 'it was given up'}")

    async def give_up(self, *also: bytes) -> None:
        """Release the grant. If it was still valid, delete the keys in `also` as well. Never raises errors of the
        cluster.

        If the cluster does not answer, the grant ends when the TTL of its lease has passed.
        """
        if self.given_up or self._lease.inherited:
            return
        self.given_up = True
        self._watching.cancel()
        background = self._context.background
        held = self._lease.held
        self._lease.retire()
        try:
            if held and also:
                release = transaction([self.guard], [delete(key) for key in (self.key, *also)])
                releasing = self._context.calls.repeat(TXN, release, TxnResponse)
                with suppress(CoordinationError):
                    await asyncio.shield(background.cleanup(releasing, f"release {self.key!r}"))
        finally:
            revoking = self._lease.abandon()
        # Without `also`, only the end of the lease releases the lock, so wait until the lease is revoked.
        if held and not also:
            await asyncio.wait([revoking])

    async def write(self, request: PutRequest, *, once: bool = False) -> None:
        """Write a key if the grant is still valid. Raises LockLostError, NotReachedError and OutcomeUnknownError.

        Set `once` if the caller writes different values while it holds the grant. Otherwise a delayed copy of an
        earlier request could restore an old value.
        """
        calls = self._context.calls
        send = calls.change if once else calls.repeat
        answer = await send(TXN, transaction([self.guard], [request]), TxnResponse)
        if not answer.succeeded:
            self._lease.lose("its key is gone")
            raise self.loss()

    async def _watch(self) -> None:
        """Watch our key, because another client may delete the key while the lease still exists."""
        await asyncio.sleep(_WATCH_AFTER)
        start = self.token + 1
        gone = False
        while not gone:
            try:
                await _until_deleted(self._context, self.key, start, idle=IDLE)
                gone = True
            # The cluster was unreachable, or the changes were compacted. Check our key, and watch again.
            except CoordinationError:
                await asyncio.sleep(self._context.rng.uniform(0.5, 1) * _PAUSE)
                with suppress(CoordinationError):
                    answer = await self._context.calls.read(TXN, comparison([self.guard]), TxnResponse)
                    gone = not answer.succeeded
                    start = answer.header.revision + 1
        self._lease.lose("its key was deleted")


async def claim(
    context: Context,
    lease: Lease,
    name: bytes,
    value: bytes,
    *,
    on_wait: Callable[[KeyValue], None],
    timeout: float | None = None,
) -> tuple[bytes, int]:
    """Join the queue and wait until our key holds the lock. Returns the key and its create_revision.

    `on_wait` is called with each key that we wait for. `timeout` limits only the time to join the queue, in seconds.
    Once in the queue, we wait as long as the lease lasts, even if the cluster does not answer.

    After a failure or a cancellation the key may still exist: the caller must revoke the lease.
    """
    prefix = name + b"/"
    key = prefix + b"%x" % lease.id
    async with lease.while_held():
        # The same transaction creates our key and reads the two newest keys, which are our key and its predecessor.
        entering = transaction([missing(key)], [put(key, value, lease=lease), _newest(prefix, 2)], [get(key)])
        answer = await _queue(context, entering, timeout)
        if answer.succeeded:
            own = answer.header.revision
            ahead, seen = _found(answer.responses[1])[1:], own
        else:
            own = _only(_found(answer.responses[0]), key).create_revision
            ahead, seen = await _ahead(context, lease, key, own)
        while ahead:
            on_wait(ahead[0])
            try:
                with suppress(CompactedError):  # if changes were compacted, read the queue again
                    await _until_deleted(context, ahead[0].key, seen + 1, idle=_IDLE_IN_QUEUE)
            except NotReachedError:
                await asyncio.sleep(context.rng.uniform(0.5, 1) * _PAUSE)
            # Also after a failed watch, because later waiters may have taken all descriptors for theirs.
            try:
                ahead, seen = await _ahead(context, lease, key, own)
            except NotReachedError:
                await asyncio.sleep(context.rng.uniform(0.5, 1) * _PAUSE)
    return key, own


async def claim_at_once(
    context: Context, lease: Lease, name: bytes, value: bytes, *, timeout: float
) -> tuple[bytes, int] | KeyValue:
    """Try once to acquire the lock. Returns our key and its create_revision, or the key that holds the lock."""
    prefix = name + b"/"
    key = prefix + b"%x" % lease.id
    # This comparison is true only if no key exists under `prefix`: every existing key has a create_revision above 0.
    free = Compare(CompareResult.EQUAL, CompareTarget.CREATE, prefix, _end(prefix))
    answer = await _queue(context, transaction([free], [put(key, value, lease=lease)], [oldest(prefix)]), timeout)
    if answer.succeeded:
        return key, answer.header.revision
    holder = _only(_found(answer.responses[0]), prefix)
    # If the request was sent twice, the first copy may have created our key.
    return (key, holder.create_revision) if holder.key == key else holder


async def _queue(context: Context, request: TxnRequest, timeout: float | None) -> TxnResponse:
    """Send the request that creates our key. It is safe to repeat, because it changes nothing if our key exists."""
    try:
        return await context.calls.repeat(TXN, request, TxnResponse, timeout=timeout)
    except OutcomeUnknownError as error:  # if the key was created, it ends with its lease
        raise error.harmless() from None
    except RefusedError as error:
        if error.code is Code.NOT_FOUND:
            raise LeaseLostError(f"the lease ended before the key was put: {error}") from None
        raise


async def _ahead(context: Context, lease: Lease, key: bytes, own: int) -> tuple[tuple[KeyValue, ...], int]:
    """Return the predecessor of our `key` in the queue (if there is one), and the store's revision at this read.

    The transaction that reads the queue also checks that our key still exists (etcd#11408). `own` is the
    create_revision of our key.
    """
    prefix = key[: key.rindex(b"/") + 1]
    look = transaction([created_at(key, own)], [_newest(prefix, 1, before=own)])
    answer = await context.calls.read(TXN, look, TxnResponse)
    if not answer.succeeded:
        if await lease.exists():
            raise PlaceDeletedError("the key that waited in the queue was deleted")
        raise LeaseLostError("the lease ended while its key waited in the queue")
    return _found(answer.responses[0]), answer.header.revision


async def _until_deleted(context: Context, key: bytes, start: int, *, idle: float) -> None:
    """Wait until the key is deleted at revision `start` or later."""
    request = create_request(key, start_revision=start, filters=[WatchFilter.NOPUT])
    async with Watch(context.calls, request, idle=idle, seen=start - 1) as watch:
        async for event in watch:
            if event.type is EventType.DELETE:
                return


def _end(prefix: bytes) -> bytes:
    # The prefix ends with a slash. Raise this last byte by one, so that the range has all keys with the prefix.
    return prefix[:-1] + bytes([prefix[-1] + 1])


def _found(response: ResponseOp) -> tuple[KeyValue, ...]:
    return (response.response_range or RangeResponse()).kvs


def _only(found: tuple[KeyValue, ...], key: bytes) -> KeyValue:
    if not found:
        raise RefusedError(
            Code.UNKNOWN, f"the server reported that the key {ascii(key)[1:]} exists, but did not return it"
        )
    return found[0]
