"""The record in use. It goes to the standings, which send it to the workers, and to the state directory.

Invariant: a successful change is in the standings and in the file. If the file cannot be written, the error is logged,
and the change still stays in effect until the daemon ends. A refused change is in neither.
"""

import asyncio
from collections import ChainMap
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Protocol

import msgspec
from msgspec.structs import replace

from balancer.admin.changes import UnknownBackendError
from balancer.admin.overrides import Override
from balancer.admin.problems.kinds import Problem
from balancer.admin.shared_config import Replacement
from balancer.admin.status import address_text
from balancer.clock import wall
from balancer.config.model import Backend, Config, Pool
from balancer.config.model.pool_table import PoolTable
from balancer.config.renames import Place
from balancer.daemon.health.standings import Standings
from balancer.daemon.saved_state import old_formats, saved_decisions
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.daemon.workers.backend_slots import Address, is_name
from balancer.disk.saved_json import UnreadableJsonError, version_of
from balancer.fleet.clock_reading import read_clocks
from balancer.fleet.countdowns import Countdown
from balancer.fleet.decisions import descriptions, inherited_drains, maintained_routes, untold_renames
from balancer.fleet.decisions.carrying import carried_to, settled
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.layers import Layers
from balancer.fleet.decisions.maintained_routes import Routes
from balancer.fleet.decisions.record import DecisionRecord, Position
from balancer.fleet.decisions.shared_deployments import followed
from balancer.fleet.decisions.untold_renames import Site
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

type Backends = dict[str, dict[str, Backend]]  # by the names of pool and backend
Edit = Callable[[DecisionRecord, Config], DecisionRecord]
"""An operator's edit, which also gets the configuration of the file. Raises RefusedChangeError."""
Review = Edit
"""Decides between deployments and a file that was just read."""


class Registered(Protocol):
    """The backends that register themselves in the cluster."""

    def extend(self, file: Config) -> Config:
        """Return `file` with the registered backends added. In each pool, they come after the backends of the file."""


class DecisionsPlan(msgspec.Struct, frozen=True, kw_only=True):
    """What happens to the record when another configuration, or a part of it, comes into use."""

    file: Config  # with the backends that have registered themselves
    config: Config  # `file` with deployed and added backends
    before: DecisionRecord
    kept: DecisionRecord
    ended: tuple[str, ...]  # a text for each decision that ends
    refusals: tuple[str, ...]  # the missing `was` lines
    may_refuse: bool
    registered: frozenset[Place]
    discard: bool
    review: Review | None
    edit: Edit | None


