"""Purges of the cache in the whole cluster. One key lists the latest purges, and each balancer confirms the revision of
the list that it has carried out.

    /balancer/cache/purges       {"version": 1, "complete": true, "purges": [{"id": "...", "url": "...", ...}]}
    /balancer/cache/purged/NAME  {"version": 1, "revision": 17}

Invariant: a balancer that was cut off carries out the purges that it has missed. If the list does not reach back far
enough, the balancer purges everything.
"""

import asyncio
import secrets
from contextlib import suppress
from typing import Final

import msgspec

from balancer.admin.cache import Purge, Purged
from balancer.admin.changes import OutOfReachError, RefusedChangeError, UncertainChangeError
from balancer.client.errors import OutcomeUnknownError, RefusedError
from balancer.client.kv import modified_at, put
from balancer.clock import wall
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import Event, RangeResponse
from balancer.daemon.cache.shared_cache import SharedCache
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.presence.nodes import Nodes
from balancer.fleet.shared.cluster_decisions import ANSWER_WITHIN, BEFORE_ANOTHER_LOOK

KEY: Final = "/balancer/cache/purges"
CONFIRMED: Final = "/balancer/cache/purged/"
VERSION: Final = 1
LIST_MAX: Final = 16 * 1024
"""The list keeps older purges until it has this many bytes (about 100 purges). Each purge writes the whole list."""
CONFIRM_WITHIN: Final = 5.0  # seconds; longer than an election, and longer than the lease of a dead balancer
_LOOK_EVERY: Final = 0.05
_EVERYTHING: Final = Purge(url="", prefix=True)


class _Listed(Purge, frozen=True, kw_only=True):
    """One purge in the list. `by` is the balancer that received the command, and `at` is the time as a Unix time."""

    id: str
    by: str = ""
    at: float = 0.0


class _List(msgspec.Struct, frozen=True):
    """The latest purges, the oldest first. `complete` means that there were no earlier purges."""

    purges: tuple[_Listed, ...] = ()
    complete: bool = True
    version: int = VERSION


class _Confirmation(msgspec.Struct, frozen=True):
    revision: int
    version: int = VERSION


