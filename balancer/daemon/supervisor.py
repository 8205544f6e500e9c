"""Supervisor: the life of a daemon, from its start or takeover to its stop, restart or upgrade.

`balancer.daemon.startup` opens the sockets and files, and creates the supervisor with them. `Components` does
the work while the daemon serves. This module decides when that work begins and ends, and who owns what two daemons
cannot share: the listening sockets, the runtime folder, the admin address and the cluster member.

    STARTING    -> SERVING       The workers are ready. Until then, a stop signal cancels the start.
    STARTING    -> TAKING_OVER   Our workers accept clients beside those of a predecessor. A stop signal now waits.
    TAKING_OVER -> SERVING       The predecessor has let go.
    SERVING     -> STOPPING      The keeper passes on a stop signal. In a restart, systemd keeps the sockets.
    SERVING     -> RETIRING      A successor serves. Our workers finish their exchanges.

Signals and `upgrade` only ask for a step, and `_run` takes it. From SERVING on, an error here ends the process without
any cleanup, so that the keeper can replace it.

Invariant: the supervisor never carries traffic.
"""

import asyncio
import contextlib
import signal
from enum import IntEnum, auto
from functools import partial

from balancer import __version__
from balancer.admin.changes import RefusedChangeError
from balancer.admin.compiled_parts import COMPILED_PARTS
from balancer.clock import monotonic
from balancer.config.model import Config
from balancer.config.reading.files import Texts
from balancer.daemon.admin.servers import AdminServers
from balancer.daemon.components import Components
from balancer.daemon.handover.heartbeat import Contents, Heartbeat
from balancer.daemon.handover.keeper_link import KeeperLink
from balancer.daemon.handover.stop_request import ONE_STOP, SIGNALS, StopRequest
from balancer.daemon.handover.successor_member import final_state
from balancer.daemon.handover.takeover import Predecessor, Replaced, TakeoverError
from balancer.daemon.handover.upgrade import Successor, UpgradeFailedError
from balancer.daemon.messages.takeover import KnownBackend
from balancer.daemon.messages.worker import BUSY_AFTER_UPGRADE, EXCHANGES_AFTER_UPGRADE, Drain
from balancer.daemon.part import NotUsableError
from balancer.daemon.processes.exit_codes import BAD_CONFIGURATION, CRASHED, OK, UnableError
from balancer.daemon.processes.process_setup import settle_memory
from balancer.daemon.processes.task_failures import crash
from balancer.daemon.processes.worker_process import RefusedError, WorkerError
from balancer.daemon.starting.announcement import print_addresses, tell_commands
from balancer.daemon.starting.opened import Opened
from balancer.daemon.succession import Succession
from balancer.daemon.workers import log_rotation
from balancer.daemon.workers.in_flight_report import InFlightReport
from balancer.daemon.workers.shared_memory import SlotsExhaustedError
from balancer.daemon.workers.shutdown import finish, longest, shut_down, step_down
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.background import Background
from balancer.transport.scheduling.containment import (
    contained,
    keep_running,
    report_failure,
)
from balancer.transport.scheduling.races import first_of

log = get_logger()

_KILLED_WITHIN = 5.0
_FIRST_CHECKS_WITHIN = 2.0  # seconds for which a replacement waits for results, while the orphans still serve