class AppliedDecisions:
    """Earlier releases kept what they knew of the cluster in `copy_of_cluster` and `marks`; None without a cluster."""

    def __init__(
        self,
        saved: SavedFile,
        standings: Standings,
        *,
        first_pools: Sequence[Pool] = (),
        registered: Registered | None = None,
        copy_of_cluster: SavedFile | None = None,
        marks: SavedFile | None = None,
    ) -> None:
        self._saved = saved
        self._standings = standings
        self._registrations = registered
        self._copy_of_cluster = copy_of_cluster
        self._marks = marks
        self.earlier_keys: Collection[old_formats.EarlierDeployment] | None = None  # None until they are read
        self.changes = self._read(first_pools).counted(read_clocks())
        self.registered: set[Place] = set()  # those in use
        self.changed = asyncio.Event()  # set when the record or the file has changed; the cluster's part clears it
        self.deployment_due = asyncio.Event()  # set when one is missed, or the cluster lacks one
        self._restrictions_changed: Callable[[], None] = lambda: None
        self.is_on_trial = False
        self._file: PoolTable | None = None  # the `file` of the last plan that was used
        self.routes: Routes | None = None  # those of `_file`
        self._config: Config | None = None  # the configuration of the generation in use
        self._backends: Backends | None = None  # the backends of `_config`
        standings.on_loss(self._backend_lost)

    def on_restrictions(self, changed: Callable[[], None]) -> None:
        """Set the callback for a change of blocks or maintenance."""
        self._restrictions_changed = changed

    # ---- a change of the configuration

    def plan(
        self,
        file: Config,
        *,
        discard: bool = False,
        edit: Edit | None = None,
        review: Review | None = None,
        is_part: bool = False,
    ) -> DecisionsPlan:
        """Decide what stays in effect with `file`. This changes nothing. With `is_part`, all other pools stay."""
        extended = file if self._registrations is None else self._registrations.extend(file)
        registered = _further(file, extended)
        return self._plan(
            extended, registered, self.changes, discard=discard, edit=edit, review=review, is_part=is_part
        )

    def _plan(
        self,
        file: Config,
        registered: frozenset[Place],
        first: DecisionRecord,
        *,
        discard: bool,
        edit: Edit | None,
        review: Review | None,
        is_part: bool,
    ) -> DecisionsPlan:
        """`first` is the record for which the workers get their configuration."""
        own = {pool.name: pool for pool in file.pools}
        pools: Mapping[str, Pool] = ChainMap(own, self._file.pools) if is_part and self._file is not None else own
        live = self.changes if edit is None else edit(self.changes, file)
        ended = []
        if discard:
            lines, live = descriptions.words(live, self.written_pools), live.discarded()
            staying = set(descriptions.words(live, self.written_pools))
            ended = [f"{line}: discarded" for line in lines if line not in staying]
        kept, carried = carried_to(live.counted(read_clocks()), pools, wall())
        ended += carried
        waiting = {each.id for each in first.decisions if each.id not in first.placed} if kept.missed else set()
        for name, missed in kept.missed.items():
            if missed.id in waiting and self._file is not None:  # a pool that is new here never uses replaced servers
                kept, _ = carried_to(followed(kept, pools[name]), pools, wall())
        if review is not None:
            reviewed = review(kept, file)
            ended += descriptions.ended_deployments(kept, reviewed, file.pools)
            kept, carried = carried_to(reviewed, pools, wall())
            ended += carried
        for name in {each.pool for each in inherited_drains.inherited(kept)}:
            kept, needed = inherited_drains.ended_if_needed(kept, pools[name])
            ended += needed
        routes = self.routes if is_part and self.routes else Routes(file)
        kept = routes.placed(kept)
        refusals: dict[str, str] = {}
        if self._file is not None and self.routes and not is_part and live:
            refusals = untold_renames.untold_renames(Site(live, self._file.pools), Site(kept, pools))
            refusals |= maintained_routes.untold_moves(live, self.routes, kept, routes, wall())
            ended += maintained_routes.lost(live, self.routes, kept, routes, wall())
        may_refuse = edit != self.without_trial
        if not may_refuse:  # the cluster has decided on this file, so such decisions wait, as at a start
            kept = replace(kept, removed=kept.removed.difference(refusals))
        return DecisionsPlan(
            file=file,
            config=kept.apply(file),
            before=self.changes,
            kept=kept,
            ended=tuple(ended),
            refusals=tuple(refusals.values()),
            may_refuse=may_refuse,
            registered=registered,
            discard=discard,
            review=review,
            edit=edit,
        )

    def _renewed(self, plan: DecisionsPlan, *, is_part: bool) -> DecisionsPlan:
        """The record may have changed while the workers prepared the configuration."""
        if self.changes is plan.before:
            return plan
        new = self._plan(
            plan.file,
            plan.registered,
            plan.before,
            discard=plan.discard,
            edit=plan.edit,
            review=plan.review,
            is_part=is_part,
        )
        # It is too late to refuse, so a decision that has come meanwhile waits for its backend.
        absent = {
            each.id for each in new.kept.decisions if each.name and each.name not in self.backends().get(each.pool, ())
        }
        return replace(new, kept=replace(new.kept, removed=new.kept.removed - (absent - plan.kept.removed)))

    def use(self, plan: DecisionsPlan) -> None:
        """Apply and save the record of `plan`. Call this when the standings have its configuration."""
        plan = self._renewed(plan, is_part=False)
        self.routes = Routes(plan.file)
        self._file, self.registered = PoolTable(plan.file), set(plan.registered)
        self._switch_to(plan.kept, plan.ended, [*plan.kept.in_effect, *self._standings.changed_live()])
        if plan.review is not None:
            for warning in descriptions.silent_servers(plan.kept):
                log.warning(events.FILE_SERVERS_SILENT, problem=warning)

    def update_pools(self, plan: DecisionsPlan, part: Config) -> None:
        """Like `configure` and `use`, for a plan with `is_part`. `part` has its backends that have got slots."""
        assert self._file is not None, "the first configuration is in use"
        plan = self._renewed(plan, is_part=True)
        for pool in part.pools:
            self.registered -= {(pool.name, entry.name) for entry in self._file.pools[pool.name].backends}
            self.backends()[pool.name] = {entry.name: entry for entry in pool.backends}
        self.registered |= plan.registered
        self._file.update(plan.file.pools)
        names = {pool.name for pool in part.pools}
        places = [place for place in plan.kept.in_effect if place[0] in names]
        self._switch_to(plan.kept, plan.ended, places + self._standings.changed_live(names))

    def configure(self, config: Config) -> None:
        """Remember the configuration of the generation in use."""
        self._config, self._backends = config, None

    # ---- the trial of a configuration that may be rolled back

    def begin_trial(self) -> None:
        """Until `end_trial`, what a reload ends is still saved, because a restart returns to the file before."""
        self.is_on_trial = True

    def without_trial(self, changes: DecisionRecord, _file: Config | None = None) -> DecisionRecord:
        """The `Edit` of a rollback."""
        return changes.without_edits_of_deployed()

    def end_trial(self) -> None:
        if self.is_on_trial:
            self.is_on_trial = False
            self._keep(self.changes)

    # ---- decisions that need no new generation

    def decide(self, decisions: Iterable[Decision]) -> list[str]:
        """Append local decisions. Returns a text for each inherited drain that this ends. Raises RefusedChangeError."""
        return self._change_to(self.changes.with_decisions(decisions))

    def take(
        self, shared: Sequence[Decision], cluster: int, position: Position, heard: Mapping[str, Countdown]
    ) -> None:
        """Use the decisions of the cluster. If `added` changes, the caller updates these pools."""
        shared = old_formats.with_earlier_keys(self.changes, shared, self.earlier_keys)
        live = old_formats.in_order_of_marks(self.changes.with_shared(shared, cluster))
        self._change_to(replace(live, position=position).counted(read_clocks(), heard))

    def take_earlier_keys(self, keys: Collection[old_formats.EarlierDeployment]) -> None:
        self.earlier_keys = keys
        live = self.changes
        self.take([each for each in live.decisions if each.is_shared], live.cluster, live.position, {})
        self.deployment_due.set()

    def count_down(self) -> None:
        """Call this each second while a restriction exists, because the wall clock may be set."""
        if (live := self.changes.counted(read_clocks())) is not self.changes:
            self._change_to(live)

    def _change_to(self, live: DecisionRecord) -> list[str]:
        if self._file is None:
            self.changes = live
            return []
        live, ended = carried_to(live.counted(read_clocks()), self._file.pools, wall())
        live = self.routes.placed(live) if self.routes else live
        needed = []
        for pool in {each.pool for each in inherited_drains.inherited(live)}:
            live, texts = inherited_drains.ended_if_needed(live, self.written(pool), self._standings.unusable(pool))
            needed += texts
        before, after = self.changes.in_effect, live.in_effect
        self._switch_to(
            live, ended + needed, [each for each in {**before, **after} if before.get(each) != after.get(each)]
        )
        return needed

    def _switch_to(self, live: DecisionRecord, ended: Iterable[str], places: Iterable[Place]) -> None:
        for words in ended:
            log.info(events.LIVE_CHANGE_ENDED, change=words)
        layers, backends = Layers(live), self.backends()
        entries = [
            (pool, backends[pool][name]) for pool, name in dict.fromkeys(places) if name in backends.get(pool, ())
        ]
        # Drains come last, so that a pool is never empty in between.
        for pool, entry in sorted(entries, key=lambda each: not layers.allows_work(*each)):
            change = live.in_effect.get((pool, entry.name))
            weight, drained = layers.in_use(pool, entry)
            keeps = change is not None and change.keep_sessions
            addresses = frozenset() if change is None else change.drained_addresses
            with suppress(UnknownBackendError):  # a reload is under way, and applies it afterwards
                self._standings.set_live(pool, entry.name, weight=weight, drained=drained, keeps_sessions=keeps)
                self._standings.set_drained_addresses(pool, entry.name, addresses)
        self._keep(live)
        for pool in {each.pool for each in inherited_drains.inherited(live)}:
            self._backend_lost(pool)

    def _backend_lost(self, pool: str) -> None:
        if any(each.pool == pool for each in inherited_drains.inherited(self.changes)):
            # The standings are in the middle of a change.
            asyncio.get_running_loop().call_soon(self._keep_serving, pool)

    def _keep_serving(self, pool: str) -> None:
        if pool in self.written_pools:
            _, needed = inherited_drains.ended_if_needed(
                self.changes, self.written(pool), self._standings.unusable(pool)
            )
            if needed:
                self._change_to(self.changes)

    # ---- what is in use

    @property
    def values(self) -> Layers:
        return Layers(self.changes, self.registered, self.written_pools)

    @property
    def written_pools(self) -> Mapping[str, Pool]:
        return {} if self._file is None else self._file.pools

    def backends(self) -> Backends:
        """Return the backends of the generation in use. The first call for each generation takes O(backends)."""
        if self._backends is None:
            pools = () if self._config is None else self._config.pools
            self._backends = {pool.name: {backend.name: backend for backend in pool.backends} for pool in pools}
        return self._backends

    def written(self, pool: str) -> Pool:
        """Return a pool without its live changes. Raises UnknownBackendError."""
        pools = self.written_pools
        if pool not in pools:
            raise UnknownBackendError(pool, None, pools)
        return pools[pool]

    def entry(self, pool: str, name: str) -> Backend:
        backends = self.backends()
        if pool not in backends:
            raise UnknownBackendError(pool, None, backends)
        if name not in backends[pool]:
            raise UnknownBackendError(pool, name, backends[pool])
        return backends[pool][name]

    def names_at(self, pool: str, text: str) -> dict[str, Address]:
        """Return the backends whose host names have the address `text`, or had it when its drain began."""
        names = {}
        for name, entry in self.backends().get(pool, {}).items():
            if is_name(entry) and self._standings.has(pool, name):
                addresses = {facts.address for facts in self._standings.facts(pool, name)}
                if change := self.changes.changes.get((pool, name)):
                    addresses |= change.drained_addresses
                for address in addresses:
                    if address_text(*address) == text:
                        names[name] = address
        return names

    def slots_with_sessions(self) -> frozenset[int]:
        """Return the backends of sticky pools that serve sessions now."""
        sticky = (pool.name for pool in self.written_pools.values() if pool.sticky is not None)
        addresses = (
            facts for pool in sticky for name in self.backends()[pool] for facts in self._standings.facts(pool, name)
        )
        standings = filter(None, (self._standings.standing(facts.slot) for facts in addresses))
        return frozenset(each.slot for each in standings if each.eligible or each.keeps_sessions)

    def words(self) -> list[str]:
        return list(descriptions.words(self.changes, self.written_pools, wall()))

    def problems(self) -> list[Problem]:
        orphans = () if self._file is None else untold_renames.problems(Site(self.changes, self._file.pools))
        return [*inherited_drains.problems(self.changes), *orphans]

    def saving_notes(self) -> list[str]:
        """Return a warning for the operator who has just changed something, if it is not on disk."""
        risk = self._saved.risk
        return [f"this change applies, but cannot be saved, so {risk}"] if risk else []

    def overrides(self, plan: DecisionsPlan | None = None) -> list[Override]:
        """Return what differs from the file now, or after `plan`."""
        changes, file = (self.changes, self._file) if plan is None else (plan.kept, PoolTable(plan.file))
        return [] if file is None else list(descriptions.overrides(changes, file.pools, wall()))

    def replacements(self, *, with_local: bool) -> dict[str, Replacement]:
        return descriptions.replacements(self.changes, self.written_pools, with_local=with_local)

    # ---- the file

    def _keep(self, changes: DecisionRecord) -> None:
        before = self.changes
        after = changes if self.is_on_trial else settled(changes)
        self.changes = before if after == before else after  # others compare by identity
        self.changed.set()
        if after.missed or any(each.awaits for each in after.own_deployments.values()):
            self.deployment_due.set()
        # The file stays after the last change has ended, so that no earlier file can take its place.
        if len(changes) or changes.cluster or self._saved.content is not None:
            self._saved.save(saved_decisions.to_bytes(self.changes))
        for converted in (self._copy_of_cluster, self._marks):
            if converted is not None and self._saved.survives_reboot:
                converted.save(None)
        if before.restrictions(0.0) != self.changes.restrictions(0.0) or after.clocks.was_set_since(before.clocks):
            self._restrictions_changed()

    def _read(self, pools: Sequence[Pool]) -> DecisionRecord:
        """A file that cannot be read is kept under another name."""
        live, version = DecisionRecord(), 0
        file = self._saved
        try:
            if file.content is not None:
                live, version = old_formats.decisions(file.content, pools), version_of(file.content)
        except UnreadableJsonError as error:
            _set_aside(file, error)
        if self._copy_of_cluster is None:
            return replace(live.with_shared((), 0), position=Position())
        if version < 3:
            live = _with_file(live, self._copy_of_cluster, old_formats.with_copy_of_cluster)
        # A balancer that has lost its deployments follows the cluster's again.
        return _with_file(live, self._marks, old_formats.with_marks) if 0 < version < 4 else live


def _with_file(
    live: DecisionRecord, file: SavedFile | None, add: Callable[[DecisionRecord, bytes], DecisionRecord]
) -> DecisionRecord:
    if file is None or file.content is None:
        return live
    try:
        return add(live, file.content)
    except UnreadableJsonError as error:
        _set_aside(file, error)
        return live


def _set_aside(file: SavedFile, error: UnreadableJsonError) -> None:
    log.warning(events.LIVE_CHANGES_UNREADABLE, path=str(file.path), error=str(error), kept_as=str(file.set_aside()))


def _further(file: Config, extended: Config) -> frozenset[Place]:
    """Return the backends that are in `extended`, but not in `file`. O(backends)."""
    if extended is file:
        return frozenset()
    own = {(pool.name, backend.name) for pool in file.pools for backend in pool.backends}
    return frozenset((pool.name, backend.name) for pool in extended.pools for backend in pool.backends) - own
