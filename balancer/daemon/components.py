"""Builds the parts of a supervisor, and configures them in order. `part` has their lifecycle.

Invariant: a part gets what it needs when it is built, and never knows `Components` or the supervisor.
"""

from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from balancer.admin.api import AdminApi
from balancer.admin.changes import ReloadResult
from balancer.admin.removed_backends import RemovedBackends
from balancer.clock import wall
from balancer.config.model import Config, Coordination
from balancer.config.model.pool_tls import SYSTEM_AUTHORITIES
from balancer.config.reading.files import Texts
from balancer.daemon.acme.automatic_certificates import AutomaticCertificates
from balancer.daemon.admin.admin_view import AdminView
from balancer.daemon.admin.explanations import Explanations
from balancer.daemon.admin.generated_token import GeneratedToken
from balancer.daemon.admin.history_view import HistoryView
from balancer.daemon.admin.operator import Operator
from balancer.daemon.admin.own_report import OwnReport
from balancer.daemon.admin.process import process_paths
from balancer.daemon.admin.request_view import RequestView
from balancer.daemon.admin.restriction_requests import RestrictionRequests
from balancer.daemon.admin.servers import port_problems
from balancer.daemon.admin.token_files import TokenFiles
from balancer.daemon.admin.traffic_view import TrafficView
from balancer.daemon.data_plane import DataPlane
from balancer.daemon.deployments.cluster_deployments import ClusterDeployments
from balancer.daemon.deployments.deployments import Deployments
from balancer.daemon.loading.certificates_in_use import CertificatesInUse
from balancer.daemon.loading.loader import Loader
from balancer.daemon.messages.worker import EndTunnels, LogLevel, Prepare
from balancer.daemon.notify.notifier import Notifier
from balancer.daemon.own_member import OwnMember
from balancer.daemon.part import Parts, Stage, Task
from balancer.daemon.processes.task_failures import TaskFailures
from balancer.daemon.reloading.apply import Applier
from balancer.daemon.reloading.config_watch import ConfigWatch
from balancer.daemon.reloading.gather import Gatherer
from balancer.daemon.reloading.network_watch import NetworkWatch
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.reloading.replaced_files import ReplacedFiles
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions
from balancer.daemon.saved_state.session_history import SessionHistory
from balancer.daemon.secret_files import read_cluster_token
from balancer.daemon.sources.all_sources import AllSources
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.daemon.sources.source import SourceContext
from balancer.daemon.starting.opened import Opened
from balancer.daemon.workers import log_rotation
from balancer.daemon.workers.shared_memory import Area
from balancer.fleet.saved.history import History
from balancer.fleet.saved.session_secret import SessionSecret
from balancer.fleet.token_watch import TokenWatch
from balancer.telemetry import logs
from balancer.telemetry.metrics import TASK_FAILURES
from balancer.transport.scheduling.containment import contained

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.daemon.admin.admin_tls import AdminTls
    from balancer.fleet.parts import ClusterParts
    from balancer.floating.address import FloatingAddress


