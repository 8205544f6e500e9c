"""The history of cluster-wide decisions.

    /balancer/history/ID  {"version": 1, "entry": {"time": 1.8e9, "by": "alice@n1", "what": "drain web a", ...}}

Invariant: an entry is written in the transaction of its decision, so both have the same revision.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from balancer.admin.authors import Author
from balancer.admin.decisions import ENTRIES_MAX, Entry
from balancer.client.errors import RefusedError
from balancer.client.kv import Operation, delete, put
from balancer.clock import wall
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.responses import Event, EventType, KeyValue, RangeResponse
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.saved.history import History

PREFIX: Final = "/balancer/history/"
VERSION: Final = 1
_DELETED_AT_ONCE: Final = 100  # an etcd allows 128 operations in a transaction
# All times are in seconds.
_TIDY_AFTER: Final = 1.0  # further entries may follow
_ASK_AGAIN_AFTER: Final = 60.0  # if the role in an etcd does not allow these keys


class _Stored(msgspec.Struct, frozen=True):
    version: int
    entry: Entry


def history_put(author: Author, what: str) -> Operation:
    """Return the operation that adds an entry. `with_history` also handles a store that refuses it."""
    return put(PREFIX + secrets.token_hex(8), msgspec.json.encode(_Stored(VERSION, Entry.of(author, what, wall()))))


async def with_history[T](author: Author, what: str, write: Callable[[Sequence[Operation]], Awaitable[T]]) -> T:
    """Call `write(also)`, which stores a decision and applies `also` in the same transaction.

    A narrow role or a full store may refuse only the entry. The decision is then stored without it.
    """
    try:
        return await write([history_put(author, what)])
    except RefusedError as error:
        if error.doubtful or error.code not in (Code.PERMISSION_DENIED, Code.RESOURCE_EXHAUSTED):
            raise
    return await write([])


class ClusterHistory:
    """Follows the entries of the cluster, tells `local` the newest revision, and deletes the oldest entries."""

    def __init__(self, link: ClusterLink, local: History) -> None:
        self._link = link
        self._local = local
        self._known: dict[bytes, KeyValue] = {}  # the oldest comes first
        self._changed = asyncio.Event()

    async def entries(self) -> tuple[list[Entry], str]:
        """Return the entries, and why they may be out of date, or ""."""
        client = self._link.client
        try:
            return _entries_in((await self._link.read_promptly(client.get_prefix(PREFIX))).kvs), ""
        except CoordinationError as error:
            reason = str(error)
        if not self._known:  # after a restart, only the member has them
            with suppress(CoordinationError):
                answer = await self._link.read_promptly(client.get_prefix(PREFIX, serializable=True))
                return _entries_in(answer.kvs), reason
        return _entries_in(self._known.values()), reason

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep("history", self._follow))
            tasks.create_task(self._tidy())

    async def _follow(self, reached: Reached) -> None:
        try:
            await self._link.follow(PREFIX, read=self._read, apply=self._apply, reached=reached)
        except RefusedError as error:
            if error.code is not Code.PERMISSION_DENIED:
                raise
            reached()  # `balancer history` shows the refusal
            await asyncio.sleep(_ASK_AGAIN_AFTER)

    def _read(self, answer: RangeResponse) -> None:
        ordered = sorted(answer.kvs, key=lambda stored: stored.mod_revision)
        self._known = {stored.key: stored for stored in ordered}
        self._local.follow(ordered[-1].mod_revision if ordered else 0)
        self._changed.set()

    def _apply(self, event: Event) -> None:
        self._known.pop(event.kv.key, None)
        if event.type is not EventType.DELETE:
            self._known[event.kv.key] = event.kv
            self._local.follow(event.kv.mod_revision)
        self._changed.set()

    async def _tidy(self) -> None:
        """Each balancer does this, because a second deletion does no harm."""
        while True:
            await self._changed.wait()
            await asyncio.sleep(_TIDY_AFTER)
            self._changed.clear()
            self._local.save()
            if oldest := [*self._known][:-ENTRIES_MAX][:_DELETED_AT_ONCE]:
                with suppress(CoordinationError):  # the next entry brings another attempt
                    await self._link.client.txn([], then=map(delete, oldest))


def _entries_in(keys: Iterable[KeyValue]) -> list[Entry]:
    entries = []
    for stored in keys:
        try:
            entry = decode(stored.value, _Stored, VERSION).entry
        except UnreadableJsonError as error:
            entry = Entry(time=0, what=f"{stored.key.decode(errors='replace')} cannot be read: {error}")
        entries.append(msgspec.structs.replace(entry, revision=stored.mod_revision, everywhere=True))
    return entries
