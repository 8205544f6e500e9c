"""Hot reload: compares the wanted configuration with the configuration in use, makes a plan for the change, and applies
it.

This module makes every change of the configuration. The cause may be a signal, a changed file, a command, new addresses
of a host name, a newly registered backend, or a replaced certificate. docs/internals/life-of-a-reload.md follows one
reload through the code.

Invariant: there is only one change at a time. A change that fails before the first Commit leaves everything as it was.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from enum import Enum

import msgspec

from balancer.admin.changes import ReloadResult
from balancer.clock import monotonic
from balancer.config.model import Config
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import NO_RENAMES
from balancer.daemon.acme.automatic_certificates import AutomaticCertificates
from balancer.daemon.containers.container_routes import ContainerRoutes
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.loading.loader import Loader
from balancer.daemon.loading.loader_messages import BadConfig, GoodConfig, Included
from balancer.daemon.names.backend_names import TIMEOUT, BackendNames
from balancer.daemon.privileges.privileges import PrivilegeError
from balancer.daemon.processes.process_setup import Settling
from balancer.daemon.reloading.plan import NotUsableError, ReloadPlan, Target, changes_in_words, renames_of
from balancer.daemon.saved_state.applied_live_changes import AppliedLiveChanges, Edit
from balancer.daemon.saved_state.session_secret import SessionSecret
from balancer.daemon.workers import access_log_file, two_phase_commit
from balancer.daemon.workers.backend_slots import Resolution
from balancer.daemon.workers.listening_sockets import ListeningSockets, Rebinding
from balancer.daemon.workers.messages import Prepare
from balancer.daemon.workers.shared_memory import SlotsExhaustedError
from balancer.daemon.workers.shared_memory_slots import SharedMemorySlots
from balancer.daemon.workers.worker_slots import Workers
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.sockets.listening import BindError, url

log = get_logger()

STOPPING = "the daemon is stopping"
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


class Reloader:
    """Changes the generation in use. Call `start` before all other methods.

    `configure` gives a final generation to the rest of the daemon, and yields to let other tasks run. `on_result` gets
    the result of each reload of the file, except dry runs. `prepare` finds the backends of a file's new pools.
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
        included: Included,
        prepare: Callable[[Config], Awaitable[None]],
        configure: Callable[[Prepare], Iterator[None]],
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
        self._prepare = prepare
        self._configure = configure
        self._on_result = on_result
        self._session_secret = session_secret
        self._included = included  # as the configuration in use has found them
        self._generation: Prepare | None = None
        self._target: Target | None = None  # the target of the last applied plan
        self._one_at_a_time = asyncio.Lock()
        self._settling = Settling()
        # The reloads that were requested but have not begun. The keys are the arguments of `_reload`.
        self._requested: dict[tuple[bool, bool, bool], asyncio.Task[ReloadResult]] = {}
        self._tasks: set[asyncio.Task[ReloadResult]] = set()
        self._closed = False
        self.worth_another_try = False
        """Whether the last change was refused only because a worker died or did not answer."""

    @property
    def generation(self) -> Prepare:
        """The generation in use, as a message for new workers."""
        assert self._generation is not None, "start comes first"
        return self._generation

    @property
    def file(self) -> Config:
        """The configuration of the file when it was last applied. SRV records are replaced by their servers."""
        assert self._target is not None, "start comes first"
        return self._target.file

    async def start(self, config: Config, tls_files: dict[str, bytes], worker_slots: Sequence[int]) -> None:
        """Make the first generation for the workers to prepare. Raises SlotsExhaustedError and NotUsableError."""
        await self._containers.begin(config)
        await self._prepare(config)
        target = await self._target_of(config, LookUp.ALL)
        tls_files = tls_files | self._certificates.files(target.config) | self._session_secret.files(target.config)
        await self._health.make_ready(target.config, tls_files)
        backends, columns = self._slots.take(1, target.config, target.resolution)
        rows = self._workers.rows(worker_slots)
        self._generation = Prepare(1, target.config, backends, tls_files, columns, rows)
        for _ in self._configure(self._generation):
            pass
        self._live.use(target.live)
        self._use(target)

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

    async def reload_persistently(self) -> ReloadResult:
        """Reload the file. If the reload fails only because of a worker, try again, up to TRIES times in total."""
        for _ in range(TRIES - 1):
            result = await self.reload()
            if result.ok or not self.worth_another_try:
                return result
            await asyncio.sleep(BEFORE_ANOTHER_TRY)
        return await self.reload()

    async def _reload(self, dry_run: bool, discard: bool, look_up: bool) -> ReloadResult:
        async with self._one_at_a_time:
            # This reload reads the file now, and would miss later edits. So later callers must start their own reload.
            del self._requested[dry_run, discard, look_up]
            if self._closed:
                return self._refuse([STOPPING], quiet=True)
            answer = await self._loader.load()
            if isinstance(answer, BadConfig):
                return self._refuse(list(answer.problems), quiet=dry_run)
            if emptied := answer.included.emptied_since(self._included):
                return self._refuse(emptied, quiet=dry_run)
            if not dry_run:
                await self._prepare(answer.config)
                return await self._change(answer, discard=discard)
            try:
                names = LookUp.ALL if look_up else LookUp.NONE
                plan = await self._plan(answer, names, discard=discard, keep=False)
            except NotUsableError as error:
                return self._refuse(error.problems, quiet=True)
            return ReloadResult(True, self.generation.generation, plan.words, list(plan.warnings))

    async def reapply(self, replaced: Mapping[str, bytes] | None = None, *, edit: Edit | None = None) -> ReloadResult:
        """Apply the configuration again, after something outside the configuration file has changed. This does not
        count as a reload.

        This method does not read the configuration file or the TLS files, and does not repeat DNS lookups. `replaced`
        has new contents of TLS files, by path. `edit` changes the live settings as an operator asked. Exceptions of
        `edit` are passed on to the caller.
        """
        async with self._one_at_a_time:
            if self._closed:
                return self._refuse([STOPPING], quiet=True)
            assert self._target is not None, "start comes first"
            files = {path: (replaced or {}).get(path, content) for path, content in self.generation.files.items()}
            return await self._change(GoodConfig(self._target.as_read, (), files), edit=edit, reread=False)

    async def follow_containers(self, reapply: Callable[[], Awaitable[ReloadResult]], is_sole: asyncio.Event) -> None:
        """Call `reapply` after each change of a container, but only when `is_sole` is set."""
        assert self._target is not None, "start comes first"
        target = self._target
        await self._containers.run(lambda: (self._target or target).as_read, reapply, is_sole)

    def close(self) -> None:
        """Cancel the running reloads, and refuse later changes. Call this when the daemon stops."""
        self._closed = True
        for task in self._tasks:
            task.cancel()
        self._loader.close()
        self._names.forget()

    # ---- the plan

    async def _target_of(
        self,
        file: Config,
        look_up: LookUp,
        *,
        discard: bool = False,
        edit: Edit | None = None,
        keep: bool = True,
    ) -> Target:
        """Decide which configuration to use, and look up its names. With `keep`, remember the answers."""
        await self._containers.prepare(file)
        extended = self._containers.extend(file)
        if look_up is LookUp.NONE:
            expanded = self._names.expanded(extended)
            live = self._live.plan(expanded, discard=discard, edit=edit)
            return Target(file, expanded, live, await self._certificates.expand(live.config), Resolution({}))
        again = look_up is LookUp.ALL
        timeout = TIMEOUT if again else NEW_NAME_TIMEOUT
        expanded = await self._names.expand(extended, again=again, keep=keep, timeout=timeout)
        live = self._live.plan(expanded, discard=discard, edit=edit, finds_renames=look_up.finds_renames)
        resolution = await self._names.resolve(live.config, again=again, keep=keep, timeout=timeout)
        # Let other tasks run here. With a large configuration, each of these steps takes tens of milliseconds.
        await asyncio.sleep(0)
        optional = live.registered | _of_services(live.config) | _of_containers(live.config)
        config, resolution = self._slots.fitting(live.config, resolution, optional)
        return Target(file, expanded, live, await self._certificates.expand(config), resolution)

    async def _plan(
        self, file: GoodConfig, look_up: LookUp, *, discard: bool = False, edit: Edit | None = None, keep: bool = True
    ) -> ReloadPlan:
        """Return everything that changes if `file` is applied, but change nothing. Raises NotUsableError."""
        target = await self._target_of(file.config, look_up, discard=discard, edit=edit, keep=keep)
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
        return ReloadPlan(target, file.files, tuple(slots), sockets, renames, changes, file.warnings)

    # ---- applying the plan

    async def _change(
        self, file: GoodConfig, *, discard: bool = False, edit: Edit | None = None, reread: bool = True
    ) -> ReloadResult:
        """Plan and apply a change. It counts as a reload if the file was read for it (`reread`)."""
        began = monotonic()
        self.worth_another_try = False
        self._settling.begin()
        try:
            plan = await self._plan(file, LookUp.ALL if reread else LookUp.NEW, discard=discard, edit=edit)
            if plan.changes:
                await self._apply(plan)
            else:
                self._live.use(plan.target.live)
        except NotUsableError as error:
            self.worth_another_try = error.passing
            return self._refuse(error.problems, reread=reread)
        if plan.words:
            log.info(
                events.RELOADED,
                generation=self.generation.generation,
                changes=_shortened(plan.words),
                duration_ms=round((monotonic() - began) * 1000),
            )
        elif reread:
            log.info(events.RELOAD_UNNEEDED, generation=self.generation.generation)
        self._use(plan.target)
        self._settling.settle()
        result = ReloadResult(True, self.generation.generation, plan.words, list(plan.warnings))
        if reread:
            self._included = file.included
            self._certificates.retry()
            self._on_result(result)
        return result

    async def _apply(self, plan: ReloadPlan) -> None:
        """Open what the plan needs. Let all workers prepare the new generation, and then let them use it.

        If this raises NotUsableError, nothing has changed, and everything that this method opened is closed.
        """
        target, number = plan.target, self.generation.generation + 1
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
                    workers = self._workers.ready()
                    access_log_file.make_all_ready(target.config)
                    problems, passing = await two_phase_commit.prepare(workers, generation)
                    if problems:
                        raise NotUsableError(*problems, passing=passing)
                    # The change cannot be undone from here on. Workers that start later prepare this generation.
                    opened.pop_all()
                    self._generation = generation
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

    def _use(self, target: Target) -> None:
        """Record that the workers use the configuration of `target`."""
        self._target = target
        self._containers.configure(target.as_read)
        self._names.use(target.config, target.resolution)
        self._certificates.use(target.config)

    def _refuse(self, problems: list[str], *, quiet: bool = False, reread: bool = True) -> ReloadResult:
        result = ReloadResult(False, self.generation.generation, [], problems)
        if not quiet:
            log.error(events.RELOAD_REFUSED, generation=self.generation.generation, problems=_shortened(problems))
            if reread:
                self._on_result(result)
        return result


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
