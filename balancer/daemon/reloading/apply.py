"""The last step of a change: brings a plan into use by a two-phase commit, in which all workers switch, or none.

Invariant: a change that fails before the first Commit leaves everything as it was. An internal error after that
would leave half a change, so it ends the supervisor.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack

from balancer.config.model import Config
from balancer.config.model.pool_table import PoolTable
from balancer.config.renames import Renames
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.messages.worker import Prepare, PreparePools, ReplaceNetworks
from balancer.daemon.part import NotUsableError
from balancer.daemon.privileges.privileges import PrivilegeError
from balancer.daemon.privileges.root_paths import use_root_paths
from balancer.daemon.processes.worker_process import RefusedError
from balancer.daemon.reloading.decide import Room
from balancer.daemon.reloading.generation import Generation
from balancer.daemon.reloading.plan import ReloadPlan, Target
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions
from balancer.daemon.saved_state.session_history import SessionHistory
from balancer.daemon.workers import access_log_file, two_phase_commit
from balancer.daemon.workers.listening_sockets import ListeningSockets, Rebinding
from balancer.daemon.workers.shared_memory import SlotsExhaustedError
from balancer.daemon.workers.shared_memory_slots import SharedMemorySlots
from balancer.daemon.workers.worker_slots import Workers
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.containment import vital
from balancer.transport.scheduling.turns import in_turns
from balancer.transport.sockets.listening import BindError, url

log = get_logger()

type _Taken = tuple[Prepare | PreparePools, Iterator[None]]
"""The message for the workers, and the steps with which the supervisor uses it when all workers are ready."""


class Applier:
    """Owns the generation in use.

    `configure` gives a final generation to the rest of the daemon, and yields to let other tasks run. `configure_pools`
    is like `configure`, and gets the old and the new part.
    """

    def __init__(
        self,
        *,
        workers: Workers,
        sockets: ListeningSockets,
        slots: SharedMemorySlots,
        health: HealthChecks,
        decisions: AppliedDecisions,
        sessions: SessionHistory,
        configure: Callable[[Prepare], Iterator[None]],
        configure_pools: Callable[[Prepare, Prepare], Iterator[None]],
    ) -> None:
        self._workers = workers
        self._sockets = sockets
        self._slots = slots
        self._health = health
        self._decisions = decisions
        self._sessions = sessions
        self._configure = configure
        self._configure_pools = configure_pools
        self._generation: Generation | None = None
        self._pool_commits = two_phase_commit.PoolCommits()

    @property
    def has_started(self) -> bool:
        return self._generation is not None

    @property
    def in_use(self) -> Generation:
        assert self._generation is not None, "start comes first"
        return self._generation

    @property
    def room(self) -> Room:
        return Room(self._slots.fitting, self._workers.slots_for, self._sockets.plan)

    async def until_responsive(self) -> None:
        await self._workers.until_responsive()

    async def until_settled(self) -> None:
        """Wait for the workers that lag behind a change of backends."""
        await self._pool_commits.settled()

    async def start(self, target: Target, files: dict[str, bytes], worker_slots: Sequence[int]) -> None:
        """Make the first generation, which the workers prepare when they start. Raises SlotsExhaustedError."""
        await self._health.make_ready(target.config, files)
        backends, columns = self._slots.take(1, target.config, target.resolution)
        backends = self._sessions.with_pasts(target.config, backends)
        self._sessions.use(target.config, backends)
        first = Prepare(1, target.config, backends, files, columns, self._workers.rows(worker_slots))
        self._generation = Generation(first)
        for _ in self._configure(first):
            pass
        self._decisions.use(target.decisions)

    async def apply(self, plan: ReloadPlan, *, is_reload: bool) -> None:
        """Raises NotUsableError. A missing log holds back only a reload, and no renewed certificate or container."""
        if plan.changes:
            await self._switch(plan, is_reload=is_reload)
        else:
            self._decisions.use(plan.target.decisions)

    async def apply_pools(self, old: Prepare, target: Target, changes: Sequence[str]) -> None:
        """Like `apply`. `target` replaces the part `old`."""
        if changes:
            await self._switch_pools(old, target)
        else:
            self._decisions.update_pools(target.decisions, target.config)

    async def replace_networks(self, files: dict[str, bytes]) -> None:
        """This needs only one phase, because a worker has nothing to prepare or refuse."""
        async with self._workers.gate.alone():
            self.in_use.replace_files(files)
            for worker in self._workers.configured():
                worker.send(ReplaceNetworks(files))

    async def _switch(self, plan: ReloadPlan, *, is_reload: bool) -> None:
        """Open what the plan needs. Let all workers prepare the new generation, and then let them use it.

        If this raises NotUsableError, nothing has changed, and everything that this method opened is closed.
        """
        target, number = plan.target, self.in_use.number + 1
        try:
            await self._health.make_ready(target.config, plan.files)
        except ValueError as error:
            raise NotUsableError(str(error)) from error
        try:
            with ExitStack() as opened:
                rows = self._workers.rows(plan.worker_slots)
                if plan.only_pools and rows == self.in_use.whole.rows:
                    generation, use = self._take_pools(number, plan)
                else:
                    generation, use = self._take_whole(number, plan, rows)
                opened.callback(self._slots.release, number)
                await asyncio.sleep(0)
                sockets = self._sockets.rebind(plan.sockets, plan.worker_slots)
                opened.callback(self._sockets.undo, sockets)
                async with self._workers.gate.alone():
                    workers = self._workers.configured()
                    access_log_file.make_all_ready(target.config, lenient=not is_reload)
                    problems, passing = await two_phase_commit.prepare(workers, generation)
                    if problems:
                        raise NotUsableError(*problems, passing=passing)
                    # The change cannot be undone from here on. Workers that start later prepare this generation.
                    opened.pop_all()
                    opened.enter_context(vital("reload"))
                    use_root_paths(target.config.root_paths)
                    await in_turns(use)
                    self._decisions.use(target.decisions)  # before the Commit, so that a drain has no gap
                    await two_phase_commit.commit(workers, generation)
                    await self._workers.lending.switch(sockets)
                    await self._workers.resize(plan.worker_slots)
        except (SlotsExhaustedError, BindError, PrivilegeError) as error:
            raise NotUsableError(str(error)) from error
        _log_listeners(sockets, target.config)

    def _take_whole(self, number: int, plan: ReloadPlan, rows: tuple[int, ...]) -> _Taken:
        config = plan.target.config
        backends, columns = self._slots.take(number, config, plan.target.resolution, plan.renames)
        generation = Prepare(number, config, self._sessions.with_pasts(config, backends), plan.files, columns, rows)
        return generation, self._use_whole(generation, plan.renames)

    def _use_whole(self, generation: Prepare, renames: Renames) -> Iterator[None]:
        self._generation = Generation(generation)
        self._slots.rename(renames)
        self._sessions.use(generation.config, generation.backends)
        yield from self._configure(generation)

    def _take_pools(self, number: int, plan: ReloadPlan) -> _Taken:
        table = PoolTable(plan.target.config)
        part = table.part(table.pools[name] for name in plan.only_pools)
        backends = self._slots.take_for_pools(number, part, plan.target.resolution)
        old, new = self.in_use.part(plan.only_pools), Prepare(number, part, backends, plan.files)
        return PreparePools(number, part.pools, backends), self._use_edited_pools(old, new)

    def _use_edited_pools(self, old: Prepare, new: Prepare) -> Iterator[None]:
        yield from self._use_pools(old, new)
        self._decisions.configure(self.in_use.table.config)

    def _use_pools(self, old: Prepare, new: Prepare) -> Iterator[None]:
        self.in_use.update(new)
        self._sessions.use(new.config, new.backends, is_part=True)
        self._slots.update_pools(old, new)
        yield from self._configure_pools(old, new)

    async def _switch_pools(self, old: Prepare, target: Target) -> None:
        number = old.generation + 1
        try:
            backends = self._slots.take_for_pools(number, target.config, target.resolution)
        except SlotsExhaustedError as error:
            raise NotUsableError(str(error)) from error
        backends = self._sessions.with_pasts(target.config, backends, is_part=True)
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
                opened.enter_context(vital("reload"))
                await in_turns(self._use_pools(old, new))
                self._decisions.update_pools(target.decisions, target.config)
                await self._pool_commits.commit(workers, message, prepared)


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
