"""Locks and elections are queues of keys. The key that was created first holds the lock.

Each key is bound to the lease of its owner. The keys follow etcd's own recipes (client/v3/concurrency), so a lock also
excludes users of `etcdctl lock` and of etcd's lock service. A client creates NAME/LEASE-IN-HEX if that key does not
exist. The keys under NAME/ stand in the order of their create_revision.

Each key has a limit of holders: 1 for a lock, N for a semaphore, and none for a reader. It is a key's turn when the
keys up to it are within all their limits. Only deletions change that, so a turn never ends, and nobody is overtaken.

A waiter reads the keys before its own, and then follows their deletions. It also sees the deletion of its own key, so
it needs no further read at its turn (etcd#11408). Each deletion wakes all such waiters. So far back in a long queue,
the waiter for a lock watches only the key directly before its own, and then reads again. The waiter for a semaphore
knows only the nearest keys there, and reads again when these leave room.

Our own members spare a busy lock these wake-ups. If a client has a single waiter for a lock with one holder, the member
keeps the answer to its join until its turn (`TurnRequest`). If that takes too long but the queue moves, the waiter
reads again in the same way. Only a queue that stands still is watched. An etcd answers at once, and reports no move.

This client does not use the lock service of the server. If a connection to that service breaks, the service deletes the
key of the waiting client some time later. By then, the client may already wait with a new key of the same name, and the
service would delete that key by mistake. Without this service, only the client itself or the end of its lease deletes
the key.
"""

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import ceil
from numbers import Number
from uuid import UUID

from balancer.client.admission import Line
from balancer.client.deletions import KeyRange
from balancer.client.errors import LeaseLostError, NotReachedError, OutcomeUnknownError, RefusedError
from balancer.client.kv import TXN, Text, comparison, created_at, get, missing, prefix_range, put, to_bytes, transaction
from balancer.client.lease import Context, Lease
from balancer.cluster.store.errors import Code
from balancer.cluster.store.lock_values import limit_of
from balancer.cluster.store.requests import (
    Compare,
    CompareResult,
    CompareTarget,
    RangeRequest,
    SortOrder,
    SortTarget,
    TurnRequest,
    TxnRequest,
)
from balancer.cluster.store.responses import KeyValue, RangeResponse, ResponseOp, TurnResponse, TxnResponse

Name = Text | int | UUID | os.PathLike[str]
"""The name of a lock or an election. `42` and `"42"` are the same name."""

LONG_QUEUE = 32
"""Behind this many keys, one watch and one read cost less than an event for each deletion."""

_CHECK_EVERY = 1.5  # seconds; a watch at a member that hangs is silent, so a waiter also asks
_READ_WAIT = _CHECK_EVERY / 2  # seconds; it takes two such reads to find that a member is cut off
_COMPARISONS_MAX = 100  # a transaction may have 128
_ENDLESS = 2**31  # no queue is this long, and a larger window could overflow
_PAUSE = 0.5  # seconds to wait after a failed read


def queue_name(name: Name) -> bytes:
    """Return the name as bytes.

    Raises ValueError if it is empty, because every key that begins with "/" would block such a lock.
    """
    if isinstance(name, os.PathLike):
        return os.fsencode(name)
    if isinstance(name, Number | UUID):
        return str(name).encode()
    if not isinstance(name, str | bytes):
        raise TypeError(f"the name of a lock or an election is a str, bytes, a number, a UUID or a path, not {name!r}")
    if not name:
        raise ValueError("the name of a lock or an election is empty")
    return to_bytes(name)


def oldest(prefix: bytes) -> RangeRequest:
    """Build a request for the key that holds the lock: the first key created under `prefix`."""
    return RangeRequest(*prefix_range(prefix), limit=1, sort_order=SortOrder.ASCEND, sort_target=SortTarget.CREATE)


def _newest(prefix: bytes, count: int, *, before: int = 0) -> RangeRequest:
    """Build a request for the last `count` keys created under `prefix`, newest first. 0 means all keys.

    With `before`, only keys that were created before this revision count.
    """
    return RangeRequest(
        *prefix_range(prefix),
        limit=count,
        sort_order=SortOrder.DESCEND,
        sort_target=SortTarget.CREATE,
        max_create_revision=max(0, before - 1),
    )


class PlaceDeletedError(LeaseLostError):
    """Another client deleted our key in the queue, so we cannot wait for the lock any longer."""