class Components:
    """Create it inside the running event loop. `config` is the configuration in use.

    `reload()` starts a reload in the background. `Operator`, `Reloader` and `Workers` describe the other callbacks.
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
        on_texts: Callable[[Texts], None] = lambda texts: None,
        lifeline: Callable[[], int] = lambda: -1,
    ) -> None:
        self.config, self._opened, self._state = config, opened, opened.state
        self.parts, self._rng = Parts(), Random()
        self.plane: DataPlane = DataPlane(
            config,
            config_path,
            opened,
            self.parts,
            in_use=lambda: self.reloader.in_use,
            sources=lambda: self.sources,
            view=lambda: self.view,
            limit_use=lambda used: None if self.coordination is None else self.coordination.limits.used(used),
            lifeline=lifeline,
            accept=not has_predecessor,
        )
        self.workers, self.standings, self.health = self.plane.workers, self.plane.standings, self.plane.health
        self._counted = self.plane.counted
        self.failures = TaskFailures(lambda task: self._counted.increment(TASK_FAILURES, (task,)), callbacks=True)
        self._make_credentials(bind=not has_predecessor)
        self._make_backends()
        self._make_reloader(config_path, reload, on_texts)
        self._make_operator(upgrade)
        self.parts.add(HistoryView(self.operator, self.coordination, has_predecessor=has_predecessor))
        self._make_admin()

    def _make_credentials(self, *, bind: bool) -> None:
        config, opened = self.config, self._opened
        token = self.cluster_token = TokenWatch(config.token_file, read_cluster_token)
        self.parts.include(Task(Stage.ALWAYS, "cluster token", token.run), problems=token.problems)
        generated = None if config.admin.token_file else GeneratedToken(self._state.generated_token)
        self.tokens = self.parts.add(TokenFiles(config.admin, opened.tokens, generated, token))
        self.member = self.parts.add(OwnMember(config, self._counted, opened, self.tokens, token, bind=bind))
        self.admin_tls: AdminTls | None = None
        if token.path is not None:
            from balancer.daemon.admin import admin_tls

            self.admin_tls = self.parts.add(admin_tls.AdminTls(config, token))
        self._session_secret = SessionSecret(self._state.session_secret)

    def _make_backends(self) -> None:
        folder, found = self._opened.runtime.path, FoundBackends(self._counted)
        self.history = History(self._state.history)
        self.decisions = AppliedDecisions(
            self._state.decisions,
            self.standings,
            first_pools=self.config.pools,
            registered=found,
            copy_of_cluster=None if self.config.coordination is None else self._state.shared_changes,
            marks=self._state.deployment_marks,
        )
        self.parts.include(Task(Stage.SOLE, "saved state", self._state.keep_saved), problems=self.decisions.problems)
        self.coordination = None if self.config.coordination is None else self._join(self.config.coordination)
        updates = (lambda names: self.reloader.update_pools(names)), (lambda: self.reloader.update_containers())
        context = SourceContext(*updates, self.parts.sole, self.parts.retired)
        serves, cluster = self.standings.serves, self.coordination
        sources = AllSources(found, folder, self._counted, self._rng, context=context, serves=serves, cluster=cluster)
        self.sources: AllSources = self.parts.add(sources)

    def _join(self, settings: Coordination) -> ClusterParts:
        from balancer.daemon.fleet_host import DaemonHost, Later

        def later() -> Later:
            deployments = self._deployments, self.stored_deployments
            reports = self.view, self._own_report, self._requests
            return Later(self.tokens, self.reloader, self.operator, *reports, *deployments)

        host = DaemonHost(
            settings,
            self._opened,
            later,
            member=self.member.process,
            token=self.cluster_token,
            decisions=self.decisions,
            history=self.history,
            session_secret=self._session_secret,
            plane=self.plane,
        )
        return self.parts.add(host).fleet

    def _make_reloader(self, config_path: str, reload: Callable[[], None], on_texts: Callable[[Texts], None]) -> None:
        add, opened, cluster = self.parts.add, self._opened, self.coordination
        loader = Loader(config_path, config=self.config, memo=opened.memo)
        self._automatic = add(
            AutomaticCertificates(self.workers, self._counted, self._rng, lambda: self.reloader.reapply(), cluster)
        )
        self.session_history = SessionHistory(self._state.session_history)
        gatherer = Gatherer(
            loader=loader,
            functions=self.plane.functions,
            sources=self.sources,
            decisions=self.decisions,
            health=self.health,
            certificates=self._automatic,
            session_secret=self._session_secret,
        )
        applier = Applier(
            workers=self.workers,
            sockets=opened.bindings,
            slots=self.plane.slots,
            health=self.health,
            decisions=self.decisions,
            sessions=self.session_history,
            configure=self._configure,
            configure_pools=self._configure_pools,
        )
        self.reloader: Reloader = Reloader(
            gatherer, applier, opened.included, opened.texts, self._reload_ended, shared=self._wanted, on_texts=on_texts
        )
        self._certificates = add(CertificatesInUse(self._counted))
        add(ConfigWatch(config_path, reload, lambda: self.config.watch, lambda: self.config.include))
        add(ReplacedFiles(self.reloader, loader.read_replaced, reread=opened.is_replacement))
        add(NetworkWatch(self.reloader, loader.read_replaced))

    def _make_operator(self, upgrade: Callable[[], Awaitable[str]]) -> None:
        self.stored_deployments: ClusterDeployments | None = None
        self.operator = Operator(
            self.decisions,
            self.standings,
            self.reloader,
            RemovedBackends(partial(self.plane.memory.total, Area.IN_FLIGHT)),
            history=self.history,
            cluster=None if self.coordination is None else self.coordination.changes,
            upgrade=upgrade,
            end_tunnels=lambda slots: self.workers.send_all(EndTunnels(slots)),
            reopen_logs=self.reopen_moved_logs,
        )
        self.view: AdminView = AdminView(
            self.config,
            self._counted,
            self.plane.memory,
            self.workers,
            self.standings,
            operator=self.operator,
            further_problems=self.parts.finders,
            preconditions=self.parts.preconditions,
            automatic=self._automatic,
            sources=self.sources,
            parts=self.coordination,
            floating=lambda: None if self.floating is None else self.floating.status(),
            member_pid=lambda: None if self.member.process is None else self.member.process.pid,
        )
        if self.coordination is not None:
            self._make_cluster(self.coordination)
        self._deployments: Deployments = Deployments(
            self.decisions,
            self.operator,
            self.view,
            standings=self.standings,
            health=self.health,
            reloader=self.reloader,
            state=self._state,
            relay=None if self.coordination is None else self.coordination.orders,
            stored=self.stored_deployments,
        )
        guards = Task(Stage.SOLE, "deployments", partial(self._deployments.watch_guards, self.sources.names))
        self.parts.include(guards, problems=self._deployments.problems, paths=self._deployments.paths)

    def _make_cluster(self, cluster: ClusterParts) -> None:
        from balancer.daemon.deployments.earlier_keys import EarlierKeys  # it imports the parts of a cluster

        stored = self.stored_deployments = ClusterDeployments(
            cluster,
            self.decisions,
            self.operator,
            reloader=self.reloader,
            names=self.sources.names,
            health=self.health,
            state=self._state,
        )
        self.parts.include(Task(Stage.SOLE, "stored deployments", EarlierKeys(cluster, self.decisions).run))
        missed = Task(Stage.SOLE, "missed deployments", lambda: stored.run(self._deployments.is_driven))
        self.parts.include(missed, readiness=stored.readiness)

    def _make_admin(self) -> None:
        add, view, workers, cluster = self.parts.add, self.view, self.workers, self.coordination
        self.floating: FloatingAddress | None = None
        if self.config.floating_address is not None and cluster is not None:
            from balancer.daemon.floating_address import add_floating_address

            self.floating = add_floating_address(self.parts, view, workers, self.standings, cluster)
        self._notifier = add(Notifier(view.survey, view.problem_view.onsets, cluster))
        self._own_report: OwnReport = add(OwnReport(view, cluster, lambda: self._certificates.served))
        add(TrafficView(view, workers.pull_counters))
        self._requests: RequestView = add(RequestView(workers.pull_counters, view.kept, cluster))
        add(Explanations(self._generation, view.backends_of, self.standings.standing, lambda: workers.restrictions))
        add(RestrictionRequests(self.decisions, self.operator, workers, self._generation))
        paths = process_paths(lambda: self.config, lambda: view.draining)
        ports = partial(port_problems, self.config, self._opened.admin)
        self.parts.include(problems=ports, paths=paths | view.cache.paths)
        hosts = frozenset(self.config.admin.hosts).union(() if self.admin_tls is None else self.admin_tls.names)
        revocations = None if cluster is None else cluster.revocations
        self.admin_api = AdminApi(view, self.tokens, hosts, self.operator, self.parts.paths, revocations=revocations)

    async def run(self) -> None:
        self.standings.rule_out_backlogs(self.session_history.servers_without_backlog())
        await self.parts.run(self.workers.started)

    def retire(self) -> None:
        """End the tasks that only one daemon may run, and leave the saved files to the next daemon."""
        self.parts.retire()
        self._state.leave_to_successor()

    def save_for_successor(self) -> None:
        self._deployments.save_for_successor()

    def _configure(self, generation: Prepare) -> Iterator[None]:
        """Configure every part for a generation that the workers are about to use.

        The workers receive the messages of this method before they use the generation. Other tasks may run at each
        `yield`.
        """
        config, backends = generation.config, generation.backends
        log_before, self.config = self.config.log, config
        self.decisions.configure(config)
        self.plane.rotation.configure(config)
        with contained("traces"):
            self.plane.traces.configure(config.tracing, generation.files.get(SYSTEM_AUTHORITIES))
        self._notifier.configure(config.notify)
        self.workers.cache.configure(config)
        self.view.serve_generation(generation.generation, config, backends)
        self.operator.removed.configure(backends, wall())
        yield
        yield from self.standings.configure_in_slices(config, backends, starting=generation.generation == 1)
        yield
        self.sources.configure(config, backends)
        yield
        self.health.configure(config, backends, generation.files)
        self.plane.providers.configure(generation)
        with contained("certificate expiry"):
            yield from self._certificates.configure(config, generation.files)
        if self.coordination is not None:
            self.coordination.configure(config)
        if (level := config.log.level) != log_before.level:
            logs.set_level(level)
            self.workers.send_all(LogLevel(level))
            if self.member.process is not None:
                self.member.process.set_level(level)

    def _configure_pools(self, old: Prepare, new: Prepare) -> Iterator[None]:
        """Like `_configure`, for the parts that know backends. The pools of `new` replace those of `old`."""
        part, backends = new.config, new.backends
        self.config = self.reloader.in_use.table.config
        self.view.update_pools(new.generation, self.config, part.pools, backends)
        self.operator.removed.update_pools(backends, old.backends, wall())
        yield from self.standings.update_pools(part.pools, backends)
        self.health.update_pools(part, backends, old.backends)
        self.plane.providers.update_pools(new)
        self.sources.update_pools(part, backends)

    def _wanted(self) -> dict[str, bytes]:
        return {} if self.coordination is None else self.coordination.follower.wanted()

    def _reload_ended(self, result: ReloadResult) -> None:
        self.view.reload_ended(result)
        if self.coordination is not None:
            self.coordination.follower.reloaded()

    def _generation(self) -> Prepare:
        return self.reloader.generation

    def reopen_moved_logs(self) -> None:
        """Scripts for logrotate ask for a reload. So this comes first, and does not depend on the reload's result."""
        log_rotation.reopen(self.config, self.workers.living(), if_moved=True)
