"""Backends that register themselves as keys in the cluster.

This module reads and watches the keys below the prefix of each pool, and adds the backends to the pool. While the
cluster does not answer, the known backends stay in use. They are also saved in a file, for the next start of the
daemon. In an upgrade, only one daemon is connected to the cluster, and the others follow its file.
"""

import asyncio
from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path

from balancer.cluster.store.access_keys import UNVOUCHED
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import Event, EventType, RangeResponse
from balancer.config.model import Config, ResolvedBackend
from balancer.daemon.privileges.runtime_dir import REGISTERED_BACKENDS
from balancer.daemon.saved_state.cache_file import CacheFile
from balancer.daemon.sources.found_backends import FoundBackends, Listing
from balancer.daemon.sources.source import Source, SourceContext
from balancer.fleet.link import ClusterLink, ReadAgainError
from balancer.fleet.registered.prefix_guards import PrefixGuards
from balancer.fleet.registered.registrations import KEYS_MAX, Registrations, from_bytes, to_bytes
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

REPORT_EVERY = 1.0  # seconds between two reports about invalid keys
FIRST_READ = 3.0  # seconds for which a reload waits for the keys of a new prefix
AFTER_RESTORE = 15.0  # seconds for which the known registrations stay; longer than their usual leases
FOLLOW_EVERY = 0.1  # seconds between two reads of the file that another daemon writes


