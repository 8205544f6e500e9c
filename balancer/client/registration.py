"""Keeps a key, such as a backend of a pool, while any process of a service lives.

The processes share one lease, whose id follows from key, value and TTL. Each renews it, so the death of one changes
nothing. Each also watches the key, and restores it.

A process that stops must learn whether it is the last. A list of processes would need further keys, and rights for
them. So it asks through the version of the key, by writing the same value again:

- An odd version is the usual state.
- A process that stops makes the version even. Each remaining process answers by making it odd.
- Without an answer, the process deletes the key. A process that was only slow restores it.
"""

import asyncio
import hashlib
from collections.abc import Mapping
from contextlib import suppress
from typing import Self

import msgspec

from balancer.client.background import Cleanup
from balancer.client.errors import ClosedError, CompactedError, CoordinationError
from balancer.client.holder import printable
from balancer.client.kv import RANGE, TXN, Operation, Text, delete, get, modified_at, put, to_bytes, transaction
from balancer.client.lease import Context, Lease
from balancer.client.loop_local import this_process
from balancer.client.retries import Retries, is_transient, log
from balancer.client.watch import Watch, create_request
from balancer.cluster.store.responses import KeyValue, RangeResponse, TxnResponse

_ANSWER_SECONDS = 0.5  # an answer takes a watch event, a read and a write; the last process waits this long in vain


class Registration:
    """A key that this process keeps: `async with client.register(key, value): ...`, or `start` and `stop`.

    If processes register different values for a key, the last one to start wins until it ends.
    """

    def __init__(self, context: Context, key: Text, value: Text | Mapping[str, object], ttl: float) -> None:
        if not key or not value:
            raise ValueError("a registration needs a key and a value, such as /services/api/app-1 and 10.0.0.5:8080")
        self._context = context
        self._key = to_bytes(key)
        self._value = (
            msgspec.json.encode(dict(value), order="sorted") if isinstance(value, Mapping) else to_bytes(value)
        )
        self._lease_id = _lease_id(self._key, self._value, ttl)
        self._lease = Lease(context, ttl, shared_id=self._lease_id)
        self._subject = f"the registration {printable(self._key)}"
        self._process = this_process()
        self._keeping: asyncio.Task[None] | None = None
        self._may_replace = True  # only until our first success, or two values would replace each other for ever
        self._is_ours = False

    @property
    def registered(self) -> bool:
        """Whether the key has our value, as far as this process knows."""
        return self._is_ours and self._lease.held

    async def start(self) -> Self:
        """Register, and keep the key from then on. Raises RefusedError.

        A service must be able to start during an outage. So this call then only warns, and the attempts go on.
        """
        if self._running() is not None:
            raise RuntimeError(f"{self._subject} has already started")
        self._process = this_process()
        self._may_replace = True
        attempted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        keeping = self._keeping = self._context.background.task(self._keep(attempted), self._subject)
        try:
            await asyncio.wait([attempted, keeping], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            self._context.background.cleanup(self.stop(), f"stop {self._subject}")
            raise
        if keeping.cancelled():
            raise ClosedError
        if keeping.done():
            keeping.result()
        return self

    async def stop(self) -> None:
        """Delete the key unless another process keeps it. During an outage, the attempts go on in the background."""
        keeping = self._running()
        if keeping is None:
            return
        keeping.cancel()
        await asyncio.wait([keeping])
        await asyncio.wait([self._context.background.insist(Cleanup(self._delete_if_last, self._subject))])

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def _running(self) -> asyncio.Task[None] | None:
        if self._keeping is None or self._keeping.done() or self._process != this_process():
            return None
        return self._keeping

    async def _keep(self, attempted: asyncio.Future[None]) -> None:
        retries = Retries(self._subject)
        while True:
            self._is_ours = False
            self._lease = self._lease.another()
            self._lease.subject = self._subject
            try:
                async with self._lease, self._lease.while_held():
                    while True:
                        revision = await self._restore()
                        retries.succeeded()
                        _resolve(attempted)
                        await self._until_changed(revision)
            except CoordinationError as error:
                if self._context.background.closed or not (attempted.done() or is_transient(error)):
                    raise
                _resolve(attempted)
                await asyncio.sleep(retries.failed(error))

    async def _restore(self) -> int:
        """Write the key if it needs that. Returns a revision at which it needed nothing."""
        while True:
            kv, revision = await self._read()
            is_ours = self._owns(kv)
            if self._is_ours and not is_ours:
                log.warning("%s was lost: its key was %s", self._subject, "replaced" if kv.version else "deleted")
            self._is_ours = is_ours
            if is_ours:
                self._may_replace = False
                needs_write = _is_question(kv)
            else:
                needs_write = self._may_replace or not kv.version
            if not needs_write:
                return revision
            await self._write(kv)

    async def _delete_if_last(self) -> None:
        kv, _ = await self._read()
        if not self._owns(kv):
            return
        asked_at = kv.mod_revision
        if not _is_question(kv):
            question = await self._write(kv)
            if not question.succeeded:  # another process has asked first, and goes on from here
                return
            asked_at = question.header.revision
        with suppress(TimeoutError):
            async with asyncio.timeout(_ANSWER_SECONDS):
                await self._until_changed(asked_at)
        await self._unless_changed(asked_at, delete(self._key))

    def _owns(self, kv: KeyValue) -> bool:
        return kv.lease == self._lease_id and kv.value == self._value

    async def _read(self) -> tuple[KeyValue, int]:
        """Return the key, with version 0 if it is missing, and the revision of the store."""
        answer = await self._context.calls.read(RANGE, get(self._key), RangeResponse, hedged=True)
        return answer.kvs[0] if answer.kvs else KeyValue(), answer.header.revision

    async def _write(self, replaced: KeyValue) -> TxnResponse:
        return await self._unless_changed(replaced.mod_revision, put(self._key, self._value, lease=self._lease_id))

    async def _unless_changed(self, mod_revision: int, operation: Operation) -> TxnResponse:
        request = transaction([modified_at(self._key, mod_revision)], [operation])
        calls = self._context.calls
        # A revision never returns. But a key can be missing again, and a late copy would then revive it.
        send = calls.repeat if mod_revision else calls.change
        return await send(TXN, request, TxnResponse)

    async def _until_changed(self, revision: int) -> None:
        request = create_request(self._key, start_revision=revision + 1)
        with suppress(CompactedError):  # the key may have changed, and the callers check that
            async with Watch(self._context.calls, request, seen=revision) as watch:
                await anext(watch)


def _lease_id(key: bytes, value: bytes, ttl: float) -> int:
    """Processes of different releases must compute the same id. Random ids are lower."""
    digest = hashlib.sha256(b"%g %d %b%b" % (ttl, len(key), key, value)).digest()
    return 2**62 + int.from_bytes(digest) % 2**62


def _is_question(kv: KeyValue) -> bool:
    return kv.version % 2 == 0


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
