"""The live changes in use. These are the weights, drains and added backends that operators set while the daemon runs.

The standings use the live changes, and send them to the workers. The live changes are also saved in the state
folder, which the next start reads. If a backend has a setting for the whole cluster and a setting for this
balancer, the setting for the cluster wins.

Invariant: a successful change is in the standings and in the file. If the file cannot be written, the error is logged,
and the change still stays in effect until the daemon ends. A refused change is neither in the standings nor in the
file.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Protocol

import msgspec

from balancer.admin.authors import NOBODY, Author
from balancer.admin.changes import LiveWeight, UnknownBackendError
from balancer.admin.overrides import Override
from balancer.admin.status import address_text
from balancer.clock import wall
from balancer.config.model import Backend, Config, Pool
from balancer.config.renames import NO_HOSTS, NO_RENAMES, Hosts, Renames, hosts_to_compare, renames_in_file, servers_of
from balancer.daemon.health.standings import Standings
from balancer.daemon.overrides import descriptions, inherited_drains
from balancer.daemon.overrides.carrying import carried_to, carried_to_pools, known_servers, with_copies
from balancer.daemon.overrides.layers import Everywhere, Layers
from balancer.daemon.overrides.live_changes import LiveChanges
from balancer.daemon.overrides.trial import Trial
from balancer.daemon.reloading.pool_table import PoolTable
from balancer.daemon.saved_state import old_formats, saved_changes
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.daemon.saved_state.saved_json import UnreadableJsonError
from balancer.daemon.workers.backend_slots import Address, is_name
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

type Backends = dict[str, dict[str, Backend]]
"""The configuration entries of all backends, first by pool name and then by backend name."""
Edit = Callable[[LiveChanges, Config], LiveChanges]
"""An operator's edit. It receives the present live changes and the configuration of the file, and returns the new live
changes. Raises RefusedChangeError.
"""
Review = Edit
"""Decides between deployments and a file that was just read."""


class ChangesEverywhere(Everywhere, Protocol):
    """The settings that operators made for all balancers of the cluster."""

    def on_change(self, changed: Callable[[str, str], None]) -> None:
        """Set the callback for a change of a backend's setting. The callback gets the pool and the name."""

    def origin_of(self, pool: str, name: str) -> str:
        """Return a phrase with the author and the time of a backend's setting, or ""."""

    def words(self, backends: Backends) -> Iterable[str]:
        """Return one line for each backend of this balancer that has a setting in the cluster."""

    def overrides(self, backends: Backends) -> Iterable[Override]:
        """Like `words`, with the way back."""

    async def change(
        self,
        pool: str,
        name: str,
        *,
        weight: LiveWeight | None,
        drained: bool | None,
        keep_sessions: bool = False,
        author: Author = NOBODY,
    ) -> None:
        """Change a setting for the whole cluster. Raises the exceptions of `SupervisorChanges.change`."""


class Registered(Protocol):
    """The backends that register themselves in the cluster."""

    def extend(self, file: Config) -> Config:
        """Return `file` with the registered backends added. In each pool, they come after the backends of the file."""


class LivePlan(msgspec.Struct, frozen=True):
    """What happens to the live settings when another configuration comes into use."""

    file: Config
    """The configuration of the file, with the backends that registered themselves."""
    config: Config
    """The configuration to use: `file` with the backends that operators added."""
    before: LiveChanges
    """The live changes from which the plan was made."""
    kept: LiveChanges
    """The live changes that stay in effect after `config` is used."""
    ended: tuple[str, ...]
    """A description of each live change that ends when `config` comes into use."""
    registered: frozenset[tuple[str, str]]
    """The pool and name of each backend that registered itself."""
    discard: bool
    """Whether the operator wants to end all live changes."""
    renames: Renames
    """The renames that the live changes follow."""
    review: Review | None = None
    hosts: Hosts = {}
    edit: Edit | None = None

    def edited(self, changes: LiveChanges) -> LiveChanges:
        return changes if self.edit is None else self.edit(changes, self.file)


