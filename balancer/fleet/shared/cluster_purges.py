"""Purges of the cache in the whole cluster. One key lists the latest purges, and each balancer confirms the revision of
the list that it has carried out.

Invariant: a balancer that was cut off carries out the purges that it has missed. If the list does not reach back far
enough, the balancer purges everything.
"""

import asyncio
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from functools import partial
from typing import Final

import msgspec

from balancer.admin.cache import Purge, Purged
from balancer.clock import wall
from balancer.cluster.store.responses import KeyValue
from balancer.fleet.host import Host
from balancer.fleet.key_space import KeySpace, Stored, changing
from balancer.fleet.keys import PURGED, PURGES, Put
from balancer.fleet.values import ListedPurge, Purges, Revision

LIST_MAX: Final = 16 * 1024
"""The list keeps older purges until it has this many bytes (about 100 purges). Each purge writes the whole list."""
CONFIRM_WITHIN: Final = 5.0  # seconds; longer than an election, and longer than the lease of a dead balancer
_EVERYTHING: Final = ListedPurge(url="", prefix=True, id="")


class ClusterPurges:
    """Writes our purges to the cluster, and carries out the purges of all balancers."""

    def __init__(self, keys: KeySpace, host: Host) -> None:
        self._keys = keys
        self._host = host
        self._known = keys.mirror(PURGES, "purges", _with_revision, lambda _: self._changed.set())
        self._carried_out = 0  # this balancer has carried out the purges of the list up to this revision
        self._changed, self._to_confirm = asyncio.Event(), asyncio.Event()
        self._writing = asyncio.Lock()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._known.run())
            tasks.create_task(self._carry_out())
            await self._to_confirm.wait()  # most clusters never have a purge
            await self._keys.keep_publishing("confirmations of purges", PURGED, self._confirmations)

    async def _carry_out(self) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            listed, revision = self._known.values.get("", (Purges(), 0))
            newest = listed.purges[-1].id if listed.purges else ""
            if await self._host.purge(partial(self._missed, listed), newest) and newest:
                self._carried_out = revision
                self._to_confirm.set()

    def _missed(self, listed: Purges, last: str | None) -> Sequence[ListedPurge]:
        """After a start, `last` is None. Then all count, because the cache has little that they could remove."""
        ids = [each.id for each in listed.purges]
        missed = listed.purges[ids.index(last) + 1 :] if last is not None and last in ids else listed.purges
        if missed and missed == listed.purges and not listed.complete:
            return [msgspec.structs.replace(_EVERYTHING, by=missed[-1].by)]
        return missed

    async def _confirmations(self) -> AsyncGenerator[Revision]:
        while True:
            self._to_confirm.clear()
            await self._keys.nodes.until_leased()
            yield Revision(self._carried_out)
            await self._to_confirm.wait()

    async def purge(self, purge: Purge, locally: Callable[[Purge, str], Awaitable[int]]) -> Purged:
        """Purge at all balancers, and wait up to CONFIRM_WITHIN seconds until all running ones have confirmed it.

        Raises OutOfReachError, RefusedChangeError or UncertainChangeError. Even then, the local cache has been purged.
        """
        name, path = self._keys.name, PURGES.at()
        entries = await locally(purge, name)
        own = ListedPurge(url=purge.url, prefix=purge.prefix, id=secrets.token_hex(8), by=name, at=wall())

        def append(found: Stored) -> list[Put]:
            before = PURGES.value_in(found[path]) or Purges(complete=found[path] is None)
            return [] if own in before.purges else [PURGES.put("", _with(before, own))]

        unreached = (
            "this balancer has purged, but the cluster does not answer ({}). Repeat the command later, or run it "
            "without --cluster at each balancer"
        )
        refused = "only this balancer has purged, because the cluster refused: {}"
        async with changing(uncertain=unreached, refused=refused, unreached=unreached) as doubts, self._writing:
            listed = (await self._keys.update([path], append, doubts)).stored[path]
        assert listed is not None, "it has our purge"
        # Take the names now, because a balancer that leaves the cluster during the wait may still serve.
        running = {name, *self._keys.nodes.live}
        late = await self._keys.unconfirmed(
            PURGED, running, lambda each: each.revision >= listed.mod_revision, CONFIRM_WITHIN
        )
        late.discard(name)
        return Purged(entries=entries, confirmed=sorted(running - late), unconfirmed=sorted(late))


def _with_revision(stored: KeyValue) -> tuple[Purges, int]:
    return PURGES.decode(stored), stored.mod_revision


def _with(before: Purges, own: ListedPurge) -> Purges:
    """Return the list with `own` at its end."""
    kept, size = [own], 0
    for purge in reversed(before.purges):
        size += len(msgspec.json.encode(purge))
        if size > LIST_MAX:
            break
        kept.insert(0, purge)
    return Purges(tuple(kept), before.complete and len(kept) > len(before.purges))
