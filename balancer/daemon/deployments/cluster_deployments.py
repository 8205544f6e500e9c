"""Stores the results of `deploy --cluster` as decisions, and follows those that this balancer has missed.

Invariant: a missed deployment never moves traffic from servers that answer to servers that do not.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial, reduce
from typing import TYPE_CHECKING

from msgspec.structs import replace

from balancer.admin.authors import NOBODY, Author
from balancer.admin.changes import OutOfReachError, RefusedChangeError, UncertainChangeError
from balancer.admin.overrides import command
from balancer.admin.problems.kinds import DEPLOYMENT_NOT_APPLIED, DEPLOYMENT_NOT_STORED, Problem
from balancer.clock import monotonic, wall
from balancer.config.model import Config, Pool
from balancer.daemon.admin.operator import Operator
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.reloading.deployed_pools import DeployedPools
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions
from balancer.daemon.saved_state.state_folder import StateFolder
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.fleet.decisions import upkeep
from balancer.fleet.decisions.decision import Decision, deployment_of
from balancer.fleet.decisions.deployed import addresses_of, listed, regular
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.decisions.shared_deployments import followed, for_cluster, is_replayed
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.races import until_set

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.fleet.parts import ClusterParts

log = get_logger()

# All times are in seconds.
READY_WITHIN = 5.0  # after a start without a majority, the saved state applies; an election is quicker
JOINED_WITHIN = 30.0  # the same for a member that still has to be added; a script may wait for `/readyz` first
FIRST_READ_WITHIN = 3.0  # for so long, a new machine leaves its clients in the backlog
RETURN_WITHIN = 2.0  # the same for one that returns, because a maintenance may have begun meanwhile
CAUGHT_UP_WITHIN = 30.0  # the cluster has answered already, so this is only a bound for a fault
_LOOK_EVERY = 1.0
_STORE_AGAIN_AFTER = 10.0  # after a failure; an etcd logs each denial


class ClusterDeployments:
    def __init__(
        self,
        cluster: ClusterParts,
        live: AppliedDecisions,
        operator: Operator,
        *,
        reloader: Reloader,
        names: BackendNames,
        health: HealthChecks,
        state: StateFolder,
    ) -> None:
        self._cluster = cluster
        self.require_majority = cluster.changes.require_majority
        self._live = live
        self._operator = operator
        self._reloader = reloader
        self._names = names
        self._health = health
        self._has_state = any(file.content for file in (state.decisions, state.deployment_marks, state.member_data_dir))
        self._obstacles: dict[str, str] = {}  # why a missed deployment is not followed, by pool
        self._failures: dict[str, tuple[str, str]] = {}  # the id of a deployment, and why it is not stored, by pool
        self._storing = asyncio.Lock()
        self._store_again_at = 0.0
        self._caught_up = asyncio.Event()
        self._ready_at = 0.0

    # ---- the start

    async def begin(self) -> None:
        """Call this before the workers start, unless they take over from others."""
        member = self._cluster.link.member_settings
        is_new = not self._has_state and (member is None or member.join)
        if has_token := bool((await self._cluster.keys.signers()).full):
            self._ready_at = monotonic() + (JOINED_WITHIN if is_new and member else READY_WITHIN)
        if self._has_state or is_new:  # a founder has missed nothing
            with suppress(TimeoutError):
                async with asyncio.timeout(FIRST_READ_WITHIN if is_new else RETURN_WITHIN):
                    await self._cluster.changes.until_read()
                    if is_new and has_token:
                        await self._caught_up.wait()

    async def until_caught_up(self) -> None:
        """Call this before a reload that the cluster has caused. Its pools must find their stored deployments."""
        await until_set(self._caught_up, CAUGHT_UP_WITHIN)

    def readiness(self) -> str | None:
        if self._caught_up.is_set() or monotonic() >= self._ready_at:
            return None
        return "the deployments of the cluster are not read yet"

    async def run(self, is_driven: Callable[[str, str], bool]) -> None:
        """`is_driven(pool, version)` is whether a command may still finish the pool's deployment under way."""
        while self._live.earlier_keys is None:  # they are read after the decisions
            self._live.deployment_due.clear()
            await self._live.deployment_due.wait()
        while True:
            self._live.deployment_due.clear()
            missed = self._live.changes.missed.values()
            due = [each for each in missed if each.deployed and not is_driven(each.pool, each.deployed.version)]
            self._obstacles = await self._follow(due) if due else {}
            self._caught_up.set()
            unstored = self._unstored()
            if not unstored and not self._live.changes.missed:
                await self._live.deployment_due.wait()
                continue
            await asyncio.sleep(_LOOK_EVERY)  # a command stores its result first, with an entry in the history
            if (
                monotonic() >= self._store_again_at
                and not self._live.is_on_trial
                and (await self._cluster.keys.signers()).full
            ):
                await self._store_late(unstored)

    # ---- following the cluster

    async def _follow(self, due: list[Decision]) -> dict[str, str]:
        """Follow all that can be followed in one edit. Returns the obstacles of the others, by pool."""
        before = self._live.changes
        obstacles = {each.pool: "it is older than the last one here" for each in due if is_replayed(before, each.pool)}
        pools = tuple(self._live.written(each.pool) for each in due if each.pool not in obstacles)
        part = replace(self._reloader.in_use.table.config, pools=pools)
        review = await self._servers().review(reduce(followed, pools, before), part)
        after = review(reduce(followed, pools, before), part)
        stops = await asyncio.gather(*(self._leads_to_stopped_servers(before, after, pool) for pool in pools))
        safe = tuple(pool for pool, would_stop in zip(pools, stops, strict=True) if not would_stop)
        obstacles |= {pool.name: "no server answers there, so the backends stay" for pool in pools if pool not in safe}

        def edit(live: DecisionRecord, _file: Config) -> DecisionRecord:
            for pool in safe:
                is_missed = live.missed.get(pool.name) == before.missed[pool.name]
                if not is_missed or self._live.written_pools.get(pool.name) != pool:
                    raise RefusedChangeError("a pool has changed meanwhile")
            return review(reduce(followed, safe, live), replace(part, pools=safe))

        try:
            if safe:
                await self._operator.edit(safe[0].name, edit)
        except RefusedChangeError as error:
            return obstacles | {pool.name: str(error) for pool in safe}
        for pool in safe:
            deployed = after.deployed[pool.name]
            addresses = listed(addresses_of(deployed.backends))
            log.info(events.DEPLOYMENT_TAKEN, pool=pool.name, backends=addresses, in_use=deployed.in_use)
        return obstacles

    def _servers(self) -> DeployedPools:
        return DeployedPools(self._names, self._health, self._reloader.generation.files)

    async def _leads_to_stopped_servers(self, before: DecisionRecord, after: DecisionRecord, pool: Pool) -> bool:
        """The cluster's deployment may be outdated, for example by one that the cluster could not store."""
        present = regular(before.pool_in_use(pool).backends)
        wanted = regular(after.pool_in_use(pool).backends)
        coming = tuple(entry for entry in wanted if entry.weight)
        if not coming or addresses_of(wanted) == addresses_of(present):
            return False
        servers, config = self._servers(), self._reloader.in_use.table.config
        return not await servers.any_runs(pool, coming, config) and await servers.any_runs(pool, present, config)

    # ---- storing

    async def store(self, pool: str, deployment_id: str, author: Author, what: str) -> str:
        """Store the deployment that a command has just finished. Returns why that has failed, or ""."""
        if not (await self._cluster.keys.signers()).full:
            return "this needs `admin.token_file`, or a cluster token"
        async with self._storing:
            return await self._store(pool, deployment_id, author, what)

    async def _store_late(self, unstored: Collection[str]) -> None:
        for pool in unstored:
            async with self._storing:
                if deployment_id := self._unstored().get(pool):
                    await self._store(pool, deployment_id, NOBODY, "")

    async def _store(self, pool: str, deployment_id: str, author: Author, what: str) -> str:
        failure = "the cluster has another value for the pool"
        try:
            if await self._write(pool, deployment_id, author, what):
                return ""
        except (OutOfReachError, RefusedChangeError, UncertainChangeError) as error:
            failure = str(error)
        self._failures[pool] = deployment_id, failure
        self._store_again_at = monotonic() + _STORE_AGAIN_AFTER
        return failure

    async def _write(self, pool: str, deployment_id: str, author: Author, what: str) -> bool:
        changes, written = self._cluster.changes, self._live.written(pool)
        own = replace(self._live.changes.own_deployments[pool], id=deployment_id, awaits="", is_shared=True)
        own = replace(own, at=wall(), by=author.by or self._cluster.link.name, message=author.message)
        wanted = for_cluster(own, self._live.changes.of_cluster.get(own.subject), written)
        entry = "" if self._cluster.roster.outdated() else what  # 0.10.0 adds one with its own key
        await changes.submit(
            [wanted], partial(upkeep.deploying, is_late=not what), author, entry, is_command=bool(what)
        )
        stored = self._live.changes.of_cluster.get(own.subject)
        if stored is None or stored.id != own.id:
            return False
        if (more := for_cluster(own, stored, written)) != stored:
            await changes.submit([more], lambda *_: upkeep.replacing(stored, more), is_command=False)
        return True

    def _unstored(self) -> dict[str, str]:
        """Return the ids of the cluster-wide deployments that serve here, and that the cluster lacks, by pool."""
        live = self._live.changes
        shared = {each.id for each in live.decisions if each.is_shared}
        unstored = {}
        for pool, own in live.own_deployments.items():
            is_lacking = own.awaits and own.awaits not in shared and own.id in live.placed
            is_lacking = is_lacking and (pool not in live.missed or is_replayed(live, pool))
            deployed = own.deployed if is_lacking else None
            if deployed and deployed.everywhere and not deployed.is_left_by(deployed, self._live.written(pool)):
                unstored[pool] = own.awaits
        return unstored

    def leave_to_outdated(self, pool: str) -> bool:
        """Return whether a balancer of 0.10.0 will store the deployment. If it does not, `run` does so later."""
        shared = self._live.changes.of_cluster.get(deployment_of(pool))
        if not self._cluster.roster.outdated() or (shared is not None and not shared.is_unconverted):
            return False
        self._store_again_at = monotonic() + CAUGHT_UP_WITHIN
        return True

    def refuse_absent_outdated(self) -> None:
        """A balancer of 0.10.0 learns of a deployment that it has missed only if another one of 0.10.0 stores it."""
        roster = self._cluster.roster
        if self._live.earlier_keys and not roster.outdated() and (missing := roster.last_missing()):
            raise RefusedChangeError(
                f"upgrade all balancers first: {', '.join(missing)} may still have 0.10.0, and would miss this "
                f"deployment. Remove each that is gone for good, as with `{roster.removal_of(missing[0])}`"
            )

    # ---- problems

    def problems(self) -> list[Problem]:
        missed = self._live.changes.missed
        problems = [
            DEPLOYMENT_NOT_APPLIED.problem(f"the cluster has {missed[pool]}, but {obstacle}", pool=pool)
            for pool, obstacle in self._obstacles.items()
            if pool in missed
        ]
        for pool, deployment_id in self._unstored().items():
            failed_id, failure = self._failures.get(pool, ("", ""))
            if failed_id == deployment_id:
                text = f"its deployment is not stored, so a new balancer would miss it: {failure}"
                remedy = "Remove that cause. The balancer then stores the deployment by itself."
                problems.append(DEPLOYMENT_NOT_STORED.problem(text, pool=pool, remedy=remedy))
        for each in self._cluster.changes.ignored:
            if each.kind == "deployment" and each.pool in self._live.written_pools:
                text = "the deployment that the cluster has stored is ignored: it is damaged, or has another token"
                deploy = command("deploy", each.pool, "ADDRESS...", "--cluster")
                remedy = f"Give all balancers the same token. Then run {deploy} with the right addresses."
                problems.append(DEPLOYMENT_NOT_STORED.problem(text, pool=each.pool, remedy=remedy))
        return problems
