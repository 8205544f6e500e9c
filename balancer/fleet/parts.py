"""All cluster functions of a balancer in one object, which the supervisor starts, configures and ends."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from balancer.admin.changes import ReloadResult
from balancer.config.model import Config
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.daemon.sources.registered.discovery import Discovery
from balancer.fleet.compaction import Compaction
from balancer.fleet.duties import Duties
from balancer.fleet.link import ClusterLink, warn_of_faults
from balancer.fleet.order_relay import OrderRelay
from balancer.fleet.presence.cluster_problems import ClusterProblems
from balancer.fleet.presence.differing_pools import Releases
from balancer.fleet.presence.membership import Membership
from balancer.fleet.presence.nodes import Nodes
from balancer.fleet.presence.reports import Reports
from balancer.fleet.presence.roster import Roster
from balancer.fleet.presence.survey import Survey
from balancer.fleet.presence.told_incidents import ToldIncidents
from balancer.fleet.saved.history import History
from balancer.fleet.saved.session_secret import SessionSecret
from balancer.fleet.shared.cluster_decisions import ClusterDecisions
from balancer.fleet.shared.cluster_purges import ClusterPurges
from balancer.fleet.shared.deployment_keys import DeploymentKeys
from balancer.fleet.shared.drained_work import DrainedWork
from balancer.fleet.shared.history_keys import ClusterHistory
from balancer.fleet.shared.revocations import RevokedCredentials
from balancer.fleet.shared.shared_limits import SharedLimits
from balancer.fleet.shared.shared_session_secret import SharedSessionSecret
from balancer.fleet.token_rotation import TokenRotation
from balancer.fleet.token_watch import TokenWatch
from balancer.telemetry.aggregate import Aggregate
from balancer.transport.scheduling.containment import Work, keep_all_running


class ClusterParts:
    """The cluster functions of a balancer. Create the object inside the running event loop.

    `run` runs until it is cancelled. Call `close` after that. Call `configure` for each generation of the configuration
    that comes into use. Only `run`, `close`, `survey` and `roster` wait for the cluster.
    """

    def __init__(
        self,
        link: ClusterLink,
        counted: Aggregate,
        folder: Path,
        found: FoundBackends,
        *,
        history: History,
        token: TokenWatch | None = None,
    ) -> None:
        self.link = link
        self.token = token or TokenWatch()
        self.nodes = Nodes(link)
        self.reports = Reports(link, self.nodes)
        self.membership = Membership(link, self.nodes)
        self.releases = Releases(link, self.nodes, self.reports)
        self.roster = Roster(link, self.nodes, self.reports, self.membership, self.releases)
        self.problems = ClusterProblems(link, self.nodes, self.reports, self.roster, self.releases)
        self.revocations = RevokedCredentials(link, self.nodes, self.roster)
        self.told = ToldIncidents(link, self.nodes)
        self.survey = Survey(link, self.nodes, self.membership)
        self.duties = Duties(link, counted)
        self.changes = ClusterDecisions(link, self.membership.balancers)
        self.history = ClusterHistory(link, history)
        self.discovery = Discovery(link, found, folder)
        self.drained_work = DrainedWork(link, self.nodes, self.changes)
        self.limits = SharedLimits(link, self.nodes)
        self.purges = ClusterPurges(link, self.nodes)
        self.orders = OrderRelay(link, self.nodes)
        self.deployments = DeploymentKeys(link)
        self.session_secret = SharedSessionSecret(link, self.token)
        self.rotation = TokenRotation(link, self.reports, self.token, self.roster)
        self.rotation.renewals.append(self.session_secret.seal_again)
        self.token.listeners.append(self.changes.verify_again)
        if link.compacts:
            compaction = Compaction(link.client)
            self.duties.add("compaction", compaction.work, in_full_store=compaction.make_room)

    def connect(self, reapply: Callable[[], Awaitable[ReloadResult]], secret: SessionSecret) -> None:
        """Set the function that applies the configuration again.

        Also set this balancer's secret for sticky sessions.
        """
        self.session_secret.connect(secret, reapply)

    def configure(self, config: Config) -> None:
        self.session_secret.configure(config)

    async def run(self) -> None:
        works: dict[str, Work] = {
            "cluster nodes": self.nodes.run,
            "cluster reports": self.reports.run,
            "cluster problems": self.membership.run,
            "cluster releases": self.releases.run,
            "missing balancers": self.roster.run,
            "cluster messages": self.told.run,
            "cluster duties": self.duties.run,
            "cluster changes": self.changes.run,
            "cluster history": self.history.run,
            "cluster registrations": self.discovery.watch,
            "cluster drains": self.drained_work.run,
            "cluster rate limits": self.limits.run,
            "cluster purges": self.purges.run,
            "cluster deployments": self.orders.run,
            "stored deployments": self.deployments.run,
            "cluster sessions": self.session_secret.run,
        }
        if self.token.path is not None:
            works["token rotation"] = self.rotation.run
        if self.link.embedded or self.token.path is not None:
            works["revoked credentials"] = self.revocations.run
        if not self.link.embedded:
            works["cluster roster"] = self.roster.stay_known
            works["etcd version"] = partial(warn_of_faults, self.link)
        await keep_all_running(works)

    async def close(self) -> None:
        await self.link.close()