class Phase(IntEnum):
    STARTING = auto()
    TAKING_OVER = auto()
    SERVING = auto()
    STOPPING = auto()
    RETIRING = auto()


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
        replaced: Replaced | None = None,
    ) -> None:
        self._config_path = config_path
        self._bindings = opened.bindings
        self._admin_bindings = opened.admin
        self._runtime = opened.runtime
        self._state_folder = opened.state
        self._files = dict(opened.files)
        self._keeper = keeper
        self._predecessor = predecessor
        self._lost_supervisor = replaced
        self._heartbeat = Heartbeat(
            keeper, opened.bindings, opened.admin, lambda: self._config, opened.texts, contents=self._contents
        )
        self.phase = Phase.STARTING
        self._stop = StopRequest()
        self._replaced: asyncio.Future[tuple[Successor, InFlightReport]] = asyncio.Future()  # when a successor serves
        self._confirming: asyncio.Task[str] | None = None  # waits for the successor's member
        # A reload waits for the end of our start, or of a successor's. Without a supervisor, nobody watched the file.
        self._reload_pending = replaced is not None and config.watch
        # After an error, an upgrade may have stopped halfway.
        self._tasks = Background(partial(report_failure, "supervisor", is_vital=True))
        self._watching: asyncio.Task[None] | None = None
        self._lifeline = -1
        _, self._admin_url = opened.admin.announced[0]
        self._components = Components(
            config,
            config_path,
            opened,
            has_predecessor=predecessor is not None,
            reload=self._reload_later,
            upgrade=self.upgrade,
            on_texts=self._keep_texts,
            lifeline=lambda: self._lifeline,
        )
        self._succession = Succession(self._components)
        self._workers, self._reloader = self._components.workers, self._components.reloader
        self._view, self._member = self._components.view, self._components.member
        tls = self._components.admin_tls
        self._admin = AdminServers(self._components.admin_api, None if tls is None else tls.settings)

    @property
    def _config(self) -> Config:
        return self._components.config

    def _contents(self) -> Contents:
        return Contents(self._reloader.in_use.files, self._components.tokens.last_read)

    def _keep_texts(self, texts: Texts) -> None:
        self._heartbeat.keep_texts(texts)
        self._state_folder.mark_reload(texts.main, self._config)

    async def serve(self) -> int:
        """Run the daemon until it ends. Returns the exit code. Raises UnableError if the daemon cannot serve."""
        asyncio.get_running_loop().set_exception_handler(self._components.failures)
        self._install_signals()
        self._keeper.watch()
        self._lifeline = self._keeper.open_lifeline()
        self._tasks.start(keep_running("heartbeat", self._heartbeat.run))
        began = monotonic()
        self._tasks.start(keep_running("traces", self._components.plane.traces.run))  # also while we retire
        try:
            if self._predecessor is None and self._lost_supervisor is None:
                await self._take_sole_resources()
            return await self._run()
        except Exception as error:
            if self.phase < Phase.SERVING:
                raise
            crash(error)
        finally:
            self._heartbeat.resign()
            if self._watching is not None:
                self._watching.cancel()
            self._reloader.close()
            self._workers.kill()
            await self._workers.end(_KILLED_WITHIN)
            await self._components.parts.close()
            await self._end_member(passes_vote=True)  # after an upgrade, it has ended already
            await self._admin.close()
            await self._stop.unless_at_once(self._components.plane.traces.finish())
            log.info(events.DAEMON_STOPPED, duration_ms=round((monotonic() - began) * 1000))

    async def _take_sole_resources(self) -> None:
        """Take over what two daemons cannot share: the listening sockets, the runtime folder, and the admin address."""
        self._bindings.own()
        await self._workers.lending.http3.update()
        self._admin_bindings.own()
        self._runtime.own()
        self._state_folder.own()
        self._keeper.own_sockets()
        for listening in self._admin_bindings.of_slot(0):
            await self._admin.start(listening)
        tell_commands(self._runtime, self._admin_url, self._config_path, self._config, self._state_folder.path)
        self._components.parts.sole.set()

    def _enter(self, phase: Phase) -> None:
        self.phase = phase
        ready = phase >= Phase.TAKING_OVER  # probes may be waiting already when the admin address opens
        self._view.show_phase(ready=ready, draining=phase > Phase.SERVING, has_successor=phase is Phase.RETIRING)
        if phase > Phase.SERVING:
            self._heartbeat.resign()
            self._reloader.end_reloads()

    async def _run(self) -> int:
        start = asyncio.create_task(self._start())
        await first_of(start, self._stop.in_order)
        if not start.done() and self.phase is Phase.TAKING_OVER:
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
        self._enter(Phase.SERVING)
        self._heartbeat.take_charge()
        self._announce()
        settle_memory()
        assert self._watching is not None  # set by _start
        await first_of(self._stop.in_order, self._replaced, self._watching)
        if self._watching.done():
            self._watching.result()  # raises the error of the task that failed
        if self._replaced.done():
            self._enter(Phase.RETIRING)
            await self._retire(*self._replaced.result())
        else:
            self._enter(Phase.STOPPING)
            self._keeper.stopping(longest(self._config))
            await self._end_in_order()
        return OK

    async def _start(self) -> None:
        is_upgrade = self._predecessor is not None
        await self._reloader.start(self._config, self._files, self._workers.slots, is_upgrade=is_upgrade)
        self._watching = asyncio.create_task(self._components.run())
        if self._lost_supervisor is not None:
            self._member.start()
            await self._components.health.until_all_checked(_FIRST_CHECKS_WITHIN)
            await self._workers.start()
            self._enter(Phase.TAKING_OVER)
            await self._take_sole_resources()  # last, because the orphans still need the files of sockets if we fail
        elif self._predecessor is None:
            self._member.start()
            if self._components.stored_deployments is not None:
                await self._components.stored_deployments.begin()
            await self._workers.start()
        else:
            await self._replace_predecessor(self._predecessor)
            await self._take_sole_resources()
            self._member.start()

    async def _end_member(self, *, passes_vote: bool = False) -> None:
        """End the cluster member. In an ordinary stop, the member works until all workers have ended."""
        if self._components.coordination is not None:
            await self._components.coordination.close()
        await self._member.end(passes_vote=passes_vote)

    # ---- handover between two supervisors

    async def _replace_predecessor(self, predecessor: Predecessor) -> None:
        """Start our workers while the predecessor serves. When all of them are ready, replace the predecessor."""
        self._succession.listen_to(predecessor)
        starting = asyncio.ensure_future(self._workers.start())
        prepared = asyncio.ensure_future(self._workers.all_prepared())
        await first_of(starting, prepared)
        if starting.done():
            prepared.cancel()
            starting.result()  # this raises the error that prevented the start of the workers
        self._succession.take_over(await predecessor.prepared(self._bindings.http3.groups.values()))
        self._workers.let_accept()
        self._enter(Phase.TAKING_OVER)
        await starting
        if not self._runtime.inherited:  # after a kill, the next start would not know the predecessor's folder
            self._state_folder.begin_saving()
        self._heartbeat.take_charge()
        self._keeper.take_charge()
        with contextlib.suppress(TakeoverError):  # the predecessor has died, so its address and folder are free
            wants_reload = await predecessor.serving(
                folder=self._runtime.inherited, cache=self._workers.cache.is_inheriting
            )
            self._reload_pending |= wants_reload  # a signal may have set it during the wait
        self._workers.cache.end_inheriting()

    async def upgrade(self) -> str:
        """Start the installed version, which replaces this daemon. Returns its version.

        Raises UpgradeFailedError if this daemon continues, and RefusedChangeError if the successor's member is down.
        """
        if self._stop.in_order.is_set() or self._replaced.done():
            raise UpgradeFailedError("this daemon is stopping")
        log.info(events.UPGRADE_BEGAN, version=__version__)
        successor = Successor(self._keeper, self._workers.cache.offer, self._bindings.http3.adopt)
        addresses, admin = self._bindings.heritage(), self._admin_bindings.heritage()
        report = InFlightReport(
            self._components.plane.memory, self._view.backends, self._workers.living, successor.counted
        )

        def states() -> list[KnownBackend]:
            report.start()  # just before the new workers accept, so that they respect `max_connections`
            return self._components.standings.known_backends()

        try:
            self._components.save_for_successor()
            await successor.hand_over(
                addresses, admin, self._runtime, states, self._workers.tickets, state=self._state_folder.path
            )
        except UpgradeFailedError as error:
            report.stop()
            log.error(events.UPGRADE_FAILED, error=str(error))  # noqa: TRY400 - the text has the reason
            self._workers.lending.http3.steer()  # the successor may have had the new connections already
            if self._reload_pending and self.phase >= Phase.SERVING:
                self._reload_pending = False
                self._tasks.start(self._reloader.reload_persistently())
            raise
        self._components.plane.metrics.relay_to(successor)
        self._admin.stop_accepting()  # the next command must wait for the successor, because we would refuse it
        self._replaced.set_result((successor, report))
        if self._member.process is not None:
            self._confirming = asyncio.create_task(self._failure_of_member(successor))
            if failure := await self._confirming:
                log.error(events.UPGRADE_INCOMPLETE, error=failure)
                raise RefusedChangeError(failure)
        return successor.version

    async def _failure_of_member(self, successor: Successor) -> str:
        tokens = await self._components.tokens.current()
        found = await final_state(self._admin_url, tokens.full)
        return found.failure(successor.version)

    async def _upgrade_by_signal(self) -> None:
        """Upgrade after a signal. The log shows whether this succeeded. A signal during an upgrade changes nothing."""
        with contextlib.suppress(RefusedChangeError):
            await self._components.operator.upgrade()

    async def _retire(self, successor: Successor, report: InFlightReport) -> None:
        """Give the successor what two daemons cannot share. Then let our workers finish their exchanges."""
        log.info(events.STEPPED_DOWN, version=__version__, successor=successor.version)
        await successor.pass_cache(self._workers.cache.hand_over(is_shared=successor.has_cache))
        await step_down(self._workers, self._bindings, BUSY_AFTER_UPGRADE)
        if self._components.coordination is not None:
            await self._components.coordination.drained_work.announce_successor()
        with contained("statistics"):
            await successor.pass_on(past for part in self._components.parts.all for past in part.hand_over())
        await self._let_go(keep_folder=successor.has_folder)
        with contained("statistics"):
            self._components.plane.metrics.send_totals()
        report.send()
        successor.left(reload=self._reload_pending)
        await self._finish(EXCHANGES_AFTER_UPGRADE, self._config.tunnel_grace)
        report.stop()
        self._reloader.close()
        if self._confirming is not None:
            await first_of(self._confirming, self._stop.in_order)
        if self._predecessor is not None:  # the predecessor's reports reach the successor through this process
            await first_of(self._predecessor.ended, self._stop.in_order)
        await successor.flushed()

    async def _leave(self) -> None:
        """Leave the sockets to systemd for the next daemon, and finish the exchanges of our workers."""
        await self._end_member()
        self._keeper.keep_sockets([sock.fileno() for each in self._bindings.heritage() for sock in each.sockets])
        self._bindings.close_pipes()
        await step_down(self._workers, self._bindings)
        await self._succession.save_for_next_start()
        await self._let_go(keep_folder=False)
        self._keeper.leave()
        await finish(self._workers, self._config.shutdown_grace, self._config.tunnel_grace)

    async def _let_go(self, *, keep_folder: bool) -> None:
        """Stop the tasks that only one daemon may run. Close the admin address, the cluster member and the runtime
        folder. With `keep_folder`, the files in the folder stay, because the successor uses them.
        """
        self._components.retire()
        if self._confirming is None:
            await self._admin.close()
        else:  # the request for the upgrade still waits for its answer
            self._admin.end_soon()
            self._confirming.add_done_callback(lambda _: self._tasks.start(self._admin.close()))
        self._admin_bindings.let_go()
        await self._end_member()
        if self._components.floating is not None:
            self._components.floating.leave_to_next_daemon()
        if keep_folder:
            self._runtime.leave()
        else:
            self._runtime.close()

    # ---- reloads

    def _reload_later(self) -> None:
        """Start a reload after a signal or a change of the file. The log shows whether this succeeded."""
        if self._stop.in_order.is_set():
            return
        if self._components.operator.upgrading:
            self._reload_pending = True
            return
        self._tasks.start(self._reloader.reload_persistently())

    def _announce(self) -> None:
        if self._reload_pending:
            self._reload_pending = False
            self._reload_later()
        log.info(
            events.DAEMON_STARTED,
            version=__version__,
            compiled_parts=COMPILED_PARTS,
            workers=self._config.workers,
            generation=1,
        )
        if (lost := self._lost_supervisor) is not None:
            log.error(events.SUPERVISOR_REPLACED, cause=lost.cause, number=lost.number)
        elif self._runtime.after_crash:
            log.warning(events.DAEMON_RECOVERED)
        member = None if self._member.process is None else self._member.process.url
        count = print_addresses(self._bindings.announced, member, self._admin_bindings.announced)
        self._keeper.ready(f"version {__version__} serves, {count} addresses")

    async def _end_in_order(self) -> None:
        if self._stop.is_restart():
            await self._stop.unless_at_once(self._leave())
            return
        end = partial(
            shut_down, self._config, self._workers, self._bindings, self._view.is_probed, self._reloader.close
        )
        floating = self._components.floating
        await self._stop.unless_at_once(end() if floating is None else floating.stop_with(end))
        await self._succession.save_for_next_start()

    async def _finish(self, grace: float, tunnel_grace: float) -> None:
        """Wait until our workers have no exchanges. After a stop signal, only the usual grace periods apply."""
        finishing = asyncio.ensure_future(self._stop.unless_at_once(finish(self._workers, grace, tunnel_grace)))
        await first_of(finishing, self._stop.in_order)
        if not finishing.done():
            for child in self._workers.ready():
                child.send(Drain("finish", self._config.shutdown_grace, self._config.tunnel_grace))
        await finishing

    # ---- signals

    def _install_signals(self) -> None:
        loop = asyncio.get_running_loop()
        for number in SIGNALS:
            loop.add_signal_handler(number, self._stop_requested_by_signal, number)
        loop.add_signal_handler(signal.SIGHUP, self._reload_requested_by_signal)
        loop.add_signal_handler(signal.SIGUSR1, lambda: log_rotation.reopen(self._config, self._workers.living()))
        loop.add_signal_handler(signal.SIGUSR2, lambda: self._tasks.start(self._upgrade_by_signal()))
        held_back = {signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2}  # blocked since this process started
        signal.pthread_sigmask(signal.SIG_UNBLOCK, held_back)

    def _stop_requested_by_signal(self, number: signal.Signals) -> None:
        if self._keeper.may_have_sent_stop() or self.phase > Phase.SERVING:
            self._stop.signalled(number)
        else:  # `killall` and systemd may signal us just before the keeper
            asyncio.get_running_loop().call_later(ONE_STOP, self._end_if_signalled_alone, number)

    def _end_if_signalled_alone(self, number: signal.Signals) -> None:
        """earlyoom, or an operator in `top`, means this process and not the site. So the workers go on."""
        if self._keeper.may_have_sent_stop() or self.phase > Phase.SERVING:
            return
        self._keeper.abandon(f"it alone got {number.name} (to stop the daemon, signal process {self._keeper.pid})")

    def _reload_requested_by_signal(self) -> None:
        self._components.reopen_moved_logs()
        if self.phase >= Phase.SERVING:
            self._reload_later()
        else:
            self._reload_pending = True  # this signal may mean that the file has changed since it was read