class ClusterPurges:
    """Writes our purges to the cluster, and carries out the purges of all balancers. Call `connect` before `run`."""

    def __init__(self, link: ClusterLink, nodes: Nodes) -> None:
        self._link = link
        self._nodes = nodes
        self._cache = SharedCache(list)
        self._started = wall()
        self._known = KeyMirror(KEY, "purges", str, _list_of)
        self._revision = 0  # the revision of the list in `_known`, or 0 if there is no list
        self._carried_out = 0  # this balancer has carried out the purges of the list up to this revision
        self._changed, self._to_confirm = asyncio.Event(), asyncio.Event()
        self._writing = asyncio.Lock()

    def connect(self, cache: SharedCache) -> None:
        self._cache = cache

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep_following("purges", KEY, read=self._read, apply=self._apply))
            tasks.create_task(self._carry_out())
            await self._to_confirm.wait()  # most clusters never have a purge
            tasks.create_task(self._link.keep("confirmations of purges", self._confirm))

    # ---- the purges of all balancers

    def _read(self, answer: RangeResponse) -> None:
        self._known.read(answer)
        self._revision = max((kv.mod_revision for kv in answer.kvs), default=0)
        self._changed.set()

    def _apply(self, event: Event) -> None:
        self._known.apply(event)
        self._revision = event.kv.mod_revision
        self._changed.set()

    async def _carry_out(self) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            listed, revision = self._known.values.get("", _List()), self._revision
            missed = self._missed(listed)
            if missed and len(missed) == len(listed.purges) and not listed.complete:
                await self._cache.purge(_EVERYTHING, missed[-1].by)
            else:
                for purge in missed:
                    await self._cache.purge(purge, purge.by)
            self._cache.last_purge = listed.purges[-1].id if listed.purges else ""
            # If there is a successor, it carries out the purges and confirms them.
            if listed.purges and not self._cache.has_successor:
                self._carried_out = revision
                self._to_confirm.set()

    def _missed(self, listed: _List) -> tuple[_Listed, ...]:
        last, ids = self._cache.last_purge, [each.id for each in listed.purges]
        if last is None:  # the cache was empty at the start
            return tuple(each for each in listed.purges if each.at >= self._started)
        return listed.purges[ids.index(last) + 1 :] if last in ids else listed.purges

    async def _confirm(self, reached: Reached) -> None:
        while True:
            self._to_confirm.clear()
            while (lease := self._nodes.lease) is None:
                await asyncio.sleep(_LOOK_EVERY)
            value = msgspec.json.encode(_Confirmation(self._carried_out))
            await self._link.client.put(f"{CONFIRMED}{self._link.name}", value, lease=lease)
            reached()
            await self._to_confirm.wait()

    # ---- a purge of our operator

    async def purge(self, purge: Purge) -> Purged:
        """Purge at all balancers. Wait up to CONFIRM_WITHIN seconds until all running balancers have confirmed the
        purge.

        Raises OutOfReachError, RefusedChangeError or UncertainChangeError. Even then, the local cache has been purged.
        """
        entries = await self._cache.purge(purge, self._link.name)
        own = _Listed(url=purge.url, prefix=purge.prefix, id=secrets.token_hex(8), by=self._link.name, at=wall())
        sent: list[int] = []
        try:
            async with asyncio.timeout(ANSWER_WITHIN), self._writing:
                revision = await self._write(own, sent)
        except (TimeoutError, CoordinationError) as error:
            why = str(error) or f"no answer within {ANSWER_WITHIN:g} s"
            if isinstance(error, RefusedError) and not error.doubtful:
                raise RefusedChangeError(f"only this balancer has purged, because the cluster refused: {why}") from None
            kind = UncertainChangeError if sent else OutOfReachError
            raise kind(
                f"this balancer has purged, but the cluster does not answer ({why}). Repeat the command later, or run "
                "it without --cluster at each balancer"
            ) from None
        confirmed: set[str] = set()
        # Take the names now, because a balancer that leaves the cluster during the wait may still serve.
        running = {self._link.name, *self._nodes.live}
        with suppress(TimeoutError):
            async with asyncio.timeout(CONFIRM_WITHIN):
                while not confirmed >= running:
                    await asyncio.sleep(_LOOK_EVERY)
                    with suppress(CoordinationError):  # if the read fails, the balancers count as unconfirmed
                        confirmed |= await self._confirmed(revision)
        confirmed.add(self._link.name)
        return Purged(entries=entries, confirmed=sorted(confirmed), unconfirmed=sorted(running - confirmed))

    async def _write(self, own: _Listed, sent: list[int]) -> int:
        """Append `own` to the list of purges, and return a revision at which the list contains `own`.

        Each attempt to write appends an item to `sent`.
        """
        while True:
            found = await self._link.client.get(KEY)
            revision = 0 if found is None else found.mod_revision
            try:
                before = _List() if found is None else _list_of("", found.value)
            except UnreadableJsonError:
                before = _List(complete=False)
            if own in before.purges:  # an earlier write with an unknown outcome has succeeded
                return revision
            sent.append(revision)
            try:
                done = await self._link.client.txn([modified_at(KEY, revision)], then=[put(KEY, _with(before, own))])
            except OutcomeUnknownError:
                await asyncio.sleep(BEFORE_ANOTHER_LOOK)
                continue
            if done.succeeded:
                return done.header.revision

    async def _confirmed(self, revision: int) -> set[str]:
        names = set()
        for kv in (await self._link.client.get_prefix(CONFIRMED)).kvs:
            with suppress(UnreadableJsonError):  # an invalid value comes from another program, and confirms nothing
                if decode(kv.value, _Confirmation, VERSION).revision >= revision:
                    names.add(kv.key.decode("utf-8", "replace").removeprefix(CONFIRMED))
        return names


def _list_of(name: str, value: bytes) -> _List:
    if name:
        raise UnreadableJsonError(f"only {KEY} itself has purges")
    listed = decode(value, _List, VERSION)
    try:
        for purge in listed.purges:
            purge.test()
    except ValueError as error:
        raise UnreadableJsonError(str(error)) from None
    return listed


def _with(before: _List, own: _Listed) -> bytes:
    """Return the value of the list with `own` at its end."""
    kept, size = [own], 0
    for purge in reversed(before.purges):
        size += len(msgspec.json.encode(purge))
        if size > LIST_MAX:
            break
        kept.insert(0, purge)
    return msgspec.json.encode(_List(tuple(kept), before.complete and len(kept) > len(before.purges)))
