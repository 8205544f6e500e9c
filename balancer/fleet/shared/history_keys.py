"""The history of cluster-wide decisions.

Invariant: the entry of a decision is written in its transaction, so both have the same revision.
"""

import asyncio
import secrets
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from balancer.admin.authors import Author
from balancer.admin.decisions import ENTRIES_MAX, Entry
from balancer.client.errors import RefusedError
from balancer.client.kv import delete
from balancer.clock import wall
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.responses import KeyValue
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_space import AT_ONCE, KeySpace
from balancer.fleet.keys import HISTORY, Put
from balancer.fleet.saved.history import History
from balancer.fleet.values import Recorded

_TIDY_AFTER: Final = 1.0  # seconds; further entries may follow
_SHARE_AGAIN_AFTER: Final = 2.0  # seconds


def history_put(author: Author, what: str) -> Put:
    """If the store refuses only this entry, `KeySpace.write` stores the rest without it."""
    return HISTORY.put(secrets.token_hex(8), Recorded(entry=Entry.of(author, what, wall())))


class ClusterHistory:
    """Follows the entries of the cluster, tells `local` the newest revision, and deletes the oldest entries."""

    def __init__(self, keys: KeySpace, local: History) -> None:
        self._keys = keys
        self._link = keys.link
        self._local = local
        self._mirror = keys.mirror(HISTORY, "history", lambda kv: kv, self._follow)
        self._known = self._mirror.values.values()
        self._changed = asyncio.Event()

    async def entries(self) -> tuple[list[Entry], str]:
        """Return the entries, and why they may be out of date, or ""."""
        client = self._link.client
        try:
            stored = (await self._link.read_promptly(client.get_prefix(HISTORY.prefix))).kvs
            for name in self._local.unshared.keys() & map(HISTORY.name_of, stored):  # or it would be listed twice
                self._local.end_sharing(name, is_stored=True)
            return _entries_in(stored), ""
        except CoordinationError as error:
            reason = str(error)
        if not self._known:  # after a restart, only the member has them
            with suppress(CoordinationError):
                answer = await self._link.read_promptly(client.get_prefix(HISTORY.prefix, serializable=True))
                return _entries_in(answer.kvs), reason
        return _entries_in(self._known), reason

    def _follow(self, _names: object) -> None:
        self._local.follow(max((kv.mod_revision for kv in self._known), default=0))
        self._changed.set()

    async def run(self) -> None:
        """Each balancer deletes, because a second deletion does no harm."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._mirror.run())
            tasks.create_task(self._share_all())
            while True:
                await self._changed.wait()
                await asyncio.sleep(_TIDY_AFTER)
                self._changed.clear()
                self._local.save()
                if oldest := sorted(self._known, key=lambda kv: kv.mod_revision)[:-ENTRIES_MAX][:AT_ONCE]:
                    with suppress(CoordinationError):  # the next entry brings another attempt
                        await self._link.client.txn([], then=[delete(kv.key) for kv in oldest])

    async def _share_all(self) -> None:
        local = self._local
        while True:
            while not local.unshared:
                local.changed.clear()
                await local.changed.wait()
            name, entry = next(iter(local.unshared.items()))
            try:
                await self._keys.write(HISTORY.put(name, Recorded(entry=entry)), unchanged={HISTORY.at(name): None})
            except CoordinationError as error:
                if isinstance(error, RefusedError) and error.code is Code.PERMISSION_DENIED:
                    local.end_sharing(name, is_stored=False)
                await asyncio.sleep(_SHARE_AGAIN_AFTER)
            else:
                local.end_sharing(name, is_stored=True)


def _entries_in(keys: Iterable[KeyValue]) -> list[Entry]:
    entries = []
    for stored in keys:
        try:
            entry = HISTORY.decode(stored).entry
        except UnreadableJsonError as error:
            entry = Entry(time=0, what=f"{stored.key.decode(errors='replace')} cannot be read: {error}")
        entries.append(replace(entry, revision=stored.mod_revision, everywhere=True))
    return entries
