"""Builds the fleet of a daemon, and answers what the fleet asks of it. `balancer.fleet.host` explains each method."""

import asyncio
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import NamedTuple

from balancer.admin.authors import Author
from balancer.admin.changes import RefusedChangeError, ReloadResult
from balancer.admin.deployments import Relayed
from balancer.admin.problems.kinds import Problem
from balancer.admin.request_search import SEARCH
from balancer.admin.tokens import Tokens
from balancer.config.model import Config, Coordination
from balancer.config.reading.files import Texts
from balancer.daemon.admin.admin_view import AdminView
from balancer.daemon.admin.operator import Operator
from balancer.daemon.admin.own_report import OwnReport
from balancer.daemon.admin.request_view import RequestView
from balancer.daemon.admin.token_files import TokenFiles
from balancer.daemon.data_plane import DataPlane
from balancer.daemon.deployments.cluster_deployments import ClusterDeployments
from balancer.daemon.deployments.deployments import Deployments
from balancer.daemon.loading.loader_messages import Sources
from balancer.daemon.member_process.member_process import MemberProcess
from balancer.daemon.part import Part, Stage, Task
from balancer.daemon.reloading.lost_pools import LostPools
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions
from balancer.daemon.saved_state.saved_file import REMEDY
from balancer.daemon.saved_state.state_folder import save_shared
from balancer.daemon.secret_files import read_credential
from balancer.daemon.starting.opened import Opened
from balancer.daemon.workers import limit_memory
from balancer.fleet.host import Tried, Wanted
from balancer.fleet.link import ClusterLink
from balancer.fleet.parts import ClusterParts
from balancer.fleet.presence.report import Report
from balancer.fleet.saved.history import History
from balancer.fleet.saved.session_secret import SessionSecret
from balancer.fleet.shared_config.follower import Start
from balancer.fleet.token_watch import TokenWatch
from balancer.fleet.values import ListedPurge
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()


class Later(NamedTuple):
    """The parts that use the fleet, and so are built after it."""

    tokens: TokenFiles
    reloader: Reloader
    operator: Operator
    view: AdminView
    own_report: OwnReport
    requests: RequestView
    deployments: Deployments
    stored_deployments: ClusterDeployments | None


class DaemonHost(Part):
    def __init__(
        self,
        settings: Coordination,
        opened: Opened,
        later: Callable[[], Later],
        *,
        member: MemberProcess | None,
        token: TokenWatch,
        decisions: AppliedDecisions,
        history: History,
        session_secret: SessionSecret,
        plane: DataPlane,
    ) -> None:
        self._later = later
        self._decisions = decisions
        self._cache = plane.workers.cache
        self._lost_pools = LostPools(plane.health, plane.standings)
        self._directory = opened.state.path
        self._save_problem = ""
        self.fleet = ClusterParts(
            ClusterLink(settings, None if member is None else member.connections, read_credential),
            self,
            token=token,
            counted=plane.counted,
            decisions=decisions,
            history=history,
            session_secret=session_secret,
            revocations=opened.state.revocations,
            tell_revocations=(lambda _: None) if member is None else member.set_revocations,
            limit_memory=limit_memory.attach(plane.memory.limits, plane.memory.rows),
            start=Start(opened.shared, opened.texts, is_fresh=not opened.runtime.inherited),
        )
        self.paths = self.fleet.paths

    def tasks(self) -> Iterator[Task]:
        yield Task(Stage.SOLE, "cluster", self.fleet.run)
        yield Task(Stage.SERVING, "shared configurations", self.fleet.shared.run)

    def problems(self) -> list[Problem]:
        return [*self.fleet.rotation.problems(), *self.fleet.follower.problems(), *self.fleet.clocks.problems()]

    def readiness(self) -> str | None:
        return self.fleet.follower.why_not_ready()

    # ---- what the fleet asks

    def config(self) -> Config:
        return self._later().view.config

    def texts(self) -> Texts:
        return self._later().reloader.texts

    async def signers(self) -> Tokens:
        return await self._later().tokens.signers()

    async def report(self) -> Report:
        return await self._later().own_report.current()

    def work_at(self, pool: str, name: str) -> int:
        return self._later().view.work_at(pool, name)

    async def obey(self, pool: str, order: str, author: Author) -> Relayed:
        if pool == SEARCH:
            return await self._later().requests.answer_other_balancer(order)
        return await self._later().deployments.obey(pool, order, author)

    async def purge(self, missed: Callable[[str | None], Sequence[ListedPurge]], newest: str) -> bool:
        for purge in missed(self._cache.last_purge):
            await self._cache.purge(purge, purge.by, may_be_old=self._cache.last_purge is None)
        self._cache.note_purges_up_to(newest)
        return not self._cache.has_successor

    async def apply_again(self, pools: Collection[str] | None = None) -> ReloadResult:
        reloader = self._later().reloader
        return await (reloader.reapply() if pools is None else reloader.update_pools(pools))

    async def until_caught_up(self) -> None:
        if stored := self._later().stored_deployments:
            await stored.until_caught_up()

    async def reload(
        self, wanted: Callable[[], Wanted] | None, *, dry_run: bool = False, ends_trial: bool = False
    ) -> ReloadResult:
        sources = None if wanted is None else lambda: _sources_of(wanted())
        edit = self._decisions.without_trial if ends_trial else None
        try:
            return await self._later().operator.reload(dry_run=dry_run, discard_live=False, sources=sources, edit=edit)
        except RefusedChangeError as error:
            return ReloadResult(False, 0, problems=[str(error)])

    async def try_reload(self, wanted: Callable[[], Wanted]) -> Tried:
        reloader = self._later().reloader
        baseline = self._lost_pools.baseline(reloader.generation)
        result, texts = await self.reload(wanted), reloader.texts
        if not result.ok:
            return Tried(result, texts)
        return Tried(result, texts, *await self._lost_pools.since(baseline, reloader.generation))

    async def save_shared(self, content: bytes) -> str:
        try:
            await asyncio.to_thread(save_shared, self._directory, content)
            problem = ""
        except OSError as error:
            problem = f"{self._directory}: {error.strerror}"
            if problem != self._save_problem:
                log.warning(events.STATE_NOT_SAVED, path=str(self._directory), error=error.strerror, remedy=REMEDY)
        self._save_problem = problem
        return problem


def _sources_of(wanted: Wanted) -> Sources:
    return Sources(dict(wanted.shared), wanted.texts, wanted.pushed)