class AppliedLiveChanges:
    """The live settings of this balancer. `registered` and `everywhere` are None if the balancer does not belong to a
    cluster.

    If the file with the live changes cannot be read, this is logged, and the file is kept under another name.
    """

    def __init__(
        self,
        saved: SavedFile,
        standings: Standings,
        *,
        first_pools: Sequence[Pool] = (),
        registered: Registered | None = None,
        everywhere: ChangesEverywhere | None = None,
    ) -> None:
        self._saved = saved
        self._standings = standings
        self._registrations = registered
        self.everywhere = everywhere
        self.changes = self._read(first_pools)
        """The live changes that operators made for this balancer alone."""
        self.registered: set[tuple[str, str]] = set()
        """The pool and name of each registered backend that is in use."""
        self._trial: Trial | None = None
        self._file: PoolTable | None = None  # the `file` of the last plan that was used
        self._config: Config | None = None  # the configuration of the generation in use
        self._backends: Backends | None = None  # the backends of `_config`
        standings.on_loss(self._backend_lost)
        if everywhere is not None:
            everywhere.on_change(self.apply_to)

    # ---- a change of the configuration

    def hosts_to_compare(self, file: Config) -> set[str]:
        """Return the hosts whose addresses `plan` needs to recognise the backends that have overrides."""
        if not self.changes and self.everywhere is None:
            return set()
        written = [] if self._file is None else servers_of(self._file.config)
        hosts = hosts_to_compare(written + known_servers(self.changes), servers_of(file))
        for earlier in () if self._trial is None else self._trial.files:
            hosts |= hosts_to_compare(servers_of(earlier), servers_of(file))
        return hosts

    def plan(
        self,
        file: Config,
        *,
        discard: bool = False,
        finds_renames: bool = True,
        edit: Edit | None = None,
        review: Review | None = None,
        hosts: Hosts = NO_HOSTS,
    ) -> LivePlan:
        """Decide which live changes stay in effect when `file` is used. This method changes nothing. O(backends).

        `discard` ends all live changes.
        """
        extended = file if self._registrations is None else self._registrations.extend(file)
        if self._file is None and self.changes.inventory is not None:
            renames = saved_changes.renames_since(self.changes.inventory, file, extended, hosts)
        elif self._file is None:
            renames = old_formats.guessed_renames(self.changes, file, hosts)
        elif self._trial is not None and edit == self.without_trial:
            renames = self._trial.renames(self._file.config, extended, hosts)
        else:
            renames = renames_in_file(self._file.config, extended, hosts) if finds_renames else NO_RENAMES
        edited = self.changes if edit is None else edit(self.changes, extended)
        kept, ended = self._carried(edited, extended, renames, review, hosts, discard=discard)
        registered = _further(file, extended)
        return LivePlan(
            extended, kept.apply(extended), self.changes, kept, ended, registered, discard, renames, review, hosts, edit
        )

    def use(self, plan: LivePlan) -> None:
        """Apply and save the live changes of `plan`. Call this when the standings have its configuration."""
        kept, ended = plan.kept, plan.ended
        # A weight or a drain has changed while the workers prepared the configuration.
        if self.changes is not plan.before:
            kept, ended = self._carried(
                plan.edited(self.changes), plan.file, plan.renames, plan.review, plan.hosts, discard=plan.discard
            )
        if self._trial is not None and plan.discard:
            self._trial = Trial()
        elif self._trial is not None and plan.edit is None:
            self._trial.record(self.changes, kept, None if self._file is None else self._file.config)
        self._file, self.registered = PoolTable(plan.file), set(plan.registered)
        self._switch_to(kept, ended)
        if plan.review is not None:
            for warning in descriptions.silent_servers(kept):
                log.warning(events.FILE_SERVERS_SILENT, problem=warning)

    def plan_pools(self, part: Config, edit: Edit | None) -> LivePlan:
        """Like `plan`, but the other pools stay as they are. Call `update_pools` in place of `use`."""
        extended = part if self._registrations is None else self._registrations.extend(part)
        edited = self.changes if edit is None else edit(self.changes, extended)
        kept, ended = carried_to_pools(edited, extended, wall())
        registered = _further(part, extended)
        return LivePlan(
            extended, kept.apply(extended), self.changes, kept, (*ended,), registered, False, NO_RENAMES, edit=edit
        )

    def update_pools(self, plan: LivePlan, part: Config) -> None:
        """Like `configure` and `use`. `part` has the backends of the plan that have got slots."""
        assert self._file is not None, "the first configuration is in use"
        kept, ended = plan.kept, list(plan.ended)
        if self.changes is not plan.before:
            kept, ended = carried_to_pools(plan.edited(self.changes), plan.file, wall())
        for words in ended:
            log.info(events.LIVE_CHANGE_ENDED, change=words)
        if kept is not self.changes:
            self._keep(kept)
        layers, changed = self.values, set(self._standings.changed_live(pool.name for pool in part.pools))
        changed.update(kept.in_effect)
        for pool in part.pools:
            self.registered -= {(pool.name, entry.name) for entry in self._file.pools[pool.name].backends}
            self.backends()[pool.name] = {entry.name: entry for entry in pool.backends}
            # Drains come last, so that the pool is never empty in between.
            for entry in sorted(pool.backends, key=lambda entry: kept.drained(pool.name, entry.name)):
                if (pool.name, entry.name) in changed or layers.in_use(pool.name, entry) != (entry.weight, False):
                    self._apply(pool.name, entry, kept)
        self.registered |= plan.registered
        self._file.update(plan.file.pools)
        for name in kept.pools_with_inherited_drains:
            self._backend_lost(name)

    def inherit(self, renames: Renames) -> None:
        """Finish an upgrade. `renames` lead from the backends of the predecessor to those in use."""
        if self.everywhere is not None and self._file is not None:
            self._switch_to(*with_copies(self.changes, self.everywhere, self._file.config, renames))

    def _carried(
        self,
        changes: LiveChanges,
        file: Config,
        renames: Renames,
        review: Review | None,
        hosts: Hosts,
        *,
        discard: bool,
    ) -> tuple[LiveChanges, tuple[str, ...]]:
        """Return the live changes that stay in effect with `file`, and a description of each change that ends."""
        if discard:
            kept = LiveChanges()
            ended = [f"{words}: discarded" for words in descriptions.words(changes, self.written_pools)]
        else:
            kept, ended = carried_to(changes, file, renames, wall(), hosts)
        if review is not None:
            reviewed = review(kept, file)
            ended += descriptions.ended_deployments(kept, reviewed, file.pools)
            kept, taken_over = carried_to(reviewed, file, now=wall())
            ended += taken_over
        if self.everywhere is not None and self._file is not None:  # at a start, the cluster's settings may be stale
            kept, copied = with_copies(kept, self.everywhere, file, renames)
            ended += copied
        for pool in file.pools:
            if pool.name in kept.pools_with_inherited_drains:
                kept, needed = inherited_drains.ended_if_needed(kept, pool, self.everywhere)
                ended += needed
        return kept, tuple(ended)

    def _switch_to(self, kept: LiveChanges, ended: Iterable[str]) -> None:
        for words in ended:
            log.info(events.LIVE_CHANGE_ENDED, change=words)
        self._keep(kept)
        for pool, name in dict.fromkeys([*kept.in_effect, *self._standings.changed_live()]):
            self.apply_to(pool, name)
        for pool in kept.pools_with_inherited_drains:
            self._backend_lost(pool)

    def configure(self, config: Config) -> None:
        """Remember the configuration of the generation in use."""
        self._config, self._backends = config, None

    # ---- the trial of a configuration that may be rolled back

    @property
    def is_on_trial(self) -> bool:
        return self._trial is not None

    def begin_trial(self) -> None:
        """Until `end_trial`, what a reload ends is still saved, because a restart returns to the file before."""
        self._trial = Trial()

    def without_trial(self, changes: LiveChanges, _file: Config | None = None) -> LiveChanges:
        """The `Edit` of a rollback."""
        return changes if self._trial is None else self._trial.undone(changes)

    def end_trial(self) -> None:
        if self._trial is not None:
            self._trial = None
            self._keep(self.changes)

    # ---- an operator's change of one backend

    def change(
        self, pool: str, name: str, *, weight: LiveWeight | None, drained: bool | None, keep_sessions: bool = False
    ) -> list[str]:
        """Change a backend at this balancer, and return a text for each inherited drain that this ends.

        An argument that is None keeps the old value. Raises UnknownBackendError.
        """
        assert self._file is not None, "the first configuration is in use"
        changes = self.changes.with_change(
            self._file.config,
            pool,
            name,
            weight=weight,
            drained=drained,
            keep_sessions=keep_sessions,
            registered=(pool, name) in self.registered,
        )
        ended: list[str] = []
        if not self.changes.is_absent(pool, name):
            entry = self.entry(pool, name)
            changes, ended = self._end_inherited_drains(pool, changes)  # first, so that the pool is never empty
            self._apply(pool, entry, changes)
        self._keep(changes)
        return ended

    def names_at(self, pool: str, text: str) -> dict[str, Address]:
        """Return the backends whose host names have the address `text`, or had it when its drain began."""
        names = {}
        for name, entry in self.backends().get(pool, {}).items():
            if is_name(entry) and self._standings.has(pool, name):
                present = {facts.address for facts in self._standings.facts(pool, name)}
                for address in present | self.changes.drained_addresses(pool, name):
                    if address_text(*address) == text:
                        names[name] = address
        return names

    def change_address(self, pool: str, name: str, address: Address, *, drained: bool) -> None:
        """Begin or end the drain of an address from `names_at`."""
        assert self._file is not None, "the first configuration is in use"
        before = self.changes.drained_addresses(pool, name)
        addresses = before | {address} if drained else before - {address}
        registered = (pool, name) in self.registered
        changes = self.changes.with_change(
            self._file.config, pool, name, weight=None, drained=None, addresses=addresses, registered=registered
        )
        self._apply(pool, self.entry(pool, name), changes)
        self._keep(changes)

    def apply_to(self, pool: str, name: str) -> None:
        """Apply the live settings of a backend to its standing. Does nothing if the backend is not in use."""
        entry = self.backends().get(pool, {}).get(name)
        if entry is not None:
            # After a reload, the standings may not have this pool yet. The settings of the pool are then applied later.
            with suppress(UnknownBackendError):
                self._apply(pool, entry, self.changes)

    def _apply(self, pool: str, entry: Backend, changes: LiveChanges) -> None:
        layers = Layers(changes, self.everywhere)
        weight, drained = layers.in_use(pool, entry)
        keeps = drained and layers.keeps_sessions(pool, entry)
        self._standings.set_live(pool, entry.name, weight=weight, drained=drained, keeps_sessions=keeps)
        self._standings.set_drained_addresses(pool, entry.name, changes.drained_addresses(pool, entry.name))

    # ---- inherited drains

    def _backend_lost(self, pool: str) -> None:
        if pool in self.changes.pools_with_inherited_drains:
            # The standings are in the middle of a change.
            asyncio.get_running_loop().call_soon(self._keep_serving, pool)

    def _keep_serving(self, pool: str) -> None:
        changes, ended = self._end_inherited_drains(pool, self.changes)
        if ended:
            self._keep(changes)

    def _end_inherited_drains(self, pool: str, changes: LiveChanges) -> tuple[LiveChanges, list[str]]:
        """End them in the standings if the pool needs their backends. The caller keeps the returned changes."""
        if pool not in changes.pools_with_inherited_drains or pool not in self.written_pools:
            return changes, []
        unusable = self._standings.unusable(pool)
        kept, ended = inherited_drains.ended_if_needed(changes, self.written(pool), self.everywhere, unusable)
        for words in ended:
            log.info(events.LIVE_CHANGE_ENDED, change=words)
        for name, entry in self.backends().get(pool, {}).items():
            if kept.changes.get((pool, name)) != changes.changes.get((pool, name)) and self._standings.has(pool, name):
                self._apply(pool, entry, kept)
        return kept, ended

    # ---- what is in use

    @property
    def values(self) -> Layers:
        """The settings that operators made for this balancer and for the whole cluster."""
        return Layers(self.changes, self.everywhere, self.registered, self.written_pools)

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

    def slots_with_sessions(self) -> frozenset[int]:
        """Return the backends of sticky pools that serve sessions now."""
        sticky = (pool.name for pool in self.written_pools.values() if pool.sticky is not None)
        addresses = (
            facts for pool in sticky for name in self.backends()[pool] for facts in self._standings.facts(pool, name)
        )
        standings = filter(None, (self._standings.standing(facts.slot) for facts in addresses))
        return frozenset(each.slot for each in standings if each.eligible or each.keeps_sessions)

    def words(self) -> list[str]:
        """Return one line of text for each backend with a live setting, for this balancer or for the whole cluster."""
        wide = () if self.everywhere is None else self.everywhere.words(self.backends())
        return [*descriptions.words(self.changes, self.written_pools, wall()), *wide]

    def saving_notes(self) -> list[str]:
        """Return a warning for the operator who has just changed something, if it is not on disk."""
        risk = self._saved.risk
        return [f"this change applies, but cannot be saved, so {risk}"] if risk else []

    def overrides(self, plan: LivePlan | None = None) -> list[Override]:
        """Return what differs from the file now, or after `plan`."""
        changes, file = (self.changes, self._file) if plan is None else (plan.kept, PoolTable(plan.file))
        if file is None:
            return []
        wide = () if self.everywhere is None else self.everywhere.overrides(self.backends())
        scope = () if self.everywhere is None else ("--local",)
        return [*descriptions.overrides(changes, file.pools, wall(), *scope), *wide]

    # ---- the file

    def _keep(self, changes: LiveChanges) -> None:
        self.changes = changes
        # The file stays after the last change has ended, so that no earlier file can take its place.
        if len(changes) or self._saved.content is not None:
            lasting = self.without_trial(changes)
            self._saved.save(saved_changes.to_bytes(lasting, None if self._file is None else self._file.inventory))

    def _read(self, pools: Sequence[Pool]) -> LiveChanges:
        if self._saved.content is None:
            return LiveChanges()
        try:
            return old_formats.live_changes(self._saved.content, pools)
        except UnreadableJsonError as error:
            kept_as = str(self._saved.set_aside())
            log.warning(events.LIVE_CHANGES_UNREADABLE, path=str(self._saved.path), error=str(error), kept_as=kept_as)
            return LiveChanges()


def _further(file: Config, extended: Config) -> frozenset[tuple[str, str]]:
    """Return the pool and name of each backend that is in `extended`, but not in `file`. O(backends)."""
    if extended is file:
        return frozenset()
    own = {(pool.name, backend.name) for pool in file.pools for backend in pool.backends}
    return frozenset((pool.name, backend.name) for pool in extended.pools for backend in pool.backends) - own
