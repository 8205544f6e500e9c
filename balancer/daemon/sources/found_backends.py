"""The backends that the source of a pool (`backends_from`) has found, on their way into the configuration.

A source only says which backends a pool has now. This module applies the lists that arrive together in one change,
repeats a refused change, and reports the backends that cannot be used.

Invariant: a list stays in use until its source replaces it, or until `backends_from` of its pool changes.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import NamedTuple

import msgspec

from balancer.admin.changes import ReloadResult
from balancer.backoff import Backoff
from balancer.config.model import Backend, BackendsFrom, Config, Pool, ResolvedBackend
from balancer.config.model.pools import REGISTERED_MAX
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.containment import contained

log = get_logger()

# After a change, the supervisor waits REST times as long as the change took, but at most REST_MAX seconds. So it
# spends only about a third of its time on changes, even if backends come and go all the time. A change that took
# longer has mostly waited, so the bound is low.
REST = 2.0
REST_MAX = 0.25
# A refused change is tried again after a pause. These are the first and the longest pause in seconds. If a worker has
# died, it is replaced during the pause.
AGAIN_FIRST, AGAIN_MAX = 0.2, 5.0
# If backends had no address or no slot in the shared memory, the supervisor tries again after this many seconds.
LACKING_AGAIN = 10.0
NAMES_MAX = 20

type UpdatePools = Callable[[Collection[str]], Awaitable[ReloadResult]]
"""Makes the workers use the present backends of the pools with these names."""


class Listing(NamedTuple):
    """What the new source of a pool has now. `problem` is why backends are missing."""

    backends: tuple[Backend, ...] = ()
    problem: str = ""


class _Found(NamedTuple):
    backends: tuple[Backend, ...] = ()
    left_out: int = 0
    wrong: int = 0


class FoundBackends:
    def __init__(self, counted: Aggregate) -> None:
        self._counted = counted
        self._found: dict[str, _Found] = {}
        self._proposed: dict[tuple[str, BackendsFrom | None], _Found] = {}  # by pool and new source
        # The pools in use that have a source, each with the names of its backends that have an address.
        self._in_use: dict[str, tuple[Pool, set[str]]] = {}
        self._changed: set[str] = set()
        self._unreported: set[str] = set()
        self._lacking: set[str] = set()
        self._retry: asyncio.TimerHandle | None = None
        self._wake = asyncio.Event()
        self._on_applied: list[Callable[[Collection[str]], None]] = []
        # What the log has already reported: pools that leave backends out, and names that the file has too.
        self._full: set[str] = set()
        self._clashes: dict[str, set[str]] = {}

    # ---- for sources

    def replace(self, pool: str, backends: Sequence[Backend], *, left_out: int = 0, wrong: int = 0) -> None:
        """Give `pool` these backends soon. Lists from before the first generation become part of it. O(backends).

        The first REGISTERED_MAX backends are used, and the first of several with one name. For the metrics, `left_out`
        and `wrong` count what the source has dropped as surplus or as invalid.
        """
        by_name: dict[str, Backend] = {}
        for backend in backends:
            by_name.setdefault(backend.name, backend)
        kept = tuple(by_name.values())[:REGISTERED_MAX]
        if kept != self._found.get(pool, _Found()).backends:
            self._changed.add(pool)
        self._found[pool] = _Found(kept, left_out + len(by_name) - len(kept), wrong)
        self._unreported.add(pool)
        self._wake.set()

    def on_applied(self, callback: Callable[[Collection[str]], None]) -> None:
        """Add a callback, which gets the pools whose new lists have come into use. It can save them."""
        self._on_applied.append(callback)

    # ---- changes of the configuration

    def propose(self, file: Config, listings: Mapping[str, Listing]) -> None:
        """Set the first backends of the new sources in `file`. Nothing changes until `file` comes into use."""
        self._proposed = {
            (pool.name, pool.backends_from): _Found(listings[pool.name].backends[:REGISTERED_MAX])
            for pool in file.pools
            if pool.name in listings
        }

    def extend(self, file: Config) -> Config:
        """Return `file` with the found backends appended to its pools, except those whose names `file` has."""
        if not self._found and not self._proposed:
            return file
        return msgspec.structs.replace(file, pools=tuple(self._extended(pool) for pool in file.pools))

    def _extended(self, pool: Pool) -> Pool:
        found = self._proposed.get((pool.name, pool.backends_from)) or self._found.get(pool.name)
        if pool.backends_from is None or found is None or not found.backends:
            return pool
        names = {backend.name for backend in pool.backends}
        further = tuple(backend for backend in found.backends if backend.name not in names)
        return msgspec.structs.replace(pool, backends=pool.backends + further)

    def configure(self, config: Config, backends: Sequence[ResolvedBackend]) -> None:
        """Record the configuration that is in use now, and the addresses of its backends. O(backends)."""
        for pool in config.pools:
            if proposed := self._proposed.pop((pool.name, pool.backends_from), None):
                self._found[pool.name] = proposed
        self._in_use = {}
        self.update_pools(config.pools, backends)
        self._found = {pool: found for pool, found in self._found.items() if pool in self._in_use}
        self._clashes = {pool: names for pool, names in self._clashes.items() if pool in self._in_use}
        for pools in (self._changed, self._full, self._lacking):
            pools.intersection_update(self._in_use)

    def update_pools(self, pools: Sequence[Pool], backends: Sequence[ResolvedBackend]) -> None:
        """Like `configure`, but the other pools stay as they are."""
        for pool in pools:
            if pool.backends_from is not None:
                self._in_use[pool.name] = pool, set()
                self._unreported.add(pool.name)
                self._wake.set()
        for backend in backends:
            if backend.pool in self._in_use:
                self._in_use[backend.pool][1].add(backend.name)

    async def run(self, update: UpdatePools) -> None:
        """Apply new lists as soon as possible. The longer a change takes, the longer the pause after it."""
        now = asyncio.get_running_loop().time
        backoff = Backoff(AGAIN_FIRST, AGAIN_MAX)
        while True:
            await self._wake.wait()
            self._wake.clear()
            began = now()
            pause = 0.0
            pools = {pool for pool in self._changed if pool in self._in_use}  # the others wait for their reload
            self._changed -= pools
            if pools and await _is_applied(update, pools):
                backoff.reset()
                self._unreported |= pools
                for callback in self._on_applied:
                    callback(pools)
            elif pools:
                self._changed |= pools
                self._wake.set()
                pause = backoff.next_pause()
            self._settle()
            await asyncio.sleep(max(pause, min(REST * (now() - began), REST_MAX)))

    # ---- backends that are not in use

    def _settle(self) -> None:
        due, self._unreported = self._unreported - self._changed, self._unreported & self._changed
        for name in sorted(due):
            if name in self._in_use:
                self._report(*self._in_use[name])
        if self._lacking and self._retry is None:
            self._retry = asyncio.get_running_loop().call_later(LACKING_AGAIN, self._try_lacking)

    def _try_lacking(self) -> None:
        self._retry = None
        self._changed |= self._lacking
        self._wake.set()

    def _report(self, pool: Pool, resolved: Collection[str]) -> None:
        """Update the metrics of a pool, and log its found backends that are not in use."""
        found = self._found.get(pool.name, _Found())
        entries = {backend.name: backend for backend in pool.backends}
        used = [one.name for one in found.backends if entries.get(one.name) == one]
        without_slot = [one.name for one in found.backends if one.name not in entries]
        self._lacking.discard(pool.name)
        if without_slot or any(name not in resolved for name in used):
            self._lacking.add(pool.name)
        left_out = found.left_out + len(without_slot)
        self._report_left_out(pool.name, without_slot, left_out)
        for state, count in (("in_use", len(used)), ("left_out", left_out), ("wrong", found.wrong)):
            self._counted.set(metrics.REGISTERED_BACKENDS, (pool.name, state), float(count))
        clashes = {one.name for one in found.backends if entries.get(one.name, one) != one}
        for name in sorted(clashes - self._clashes.get(pool.name, set()))[:NAMES_MAX]:
            reason = "the file has a backend of this name"
            log.warning(events.REGISTRATION_LEFT_OUT, pool=pool.name, backends=[name], reason=reason)
        self._clashes[pool.name] = clashes

    def _report_left_out(self, pool: str, without_slot: list[str], left_out: int) -> None:
        """Log only once, until the pool uses all its found backends again."""
        if left_out and pool not in self._full:
            too_many = f"a pool can have {REGISTERED_MAX:,} registered backends"
            names, reason = without_slot[:NAMES_MAX], "there are no slots left" if without_slot else too_many
            log.error(events.REGISTRATION_LEFT_OUT, pool=pool, backends=names, count=left_out, reason=reason)
            self._full.add(pool)
        elif not left_out:
            self._full.discard(pool)


async def _is_applied(update: UpdatePools, pools: set[str]) -> bool:
    with contained("found backends"):  # a restart of the task would forget these pools
        return (await update(pools)).ok
    return False
