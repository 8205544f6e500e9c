"""Tells all members which prefixes this balancer's pools name in `backends_from`, so that they ask for a credential.

`cluster.store.access_keys` has the key, and `cluster.store.registration_rules` the rules.

Invariant: a pool follows a prefix only after its guard is in the cluster. The guard outlives the balancer's process.
"""

import asyncio
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from balancer.cluster.member.bootstrap import origin_in
from balancer.cluster.store.access_keys import (
    SETTLING,
    Guard,
    Registry,
    guards_in,
    guards_over,
    registry_in,
)
from balancer.fleet.keys import REGISTRIES
from balancer.fleet.link import ClusterLink, Reached
from balancer.transport.scheduling.races import until_one_ends

SETTLE: Final = 0.2
"""Seconds for writes that a member had accepted before it saw a new guard. They count as older than the guard."""


class PrefixGuards:
    """Create it before the member's first start. With an etcd, it does nothing."""

    def __init__(self, link: ClusterLink) -> None:
        self._link = link
        self._key = REGISTRIES.at(link.name)
        origin = None if link.member_settings is None else origin_in(link.member_settings.data_dir)
        self._has_earlier_data = origin is not None and (origin.begun or origin.backup is not None)
        self._wanted: frozenset[str] | None = None
        self._guarded: frozenset[str] = frozenset()
        self._changed = asyncio.Event()
        self._stored = asyncio.Condition()

    def want(self, prefixes: Iterable[str]) -> None:
        wanted = frozenset(prefixes)
        if wanted != self._wanted:
            self._wanted = wanted
            self._guarded &= wanted
            self._changed.set()

    async def until_guarded(self, prefix: str) -> None:
        if self._link.embedded:
            async with self._stored:
                await self._stored.wait_for(lambda: prefix in self._guarded)

    async def run(self) -> None:
        if self._link.embedded:
            await self._link.keep("prefixes of registered backends", self._keep)

    async def _keep(self, reached: Reached) -> None:
        while True:
            self._changed.clear()
            if (wanted := self._wanted) is not None:
                await self._store(wanted)
                reached()
                async with self._stored:
                    self._guarded = wanted & (self._wanted or frozenset())
                    self._stored.notify_all()
            await self._until_outdated()

    async def _until_outdated(self) -> None:
        """Wait for other prefixes, or until somebody has deleted or changed the key."""
        if self._wanted:
            await until_one_ends(self._changed.wait(), self._link.until_changed(self._key.encode()))
        else:
            await self._changed.wait()

    async def _store(self, wanted: frozenset[str]) -> None:
        client = self._link.client
        answer = await client.get_prefix(REGISTRIES.prefix)
        stored = answer.kvs
        own = [kv for kv in stored if kv.key == self._key.encode()]
        prefixes = {prefix.encode("utf-8", "surrogatepass") for prefix in wanted}
        before = guards_in(own)
        if own and before.keys() == prefixes and all(guard.since < SETTLING for guard in before.values()):
            return
        # A balancer that has data but no key comes from the release before, which gave no vouchers.
        is_upgraded = self._has_earlier_data and not own
        registry = registry_in(own[0]) if own else Registry(upgraded_at=answer.header.revision if is_upgraded else 0)
        new = Guard(b"", adopts=is_upgraded)
        existing = guards_in(stored)
        oldest = {prefix: min(guards_over(existing, prefix), key=_since, default=new) for prefix in sorted(prefixes)}
        guards = [replace(guard, prefix=prefix) for prefix, guard in oldest.items()]
        await client.put(self._key, REGISTRIES.encode(replace(registry, guards=guards)))
        self._has_earlier_data = False  # a key that is missing from now on was deleted
        if any(guard.since == SETTLING for guard in guards):
            await asyncio.sleep(SETTLE)
            revision = (await client.get_prefix(REGISTRIES.prefix, keys_only=True)).header.revision
            guards = [replace(guard, since=min(guard.since, revision)) for guard in guards]
            await client.put(self._key, REGISTRIES.encode(replace(registry, guards=guards)))


def _since(guard: Guard) -> int:
    return guard.since
