"""The components of a supervisor: this module creates and connects them, configures them, and runs their tasks.

Invariant: a component gets the objects or callbacks that it needs, and never knows `Components` or the supervisor.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import chain
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

from msgspec.structs import replace

from balancer.admin.api import AdminApi, json_response, reading
from balancer.admin.changes import RefusedChangeError, ReloadResult
from balancer.admin.problems.kinds import ADDRESS_LIST_UNUSABLE
from balancer.clock import monotonic, wall
from balancer.config.model import Config
from balancer.config.model.pool_tls import SYSTEM_AUTHORITIES
from balancer.config.reading.shared_parts import shared_in
from balancer.daemon.acme.automatic_certificates import AutomaticCertificates
from balancer.daemon.admin.admin_view import AdminView
from balancer.daemon.admin.explanations import Explanations
from balancer.daemon.admin.generated_token import GeneratedToken
from balancer.daemon.admin.history_view import history_paths
from balancer.daemon.admin.member_token import MemberToken
from balancer.daemon.admin.operator import Operator
from balancer.daemon.admin.own_report import OwnReport
from balancer.daemon.admin.process import process_paths
from balancer.daemon.admin.removed_backends import RemovedBackends
from balancer.daemon.admin.request_view import RequestView
from balancer.daemon.admin.restriction_requests import RestrictionRequests
from balancer.daemon.admin.servers import port_problems
from balancer.daemon.admin.token_files import TokenFiles
from balancer.daemon.admin.traffic_view import TrafficView
from balancer.daemon.deployments.cluster_deployments import ClusterDeployments
from balancer.daemon.deployments.deployments import Deployments
from balancer.daemon.functions.functions import Functions
from balancer.daemon.handover import successor_member
from balancer.daemon.handover.metrics_relay import TOTALS, MetricsRelay
from balancer.daemon.handover.takeover import Predecessor
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.health.standings import Standings
from balancer.daemon.joining import join
from balancer.daemon.loading.certificates_in_use import CertificatesInUse
from balancer.daemon.loading.loader import Loader
from balancer.daemon.logins.providers import Providers
from balancer.daemon.member_process.member_process import member_of
from balancer.daemon.messages.takeover import Past, TakeOver
from balancer.daemon.messages.worker import BackendStates, Counters, EndTunnels, LogLevel, Prepare
from balancer.daemon.notify.notifier import Notifier
from balancer.daemon.privileges import runtime_dir
from balancer.daemon.processes.task_failures import TaskFailures
from balancer.daemon.reloading.apply import Applier
from balancer.daemon.reloading.config_watch import ConfigWatch
from balancer.daemon.reloading.gather import Gatherer
from balancer.daemon.reloading.network_watch import NetworkWatch
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.reloading.replaced_files import ReplacedFiles
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions
from balancer.daemon.saved_state.session_history import SessionHistory
from balancer.daemon.sources.containers.container_routes import ContainerRoutes
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.daemon.sources.kubernetes.service_backends import ServiceBackends
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.daemon.sources.names.dead_names import DeadNames
from balancer.daemon.sources.names.name_refresh import NameRefresh
from balancer.daemon.sources.names.saved_names import SavedNames
from balancer.daemon.sources.source import Source, SourceContext
from balancer.daemon.starting.missing_parts import MissingParts
from balancer.daemon.starting.opened import Opened
from balancer.daemon.trace_export import TraceExport
from balancer.daemon.workers import log_rotation
from balancer.daemon.workers.in_flight_report import predecessor_loads
from balancer.daemon.workers.log_rotation import RotationWatch
from balancer.daemon.workers.retiring_slots import RetiringSlots
from balancer.daemon.workers.shared_memory import ROWS_MIN, Area, SharedMemory
from balancer.daemon.workers.shared_memory_slots import SHARED_BACKENDS, SharedMemorySlots, room_for
from balancer.daemon.workers.usable_cores import usable_cores
from balancer.daemon.workers.worker_slots import Workers
from balancer.fleet.saved.history import History
from balancer.fleet.saved.session_secret import SessionSecret
from balancer.fleet.token_watch import TokenWatch
from balancer.health.backlogs import LONGEST_SILENCE
from balancer.telemetry import logs
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.exemplars import add_exemplars
from balancer.telemetry.metrics import BACKEND_IN_FLIGHT, CODES, TASK_FAILURES
from balancer.telemetry.recent_events import RECENT
from balancer.telemetry.registry import Sample
from balancer.transport.api.http_server import Request, Response
from balancer.transport.scheduling.containment import (
    Work,
    contained,
    keep_all_running,
    keep_running,
)

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.daemon.admin.admin_tls import AdminTls
    from balancer.fleet.shared_config.requests import SharedConfigRequests


class Components:
    """Create it inside the running event loop. `config` is the configuration in use.

    `reload()` starts a reload in the background. `upgrade()` starts the successor and returns its version.
    """

    def __init__(
        self,
        config: Config,
        config_path: str,
        opened: Opened,
        *,
        has_predecessor: bool,
        reload: Callable[[], None],
        upgrade: Callable[[], Awaitable[str]],
    ) -> None:
        self.config = config
        self._state = opened.state
        folder, rng, counted = opened.runtime.path, Random(), Aggregate()
        self._counted, self.metrics = counted, MetricsRelay(counted)
        self.failures = TaskFailures(lambda task: counted.increment(TASK_FAILURES, (task,)), callbacks=True)
        self._make_workers(opened, config_path, rng, accept=not has_predecessor)
        self.cluster_token = TokenWatch(None if config.coordination is None else config.coordination.token_file)
        self.member = member_of(config, counted, opened, bind=not has_predecessor)
        self.member_upgrade = None
        if self.member is not None:
            from balancer.daemon.member_process.member_upgrade import (
                MemberUpgrade,  # now, before its file can be replaced
            )

            self.member_upgrade = MemberUpgrade(self.member)
            self.member.follow_token(self.cluster_token)
        self._found = FoundBackends(counted)
        self.history = History(self._state.history)
        coordination = self.coordination = join(
            config.coordination,
            self.member,
            counted,
            folder,
            self._found,
            history=self.history,
            token=self.cluster_token,
        )
        self._live = AppliedDecisions(
            self._state.decisions,
            self.standings,
            first_pools=config.pools,
            registered=self._found,
            copy_of_cluster=None if coordination is None else self._state.shared_changes,
        )
        self._make_sources(folder, rng)
        loader = Loader(config_path, config=config, memo=opened.memo)
        self._automatic = AutomaticCertificates(self.workers, counted, rng, coordination)
        session_secret = SessionSecret(self._state.session_secret)
        self._session_history = SessionHistory(self._state.session_history)
        self.reloader = self._make_reloader(opened, loader, session_secret)
        self._automatic.on_change(self.reloader.reapply)
        self.operator = Operator(
            self._live,
            self.standings,
            self.reloader,
            RemovedBackends(lambda slot: self.memory.total(Area.IN_FLIGHT, slot)),
            history=self.history,
            cluster=None if coordination is None else coordination.changes,
            upgrade=upgrade,
            end_tunnels=lambda slots: self.workers.send_all(EndTunnels(slots)),
            reopen_logs=self.reopen_moved_logs,
        )
        self._connect_coordination(session_secret)
        self._watch = ConfigWatch(config_path, reload, lambda: self.config.watch, lambda: self.config.include)
        self._replaced_files = ReplacedFiles(self.reloader, loader.read_replaced, reread=opened.is_replacement)
        self._network_watch = NetworkWatch(self.reloader, loader.read_replaced)
        self._certificates = CertificatesInUse(counted)
        self.traces = TraceExport(rng)
        self._has_predecessor_loads = False
        self._in_charge: asyncio.Task[None] | None = None
        self._retired = asyncio.Event()
        self._make_admin(opened)

    def _make_reloader(self, opened: Opened, loader: Loader, session_secret: SessionSecret) -> Reloader:
        gatherer = Gatherer(
            loader=loader,
            functions=self.functions,
            names=self._names,
            sources=self._sources,
            found=self._found,
            containers=self._containers,
            live=self._live,
            health=self.health,
            certificates=self._automatic,
            session_secret=session_secret,
        )
        applier = Applier(
            workers=self.workers,
            sockets=opened.bindings,
            slots=self._slots,
            health=self.health,
            live=self._live,
            sessions=self._session_history,
            configure=self._configure,
            configure_pools=self._configure_pools,
        )
        return Reloader(gatherer, applier, opened.included, opened.texts, self._reload_ended)

    def _reload_ended(self, result: ReloadResult) -> None:
        self.view.reload_ended(result)
        if self._shared is not None:
            self._shared.follower.reloaded()

    def _make_sources(self, folder: Path, rng: Random) -> None:
        self._names = BackendNames(saved=SavedNames(folder / runtime_dir.KNOWN_NAMES))
        self._name_refresh: NameRefresh = NameRefresh(self._names, self._dead_names, self._counted)
        self._containers = ContainerRoutes(folder)
        self._kubernetes = ServiceBackends(self._found, folder, rng)
        self._sources: list[Source] = [self._name_refresh, self._containers, self._kubernetes]
        if self.coordination is not None:
            self._sources.append(self.coordination.discovery)

    def _connect_coordination(self, session_secret: SessionSecret) -> None:
        if self.coordination is not None:
            self.coordination.connect(self.reloader.reapply, session_secret)
            self.coordination.changes.connect(self._live, self.reloader.update_pools, lambda: self.tokens.signers())
            self.coordination.rotation.connect(lambda: self.tokens.signers())
            revocations, member = self.coordination.revocations, self.member
            if member is not None:
                revocations.listeners.append(lambda: member.set_revocations(revocations.by_name()))
            revocations.connect(self._state.revocations)
            self.coordination.limits.connect(self.memory, self.workers)
            self.coordination.purges.connect(self.workers.cache)

    def _make_workers(self, opened: Opened, config_path: str, rng: Random, *, accept: bool) -> None:
        config = self.config
        rows = max(config.workers, ROWS_MIN, opened.bindings.slots)
        backends = room_for(config)
        if shared_in(opened.texts):  # the start may not know the version that it will serve
            rows = max(rows, usable_cores())
            backends += SHARED_BACKENDS
        self.memory = SharedMemory.create(rows=rows, backends=backends, clients=config.rate_limit_clients)
        self._dead_names = DeadNames(lambda slot: self.standings.serves(slot))
        self.standings: Standings = Standings(
            send=self._send_standings,
            workers=self._serving,
            counted=self._counted,
            rng=rng,
            now=monotonic,
            in_flight=lambda slot: self.memory.total(Area.IN_FLIGHT, slot),
            unreachable=lambda slot: self._name_refresh.unreachable(slot),
            reached=self._dead_names.succeeded,
            check_now=lambda slots: self.health.check_now(slots),
        )
        self.workers: Workers = Workers(
            config.workers,
            bindings=opened.bindings,
            memory=self.memory,
            standings=self.standings,
            private=(os.path.abspath(config_path), os.path.abspath(opened.runtime.path), str(opened.state.path)),
            generation=self._generation,
            on_report=self._worker_reported,
            on_exit=self._worker_exited,
            accept=accept,
        )
        runtime = opened.runtime
        self.functions = Functions(runtime.path, self.workers.oldest_in_use, after_crash=runtime.after_crash)
        saved = runtime.path / runtime_dir.KNOWN_PROVIDERS
        self.providers = Providers(saved, self.standings.standing, self.workers.send_all)
        self.workers.on_login = self.providers.received
        self.health: HealthChecks = HealthChecks(self.standings, rng, self.memory.kinds())
        self._retiring = RetiringSlots(
            self._counted, lambda: [child.slot for child in self.workers.configured()], self.standings.has
        )
        self._slots = SharedMemorySlots(self.memory, self._counted, self.workers.pull_counters, self._retiring)

    def _send_standings(self, slot: int, message: BackendStates) -> None:
        self.workers.send(slot, replace(message, generation=self.reloader.in_use.number))

    def _serving(self) -> list[int]:
        return [child.slot for child in self.workers.ready()]

    def _make_admin(self, opened: Opened) -> None:
        self._missing = MissingParts(self.config, opened.files)
        generated = None if self.config.admin.token_file else GeneratedToken(opened.state.generated_token)
        self.tokens = TokenFiles(self.config.admin, opened.tokens, generated, self.cluster_token)
        self.stored_deployments = self._make_stored_deployments()
        if (stored := self.stored_deployments) is not None:
            self.operator.has_cluster_deployment = lambda pool: bool(stored.stored_addresses(pool))
        self._shared = self._make_shared_config(opened)
        self.view: AdminView = AdminView(
            self.config,
            self._counted,
            self.memory,
            self.workers,
            self.standings,
            operator=self.operator,
            warnings=lambda: self._certificates.warnings() + self._replaced_files.problems + self.tokens.problems,
            further_problems=(
                self._live.problems,
                self._missing.problems,
                self.cluster_token.problems,
                list if self.coordination is None else self.coordination.rotation.problems,
                list if self._shared is None else self._shared.follower.problems,
                partial(port_problems, self.config, opened.admin),
                self.providers.problems,
                lambda: self._deployments.problems(),
                self.functions.problems,
                lambda: self._notifier.problems(),
                lambda: [ADDRESS_LIST_UNUSABLE.problem(text) for text in self._network_watch.problems],
            ),
            automatic=self._automatic,
            names=self._names,
            containers=self._containers,
            kubernetes=self._kubernetes,
            sources=self._sources,
            parts=self.coordination,
            member_pid=lambda: None if self.member is None else self.member.pid,
        )
        self.standings.is_restoring = lambda: not self.view.ready
        self._notifier: Notifier = Notifier(self.view.survey, self.view.problem_view.onsets, self.coordination)
        follower = None if self._shared is None else self._shared.follower
        self._own_report = OwnReport(self.view, self.coordination, follower)
        if self.coordination is not None:
            self.coordination.problems.connect(lambda: self.view.config)
            self.coordination.releases.served = lambda: self._certificates.served
            self.view.problem_view.of_others = self.coordination.problems.of_others
            self.coordination.reports.connect(self._own_report.current)
        self._rotation = RotationWatch(self._reopen_log)
        self._traffic = TrafficView(self.view, self.workers.pull_counters)
        self._requests = RequestView(self.workers.pull_counters, self.view.kept)
        explanations = Explanations(
            self._generation, self.view.backends_of, self.standings.standing, lambda: self.workers.restrictions
        )
        further = self._traffic.paths | self._requests.paths | explanations.paths | self.view.cache.paths
        relay = None if self.coordination is None else self.coordination.orders
        self._deployments: Deployments = Deployments(
            self._live,
            self.operator,
            self.view,
            standings=self.standings,
            health=self.health,
            reloader=self.reloader,
            state=opened.state,
            relay=relay,
            stored=self.stored_deployments,
        )
        if relay is not None:
            relay.connect(self._deployments.obey, self.tokens.signers)
        further |= self._deployments.paths | self._notifier.paths
        further |= process_paths(lambda: self.config, lambda: self.view.draining)
        further |= self._own_report.paths | history_paths(self.history, self.coordination)
        further |= RestrictionRequests(self._live, self.operator, self.workers, lambda: self._generation().config).paths
        if self.coordination is not None:
            further |= self.coordination.rotation.paths | self.coordination.revocations.paths
        if self.stored_deployments is not None:
            self.view.preconditions.append(self.stored_deployments.readiness)
        if self._shared is not None:
            further |= self._shared.paths
            self.view.preconditions.append(self._shared.follower.why_not_ready)
        self._member_token = None
        if self.member is not None:
            _, admin_url = opened.admin.announced[0]
            self._member_token = MemberToken(self.member, self.tokens, admin_url)
            further |= self._member_token.paths
        further[successor_member.PATH] = reading(self._member_state)
        further[successor_member.STOP_PATH] = {"POST": self._stop_member}
        self.admin_tls = self._make_admin_tls()
        hosts = frozenset(self.config.admin.hosts).union(() if self.admin_tls is None else self.admin_tls.names)
        revocations = None if self.coordination is None else self.coordination.revocations
        self.admin_api = AdminApi(self.view, self.tokens, hosts, self.operator, further, revocations=revocations)

    def _make_admin_tls(self) -> AdminTls | None:
        if self.cluster_token.path is None:
            return None
        from balancer.daemon.admin.admin_tls import AdminTls

        return AdminTls(self.config, self.cluster_token)

    def _make_stored_deployments(self) -> ClusterDeployments | None:
        if self.coordination is None:
            return None
        return ClusterDeployments(
            self.coordination,
            self._live,
            self.operator,
            reloader=self.reloader,
            names=self._names,
            health=self.health,
            state=self._state,
            tokens=self.tokens.signers,
        )

    def _make_shared_config(self, opened: Opened) -> SharedConfigRequests | None:
        if self.coordination is None or self.stored_deployments is None:
            return None
        from balancer.daemon.reloading.lost_pools import LostPools
        from balancer.fleet.shared_config.follower import Follower
        from balancer.fleet.shared_config.requests import SharedConfigRequests

        follower = Follower(
            self.coordination.link,
            opened.shared,
            opened.state.path,
            reloader=self.reloader,
            operator=self.operator,
            live=self._live,
            deployments=self.stored_deployments,
            lost_pools=LostPools(self.health, self.standings),
            tokens=self.tokens.signers,
            cluster_token=self.cluster_token,
            counted=self._counted,
            is_fresh_start=not opened.runtime.inherited,
        )
        self.reloader.shared = follower.wanted
        return SharedConfigRequests(self.coordination, follower, self.tokens.signers)

    async def _member_state(self, request: Request) -> Response:
        member = self.member_upgrade
        return json_response(successor_member.MemberState("none") if member is None else await member.state())

    async def _stop_member(self, request: Request) -> Response:
        if self.member_upgrade is None:
            raise RefusedChangeError("this balancer runs no member, because it has no `coordination.embedded`")
        await self.member_upgrade.stop()
        return await self._member_state(request)

    async def run(self, is_sole_daemon: asyncio.Event) -> None:
        """Run all tasks. Backends are followed as long as the daemon has workers, also before and after an upgrade."""
        self.standings.rule_out_backlogs(self._session_history.servers_without_backlog())
        reloader = self.reloader
        context = SourceContext(reloader.update_pools, reloader.update_containers, is_sole_daemon, self._retired)
        always: dict[str, Work] = {
            "slots": partial(self._slots.tidy, self._current, self.workers.oldest_in_use),
            "found backends": partial(self._found.run, reloader.update_pools),
        }
        if self.cluster_token.path is not None:
            always["cluster token"] = self.cluster_token.run
        if self.admin_tls is not None:
            always["admin certificate"] = self.admin_tls.follow
        async with asyncio.TaskGroup() as tasks:
            self._in_charge = tasks.create_task(self._run_in_charge(is_sole_daemon))
            tasks.create_task(keep_all_running(always))
            for source in self._sources:
                tasks.create_task(keep_running("sources of backends", source.run, context))
            await asyncio.wait([self._in_charge])
            tasks.create_task(self.health.run_for_roles())

    def save_for_successor(self) -> None:
        self._deployments.save_for_successor()

    async def save_for_next_start(self) -> None:
        await self.workers.pull_counters()
        if monotonic() < self.workers.last_death + LONGEST_SILENCE:
            return  # nobody has counted the requests that it left at the backends
        with contained("saved state"):
            self._session_history.save_stop(self.standings.servers_without_backlog(self._abandoned_attempts))

    def _abandoned_attempts(self, pool: str, name: str) -> int:
        last_minute = self.view.traffic.attempts.of(pool, name)
        return 0 if last_minute is None else round(last_minute[CODES.index("none")])

    def retire(self) -> None:
        """End the tasks that only one daemon may run, and leave the saved files to the next daemon."""
        assert self._in_charge is not None, "run comes first"
        self._in_charge.cancel()
        self._retired.set()
        self._state.decisions.may_write = False
        self._state.deployment_marks.may_write = False
        self._state.session_history.may_write = False
        self._state.history.may_write = False

    async def _run_in_charge(self, is_sole_daemon: asyncio.Event) -> None:
        """Run the tasks that end with `retire`. Some wait until no other daemon runs."""
        at_once: dict[str, Work] = {"statistics": self._traffic.run, "session tickets": self.workers.tickets.run}
        if self._member_token is not None:
            at_once["member"] = self._member_token.run
        when_sole: dict[str, Work] = {
            "identity providers": self.providers.keep_saved,
            "saved state": self._state.keep_saved,
            "deployments": partial(self._deployments.watch_guards, self._names),
            "configuration watch": self._watch.run,
            "replaced files": self._replaced_files.run,
            "address lists": self._network_watch.run,
            "certificate expiry": self._certificates.run,
            "automatic certificates": self._automatic.run,
        }
        if self.stored_deployments is not None:
            when_sole["missed deployments"] = partial(self.stored_deployments.run, self._deployments.is_driven)
        with_workers: dict[str, Work] = {
            "statistics": self._traffic.record_start,
            "log rotation": self._rotation.run,
            "notify": self._notifier.run,
            "missing parts": partial(self._missing.run, self._generation, self._reopen_log),
        }
        if self._shared is not None:
            with_workers["shared configurations"] = self._shared.run
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.health.run())
            tasks.create_task(keep_all_running(at_once))
            await is_sole_daemon.wait()
            tasks.create_task(keep_all_running(when_sole))
            if self.coordination is not None:
                tasks.create_task(self.coordination.run())
            await self.workers.started.wait()
            tasks.create_task(keep_all_running(with_workers))

    # ---- the configuration

    def _configure(self, generation: Prepare) -> Iterator[None]:
        """Configure every part for a generation that the workers are about to use.

        The workers receive the messages of this method before they use the generation. Other tasks may run at each
        `yield`.
        """
        config, backends = generation.config, generation.backends
        log_before, self.config = self.config.log, config
        self._live.configure(config)
        self._rotation.configure(config)
        with contained("traces"):
            self.traces.configure(config.tracing, generation.files.get(SYSTEM_AUTHORITIES))
        self._notifier.configure(config.notify)
        self.workers.cache.configure(config)
        self.view.serve_generation(generation.generation, config, backends)
        self.operator.removed.configure(backends, wall())
        yield
        yield from self.standings.configure_in_slices(config, backends, starting=generation.generation == 1)
        yield
        self._found.configure(config, backends)
        for source in self._sources:  # no yield here, or a pool's former source could replace the new list
            source.configure(config, backends)
        yield
        self.health.configure(config, backends, generation.files)
        self.providers.configure(generation)
        with contained("certificate expiry"):
            yield from self._certificates.configure(config, generation.files)
        if self.coordination is not None:
            self.coordination.configure(config)
        level = config.log.level
        if level != log_before.level:
            logs.set_level(level)
            self.workers.send_all(LogLevel(level))
            if self.member is not None:
                self.member.set_level(level)

    def _configure_pools(self, old: Prepare, new: Prepare) -> Iterator[None]:
        """Like `_configure`, for the components that know backends. The part `new` replaces the part `old`."""
        part, backends = new.config, new.backends
        self.config = self.reloader.in_use.table.config
        self.view.update_pools(new.generation, self.config, part.pools, backends)
        self.operator.removed.update_pools(backends, old.backends, wall())
        yield from self.standings.update_pools(part.pools, backends)
        self._dead_names.update_pools(part, backends)
        self.health.update_pools(part, backends, old.backends)
        self.providers.update_pools(new)
        self._found.update_pools(part.pools, backends)

    def _generation(self) -> Prepare:
        return self.reloader.generation

    def _current(self) -> tuple[int, Config]:
        return self.reloader.in_use.number, self.reloader.in_use.table.config

    def _reopen_log(self, path: str) -> None:
        if not self._missing.has_log(path):
            log_rotation.reopen_one(path, self.workers.living())

    def reopen_moved_logs(self) -> None:
        """Scripts for logrotate ask for a reload. So this comes first, and does not depend on the reload's result."""
        log_rotation.reopen(self.config, self.workers.living(), if_moved=True)

    # ---- reports of the workers

    def _worker_reported(self, slot: int, report: Counters) -> None:
        with contained("statistics"):
            self.metrics.add(slot, report.samples)
        self.standings.results(report.results)
        RECENT.add(report.events)
        if report.retiring is not None:
            self._retiring.reported(slot, report.retiring)
        if report.recorded is not None:
            self._requests.kept.add(report.recorded.requests, report.recorded.skipped)
            self.traces.add(report.recorded)
            add_exemplars(self._counted, report.recorded.requests)

    def _worker_exited(self, slot: int) -> None:
        """Forget the gauges of the worker. Other workers take over its trial requests."""
        with contained("statistics"):
            self.metrics.worker_gone(slot)
        self.standings.worker_gone(slot)
        if slot not in self.workers.slots:
            self.view.forget_worker(slot)

    # ---- state that survives an upgrade

    def receive_from(self, predecessor: Predecessor) -> None:
        """From now on, accept the predecessor's cache, metrics and history."""
        predecessor.cache = self.workers.cache.inherit
        predecessor.connect(counted=self._inherit_counts, gone=self._old_worker_gone, past=self._inherit_past)

    def _old_worker_gone(self, worker: int) -> None:
        self.metrics.old_worker_gone(worker)
        self._slots.check_series()
        self._send_predecessor_loads()

    def _send_predecessor_loads(self) -> None:
        loads = predecessor_loads(self._generation(), self._counted)
        if loads.in_flight or self._has_predecessor_loads:
            self.workers.send_all(loads)
        self._has_predecessor_loads = bool(loads.in_flight)

    def inherit(self, known: TakeOver) -> None:
        """Raises NotUsableError if this daemon must not take over."""
        self.reloader.check_takeover({backend.pool for backend in known.backends})
        self.standings.remember(known.backends)
        self.workers.tickets.inherit(known.tickets, known.tickets_since)

    @contained("statistics")
    def _inherit_counts(self, worker: int, samples: list[Sample]) -> None:
        self.metrics.add_old(worker, samples)
        if any(sample.family == BACKEND_IN_FLIGHT for sample in samples):
            self._send_predecessor_loads()
        if worker == TOTALS:
            self.view.counted_earlier(samples)
            self._slots.check_series()
        else:
            self.standings.counted_by_predecessor(samples)

    @contained("statistics")
    def _inherit_past(self, past: Past) -> None:
        self._notifier.inherit(past)
        self._traffic.remember(past)
        self._requests.kept.add(past.requests)

    def past(self) -> Iterator[Past]:
        return chain(self._notifier.hand_over(), self._traffic.past(), self._requests.past())
