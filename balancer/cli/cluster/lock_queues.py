"""Finds the locks and elections of a cluster, with their holders and waiters. It also works with an etcd.

A key belongs to a lock if its name ends with a slash and the id of its own lease, in hexadecimal.

Invariant: all reads are of one revision.
"""

import math
import re
from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from balancer.client.kv import Keys, get, get_prefix
from balancer.cluster.store.lock_values import limit_of
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import KeyValue

_KEYS_PER_PAGE = 5000  # without their values
_READS_PER_TRANSACTION = 100  # a transaction may have 128
_LIKE_A_PLACE = re.compile(rb".+/-?[0-9a-f]{1,16}", re.DOTALL)


class Queue(NamedTuple):
    """The keys below the name of a lock or an election, the oldest first. Any key there blocks later ones."""

    name: bytes
    holders: Sequence[KeyValue]
    waiters: Sequence[KeyValue]


def lock_name(kv: KeyValue) -> bytes:
    """Return the name of the lock that has written this key, or b"" for other keys."""
    name, _, lease = kv.key.rpartition(b"/")
    return name if kv.lease and lease == b"%x" % kv.lease else b""


async def find_queues(client: Keys, prefix: bytes) -> list[Queue]:
    """Return the queues whose names begin with `prefix`. O(keys with this prefix). Raises the errors of a read."""
    revision = (await client.get_prefix(prefix, limit=1, keys_only=True)).header.revision
    names: set[bytes] = set()
    async for keys in _pages(client, prefix, revision):
        reads = [get(key) for key in keys if _LIKE_A_PLACE.fullmatch(key)]
        async for found in _read_all(client, reads, revision):
            names.update(map(lock_name, found))
    ordered = sorted(name for name in names if name and name.startswith(prefix))
    contents = [found async for found in _read_all(client, [get_prefix(name + b"/") for name in ordered], revision)]
    return [_queue(name, found) for name, found in zip(ordered, contents, strict=True)]


def _queue(name: bytes, kvs: Sequence[KeyValue]) -> Queue:
    """It is a key's turn when the keys up to it are within all their limits."""
    ordered = sorted(kvs, key=lambda kv: kv.create_revision)
    lowest_limit = math.inf
    for place, kv in enumerate(ordered):
        lowest_limit = min(lowest_limit, limit_of(kv.value))
        if place >= lowest_limit:
            return Queue(name, ordered[:place], ordered[place:])
    return Queue(name, ordered, ())


async def _pages(client: Keys, prefix: bytes, revision: int) -> AsyncIterator[list[bytes]]:
    request = replace(get_prefix(prefix), limit=_KEYS_PER_PAGE, revision=revision, keys_only=True)
    while True:
        page = await client.range(request)
        yield [kv.key for kv in page.kvs]
        if not page.more:
            return
        request = replace(request, key=page.kvs[-1].key + b"\0")


async def _read_all(client: Keys, reads: Sequence[RangeRequest], revision: int) -> AsyncIterator[Sequence[KeyValue]]:
    """Yield the keys that each of `reads` finds."""
    for first in range(0, len(reads), _READS_PER_TRANSACTION):
        batch = [replace(each, revision=revision) for each in reads[first : first + _READS_PER_TRANSACTION]]
        answer = await client.txn([], then=batch)
        for response in answer.responses:
            yield response.response_range.kvs if response.response_range else ()
