"""Hot reload: takes each change of the configuration through `gather`, `decide` and `apply`, and reports its result.

The cause may be a signal, a changed file, a command, new addresses of a host name, a newly registered backend, or a
replaced certificate. docs/internals/life-of-a-reload.md follows one reload through the code.
A change of backends takes only their pools through these steps (see `pool_table`).

Invariant: there is only one change at a time.
A reload waits for the file, DNS, new sources and frozen workers before it becomes that change.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec

from balancer.admin.changes import STOPPING, ReloadResult, TransientRefusal, UnknownBackendError
from balancer.admin.overrides import Override
from balancer.clock import monotonic
from balancer.config.model import Config, Pool
from balancer.config.model.pool_table import PoolTable
from balancer.config.reading.files import Texts
from balancer.config.reading.shared_parts import SECRETS, refusals_of, shared_in, side_tasks_lost
from balancer.daemon.loading.loader_messages import GoodConfig, Included, Sources
from balancer.daemon.loading.worker_files import served_paths
from balancer.daemon.messages.worker import Prepare
from balancer.daemon.part import NotUsableError
from balancer.daemon.processes.process_setup import Settling
from balancer.daemon.reloading import emptied_pools
from balancer.daemon.reloading.apply import Applier
from balancer.daemon.reloading.decide import decide, target_of
from balancer.daemon.reloading.gather import Gatherer
from balancer.daemon.reloading.generation import Generation
from balancer.daemon.reloading.inputs import Cause, Change, Proposal
from balancer.daemon.reloading.plan import Target, pool_changes_in_words
from balancer.daemon.saved_state.applied_decisions import DecisionsPlan, Edit
from balancer.daemon.secret_files import use_secrets
from balancer.daemon.workers.backend_slots import is_name
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.background import Background
from balancer.transport.scheduling.containment import contained, report_failure, vital

log = get_logger()

# If a dead or silent worker prevents a reload, the reload is tried up to this many times. This applies to reloads after
# a signal or a file change.
TRIES = 3
BEFORE_ANOTHER_TRY = 1.0  # seconds between these tries: a dead worker is replaced in this time
LOGGED_MAX = 20  # a log event lists at most this number of changes or problems


class Reloader:
    """Call `start` before all other methods. `on_result` gets the result of each reload, except dry runs.

    `texts` are those of the configuration in use. `shared()` returns the shared configurations for the next reload.
    """

    def __init__(
        self,
        gatherer: Gatherer,
        applier: Applier,
        included: Included,
        texts: Texts,
        on_result: Callable[[ReloadResult], None],
        *,
        shared: Callable[[], dict[str, bytes]] = dict,
        on_texts: Callable[[Texts], None] = lambda texts: None,
    ) -> None:
        self.texts = texts
        self.shared = shared
        self._gatherer = gatherer
        self._applier = applier
        self._on_result = on_result
        self._on_texts = on_texts  # gets the files of each applied reload
        self._included = included  # as the configuration in use has found them
        # These three have the values of the last `Target`.
        self._as_read = Config(listeners=(), routes=(), pools=())
        self._extended = PoolTable(self._as_read)
        self._incomplete: set[str] = set()
        self._one_at_a_time = asyncio.Lock()
        self._one_reload = asyncio.Lock()  # taken first, so that files are applied in the order of their reading
        self._failed_at_start: dict[str, str] = {}
        self._settling = Settling()
        # The reloads that were requested but have not begun.
        self._requested: dict[Change, asyncio.Task[ReloadResult]] = {}
        self._tasks = Background()
        self._reloads_ended = self._closed = False

    @property
    def in_use(self) -> Generation:
        return self._applier.in_use

    @property
    def generation(self) -> Prepare:
        """The generation in use, as a message for new workers."""
        return self.in_use.whole

    def pool(self, name: str) -> Pool | None:
        """The admin address answers before the first generation exists. Until then, there are no pools."""
        return self.in_use.table.pools.get(name) if self._applier.has_started else None

    def is_shared(self, pool: str) -> bool:
        return pool in self._as_read.shared_pools

    async def start(
        self, config: Config, files: dict[str, bytes], worker_slots: Sequence[int], *, is_upgrade: bool = False
    ) -> None:
        """Make the first generation for the workers to prepare. Raises SlotsExhaustedError and NotUsableError."""
        proposal = await self._gatherer.propose_first(GoodConfig(config, (), files), is_upgrade=is_upgrade)
        inputs = await self._gatherer.gather(Change(Cause.START), proposal)
        target = target_of(inputs, self._applier.room)
        self._failed_at_start = emptied_pools.failed_sources(target, proposal.listings or {})
        await self._applier.start(target, inputs.file.files, worker_slots)
        self._use(target)
        await self._gatherer.settle(self.generation)
        self._log_overrides()

    def check_takeover(self, working: Collection[str]) -> None:
        """Raise NotUsableError if this daemon has failed to find backends for a pool that works at its predecessor."""
        pools = self.in_use.table.pools
        backups = {(name, one.name) for name in self._failed_at_start for one in pools[name].backends if one.backup}
        filled = {one.pool for one in self.generation.backends if (one.pool, one.name) not in backups}
        if problems := emptied_pools.refusals(self._failed_at_start, set(working) - filled):
            raise NotUsableError(*problems)

    # ---- requests

    async def reload(
        self,
        *,
        dry_run: bool = False,
        discard_live: bool = False,
        sources: Callable[[], Sources] | None = None,
        edit: Edit | None = None,
    ) -> ReloadResult:
        """Read the file, or else `sources()`, and apply it. With `dry_run`, only describe what would change.

        `sources` is called when all earlier reloads have ended.
        """
        change = Change(Cause.DRY_RUN if dry_run else Cause.RELOAD, discard_live, edit)
        if sources is None:
            return await self._request(change)
        return await self._result_of(self._tasks.start(self._reload(change, sources)))

    async def compare(self) -> ReloadResult:
        """Like a dry run that waits for nothing but the file."""
        return await self._request(Change(Cause.COMPARISON))

    async def _request(self, change: Change) -> ReloadResult:
        """One reload serves all callers that ask for the same before it begins."""
        task = self._requested.get(change)
        if task is None:
            task = self._requested[change] = self._tasks.start(self._reload(change, None))
        return await self._result_of(task)

    async def _result_of(self, reload: asyncio.Task[ReloadResult]) -> ReloadResult:
        """A caller that is cancelled does not end the reload, and a reload that a stop ends cancels no caller."""
        await asyncio.wait([reload])
        return self._stopping() if reload.cancelled() else reload.result()

    async def file_on_disk(self) -> Config:
        """Return what a restart would read. If that cannot be used, return the file as it was last loaded."""
        try:
            return (await self._read(Sources(self.shared()))).config
        except NotUsableError:
            return self._as_read

    async def reload_persistently(self) -> ReloadResult:
        """Reload the file. If the reload fails only because of a worker, try again, up to TRIES times in total."""
        for _ in range(TRIES - 1):
            result = await self.reload()
            if not isinstance(result, TransientRefusal):
                return result
            await asyncio.sleep(BEFORE_ANOTHER_TRY)
        return await self.reload()

    async def reapply(self, replaced: Mapping[str, bytes] | None = None, *, edit: Edit | None = None) -> ReloadResult:
        """Apply the configuration again, after something outside the configuration file has changed. This does not
        count as a reload.

        This method does not read the configuration file or the TLS files, and does not repeat DNS lookups. `replaced`
        has new contents of TLS files, by path. `edit` is as in `update_pools`.
        """
        async with self._one_at_a_time:
            if self._reloads_ended:
                return self._stopping()
            files = {path: (replaced or {}).get(path, content) for path, content in self.generation.files.items()}
            return await self._reapply(files, edit)

    async def replace_networks(self, entry: str, packed: bytes) -> Sequence[str]:
        """Use the new content of a file of networks, or return the problems."""
        async with self._one_at_a_time:
            files = self.in_use.files
            if self._closed or entry not in files or files[entry] == packed:
                return ()
            if not any(entry in listener.trusted_proxies for listener in self._as_read.listeners):
                await self._applier.replace_networks({entry: packed})
                return ()
        result = await self.reapply({entry: packed})  # open connections must judge their peers again
        return () if result.ok else result.problems

    async def update_pools(self, names: Collection[str], *, edit: Edit | None = None) -> ReloadResult:
        """Like `reapply`, if only the backends of these pools may have changed. O(their backends).

        `edit` changes the decisions about them as an operator asked. Its exceptions are passed on to the caller. With
        `edit`, an unknown pool raises UnknownBackendError.
        """
        async with self._one_at_a_time:
            if self._closed:
                return self._stopping()
            pools = self._extended.pools
            if edit is not None and (unknown := [name for name in names if name not in pools]):
                raise UnknownBackendError(unknown[0], None, pools)
            result = await self._change_pools([pools[name] for name in sorted(names) if name in pools], edit)
        if edit is not None:  # the operator may stop a deleted backend next
            await self._applier.until_settled()
        return result

    async def update_containers(self) -> ReloadResult:
        """Apply the present containers. If their routes and settings stay, only their pools change."""
        async with self._one_at_a_time:
            if self._closed:
                return self._stopping()
            extended = await self._gatherer.sources.containers.extend(self._as_read)
            pools = self._extended.with_other_backends(extended)
            if pools is not None:
                return await self._change_pools(pools)
            if self._reloads_ended:
                return self._stopping()
            return await self._reapply(self.generation.files)

    def end_reloads(self) -> None:
        """Cancel the running reloads. From now on, only backends can change."""
        self._reloads_ended = True
        self._tasks.cancel()
        self._gatherer.loader.close()

    def close(self) -> None:
        """Refuse all later changes. Call this when the daemon accepts no more connections."""
        self.end_reloads()
        self._closed = True
        self._gatherer.sources.names.forget()

    # ---- the steps

    async def _reload(self, change: Change, sources: Callable[[], Sources] | None) -> ReloadResult:
        async with self._one_reload:
            if sources is None:
                # This reload reads the file now, and would miss later edits. So later callers must start their own.
                del self._requested[change]
            if self._reloads_ended:
                return self._stopping()
            try:
                return await self._read_and_change(change, sources() if sources else Sources(self.shared()))
            except NotUsableError as error:
                return self._refuse(change.cause, error)
            except Exception as error:  # noqa: BLE001 - it is reported
                report_failure("reload", error)
                return self._refuse(change.cause, NotUsableError("an internal error; see `task.failed` in the log"))

    async def _read(self, sources: Sources) -> GoodConfig:
        folders = frozenset(served_paths(self._as_read))
        return await self._gatherer.read(msgspec.structs.replace(sources, folders_in_use=folders))

    async def _read_and_change(self, change: Change, sources: Sources) -> ReloadResult:
        file = await self._read(sources)
        refusals = refusals_of(file.texts) + side_tasks_lost(file.texts, self.texts)
        if refusals and sources.texts is None and self._as_read.listeners:
            raise NotUsableError(*refusals)
        if emptied := file.included.emptied_since(self._included):
            raise NotUsableError(*emptied)
        if change.cause is Cause.COMPARISON:
            async with self._one_at_a_time:
                return await self._change(change, Proposal(file))
        try:
            proposal = await self._gatherer.propose(file)
            if change.cause is Cause.RELOAD and _has_sources(self._as_read):
                await self._applier.until_responsive()
            async with self._one_at_a_time:
                return await self._change(change, proposal)
        finally:
            await self._gatherer.settle(self.generation)

    async def _reapply(self, files: dict[str, bytes], edit: Edit | None = None) -> ReloadResult:
        try:
            return await self._change(Change(Cause.REAPPLY, edit=edit), Proposal(GoodConfig(self._as_read, (), files)))
        except NotUsableError as error:
            return self._refuse(Cause.REAPPLY, error)

    async def _change(self, change: Change, proposal: Proposal) -> ReloadResult:
        """Raises NotUsableError."""
        began = monotonic()
        self._settling.begin()
        inputs = await self._gatherer.gather(change, proposal)
        plan = decide(self.generation, inputs, self._applier.room)
        await asyncio.sleep(0)  # with a large configuration, each step takes tens of milliseconds
        if change.cause.is_dry:
            overrides = self._overrides(plan.target.decisions)
            return ReloadResult(True, self.in_use.number, plan.words, list(plan.warnings), overrides)
        await self._applier.apply(plan, is_reload=change.cause is Cause.RELOAD)
        self._log_change(plan.words, began)
        if plan.lost_sessions:
            log.warning(events.SESSIONS_LOST, problems=_shortened(list(plan.lost_sessions)))
        self._use(plan.target)
        self._settling.settle()
        result = ReloadResult(True, self.in_use.number, plan.words, list(plan.warnings), self._overrides())
        if change.cause is Cause.RELOAD:
            self._included = inputs.file.included
            self.texts = proposal.file.texts
            use_secrets(shared_in(self.texts).get(SECRETS))
            self._on_texts(self.texts)
            self._gatherer.certificates.retry()
            self._report_reload(result)
        return result

    async def _change_pools(self, pools: Sequence[Pool], edit: Edit | None = None) -> ReloadResult:
        """Plan and apply the backends of `pools`, and try again those that had no slot."""
        began = monotonic()
        wanted = {name: self._extended.pools[name] for name in sorted(self._incomplete)}
        wanted |= {pool.name: pool for pool in pools}
        old = self.in_use.part(list(wanted))
        inputs = await self._gatherer.gather_pools(self._extended.part(wanted.values()), edit)
        target = target_of(inputs, self._applier.room)
        words = pool_changes_in_words(old, target)
        try:
            await self._applier.apply_pools(old, target, words)
        except NotUsableError as error:
            return self._refuse(Cause.REAPPLY, error)
        self._extended.update(pools)
        self._incomplete = target.incomplete
        self._gatherer.sources.names.update_pools(target.config, target.resolution)
        words += target.decisions.ended
        self._log_change(words, began)
        return ReloadResult(True, self.in_use.number, words, [])

    @vital("reload")
    def _use(self, target: Target) -> None:
        """Record that the workers use the configuration of `target`."""
        self._as_read = target.as_read
        self._extended = PoolTable(target.extended)
        self._incomplete = target.incomplete
        self._gatherer.follow(target)

    # ---- results

    @contained("reload")
    def _report_reload(self, result: ReloadResult) -> None:
        if not result.changes:
            log.info(events.RELOAD_UNNEEDED, generation=result.generation)
        self._log_overrides()
        self._on_result(result)

    def _overrides(self, plan: DecisionsPlan | None = None) -> list[Override]:
        return [each for each in self._gatherer.decisions.overrides(plan) if each.differs]

    @contained("reload")
    def _log_overrides(self) -> None:
        if overrides := self._overrides():
            log.warning(events.FILE_OVERRIDDEN, overrides=_shortened([str(each) for each in overrides]))

    @contained("reload")
    def _log_change(self, words: list[str], began: float) -> None:
        if words:
            duration_ms = round((monotonic() - began) * 1000)
            log.info(events.RELOADED, generation=self.in_use.number, changes=_shortened(words), duration_ms=duration_ms)

    def _stopping(self) -> ReloadResult:
        return ReloadResult(False, self.in_use.number, [], [STOPPING])

    def _refuse(self, cause: Cause, error: NotUsableError) -> ReloadResult:
        kind = TransientRefusal if error.passing else ReloadResult
        result = kind(False, self.in_use.number, [], error.problems)
        if not cause.is_dry:
            log.error(events.RELOAD_REFUSED, generation=result.generation, problems=_shortened(error.problems))
        if cause is Cause.RELOAD:
            self._on_result(result)
        return result


def _has_sources(file: Config) -> bool:
    """Whether backends can change without an operator."""
    has_names = any(one.service or is_name(one) for pool in file.pools for one in pool.backends)
    return has_names or file.containers is not None or any(pool.backends_from for pool in file.pools)


def _shortened(words: list[str]) -> list[str]:
    return words if len(words) <= LOGGED_MAX else [*words[:LOGGED_MAX], f"and {len(words) - LOGGED_MAX:,} more"]
