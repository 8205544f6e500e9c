"""Supervisor: starts workers and keeps them running, answers at the admin address, and stops or hands over cleanly.

`balancer.daemon.starting.startup` opens the sockets and files, and creates the supervisor with them. The other modules
of this package are its parts. Invariant: the supervisor never carries traffic.
"""

import asyncio
import contextlib
import os
import signal
from collections.abc import Coroutine, Iterator
from itertools import chain
from random import Random
from typing import Any

from balancer import __version__
from balancer.admin.api import AdminApi
from balancer.admin.changes import RefusedChangeError, ReloadResult
from balancer.admin.tokens import Tokens
from balancer.clock import monotonic
from balancer.config.model import Config
from balancer.daemon.acme.automatic_certificates import AutomaticCertificates
from balancer.daemon.admin.admin_view import AdminView
from balancer.daemon.admin.explanations import Explanations
from balancer.daemon.admin.operator import Operator
from balancer.daemon.admin.request_view import RequestView
from balancer.daemon.admin.traffic_view import TrafficView
from balancer.daemon.cluster.joining import join
from balancer.daemon.cluster.member_process import member_of
from balancer.daemon.containers.container_routes import ContainerRoutes
from balancer.daemon.handover.keeper_link import KeeperLink
from balancer.daemon.handover.takeover import Predecessor, TakeoverError
from balancer.daemon.handover.takeover_messages import Past
from balancer.daemon.handover.upgrade import Successor, UpgradeFailedError
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.health.standings import Standings
from balancer.daemon.loading.certificates_in_use import CertificatesInUse
from balancer.daemon.loading.config_watch import ConfigWatch
from balancer.daemon.loading.loader import Loader
from balancer.daemon.loading.replaced_files import ReplacedFiles
from balancer.daemon.names.backend_names import BackendNames
from balancer.daemon.names.name_refresh import NameRefresh
from balancer.daemon.names.saved_names import SavedNames
from balancer.daemon.privileges import runtime_dir
from balancer.daemon.privileges.privileges import PrivilegeError
from balancer.daemon.processes.exit_codes import BAD_CONFIGURATION, CRASHED, OK, UnableError
from balancer.daemon.processes.process_setup import settle_memory
from balancer.daemon.processes.stop_request import SIGNALS, StopRequest
from balancer.daemon.reloading.plan import NotUsableError
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_live_changes import AppliedLiveChanges
from balancer.daemon.saved_state.session_secret import SessionSecret
from balancer.daemon.starting.announcement import print_addresses
from balancer.daemon.starting.opened import Opened
from balancer.daemon.trace_export import TraceExport
from balancer.daemon.workers import access_log_file
from balancer.daemon.workers.in_flight_report import InFlightReport
from balancer.daemon.workers.messages import (
    BackendStates,
    Counters,
    Drain,
    EndTunnels,
    LogLevel,
    Outcomes,
    Prepare,
    Start,
)
from balancer.daemon.workers.shared_memory import ROWS_MIN, Area, SharedMemory, SlotsExhaustedError
from balancer.daemon.workers.shared_memory_slots import SharedMemorySlots, room_for
from balancer.daemon.workers.shutdown import finish, longest, shut_down, step_down
from balancer.daemon.workers.worker_process import RefusedError, WorkerError
from balancer.daemon.workers.worker_slots import Workers
from balancer.telemetry import events, logs
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.compiled_parts import COMPILED_PARTS
from balancer.telemetry.exemplars import add_exemplars
from balancer.telemetry.logs import get_logger
from balancer.telemetry.metrics import BOUNDS, FAMILIES
from balancer.telemetry.recent_events import RECENT
from balancer.telemetry.registry import Sample
from balancer.transport.api.http_server import HttpServer
from balancer.transport.sockets import connection_balancing

log = get_logger()

_KILLED_WITHIN = 5.0
BUSY_AFTER_UPGRADE = 30.0  # seconds for which the old daemon still takes new requests on busy HTTP/2 connections
EXCHANGES_AFTER_UPGRADE = 6 * 3600.0  # seconds that the old daemon has to finish its exchanges, such as downloads
PREDECESSOR = 1000  # in the metrics, worker N of the predecessor has the number 1000 + N


