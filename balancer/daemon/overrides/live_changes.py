"""Live changes: the weights, drains and added backends that operators set at this balancer while it runs.

A live weight or drain ends when more than the name changes in the backend's entry in the file, or when an operator
removes the backend. If its source removes it, they wait ABSENCE_MAX for its return. An added backend stays
until one of these events:

- An operator deletes it.
- The file gets a backend with the same name.
- Its pool is removed, or gets settings that do not allow this backend.

A finished deployment leaves a record (`deployed`). `carried_to` derives added and replaced backends from it and from
the file. Only the record is saved.

This module only decides: `applied_live_changes` applies the changes and saves them.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Annotated, Literal, Protocol
from urllib.parse import quote

import msgspec

from balancer.admin.changes import WEIGHT_MAX, LiveWeight, RefusedChangeError, UnknownBackendError
from balancer.admin.deployments import ways_to_end
from balancer.admin.overrides import Override, command, commands_to_end
from balancer.admin.status import address_text, time_text
from balancer.config import model
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import NO_RENAMES, Address, Renames, address_of, servers_of
from balancer.config.schema.scalars import shown
from balancer.daemon.overrides.deployed import Deployed, addresses_of, follow_pools, named_by, regular
from balancer.daemon.overrides.deployment import Deployment, names_of
from balancer.daemon.saved_state.saved_json import UnreadableJsonError, decode

VERSION = 1
ABSENCE_MAX = 3600.0  # seconds; enough to restart or repair a server

_Key = tuple[str, str]  # pool and name of a backend


class LiveChange(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A live weight, a drain, or both. `weight` is None if the operator did not change the weight. `entry` is the
    backend's entry at the time when the operator made the change.
    """

    pool: str
    entry: model.Backend
    weight: Annotated[int, msgspec.Meta(ge=0, le=WEIGHT_MAX)] | None = None
    drained: bool = False
    keep_sessions: bool = False  # during the drain, sticky sessions stay at this backend until they end
    drained_addresses: frozenset[tuple[str, int, str]] = frozenset()  # single addresses of its host name
    written: bool = False  # the backend does not come from the `backends_from` that its pool has
    expires: float | None = None  # a Unix time, while the backend is absent
    replaced: bool = False  # by a deployment
    deployed: bool = False  # it has a weight only because it was deployed

    @property
    def is_derived(self) -> bool:
        return self.replaced or self.deployed

    def has_expired(self, now: float) -> bool:
        return self.expires is not None and now >= self.expires