class Ahead:
    """The keys before a place in the queue, newest first. `limit` is that of the place itself."""

    def __init__(self, kvs: Sequence[KeyValue], limit: float) -> None:
        self.kvs = {kv.key: kv for kv in kvs}
        self._limit = limit
        self._limits = {kv.key: limit_of(kv.value) for kv in kvs} if limit > 1 else {}

    @property
    def nearest(self) -> KeyValue:
        return next(iter(self.kvs.values()))

    def has_room(self) -> bool:
        """The test for "my turn", for all kinds of locks."""
        return len(self.kvs) < self._lowest_limit()

    def remove(self, key: bytes) -> None:
        self.kvs.pop(key, None)
        self._limits.pop(key, None)

    def blockers(self) -> list[KeyValue]:
        """Return a few keys that leave no room while they all exist. Call this only if there is none."""
        count = int(min(self._lowest_limit(), _COMPARISONS_MAX))
        strictest_first = sorted(self.kvs, key=lambda key: self._limits.get(key, 1))
        return [self.kvs[key] for key in strictest_first[:count]]

    def _lowest_limit(self) -> float:
        return min([self._limit, *self._limits.values()])


class Claim:
    """One place in the queue of `name`. `token` is the create_revision of `key`, once the key exists.

    After a failure or a cancellation the key may still exist: the caller must revoke the lease.
    """

    def __init__(self, context: Context, lease: Lease, name: bytes, limit: float) -> None:
        self.key = b"%b/%x" % (name, lease.id)
        self.token = 0
        self.is_certain = False
        """Whether our key was requested only once. Otherwise, a late copy could create it again after its release."""
        self._context = context
        self._lease = lease
        self._prefix = name + b"/"
        self._limit = limit
        self._window = LONG_QUEUE + int(limit) if limit < _ENDLESS else 0  # the number of keys to read, or 0 for all
        self._ahead = Ahead((), limit)
        self._revision = 0  # of the last read
        self._is_partial = False  # `_ahead` has only the nearest keys of a long queue
        self._is_deleted = False
        self._is_moving = False  # the queue has moved while a member kept its last answer

    async def join(self, value: bytes, timeout: float, wait: float = 0.0) -> None:
        """Create our key, and read the keys before it in the same transaction.

        The member may keep its answer for `wait` seconds, until our key is the first.
        """
        operations = (put(self.key, value, lease=self._lease), _newest(self._prefix, self._window))
        answer = await self._create(transaction([missing(self.key)], operations, [get(self.key)]), timeout, wait)
        if answer.token:
            self.token = answer.token
            self.is_certain &= answer.token == answer.header.revision
        elif answer.succeeded:
            self.token = answer.header.revision
            self._store(_found(answer.responses[1])[1:], self.token)
            self._is_moving = answer.moved
        else:
            self.token = _only(_found(answer.responses[0]), self.key).create_revision
            await self._read()

    async def try_once(self, value: bytes, timeout: float) -> KeyValue | None:
        """Take the lock if it has room. Otherwise, return the key of its oldest holder."""
        if self._limit > 1:  # a transaction cannot count keys
            self._window = 0  # the oldest key is needed
            await self.join(value, timeout)
            return None if self._ahead.has_room() else next(reversed(self._ahead.kvs.values()))
        # This comparison is true only if the queue is empty: every existing key has a create_revision above 0.
        free = Compare(CompareResult.EQUAL, CompareTarget.CREATE, *prefix_range(self._prefix))
        request = transaction([free], [put(self.key, value, lease=self._lease)], [oldest(self._prefix)])
        answer = await self._create(request, timeout)
        if answer.succeeded:
            self.token = answer.header.revision
            return None
        holder = _only(_found(answer.responses[0]), self._prefix)
        if holder.key != self.key:
            return holder
        self.token = holder.create_revision  # the request was sent twice
        return None

    async def wait(self, on_wait: Callable[[KeyValue], None], line: Line) -> None:
        """Wait for our turn, even if the cluster does not answer. `on_wait` gets the key directly before ours."""
        self._lease.is_waiting = True
        while not self._ahead.has_room():
            on_wait(self._ahead.nearest)
            if self._is_moving and line.is_single:
                await self._read_until_answered(_READ_WAIT)
                continue
            await self._follow_deletions(on_wait, line.is_first)
            if self._is_partial or self._is_deleted or not self._ahead.has_room():
                await self._read_until_answered()
        await self._lease.end_wait()

    async def _follow_deletions(self, on_wait: Callable[[KeyValue], None], is_first: Callable[[int], bool]) -> None:
        """Return when the known keys leave room, when our key is deleted, or when the watch has failed."""

        def on_deleted(keys: list[bytes]) -> bool:
            self._is_deleted |= self.key in keys
            for key in keys:
                self._ahead.remove(key)
            if self._is_deleted or self._ahead.has_room():
                return True
            on_wait(self._ahead.nearest)
            return False

        has_one_blocker = self._is_partial and self._limit == 1
        watched = (self._ahead.nearest.key, b"") if has_one_blocker else prefix_range(self._prefix)
        with self._context.deletions.follow(watched, self._revision, on_deleted) as ended:
            checking = self._context.background.task(self._check_watch(watched, is_first), f"waiting {self.key!r}")
            checking.add_done_callback(lambda _: ended.set())  # after a refusal, the next read reports it
            try:
                await ended.wait()
            finally:
                checking.cancel()

    async def _check_watch(self, watched: KeyRange, is_first: Callable[[int], bool]) -> None:
        """Close the watch once it has missed a deletion. Only the first waiter asks, because its turn comes first."""
        while True:
            await asyncio.sleep(_CHECK_EVERY)
            if not is_first(self.token):
                continue
            async with self._context.background.waiter_checks:
                if await self._has_missed_deletion():
                    self._context.deletions.close(watched)
                    return

    async def _has_missed_deletion(self) -> bool:
        blockers = self._ahead.blockers()
        request = comparison([created_at(kv.key, kv.create_revision) for kv in blockers])
        try:
            answer = await self._context.calls.read(TXN, request, TxnResponse, hedged=True)
        except NotReachedError:
            return False
        return not answer.succeeded and all(kv.key in self._ahead.kvs for kv in blockers)

    async def _create(self, request: TxnRequest, timeout: float, wait: float = 0.0) -> TurnResponse:
        """A copy of `request` changes nothing while our key exists, and is refused once the lease is revoked."""
        calls = self._context.calls
        unanswered_changes = calls.endpoints.unanswered_changes
        try:
            answer = await calls.repeat(TXN, self._waiting(request, wait), TurnResponse, timeout=timeout, wait=wait)
        except OutcomeUnknownError as error:  # if the key was created, it ends with its lease
            raise error.harmless() from None
        except RefusedError as error:
            if error.code is Code.NOT_FOUND:
                raise LeaseLostError(f"the lease ended before the key was put: {error}") from None
            raise
        self.is_certain = answer.succeeded and calls.endpoints.unanswered_changes == unanswered_changes
        return answer

    def _waiting(self, request: TxnRequest, wait: float) -> TxnRequest:
        if not wait:
            return request
        return TurnRequest(request.compare, request.success, request.failure, self.key, ceil(wait * 1000))

    async def _read_until_answered(self, wait: float = 0.0) -> None:
        while True:
            with suppress(NotReachedError):
                return await self._read(wait)
            await asyncio.sleep(self._context.rng.uniform(0.5, 1) * _PAUSE)

    async def _read(self, wait: float = 0.0) -> None:
        """Read the keys before ours. The same transaction checks that our key still exists."""
        keys_ahead = _newest(self._prefix, self._window, before=self.token)
        request = self._waiting(transaction([created_at(self.key, self.token)], [keys_ahead]), wait)
        answer = await self._context.calls.read(TXN, request, TurnResponse, hedged=True, wait=wait)
        if not answer.succeeded or answer.token not in (0, self.token):
            if await self._lease.exists():
                raise PlaceDeletedError("the key that waited in the queue was deleted")
            raise LeaseLostError("the lease ended while its key waited in the queue")
        self._store(() if answer.token else _found(answer.responses[0]), answer.header.revision)
        self._is_moving = answer.moved

    def _store(self, ahead: Sequence[KeyValue], revision: int) -> None:
        self._is_partial = bool(self._window) and len(ahead) >= self._window - 1  # `join` also reads our own key
        self._is_deleted = False
        self._ahead = Ahead(ahead[: int(self._limit)] if self._is_partial else ahead, self._limit)
        self._revision = revision


def _found(response: ResponseOp) -> tuple[KeyValue, ...]:
    return (response.response_range or RangeResponse()).kvs


def _only(found: tuple[KeyValue, ...], key: bytes) -> KeyValue:
    if not found:
        raise RefusedError(
            Code.UNKNOWN, f"the server reported that the key {ascii(key)[1:]} exists, but did not return it"
        )
    return found[0]
