"""All cluster functions of a balancer in one object, which the supervisor starts, configures and ends."""

from collections.abc import Callable
from functools import partial

from balancer.admin.authors import Author
from balancer.admin.deployments import Relayed
from balancer.config.model import Config
from balancer.fleet.compaction import Compaction
from balancer.fleet.duties import Duty
from balancer.fleet.host import Decisions, Host, StateFile
from balancer.fleet.key_space import KeySpace
from balancer.fleet.link import ClusterLink, warn_of_faults
from balancer.fleet.order_relay import SHARED_CONFIG, OrderRelay
from balancer.fleet.presence.cluster_problems import ClusterProblems
from balancer.fleet.presence.differing_pools import Releases
from balancer.fleet.presence.membership import Membership
from balancer.fleet.presence.reports import Reports
from balancer.fleet.presence.roster import Roster
from balancer.fleet.presence.survey import Survey
from balancer.fleet.presence.told_incidents import ToldIncidents
from balancer.fleet.saved.history import History
from balancer.fleet.saved.session_secret import SessionSecret
from balancer.fleet.shared.cluster_decisions import ClusterDecisions
from balancer.fleet.shared.cluster_events import ClusterEvents
from balancer.fleet.shared.cluster_purges import ClusterPurges
from balancer.fleet.shared.drained_work import DrainedWork
from balancer.fleet.shared.history_keys import ClusterHistory
from balancer.fleet.shared.revocations import RevokedCredentials
from balancer.fleet.shared.shared_limits import SharedLimits
from balancer.fleet.shared.shared_session_secret import SharedSessionSecret
from balancer.fleet.shared_config.follower import Follower, Start
from balancer.fleet.shared_config.requests import SharedConfigRequests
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
        host: Host,
        *,
        token: TokenWatch,
        counted: Aggregate,
        decisions: Decisions,
        history: History,
        session_secret: SessionSecret,
        revocations: StateFile,
        tell_revocations: Callable[[dict[str, frozenset[str]]], None],
        limit_memory: tuple[memoryview, int],
        start: Start,
    ) -> None:
        self._host = host
        self.link = link
        self.token = token
        keys = self.keys = KeySpace(link, token, host.signers)
        self.nodes = keys.nodes
        self.reports = Reports(keys, host.report)
        self.membership = Membership(link, self.nodes)
        self.releases = Releases(keys, self.reports)
        self.roster = Roster(link, self.nodes, self.reports, self.membership, self.releases)
        self.problems = ClusterProblems(self.nodes, self.reports, self.roster, self.releases, host.config)
        self.revocations = RevokedCredentials(keys, self.roster, revocations, tell_revocations)
        self.told = ToldIncidents(keys)
        self.survey = Survey(link, self.nodes, self.membership)
        self.changes = ClusterDecisions(keys, decisions, self.membership.balancers, host.apply_again)
        self.clocks = self.changes.clocks
        self.history = ClusterHistory(keys, history)
        self._events = ClusterEvents(keys, history)
        self.drained_work = DrainedWork(keys, self.changes, host.work_at)
        self.limits = SharedLimits(keys, *limit_memory)
        self.purges = ClusterPurges(keys, host)
        self.orders = OrderRelay(keys, self._obey)
        self.session_secret = SharedSessionSecret(keys, session_secret, host.apply_again)
        self.rotation = TokenRotation(keys, self.reports, self.roster)
        self.follower = Follower(keys, host, decisions, start, counted)
        self.shared = SharedConfigRequests(
            keys,
            self.follower,
            self.orders,
            reports=self.reports,
            roster=self.roster,
            survey=self.survey,
            rotation=self.rotation,
        )
        self.paths = self.rotation.paths | self.revocations.paths | self.shared.paths
        self._duty = None
        if link.compacts:
            compaction = Compaction(link.client)
            self._duty = Duty(link, counted, "compaction", compaction.work, in_full_store=compaction.make_room)

    async def _obey(self, pool: str, order: str, author: Author) -> Relayed:
        if pool == SHARED_CONFIG:
            return await self.shared.participant.obey(order)
        return await self._host.obey(pool, order, author)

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
            "cluster changes": self.changes.run,
            "cluster clocks": self.clocks.run,
            "cluster history": self.history.run,
            "cluster drains": self.drained_work.run,
            "cluster rate limits": self.limits.run,
            "cluster purges": self.purges.run,
            "cluster deployments": self.orders.run,
            "cluster sessions": self.session_secret.run,
        }
        if self._duty is not None:
            works["cluster duties"] = self._duty.run
        if self.token.path is not None:
            works["token rotation"] = self.rotation.run
        if self.link.embedded or self.token.path is not None:
            works["cluster events"] = self._events.run
            works["revoked credentials"] = self.revocations.run
        if not self.link.embedded:
            works["cluster roster"] = self.roster.stay_known
            works["etcd version"] = partial(warn_of_faults, self.link)
        await keep_all_running(works)

    async def close(self) -> None:
        await self.link.close()