class Supervisor:
    """Runs the daemon. Create it inside the running event loop."""

    def __init__(
        self,
        config: Config,
        config_path: str,
        opened: Opened,
        *,
        keeper: KeeperLink,
        predecessor: Predecessor | None = None,
    ) -> None:
        self._config = config
        self._bindings = opened.bindings
        self._admin_bindings = opened.admin
        self._runtime = opened.runtime
        self._files = dict(opened.files)
        self._keeper = keeper
        self._predecessor = predecessor
        self._successor: Successor | None = None  # set when the successor serves
        self._stop = StopRequest()
        self._succeeded = asyncio.Event()  # set when a successor serves
        self._is_sole_daemon = asyncio.Event()  # set when no other daemon uses the admin address
        self._reload_when_ready = False
        self._has_clients = False  # set when our workers accept connections, even if the predecessor still runs
        self._reload_requested = False  # whether a reload was requested while a successor was starting
        self._successor_has_totals = False  # if True, the successor has our metrics and needs all changes
        self._tasks: set[asyncio.Task[Any]] = set()
        self._watching: asyncio.Task[None] | None = None
        self._member_task: asyncio.Task[None] | None = None
        ((_, self._admin_url),) = opened.admin.announced
        self._make_parts(config_path, opened)

    def _make_parts(self, config_path: str, opened: Opened) -> None:
        """Create every part of the daemon. A part is created after the parts that it uses."""
        config, folder, rng, counted = self._config, self._runtime.path, Random(), Aggregate()
        self._counted, self._private = counted, (os.path.abspath(config_path), os.path.abspath(folder))
        rows = max(config.workers, ROWS_MIN, self._bindings.slots)
        self._memory = SharedMemory.create(rows=rows, backends=room_for(config), clients=config.rate_limit_clients)
        self._inboxes = [connection_balancing.pair() for _ in range(rows)]
        workers = self._workers = Workers(
            config.workers,
            bindings=self._bindings,
            memory=self._memory,
            inboxes=self._inboxes,
            supervisor=self,
            accept=self._predecessor is None,
        )
        self._standings = Standings(
            send=workers.send,
            workers=lambda: [child.slot for child in workers.ready()],
            counted=counted,
            rng=rng,
            now=monotonic,
            in_flight=lambda slot: self._memory.total(Area.IN_FLIGHT, slot),
        )
        self._health = HealthChecks(self._standings, rng)
        self._slots = SharedMemorySlots(self._memory, counted, workers.pull_counters)
        self._member = member_of(config, counted, opened, bind=self._predecessor is None)
        parts = self._parts = join(config.coordination, self._member, counted, folder)
        self._live = AppliedLiveChanges(
            folder,
            self._standings,
            registered=None if parts is None else parts.discovery,
            everywhere=None if parts is None else parts.changes,
        )
        loader, names = Loader(config_path), BackendNames(saved=SavedNames(folder / runtime_dir.KNOWN_NAMES))
        self._automatic = AutomaticCertificates(workers, counted, rng, parts)
        containers, session_secret = ContainerRoutes(folder), SessionSecret(self._runtime)
        self._reloader = Reloader(
            loader=loader,
            workers=workers,
            sockets=self._bindings,
            slots=self._slots,
            names=names,
            health=self._health,
            live=self._live,
            certificates=self._automatic,
            containers=containers,
            session_secret=session_secret,
            supervisor=self,
            included=opened.included,
        )
        self._operator = Operator(
            self._live,
            self._standings,
            self._reloader,
            upgrade=self.upgrade,
            end_tunnels=self._end_tunnels,
            reopen_logs=self._reopen_moved_logs,
        )
        if parts is not None:
            parts.connect(self._operator.reapply, session_secret)
            parts.limits.connect(self._memory, workers)
            parts.purges.connect(workers.cache)
        self._name_refresh = NameRefresh(names, counted, self._operator.reapply)
        self._watch = ConfigWatch(
            config_path, self._reload_later, lambda: self._config.watch, lambda: self._config.include
        )
        self._replaced_files = ReplacedFiles(self._reloader, loader.read_replaced)
        self._certificates = CertificatesInUse(counted)
        self._traces = TraceExport(rng)
        self._make_admin(opened.tokens, names, containers)

    def _make_admin(self, tokens: Tokens, names: BackendNames, containers: ContainerRoutes) -> None:
        self._view = AdminView(
            self._config,
            self._counted,
            self._memory,
            self._workers,
            self._standings,
            operator=self._operator,
            warnings=lambda: self._certificates.warnings() + self._replaced_files.problems,
            automatic=self._automatic,
            names=names,
            containers=containers,
            parts=self._parts,
        )
        self._traffic = TrafficView(self._view, self._workers.pull_counters)
        self._requests = RequestView(self._workers.pull_counters, self._view.kept)
        explanations = Explanations(self.generation_in_use, self._view.pools, self._standings.standing)
        further = self._traffic.paths | self._requests.paths | explanations.paths | self._view.cache.paths
        api = AdminApi(self._view, tokens, frozenset(self._config.admin.hosts), self._operator, further)
        self._admin = HttpServer(api)

    async def serve(self) -> int:
        """Run the daemon until it ends. Returns the exit code. Raises UnableError if the daemon cannot serve."""
        self._install_signals()
        self._keeper.watch()
        began = monotonic()
        self._in_background(self._traces.run())  # this task goes on after an upgrade, while our workers finish
        try:
            if self._predecessor is None:
                await self._take_sole_resources()
            return await self._run()
        finally:
            if self._watching is not None:
                self._watching.cancel()
            self._reloader.close()
            self._workers.kill()
            await self._workers.end(_KILLED_WITHIN)
            await self._end_member()
            await self._admin.close()
            await self._stop.unless_at_once(self._traces.finish())
            log.info(events.DAEMON_STOPPED, duration_ms=round((monotonic() - began) * 1000))

    async def _take_sole_resources(self) -> None:
        """Take over what two daemons cannot share: the listening sockets, the runtime folder, and the admin address."""
        self._bindings.own()
        self._admin_bindings.own()
        self._runtime.own()
        self._keeper.own_sockets()
        (listening, *_) = self._admin_bindings.of_slot(0)
        await self._admin.start(listening.sock)
        self._runtime.write(runtime_dir.ADMIN_URL, f"{self._admin_url}\n")
        self._is_sole_daemon.set()

    async def _run(self) -> int:
        stop = asyncio.ensure_future(self._stop.in_order.wait())
        start = asyncio.ensure_future(self._start())
        first: set[asyncio.Future[Any]] = {stop, start}
        await asyncio.wait(first, return_when=asyncio.FIRST_COMPLETED)
        if not start.done() and self._has_clients:
            await asyncio.wait({start})  # do not interrupt a takeover that has begun; it has a deadline
        if not start.done():
            start.cancel()
            return OK  # the daemon was asked to stop before it served
        try:
            start.result()
        except RefusedError as error:
            raise UnableError("\n".join(error.problems), BAD_CONFIGURATION) from error
        except (SlotsExhaustedError, NotUsableError) as error:
            raise UnableError(error, BAD_CONFIGURATION) from error
        except (WorkerError, TakeoverError) as error:
            raise UnableError(error, CRASHED) from error
        self._announce()
        settle_memory()
        assert self._watching is not None  # set by _start
        succeeded = asyncio.ensure_future(self._succeeded.wait())
        over: set[asyncio.Future[Any]] = {stop, succeeded, self._workers.failed, self._watching}
        await asyncio.wait(over, return_when=asyncio.FIRST_COMPLETED)
        if self._workers.failed.done():
            # This raises the error that ended the daemon. It is a bug in our code, so its traceback must be logged.
            self._workers.failed.result()
        if self._watching.done():
            self._watching.result()  # raises the error of the task that failed
        if succeeded.done():
            await self._retire()
        else:
            self._keeper.stopping(longest(self._config))
            await self._end_in_order()
        return OK

    async def _start(self) -> None:
        await self._reloader.start(self._config, self._files, self._workers.slots)
        self._watching = asyncio.create_task(self._run_tasks())
        if self._predecessor is None:
            self._start_member()
            await self._workers.start()
        else:
            await self._take_over(self._predecessor)
            self._start_member()

    def _start_member(self) -> None:
        if self._member is not None:
            self._member_task = asyncio.create_task(self._member.run())
        else:
            (self._runtime.path / runtime_dir.EARLIER_MEMBER).unlink(missing_ok=True)

    async def _run_tasks(self) -> None:
        """Run the tasks that last as long as the daemon. Some tasks wait until no other daemon runs."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._health.run())
            tasks.create_task(self._traffic.run())
            tasks.create_task(self._workers.tickets.run())
            tasks.create_task(self._slots.tidy(self._current, self._workers.oldest_in_use))
            tasks.create_task(self._reloader.follow_containers(self._operator.reapply, self._is_sole_daemon))
            await self._is_sole_daemon.wait()
            for part in (self._watch, self._replaced_files, self._certificates, self._name_refresh, self._automatic):
                tasks.create_task(part.run())
            if self._parts is not None:
                tasks.create_task(self._parts.run())

    async def _end_member(self) -> None:
        """End the cluster member. In an ordinary stop, the member works until all workers have ended."""
        if self._parts:
            await self._parts.close()
        if self._member is None:
            return
        await self._member.stop()
        self._member.close()
        if self._member_task is not None:
            self._member_task.cancel()

    # ---- handover between two supervisors

    async def _take_over(self, predecessor: Predecessor) -> None:
        """Start our workers while the predecessor serves. When all of them are ready, replace the predecessor."""
        predecessor.cache = self._workers.cache.inherit
        predecessor.connect(counted=self._counted_before, gone=self._gone_before, past=self._remember)
        starting = asyncio.ensure_future(self._workers.start())
        prepared = asyncio.ensure_future(self._workers.all_prepared())
        first: set[asyncio.Future[Any]] = {starting, prepared}
        await asyncio.wait(first, return_when=asyncio.FIRST_COMPLETED)
        if starting.done():
            prepared.cancel()
            starting.result()  # this raises the error that prevented the start of the workers
        known = await predecessor.prepared()
        self._live.take_over(self._standings.remember(known.backends))
        self._workers.tickets.take_over(known.tickets, known.tickets_since)
        self._workers.let_accept()
        self._has_clients = True
        await starting
        self._keeper.take_charge()
        with contextlib.suppress(TakeoverError):  # the predecessor has died, so its address and folder are free
            self._reload_when_ready |= await predecessor.serving(
                folder=self._runtime.inherited, cache=self._workers.cache.is_inheriting
            )
        self._workers.cache.end_inheriting()
        await self._take_sole_resources()

    def _remember(self, past: Past) -> None:
        self._traffic.remember(past)
        self._requests.kept.add(past.requests)

    def _counted_before(self, worker: int, samples: list[Sample]) -> None:
        for sample in samples:
            with contextlib.suppress(ValueError):  # the predecessor may have metrics that this version does not have
                self.counted(PREDECESSOR + worker, [sample])
        if worker < 0:  # the samples are the totals of all earlier daemons
            self._view.counted_earlier(samples)

    def _gone_before(self, worker: int) -> None:
        self._counted.worker_gone(PREDECESSOR + worker)
        if self._successor is not None:
            self._successor.worker_gone(PREDECESSOR + worker)

    async def upgrade(self) -> str:
        """Start the installed version, which replaces this daemon. Returns its version. Raises UpgradeFailedError."""
        if self._stop.in_order.is_set() or self._succeeded.is_set():
            raise UpgradeFailedError("this daemon is stopping")
        log.info(events.UPGRADE_BEGAN, version=__version__)
        successor = Successor(self._keeper, self._workers.cache.offer)
        addresses, admin = self._bindings.heritage(), self._admin_bindings.heritage()
        states, tickets = self._standings.known_backends, self._workers.tickets
        try:
            await successor.hand_over(addresses, admin, self._runtime, states, tickets)
        except UpgradeFailedError as error:
            log.error(events.UPGRADE_FAILED, error=str(error))  # noqa: TRY400 - the text has the reason
            if self._reload_requested:
                self._reload_requested = False
                self._in_background(self._reloader.reload_persistently())
            raise
        self._successor = successor
        self._admin.stop_accepting()  # the next command must wait for the successor, because we would refuse it
        self._succeeded.set()
        return successor.version

    def _end_tunnels(self, slots: frozenset[int]) -> None:
        self._workers.send_all(EndTunnels(slots))

    async def _upgrade_by_signal(self) -> None:
        """Upgrade after a signal. The log shows whether this succeeded. A signal during an upgrade changes nothing."""
        with contextlib.suppress(RefusedChangeError):
            await self._operator.upgrade()

    async def _retire(self) -> None:
        """Give the successor what two daemons cannot share. Then let our workers finish their exchanges."""
        successor = self._successor
        assert successor is not None
        log.info(events.STEPPED_DOWN, version=__version__, successor=successor.version)
        self._view.draining = True
        self._reloader.close()
        await successor.pass_cache(self._workers.cache.hand_over(is_shared=successor.has_cache))
        await step_down(self._workers, self._bindings, BUSY_AFTER_UPGRADE)
        if self._parts is not None:
            await self._parts.drained_work.announce_successor()
        await successor.pass_on(chain(self._traffic.past(), self._requests.past()))
        await self._let_go(keep_folder=successor.has_folder)
        successor.counted(-1, self._counted.totals())
        self._successor_has_totals = True
        report = InFlightReport(self._memory, self._view.backends(), self._workers.living, successor.counted)
        report.send()
        successor.left(reload=self._reload_requested)
        reporting = asyncio.ensure_future(report.keep_sending())
        await self._finish(EXCHANGES_AFTER_UPGRADE, self._config.tunnel_grace)
        reporting.cancel()
        if self._predecessor is not None:  # the predecessor's reports reach the successor through this process
            await self._predecessor.wait_for_end(self._stop.in_order, self._stop.at_once)
        await successor.flushed()

    async def _leave(self) -> None:
        """Leave the sockets to systemd for the next daemon, and finish the exchanges of our workers."""
        await self._end_member()
        self._keeper.keep_sockets([sock.fileno() for each in self._bindings.heritage() for sock in each.sockets])
        await step_down(self._workers, self._bindings)
        await self._let_go(keep_folder=False)
        self._keeper.leave()
        await finish(self._workers, self._config.shutdown_grace, self._config.tunnel_grace)

    async def _let_go(self, *, keep_folder: bool) -> None:
        """Stop the tasks that only one daemon may run. Close the admin address, the cluster member and the runtime
        folder. With `keep_folder`, the files in the folder stay, because the successor uses them. Health checks
        continue for pools with a role, because our workers still have connections to their backends.
        """
        if self._watching is not None:
            self._watching.cancel()
            self._watching = asyncio.create_task(self._health.run_for_roles())
        await self._admin.close()
        self._admin_bindings.let_go()
        await self._end_member()
        if keep_folder:
            self._runtime.leave()
        else:
            self._runtime.close()

    # ---- the configuration (for `Reloader`)

    def generation_changes(self, generation: Prepare) -> Iterator[None]:
        """Configure every part for a generation that the workers are about to use.

        The workers receive the messages of this method before they use the generation. Other tasks may run at each
        `yield`.
        """
        config, backends = generation.config, generation.backends
        log_before, self._config = self._config.log, config
        self._live.configure(config)
        self._traces.configure(config.tracing)
        self._workers.cache.configure(config)
        self._view.serve_generation(generation.generation, config, backends)
        yield
        yield from self._standings.configure_in_slices(config, backends, starting=generation.generation == 1)
        yield
        self._health.configure(config, backends, generation.files)
        yield from self._certificates.configure(config, generation.files)
        if self._parts is not None:
            yield from self._parts.configure(config, backends)
        level = config.log.level
        if level != log_before.level:
            logs.set_level(level)
            self._workers.send_all(LogLevel(level))
            if self._member is not None:
                self._member.set_level(level)

    def reload_ended(self, result: ReloadResult) -> None:
        self._view.reload_ended(result)

    def _reload_later(self) -> None:
        """Start a reload after a signal or a change of the file. The log shows whether this succeeded."""
        if self._stop.in_order.is_set():
            return
        if self._operator.upgrading:
            self._reload_requested = True
            return
        self._in_background(self._reloader.reload_persistently())

    def _in_background(self, work: Coroutine[Any, Any, object]) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._task_ended)

    def _task_ended(self, task: "asyncio.Task[object]") -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None and not self._workers.failed.done():
            self._workers.failed.set_exception(task.exception() or RuntimeError("unknown"))

    def _current(self) -> tuple[int, Config]:
        return self._reloader.generation.generation, self._reloader.generation.config

    def _announce(self) -> None:
        self._view.ready = True
        if self._reload_when_ready:
            self._reload_later()
        log.info(
            events.DAEMON_STARTED,
            version=__version__,
            compiled_parts=COMPILED_PARTS,
            workers=self._config.workers,
            generation=1,
        )
        member = None if self._member is None else self._member.url
        count = print_addresses(self._bindings.announced, member, self._admin_url)
        self._keeper.ready(f"version {__version__} serves, {count} addresses")

    async def _end_in_order(self) -> None:
        self._view.draining = True
        self._reloader.close()
        if self._stop.is_restart():
            ending = self._leave()
        else:
            ending = shut_down(self._config, self._workers, self._bindings, self._view.is_probed)
        await self._stop.unless_at_once(ending)

    async def _finish(self, grace: float, tunnel_grace: float) -> None:
        """Wait until our workers have no exchanges. After a stop signal, only the usual grace periods apply."""
        finishing = asyncio.ensure_future(self._stop.unless_at_once(finish(self._workers, grace, tunnel_grace)))
        stop = asyncio.ensure_future(self._stop.in_order.wait())
        first: set[asyncio.Future[Any]] = {finishing, stop}
        await asyncio.wait(first, return_when=asyncio.FIRST_COMPLETED)
        if not finishing.done():
            if self._stop.is_restart():
                self._keeper.leave()
            for child in self._workers.ready():
                child.send(Drain("finish", self._config.shutdown_grace, self._config.tunnel_grace))
        stop.cancel()
        await finishing

    # ---- signals

    def _install_signals(self) -> None:
        loop = asyncio.get_running_loop()
        for number in SIGNALS:
            loop.add_signal_handler(number, self._stop.signalled, number)
        loop.add_signal_handler(signal.SIGHUP, self._reload_requested_by_signal)
        loop.add_signal_handler(signal.SIGUSR1, lambda: access_log_file.reopen(self._config, self._workers.living()))
        loop.add_signal_handler(signal.SIGUSR2, lambda: self._in_background(self._upgrade_by_signal()))
        held_back = {signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2}  # blocked since this process started
        signal.pthread_sigmask(signal.SIG_UNBLOCK, held_back)

    def _reopen_moved_logs(self) -> None:
        """Scripts for logrotate ask for a reload. So this comes first, and does not depend on the reload's result."""
        access_log_file.reopen(self._config, self._workers.living(), if_moved=True)

    def _reload_requested_by_signal(self) -> None:
        self._reopen_moved_logs()
        if self._view.ready:
            self._reload_later()
        else:
            self._reload_when_ready = True  # this signal may mean that the file has changed since it was read

    # ---- what the worker slots ask and report (for `Workers`)

    def orders(self, slot: int, channel: int) -> Start:
        with contextlib.suppress(PrivilegeError):  # if this fails, the worker logs the reason
            access_log_file.make_all_ready(self._config)
        return Start(
            worker=slot,
            rows=self._memory.rows,
            backend_columns=self._memory.backend_columns,
            channel=channel,
            memory=self._memory.fd,
            inbox=self._inboxes[slot][0].fileno(),
            outlets=tuple(outlet.fileno() for _, outlet in self._inboxes),
            log=self._config.log,
            bounds=BOUNDS,
            families=tuple(FAMILIES),
            limits=self._memory.limits,
            queues=self._memory.queues,
            private=self._private,
        )

    def generation_in_use(self) -> Prepare:
        return self._reloader.generation

    def welcome(self, slot: int) -> BackendStates:
        return self._standings.welcome(slot)

    def outcomes(self, slot: int, message: Outcomes) -> None:
        self._standings.outcomes(slot, message)

    def reported(self, slot: int, report: Counters) -> None:
        self.counted(slot, report.samples)
        self._standings.results(report.results)
        RECENT.add(report.events)
        if report.recorded is not None:
            self._requests.kept.add(report.recorded.requests, report.recorded.skipped)
            self._traces.add(report.recorded)
            add_exemplars(self._counted, report.recorded.requests)

    def counted(self, slot: int, samples: list[Sample]) -> None:
        """Add the metrics that a worker has reported, and pass the report on to a successor."""
        self._counted.add(slot, samples)
        if self._successor_has_totals and self._successor is not None:
            self._successor.counted(slot, samples)

    def worker_gone(self, slot: int) -> None:
        """Forget the gauges of a worker that has ended. Other workers take over its trial requests."""
        if self._successor is not None:
            self._successor.worker_gone(slot)
        self._counted.worker_gone(slot)
        self._standings.worker_gone(slot)
        if slot not in self._workers.slots:
            self._view.forget_worker(slot)
