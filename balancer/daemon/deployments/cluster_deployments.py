"""Stores the results of `deploy --cluster`, and applies those that this balancer has missed.

A balancer saves the last stored deployment of each pool that it has dealt with, and takes only later ones. So a local
deployment, an edit of the file or `--discard-live` lasts until the next cluster-wide deployment. If the cluster has
lost the known deployment, as after a restore, the balancer stores it again.

Invariant: a stored deployment never moves traffic from servers that answer to servers that do not.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from balancer.admin.authors import Author
from balancer.admin.changes import OutOfReachError, RefusedChangeError
from balancer.admin.overrides import command
from balancer.admin.problems.kinds import DEPLOYMENT_NOT_APPLIED, DEPLOYMENT_NOT_STORED, Problem
from balancer.admin.tokens import Tokens
from balancer.clock import monotonic, wall
from balancer.config.model import Backend, Config, Pool
from balancer.daemon.admin.operator import Operator
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.reloading.deployed_pools import DeployedPools
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions
from balancer.daemon.saved_state.state_folder import StateFolder
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.decisions.carrying import carried_to
from balancer.fleet.decisions.deployed import Deployed, addresses_of, listed, regular
from balancer.fleet.decisions.deployment_plan import why_not_deployable
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.decisions.stored_deployment import StoredDeployment, by_pool, with_record, with_result
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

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
VERSION = 1


class _Mark(msgspec.Struct, frozen=True):
    """What 0.9.0 has saved of a pool's last deployment. `id` is "" for a local one."""

    id: str = ""
    at: float = 0.0


