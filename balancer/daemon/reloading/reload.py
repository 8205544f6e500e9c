"""Hot reload: compares the wanted configuration with the configuration in use, makes a plan for the change, and applies
it.

This module makes every change of the configuration. The cause may be a signal, a changed file, a command, new addresses
of a host name, a newly registered backend, or a replaced certificate. docs/internals/life-of-a-reload.md follows one
reload through the code. A change of backends takes only their pools through these steps (see `pool_table`).

Invariant: there is only one change at a time. A change that fails before the first Commit leaves everything as it was.
A reload waits for the file, DNS, new sources and frozen workers before it becomes that change.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from enum import Enum
from typing import NamedTuple

import msgspec

from balancer.admin.changes import STOPPING, ReloadResult, UnknownBackendError
from balancer.clock import monotonic
from balancer.config.model import Config, Pool
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import NO_RENAMES
from balancer.daemon.acme.automatic_certificates import AutomaticCertificates
from balancer.daemon.functions.functions import Functions
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.loading.loader import Loader
from balancer.daemon.loading.loader_messages import BadConfig, GoodConfig, Included
from balancer.daemon.privileges.privileges import PrivilegeError
from balancer.daemon.processes.process_setup import Settling
from balancer.daemon.reloading import deployed_pools, emptied_pools
from balancer.daemon.reloading.generation import Generation
from balancer.daemon.reloading.plan import (
    NotUsableError,
    ReloadPlan,
    Target,
    changes_in_words,
    pool_changes_in_words,
    renames_of,
)
from balancer.daemon.reloading.pool_table import PoolTable
from balancer.daemon.saved_state.applied_live_changes import AppliedLiveChanges, Edit, LivePlan
from balancer.daemon.saved_state.session_secret import SessionSecret
from balancer.daemon.sources.containers.container_routes import ContainerRoutes
from balancer.daemon.sources.found_backends import FoundBackends, Listing
from balancer.daemon.sources.names.backend_names import TIMEOUT, BackendNames, Prefetched
from balancer.daemon.sources.source import Source
from balancer.daemon.workers import access_log_file, two_phase_commit
from balancer.daemon.workers.backend_slots import Resolution, is_name
from balancer.daemon.workers.listening_sockets import ListeningSockets, Rebinding
from balancer.daemon.workers.messages import Prepare, PreparePools
from balancer.daemon.workers.shared_memory import SlotsExhaustedError
from balancer.daemon.workers.shared_memory_slots import SharedMemorySlots
from balancer.daemon.workers.worker_process import RefusedError
from balancer.daemon.workers.worker_slots import Workers
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.sockets.listening import BindError, url

log = get_logger()

# If a dead or silent worker prevents a reload, the reload is tried up to this many times. This applies to reloads after
# a signal or a file change.
TRIES = 3
BEFORE_ANOTHER_TRY = 1.0  # seconds between these tries: a dead worker is replaced in this time
LOGGED_MAX = 20  # a log event lists at most this number of changes or problems
# If a change does not come from the file, DNS lookups of its new names get this many seconds. The limit is short,
# because an operator may be waiting for the change. If a name has no answer in this time, it is looked up again later.
NEW_NAME_TIMEOUT = 1.0


class LookUp(Enum):
    """Which host names are looked up for a plan."""

    ALL = "all"
    NEW = "new"  # only names that are not in use yet, because the file was not read again
    NONE = "none"  # for a dry run that must not wait; such a dry run does not show changed addresses

    @property
    def finds_renames(self) -> bool:
        """Only the file renames. A new container or registration at a known address is another server."""
        return self is not LookUp.NEW


class _Fetched(NamedTuple):
    """The answers of DNS and of new sources for a file."""

    names: Prefetched
    listings: Mapping[str, Listing]


class Reloader:
    """Changes the generation in use. Call `start` before all other methods.

    `configure` gives a final generation to the rest of the daemon, and yields to let other tasks run. `on_result` gets
    the result of each reload of the file, except dry runs. `configure_pools` is like `configure`, and gets the old and
    the new part.
    """

    def __init__(
        self,
        *,
        loader: Loader,
        workers: Workers,
        sockets: ListeningSockets,
        slots: SharedMemorySlots,
        names: BackendNames,
        health: HealthChecks,
        live: AppliedLiveChanges,
        certificates: AutomaticCertificates,
        containers: ContainerRoutes,
        session_secret: SessionSecret,
        functions: Functions,
        included: Included,
        sources: Sequence[Source],
        found: FoundBackends,
        configure: Callable[[Prepare], Iterator[None]],
        configure_pools: Callable[[Prepare, Prepare], Iterator[None]],
        on_result: Callable[[ReloadResult], None],
    ) -> None:
        self._loader = loader
        self._workers = workers
        self._sockets = sockets
        self._slots = slots
        self._names = names
        self._health = health
        self._live = live
        self._certificates = certificates
        certificates.on_change(self.reapply)
        self._containers = containers
        self._sources = sources
        self._found = found
        self._configure = configure
        self._configure_pools = configure_pools
        self._on_result = on_result
        self._session_secret = session_secret
        self._functions = functions
        self._included = included  # as the configuration in use has found them
        self._generation: Generation | None = None
        # These three have the values of the last `Target`.
        self._as_read = Config(listeners=(), routes=(), pools=())
        self._extended = PoolTable(self._as_read)
        self._incomplete: set[str] = set()
        self._one_at_a_time = asyncio.Lock()
        self._one_reload = asyncio.Lock()  # taken first, so that files are applied in the order of their reading
        self._pool_commits = two_phase_commit.PoolCommits()
        self._failed_at_start: dict[str, str] = {}
        self._settling = Settling()
        # The reloads that were requested but have not begun. The keys are the arguments of `_reload`.
        self._requested: dict[tuple[bool, bool, bool], asyncio.Task[ReloadResult]] = {}
        self._tasks: set[asyncio.Task[ReloadResult]] = set()
        self._reloads_ended = self._closed = False
        self.worth_another_try = False
        """Whether the last change was refused only because a worker died or did not answer."""

    @property
    def in_use(self) -> Generation:
        assert self._generation is not None, "start comes first"
        return self._generation

    @property
    def generation(self) -> Prepare:
        """The generation in use, as a message for new workers."""
        return self.in_use.whole

    def pool(self, name: str) -> Pool | None:
        return self.in_use.table.pools.get(name)

    async def start(
        self, config: Config, tls_files: dict[str, bytes], worker_slots: Sequence[int], *, is_upgrade: bool = False
    ) -> None:
        """Make the first generation for the workers to prepare. Raises SlotsExhaustedError and NotUsableError."""
        sockets, problems, _ = await self._functions.propose(config, may_fail=not is_upgrade)
        if problems:
            raise NotUsableError(*problems)
        listings = await self._prepare_sources(config)
        target = await self._target_of(config, LookUp.ALL)
        self._failed_at_start = emptied_pools.failed_sources(target, listings)
        tls_files = tls_files | self._certificates.files(target.config) | self._session_secret.files(target.config)
        await self._health.make_ready(target.config, tls_files)
        backends, columns = self._slots.take(1, target.config, target.resolution)
        rows = self._workers.rows(worker_slots)
        self._generation = Generation(Prepare(1, target.config, backends, tls_files | sockets, columns, rows))
        await self._functions.settle(self.generation)
        for _ in self._configure(self.generation):
            pass
        self._live.use(target.live)
        self._use(target)
        self._log_overrides()

    def check_takeover(self, working: Collection[str]) -> None:
        """Raise NotUsableError if this daemon has failed to find backends for a pool that works at its predecessor."""
        pools = self.in_use.table.pools
        backups = {(name, one.name) for name in self._failed_at_start for one in pools[name].backends if one.backup}
        filled = {one.pool for one in self.generation.backends if (one.pool, one.name) not in backups}
        if problems := emptied_pools.refusals(self._failed_at_start, set(working) - filled):
            raise NotUsableError(*problems)

    # ---- requests

    async def reload(self, *, dry_run: bool = False, discard_live: bool = False, look_up: bool = True) -> ReloadResult:
        """Read the file and apply it. With `dry_run`, only describe what would change. If the file is refused, nothing
        changes.

        If several callers ask for the same reload before it begins, there is only one reload, and all callers get its
        result. A dry run without `look_up` does not look up names, so it does not show changes of their addresses.
        """
        kind = (dry_run, discard_live, look_up)
        task = self._requested.get(kind)
        if task is None:
            task = self._requested[kind] = asyncio.ensure_future(self._reload(*kind))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        return await asyncio.shield(task)

    async def file_on_disk(self) -> Config:
        """Return what a restart would read. If that cannot be used, return the file as it was last loaded."""
        answer = await self._loader.load()
        return self._as_read if isinstance(answer, BadConfig) else answer.config

    async def reload_persistently(self) -> ReloadResult:
        """Reload the file. If the reload fails only because of a worker, try again, up to TRIES times in total."""
        for _ in range(TRIES - 1):
            result = await self.reload()
            if result.ok or not self.worth_another_try:
                return result
            await asyncio.sleep(BEFORE_ANOTHER_TRY)
        return await self.reload()

    async def _reload(self, dry_run: bool, discard: bool, look_up: bool) -> ReloadResult:
        async with self._one_reload:
            # This reload reads the file now, and would miss later edits. So later callers must start their own reload.
            del self._requested[dry_run, discard, look_up]
            if self._reloads_ended:
                return self._refuse([STOPPING], quiet=True)
            answer = await self._loader.load()
            if isinstance(answer, BadConfig):
                return self._refuse(list(answer.problems), quiet=dry_run)
            if emptied := answer.included.emptied_since(self._included):
                return self._refuse(emptied, quiet=dry_run)
            if dry_run and not look_up:
                return await self._reload_from(answer, dry_run, discard, look_up)
            try:
                sockets, problems, warnings = await self._functions.propose(answer.config)
                if problems:
                    self.worth_another_try = False
                    return self._refuse(problems, quiet=dry_run)
                answer = msgspec.structs.replace(
                    answer, files=answer.files | sockets, warnings=(*answer.warnings, *warnings)
                )
                return await self._reload_from(answer, dry_run, discard, look_up)
            finally:
                await self._functions.settle(self.generation)

    async def _reload_from(self, answer: GoodConfig, dry_run: bool, discard: bool, look_up: bool) -> ReloadResult:
        fetched = await self._fetch(answer.config) if look_up or not dry_run else None
        if not dry_run:
            if _has_sources(self._as_read):
                await self._workers.until_responsive()
            async with self._one_at_a_time:
                return await self._change(answer, discard=discard, fetched=fetched)
        try:
            names = LookUp.ALL if look_up else LookUp.NONE
            async with self._one_at_a_time:
                plan = await self._plan(answer, names, discard=discard, keep=False, fetched=fetched)
        except NotUsableError as error:
            return self._refuse(error.problems, quiet=True)
        overrides = self._live.overrides(plan.target.live)
        return ReloadResult(True, self.in_use.number, plan.words, list(plan.warnings), overrides)

    async def _fetch(self, file: Config) -> _Fetched:
        """Names come first, because they may take seconds, in which a list of pods would become stale."""
        names = await self._names.prefetch(file, lambda config: self._live.plan(config, finds_renames=False).config)
        return _Fetched(names, await self._prepare_sources(file))

    async def _prepare_sources(self, file: Config) -> dict[str, Listing]:
        listings: dict[str, Listing] = {}
        for source in self._sources:
            listings |= await source.prepare(file)
        self._found.propose(file, listings)
        return listings

    async def reapply(self, replaced: Mapping[str, bytes] | None = None, *, edit: Edit | None = None) -> ReloadResult:
        """Apply the configuration again, after something outside the configuration file has changed. This does not
        count as a reload.

        This method does not read the configuration file or the TLS files, and does not repeat DNS lookups. `replaced`
        has new contents of TLS files, by path. `edit` is as in `update_pools`.
        """
        async with self._one_at_a_time:
            if self._reloads_ended:
                return self._refuse([STOPPING], quiet=True)
            files = {path: (replaced or {}).get(path, content) for path, content in self.generation.files.items()}
            return await self._change(GoodConfig(self._as_read, (), files), reread=False, edit=edit)

    async def update_pools(self, names: Collection[str], *, edit: Edit | None = None) -> ReloadResult:
        """Like `reapply`, if only the backends of these pools may have changed. O(their backends).

        `edit` changes their live settings as an operator asked. Its exceptions are passed on to the caller. With
        `edit`, an unknown pool raises UnknownBackendError.
        """
        async with self._one_at_a_time:
            if self._closed:
                return self._refuse([STOPPING], quiet=True)
            pools = self._extended.pools
            if edit is not None and (unknown := [name for name in names if name not in pools]):
                raise UnknownBackendError(unknown[0], None, pools)
            result = await self._change_pools([pools[name] for name in sorted(names) if name in pools], edit)
        if edit is not None:  # the operator may stop a deleted backend next
            await self._pool_commits.settled()
        return result

    async def update_containers(self) -> ReloadResult:
        """Apply the present containers. If their routes and settings stay, only their pools change."""
        async with self._one_at_a_time:
            if self._closed:
                return self._refuse([STOPPING], quiet=True)
            extended = await self._containers.extend(self._as_read)
            pools = self._extended.with_other_backends(extended)
            if pools is not None:
                return await self._change_pools(pools)
            if self._reloads_ended:
                return self._refuse([STOPPING], quiet=True)
            return await self._change(GoodConfig(self._as_read, (), self.generation.files), reread=False)

    def end_reloads(self) -> None:
        """Cancel the running reloads. From now on, only backends can change."""
        self._reloads_ended = True
        for task in self._tasks:
            task.cancel()
        self._loader.close()

    def close(self) -> None:
        """Refuse all later changes. Call this when the daemon accepts no more connections."""
        self.end_reloads()
        self._closed = True
        self._names.forget()

    # ---- the plan

    async def _target_of(
        self,
        file: Config,
        look_up: LookUp,
        *,
        discard: bool = False,
        keep: bool = True,
        fetched: Prefetched | None = None,
        edit: Edit | None = None,
    ) -> Target:
        """Decide which configuration to use, and look up its names. With `keep`, remember the answers."""
        extended = await self._containers.extend(file)
        if look_up is LookUp.NONE:
            expanded = self._names.expanded(extended)
            live = self._live.plan(expanded, discard=discard)
            return Target(file, extended, live, await self._certificates.expand(live.config), Resolution({}))
        again = look_up is LookUp.ALL and fetched is None
        timeout = TIMEOUT if again else NEW_NAME_TIMEOUT
        expanded = await self._names.expand(extended, again=again, keep=keep, timeout=timeout, fetched=fetched)
        live = self._live.plan(expanded, discard=discard, finds_renames=look_up.finds_renames, edit=edit)
        if look_up is LookUp.ALL and live.kept.deployed:
            review = await deployed_pools.review_of(live.kept, live.file, self._names, self._health)
            live = self._live.plan(expanded, review=review)
        resolution = await self._names.resolve(live.config, again=again, keep=keep, timeout=timeout, fetched=fetched)
        # Let other tasks run here. With a large configuration, each of these steps takes tens of milliseconds.
        await asyncio.sleep(0)
        config, resolution = self._slots.fitting(live.config, resolution, _optional(live))
        return Target(file, extended, live, await self._certificates.expand(config), resolution)

    async def _target_of_pools(self, part: Config, edit: Edit | None) -> Target:
        live = self._live.plan_pools(await self._names.expand(part, again=False, timeout=NEW_NAME_TIMEOUT), edit)
        resolution = await self._names.resolve(live.config, again=False, timeout=NEW_NAME_TIMEOUT)
        return Target(self._as_read, part, live, *self._slots.fitting(live.config, resolution, _optional(live)))

    async def _plan(
        self,
        file: GoodConfig,
        look_up: LookUp,
        *,
        discard: bool = False,
        keep: bool = True,
        fetched: _Fetched | None = None,
        edit: Edit | None = None,
    ) -> ReloadPlan:
        """Return everything that changes if `file` is applied, but change nothing. Raises NotUsableError."""
        names = None if fetched is None else fetched.names
        target = await self._target_of(file.config, look_up, discard=discard, keep=keep, fetched=names, edit=edit)
        files = file.files | self._certificates.files(target.config)
        if keep:  # only a dry run has `keep=False`, and a dry run must not create a secret
            files |= self._session_secret.files(target.config)
        file = msgspec.structs.replace(file, files=files)
        renames = renames_of(self.generation, target) if look_up.finds_renames else NO_RENAMES
        changes = changes_in_words(self.generation, target, file, renames)
        await asyncio.sleep(0)
        count = target.config.workers
        slots = self._workers.slots_for(count)
        if slots is None:
            raise NotUsableError(f"workers: there is no room for {count} now; restart, or give a lower number")
        sockets = self._sockets.plan(target.config)
        warnings = file.warnings if fetched is None else (*file.warnings, *self._check_sources(target, fetched))
        return ReloadPlan(target, file.files, tuple(slots), sockets, renames, changes, warnings)

    def _check_sources(self, target: Target, fetched: _Fetched) -> list[str]:
        """Return warnings about new sources. Raises NotUsableError if one would empty a working pool."""
        causes = emptied_pools.failed_sources(target, fetched.listings, self.generation.config)
        if problems := emptied_pools.refusals(causes, emptied_pools.working_pools(self.generation, target.config)):
            raise NotUsableError(*problems)
        return emptied_pools.warnings(fetched.listings) + target.live.kept.warnings()

    # ---- applying the plan

    async def _change(
        self,
        file: GoodConfig,
        *,
        discard: bool = False,
        reread: bool = True,
        fetched: _Fetched | None = None,
        edit: Edit | None = None,
    ) -> ReloadResult:
        """Plan and apply a change. It counts as a reload if the file was read for it (`reread`)."""
        began = monotonic()
        self.worth_another_try = False
        self._settling.begin()
        try:
            look_up = LookUp.ALL if reread else LookUp.NEW
            plan = await self._plan(file, look_up, discard=discard, fetched=fetched, edit=edit)
            if plan.changes:
                await self._apply(plan)
            else:
                self._live.use(plan.target.live)
        except NotUsableError as error:
            self.worth_another_try = error.passing
            return self._refuse(error.problems, reread=reread)
        if plan.words:
            self._log_change(plan.words, began)
        elif reread:
            log.info(events.RELOAD_UNNEEDED, generation=self.in_use.number)
        self._use(plan.target)
        self._settling.settle()
        result = ReloadResult(True, self.in_use.number, plan.words, list(plan.warnings), self._live.overrides())
        if reread:
            self._log_overrides()
            self._included = file.included
            self._certificates.retry()
            self._on_result(result)
        return result

    async def _apply(self, plan: ReloadPlan) -> None:
        """Open what the plan needs. Let all workers prepare the new generation, and then let them use it.

        If this raises NotUsableError, nothing has changed, and everything that this method opened is closed.
        """
        target, number = plan.target, self.in_use.number + 1
        try:
            await self._health.make_ready(target.config, plan.tls_files)
        except ValueError as error:
            raise NotUsableError(str(error)) from error
        try:
            with ExitStack() as opened:
                backends, columns = self._slots.take(number, target.config, target.resolution, plan.renames)
                opened.callback(self._slots.release, number)
                await asyncio.sleep(0)
                sockets = self._sockets.rebind(plan.sockets, plan.worker_slots)
                opened.callback(self._sockets.undo, sockets)
                rows = self._workers.rows(plan.worker_slots)
                generation = Prepare(number, target.config, backends, plan.tls_files, columns, rows)
                async with self._workers.gate.alone():
                    workers = self._workers.configured()
                    access_log_file.make_all_ready(target.config)
                    problems, passing = await two_phase_commit.prepare(workers, generation)
                    if problems:
                        raise NotUsableError(*problems, passing=passing)
                    # The change cannot be undone from here on. Workers that start later prepare this generation.
                    opened.pop_all()
                    self._generation = Generation(generation)
                    self._slots.rename(plan.renames)
                    for _ in self._configure(generation):
                        await asyncio.sleep(0)
                    self._live.use(target.live)  # before the Commit, so that a drain has no gap
                    await two_phase_commit.commit(workers, generation)
                    await self._workers.lending.switch(sockets)
                    await self._workers.resize(plan.worker_slots)
        except (SlotsExhaustedError, BindError, PrivilegeError) as error:
            raise NotUsableError(str(error)) from error
        _log_listeners(sockets, target.config)

    async def _change_pools(self, pools: Sequence[Pool], edit: Edit | None = None) -> ReloadResult:
        """Plan and apply the backends of `pools`, and try again those that had no slot."""
        began = monotonic()
        wanted = {name: self._extended.pools[name] for name in sorted(self._incomplete)}
        wanted |= {pool.name: pool for pool in pools}
        old = self.in_use.part(list(wanted))
        target = await self._target_of_pools(self._extended.part(wanted.values()), edit)
        if words := pool_changes_in_words(old, target):
            try:
                await self._apply_pools(old, target)
            except NotUsableError as error:
                return self._refuse(error.problems, reread=False)
        else:
            self._live.update_pools(target.live, target.config)
        self._extended.update(pools)
        self._incomplete = target.incomplete
        self._names.update_pools(target.config, target.resolution)
        words += target.live.ended
        if words:
            self._log_change(words, began)
        return ReloadResult(True, self.in_use.number, words, [])

    async def _apply_pools(self, old: Prepare, target: Target) -> None:
        """Like `_apply`. `target` replaces the part `old`."""
        number = old.generation + 1
        try:
            backends = self._slots.take_for_pools(number, target.config, target.resolution)
        except SlotsExhaustedError as error:
            raise NotUsableError(str(error)) from error
        new = Prepare(number, target.config, backends, old.files)
        message = PreparePools(number, target.config.pools, backends)
        with ExitStack() as opened:
            opened.callback(self._slots.release, number)
            async with self._workers.gate.alone():
                workers = self._workers.configured()
                try:
                    prepared = await self._pool_commits.prepare(workers, message)
                except RefusedError as error:
                    raise NotUsableError(*error.problems) from error
                opened.pop_all()
                self.in_use.update(new)
                self._slots.update_pools(old, new)
                for _ in self._configure_pools(old, new):
                    await asyncio.sleep(0)
                self._live.update_pools(target.live, target.config)
                await self._pool_commits.commit(workers, message, prepared)

    def _log_overrides(self) -> None:
        if overrides := self._live.overrides():
            log.warning(events.FILE_OVERRIDDEN, overrides=_shortened([str(each) for each in overrides]))

    def _log_change(self, words: list[str], began: float) -> None:
        duration_ms = round((monotonic() - began) * 1000)
        log.info(events.RELOADED, generation=self.in_use.number, changes=_shortened(words), duration_ms=duration_ms)

    def _use(self, target: Target) -> None:
        """Record that the workers use the configuration of `target`."""
        self._as_read, self._extended, self._incomplete = target.as_read, PoolTable(target.extended), target.incomplete
        self._containers.use(target.as_read)
        self._names.use(target.config, target.resolution)
        self._certificates.use(target.config)

    def _refuse(self, problems: list[str], *, quiet: bool = False, reread: bool = True) -> ReloadResult:
        result = ReloadResult(False, self.in_use.number, [], problems)
        if not quiet:
            log.error(events.RELOAD_REFUSED, generation=self.in_use.number, problems=_shortened(problems))
            if reread:
                self._on_result(result)
        return result


def _has_sources(file: Config) -> bool:
    """Whether backends can change without an operator."""
    has_names = any(one.service or is_name(one) for pool in file.pools for one in pool.backends)
    return has_names or file.containers is not None or any(pool.backends_from for pool in file.pools)


def _optional(live: LivePlan) -> frozenset[tuple[str, str]]:
    """Return the backends that are left out if no slot is free."""
    return live.registered | _of_services(live.config) | _of_containers(live.config)


def _of_services(config: Config) -> frozenset[tuple[str, str]]:
    """Return the pool and name of each backend that comes from an SRV record."""
    return frozenset((pool.name, one.name) for pool in config.pools for one in pool.backends if one.service)


def _of_containers(config: Config) -> frozenset[tuple[str, str]]:
    if config.containers is None:
        return frozenset()
    return frozenset(
        (pool.name, one.name) for pool in config.pools if pool.name.endswith(SUFFIX) for one in pool.backends
    )


def _shortened(words: list[str]) -> list[str]:
    return words if len(words) <= LOGGED_MAX else [*words[:LOGGED_MAX], f"and {len(words) - LOGGED_MAX:,} more"]


def _log_listeners(change: Rebinding, config: Config) -> None:
    tls = {listener.name for listener in config.listeners if listener.tls is not None}
    tcp = {listener.name for listener in config.listeners if listener.tcp is not None}
    for event, sockets in ((events.LISTENER_OPENED, change.added), (events.LISTENER_CLOSED, change.closing)):
        named = {
            (each.listener, url(each.bind, tls=each.listener in tls, tcp=each.listener in tcp)) for each in sockets
        }
        for listener, address in sorted(named):
            if event == events.LISTENER_OPENED:
                log.info(events.LISTENER_OPENED, listener=listener, address=address)
            else:
                log.info(events.LISTENER_CLOSED, listener=listener, address=address)
