"""Live changes: the deployments, added backends, weights and drains of this balancer, and an operator's edits of them.

Invariant: each fact is stored once, in its own layer. Nothing here is derived from another layer.
"""

from collections.abc import Collection, Mapping, Sequence
from functools import cached_property

import msgspec
from msgspec.structs import replace

from balancer.admin.changes import LiveWeight, RefusedChangeError, UnknownBackendError
from balancer.admin.deployments import ways_to_end
from balancer.config import model
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import Address, Inventory, Place, address_of
from balancer.config.schema.scalars import shown
from balancer.daemon.overrides.backend_change import LiveChange
from balancer.daemon.overrides.deployed import Deployed, addresses_of
from balancer.daemon.overrides.deployment import Deployment, names_of


class LiveChanges(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """Each edit returns a new object. So if a change fails, there is nothing to undo.

    An argument `file` is the configuration without any live changes.
    """

    deployed: Mapping[str, Deployed] = {}  # the last finished deployment, by pool
    added: Mapping[Place, model.Backend] = {}
    changes: Mapping[Place, LiveChange] = {}
    deployments: Mapping[str, Deployment] = {}  # under way, by pool
    # All addresses of the pools in `changes`. They show after a restart that a name has gone to a neighbour.
    addresses: Mapping[str, tuple[Address, ...]] = {}
    inventory: Inventory | None = None  # the file of the last run, until the start has carried the changes

    def __len__(self) -> int:
        return len(self.changes) + len(self.added) + len(self.deployments) + len(self.deployed)

    @cached_property
    def in_effect(self) -> Mapping[Place, LiveChange]:
        """`changes`, with the weights and drains by which deployments under way move the traffic."""
        changes = dict(self.changes)
        for pool, deployment in self.deployments.items():
            changes |= {(pool, each.entry.name): each for each in deployment.restored if not each.stops_work}
            keeps = deployment.percent == 100 and not deployment.move_sessions
            for entry, weight, drained in deployment.settings():
                base = changes.get((pool, entry.name)) or LiveChange(pool=pool, entry=entry)
                changes[pool, entry.name] = replace(
                    base, weight=weight, drained=drained, keep_sessions=drained and keeps
                )
        return changes

    @cached_property
    def pools_with_inherited_drains(self) -> set[str]:
        """A deployment under way decides alone which backends of its pool serve."""
        return {change.pool for change in self.changes.values() if change.is_inherited_drain} - self.deployments.keys()

    def pool_in_use(self, pool: model.Pool) -> model.Pool:
        """Lay over a pool of the file: its finished deployment, added backends, and its deployment under way."""
        if pool.name in self.deployed:
            pool = self.deployed[pool.name].applied_to(pool)
        names = set(names_of(pool.backends))
        added = tuple(entry for (owner, name), entry in self.added.items() if owner == pool.name and name not in names)
        pool = replace(pool, backends=pool.backends + added)
        if pool.name in self.deployments:
            pool = self.deployments[pool.name].applied_to(pool)
        return pool

    def apply(self, file: model.Config) -> model.Config:
        changed = {*self.deployed, *self.deployments, *(pool for pool, _ in self.added)}
        if not changed:
            return file
        return replace(
            file, pools=tuple(self.pool_in_use(pool) if pool.name in changed else pool for pool in file.pools)
        )

    def of_pools(self, pools: Collection[str]) -> LiveChanges:
        return LiveChanges(
            deployed={pool: each for pool, each in self.deployed.items() if pool in pools},
            added={place: each for place, each in self.added.items() if place[0] in pools},
            changes={place: each for place, each in self.changes.items() if place[0] in pools},
            deployments={pool: each for pool, each in self.deployments.items() if pool in pools},
            addresses={pool: each for pool, each in self.addresses.items() if pool in pools},
        )

    # ---- the settings of one backend

    def weight(self, pool: str, name: str) -> int | None:
        change = self.in_effect.get((pool, name))
        return None if change is None else change.weight

    def drained(self, pool: str, name: str) -> bool:
        change = self.in_effect.get((pool, name))
        return change is not None and change.drained

    def keeps_sessions(self, pool: str, name: str) -> bool:
        change = self.in_effect.get((pool, name))
        return change is not None and change.keep_sessions

    def drained_addresses(self, pool: str, name: str) -> frozenset[tuple[str, int, str]]:
        change = self.in_effect.get((pool, name))
        return frozenset() if change is None else change.drained_addresses

    def is_absent(self, pool: str, name: str) -> bool:
        """Whether a change waits for the return of this backend."""
        change = self.in_effect.get((pool, name))
        return change is not None and change.expires is not None

    # ---- changes by operators; each method returns a new object with all live changes

    def with_change(
        self,
        file: model.Config,
        pool: str,
        name: str,
        *,
        weight: LiveWeight | None,
        drained: bool | None,
        keep_sessions: bool = False,
        addresses: frozenset[tuple[str, int, str]] | None = None,
        registered: bool = False,
    ) -> LiveChanges:
        """Set the live weight of a backend, or begin or end its drain. If `weight` or `drained` is None, its present
        value stays. `keep_sessions` is only used if `drained` is True. O(backends). Raises UnknownBackendError.

        The live weight is removed if `weight` is "file", or if it equals the weight in the backend's entry. `addresses`
        replaces the drained addresses. `registered` means that the backend comes from `backends_from`.
        """
        self.refuse_during_deployment(pool)
        known = dict(self.addresses)
        if self.is_absent(pool, name):
            base = self.changes[pool, name]
        else:
            in_use = self.pool_in_use(_pool_of(file, pool))
            if not has_source(in_use):
                known[pool] = addresses_of(in_use.backends)
            written = not registered and in_use.backends_from is not None
            base = LiveChange(pool=pool, entry=_entry_of(in_use, name), written=written)
        if (pool, name) in self.changes and not drained and weight != 0:
            base = replace(base, has_moved=self.changes[pool, name].has_moved)
        if addresses is None:
            addresses = frozenset() if drained is False else self.drained_addresses(pool, name)
        if weight is None:
            weight = self.weight(pool, name)
        change = replace(
            base,
            drained_addresses=addresses,
            weight=None if isinstance(weight, str) or weight == base.entry.weight else weight,
            drained=self.drained(pool, name) if drained is None else drained,
            keep_sessions=self.keeps_sessions(pool, name) if drained is None else drained and keep_sessions,
        )
        changes = {**self.changes, (pool, name): change}
        if change.is_empty:
            del changes[pool, name]
        return replace(self, changes=changes, addresses=known)

    def with_backend(self, file: model.Config, pool: str, entry: model.Backend) -> LiveChanges:
        """Add a backend. O(backends). Raises UnknownBackendError and RefusedChangeError."""
        self.refuse_during_deployment(pool)
        place = _pool_of(file, pool)
        if entry.name in names_of(place.backends + self.pool_in_use(place).backends):
            raise RefusedChangeError(f"there is a backend {shown(entry.name)}; give the new one another name")
        unfit = why_unfit(entry, place)
        if unfit:
            raise RefusedChangeError(unfit)
        return replace(self, added={**self.added, (pool, entry.name): entry})

    def without_backend(self, file: model.Config, pool: str, name: str) -> LiveChanges:
        """Remove an added or deployed backend. O(backends). Raises UnknownBackendError and RefusedChangeError."""
        self.refuse_during_deployment(pool)
        written = _pool_of(file, pool)
        if name in names_of(written.backends):
            raise RefusedChangeError(f"{shown(name)} is a backend of the file; drain it, or remove it there and reload")
        address = address_of(_entry_of(self.pool_in_use(written), name))
        changes = {place: change for place, change in self.changes.items() if place != (pool, name)}
        if (pool, name) in self.added:
            added = {place: entry for place, entry in self.added.items() if place != (pool, name)}
            return replace(self, changes=changes, added=added)
        record = self.deployed[pool]
        left = tuple(entry for entry in record.backends if address_of(entry) != address)
        if not left:
            raise RefusedChangeError(f"{shown(name)} is the last deployed backend; deploy others in its place")
        return replace(self, changes=changes, deployed={**self.deployed, pool: replace(record, backends=left)})

    # ---- deployments

    def refuse_during_deployment(self, pool: str) -> None:
        if pool in self.deployments:
            raise RefusedChangeError(f"pool {pool}: {self.deployments[pool]}. {ways_to_end(pool)}")

    def with_deployment(self, pool: str, deployment: Deployment | None) -> LiveChanges:
        deployments = {**self.deployments, pool: deployment}
        return replace(self, deployments={name: each for name, each in deployments.items() if each is not None})

    def with_result_of(self, deployment: Deployment, file: Sequence[model.Pool] = ()) -> LiveChanges:
        """Finish a deployment. `file` has the pools that are on disk. Call `carried_to` next."""
        pool = deployment.pool
        moved = {(pool, name) for name in names_of(deployment.old + deployment.new)}
        ending = tuple(self.changes[pool, name] for name in names_of(deployment.old) if (pool, name) in self.changes)
        changes = {place: change for place, change in self.changes.items() if place not in moved}
        changes |= {(pool, change.entry.name): change for change in deployment.restored}
        for entry in deployment.kept + deployment.new:
            change = changes.get((pool, entry.name))
            if change is not None and not entry.weight:  # a deployed standby gets weight 1, but not by an edit
                changes[pool, entry.name] = replace(change, entry=replace(entry, weight=1))
        return replace(
            self.with_deployment(pool, None),
            changes=changes,
            added={place: entry for place, entry in self.added.items() if place[0] != pool or entry.backup},
            deployed={**self.deployed, pool: deployment.result(self.deployed.get(pool), file, ending)},
        )

    def reviewed(self, file: model.Config, answering: Mapping[str, Collection[Address]]) -> LiveChanges:
        """Let the file take over the pools in `answering`. Call `carried_to` before and afterwards."""
        records = dict(self.deployed)
        for pool in file.pools:
            if pool.name in answering and pool.name in records and pool.name not in self.deployments:
                records[pool.name] = records[pool.name].reviewed(pool, answering[pool.name])
        return replace(self, deployed=records)


def _pool_of(file: model.Config, name: str) -> model.Pool:
    for pool in file.pools:
        if pool.name == name:
            return pool
    raise UnknownBackendError(name, None, [pool.name for pool in file.pools])


def _entry_of(pool: model.Pool, name: str) -> model.Backend:
    for entry in pool.backends:
        if entry.name == name:
            return entry
    raise UnknownBackendError(pool.name, name, names_of(pool.backends))


def has_source(pool: model.Pool) -> bool:
    """Whether backends come and go without an edit of the file."""
    return pool.backends_from is not None or pool.name.endswith(SUFFIX) or any(each.service for each in pool.backends)


def why_unfit(entry: model.Backend, pool: model.Pool) -> str:
    """Return why `pool` cannot have this backend, or "". Backends of the file must meet the same conditions."""
    if entry.path and pool.host == "backend":
        return "a Unix socket has no host to send, and the pool's host is backend"
    for keys, tls in pool.tls_sections.items():
        if entry.path and tls.verify and tls.server_name is None:
            return f"a Unix socket has no name to verify, and the pool's {'.'.join(keys)} has no server_name"
    return ""