class Discovery(Source):
    """The registered backends of all pools, saved in `folder` for the next start."""

    def __init__(self, link: ClusterLink, found: FoundBackends, folder: Path) -> None:
        self._link = link
        self._file = CacheFile(
            folder / REGISTERED_BACKENDS, events.REGISTRATIONS_UNREADABLE, events.REGISTRATIONS_NOT_SAVED
        )
        self._found = found
        self._guards = PrefixGuards(link)
        self._prefixes: dict[str, str] = {}  # by pool
        # The registrations of each pool. If a prefix changes, the old registrations stay until the new keys are read.
        self._known: dict[str, Registrations] = {}
        self._read_ahead: dict[str, Registrations] = {}  # by the last `prepare`, for the pools with a new prefix
        self._followed: dict[tuple[str, str], asyncio.Task[None]] = {}  # the running tasks, by pool and prefix
        self._saved = b""
        self._saving: asyncio.TimerHandle | None = None
        self._has_started = False
        self._context: SourceContext | None = None
        self._changed: set[str] = set()  # the pools whose registrations `found` does not have yet
        self._news, self._pools_changed = asyncio.Event(), asyncio.Event()
        self._known = self._load()
        self._changed.update(self._known)
        self._publish()
        found.on_applied(self._save)

    async def prepare(self, file: Config) -> dict[str, Listing]:
        """Read the keys of the pools to which `file` gives a new prefix. A start does not wait for the cluster."""
        new = dict(_prefixes(file).items() - self._prefixes.items())
        if not self._has_started:
            unknown = Listing(problem="only a reload can read a new prefix in advance; reload before the upgrade")
            return {pool: unknown for pool, prefix in new.items() if not self._knows(pool, prefix)}
        if new:
            self._link.allow_reading([*self._prefixes.values(), *new.values()])
        self._read_ahead = {}
        listings = await asyncio.gather(*(self._listing(pool, prefix) for pool, prefix in new.items()))
        return dict(zip(new, listings, strict=True))

    def _knows(self, pool: str, prefix: str) -> bool:
        return pool in self._known and self._known[pool].prefix == prefix

    async def _listing(self, pool: str, prefix: str) -> Listing:
        try:
            async with asyncio.timeout(FIRST_READ):
                answer = await self._link.client.get_prefix(prefix)
        except TimeoutError:
            return Listing(problem=f"the cluster has not answered within {FIRST_READ:g} s")
        except CoordinationError as error:
            return Listing(problem=f"the keys below {prefix} cannot be read: {error}")
        known = self._read_ahead[pool] = Registrations(prefix)
        known.replace(answer.kvs)
        how = " with a credential" if any(kv.value == UNVOUCHED for kv in answer.kvs) else ""
        return Listing(known.backends, "" if known.backends else f"no backend is registered{how} below {prefix}")

    def configure(self, config: Config, backends: Sequence[ResolvedBackend]) -> None:
        self._has_started = True
        prefixes = _prefixes(config)
        self._guards.want(prefixes.values())
        if prefixes != self._prefixes or prefixes.keys() != self._known.keys():
            self._prefixes = prefixes
            self._link.allow_reading(prefixes.values())
            ahead = {pool: each for pool, each in self._read_ahead.items() if each.prefix == prefixes.get(pool)}
            known, self._read_ahead = self._known | ahead, {}
            self._known = {pool: known[pool] if pool in known else Registrations(prefixes[pool]) for pool in prefixes}
            self._save(ahead)  # an upgrade may follow at once
            for gone in self._followed.keys() - prefixes.items():
                self._followed.pop(gone).cancel()
            self._pools_changed.set()

    async def run(self, context: SourceContext) -> None:
        """Follow the cluster while this daemon is in charge, and otherwise the file."""
        self._context = context
        while True:
            if context.owns_files:
                async with asyncio.TaskGroup() as tasks:
                    watching = tasks.create_task(self._watch())
                    await context.retired.wait()
                    watching.cancel()
            else:
                self._use_saved()
            await asyncio.sleep(FOLLOW_EVERY)

    async def _watch(self) -> None:
        self._use_saved()  # the predecessor's last changes
        self._followed.clear()  # the tasks of an interrupted run have ended
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._report_problems())
            tasks.create_task(self._guards.run())
            while True:
                for pool, prefix in self._prefixes.items() - self._followed.keys():
                    self._followed[pool, prefix] = tasks.create_task(self._follow(pool, prefix))
                await self._pools_changed.wait()
                self._pools_changed.clear()

    async def _follow(self, pool: str, prefix: str) -> None:
        await self._guards.until_guarded(prefix)
        read, apply = partial(self._read, pool, prefix), partial(self._apply, pool)
        await self._link.keep_following(f"backends of pool {pool}", prefix, read=read, apply=apply)

    # ---- news from the cluster

    def _read(self, pool: str, prefix: str, answer: RangeResponse) -> None:
        """Replace all registrations of `pool`. `answer` has all keys below its prefix."""
        known = self._known[pool]
        if known.prefix != prefix:
            known = self._known[pool] = Registrations(prefix)
        known.replace(answer.kvs, answer.header.revision)
        if known.is_postponing:
            asyncio.get_running_loop().call_later(AFTER_RESTORE, self._end_postponement, pool, known)
        self._save_soon(pool)
        self._stir(pool)

    def _end_postponement(self, pool: str, known: Registrations) -> None:
        known.end_postponement()
        self._stir(pool)

    def _apply(self, pool: str, event: Event) -> None:
        """Update the registrations of `pool` after one key has changed."""
        known = self._known[pool]
        changed = known.delete(event.kv.key) if event.type is EventType.DELETE else known.put(event.kv)
        if changed or known.has_problems:
            self._stir(pool)
        if known.more and len(known) < KEYS_MAX:
            raise ReadAgainError

    def _stir(self, pool: str) -> None:
        if not self._changed:  # one message of the cluster can have thousands of events, and each list costs O(keys)
            asyncio.get_running_loop().call_soon(self._publish)
        self._changed.add(pool)

    def _publish(self) -> None:
        pools, self._changed = self._changed, set()
        for pool in pools:
            if (known := self._known.get(pool)) is not None:
                self._found.replace(pool, known.backends, left_out=known.left_out, wrong=known.wrong)
                if known.has_problems:
                    self._news.set()

    async def _report_problems(self) -> None:
        while True:
            await self._news.wait()
            self._news.clear()
            for pool, known in self._known.items():
                problems, further = known.take_problems()
                for key, problem in problems:
                    log.warning(events.REGISTRATION_REFUSED, pool=pool, key=key, problem=problem)
                if further:
                    log.warning(events.REGISTRATION_REFUSED, pool=pool, key="", problem=f"and {further:,} more keys")
            await asyncio.sleep(REPORT_EVERY)

    # ---- data for the next start

    def _use_saved(self) -> None:
        for pool, known in self._load().items():
            if known.prefix == self._prefixes.get(pool):
                self._known[pool] = known
                self._stir(pool)

    def _save_soon(self, pool: str) -> None:
        """A reload has applied the first keys of a new prefix already, so no change will save them."""
        if self._saving is not None:
            self._saving.cancel()
        self._saving = asyncio.get_running_loop().call_later(FOLLOW_EVERY, self._save, [pool])

    def _save(self, pools: Collection[str]) -> None:
        owns_file = self._context is not None and self._context.owns_files
        if not owns_file or not any(pool in self._known for pool in pools):
            return
        data = to_bytes(self._known)
        if data != self._saved:
            self._file.save(data if any(known.backends for known in self._known.values()) else None)
        self._saved = data

    def _load(self) -> dict[str, Registrations]:
        """Return the saved registrations, or nothing if the file has not changed."""

        def parse(data: bytes) -> dict[str, Registrations]:
            before, self._saved = self._saved, data
            return {} if before and before == data else from_bytes(data)

        return self._file.load(parse) or {}


def _prefixes(config: Config) -> dict[str, str]:
    sources = ((pool.name, pool.backends_from) for pool in config.pools)
    return {name: source.prefix for name, source in sources if source is not None and source.prefix}
