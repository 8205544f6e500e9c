"""Stores the results of `deploy --cluster`, and applies those that this balancer has missed.

A `Mark` for each pool says which deployment this balancer has dealt with. So a later local deployment, an edit of the
file or `--discard-live` lasts. The marks have a file of their own.

Invariant: a stored deployment never moves traffic from servers that answer to servers that do not.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from balancer.admin.changes import OutOfReachError, RefusedChangeError
from balancer.admin.overrides import command
from balancer.admin.problems.kinds import DEPLOYMENT_NOT_APPLIED, DEPLOYMENT_NOT_STORED, Problem
from balancer.admin.tokens import Tokens
from balancer.clock import monotonic, wall
from balancer.config.model import Config, Pool
from balancer.daemon.admin.operator import Operator
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.overrides.carrying import carried_to
from balancer.daemon.overrides.deployed import Deployed, addresses_of, listed, regular
from balancer.daemon.overrides.deployment_plan import why_not_deployable
from balancer.daemon.overrides.live_changes import LiveChanges
from balancer.daemon.overrides.stored_deployment import Mark, StoredDeployment, with_record, with_result
from balancer.daemon.reloading.deployed_pools import DeployedPools
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state import old_formats
from balancer.daemon.saved_state.applied_live_changes import AppliedLiveChanges
from balancer.daemon.saved_state.saved_json import UnreadableJsonError, decode
from balancer.daemon.saved_state.state_folder import StateFolder
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.daemon.cluster.parts import ClusterParts

log = get_logger()

# All times are in seconds.
READY_WITHIN = 5.0  # after a start without a majority, the saved state applies; an election is quicker
JOINED_WITHIN = 30.0  # the same for a member that still has to be added; a script may wait for `/readyz` first
FIRST_READ_WITHIN = 3.0  # for so long, a new machine leaves its clients in the backlog
CAUGHT_UP_WITHIN = 30.0  # the cluster has answered already, so this is only a bound for a fault
_LOOK_EVERY = 1.0
VERSION = 1


class _Saved(msgspec.Struct, frozen=True):
    version: int
    marks: dict[str, Mark]


class ClusterDeployments:
    def __init__(
        self,
        cluster: ClusterParts,
        live: AppliedLiveChanges,
        operator: Operator,
        *,
        reloader: Reloader,
        names: BackendNames,
        health: HealthChecks,
        state: StateFolder,
        tokens: Callable[[], Awaitable[Tokens]],
    ) -> None:
        self._cluster = cluster
        self._keys = cluster.deployments
        self._live = live
        self._operator = operator
        self._reloader = reloader
        self._names = names
        self._health = health
        self._state = state
        self._tokens = tokens
        self._marks = self._load()
        self._valid: dict[str, StoredDeployment] = {}
        self._invalid: dict[str, str] = {}
        self._obstacles: dict[str, str] = {}  # why a stored deployment is not applied, by pool
        self._kept_for_absent: dict[str, str] = {}  # the id of the deployment, by the pool that the file lacks
        self._caught_up = asyncio.Event()
        self._ready_at = 0.0

    # ---- the start

    async def begin(self) -> None:
        """Call this before the workers start, unless they take over from others. Only a new machine waits here."""
        if not (await self._tokens()).full:
            return
        member = self._cluster.link.member_settings
        saved = (self._state.deployment_marks, self._state.live_changes, self._state.member_data_dir)
        is_new = all(file.content is None for file in saved) and (member is None or member.join)
        self._ready_at = monotonic() + (JOINED_WITHIN if is_new and member else READY_WITHIN)
        if is_new:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._caught_up.wait(), FIRST_READ_WITHIN)

    async def until_caught_up(self) -> None:
        """Call this before a reload that the cluster has caused. Its pools must find their stored deployments."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._caught_up.wait(), CAUGHT_UP_WITHIN)

    def readiness(self) -> str | None:
        if self._caught_up.is_set() or monotonic() >= self._ready_at:
            return None
        return "the deployments of the cluster are not read yet"

    # ---- deployments in which this balancer takes part

    async def finished(self, pool: str, deployment_id: str) -> str:
        """Mark a deployment, and store it if it has an id. Returns why it is not stored, or ""."""
        record = self._live.changes.deployed[pool]
        known = (each.at for each in (self._marks.get(pool), self._valid.get(pool)) if each is not None)
        mark = Mark(deployment_id, max([wall(), *known]))  # another balancer's clock may be ahead
        self._mark(pool, replace(mark, id=""))  # at once, so that no older deployment is taken meanwhile
        if not deployment_id:
            return ""
        token = (await self._tokens()).full
        if not token:
            return "this needs `admin.token_file`"
        try:
            stored = await self._keys.update(pool, token, lambda earlier: with_result(earlier, mark, record))
        except OutOfReachError as error:
            self._mark(pool, mark)
            return str(error)
        assert stored is not None, "`with_result` returns a deployment"
        self._valid[pool] = stored  # `status` may ask before the watch has reported it
        self._invalid.pop(pool, None)
        self._mark(pool, stored.mark)
        return ""

    def stored_addresses(self, pool: str) -> str:
        """Return what a new balancer would apply, or ""."""
        stored = self._valid.get(pool)
        return "" if stored is None or stored.has_ended else listed(addresses_of(stored.record.backends))

    def _is_missed(self, pool: str) -> bool:
        return pool in self._valid and self._valid[pool].is_newer_than(self._marks.get(pool, Mark()))

    # ---- following the cluster

    async def run(self, is_driven: Callable[[str, str], bool]) -> None:
        """`is_driven(pool, version)` is whether a command may still finish the pool's deployment under way."""
        keys = self._keys
        verified_with: str | None = None
        settled: LiveChanges | None = None  # the state for which nothing is left to do
        generation = 0
        while not keys.is_read:
            keys.changed.clear()
            await keys.changed.wait()
        keys.changed.set()  # also if this task was restarted
        while True:
            token = (await self._tokens()).full
            if keys.changed.is_set() or token != verified_with:
                keys.changed.clear()
                self._valid, self._invalid = keys.verified(token)
                verified_with, settled = token, None
            if token and (settled is not self._live.changes or generation != self._reloader.in_use.number):
                settled, generation = self._live.changes, self._reloader.in_use.number
                if not await self._follow_all(token, is_driven):
                    settled = None
            self._caught_up.set()
            is_idle = not self._valid and not self._invalid
            with suppress(TimeoutError):
                await asyncio.wait_for(keys.changed.wait(), None if is_idle else _LOOK_EVERY)

    async def _follow_all(self, token: str, is_driven: Callable[[str, str], bool]) -> bool:
        """Return whether nothing has to be tried again."""
        newer = {pool: each for pool, each in self._valid.items() if self._is_missed(pool)}
        due = {pool: each for pool, each in newer.items() if not is_driven(pool, each.record.version)}
        self._obstacles = await self._take(due)
        self._save()  # even without marks, the file shows that this machine is not new
        self._caught_up.set()
        if self._live.is_on_trial:  # a rollback may return to the deployments that this balancer has left
            return False
        try:
            for pool in self._valid.keys() - newer.keys():
                await self._report_leaving(pool, token)
        except OutOfReachError:  # the cluster's own problems show this
            return False
        return len(due) == len(newer) and not self._obstacles

    async def _take(self, due: dict[str, StoredDeployment]) -> dict[str, str]:
        """Apply all that can be applied in one edit. Returns the obstacles of the others, by pool."""
        marks = dict(self._marks)
        pools = {name: self._live.written_pools.get(name) for name in due}
        wanted = {}
        for name, stored in due.items():
            pool = pools[name]
            if stored.has_ended or (pool is not None and why_not_deployable(pool)):
                self._marks[name] = stored.mark
            elif pool is not None or self._kept_for_absent.get(name) != stored.id:
                wanted[name] = stored
        reviewed = await asyncio.gather(*(self._reviewed(stored, pools[name]) for name, stored in wanted.items()))
        records = {record.pool: record for record in reviewed if record is not None}
        obstacles = dict.fromkeys(wanted.keys() - records.keys(), "no server answers there, so the backends stay")

        def edit(live: LiveChanges, _file: Config) -> LiveChanges:
            for name, record in records.items():
                if self._marks.get(name) != marks.get(name) or self._live.written_pools.get(name) != pools[name]:
                    raise RefusedChangeError("a pool has changed meanwhile")
                live = with_record(live, record)
            return live

        if not records:
            return obstacles
        try:
            await self._operator.edit(next(iter(records)), edit)
        except RefusedChangeError as error:
            return obstacles | dict.fromkeys(records, str(error))
        for name, record in records.items():
            if record.is_absent:  # the reload that brings the pool finds the record, and so never uses the old servers
                self._kept_for_absent[name] = due[name].id
            else:
                self._marks[name] = due[name].mark
                addresses = listed(addresses_of(record.backends))
                log.info(events.DEPLOYMENT_TAKEN, pool=name, backends=addresses, in_use=record.in_use)
        return obstacles

    def _servers(self) -> DeployedPools:
        return DeployedPools(self._names, self._health, self._reloader.generation.files)

    async def _reviewed(self, stored: StoredDeployment, pool: Pool | None) -> Deployed | None:
        """Decide between the deployment and the file, as a reload does. Returns None if the result has to wait."""
        record = stored.record_for(pool, self._live.changes)
        if pool is None:
            return record
        part = replace(self._reloader.in_use.table.config, pools=(pool,))
        live = LiveChanges(deployed={pool.name: record})
        live, _ = carried_to(live, {pool.name: pool})
        review = await self._servers().review(live, part)
        record = review(live, part).deployed[pool.name]
        return None if await self._leads_to_stopped_servers(record, pool) else record

    async def _leads_to_stopped_servers(self, record: Deployed, pool: Pool) -> bool:
        """The stored deployment may be outdated, for example by one that the cluster could not store."""
        present = regular(self._live.changes.pool_in_use(pool).backends)
        wanted = regular(record.applied_to(pool).backends)
        coming = tuple(entry for entry in wanted if entry.weight)
        if not coming or addresses_of(wanted) == addresses_of(present):
            return False
        servers, config = self._servers(), self._reloader.in_use.table.config
        return not await servers.any_runs(pool, coming, config) and await servers.any_runs(pool, present, config)

    async def _report_leaving(self, name: str, token: str) -> None:
        """A new balancer must not take a deployment that all others have left for the backends of their files."""
        stored, pool = self._valid[name], self._live.written_pools.get(name)
        if pool is None or stored.has_ended or name in self._live.changes.deployments:
            return
        nodes = self._cluster.nodes
        has_left = stored.is_left_by(self._live.changes, pool)
        if has_left == (nodes.name in stored.left):
            return
        if nodes.name not in nodes.live:
            raise OutOfReachError("the running balancers are not known yet")

        def edit(present: StoredDeployment | None) -> StoredDeployment | None:
            if present is None or present.id != stored.id:
                return None
            return present.with_balancer(nodes.name, nodes.live, has_left=has_left)

        await self._keys.update(name, token, edit)

    # ---- problems

    def problems(self) -> list[Problem]:
        if not self._caught_up.is_set():
            return []
        problems = [
            DEPLOYMENT_NOT_APPLIED.problem(f"the cluster has deployed {addresses}, but {obstacle}", pool=pool)
            for pool, obstacle in self._obstacles.items()
            if self._is_missed(pool) and (addresses := self.stored_addresses(pool))
        ]
        # A renamed pool has its record, but the key and the mark have the former name.
        pools = self._live.written_pools
        renamed = {each.record.version for name, each in self._valid.items() if name not in pools}
        for pool in sorted(pools.keys() & {*self._invalid, *self._live.changes.deployed}):
            if text := self._why_not_stored(pool, renamed):
                deploy = command("deploy", pool, "ADDRESS...", "--cluster")
                remedy = f"Run {deploy} with the right addresses."
                if pool in self._invalid:
                    remedy = f"Give all balancers the same admin token. Then run {deploy} with the right addresses."
                problems.append(DEPLOYMENT_NOT_STORED.problem(text, pool=pool, remedy=remedy))
        return problems

    def _why_not_stored(self, pool: str, renamed: set[str]) -> str:
        if pool in self._invalid:
            return f"the deployment that the cluster has stored is ignored: {self._invalid[pool]}"
        mark, stored = self._marks.get(pool, Mark()), self._valid.get(pool)
        record = self._live.changes.deployed[pool]
        if stored is None and record.in_use and (mark.id or record.version in renamed):
            return "its deployment is not stored in the cluster, so a new balancer would use the file's backends"
        if stored is None or not stored.is_outdated_by(mark, record):
            return ""
        if mark.is_inherited:
            return "the cluster has stored another deployment than the one that this balancer had before its upgrade"
        return "the cluster has stored an older deployment than the last one, so a new balancer would miss that"

    # ---- the marks

    def _mark(self, pool: str, mark: Mark) -> None:
        self._marks[pool] = mark
        self._save()

    def _save(self) -> None:
        self._state.deployment_marks.save(msgspec.json.encode(_Saved(VERSION, self._marks)) + b"\n")

    def _load(self) -> dict[str, Mark]:
        """A balancer that has lost its deployments takes the stored ones again."""
        file, changes = self._state.deployment_marks, self._state.live_changes
        if changes.content is None or changes.was_damaged:
            return {}
        if file.content is None:
            return old_formats.marks_of(self._live.changes.deployed, wall())
        try:
            return decode(file.content, _Saved, VERSION).marks
        except UnreadableJsonError as error:
            kept_as = str(file.set_aside())
            log.warning(events.LIVE_CHANGES_UNREADABLE, path=str(file.path), error=str(error), kept_as=kept_as)
            return {}
