"""Checks that the keys of holders without a watch still exist, with one read for many keys.

Invariant: a holder gets the state of its own key from a linearizable read, or None. It then reads the key by itself.
"""

import asyncio
from typing import NamedTuple

from balancer.client.background import Background
from balancer.client.calls import Calls
from balancer.client.errors import CoordinationError
from balancer.client.kv import TXN, created_at, transaction
from balancer.client.loop_local import LoopLocal
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import TxnResponse

BATCH_MAX = 64  # etcd allows 128 comparisons, and as many reads, by default (--max-txn-ops)
_WAIT = 4.5  # seconds; if the batch is refused, this leaves time for a holder's own read within 5 s

type _Held = tuple[bytes, int]  # a key and its create_revision


class Checked(NamedTuple):
    """`gone` has the keys of a batch that did not exist at `revision`, or had been created again."""

    revision: int
    gone: frozenset[_Held]


class _Batch:
    """Collects keys for _WAIT seconds, and then checks them."""

    def __init__(self, calls: Calls, background: Background) -> None:
        self.keys: list[_Held] = []
        self._is_sent = False
        self.task = background.task(self._check(calls, background), "check of held keys")

    @property
    def has_room(self) -> bool:
        return not self._is_sent and len(self.keys) < BATCH_MAX

    async def _check(self, calls: Calls, background: Background) -> Checked | None:
        await asyncio.sleep(_WAIT)
        self._is_sent = True
        keys = frozenset(self.keys)
        # As in `comparison`, the reads also keep an etcd member from answering with stale data.
        reads = [RangeRequest(key, keys_only=True) for key, _ in keys]
        request = transaction([created_at(*each) for each in keys], otherwise=reads)
        try:
            async with background.renewals:
                answer = await calls.read(TXN, request, TxnResponse, hedged=True)
        except CoordinationError:
            return None
        if answer.succeeded:
            return Checked(answer.header.revision, frozenset())
        found = [kv for each in answer.responses if each.response_range for kv in each.response_range.kvs]
        return Checked(answer.header.revision, keys - {(kv.key, kv.create_revision) for kv in found})


class KeyChecks:
    """The batches of one client."""

    def __init__(self, calls: Calls, background: Background) -> None:
        self._calls = calls
        self._background = background
        self._newest: LoopLocal[list[_Batch]] = LoopLocal(list)  # at most one

    async def next(self, key: bytes, create_revision: int) -> Checked | None:
        """Wait for the next check that includes this key. None means that the cluster gave no answer, or refused."""
        newest = self._newest.get()
        if not newest or not newest[0].has_room:
            newest[:] = [_Batch(self._calls, self._background)]
        batch = newest[0]
        batch.keys.append((key, create_revision))
        try:
            return await asyncio.shield(batch.task)
        finally:
            batch.keys.remove((key, create_revision))
            if not batch.keys:
                batch.task.cancel()
                if batch in newest:
                    newest.clear()