class _Saved(msgspec.Struct, frozen=True):
    version: int = VERSION
    marks: dict[str, _Mark] = {}  # until the cluster is read for the first time
    known: dict[str, StoredDeployment] = {}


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
        tokens: Callable[[], Awaitable[Tokens]],
    ) -> None:
        self._cluster = cluster
        self._keys = cluster.deployments
        self.require_majority = self._keys.require_majority
        self._live = live
        self._operator = operator
        self._reloader = reloader
        self._names = names
        self._health = health
        self._state = state
        self._tokens = tokens
        saved = self._load()
        self._marks = saved.marks
        self._known = saved.known  # by pool
        self._valid: dict[str, StoredDeployment] = {}  # by the name in the key
        self._invalid: dict[str, str] = {}
        self._obstacles: dict[str, str] = {}  # why a stored deployment is not applied, by pool
        self._failures: dict[str, str] = {}  # why a known deployment is not stored, by pool
        self._store_again_at = 0.0
        self._kept_for_absent: dict[str, str] = {}  # the id of the deployment, by the pool that the file lacks
        self._caught_up = asyncio.Event()
        self._ready_at = 0.0

    # ---- the start

    async def begin(self) -> None:
        """Call this before the workers start, unless they take over from others."""
        member = self._cluster.link.member_settings
        saved = (self._state.deployment_marks, self._state.decisions, self._state.member_data_dir)
        has_state = any(file.content is not None for file in saved)
        is_new = not has_state and (member is None or member.join)
        if has_token := bool((await self._tokens()).full):
            self._ready_at = monotonic() + (JOINED_WITHIN if is_new and member else READY_WITHIN)
        if has_state or is_new:  # a founder has missed nothing
            with suppress(TimeoutError):
                async with asyncio.timeout(FIRST_READ_WITHIN if is_new else RETURN_WITHIN):
                    await self._cluster.changes.until_read()
                    if is_new and has_token:
                        await self._caught_up.wait()

    async def until_caught_up(self) -> None:
        """Call this before a reload that the cluster has caused. Its pools must find their stored deployments."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._caught_up.wait(), CAUGHT_UP_WITHIN)

    def readiness(self) -> str | None:
        if self._caught_up.is_set() or monotonic() >= self._ready_at:
            return None
        return "the deployments of the cluster are not read yet"

    # ---- deployments in which this balancer takes part

    async def finished(self, pool: Pool, deployment_id: str, author: Author) -> str:
        """Store a deployment if it has an id. Returns why it is not stored, or ""."""
        name, record = pool.name, self._live.changes.deployed[pool.name]
        present = self._stored().get(name)
        self._follow_renames()
        if present is not None and present.is_missed_by(self._known.get(name)):
            self._remember(name, present)  # at once, so that it is not taken meanwhile
            self._save()
        if not deployment_id:
            return ""
        tokens = await self._tokens()
        if not tokens.full:
            return "this needs `admin.token_file`, or a cluster token"
        known = self._known.get(name)
        own = StoredDeployment(id=deployment_id, at=wall(), record=record, author=author).after(known)
        result = with_result(known, own, pool)
        try:
            result = await self._store(pool, tokens, lambda earlier: with_result(earlier or known, own, pool)) or result
        except OutOfReachError:
            return self._failures[name]
        finally:
            if result.id == deployment_id:  # otherwise a later one is stored already, and this balancer takes it
                self._remember(name, result)
                self._save()
        return ""

    async def _store(
        self, pool: Pool, tokens: Tokens, edit: Callable[[StoredDeployment | None], StoredDeployment | None]
    ) -> StoredDeployment | None:
        """Write under the pool's present name. Raises OutOfReachError."""
        present = self._stored().get(pool.name)
        former_name = "" if present is None or present.record.pool == pool.name else present.record.pool

        def named(before: StoredDeployment | None) -> StoredDeployment | None:
            after = edit(before)
            return None if after is None else after.named_after(pool)

        try:
            stored = await self._keys.update(pool.name, tokens, named, moved_from=former_name)
        except OutOfReachError as error:
            self._failures[pool.name] = str(error)
            raise
        self._failures.pop(pool.name, None)
        if stored is not None:  # a command may ask before the watch has reported it
            self._valid.pop(former_name, None)
            self._valid[pool.name] = stored
            self._invalid.pop(pool.name, None)
        return stored

    def _stored(self) -> dict[str, StoredDeployment]:
        return by_pool(self._valid.values(), self._live.written_pools) if self._valid else {}

    def known_id(self, pool: str) -> str:
        return self._known[pool].id if pool in self._known else ""

    def stored_addresses(self, pool: str) -> str:
        """Return what a new balancer would apply, or ""."""
        stored = self._stored().get(pool)
        return "" if stored is None or stored.has_ended else listed(addresses_of(stored.record.backends))

    def former_backends(self, pool: Pool) -> tuple[Backend, ...]:
        """Return the target of a cluster-wide `--back`, or () if the cluster knows none."""
        stored, own = self._stored().get(pool.name), self._live.changes.deployed.get(pool.name)
        if stored is None:
            return ()
        record = stored.record.following(pool)
        was_ended_by_file = own is not None and own.everywhere and not own.in_use and own.former == own.backends
        return record.backends if stored.has_ended or was_ended_by_file else record.former

    # ---- following the cluster

    async def run(self, is_driven: Callable[[str, str], bool]) -> None:
        """`is_driven(pool, version)` is whether a command may still finish the pool's deployment under way."""
        keys = self._keys
        verified_with: Tokens | None = None
        settled: DecisionRecord | None = None  # the state for which nothing is left to do
        generation = 0
        while not keys.is_read:
            keys.changed.clear()
            await keys.changed.wait()
        await self._cluster.changes.is_read.wait()  # a new machine must not serve without drains and blocks either
        keys.changed.set()  # also if this task was restarted
        while True:
            tokens = await self._tokens()
            if keys.changed.is_set() or tokens != verified_with:
                keys.changed.clear()
                self._valid, self._invalid = keys.verified(tokens)
                verified_with, settled = tokens, None
            if tokens.full and (settled is not self._live.changes or generation != self._reloader.in_use.number):
                settled, generation = self._live.changes, self._reloader.in_use.number
                if not await self._follow_all(tokens, is_driven):
                    settled = None
            self._caught_up.set()
            is_idle = not self._valid and not self._invalid and not self._known
            with suppress(TimeoutError):
                await asyncio.wait_for(keys.changed.wait(), None if is_idle else _LOOK_EVERY)

    async def _follow_all(self, tokens: Tokens, is_driven: Callable[[str, str], bool]) -> bool:
        """Return whether nothing has to be tried again."""
        stored = self._stored()
        if self._marks and not await self._convert_marks(stored):
            return False
        self._follow_renames()
        missed = {pool: each for pool, each in stored.items() if each.is_missed_by(self._known.get(pool))}
        due = {pool: each for pool, each in missed.items() if not is_driven(pool, each.record.version)}
        for pool, known in self._known.items():
            if pool in stored and stored[pool].id == known.id:
                self._known[pool] = stored[pool].after(known)
                self._failures.pop(pool, None)
        self._obstacles = await self._take(due)
        self._save()  # even if it is empty, the file shows that this machine is not new
        self._caught_up.set()
        if self._live.is_on_trial:  # a rollback may return to the names and deployments that this balancer has left
            return False
        if monotonic() < self._store_again_at:
            return False
        try:
            for name in self._known.keys() - missed.keys() - self._invalid.keys():
                await self._update_key(name, stored.get(name), tokens)
        except OutOfReachError:
            self._store_again_at = monotonic() + _STORE_AGAIN_AFTER
            return False
        return len(due) == len(missed) and not self._obstacles

    async def _take(self, due: dict[str, StoredDeployment]) -> dict[str, str]:
        """Apply all that can be applied in one edit. Returns the obstacles of the others, by pool."""
        known = dict(self._known)
        pools = {name: self._live.written_pools.get(name) for name in due}
        wanted = {}
        for name, stored in due.items():
            pool = pools[name]
            own = self._live.changes.deployed.get(name)
            if stored.has_ended and own is not None and own.is_absent and own.in_use:
                wanted[name] = stored  # the record must not wait for its pool any longer
            elif stored.has_ended or (pool is not None and why_not_deployable(pool)):
                self._remember(name, stored)
            elif pool is not None or self._kept_for_absent.get(name) != stored.id:
                wanted[name] = stored
        reviewed = await asyncio.gather(*(self._reviewed(stored, pools[name]) for name, stored in wanted.items()))
        records = {record.pool: record for record in reviewed if record is not None}
        obstacles = dict.fromkeys(wanted.keys() - records.keys(), "no server answers there, so the backends stay")

        def edit(live: DecisionRecord, _file: Config) -> DecisionRecord:
            for name, record in records.items():
                if self._known.get(name) != known.get(name) or self._live.written_pools.get(name) != pools[name]:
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
                self._remember(name, due[name])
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
        live = DecisionRecord(deployed={pool.name: record})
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

    async def _update_key(self, name: str, stored: StoredDeployment | None, tokens: Tokens) -> None:
        """Store a deployment again that the cluster has lost, or has under the pool's former name."""
        known, pool = self._known.get(name), self._live.written_pools.get(name)
        if pool is not None and known is not None and (stored is None or stored.id != known.id):
            await self._store(pool, tokens, lambda now: known if now is None or now.is_older_than(known) else None)
        elif pool is not None and stored is not None and stored.is_under_former_name_of(pool):
            await self._store(pool, tokens, lambda now: now)
        elif stored is not None and not stored.has_ended and name not in self._live.changes.deployments:
            await self._report_leaving(name, stored, tokens)

    async def _report_leaving(self, name: str, stored: StoredDeployment, tokens: Tokens) -> None:
        """A new balancer must not take a deployment that all others have left for the backends of their files."""
        nodes = self._cluster.nodes
        has_left = stored.is_left_by(self._live.changes.deployed.get(name), self._live.written_pools.get(name))
        if has_left == (nodes.name in stored.left):
            return
        if nodes.name not in nodes.live:
            raise OutOfReachError("the running balancers are not known yet")
        # Members count too: when a majority returns, their balancers may announce themselves after this one.
        balancers = self._cluster.membership.balancers()

        def edit(present: StoredDeployment | None) -> StoredDeployment | None:
            if present is None or present.id != stored.id:
                return None
            return present.with_balancer(nodes.name, balancers, has_left=has_left)

        await self._keys.update(stored.record.pool, tokens, edit)

    # ---- problems

    def problems(self) -> list[Problem]:
        if not self._caught_up.is_set():
            return []
        problems = [
            DEPLOYMENT_NOT_APPLIED.problem(f"the cluster has deployed {addresses}, but {obstacle}", pool=pool)
            for pool, obstacle in self._obstacles.items()
            if (addresses := self.stored_addresses(pool))
        ]
        for pool in sorted(self._live.written_pools.keys() & {*self._invalid, *self._failures}):
            if pool in self._invalid:
                text = f"the deployment that the cluster has stored is ignored: {self._invalid[pool]}"
                deploy = command("deploy", pool, "ADDRESS...", "--cluster")
                remedy = f"Give all balancers the same token. Then run {deploy} with the right addresses."
            else:
                text = f"its deployment is not stored, so a new balancer would miss it: {self._failures[pool]}"
                remedy = "Remove that cause. The balancer then stores the deployment by itself."
            problems.append(DEPLOYMENT_NOT_STORED.problem(text, pool=pool, remedy=remedy))
        return problems

    # ---- the known deployments

    def _remember(self, pool: str, stored: StoredDeployment) -> None:
        self._known[pool] = stored.after(self._known.get(pool))
        self._obstacles.pop(pool, None)

    def _follow_renames(self) -> None:
        """Also forget the pools of which nothing is left."""
        pools = self._live.written_pools
        present = {*pools, *self._valid, *self._live.changes.deployed}
        self._known = {name: each for name, each in by_pool(self._known.values(), pools).items() if name in present}

    async def _convert_marks(self, stored: dict[str, StoredDeployment]) -> bool:
        """Decide once more by the times of 0.9.0. Returns False if this has to be repeated."""

        def with_scopes(live: DecisionRecord, _file: Config) -> DecisionRecord:
            unscoped = (each for each in live.deployed.values() if each.everywhere is None and each.pool in self._marks)
            scoped = {each.pool: replace(each, everywhere=bool(self._marks[each.pool].id)) for each in unscoped}
            return replace(live, deployed={**live.deployed, **scoped})

        try:
            await self._operator.edit(next(iter(self._marks)), with_scopes)
        except RefusedChangeError:
            return False
        for pool, mark in self._marks.items():
            present, own = stored.get(pool), self._live.changes.deployed.get(pool)
            if pool in self._known or (present is not None and present.id != mark.id and present.at > mark.at):
                continue
            if present is not None:
                self._remember(pool, present)
            if own is not None and mark.id and (present is None or present.id != mark.id):
                self._remember(pool, StoredDeployment(id=mark.id, at=mark.at, record=own))
        self._marks = {}
        return True

    def _save(self) -> None:
        self._state.deployment_marks.save(msgspec.json.encode(_Saved(VERSION, self._marks, self._known)) + b"\n")

    def _load(self) -> _Saved:
        """A balancer that has lost its deployments takes the stored ones again."""
        file, changes = self._state.deployment_marks, self._state.decisions
        if file.content is None or changes.content is None or changes.was_damaged:
            return _Saved()
        try:
            return decode(file.content, _Saved, VERSION)
        except UnreadableJsonError as error:
            kept_as = str(file.set_aside())
            log.warning(events.LIVE_CHANGES_UNREADABLE, path=str(file.path), error=str(error), kept_as=kept_as)
            return _Saved()