class AddedBackend(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    pool: str
    entry: model.Backend
    deployed: bool = False


class _Saved(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    version: int
    changes: tuple[LiveChange, ...]
    added: tuple[AddedBackend, ...]
    deployments: tuple[Deployment, ...] = ()
    deployed: tuple[Deployed, ...] = ()


class LiveChanges:
    """All live changes of this balancer. The object is immutable: each change returns a new object. So if a change
    fails, there is nothing to undo.

    The methods have an argument `file`. This is the configuration of the file, without the backends that operators
    added.
    """

    def __init__(
        self,
        changes: Iterable[LiveChange] = (),
        added: Iterable[AddedBackend] = (),
        deployments: Iterable[Deployment] = (),
        deployed: Iterable[Deployed] = (),
    ) -> None:
        self._changes: dict[_Key, LiveChange] = {(change.pool, change.entry.name): change for change in changes}
        self._added: dict[_Key, AddedBackend] = {(one.pool, one.entry.name): one for one in added}
        self.deployments = {each.pool: each for each in deployments}
        self.deployed = {each.pool: each for each in deployed}
        self._in_effect = self._changes | dict(self._overlay())

    def _overlay(self) -> Iterator[tuple[_Key, LiveChange]]:
        for pool, deployment in self.deployments.items():
            keeps = deployment.percent == 100 and not deployment.move_sessions
            for entry, weight, drained in deployment.settings():
                key = pool, entry.name
                base = self._changes.get(key) or LiveChange(pool=pool, entry=entry)
                yield (
                    key,
                    msgspec.structs.replace(base, weight=weight, drained=drained, keep_sessions=drained and keeps),
                )

    def __len__(self) -> int:
        return len(self._changes) + len(self._added) + len(self.deployments) + len(self.deployed)

    # ---- the settings of one backend

    def weight(self, pool: str, name: str) -> int | None:
        change = self._in_effect.get((pool, name))
        return None if change is None else change.weight

    def drained(self, pool: str, name: str) -> bool:
        change = self._in_effect.get((pool, name))
        return change is not None and change.drained

    def keeps_sessions(self, pool: str, name: str) -> bool:
        change = self._in_effect.get((pool, name))
        return change is not None and change.keep_sessions

    def drained_addresses(self, pool: str, name: str) -> frozenset[tuple[str, int, str]]:
        change = self._in_effect.get((pool, name))
        return frozenset() if change is None else change.drained_addresses

    def is_absent(self, pool: str, name: str) -> bool:
        """Whether a change waits for the return of this backend."""
        change = self._in_effect.get((pool, name))
        return change is not None and change.expires is not None

    def weight_by(self, pool: str, name: str) -> Literal["balancer"] | None:
        return None if self.weight(pool, name) is None else "balancer"

    def drained_by(self, pool: str, name: str) -> tuple[Literal["balancer"], ...]:
        return ("balancer",) if self.drained(pool, name) else ()

    def source(self, pool: str, name: str) -> Literal["file", "api"]:
        deployment = self.deployments.get(pool)
        is_unwritten = deployment is not None and name not in names_of(deployment.written)
        return "api" if is_unwritten or (pool, name) in self._added else "file"

    def is_deployed(self, pool: str, name: str) -> bool:
        deployment = self.deployments.get(pool)
        if deployment is not None and name in names_of(deployment.new):
            return True
        origin = self._added.get((pool, name)) or self._changes.get((pool, name))
        return origin is not None and origin.deployed

    def deployment(self, pool: str) -> str:
        return str(self.deployments.get(pool, ""))

    def changed(self) -> list[tuple[str, str]]:
        """Return pool and name of every backend with a live weight or a drain. O(changes)."""
        return [*self._in_effect]

    def of_entry(self, pool: str, entry: model.Backend) -> tuple[int | None, bool]:
        """Return the live weight of a backend, and whether it is drained. Returns (None, False) if there is no live
        change, or if the backend's entry at the time of the change differs from `entry`.
        """
        change = self._in_effect.get((pool, entry.name))
        return (None, False) if change is None or change.entry != entry else (change.weight, change.drained)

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
    ) -> "LiveChanges":
        """Set the live weight of a backend, or begin or end its drain. If `weight` or `drained` is None, its present
        value stays. `keep_sessions` is only used if `drained` is True. O(backends). Raises UnknownBackendError.

        The live weight is removed if `weight` is "file", or if it equals the weight in the backend's entry. `addresses`
        replaces the drained addresses. `registered` means that the backend comes from `backends_from`.
        """
        self.refuse_during_deployment(pool)
        if self.is_absent(pool, name):
            base = self._changes[pool, name]
        else:
            written = not registered and _pool_of(file, pool).backends_from is not None
            base = LiveChange(pool=pool, entry=self._entry(file, pool, name), written=written)
        if addresses is None:
            addresses = frozenset() if drained is False else self.drained_addresses(pool, name)
        if weight is None:
            weight = self.weight(pool, name)
        change = msgspec.structs.replace(
            base,
            drained_addresses=addresses,
            weight=None if isinstance(weight, str) or weight == base.entry.weight else weight,
            drained=self.drained(pool, name) if drained is None else drained,
            keep_sessions=self.keeps_sessions(pool, name) if drained is None else drained and keep_sessions,
        )
        if self._is_deployed_standby(file, pool, base.entry):
            live_weight = weight if isinstance(weight, int) else 1
            is_unchanged = live_weight == 1 and not change.drained and not addresses
            change = msgspec.structs.replace(change, weight=live_weight, deployed=is_unchanged)
        others = [other for key, other in self._changes.items() if key != (pool, name)]
        kept = [change] if change.drained or addresses or change.weight is not None else []
        return LiveChanges([*others, *kept], self._added.values(), self.deployments.values(), self.deployed.values())

    def _is_deployed_standby(self, file: model.Config, pool: str, entry: model.Backend) -> bool:
        """Whether a deployment has given the weight 1 to this entry, which has 0 in the file."""
        record = self.deployed.get(pool)
        if entry.weight or entry.backup or record is None or not record.in_use:
            return False
        return address_of(entry) in record.serving_in(_pool_of(file, pool))

    def with_backend(self, file: model.Config, pool: str, entry: model.Backend) -> "LiveChanges":
        """Add a backend. O(backends). Raises UnknownBackendError and RefusedChangeError."""
        self.refuse_during_deployment(pool)
        place = _pool_of(file, pool)
        if (pool, entry.name) in self._added or any(one.name == entry.name for one in place.backends):
            raise RefusedChangeError(f"there is a backend {shown(entry.name)}; give the new one another name")
        unfit = why_unfit(entry, place)
        if unfit:
            raise RefusedChangeError(unfit)
        added = [*self._added.values(), AddedBackend(pool=pool, entry=entry)]
        return LiveChanges(self._changes.values(), added, self.deployments.values(), self.deployed.values())

    def without_backend(self, file: model.Config, pool: str, name: str) -> "LiveChanges":
        """Remove an added backend. O(backends). Raises UnknownBackendError and RefusedChangeError."""
        self.refuse_during_deployment(pool)
        self._entry(file, pool, name)
        if (pool, name) not in self._added:
            raise RefusedChangeError(f"{shown(name)} is a backend of the file; drain it, or remove it there and reload")
        changes = [change for key, change in self._changes.items() if key != (pool, name)]
        added = [one for key, one in self._added.items() if key != (pool, name)]
        records = dict(self.deployed)
        if self._added[pool, name].deployed:
            address = address_of(self._added[pool, name].entry)
            left = tuple(entry for entry in records[pool].backends if address_of(entry) != address)
            if not left:
                raise RefusedChangeError(f"{shown(name)} is the last deployed backend; deploy others in its place")
            records[pool] = msgspec.structs.replace(records[pool], backends=left)
        return LiveChanges(changes, added, self.deployments.values(), records.values())

    # ---- deployments

    def refuse_during_deployment(self, pool: str) -> None:
        if pool in self.deployments:
            raise RefusedChangeError(f"pool {pool}: {self.deployments[pool]}. {ways_to_end(pool)}")

    def with_deployment(self, pool: str, deployment: Deployment | None) -> "LiveChanges":
        deployments = {**self.deployments, pool: deployment}
        return LiveChanges(
            self._changes.values(), self._added.values(), filter(None, deployments.values()), self.deployed.values()
        )

    def with_result_of(self, deployment: Deployment, file: Sequence[model.Pool] = ()) -> "LiveChanges":
        """Finish a deployment. `file` has the pools that are on disk. Call `carried_to` next."""
        pool = deployment.pool
        moved = {(pool, name) for name in names_of(deployment.old + deployment.new)}
        changes = [change for key, change in self._changes.items() if key not in moved]
        added = [one for one in self._added.values() if one.pool != pool or one.entry.backup]
        records = [*self.deployed.values(), deployment.result(self.deployed.get(pool), file)]
        return LiveChanges(changes, added, self.deployments.values(), records).with_deployment(pool, None)

    def reviewed(self, file: model.Config, answering: Mapping[str, Collection[Address]]) -> "LiveChanges":
        """Let the file take over the pools in `answering`. Call `carried_to` before and afterwards."""
        records = dict(self.deployed)
        for pool in file.pools:
            if pool.name in answering and pool.name in records and pool.name not in self.deployments:
                records[pool.name] = records[pool.name].reviewed(pool, answering[pool.name])
        return LiveChanges(self._changes.values(), self._added.values(), self.deployments.values(), records.values())

    def _records_of_older_releases(self, pools: Mapping[str, model.Pool]) -> Iterator[Deployed]:
        """These have saved only the added and the replaced backends."""
        added = [one for one in self._added.values() if one.deployed]
        replaced = [one for one in self._changes.values() if one.replaced]
        for name in sorted(({one.pool for one in added} | {one.pool for one in replaced}) - self.deployed.keys()):
            former = tuple(one.entry for one in replaced if one.pool == name)
            written = regular(pools[name].backends) if name in pools else former
            kept = tuple(entry for entry in written if address_of(entry) not in addresses_of(former))
            if former and kept == written:  # the file was rewritten since
                written, kept = former, ()
            if backends := kept + tuple(one.entry for one in added if one.pool == name):
                named = named_by(model.Pool(name=name, backends=written))
                yield Deployed(pool=name, backends=backends, file=named, former=former)

    # ---- reloads

    def carried_to(
        self, file: model.Config, renames: Renames = NO_RENAMES, now: float = 0.0
    ) -> "tuple[LiveChanges, list[str]]":
        """Return the changes that stay in effect with `file`, and a text for each change that ends. O(backends).

        `now` is the Unix time.
        """
        pools = {pool.name: pool for pool in file.pools}
        records = [*self.deployed.values(), *self._records_of_older_releases(pools)]
        live = LiveChanges(self._changes.values(), self._added.values(), self.deployments.values(), records)
        ended = []
        for name, deployment in self.deployments.items():
            if name not in pools or not _may_continue(deployment, pools[name]):
                ended.append(f"pool {name}: the file has changed the pool, so its unfinished deployment ends")
                # At 100 %, the old servers may be stopped already.
                live = (
                    live.with_result_of(deployment) if deployment.percent == 100 else live.with_deployment(name, None)
                )
            else:
                added = [one.entry for one in self._added.values() if one.pool == name and not one.deployed]
                live = live.with_deployment(name, deployment.with_settings(pools[name], added))
        kept, others_ended = live._carried(pools, renames, now)
        return kept, ended + others_ended

    def _carried(self, pools: dict[str, model.Pool], renames: Renames, now: float) -> "tuple[LiveChanges, list[str]]":
        entries = {(pool.name, backend.name): backend for pool in pools.values() for backend in pool.backends}
        followed = follow_pools(self.deployed, pools, renames.pools)
        records = [_ended_if_unfit(each, pools.get(each.pool)) for each in followed]
        in_use = [(each, pools[each.pool]) for each in records if each.in_use and each.pool in pools]
        added = {
            (pool.name, entry.name): AddedBackend(pool=pool.name, entry=entry, deployed=True)
            for record, pool in in_use
            for entry in record.missing_in(pool)
        }
        # Drains and weights follow a record that has found its renamed pool by the addresses.
        known_pools = {*self.deployed, *renames.pools.values()}
        found = {key for key in added if key[0] not in known_pools}
        renames = msgspec.structs.replace(renames, added=renames.added | found)
        deployed = {address_of(one.entry) for one in added.values()}
        ended = []
        for key, one in self._added.items():
            name = renames.pools.get(one.pool, one.pool)
            if one.deployed:
                if name in pools and address_of(one.entry) not in deployed:
                    ended.append(f"{_named(key)}: the backends of the file take the place of this deployed one")
            elif (name, one.entry.name) in entries:
                ended.append(f"{_named(key)}: the file now has this backend, so the added one ends")
            elif name not in pools:
                ended.append(f"{_named(key)}: this added backend ends with its pool")
            elif unfit := why_unfit(one.entry, pools[name]):
                ended.append(f"{_named(key)}: this added backend ends: {unfit}")
            else:
                added[name, one.entry.name] = msgspec.structs.replace(one, pool=name)
        entries |= {key: one.entry for key, one in added.items()}
        unwritten = {key for key, one in added.items() if one.deployed}
        changes, changes_ended = self._changes_for(pools, entries, renames, now, unwritten=unwritten)
        derived = [change for record, pool in in_use for change in _overruled(record, pool)]
        # Later changes win: an operator can drain a deployed backend, but a replaced one stays out.
        changes = [*derived, *changes, *(change for change in derived if change.replaced)]
        return LiveChanges(changes, added.values(), self.deployments.values(), records), ended + changes_ended

    def of_pools(self, pools: Collection[str]) -> "LiveChanges":
        return LiveChanges(
            (one for one in self._changes.values() if one.pool in pools),
            (one for one in self._added.values() if one.pool in pools),
            (one for one in self.deployments.values() if one.pool in pools),
            (one for one in self.deployed.values() if one.pool in pools),
        )

    def carried_to_pools(self, part: model.Config, now: float) -> "tuple[LiveChanges, list[str]]":
        """Like `carried_to`, but the changes of other pools stay. Returns this object if all changes stay."""
        pools = {pool.name for pool in part.pools}
        changes, added = self._changes.values(), self._added.values()
        own = self.of_pools(pools)
        kept, ended = own.carried_to(part, now=now)
        if (kept._changes, kept._added, kept.deployments) == (own._changes, own._added, own.deployments):
            return self, ended
        return LiveChanges(
            [*(one for one in changes if one.pool not in pools), *kept._changes.values()],
            [*(one for one in added if one.pool not in pools), *kept._added.values()],
            [*(one for one in self.deployments.values() if one.pool not in pools), *kept.deployments.values()],
            (self.deployed | kept.deployed).values(),
        ), ended

    def _changes_for(
        self,
        pools: dict[str, model.Pool],
        entries: dict[_Key, model.Backend],
        renames: Renames,
        now: float,
        *,
        unwritten: Collection[_Key],
    ) -> tuple[list[LiveChange], list[str]]:
        """If a server has lost its name, its change goes to its new name and to every added backend with its address.
        So a drain also holds in all parts of a split pool.

        The deployed backends in `unwritten` have no entry in the file, so other settings do not end their changes.
        """
        added: dict[Address, list[_Key]] = {}
        for key in sorted(renames.added & entries.keys()):
            added.setdefault(address_of(entries[key]), []).append(key)
        changes = {key: change for key, change in self._changes.items() if not change.is_derived}
        present = {key: change for key, change in changes.items() if change.expires is None}
        kept = {key: change for key, change in present.items() if entries.get(key) == change.entry}
        lost = [(key, change) for key, change in changes.items() if key not in kept]
        ended = []
        for key, change in sorted(lost, key=lambda each: not each[1].drained):  # a drain wins over a weight
            if change.has_expired(now):
                ended.append(f"{_named(key)}: it was absent for too long, so this setting ends: {_described(change)}")
                continue
            pool = renames.pools.get(key[0], key[0])
            address = address_of(change.entry)
            heirs = [renames.backends.get(key, (pool, key[1]))]
            if key in present and (key not in entries or address_of(entries[key]) != address):
                heirs += added.get(address, ())
            heirs = [heir for heir in heirs if heir in entries]
            alike = [heir for heir in heirs if entries[heir].differs_only_in_name(change.entry)]
            alike += [heir for heir in heirs if heir in unwritten and address_of(entries[heir]) == address]
            for heir in alike:
                kept.setdefault(heir, msgspec.structs.replace(change, pool=heir[0], entry=entries[heir], expires=None))
            is_absent = not alike and (pool, key[1]) not in entries
            if is_absent and key not in self._added and _may_return(change, pools.get(pool)):
                expires = change.expires or now + ABSENCE_MAX
                kept[pool, key[1]] = msgspec.structs.replace(change, pool=pool, expires=expires)
            elif not alike and (heirs or key not in self._added):
                reason = "its entry changed" if heirs else "it was removed"
                ended.append(f"{_named(key)}: {reason}, so this setting ends: {_described(change)}")
        return list(kept.values()), ended

    def possible_renames(self, file: model.Config) -> Renames:
        """Guess the renames after a restart, when the earlier configuration is unknown. O(backends).

        A changed backend may be any backend with its address in its pool. If its pool is gone, it may be in any pool.
        """
        pools = {pool.name for pool in file.pools}
        sought = {
            (change.pool if change.pool in pools else None, address_of(change.entry))
            for key, change in self._changes.items()
            if key not in self._added and not change.pool.endswith(SUFFIX)
        }
        found = (each for each in servers_of(file) if (each[0], each[2]) in sought or (None, each[2]) in sought)
        return Renames(added=frozenset((pool, name) for pool, name, _ in found if not pool.endswith(SUFFIX)))

    def with_copies(
        self, everywhere: "Everywhere", file: model.Config, renames: Renames
    ) -> "tuple[LiveChanges, list[str]]":
        """Turn the cluster-wide settings of renamed backends into live changes, and return a text for each of them.

        The cluster keeps its settings under the old names, which other balancers may still use. O(backends).
        """
        entries = {(pool.name, backend.name): backend for pool in file.pools for backend in pool.backends}
        changes, texts = dict(self._changes), []
        for was, now in renames.backends.items():
            weight = everywhere.weight(*was) if everywhere.weight(*now) is None else None
            drained = everywhere.drained(*was) and not everywhere.drained(*now)
            if now in entries and (drained or weight is not None):
                drains = [
                    one.keeps_sessions(*key) for one, key in ((self, now), (everywhere, was)) if one.drained(*key)
                ]
                changes[now] = LiveChange(
                    pool=now[0],
                    entry=entries[now],
                    weight=self.weight(*now) if weight is None else weight,
                    drained=drained or self.drained(*now),
                    keep_sessions=bool(drains) and all(drains),
                    drained_addresses=self.drained_addresses(*now),
                )
                texts.append(
                    f"{_named(now)}: the cluster knows only its old name, so this is now a setting of this balancer: "
                    f"{_described(changes[now])}"
                )
        return LiveChanges(
            changes.values(), self._added.values(), self.deployments.values(), self.deployed.values()
        ), texts

    def apply(self, file: model.Config) -> model.Config:
        """Return `file` with the added backends and the deployments, and without the replaced backends.

        Skip an added backend if the file already has its name. O(backends).
        """
        by_pool: dict[str, list[model.Backend]] = {pool: [] for pool in (*self.deployments, *self.deployed)}
        for one in self._added.values():
            by_pool.setdefault(one.pool, []).append(one.entry)
        if not by_pool:
            return file
        pools = tuple(self._in_use(pool, by_pool[pool.name]) if pool.name in by_pool else pool for pool in file.pools)
        return msgspec.structs.replace(file, pools=pools)

    def backends_of(self, pool: model.Pool) -> tuple[model.Backend, ...]:
        """Like `apply`, for one pool of the file."""
        return self._in_use(pool, [one.entry for one in self._added.values() if one.pool == pool.name]).backends

    def _in_use(self, pool: model.Pool, added: list[model.Backend]) -> model.Pool:
        changes = ((entry, self._changes.get((pool.name, entry.name))) for entry in _extended(pool, added).backends)
        backends = tuple(entry for entry, change in changes if change is None or not change.replaced)
        version = self.deployed[pool.name].version if pool.name in self.deployed else ""
        pool = msgspec.structs.replace(pool, backends=backends, version=version)
        return self.deployments[pool.name].applied_to(pool) if pool.name in self.deployments else pool

    def warnings(self) -> list[str]:
        return [f"pool {record.pool}: {record.warning()}" for record in self.deployed.values() if record.silent]

    def words(self, now: float = 0.0) -> Iterator[str]:
        """Yield one line of text for each live change. The line describes the difference from the file."""
        for pool, deployment in self.deployments.items():
            yield f"pool {pool}: {deployment}"
        for key, one in self._added.items():
            entry = one.entry
            yield f"{_named(key)}: added, {address_text(entry.host, entry.port, entry.path)}, weight {entry.weight}"
        for key, change in self._changes.items():
            if change.expires is None:
                yield f"{_named(key)}: {_described(change)}"
            elif not change.has_expired(now):
                yield f"{_named(key)}: {_described(change)}, if it returns before {time_text(change.expires)}"

    def replaced_pools(self) -> list[str]:
        """Return the pools in which a finished deployment overrides the file."""
        pools = {one.pool for one in self._added.values() if one.deployed}
        return sorted(pools | {change.pool for change in self._changes.values() if change.is_derived})

    def overrides(self, file: Mapping[str, model.Pool], now: float) -> Iterator[Override]:
        """Yield all that differs from the pools of the file. O(changes)."""
        for pool, deployment in self.deployments.items():
            yield Override(pool, str(deployment), command("deploy", pool, "--undo"))
        for pool in self.replaced_pools():
            yield self.deployed[pool].override_of(file[pool])
        for (pool, name), one in self._added.items():
            if not one.deployed:
                yield Override(
                    pool, f"backend {name}: added", f"`DELETE /api/v1/pools/{pool}/backends/{quote(name, ':')}`"
                )
        for (pool, name), change in self._changes.items():
            if not change.is_derived and not change.has_expired(now):
                drained = change.drained or bool(change.drained_addresses)
                way_back = commands_to_end(pool, name, drained=drained, weight=change.weight)
                yield Override(pool, f"backend {name}: {_described(change)}", way_back)

    # ---- the saved form

    def to_bytes(self) -> bytes:
        saved = _Saved(
            version=VERSION,
            changes=tuple(change for change in self._changes.values() if not change.is_derived),
            added=tuple(one for one in self._added.values() if not one.deployed),
            deployments=tuple(self.deployments.values()),
            deployed=tuple(self.deployed.values()),
        )
        return msgspec.json.encode(saved) + b"\n"

    @classmethod
    def from_bytes(cls, data: bytes) -> "LiveChanges":
        """Return the saved live changes in `data`. Raises UnreadableJsonError. Call `carried_to` next, because the
        configuration may have changed.
        """
        saved = decode(data, _Saved, VERSION)
        entries = [*(change.entry for change in saved.changes), *(one.entry for one in saved.added)]
        if not all(0 <= entry.weight <= WEIGHT_MAX for entry in entries):
            raise UnreadableJsonError(f"a weight is not within 0 to {WEIGHT_MAX}")
        return cls(saved.changes, saved.added, saved.deployments, saved.deployed)

    def _entry(self, file: model.Config, pool: str, name: str) -> model.Backend:
        """Return the entry of a backend in the file, or else the entry of the added backend with this name."""
        backends = _pool_of(file, pool).backends
        for backend in backends:
            if backend.name == name:
                return backend
        added = self._added.get((pool, name))
        if added is not None:
            return added.entry
        known = [backend.name for backend in backends]
        raise UnknownBackendError(pool, name, [*known, *(other for place, other in self._added if place == pool)])


class Everywhere(Protocol):
    """The settings that operators made for all balancers of the cluster."""

    def weight(self, pool: str, name: str) -> int | None:
        """Return the weight of a backend, or None if the cluster has no weight for it."""

    def drained(self, pool: str, name: str) -> bool:
        """Whether the backend is drained."""

    def keeps_sessions(self, pool: str, name: str) -> bool:
        """Whether sticky sessions stay at the backend during its drain."""


class Layers:
    """The live settings of this balancer and of the whole cluster together. A backend uses the first of these weights
    that is set: the cluster-wide weight, the live weight of this balancer, the weight in its entry.

    A backend is drained if either the whole cluster or this balancer drains it.
    """

    def __init__(
        self, here: LiveChanges, everywhere: Everywhere | None = None, registered: Collection[_Key] = ()
    ) -> None:
        self._here = here
        self._everywhere = LiveChanges() if everywhere is None else everywhere
        self._registered = registered

    def weight(self, pool: str, name: str) -> int | None:
        wide = self._everywhere.weight(pool, name)
        return self._here.weight(pool, name) if wide is None else wide

    def drained(self, pool: str, name: str) -> bool:
        return self._here.drained(pool, name) or self._everywhere.drained(pool, name)

    def weight_by(self, pool: str, name: str) -> Literal["balancer", "cluster"] | None:
        return self._here.weight_by(pool, name) if self._everywhere.weight(pool, name) is None else "cluster"

    def drained_by(self, pool: str, name: str) -> tuple[Literal["balancer", "cluster"], ...]:
        here = self._here.drained_by(pool, name)
        return (*here, "cluster") if self._everywhere.drained(pool, name) else here

    def source(self, pool: str, name: str) -> Literal["file", "api", "cluster", "container"]:
        if (pool, name) in self._registered:
            return "cluster"
        source = self._here.source(pool, name)
        return "container" if source == "file" and pool.endswith(SUFFIX) else source

    def is_deployed(self, pool: str, name: str) -> bool:
        return self._here.is_deployed(pool, name)

    def deployment(self, pool: str) -> str:
        return self._here.deployment(pool)

    def in_use(self, pool: str, entry: model.Backend) -> tuple[int, bool]:
        """Return the weight in use, and whether the backend is drained. A live change of this balancer is ignored if it
        was made for a configuration entry that differs from `entry`.
        """
        weight, drained = self._here.of_entry(pool, entry)
        wide = self._everywhere.weight(pool, entry.name)
        in_use = next((each for each in (wide, weight) if each is not None), entry.weight)
        return in_use, drained or self._everywhere.drained(pool, entry.name)

    def keeps_sessions(self, pool: str, entry: model.Backend) -> bool:
        """Whether sessions stay at a drained backend. True only if every drain of the backend allows it."""
        drains = []
        if self._here.of_entry(pool, entry)[1]:
            drains.append(self._here.keeps_sessions(pool, entry.name))
        if self._everywhere.drained(pool, entry.name):
            drains.append(self._everywhere.keeps_sessions(pool, entry.name))
        return bool(drains) and all(drains)


def _pool_of(file: model.Config, name: str) -> model.Pool:
    for pool in file.pools:
        if pool.name == name:
            return pool
    raise UnknownBackendError(name, None, [pool.name for pool in file.pools])


def _ended_if_unfit(record: Deployed, pool: model.Pool | None) -> Deployed:
    if pool is None or (pool.backends_from is None and not any(why_unfit(entry, pool) for entry in record.backends)):
        return record
    return msgspec.structs.replace(record, in_use=False)


def _overruled(record: Deployed, pool: model.Pool) -> Iterator[LiveChange]:
    deployed = addresses_of(record.backends)
    serving = record.serving_in(pool)
    for entry in regular(pool.backends):
        if address_of(entry) not in deployed:
            yield LiveChange(pool=pool.name, entry=entry, drained=True, replaced=True)
        elif not entry.weight and address_of(entry) in serving:
            yield LiveChange(pool=pool.name, entry=entry, weight=1, deployed=True)


def _may_continue(deployment: Deployment, pool: model.Pool) -> bool:
    is_unfit = any(why_unfit(entry, pool) for entry in deployment.new + deployment.old + deployment.kept)
    return _servers(pool.backends) == _servers(deployment.written) and pool.backends_from is None and not is_unfit


def _servers(entries: Iterable[model.Backend]) -> set[tuple[str, Address, bool]]:
    return {(entry.name, address_of(entry), entry.weight > 0) for entry in regular(entries)}


def _may_return(change: LiveChange, pool: model.Pool | None) -> bool:
    """Whether the backend came from a source that its pool still has."""
    if change.pool.endswith(SUFFIX):  # such a pool leaves with its last container
        return True
    if pool is None:
        return False
    if change.entry.service:
        return any(backend.service == change.entry.service for backend in pool.backends)
    return pool.backends_from is not None and not change.written


def why_unfit(entry: model.Backend, pool: model.Pool) -> str:
    """Return why `pool` cannot have this backend, or "". Backends of the file must meet the same conditions."""
    if entry.path and pool.host == "backend":
        return "a Unix socket has no host to send, and the pool's host is backend"
    for keys, tls in pool.tls_sections.items():
        if entry.path and tls.verify and tls.server_name is None:
            return f"a Unix socket has no name to verify, and the pool's {'.'.join(keys)} has no server_name"
    return ""


def _extended(pool: model.Pool, added: list[model.Backend]) -> model.Pool:
    names = {backend.name for backend in pool.backends}
    further = tuple(backend for backend in added if backend.name not in names)
    return msgspec.structs.replace(pool, backends=pool.backends + further) if further else pool


def _named(key: _Key) -> str:
    return f"pool {key[0]}: backend {key[1]}"


def _described(change: LiveChange) -> str:
    if change.replaced:
        return "replaced by a deployment"
    weight = [] if change.weight is None else [f"live weight {change.weight} instead of {change.entry.weight}"]
    drained = ["drained"] if change.drained else []
    if change.keep_sessions:
        drained = ["drained, but sessions stay"]
    addresses = [f"{address_text(*address)} drained" for address in sorted(change.drained_addresses)]
    return ", ".join([*weight, *drained, *addresses])
