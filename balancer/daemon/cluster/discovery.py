"""Backends that register themselves as keys in the cluster.

This module reads and watches the keys below the prefix of each pool, and adds the backends to the pool. While the
cluster does not answer, the known backends stay in use. They are also saved in a file, for the next start of the
daemon.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path

import msgspec

from balancer.admin.changes import ReloadResult
from balancer.cluster.store.responses import Event, EventType, RangeResponse
from balancer.config.model import Backend, Config, Pool, ResolvedBackend
from balancer.daemon.cluster.link import ClusterLink, ReadAgainError
from balancer.daemon.cluster.registrations import BACKENDS_MAX, KEYS_MAX, Registrations, from_bytes, to_bytes
from balancer.daemon.privileges.runtime_dir import REGISTERED_BACKENDS
from balancer.daemon.saved_state.saved_json import UnreadableJsonError, replace_file
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger

log = get_logger()

# After a change, the supervisor waits REST times as long as the change took, but at most REST_MAX seconds. So it
# spends only about a third of its time on changes, even if backends register all the time.
REST = 2.0
REST_MAX = 5.0
# A refused change is tried again after a pause. These are the first and the longest pause in seconds. If a worker has
# died, it is replaced during the pause.
AGAIN_FIRST, AGAIN_MAX = 0.2, 5.0
# If backends had no address or no slot in the shared memory, the supervisor tries again after this many seconds.
LACKING_AGAIN = 10.0
REPORT_EVERY = 1.0  # seconds between two reports about invalid keys
NAMES_MAX = 20


class Discovery:
    """The registered backends of all pools, saved in `folder` for the next start. Call `on_change` before `run`."""

    def __init__(self, link: ClusterLink, counted: Aggregate, folder: Path) -> None:
        self._link = link
        self._path = folder / REGISTERED_BACKENDS
        self._reapply: Callable[[], Awaitable[ReloadResult]] | None = None
        self._counted = counted
        self._prefixes: dict[str, str] = {}  # by pool
        # The registrations of each pool. If a prefix changes, the old registrations stay until the new keys are read.
        self._known: dict[str, Registrations] = {}
        self._followed: dict[tuple[str, str], asyncio.Task[None]] = {}  # the running tasks, by pool and prefix
        self._saved = b""
        self._config: Config | None = None  # the configuration in use
        # The pool and the name of each backend whose address is known.
        self._resolved: frozenset[tuple[str, str]] = frozenset()
        self._changed = False
        self._wake, self._news, self._pools_changed = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._lacking: asyncio.TimerHandle | None = None
        # The pools for which the log has already reported that some registered backends are left out.
        self._full: set[str] = set()
        self._clashes: set[tuple[str, str]] = set()
        self._load()

    def on_change(self, reapply: Callable[[], Awaitable[ReloadResult]]) -> None:
        """Set the function that applies the configuration again, including the registered backends from `extend`."""
        self._reapply = reapply

    # ---- changes of the configuration

    def extend(self, file: Config) -> Config:
        """Return the configuration `file` with the registered backends appended to its pools. O(backends).

        If a registered backend has the same name as a backend in the file, the registered backend is left out.
        """
        if not self._known:
            return file
        return msgspec.structs.replace(file, pools=tuple(self._extended(pool) for pool in file.pools))

    def configure(self, config: Config, backends: Sequence[ResolvedBackend]) -> None:
        """Record the configuration that is in use now, and the addresses of its backends. O(backends)."""
        self._config = config
        prefixes = {pool.name: pool.backends_from.prefix for pool in config.pools if pool.backends_from is not None}
        if prefixes != self._prefixes or prefixes.keys() != self._known.keys():
            self._prefixes = prefixes
            self._link.allow_reading(prefixes.values())
            known = self._known
            self._known = {pool: known[pool] if pool in known else Registrations(prefixes[pool]) for pool in prefixes}
            for gone in self._followed.keys() - prefixes.items():
                self._followed.pop(gone).cancel()
            self._pools_changed.set()
        self._resolved = frozenset((one.pool, one.name) for one in backends if one.pool in prefixes)
        self._wake.set()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._apply_changes())
            tasks.create_task(self._report_problems())
            while True:
                for pool, prefix in self._prefixes.items() - self._followed.keys():
                    read, apply = partial(self._read, pool, prefix), partial(self._apply, pool)
                    following = self._link.keep_following(f"backends of pool {pool}", prefix, read=read, apply=apply)
                    self._followed[pool, prefix] = tasks.create_task(following)
                await self._pools_changed.wait()
                self._pools_changed.clear()

    # ---- news from the cluster

    def _read(self, pool: str, prefix: str, answer: RangeResponse) -> None:
        """Replace all registrations of `pool`. `answer` has all keys below its prefix."""
        known = self._known[pool]
        another = known.prefix != prefix
        if another:
            known = self._known[pool] = Registrations(prefix)
        self._stir(changed=known.replace(answer.kvs) or another)

    def _apply(self, pool: str, event: Event) -> None:
        """Update the registrations of `pool` after one key has changed."""
        known = self._known[pool]
        changed = known.delete(event.kv.key) if event.type is EventType.DELETE else known.put(event.kv)
        if changed or known.has_problems:
            self._stir(changed=changed)
        if known.more and len(known) < KEYS_MAX:
            raise ReadAgainError

    def _stir(self, *, changed: bool) -> None:
        self._changed = self._changed or changed
        self._wake.set()
        self._news.set()

    # ---- applying the changes

    async def _apply_changes(self) -> None:
        """Apply changed registrations as soon as possible. The longer a change takes, the longer the pause after it."""
        now, reapply = asyncio.get_running_loop().time, self._reapply
        assert reapply is not None, "on_change comes before run"
        again = AGAIN_FIRST
        while True:
            await self._wake.wait()
            self._wake.clear()
            began = now()
            pause = 0.0
            if self._changed:
                self._changed = False
                if (await reapply()).ok:
                    again = AGAIN_FIRST
                    self._save()
                else:
                    self._stir(changed=True)
                    pause, again = again, min(again * 2, AGAIN_MAX)
            if not self._changed:
                self._settle()
            await asyncio.sleep(max(pause, min(REST * (now() - began), REST_MAX)))

    def _extended(self, pool: Pool) -> Pool:
        known = self._known.get(pool.name)
        if pool.backends_from is None or known is None or not known.backends:
            return pool
        names = {backend.name for backend in pool.backends}
        further = tuple(backend for backend in known.backends if backend.name not in names)
        return msgspec.structs.replace(pool, backends=pool.backends + further)

    def _settle(self) -> None:
        """Update the metrics, and log the registered backends that are not in use."""
        if self._config is None:
            return
        lacking = False
        clashes: set[tuple[str, str]] = set()
        pools = {pool.name: pool for pool in self._config.pools}
        for name, known in self._known.items():
            entries = {backend.name: backend for backend in pools[name].backends}
            used = [backend for backend in known.backends if entries.get(backend.name) == backend]
            without_slot = [backend for backend in known.backends if backend.name not in entries]
            clashes |= {(name, one.name) for one in known.backends if entries.get(one.name, one) != one}
            lacking = lacking or bool(without_slot) or any((name, one.name) not in self._resolved for one in used)
            left_out = known.left_out + len(without_slot)
            self._report_left_out(name, without_slot, left_out)
            for state, count in (("in_use", len(used)), ("left_out", left_out), ("wrong", known.wrong)):
                self._counted.set(metrics.REGISTERED_BACKENDS, (name, state), float(count))
        for pool, backend in sorted(clashes - self._clashes)[:NAMES_MAX]:
            reason = "the file has a backend of this name"
            log.warning(events.REGISTRATION_LEFT_OUT, pool=pool, backends=[backend], reason=reason)
        self._clashes = clashes
        if self._lacking is not None:
            self._lacking.cancel()
        self._lacking = None
        if lacking:
            self._lacking = asyncio.get_running_loop().call_later(LACKING_AGAIN, partial(self._stir, changed=True))

    def _report_left_out(self, pool: str, without_slot: Sequence[Backend], left_out: int) -> None:
        """Log that registered backends of this pool are not used.

        Log it only once, until the pool uses all its registered backends again.
        """
        if left_out and pool not in self._full:
            names = [backend.name for backend in without_slot[:NAMES_MAX]]
            reason = (
                "there are no slots left" if without_slot else f"a pool can have {BACKENDS_MAX:,} registered backends"
            )
            log.error(events.REGISTRATION_LEFT_OUT, pool=pool, backends=names, count=left_out, reason=reason)
            self._full.add(pool)
        elif not left_out:
            self._full.discard(pool)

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

    def _save(self) -> None:
        data = to_bytes(self._known)
        if data == self._saved:
            return
        try:
            replace_file(self._path, data if any(known.backends for known in self._known.values()) else None)
        # The daemon continues: the backends stay in use, and the next daemon reads them from the cluster.
        except OSError as error:
            log.warning(events.REGISTRATIONS_NOT_SAVED, path=str(self._path), error=error.strerror or str(error))
        self._saved = data

    def _load(self) -> None:
        try:
            self._saved = self._path.read_bytes()
            self._known = from_bytes(self._saved)
        except FileNotFoundError:
            pass
        except (OSError, UnreadableJsonError) as error:
            log.warning(events.REGISTRATIONS_UNREADABLE, path=str(self._path), error=str(error))
